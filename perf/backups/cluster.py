"""The processes that the benchmark measures: nodes, the backup process, and the load generator."""

import http.client
import itertools
import json
import os
import re
import secrets
import socket
import subprocess
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, NamedTuple

from link import Link

TIMEOUT_S = 120
PASSWORD = secrets.token_hex(16)
# The namespaces are new, so every port is free.
PORTS = itertools.count(20_000, 3)

Words = Sequence[str | Path]


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise RuntimeError(f"timed out waiting until {what}")
        time.sleep(0.02)


def run_json(command: Words) -> Any:
    """Runs a program, and returns the JSON that it prints."""
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise RuntimeError(f"{Path(command[0]).name} has failed: {result.stderr.strip()}")
    return json.loads(result.stdout)


def cpu_seconds(pids: Iterable[int]) -> float:
    stats = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids)
    return sum(int(stat[11]) + int(stat[12]) for stat in stats) / os.sysconf("SC_CLK_TCK")


class Process:
    """A program that runs until `stack` closes."""

    def __init__(self, stack: ExitStack, command: Words, log: Path) -> None:
        with log.open("w") as out:
            # Only the benchmark receives Ctrl-C, and the kernel ends this process with it.
            self.child = subprocess.Popen(
                ["setpriv", "--pdeathsig", "KILL", *command],
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=out,
                start_new_session=True,
            )
        stack.enter_context(self.child)
        stack.callback(self.child.kill)
        self.pid, self.log = self.child.pid, log

    def check(self) -> None:
        if self.child.poll() is not None:
            last_lines = " ".join(self.log.read_text().splitlines()[-3:])
            raise RuntimeError(f"{self.log.stem} has ended: {last_lines}")

    def peak_mib(self) -> float:
        self.check()
        status = Path(f"/proc/{self.pid}/status").read_text()
        return int(re.findall(r"VmHWM:\s+(\d+)", status)[0]) / 1024


class Node(NamedTuple):
    ip: str
    # The Redis port and the admin port follow it.
    port: int
    process: Process

    def status(self) -> dict[str, Any]:
        """Returns `/status`, which is empty while the node starts."""
        self.process.check()
        with closing(http.client.HTTPConnection(self.ip, self.port + 2, TIMEOUT_S)) as admin:
            try:
                admin.request("GET", "/status", headers={"Authorization": f"Bearer {PASSWORD}"})
                response = admin.getresponse()
                return dict(json.load(response)) if response.status == 200 else {}
            except ConnectionError:
                return {}

    def wait_until_applied(self, index: int) -> None:
        wait_until("a node has applied the log", lambda: self.status().get("applied", 0) >= index)

    def call(self, *words: bytes) -> bytes:
        """Returns the first line of a command's reply, without its type."""
        with socket.create_connection((self.ip, self.port + 1), TIMEOUT_S) as connection:
            for command in ([b"AUTH", PASSWORD.encode()], words):
                parts = (b"$%d\r\n%s\r\n" % (len(word), word) for word in command)
                connection.sendall(b"*%d\r\n" % len(command) + b"".join(parts))
            with connection.makefile("rb") as replies:
                line = [replies.readline(), replies.readline()][1]
        if not line or line.startswith(b"-"):
            raise RuntimeError(f"the reply to {words[0].decode()} is `{line.decode().strip()}`")
        return line[1:].strip()


class Standby(NamedTuple):
    link: Link
    learners: int


class Cluster:
    """Voters in this namespace, and possibly learners behind a link.

    The words of `confine` precede the commands of the voters and of the load.
    """

    def __init__(
        self,
        stack: ExitStack,
        programs: Path,
        folder: Path,
        voters: int = 3,
        standby: Standby | None = None,
        confine: Sequence[str] = (),
    ) -> None:
        folder.mkdir()
        self.programs, self.folder, self.config = programs, folder, folder / "cluster.conf"
        self.confine = confine
        lines = [f"password={PASSWORD}"]
        places = [("127.0.0.1", "east", confine)] * voters
        if standby:
            link = standby.link
            lines.append("standby_site=west")
            places = [(link.here, "east", confine)] * voters
            places += [(link.there, "west", link.enter())] * standby.learners
        ports = [next(PORTS) for _ in places]
        for index, ((ip, site, _), port) in enumerate(zip(places, ports, strict=True)):
            keys = {"ip": ip, "port": port, "redisport": port + 1, "adminport": port + 2}
            keys |= {"site": site} if standby else {}
            lines += [f"node{index}{key}={value}" for key, value in keys.items()]
        self.config.touch(0o600)
        self.config.write_text("\n".join(lines) + "\n")

        nodes = []
        for number, ((ip, _, enter), port) in enumerate(zip(places, ports, strict=True), 1):
            options: Words = ["--id", str(number), "-f", self.config, "--data-dir", folder / "data"]
            command = [*enter, programs / "kvserver", "node", *options]
            nodes.append(Node(ip, port, Process(stack, command, folder / f"node-{number}.log")))
        self.voters, self.learners = nodes[:voters], nodes[voters:]
        self.wait_for_replicas()
        roles = [member["part"] for member in self.leader().status()["members"]]
        if roles.count("learner") != len(self.learners):
            raise RuntimeError("a node of the standby site is no learner")

    def leader(self) -> Node:
        def leaders() -> list[Node]:
            return [node for node in self.voters if node.status().get("role") == "leader"]

        wait_until("there is a leader", leaders)
        return leaders()[0]

    def last_index(self) -> int:
        return int(self.leader().status()["commit"])

    def revision(self) -> int:
        """Counts the writes so far."""
        return int(self.leader().call(b"REVISION"))

    def wait_for_replicas(self) -> None:
        index = max(self.last_index(), 1)
        for node in self.voters + self.learners:
            node.wait_until_applied(index)

    def write(self, seconds: float, pipeline: int) -> float:
        """Returns the writes per second of 64 clients."""
        leader = self.leader()
        options = f"--seconds {seconds} --pipeline {pipeline} --password {PASSWORD}".split()
        address = f"{leader.ip}:{leader.port + 1}"
        load: Words = [self.programs / "squall-bench", "bench_store_load", address, *options]
        figures = run_json([*self.confine, *load])
        if figures["failures"]:
            raise RuntimeError(f"{figures['failures']} writes have failed")
        return float(figures["requests_per_s"])


class Archive:
    """A running `kvctl backup run`. The names of its objects show how far it is."""

    def __init__(self, stack: ExitStack, cluster: Cluster, name: str) -> None:
        self.cluster, self.folder = cluster, cluster.folder / name
        self.folder.mkdir()
        self.url = f"file://{self.folder}"
        options: Words = ["-f", cluster.config, "--to", self.url, "--log-every", "1s"]
        command = [cluster.programs / "kvctl", "backup", "run", *options]
        self.process = Process(stack, command, cluster.folder / f"{name}.log")

    def objects(self, kind: str) -> list[Path]:
        self.process.check()
        return sorted(self.folder.glob(f"{kind}/[0-9a-f]*-*"))

    def log_ranges(self) -> list[tuple[int, int]]:
        """Returns the entry before each log object, and its last one."""
        fields = (path.name.split("-") for path in self.objects("log"))
        return [(int(after), int(last)) for _, after, last, *_ in fields]

    def gaps(self) -> int:
        ranges = itertools.pairwise(self.log_ranges())
        return sum(after > last for (_, last), (after, _) in ranges)

    def wait_until_following(self) -> None:
        wait_until("the archive has a log object", self.log_ranges)

    def wait_until_complete(self) -> None:
        index = self.cluster.last_index()
        wait_until("the archive has a snapshot", lambda: self.objects("snapshots"))
        wait_until(
            "the archive has the log", lambda: any(last >= index for _, last in self.log_ranges())
        )
