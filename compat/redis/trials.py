"""Takes the applications of discovery.py through the phases, with one kind of server."""

import functools
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import policies
import programs
import sentinels
from clients import Access
from deployments import (
    RedisCluster,
    RedisSentinels,
    SlotMap,
    Squall,
    named_master,
    node_at,
    wait_for,
)
from failover import Program
from observations import Application, Note
from servers import Server
from tool import Process

# The values by `CLIENT/OBSERVATION/PHASE`.
Seen = dict[str, object]
# These are skipped, because Redis gives no result to compare with.
FAILING_WITH_REDIS = {
    # Sentinel lists the frozen master as a healthy replica at first, and node-redis waits for it.
    "node-redis/reads from replicas/frozen",
    # Lettuce does not subscribe again when a channel's slot has moved.
    "lettuce/SPUBLISH/move",
    "lettuce/PUBSUB SHARDNUMSUB/move",
    "lettuce/PUBSUB SHARDCHANNELS/move",
}


class Trial:
    """The applications of one deployment."""

    def __init__(self, installed: dict[str, Program], has_plain_client: bool) -> None:
        self.installed, self.has_plain_client = installed, has_plain_client
        self.applications: list[Application] = []
        self.phase = "start"
        self.seen: Seen = {}

    def notes(self, client: str) -> Note:
        def note(name: str, value: object) -> None:
            if client != "resp" or self.has_plain_client:
                self.seen[f"{client}/{name}/{self.phase}"] = value

        return note

    def is_skipped(self, client: str, name: str) -> bool:
        return f"{client}/{name}/{self.phase}" in FAILING_WITH_REDIS

    def start(self, server: Server, variables: Callable[[str], dict[str, str]]) -> None:
        for name, program in self.installed.items():
            env = variables(name) | program.env
            process = Process(program.command, server.folder / f"{name}.log", env=env)
            client = programs.Client(name, server.stack.enter_context(process))
            client.wait_for_start()
            is_skipped = functools.partial(self.is_skipped, name)
            self.applications.append(Application(client, self.notes(name), is_skipped))

    def together(self, *steps: Callable[[Application], None]) -> None:
        with ThreadPoolExecutor() as pool:
            for step in steps:
                list(pool.map(step, self.applications))

    def in_turn(self, *steps: Callable[[Application], None]) -> None:
        for application in self.applications:
            for step in steps:
                step(application)

    def run_cluster(self, server: RedisCluster | Squall, tips: policies.Policies) -> None:
        ports, plain = server.cluster_ports, policies.PlainClient(server.stack)
        victim = node_at(ports, SlotMap(ports[1]).primary(0))
        survivor = ports[victim % len(ports) + 1]

        def use() -> None:
            app = Application
            self.together(app.read_from_replicas, app.use_rooms)
            if self.phase != "failover":
                self.together(app.leave_rooms)
            self.in_turn(app.run_scripts, app.run_functions, app.count_subscribers)
            self.in_turn(app.receive_events, app.change_keys)
            slots = SlotMap(survivor)
            if self.has_plain_client:
                plain.fill(slots)
                plain.run_examples(slots, tips, self.notes("resp"))
                plain.publish(slots, self.notes("resp"))
            plain.fill(slots)

        plain.fill(SlotMap(survivor))
        self.start(server, lambda _: Access().variables("cluster", ports.values()))
        self.together(Application.recover, Application.read_all_keys, Application.join_rooms)
        use()

        self.phase = "failover"
        server.fail_over(victim)
        plain.connections.pop(ports[victim])
        self.together(Application.recover, Application.read_all_keys, Application.join_rooms)
        use()

        self.phase = "move"
        server.move(victim)
        # No connection has broken, so the clients first use their old maps.
        self.together(Application.read_all_keys, Application.recover)
        use()

    def run_sentinel(self, server: RedisSentinels | Squall) -> None:
        ports, note = server.sentinel_ports, self.notes("resp")

        def master() -> int:
            return node_at(server.ports, named_master(ports[min(server.processes)]))

        def use(node: int) -> None:
            self.together(functools.partial(Application.follow_master, value=self.phase))
            sentinels.note_lists(ports[node], note)

        def change(phase: str, action: Callable[[int], None]) -> int:
            self.phase, old = phase, master()
            others = [node for node in ports if node != old]
            with sentinels.listen([ports[node] for node in others]) as events:
                action(old)
                stale = None, server.ports[old]
                wait_for(
                    "a master", lambda: all(named_master(ports[n]) not in stale for n in others)
                )
                # Sentinel needs `down-after-milliseconds` to report the old master as a replica.
                time.sleep(4)
                use(others[0])
            new = named_master(ports[others[0]])
            names = {port: "NEW" if port == new else "OTHER" for port in server.ports.values()}
            sentinels.note_events(events, names | {server.ports[old]: "OLD"}, note)
            return old

        def variables(name: str) -> dict[str, str]:
            # node-redis listens only at the first Sentinel, which therefore must not freeze.
            nodes = sorted(ports, key=lambda node: node == master())
            if name == "glide":
                return Access().variables("plain", (server.ports[node] for node in nodes))
            return Access().variables("sentinel", (ports[node] for node in nodes))

        self.start(server, variables)
        use(master())
        frozen = change("frozen", server.freeze)
        # A Sentinel that continues after a pause does not act for 30 s.
        server.kill(frozen)
        server.restart(frozen)
        server.restart(change("killed", server.kill))
        last = change("move", lambda _: server.transfer())
        if self.has_plain_client:
            self.phase, port = "cut off", server.ports[master()]
            for node in set(ports) - {last}:
                server.kill(node)
            sentinels.note_cut_off(ports[last], port, note)
