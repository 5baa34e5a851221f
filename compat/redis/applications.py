#!/usr/bin/env python3
"""Runs Celery, RQ, Sidekiq, BullMQ and Django's cache while the leader is killed.

A producer enqueues jobs while two workers run them. Half-way, the leader gets SIGKILL. Every
acknowledged job must run; repeats are counted. A worker that exits is started again. Each
application logs in as a user who may touch only its own keys and channels.

  --at follower   the application uses a node that survives; the old leader stays down
  --at leader     it uses the leader, which restarts after another node has become leader
  --sentinel      it has the addresses of the Sentinel ports; the old leader stays down

Without one of these, it runs in all three ways. A single node or a redis-server (appendfsync
always) is killed and restarted.

With --divided, "the leader" leads the partition of the application's queue, and always restarts.
Then the 8 partitions split into 16, and the queue's leading replica moves to another node. Errors,
repeats and exits of workers fail the run, unless the death of the application's node explains them.

Examples:
  applications.py
  applications.py --only sidekiq,bullmq --sentinel
  applications.py --divided

Needs node and npm for BullMQ, and Debian's ruby-sidekiq for Sidekiq.
"""

# The programs in apps/ append job numbers to the files `acknowledged`, `errors` and `ran` in their
# working directory. A producer is slow until `ran` exists, and exits when `stop` exists.

import contextlib
import dataclasses
import re
import shutil
import signal
import socket
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

import clients
import downloads
import tool
from clients import APPS, COMMANDS, NODE_PACKAGES, Access
from resp import Connection
from servers import DURABLE, Cluster, Server, Setup
from tool import CheckError, Process, SetupError

NAMES = "celery", "rq", "sidekiq", "bullmq", "django"
PYTHON_PACKAGES = "celery[redis]==5.7.0", "kombu==5.7.0", "rq==3.1.0", "Django==5.2.20"
# Sidekiq has no common prefix: it names some keys after the host.
PATTERNS = {
    "celery": "~celery* ~_kombu* ~unacked* ~*.celery.pidbox* &celery* &/0.celery* "
    "&/0.celery.pidbox &/0.celeryev/worker.*",
    "rq": "~rq:* &rq:*",
    "sidekiq": f"~queue* ~stat:* ~retry ~schedule ~dead ~process* ~{socket.gethostname()}:*",
    "bullmq": "~bull:*",
    "django": "~:1:*",
}
# The faults of --divided hit the partition of this key. Django uses all partitions alike.
QUEUES = {
    "celery": "celery",
    "rq": "rq:queue:default",
    "sidekiq": "queue:default",
    "bullmq": "bull:jobs:wait",
    "django": ":1:page:0",
}
SIDEKIQ_QUEUES = "critical", "default", "low"
# An RQ worker whose connection breaks pauses for 2 s before it exits.
WORKER_EXIT_SECONDS = 5
AT_LEAST_ONCE = "CONFIG", "SET", "blocking-delivery", "at-least-once"


@dataclass
class Application:
    producer: list[object]
    workers: list[list[object]]
    env: dict[str, str] = field(default_factory=dict)


def install(name: str) -> Application:
    if name == "sidekiq":
        if not shutil.which("sidekiq"):
            raise SetupError("sidekiq is not installed: apt-get install ruby-sidekiq")
        program = APPS / "sidekiq_app.rb"
        queues = [f"--queue={queue}" for queue in SIDEKIQ_QUEUES]
        worker: list[object] = ["sidekiq", "-r", program, *queues]
        return Application(["ruby", program, *SIDEKIQ_QUEUES], [worker] * 2)
    if name == "bullmq":
        program = APPS / "bullmq_app.js"
        env = {"NODE_PATH": str(downloads.node_modules(*NODE_PACKAGES))}
        return Application(["node", program], [["node", program, "work"]] * 2, env)
    python = downloads.python_with(f"redis=={downloads.REDIS_PY}", *PYTHON_PACKAGES)
    celery = python, "-m", "celery", "-A", "celery_app", "worker", "--concurrency=2"
    workers: dict[str, list[list[object]]] = {
        "celery": [[*celery, "--hostname=first"], [*celery, "--hostname=second"]],
        "rq": [[python.with_name("rq"), "worker", "--config", "rq_settings"]] * 2,
        "django": [],
    }
    return Application([python, APPS / f"{name}_app.py"], workers[name], {"PYTHONPATH": str(APPS)})


class Trial:
    def __init__(self, application: Application, server: Server, timeout: float) -> None:
        self.application, self.server, self.timeout = application, server, timeout
        self.port = self.choose_port()
        access = Access("app", "secret")
        self.env = access.variables("plain", [self.port])
        if isinstance(server, Cluster) and server.sentinel_ports:
            # Clients try their first address first, so that is the one to die.
            leader = server.leader()
            nodes = sorted(server.ports, key=lambda node: node != leader)
            self.env = access.variables("sentinel", map(server.sentinel_ports.__getitem__, nodes))
        self.env |= application.env
        self.restarts = 0
        self.workers = [self.start(command, "workers") for command in application.workers]
        self.producer = self.start(application.producer, "producer")

    def choose_port(self) -> int:
        return self.server.port()

    def start(self, command: list[object], log: str) -> Process:
        process = Process(command, self.server.folder / f"{log}.log", env=self.env)
        return self.server.stack.enter_context(process)

    def jobs(self, file: str) -> Counter[int]:
        path = self.server.folder / file
        return Counter(map(int, path.read_text().split() if path.exists() else []))

    def lost(self) -> list[int]:
        return sorted(self.jobs("acknowledged") - self.jobs("ran"))

    def supervise(self) -> None:
        if self.server.dead_nodes():
            raise CheckError("a node exited")
        if self.producer.child.poll():
            raise CheckError("the producer failed")
        if self.restarts > 10:
            raise CheckError("the workers exit repeatedly")
        for index, worker in enumerate(self.workers):
            if not worker.is_alive():
                worker.kill()
                self.workers[index] = self.start(self.application.workers[index], "workers")
                self.restarts += 1

    def wait(self, condition: Callable[[], bool], failure: str) -> None:
        def poll() -> bool:
            self.supervise()
            return condition()

        if not tool.eventually(poll, self.timeout, pause=0.05):
            raise CheckError(f"{failure} after {self.timeout:g} s")

    def acknowledge(self, count: int, when: str) -> None:
        goal = len(self.jobs("acknowledged")) + count
        self.wait(lambda: len(self.jobs("acknowledged")) >= goal, f"too few jobs {when}")

    def kill_leader(self) -> None:
        leader = self.server.leader()
        is_in_use = self.port == self.server.ports[leader]
        if is_in_use != (self.server.setup.at == "leader"):
            raise CheckError("the leader changed before it was killed")
        self.server.kill(leader)
        if self.server.processes:
            self.server.leader()
        if is_in_use and not self.server.setup.has_all_ports:
            self.server.start(leader)
            self.server.wait_until_ready()

    def disturb(self, jobs: int) -> None:
        """Causes the faults, with that many jobs before and after each."""
        self.acknowledge(jobs, "with the first leader")
        self.kill_leader()
        self.acknowledge(jobs, "with the second leader")

    def run(self, jobs: int) -> None:
        self.wait((self.server.folder / "ran").exists, "no job ran")
        self.disturb(jobs // 2)
        (self.server.folder / "stop").touch()
        self.wait(lambda: not self.producer.is_alive(), "the producer still runs")
        self.wait(lambda: not self.lost(), "jobs are missing")

    def summary(self) -> str:
        ran = self.jobs("ran")
        return (
            f"{len(self.jobs('acknowledged'))} acknowledged, {len(self.lost())} lost, "
            f"{ran.total() - len(ran)} repeats, {len(self.jobs('errors'))} enqueue errors, "
            f"{self.restarts} worker restarts, {len(self.jobs('requeued'))} requeued"
        )


class DividedTrial(Trial):
    def __init__(
        self, application: Application, cluster: Cluster, timeout: float, name: str
    ) -> None:
        self.cluster, self.name, self.queue = cluster, name, QUEUES[name]
        self.keeps_node = cluster.setup.at == "follower"
        self.errors_allowed = 0
        if not self.keeps_node:
            # The default loses the element whose reply the dying node is sending.
            with cluster.connect(cluster.leader()) as admin:
                if (reply := admin(*AT_LEAST_ONCE)).kind != "+":
                    raise CheckError(f"{' '.join(AT_LEAST_ONCE)}: {reply}")
        super().__init__(application, cluster, timeout)

    def choose_port(self) -> int:
        place = self.cluster.place(self.queue)
        without_replica = min(set(self.cluster.ports) - set(place.nodes))
        self.node = without_replica if self.keeps_node else place.leader
        return self.cluster.ports[self.node]

    def choose_victim(self) -> int:
        if self.cluster.sentinel_ports:
            with Connection(self.cluster.sentinel_ports[self.cluster.leader()]) as sentinel:
                _, master = sentinel("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster").items
            return {port: node for node, port in self.cluster.ports.items()}[int(master.text)]
        return self.cluster.place(self.queue).leader if self.keeps_node else self.node

    @contextlib.contextmanager
    def idle_workers(self) -> Iterator[None]:
        """Pauses the producer. On a slow machine the workers would never block otherwise."""
        self.producer.child.send_signal(signal.SIGSTOP)
        self.wait(lambda: not self.workers or not self.lost(), "jobs are missing before the kill")
        # One more job may be in the queue, but not yet in `acknowledged`.
        time.sleep(2)
        yield
        self.producer.child.send_signal(signal.SIGCONT)

    def kill_node(self) -> int:
        # Celery drops a job if the connection breaks between BRPOP and its next command.
        may_drop = self.name == "celery" and not self.keeps_node
        with self.idle_workers() if may_drop else contextlib.nullcontext():
            victim = self.choose_victim()
            self.cluster.kill(victim)
        return victim

    def errors(self) -> int:
        return len(self.jobs("errors")) + self.restarts

    def advance(self, jobs: int, when: str) -> None:
        """Waits until the producer and the workers have continued."""
        ran = len(self.jobs("ran"))
        self.acknowledge(jobs, when)
        self.wait(lambda: not self.workers or len(self.jobs("ran")) > ran, f"no job ran {when}")

    def check_errors(self, when: str) -> None:
        if self.errors() > self.errors_allowed:
            raise CheckError(f"an enqueue failed or a worker exited {when}")
        # Workers log such errors and continue.
        for node in self.cluster.processes:
            with self.cluster.connect(node) as connection:
                counts = connection("INFO", "errorstats").text
            if found := re.findall(r"(?:CROSSSLOT|TRYAGAIN|CLUSTERDOWN|UNCERTAIN)\S+", counts):
                raise CheckError(f"node {node} has replied {', '.join(found)} {when}")

    def disturb(self, jobs: int) -> None:
        cluster = self.cluster
        with self.idle_workers():
            self.check_errors("at the start")
        self.advance(jobs, "before the kill")
        self.check_errors("before the kill")

        victim = self.kill_node()
        exits_end = time.monotonic() + WORKER_EXIT_SECONDS
        cluster.place(self.queue)
        if self.keeps_node or cluster.sentinel_ports:
            self.advance(jobs, f"without node {victim}")
        cluster.start(victim)
        cluster.wait_until_ready()
        # A node refuses logins with CLUSTERDOWN while it starts.
        with cluster.connect(victim) as connection:
            connection("CONFIG", "RESETSTAT")
        self.advance(jobs, "after the restart")
        time.sleep(max(0, exits_end - time.monotonic()))
        self.supervise()
        self.errors_allowed = 0 if self.keeps_node else self.errors()
        self.check_errors("after the kill")

        cluster.divide(2 * cluster.setup.partitions)
        self.advance(jobs, "after the split")
        self.check_errors("after the split")

        cluster.move_leader(self.queue)
        self.advance(jobs, "after the move")

    def run(self, jobs: int) -> None:
        super().run(jobs)
        self.check_errors("after the move")
        if self.keeps_node and (max(self.jobs("ran").values()) > 1 or self.jobs("requeued")):
            raise CheckError("a job was repeated or requeued, although no connection broke")


def check(name: str, setup: Setup, jobs: int, timeout: float) -> bool:
    application = install(name)
    start = time.monotonic()
    user = f"app on >secret {COMMANDS} &+* {PATTERNS[name]}"
    title = f"{name} with Sentinel" if setup.has_all_ports else f"{name} at the {setup.at}"
    # redis-server would forget ACL SETUSER when it is killed.
    setup = dataclasses.replace(setup, redis_options=(*DURABLE, "--user", *user.split()))
    with setup.start() as server:
        server.create_user(user)
        if isinstance(server, Cluster) and setup.divided:
            trial: Trial = DividedTrial(application, server, timeout, name)
        else:
            trial = Trial(application, server, timeout)
        try:
            trial.run(jobs)
        except CheckError as error:
            print(f"{title}: FAILED, {error}: {trial.summary()}")
            print(f"first lost jobs: {trial.lost()[:20]}")
            for process in trial.producer, *trial.workers[:1]:
                print(f"--- {process.log.name}\n{process.tail()}", flush=True)
            return False
        seconds = time.monotonic() - start
        print(f"{title}: ok, {trial.summary()}, {seconds:.0f} s", flush=True)
        return True


def main() -> bool:
    parser = tool.parser(__doc__)
    add = parser.add_argument
    add("--only", metavar="NAME,...", help=f"of {', '.join(NAMES)}")
    add("--count", type=int, default=400, metavar="N", help="jobs per run (default: 400)")
    # BullMQ takes up to 90 s to find a job whose worker lost its connection.
    add("--timeout", type=float, default=120, metavar="S", help="limit per phase (default: 120)")
    add("--sentinel", action="store_true", help="connect through the Sentinel ports only")
    Setup.add_options(parser, nodes=3, at="each in turn")
    options = parser.parse_args()
    setup = Setup.from_options(options)
    is_alone = setup.server == "redis" or setup.nodes == 1
    if options.sentinel and (is_alone or options.at):
        raise SetupError("--sentinel needs three nodes of Squall, and excludes --at")
    if setup.divided and (setup.server, setup.nodes) != ("squall", 5):
        raise SetupError("--divided needs five nodes of Squall")
    with_sentinel = dataclasses.replace(setup, has_all_ports=True)
    if options.sentinel:
        setups = [with_sentinel]
    elif is_alone:
        setups = [dataclasses.replace(setup, at="leader")]
    elif options.at:
        setups = [setup]
    else:
        setups = [dataclasses.replace(setup, at="follower"), setup, with_sentinel]
    clients.check_manual()
    results = [
        check(name, setup, options.count, options.timeout)
        for name in tool.select(options.only, NAMES)
        for setup in setups
    ]
    return all(results)


if __name__ == "__main__":
    tool.run(main)
