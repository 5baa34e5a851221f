#!/usr/bin/env python3
"""Grows a cluster from three nodes to six, kills one for good, and shrinks it to four.

Meanwhile Celery runs jobs in database 1, which is whole, and waits for each result. Its node stays
up. redis-py and ioredis write in cluster mode to database 0, which has eight partitions.

No job may fail or be lost, and no write. Cluster clients may see errors only when a node dies.

Examples:
  growth.py
  growth.py --kill celery     the node that dies leads Celery's partition

Needs node and npm.
"""

import contextlib
import json
import re
import tempfile
import time
from pathlib import Path

import applications
import failover
import tool
from clients import APPS, Access
from servers import Cluster, Setup
from tool import CheckError, Process

FOUNDERS, NEWCOMERS = (1, 2, 3), (4, 5, 6)
CLUSTER_CLIENTS = "redis-py", "ioredis"
CELERY_NODE, CELERY_DATABASE = 1, 1
# What each client must complete after each step.
OPERATIONS = 20
TIMEOUT_SECONDS = 120


class GrowingCluster(Cluster):
    """Its file lists the founders alone, until it grows."""

    def __init__(self, folder: Path, stack: contextlib.ExitStack) -> None:
        settings = "partitions=8", "lost_after_ms=4000"
        super().__init__(Setup("squall", 6, settings=settings, has_all_ports=True), folder, stack)
        self.file = folder / "cluster.conf"
        self.all_lines = self.file.read_text()
        self.file.write_text(re.sub(r"(?m)^node[345].*\n", "", self.all_lines))
        for node in FOUNDERS:
            self.start(node)
        self.wait_until_ready()

    def command(self, node: int) -> list[object]:
        return [*super().command(node), *(["--join"] if node in NEWCOMERS else [])]

    def choose_victim(self, leads_celery: bool) -> int:
        """Returns another node than Celery's. After the growth, each node leads a partition."""
        while True:
            place = json.loads(self.kvctl(f"partition where key --db {CELERY_DATABASE} --json"))
            leader = int(place["leader"])
            if not leads_celery:
                return min(set(self.processes) - {CELERY_NODE, leader})
            if leader != CELERY_NODE:
                return leader
            target = min(set(self.processes) - set(place["nodes"]))
            self.kvctl(f"partition move {place['partition']} --from {leader} --to {target} --wait")
            self.kvctl("balance wait")

    def grow(self) -> None:
        self.file.write_text(self.all_lines)
        for node in NEWCOMERS:
            self.start(node)
            self.kvctl(f"member add {node}")
        self.kvctl("balance wait")

    def lose(self, node: int) -> None:
        def is_replaced() -> bool:
            try:
                nodes = json.loads(self.kvctl("node list --json"))["nodes"]
            except CheckError:
                # The root elects a leader.
                return False
            return any(view["id"] == node and view["replicas"] == 0 for view in nodes)

        self.kill(node)
        if not tool.eventually(is_replaced, TIMEOUT_SECONDS, pause=0.5):
            raise CheckError(f"node {node} keeps its replicas:\n{self.kvctl('balance plan')}")
        self.kvctl(f"node forget {node}")

    def drain(self, node: int) -> None:
        self.kvctl(f"node drain {node} --wait")
        self.kvctl(f"node forget {node}")
        tool.eventually(self.dead_nodes, TIMEOUT_SECONDS)
        self.kill(node)
        self.kvctl("balance wait")


class Clients:
    def __init__(self, cluster: GrowingCluster) -> None:
        self.cluster = cluster
        celery = applications.install("celery")
        env = Access().variables("plain", [cluster.ports[CELERY_NODE]]) | celery.env
        env["DATABASE"] = str(CELERY_DATABASE)
        for command in celery.workers:
            self.start(command, "workers", env)
        self.start([celery.producer[0], APPS / "celery_results.py"], "producer", env)
        self.writers = [self.start_writer(name) for name in CLUSTER_CLIENTS]

    def start(self, command: list[object], log: str, env: dict[str, str]) -> Process:
        process = Process(command, self.cluster.folder / f"{log}.log", env=env)
        return self.cluster.stack.enter_context(process)

    def start_writer(self, name: str) -> failover.Writer:
        program = failover.install(name)
        env = Access().variables("cluster", (self.cluster.cluster_ports[n] for n in FOUNDERS))
        env |= {"PREFIX": failover.Writer.prefix(name, "cluster"), **program.env}
        return failover.Writer(name, "cluster", self.start(program.command, name, env))

    def jobs(self, file: str) -> int:
        path = self.cluster.folder / file
        return len(path.read_text().split()) if path.exists() else 0

    def counts(self) -> dict[str, int]:
        writes = {writer.name: len(writer.acknowledged()) for writer in self.writers}
        return {"celery": self.jobs("acknowledged"), **writes}

    def errors(self) -> list[str]:
        return [f"{each.name}: {line}" for each in self.writers for line in each.lines("error ")]

    def check(self, step: str, errors_allowed: int | None) -> int:
        """Waits until all have gone on. Returns the errors of cluster clients so far."""
        before = self.counts()

        def have_gone_on() -> bool:
            return all(now >= before[name] + OPERATIONS for name, now in self.counts().items())

        if not tool.eventually(have_gone_on, TIMEOUT_SECONDS, pause=0.2):
            raise CheckError(f"{step}: a client has stopped: {self.counts()}")
        if self.jobs("errors"):
            log = (self.cluster.folder / "producer.log").read_text()
            raise CheckError(f"{step}: a job has failed:\n{log}")
        errors = self.errors()
        if errors_allowed is not None and len(errors) > errors_allowed:
            raise CheckError(f"{step}: {errors[errors_allowed:]}")
        counts = ", ".join(f"{name} {count}" for name, count in self.counts().items())
        print(f"{step}: ok, {counts}, {len(errors)} errors", flush=True)
        return len(errors)


def run(cluster: GrowingCluster, kills_celery_leader: bool) -> None:
    cluster.kvctl("balance wait")
    clients = Clients(cluster)
    clients.check("3 nodes", errors_allowed=0)
    cluster.grow()
    clients.check("6 nodes", errors_allowed=0)

    victim = cluster.choose_victim(kills_celery_leader)
    cluster.lose(victim)
    errors = clients.check(f"node {victim} is lost", errors_allowed=None)
    cluster.drain(max(cluster.processes))
    clients.check("4 nodes", errors_allowed=errors)
    for writer in clients.writers:
        writer.process.kill()
        if lost := writer.lost(cluster):
            raise CheckError(f"{lost} writes of {writer.name} are lost")


def main() -> bool:
    parser = tool.parser(__doc__)
    parser.add_argument(
        "--kill",
        choices=["cluster", "celery"],
        default="cluster",
        help="whose leader dies (default: cluster)",
    )
    options = parser.parse_args()
    start = time.monotonic()
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(None, "squall-")))
        run(GrowingCluster(folder.resolve(), stack), options.kill == "celery")
    print(f"nothing is lost, {time.monotonic() - start:.0f} s")
    return True


if __name__ == "__main__":
    tool.run(main)
