#!/usr/bin/env python3
"""Kills the leader for good while redis-py, ioredis, redis-rs and go-redis write to it.

Each client runs as docs/connecting.md shows it: in Sentinel mode, in cluster mode, and through
HAProxy. It must continue within --pause-max, and every write that it saw acknowledged must be
there. Then a second node is killed, and each of HAProxy's checks must reject the last one.

That is repeated for each kind of access: open, password, user (with few rights), and tls.

With --split, the nodes have two workers, and database 0 is split into 2 and then 6 partitions while
the clients write. The node that dies leads some of them. No client may pause for longer in a split.
With --divided, five nodes start with 8 partitions. These split into 16, and one replica moves.

Examples:
  failover.py
  failover.py --only redis-py,ioredis --modes sentinel --access tls
  failover.py --split --modes cluster,sentinel --access open

Needs haproxy, openssl, node and npm, cargo, and Go 1.21 or later.
"""

# A program in apps/ connects as clients.py describes. It sets the key $PREFIX + N to N, for N from
# 0, and prints `ok N UNIX_MS` or `error TEXT` for each.

import contextlib
import csv
import dataclasses
import itertools
import socket
import tempfile
import time
from argparse import Namespace
from dataclasses import dataclass
from pathlib import Path

import clients
import downloads
import tool
from clients import APPS, Access
from servers import Cluster, Setup
from tool import CheckError, Process, SetupError

NAMES = "redis-py", "ioredis", "redis-rs", "go-redis"
MODES = "sentinel", "cluster", "haproxy"
ACCESS = "open", "password", "user", "tls"
GO_PACKAGES = (
    "golang-github-redis-go-redis-dev",
    "golang-github-cespare-xxhash-v2-dev",
    "golang-github-dgryski-go-rendezvous-dev",
)
# The writes that each client must complete before the kill, and again after it.
WRITES = 50
TIMEOUT_SECONDS = 40
# The numbers of partitions that --split takes in turn.
SPLITS = 2, 6


@dataclass
class Program:
    command: list[object]
    env: dict[str, str] = dataclasses.field(default_factory=dict)


def install(name: str) -> Program:
    if name == "redis-py":
        python = downloads.python_with(f"redis=={downloads.REDIS_PY}")
        return Program([python, APPS / "redis_py_client.py"])
    if name == "ioredis":
        modules = downloads.node_modules(*clients.NODE_PACKAGES)
        return Program(["node", APPS / "ioredis_client.js"], {"NODE_PATH": str(modules)})
    if name == "redis-rs":
        return Program([downloads.rust_program(APPS / "redis_rs") / "redis_rs_client"])
    return Program([downloads.go_program(APPS / "go_redis_client.go", *GO_PACKAGES)])


class Writer:
    """One client in one mode."""

    def __init__(self, name: str, mode: str, process: Process) -> None:
        self.name, self.mode, self.process = name, mode, process

    @staticmethod
    def prefix(name: str, mode: str) -> str:
        return f"app:{name}:{mode}:"

    def lines(self, start: str) -> list[str]:
        *complete, _ = self.process.log.read_text(errors="replace").split("\n")
        return [line.removeprefix(start) for line in complete if line.startswith(start)]

    def acknowledged(self) -> dict[int, float]:
        """Returns the Unix time of each write, by its number."""
        pairs = map(str.split, self.lines("ok "))
        return {int(number): int(time_ms) / 1000 for number, time_ms in pairs}

    def count_since(self, start: float) -> int:
        return sum(at > start for at in self.acknowledged().values())

    def pause(self, start: float) -> float:
        """Returns the longest time without a write, from `start` on."""
        times = [start, *(at for at in self.acknowledged().values() if at > start)]
        return max((later - at for at, later in itertools.pairwise(times)), default=float("inf"))

    def lost(self, cluster: Cluster) -> int:
        numbers = list(map(str, self.acknowledged()))
        keys = [self.prefix(self.name, self.mode) + number for number in numbers]
        with cluster.connect(cluster.leader()) as connection:
            values = [connection("GET", key) for key in keys]
        return sum(value.text != number for value, number in zip(values, numbers, strict=True))


class Balancer:
    """HAProxy, which prefers the nodes in the order of `nodes`."""

    def __init__(self, cluster: Cluster, access: Access, nodes: list[int]) -> None:
        self.port, self.folder = cluster.reserve_port(), cluster.folder
        ports = {f"NODE{rank}": cluster.ports[node] for rank, node in enumerate(nodes, 1)}
        ports |= {"LISTEN": self.port, "ADMIN3": cluster.admin_ports[nodes[2]]}
        env = {name: f"127.0.0.1:{port}" for name, port in ports.items()}
        if access.password:
            env["AUTH"] = f"{access.user} {access.password}".strip()
        if access.ca_file:
            env["CA_FILE"] = str(access.ca_file)
        command = ["haproxy", "-db", "-f", APPS / "haproxy.cfg"]
        self.process = Process(command, self.folder / "haproxy.log", env=env)
        cluster.stack.enter_context(self.process)

    def last_node(self) -> dict[str, str]:
        """Returns the state of the third node, by check."""
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as stats:
            stats.connect(str(self.folder / "haproxy.sock"))
            stats.sendall(b"show stat\n")
            rows = [row for row in csv.DictReader(stats.makefile()) if row["svname"] == "node3"]
            return {row["# pxname"]: f"{row['status']} {row['check_status']}" for row in rows}
        return {}

    def wait_for_last_node(self, state: str) -> list[str]:
        """Returns the checks, once all have that state."""

        def is_reached() -> bool:
            states = self.last_node().values()
            return bool(states) and all(found.startswith(state) for found in states)

        if not tool.eventually(is_reached, TIMEOUT_SECONDS):
            raise CheckError(f"not {state}: {self.last_node()}\n{self.process.tail()}")
        return list(self.last_node())


def make_certificates(folder: Path) -> None:
    request = "openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    for command in (
        f"{request} -x509 -subj /CN=authority -keyout ca.key -out ca.pem",
        f"{request} -subj /CN=node -addext subjectAltName=IP:127.0.0.1 -keyout node.key -out csr",
        "openssl x509 -req -in csr -CA ca.pem -CAkey ca.key -copy_extensions copy -out node.pem",
    ):
        downloads.execute(folder, *command.split())


class Trial:
    """One cluster, and all writers at once."""

    def __init__(self, cluster: Cluster, kind: str) -> None:
        self.cluster, self.kind = cluster, kind
        self.access = Access("", cluster.setup.password, cluster.setup.ca_file)
        leader = cluster.leader()
        if kind in ("user", "tls"):
            self.access = dataclasses.replace(self.access, user="app", password="sesame")
            cluster.create_user(f"app on >sesame ~app:* &+* {clients.COMMANDS}")
        # Clients try their first address first, so that is the one to die.
        self.nodes = sorted(cluster.ports, key=lambda node: node != leader)
        self.balancer: Balancer | None = None
        self.writers: list[Writer] = []

    def start(self, name: str, program: Program, mode: str) -> None:
        cluster = self.cluster
        if mode == "haproxy":
            if not self.balancer:
                self.balancer = Balancer(cluster, self.access, self.nodes)
                self.balancer.wait_for_last_node("UP L7OK")
            env = self.access.variables("plain", [self.balancer.port])
        else:
            ports = cluster.sentinel_ports if mode == "sentinel" else cluster.cluster_ports
            env = self.access.variables(mode, (ports[node] for node in self.nodes))
        env |= {"PREFIX": Writer.prefix(name, mode), **program.env}
        process = Process(program.command, cluster.folder / f"{name}-{mode}.log", env=env)
        self.writers.append(Writer(name, mode, cluster.stack.enter_context(process)))

    def wait_for_writes(self, start: float) -> list[Writer]:
        """Returns the writers that have too few."""

        def late() -> list[Writer]:
            return [writer for writer in self.writers if writer.count_since(start) < WRITES]

        tool.eventually(lambda: not late(), TIMEOUT_SECONDS, pause=0.2)
        return late()

    def split(self, pause_max: float) -> bool:
        """Returns whether all writers have continued without an error."""
        cluster, start = self.cluster, time.time()
        if cluster.setup.divided:
            cluster.divide(2 * cluster.setup.partitions)
            cluster.move_leader("key")
            late = self.wait_for_writes(time.time())
        else:
            for count in SPLITS:
                cluster.kvctl(f"database split 0 --into {count}")
                late = self.wait_for_writes(time.time())
        writers = self.writers
        results = [self.report(each, "split", start, pause_max, each in late) for each in writers]
        return all(results) and not any(writer.lines("error ") for writer in writers)

    def run(self, pause_max: float, splits: bool) -> bool:
        for writer in self.wait_for_writes(0):
            raise CheckError(f"{writer.name} does not write:\n{writer.process.tail()}")
        results = [self.split(pause_max)] if splits else []
        if self.cluster.leader() != self.nodes[0]:
            raise CheckError("the leader changed before it was killed")
        killed_at = time.time()
        self.cluster.kill(self.nodes[0])
        late = self.wait_for_writes(killed_at)
        for writer in self.writers:
            writer.process.kill()
        for writer in self.writers:
            results.append(self.report(writer, "kill", killed_at, pause_max, writer in late))
        if self.balancer and len(self.nodes) == 3:
            self.balancer.wait_for_last_node("UP L7OK")
            self.cluster.kill(self.nodes[1])
            checks = ", ".join(self.balancer.wait_for_last_node("DOWN"))
            print(f"{self.kind:9} HAProxy rejects a node without a leader: {checks}", flush=True)
        return all(results)

    def report(
        self, writer: Writer, event: str, start: float, pause_max: float, is_late: bool
    ) -> bool:
        pause = float("inf") if is_late else writer.pause(start)
        lost = writer.lost(self.cluster)
        has_passed = pause <= pause_max and not lost
        print(
            f"{self.kind:9} {writer.name:9} {writer.mode:9} {event:5} "
            f"{'ok' if has_passed else 'FAILED'}: "
            f"pause {pause:.2f} s, {len(writer.lines('error '))} errors, "
            f"{lost} of {len(writer.acknowledged())} acknowledged writes lost",
            flush=True,
        )
        if not has_passed or event == "split":
            for error in dict.fromkeys(writer.lines("error ")):
                print(f"    {error}")
        return has_passed


def check(
    setup: Setup, kind: str, programs: dict[str, Program], modes: list[str], options: Namespace
) -> bool:
    with tempfile.TemporaryDirectory(None, "squall-") as folder:
        if kind != "open":
            setup = dataclasses.replace(setup, password="secret")
        if kind == "tls":
            make_certificates(Path(folder))
            setup = dataclasses.replace(setup, certificates=Path(folder))
        with setup.start() as cluster:
            assert isinstance(cluster, Cluster)
            trial = Trial(cluster, kind)
            for mode, (name, program) in itertools.product(modes, programs.items()):
                trial.start(name, program, mode)
            return trial.run(options.pause_max, options.split or options.divided)


def main() -> bool:
    parser = tool.parser(__doc__)
    add = parser.add_argument
    add("--only", metavar="NAME,...", help=f"of {', '.join(NAMES)}")
    add("--modes", metavar="MODE,...", help=f"of {', '.join(MODES)}")
    add("--access", metavar="KIND,...", help=f"of {', '.join(ACCESS)}")
    add("--pause-max", type=float, default=3, metavar="S", help="default: 3")
    add("--split", action="store_true", help="split database 0 before the kill")
    Setup.add_options(parser, nodes=3)
    options = parser.parse_args()
    setup = dataclasses.replace(Setup.from_options(options), has_all_ports=True)
    if options.split:
        setup = dataclasses.replace(setup, node_options=("--workers", "2"))
    if (setup.server, setup.nodes, setup.at) != ("squall", 5 if setup.divided else 3, "leader"):
        raise SetupError("it needs three nodes of Squall, five with --divided, and their leader")
    modes, kinds = tool.select(options.modes, MODES), tool.select(options.access, ACCESS)
    clients.check_manual()
    programs = {name: install(name) for name in tool.select(options.only, NAMES)}
    results = [check(setup, kind, programs, modes, options) for kind in kinds]
    return all(results)


if __name__ == "__main__":
    tool.run(main)
