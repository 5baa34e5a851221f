"""What a Sentinel replies and publishes, in plain RESP."""

import contextlib
import re
import time
from collections.abc import Iterator

from deployments import MASTER, ask, fields, named_master
from observations import Note
from resp import Connection

# Clients react to these. The others come from only one Sentinel, or in no fixed order.
EVENT = re.compile(r"[-+]sdown slave|\+[so]down master|\+switch-master|\+slave ")


@contextlib.contextmanager
def listen(ports: list[int]) -> Iterator[list[list[str]]]:
    """Gives the events of each Sentinel, once the block has ended."""
    events: list[list[str]] = []
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(Connection(port)) for port in ports]
        for connection in connections:
            connection("PSUBSCRIBE", "*")
        yield events
        for connection in connections:
            connection.send(["PING"])
            events.append([])
            while len(items := connection.receive().items) == 4:
                events[-1].append(f"{items[2].text} {items[3].text}")


def note_events(events: list[list[str]], names: dict[int, str], note: Note) -> None:
    """Takes the longest list: a Sentinel that does not lead the failover may skip `+odown`."""
    lines = max(([line for line in each if EVENT.match(line)] for each in events), key=len)
    text = re.sub(r" #quorum.*", "", "\n".join(lines))
    lines = re.sub(r"\b\d{4,5}\b", lambda port: names.get(int(port[0]), "?"), text).splitlines()
    note("events", sorted(set(lines)))
    note("order of events", list(dict.fromkeys(" ".join(line.split()[:2]) for line in lines)))


def note_lists(port: int, note: Note) -> None:
    def role(node: int) -> list[str]:
        in_info = re.findall(r"(?m)^role:(\w+)", ask(node, "INFO", "replication").text)
        return [*in_info, ask(node, "ROLE").items[0].text]

    def rows(kind: str) -> list[dict[str, str]]:
        return [fields(row) for row in ask(port, "SENTINEL", kind, MASTER).items]

    def state(row: dict[str, str]) -> str:
        is_down = re.search("_down|disconnected", row["flags"])
        return "down" if is_down else row["flags"]

    master = fields(ask(port, "SENTINEL", "MASTER", MASTER))
    note("SENTINEL MASTER", [master.get(name) for name in ("flags", "num-slaves")])
    note("SENTINEL REPLICAS", sorted(map(state, rows("REPLICAS"))))
    note("SENTINEL SENTINELS", sorted(map(state, rows("SENTINELS"))))
    note("role of the master in INFO and ROLE", role(int(master["port"])))
    replicas = [int(row["port"]) for row in rows("REPLICAS") if state(row) != "down"]
    note("role of the replicas in INFO and ROLE", list(map(role, replicas)))


def note_cut_off(port: int, last_master: int, note: Note) -> None:
    """Lettuce asks only the first Sentinel that accepts `HELLO`."""
    time.sleep(4)
    is_harmless = True
    with contextlib.suppress(ConnectionError):
        is_harmless = ask(port, "HELLO", "2").kind == "-" or named_master(port) == last_master
    note("refuses clients or names the last master", is_harmless)
