"""Sends each command with a `request_policy` to the nodes that the policy names, in plain RESP."""

import contextlib
from collections.abc import Iterator, Sequence

from deployments import SlotMap, ask, slot_of
from observations import DIGEST, KEYS, LIBRARY, SCRIPT, Note, tally
from resp import Connection, Reply
from tool import CheckError

# They run in this order, on the keys of `KEYS`. With `~`, only the replies' types are compared.
EXAMPLES = """
PING
DBSIZE
KEYS key:1?
~ SCAN 0
~ RANDOMKEY
~ INFO
MSET a 1 b 2 c 3 d 4
MSETEX 4 a 5 b 6 c 7 d 8 EX 100
MGET a b c d absent
EXISTS a b c d absent
TOUCH a b c d absent
~ WAIT 1 1000
~ WAITAOF 0 0 0
DEL a b absent
UNLINK c d absent
CLUSTER SLOT-STATS SLOTSRANGE 0 16383
SCRIPT LOAD $SCRIPT
SCRIPT EXISTS $DIGEST 0000000000000000000000000000000000000000
SCRIPT KILL
SCRIPT FLUSH
SCRIPT EXISTS $DIGEST
FUNCTION LOAD $LIBRARY
FUNCTION LOAD $LIBRARY
FUNCTION LOAD REPLACE $LIBRARY
FUNCTION STATS
FUNCTION KILL
FUNCTION DELETE shop
FUNCTION DELETE shop
FUNCTION RESTORE $DUMP
FUNCTION RESTORE $DUMP
FUNCTION RESTORE $DUMP REPLACE
FUNCTION FLUSH
ACL SETUSER visitor on nopass +get
ACL DELUSER visitor
~ ACL SAVE
CLIENT SETNAME policies
CLIENT SETINFO LIB-NAME policies
CONFIG SET maxmemory-policy noeviction
CONFIG RESETSTAT
~ CONFIG REWRITE
SLOWLOG RESET
~ SLOWLOG LEN
SLOWLOG GET 0
~ LATENCY RESET
~ LATENCY LATEST
~ LATENCY HISTORY command
~ LATENCY HISTOGRAM
~ LATENCY GRAPH command
~ LATENCY DOCTOR
~ MEMORY DOCTOR
~ MEMORY STATS
~ MEMORY MALLOC-STATS
MEMORY PURGE
~ HOTKEYS START METRICS 1 CPU
~ HOTKEYS STOP
~ HOTKEYS GET
~ HOTKEYS RESET
FLUSHDB
FLUSHALL
DBSIZE
"""
# The words for each key of a command with `multi_shard`, if not 1.
STEPS = {"MSET": 2, "MSETEX": 2}

# For each command, such as `SCRIPT LOAD`: its request policy, and its response policy or "".
Policies = dict[str, tuple[str, str]]


def read(port: int) -> Policies:
    """Takes the tips from `COMMAND`, and fails if a command with a policy lacks an example."""

    def walk(commands: Sequence[Reply]) -> Iterator[tuple[str, tuple[str, str]]]:
        for command in commands:
            tips = dict(tip.text.partition(":")[::2] for tip in command.items[7].items)
            if "request_policy" in tips:
                name = command.items[0].text.upper().replace("|", " ")
                yield name, (tips["request_policy"], tips.get("response_policy", ""))
            yield from walk(command.items[9].items)

    policies = dict(walk(ask(port, "COMMAND").items))
    lines = [f"{line.removeprefix('~ ')} " for line in EXAMPLES.splitlines()]
    for name in policies:
        if not any(line.startswith(f"{name} ") for line in lines):
            raise CheckError(f"{__file__} has no example of {name}")
    return policies


def split(words: list[str]) -> list[tuple[str, list[str]]]:
    """Returns each key with a command for that key alone."""
    name, step = words[0], STEPS.get(words[0], 1)
    head, rest, tail = [name], words[1:], []
    if name == "MSETEX":
        end = 2 + step * int(words[1])
        head, rest, tail = [name, "1"], words[2:end], words[end:]
    return [(rest[at], head + rest[at : at + step] + tail) for at in range(0, len(rest), step)]


def combine(name: str, policy: tuple[str, str], replies: list[Reply]) -> object:
    request, response = policy
    errors = sorted({str(reply) for reply in replies if reply.kind == "-"})
    successes = [reply for reply in replies if reply.kind != "-"]
    if errors and not (response == "one_succeeded" and successes):
        return errors
    if response == "agg_sum":
        return sum(int(reply.text) for reply in replies)
    if response == "agg_min":
        return min(int(reply.text) for reply in replies)
    if response == "agg_logical_and":
        columns = zip(*(reply.items for reply in replies), strict=True)
        return [all(item.text == "1" for item in column) for column in columns]
    if response:
        return sorted(set(map(str, successes)))
    items = [item for reply in replies for item in reply.items]
    if name == "CLUSTER SLOT-STATS":
        return tally([item.items[0].text for item in items], list(map(str, range(16384))))
    return list(map(str, items)) if request == "multi_shard" else sorted(map(str, items))


class PlainClient:
    """Keeps its connections, but reads the slots for each phase."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self.stack = stack
        self.connections: dict[int, Connection] = {}

    def at(self, port: int) -> Connection:
        if port not in self.connections:
            self.connections[port] = self.stack.enter_context(Connection(port))
        return self.connections[port]

    def fill(self, slots: SlotMap) -> None:
        """Leaves exactly the keys of `KEYS`, with their names as values."""
        replies = [self.at(port)("FLUSHALL") for port in slots.primaries]
        replies += [self.at(slots.primary(slot_of(key)))("SET", key, key) for key in KEYS]
        if errors := [reply for reply in replies if reply.kind != "+"]:
            raise CheckError(f"cannot write the keys: {errors[0]}")
        for port in slots.primaries:
            self.at(port)("WAIT", "2", "200")

    def run_examples(self, slots: SlotMap, policies: Policies, note: Note) -> None:
        values = {"$SCRIPT": SCRIPT, "$DIGEST": DIGEST, "$LIBRARY": LIBRARY % 1}
        seen = set()
        for line in EXAMPLES.strip().splitlines():
            text = line.removeprefix("~ ")
            words = [values.get(word, word) for word in text.split()]
            name = words[0] if words[0] in policies else " ".join(words[:2])
            request, _ = policies[name]
            ports = slots.nodes if request == "all_nodes" else slots.primaries
            if request == "multi_shard":
                commands = [(slots.primary(slot_of(key)), part) for key, part in split(words)]
            else:
                commands = [(port, words) for port in ports]
            replies = [self.at(port)(*command) for port, command in commands]
            label = f"{text} again" if text in seen else text
            seen.add(text)
            if text == line:
                note(label, combine(name, policies[name], replies))
            else:
                note(label, sorted({reply.kind for reply in replies}))
            if name == "FUNCTION STATS":
                values["$DUMP"] = self.at(ports[0])("FUNCTION", "DUMP").text

    def publish(self, slots: SlotMap, note: Note) -> None:
        """Stock clients publish at any node, so only this client can compare the count."""
        own, other = slots.nodes[:2]
        with Connection(own) as subscriber:
            subscriber("SUBSCRIBE", "news")
            note("PUBLISH at the subscriber's node", str(self.at(own)("PUBLISH", "news", "a")))
            note("PUBLISH at another node", str(self.at(other)("PUBLISH", "news", "b")))
