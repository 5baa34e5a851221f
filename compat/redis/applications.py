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

Examples:
  applications.py
  applications.py --only sidekiq,bullmq --sentinel

Needs node and npm for BullMQ, and Debian's ruby-sidekiq for Sidekiq.
"""

# The programs in apps/ append job numbers to the files `acknowledged`, `errors` and `ran` in their
# working directory. A producer is slow until `ran` exists, and exits when `stop` exists.

import dataclasses
import shutil
import socket
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

import clients
import downloads
import tool
from clients import APPS, COMMANDS, NODE_PACKAGES, Access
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
        return Application(["ruby", program], [["sidekiq", "-r", program]] * 2)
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
        self.port = server.port()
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

    def run(self, jobs: int) -> None:
        self.wait((self.server.folder / "ran").exists, "no job ran")
        self.acknowledge(jobs // 2, "with the first leader")
        self.kill_leader()
        self.acknowledge(jobs // 2, "with the second leader")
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


def check(name: str, setup: Setup, jobs: int, timeout: float) -> bool:
    application = install(name)
    start = time.monotonic()
    user = f"app on >secret {COMMANDS} &+* {PATTERNS[name]}"
    title = f"{name} with Sentinel" if setup.has_all_ports else f"{name} at the {setup.at}"
    # redis-server would forget ACL SETUSER when it is killed.
    setup = dataclasses.replace(setup, redis_options=(*DURABLE, "--user", *user.split()))
    with setup.start() as server:
        server.create_user(user)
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
