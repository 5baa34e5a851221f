"""A Redis Cluster, Redis with Sentinels, and Squall, with the faults that discovery.py needs."""

import binascii
import contextlib
import signal
import time
from collections.abc import Callable
from pathlib import Path

from resp import Connection, Reply
from servers import Cluster, Server, Setup
from tool import CheckError, Process, eventually

MASTER = "mymaster"
TIMEOUT_SECONDS = 60
# How often a node of Squall probes the others.
PROBE_SECONDS = 0.5


def ask(port: int, *command: str) -> Reply:
    with Connection(port, timeout=10) as connection:
        return connection(*command)


def wait_for(what: str, condition: Callable[[], object]) -> None:
    def holds() -> object:
        with contextlib.suppress(OSError):
            return condition()
        return False

    if not eventually(holds, TIMEOUT_SECONDS, pause=0.1):
        raise CheckError(f"after {TIMEOUT_SECONDS} s, still waiting for {what}")


def fields(reply: Reply) -> dict[str, str]:
    texts = [item.text for item in reply.items]
    return dict(zip(texts[::2], texts[1::2], strict=True))


def slot_of(key: str) -> int:
    """The key must have no hash tag."""
    return binascii.crc_hqx(key.encode(), 0) % 16384


class SlotMap:
    """One node's reply to `CLUSTER SLOTS`. It is empty after an error."""

    def __init__(self, port: int) -> None:
        self.ranges: dict[range, list[int]] = {}
        for first, last, *nodes in (row.items for row in ask(port, "CLUSTER", "SLOTS").items):
            slots = range(int(first.text), int(last.text) + 1)
            self.ranges[slots] = [int(node.items[1].text) for node in nodes]
        self.primaries = sorted({ports[0] for ports in self.ranges.values()})
        self.nodes = sorted({port for ports in self.ranges.values() for port in ports})

    def primary(self, slot: int) -> int:
        return next(ports[0] for slots, ports in self.ranges.items() if slot in slots)


def wait_for_one_map(ports: list[int], failed: int | None = None) -> None:
    """Waits until the nodes name the same primaries, and none names the failed port."""

    def agree() -> bool:
        maps = [SlotMap(port) for port in ports]
        owners = [{slots: nodes[0] for slots, nodes in each.ranges.items()} for each in maps]
        is_whole = sum(map(len, owners[0])) == 16384
        is_same = all(each == owners[0] for each in owners)
        return is_whole and is_same and all(failed not in each.nodes for each in maps)

    wait_for("one map of the slots", agree)


class Redis(Server):
    def command(self, node: int) -> list[object]:
        address = "--bind", "127.0.0.1", "--port", self.ports[node]
        files = "--save", "", "--dbfilename", f"{node}.rdb"
        replication = "--repl-diskless-sync-delay", 0, "--repl-ping-replica-period", 1
        return [self.setup.redis_program, *address, *files, *replication]

    def is_leader(self, node: int) -> bool:
        return ask(self.ports[node], "ROLE").items[0].text == "master"

    def wait_for_replicas(self, count: int) -> None:
        def linked() -> int:
            texts = [ask(self.ports[node], "INFO", "replication").text for node in self.processes]
            return sum("master_link_status:up" in t and "_repl_offset:0" not in t for t in texts)

        wait_for(f"{count} replicas", lambda: linked() == count)


class RedisCluster(Redis):
    """Three primaries with two replicas each, so that every key has three copies as in Squall."""

    def __init__(self, setup: Setup, folder: Path, stack: contextlib.ExitStack) -> None:
        super().__init__(setup, folder, stack, 9)
        self.cluster_ports = self.ports
        self.bus_ports = {node: self.reserve_port() for node in self.ports}
        for node in self.ports:
            self.start(node)
        wait_for("the nodes", lambda: all(ask(port, "PING") for port in self.ports.values()))
        for node, port in self.ports.items():
            ask(port, "CLUSTER", "SET-CONFIG-EPOCH", str(node))
            ask(port, "CLUSTER", "MEET", "127.0.0.1", str(self.ports[1]), str(self.bus_ports[1]))
        for node, slots in enumerate(["0 5460", "5461 10922", "10923 16383"], 1):
            ask(self.ports[node], "CLUSTER", "ADDSLOTSRANGE", *slots.split())
            for replica in node + 3, node + 6:
                self.replicate(replica, ask(self.ports[node], "CLUSTER", "MYID").text)
        self.settle()

    def command(self, node: int) -> list[object]:
        cluster = "--cluster-enabled", "yes", "--cluster-port", self.bus_ports[node]
        options = "--cluster-config-file", f"{node}.nodes", "--cluster-node-timeout", 2000
        return [
            *super().command(node),
            *cluster,
            *options,
            "--cluster-allow-replica-migration",
            "no",
        ]

    def replicate(self, node: int, primary: str) -> None:
        port = self.ports[node]
        wait_for("the primary", lambda: ask(port, "CLUSTER", "REPLICATE", primary).kind == "+")

    def settle(self) -> None:
        ports = [self.ports[node] for node in self.processes]

        def is_complete(port: int) -> bool:
            is_up = "cluster_state:ok" in ask(port, "CLUSTER", "INFO").text
            return is_up and SlotMap(port).nodes == sorted(ports)

        self.wait_for_replicas(len(ports) - 3)
        wait_for("all nodes in all maps", lambda: all(map(is_complete, ports)))
        wait_for_one_map(ports)

    def fail_over(self, node: int) -> None:
        self.kill(node)
        self.settle()

    def move(self, returning: int) -> None:
        """Restarts the node, and migrates half of the first shard to the last."""
        self.start(returning)
        self.settle()
        port = SlotMap(self.ports[returning]).primary(16383)
        if (reply := ask(port, "CLUSTER", "MIGRATION", "IMPORT", "0", "2730")).kind == "-":
            raise CheckError(f"CLUSTER MIGRATION: {reply}")
        wait_for("the migration", lambda: SlotMap(port).primary(0) == port)
        self.settle()


class RedisSentinels(Redis):
    """Three hosts with a server and a Sentinel each, which fail together as in Squall."""

    def __init__(self, setup: Setup, folder: Path, stack: contextlib.ExitStack) -> None:
        super().__init__(setup, folder, stack, 3)
        self.sentinel_ports = {node: self.reserve_port() for node in self.ports}
        self.sentinels: dict[int, Process] = {}
        self.master = 1
        for node, port in self.sentinel_ports.items():
            (folder / f"sentinel-{node}.conf").write_text(
                f"bind 127.0.0.1\nport {port}\n"
                f"sentinel monitor {MASTER} 127.0.0.1 {self.ports[1]} 2\n"
                f"sentinel down-after-milliseconds {MASTER} 2000\n"
                f"sentinel failover-timeout {MASTER} 4000\n"
            )
            self.start(node)
        self.settle()

    def command(self, node: int) -> list[object]:
        master = "--replicaof", "127.0.0.1", self.ports[self.master]
        return [*super().command(node), *(master if node != self.master else ())]

    def start(self, node: int) -> None:
        super().start(node)
        command = self.setup.redis_program, f"sentinel-{node}.conf", "--sentinel"
        process = Process(command, self.folder / f"sentinel-{node}.log")
        self.sentinels[node] = self.stack.enter_context(process)
        # The default periods of 10 s and 2 s would only make the run longer.
        periods = "SENTINEL", "DEBUG", "INFO-PERIOD", "500", "PUBLISH-PERIOD", "500"
        wait_for("a Sentinel", lambda: ask(self.sentinel_ports[node], *periods).kind == "+")

    def kill(self, node: int) -> None:
        super().kill(node)
        self.sentinels.pop(node).kill()

    def freeze(self, node: int) -> None:
        for process in self.processes[node], self.sentinels[node]:
            process.child.send_signal(signal.SIGSTOP)

    def settle(self) -> None:
        def is_complete(port: int) -> bool:
            lists = [ask(port, "SENTINEL", kind, MASTER) for kind in ("REPLICAS", "SENTINELS")]
            flags = [fields(row)["flags"] for rows in lists for row in rows.items]
            is_current = named_master(port) == self.ports[self.master]
            return is_current and flags == ["slave", "slave", "sentinel", "sentinel"]

        self.wait_for_replicas(2)
        wait_for("the Sentinels", lambda: all(map(is_complete, self.sentinel_ports.values())))

    def restart(self, node: int) -> None:
        self.master = next(filter(self.is_leader, self.processes))
        self.start(node)
        self.settle()

    def transfer(self) -> None:
        port, old = self.sentinel_ports[self.master], self.ports[self.master]
        wait_for("a failover", lambda: ask(port, "SENTINEL", "FAILOVER", MASTER).kind == "+")
        wait_for("another master", lambda: named_master(port) != old)
        self.master = node_at(self.ports, named_master(port))
        self.settle()


class Squall(Cluster):
    def __init__(self, setup: Setup, folder: Path, stack: contextlib.ExitStack) -> None:
        super().__init__(setup, folder, stack)
        self.is_divided = any(line.startswith("partitions=") for line in setup.settings)
        for node in self.ports:
            self.start(node)
        self.settle()

    def settle(self) -> None:
        self.wait_until_ready()
        # The balancer is suspended while one of three nodes is down.
        if self.is_divided and len(self.processes) == len(self.ports):
            self.kvctl("balance wait")
        wait_for_one_map([self.cluster_ports[node] for node in self.processes])

    def fail_over(self, node: int) -> None:
        self.kill(node)
        wait_for_one_map([self.cluster_ports[n] for n in self.processes], self.cluster_ports[node])
        self.settle()

    def freeze(self, node: int) -> None:
        self.processes[node].child.send_signal(signal.SIGSTOP)

    def restart(self, node: int) -> None:
        self.start(node)
        self.settle()
        port = self.cluster_ports[node]
        ports = self.cluster_ports.values()
        wait_for("the node in all maps", lambda: all(port in SlotMap(p).nodes for p in ports))
        # The events of its return belong to this phase, and follow the next round of probes.
        time.sleep(2 * PROBE_SECONDS)

    def transfer(self) -> None:
        self.kvctl("transfer")
        self.settle()

    def move(self, returning: int) -> None:
        """Restarts the node, which then leads again."""
        self.restart(returning)
        if not self.is_divided:
            self.kvctl(f"transfer {returning}")
        port = self.cluster_ports[returning]
        wait_for("the node to lead", lambda: port in SlotMap(port).primaries)
        self.settle()


def named_master(sentinel_port: int) -> int | None:
    address = ask(sentinel_port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", MASTER).items
    return int(address[1].text) if address else None


def node_at(ports: dict[int, int], port: int | None) -> int:
    for node in ports:
        if ports[node] == port:
            return node
    raise CheckError(f"no node has the port {port}")
