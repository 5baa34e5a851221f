"""Starts a Squall cluster or a redis-server on free loopback ports, in a temporary folder."""

import argparse
import contextlib
import http.client
import json
import os
import secrets
import socket
import ssl
import subprocess
import sys
import tempfile
from abc import ABC, abstractmethod
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple, Self

from resp import Connection
from tool import ROOT, CheckError, Process, SetupError, eventually

DURABLE = ("--appendonly", "yes", "--appendfsync", "always")


def tier_field(connection: Connection, name: str) -> int | None:
    """Returns a number of `INFO tiers`, which a node without `hot_bytes_max` lacks."""
    value = connection("INFO", "tiers").text.partition(f"\n{name}:")[2]
    return int(value.partition("\r")[0]) if value else None


class Place(NamedTuple):
    """Where a key is."""

    partition: int
    leader: int
    nodes: list[int]


@dataclass(frozen=True)
class Setup:
    """Which server to start, and which of its nodes clients use."""

    server: str
    nodes: int = 1
    at: str = "leader"
    data: Path | None = None
    programs: Path = Path(os.environ.get("SQUALL_BIN", ROOT / "bin"))
    settings: tuple[str, ...] = ()
    node_options: tuple[str, ...] = ()
    redis_options: tuple[str, ...] = ()
    redis_program: Path = Path("redis-server")
    # A single node serves all slots in cluster mode. Squall needs `has_all_ports` for that.
    is_cluster: bool = False
    # The rest is for Squall only. Each of these databases starts with that many partitions.
    divided: tuple[int, ...] = ()
    partitions: int = 8
    # Adds the Sentinel port and the cluster port.
    has_all_ports: bool = False
    password: str = ""
    # A folder with ca.pem, node.pem and node.key.
    certificates: Path | None = None

    @property
    def ca_file(self) -> Path | None:
        return self.certificates and self.certificates / "ca.pem"

    @staticmethod
    def add_options(parser: argparse.ArgumentParser, nodes: int, at: str = "leader") -> None:
        add = parser.add_argument_group("server").add_argument
        add("--server", choices=["squall", "redis"], default="squall", help="default: squall")
        add("--nodes", type=int, choices=[1, 3, 5], help=f"default: {nodes}; 3 with a follower")
        add("--divided", action="store_true", help="8 partitions in database 0; 5 nodes by default")
        add("--at", choices=["leader", "follower"], help=f"the clients' node (default: {at})")
        add("--data", type=Path, metavar="DIR", help="where temporary data go, such as /dev/shm")
        add("--set", action="append", default=[], metavar="KEY=VALUE", help="a kvserver setting")
        parser.set_defaults(default_nodes=nodes)

    @classmethod
    def from_options(cls, options: argparse.Namespace) -> Self:
        nodes = 3 if options.at == "follower" else options.default_nodes
        nodes = options.nodes or (5 if options.divided else nodes)
        if options.at == "follower" and nodes == 1:
            raise SetupError("--at follower needs --nodes 3")
        if options.data and not options.data.is_dir():
            raise SetupError(f"--data: {options.data} is not a folder")
        at = options.at or "leader"
        settings, divided = tuple(options.set), (0,) if options.divided else ()
        return cls(options.server, nodes, at, options.data, settings=settings, divided=divided)

    @contextlib.contextmanager
    def start(self) -> Iterator["Server"]:
        with contextlib.ExitStack() as stack:
            folder = stack.enter_context(tempfile.TemporaryDirectory(None, "squall-", self.data))
            kind = RedisServer if self.server == "redis" else Cluster
            server = kind(self, Path(folder).resolve(), stack)
            for node in server.ports:
                server.start(node)
            try:
                server.wait_until_ready()
                if isinstance(server, Cluster) and self.divided:
                    server.divide(self.partitions)
                yield server
            except Exception:
                eventually(server.dead_nodes, 0.5)
                server.report_deaths()
                raise
            server.report_deaths()


class Server(ABC):
    def __init__(self, setup: Setup, folder: Path, stack: contextlib.ExitStack, nodes: int) -> None:
        self.setup, self.folder, self.stack = setup, folder, stack
        self.ports = {node: self.reserve_port() for node in range(1, nodes + 1)}
        self.processes: dict[int, Process] = {}
        self.tls = ssl.create_default_context(cafile=setup.ca_file) if setup.ca_file else None

    @abstractmethod
    def command(self, node: int) -> list[object]: ...

    @abstractmethod
    def is_leader(self, node: int) -> bool: ...

    def reserve_port(self) -> int:
        """Binds a port without listening: a server can use it, the kernel assigns it no more."""
        holder = self.stack.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return int(holder.getsockname()[1])

    def start(self, node: int) -> None:
        process = Process(self.command(node), self.folder / f"node-{node}.log")
        self.processes[node] = self.stack.enter_context(process)

    def kill(self, node: int) -> None:
        self.processes.pop(node).kill()

    def leader(self) -> int:
        while eventually(lambda: any(map(self.is_leader, self.processes)), 30):
            for node in filter(self.is_leader, self.processes):
                return node
        raise CheckError("no leader after 30 s")

    def port(self) -> int:
        """Returns the Redis port of the node that `--at` selects."""
        leader = self.leader()
        return self.ports[leader if self.setup.at == "leader" else leader % len(self.ports) + 1]

    @contextlib.contextmanager
    def connect(self, node: int) -> Iterator[Connection]:
        with Connection(self.ports[node], tls=self.tls) as connection:
            if self.setup.password:
                connection("AUTH", self.setup.password)
            yield connection

    def cold_reads(self) -> list[int]:
        """Returns the reads from disk of each node that responds and has `hot_bytes_max`."""
        counts = []
        for node in self.processes:
            with contextlib.suppress(OSError), self.connect(node) as connection:
                counts.append(tier_field(connection, "tier_misses"))
        return [count for count in counts if count is not None]

    def create_user(self, rules: str) -> None:
        """Retries while a new cluster has not reached the feature level of users."""
        with self.connect(self.leader()) as admin:
            if not eventually(lambda: admin("ACL", "SETUSER", *rules.split()).kind == "+", 30):
                raise CheckError(f"ACL SETUSER {rules} fails")

    def is_ready(self, node: int) -> bool:
        if self.dead_nodes():
            raise CheckError("a node exited during its start")
        with contextlib.suppress(OSError), self.connect(node) as connection:
            return connection("DBSIZE").kind == ":"
        return False

    def wait_until_ready(self) -> None:
        if not eventually(lambda: all(map(self.is_ready, self.processes)), 60):
            raise CheckError("the server is not ready after 60 s")

    def dead_nodes(self) -> list[int]:
        return [node for node, process in self.processes.items() if not process.is_alive()]

    def report_deaths(self) -> None:
        for node in self.dead_nodes():
            process = self.processes[node]
            status = process.child.returncode
            print(f"node {node} exited with status {status}:\n{process.tail()}", file=sys.stderr)


class RedisServer(Server):
    def __init__(self, setup: Setup, folder: Path, stack: contextlib.ExitStack) -> None:
        super().__init__(setup, folder, stack, 1)

    def command(self, node: int) -> list[object]:
        address = "--bind", "127.0.0.1", "--port", self.ports[node]
        options = "--save", "", "--enable-debug-command", "yes", *self.setup.redis_options
        if self.setup.is_cluster:
            options += "--cluster-enabled", "yes", "--cluster-port", str(self.reserve_port())
        return [self.setup.redis_program, *address, *options]

    def is_ready(self, node: int) -> bool:
        is_up = super().is_ready(node)
        if not is_up or not self.setup.is_cluster:
            return is_up
        with self.connect(node) as connection:
            # It fails from the second time on.
            connection("CLUSTER", "ADDSLOTSRANGE", "0", "16383")
            return "cluster_state:ok" in connection("CLUSTER", "INFO").text

    def is_leader(self, node: int) -> bool:
        return True


class Cluster(Server):
    def __init__(self, setup: Setup, folder: Path, stack: contextlib.ExitStack) -> None:
        super().__init__(setup, folder, stack, setup.nodes)
        self.program = setup.programs.resolve() / "kvserver"
        if not self.program.exists():
            raise SetupError(f"{self.program} is missing: run make, or set SQUALL_BIN")
        self.admin_ports = {node: self.reserve_port() for node in self.ports}
        lines = [f"cluster_id={secrets.token_hex(16)}", *setup.settings]
        if setup.password:
            lines += [f"password={setup.password}"]
        if setup.certificates:
            files = {"certificate": "node.pem", "key": "node.key", "ca_certificate": "ca.pem"}
            lines += [f"tls_{key}={setup.certificates / name}" for key, name in files.items()]
        nodes = list(self.ports) if setup.has_all_ports else []
        self.sentinel_ports = {node: self.reserve_port() for node in nodes}
        self.cluster_ports = {node: self.reserve_port() for node in nodes}
        for node in nodes:
            lines += [
                f"node{node - 1}sentinelport={self.sentinel_ports[node]}",
                f"node{node - 1}clusterport={self.cluster_ports[node]}",
            ]
        for node, port in self.ports.items():
            lines += [
                f"node{node - 1}ip=127.0.0.1",
                f"node{node - 1}port={self.reserve_port()}",
                f"node{node - 1}redisport={port}",
                f"node{node - 1}adminport={self.admin_ports[node]}",
            ]
        (folder / "cluster.conf").write_text("\n".join(lines) + "\n")

    def command(self, node: int) -> list[object]:
        # A supervised node exits when its standard input closes, even if this tool is killed.
        files = "-f", "cluster.conf", "--data", "data"
        options = self.setup.node_options
        return [self.program, "node", "--supervised", "--id", node, *files, *options]

    def kvctl(self, line: str) -> str:
        program = self.program.with_name("kvctl")
        words = f"-f cluster.conf --timeout 120 {line}".split()
        ended = subprocess.run(
            [program, *words], cwd=self.folder, capture_output=True, text=True, check=False
        )
        if ended.returncode:
            raise CheckError(f"kvctl {line}:\n{ended.stdout}{ended.stderr}")
        return ended.stdout

    def divide(self, partitions: int) -> None:
        """Returns when the new partitions' replicas and leaders are spread over the nodes."""
        for database in self.setup.divided:
            self.kvctl(f"database split {database} --into {partitions}")
        self.kvctl("balance wait")

    def place(self, key: str) -> Place:
        """Waits until the key's partition in database 0 has a leader."""
        found = {}

        def has_leader() -> bool:
            found.update(json.loads(self.kvctl(f"partition where {key} --json")))
            return found["leader"] in self.processes

        if not eventually(has_leader, 30, pause=0.2):
            raise CheckError(f"the partition of {key} has no leader after 30 s")
        return Place(found["partition"], found["leader"], found["nodes"])

    def move_leader(self, key: str) -> None:
        """Moves the leading replica of the key's partition to a node without a replica."""
        partition, leader, nodes = self.place(key)
        target = min(set(self.processes) - set(nodes))
        self.kvctl(f"partition move {partition} --from {leader} --to {target} --wait")
        if target not in self.place(key).nodes:
            raise CheckError(f"partition {partition} has not moved to node {target}")

    def port(self) -> int:
        """Of several nodes each would redirect some keys, so their Redis port stays in use."""
        is_single = self.setup.is_cluster and len(self.ports) == 1
        return self.cluster_ports[1] if is_single else super().port()

    def is_leader(self, node: int) -> bool:
        address = "127.0.0.1", self.admin_ports[node]
        admin = http.client.HTTPConnection(*address, timeout=5)
        if self.tls:
            admin = http.client.HTTPSConnection(*address, timeout=5, context=self.tls)
        with contextlib.suppress(OSError), contextlib.closing(admin):
            admin.request("GET", "/status")
            return bool(json.load(admin.getresponse()).get("role") == "leader")
        return False
