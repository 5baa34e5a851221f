#!/usr/bin/env python3
"""Sends the same random commands to Squall and to Redis or Valkey, and compares the replies.

Clients use RESP2 and RESP3, several databases, and all nodes. A round starts with empty databases,
runs --steps steps from its own seed, and ends with a comparison of all data. A step is a command,
a pipeline, a transaction, a script, or a group of clients that block and are woken.

Examples:
  differential.py                                     seeds 1, 2, ... for 10 s with each judge
  differential.py --judge redis --seed 17 --rounds 1  repeats the round that reported seed 17
  differential.py --only HSET,HGETEX --nodes 1        some commands, and one that adds their data
  differential.py --only json                         the JSON commands; the same for bloom
  differential.py --seconds 300 --keep-going          one example of each kind of difference
  differential.py --set hot_bytes_max=1 --cold        each request finds the values on disk
  differential.py --set partitions=8                  database 0 is divided; see can_cross()
  differential.py --server redis                      checks this tool: the judge on both sides

JSON and Bloom commands need SQUALL_JUDGE_MODULES; see README.md.
"""

import argparse
import contextlib
import functools
import itertools
import os
import select
import time
from collections import Counter

import disagreements
import judges
import modules
import replies
import tool
from generator import MODULE_MARKS, TYPES, Generator, can_block, read_templates
from judges import Judge
from resp import Command, Connection, Reply
from servers import Server, Setup, tier_field
from tool import CheckError, SetupError
from twin import DifferenceError, History, Twin, show

SCRIPTS = (
    "return redis.call(unpack(ARGV))",
    "return redis.pcall(unpack(ARGV))",
    "redis.setresp(3) return redis.pcall(unpack(ARGV))",
)
# Commands that block on Q1, and a command that supplies enough for any one of them.
QUEUES = (
    (
        "((BLPOP|BRPOP) [Q2] Q1 0|BRPOPLPUSH Q1 Q3 0|BLMOVE Q1 Q3 (LEFT|RIGHT) (LEFT|RIGHT) 99"
        "|BLMPOP 0 2 Q2 Q1 (LEFT|RIGHT) [COUNT 2])",
        "(LPUSH|RPUSH) Q1 many many",
    ),
    (
        "((BZPOPMIN|BZPOPMAX) [Q2] Q1 0|BZMPOP 99 2 Q1 Q2 (MIN|MAX) [COUNT 2])",
        "ZADD Q1 score millis score millis",
    ),
    (
        "(XREAD BLOCK 0 STREAMS Q1 $"
        "|XREADGROUP GROUP G consumer COUNT 1 BLOCK 0 [NOACK] STREAMS Q1 '>')",
        "XADD Q1 1-* F many",
    ),
)
READERS = {
    "string": "GET {}",
    "hll": "PFCOUNT {}",
    "list": "LRANGE {} 0 -1",
    "hash": "HGETALL {}",
    "set": "SMEMBERS {}",
    "zset": "ZRANGE {} 0 -1 WITHSCORES",
    "stream": "XINFO STREAM {} FULL COUNT 0",
    "array": f"ARSCAN {{}} 0 {2**64 - 2}",
    "ReJSON-RL": "JSON.GET {}",
    "MBbloom--": "BF.INFO {}",
}


def can_cross(command: Command) -> bool:
    """Whether a divided database runs the command with keys of any slots."""
    return command[0] not in ("SWAPDB", "SCRIPT", "FUNCTION")


def blocked_clients(connection: Connection) -> int:
    count = connection("INFO", "clients").text.partition("\nblocked_clients:")[2]
    return int(count.partition("\r")[0] or 0)


def wait_until_blocked(waiter: Connection, observer: Connection, before: int) -> bool:
    def has_arrived() -> object:
        return blocked_clients(observer) > before or select.select([waiter.socket], [], [], 0)[0]

    return tool.eventually(has_arrived, 5, pause=0.001)


def wait_until_saved(observers: list[Connection]) -> None:
    """Returns when a snapshot of each node has all writes, so that their values can be cold."""
    counts = {observer: unsaved_bytes(observer) for observer in observers}
    if all(count is None for count in counts.values()):
        raise SetupError("--cold needs nodes with a tier: add --set hot_bytes_max=1")
    unsaved = [observer for observer, count in counts.items() if count]

    def is_saved() -> bool:
        unsaved[:] = filter(unsaved_bytes, unsaved)
        # By itself, a node may wait for more changes before it takes a snapshot.
        for observer in unsaved:
            observer("BGREWRITEAOF")
        return not unsaved

    if unsaved and not tool.eventually(is_saved, 30, pause=0.002):
        raise CheckError("--cold: a node still has unsaved bytes after 30 s")


def unsaved_bytes(observer: Connection) -> int | None:
    # INFO lags at a follower. A read waits until the node has applied the acknowledged writes.
    observer("DBSIZE")
    return tier_field(observer, "tier_unsaved_bytes")


def stored_document(connection: Connection, key: str) -> str:
    reply = connection("JSON.GET", key)
    return reply.text if reply.kind == "$" else ""


def dump_filter(client: Twin, key: str) -> list[tuple[str, str]]:
    """Compares all chunks of a filter, and returns each with its iterator."""
    chunks, iterator = [], "0"
    while (items := client("BF.SCANDUMP", key, iterator).items) and items[0].text != "0":
        iterator = items[0].text
        chunks.append((iterator, items[1].text))
    return chunks


class Round(contextlib.ExitStack):
    def __init__(
        self, random: Generator, judge: Judge, reference: int, nodes: dict[int, int]
    ) -> None:
        super().__init__()
        self.random, self.judge = random, judge
        self.reference, self.nodes = reference, nodes
        self.history = History(maxlen=5000)
        self.steps = 0
        # The count is the same for any number of nodes, so that a seed gives the same commands.
        self.clients = [self.connect(number) for number in range(6)]
        self.waiters = [self.connect(number) for number in range(6)]

    def connect(self, number: int) -> Twin:
        node, protocol = list(self.nodes)[number % len(self.nodes)], 2 + number % 2
        reference = self.enter_context(Connection(self.reference))
        subject = self.enter_context(Connection(self.nodes[node], timeout=15))
        for connection in reference, subject:
            connection("HELLO", str(protocol))
        return Twin(
            f"node {node} RESP{protocol}", self.judge.name, reference, subject, self.history
        )

    def keep_values_cold(self) -> None:
        observers = [self.enter_context(Connection(port)) for port in self.nodes.values()]
        for client in self.clients + self.waiters:
            client.before_request = functools.partial(wait_until_saved, observers)

    def run(self, steps: int, is_divided: bool, is_modules_only: bool) -> None:
        self.clients[0].send(["FLUSHALL"], ["SCRIPT", "FLUSH"], ["FUNCTION", "FLUSH"])
        for _ in range(3):
            self.clients[0].receive()
        has_filters = self.random.uses("bloom")
        weights = {
            self.command: 160,
            self.pipeline: 6,
            self.transaction: 12,
            self.script: 12,
            self.watch: 3,
            self.restore_type: 10,
            self.bulk: 2,
            # Across partitions, the next push may precede the pop of a woken client.
            self.block: 0 if is_divided else 1,
            self.fill_filter: 1 if has_filters else 0,
            self.copy_filter: 2 if has_filters else 0,
        }
        if is_modules_only:
            weights |= dict.fromkeys([self.watch, self.restore_type, self.bulk, self.block], 0)
        while self.steps < steps:
            self.steps += 1
            [step] = self.random.choices(list(weights), list(weights.values()))
            client = self.random.choice(self.clients)
            self.random.stored_document = functools.partial(stored_document, client.reference)
            step(client)
            for each in self.clients:
                each.delete_diverged()
        self.compare_data()

    def batch(self, size: int, is_atomic: bool) -> list[Command]:
        """Returns commands that need no further request to compare their replies."""
        commands = (c for _ in range(size) for c in self.random.commands(is_atomic))
        return [command for command in commands if not command[0].endswith(("SCAN", "SPOP"))]

    def command(self, client: Twin) -> None:
        for command in self.random.commands():
            client(*command)
            # A wrong change then shows at the command that made it.
            if command[0].startswith("JSON."):
                for key in sorted({word for word in command if word.startswith("json:")}):
                    client("JSON.GET", key)

    def pipeline(self, client: Twin) -> None:
        client.pipeline(self.batch(8, is_atomic=False))

    def transaction(self, client: Twin) -> None:
        commands = self.batch(self.random.randrange(7), is_atomic=True)
        client.transaction(commands, "DISCARD" if self.random.chance(0.05) else "EXEC")

    def script(self, client: Twin) -> None:
        for command in self.batch(1, is_atomic=True):
            # RESP3 maps and sets become Lua tables, whose order is unspecified.
            has_map = command[0] in ("XINFO", "XREAD", "XREADGROUP", "LCS", "BF.INFO")
            has_map |= "EXPAND" in command
            if command[0] != "FLUSHDB":
                client.script(self.random.choice(SCRIPTS[:2] if has_map else SCRIPTS), command)

    def watch(self, client: Twin) -> None:
        """Squall may also abort for an absent key, and for a change of a consumer group."""
        commands = [c for c in self.batch(1, is_atomic=False) if not can_block(c)]
        keys = [word for c in commands for word in c if word.partition(":")[0] in TYPES]
        key = self.random.choice(keys or [self.random.one("key")])
        if client("TYPE", key).text not in ("none", "stream"):
            client("WATCH", key)
            self.random.choice(self.clients).pipeline(commands)
            client.transaction([["TYPE", key]])

    def restore_type(self, client: Twin) -> None:
        """Deletes a key whose type differs from its name, or most replies become WRONGTYPE."""
        key = self.random.one("key")
        if client("TYPE", key).text not in ("none", key.partition(":")[0]):
            client("DEL", key)

    def bulk(self, client: Twin) -> None:
        client.pipeline(self.random.bulk())

    def fill_filter(self, client: Twin) -> None:
        count = self.random.choice([20, 130, 520])
        client.pipeline(self.random.expand("(BF.MADD|BF.MEXISTS) bloom" + " many" * count))

    def copy_filter(self, client: Twin) -> None:
        source, target = self.random.sample(["bloom:0", "bloom:1"], 2)
        chunks = dump_filter(client, source)
        if self.random.chance(0.9):
            client("DEL", target)
        for iterator, data in chunks:
            client(
                "BF.LOADCHUNK", target, iterator, data[:-1] if self.random.chance(0.03) else data
            )
        self.compare_key(client, target)

    def block(self, client: Twin) -> None:
        pop, push = self.random.choice(QUEUES)
        client("DEL", "Q1", "Q2", "Q3")
        if push.startswith("XADD"):
            client("XGROUP", "CREATE", "Q1", "G", "$", "MKSTREAM")
        numbers = self.random.sample(range(len(self.waiters)), self.random.randint(1, 4))
        waiting = {number: self.random.expand(pop)[0] for number in numbers}
        for number, command in waiting.items():
            self.waiters[number]("SELECT", client.database)
            self.start_waiting(self.waiters[number], self.clients[number], command)
        pushes = [self.random.expand(push)[0] for _ in waiting]
        match self.random.randrange(3):
            case 0:
                client.transaction(pushes)
            case 1:
                for command in pushes:
                    client.script(SCRIPTS[0], command)
            case _:
                for command in pushes:
                    client(*command)
        for number, command in waiting.items():
            self.waiters[number].compare(command, *self.waiters[number].receive())
        for key in "Q1", "Q3":
            self.compare_key(client, key)

    def start_waiting(self, waiter: Twin, observer: Twin, command: Command) -> None:
        """Returns when both servers count the waiter as blocked. The observer uses its node."""
        observer("DEL", "Q2")
        before = blocked_clients(observer.reference), blocked_clients(observer.subject)
        waiter.send(command)
        wait_until_blocked(waiter.reference, observer.reference, before[0])
        if not wait_until_blocked(waiter.subject, observer.subject, before[1]):
            expected, actual = Reply("INFO counts a blocked client"), Reply("no change in 5 s")
            raise DifferenceError(waiter, command, expected, actual)
        # A write through the same node follows the waiter's entry in the log.
        observer("DEL", "Q2")

    def compare_key(self, client: Twin, key: str) -> None:
        kind = client("TYPE", key).text
        if kind == "string" and client.reference("GETRANGE", key, "0", "3").text == "HYLL":
            kind = "hll"
        if kind != "none":
            client(*(word.format(key) for word in READERS[kind].split()))
            client("PEXPIRETIME", key)
        if kind == "MBbloom--":
            dump_filter(client, key)

    def compare_data(self) -> None:
        for client, database in itertools.product(self.clients[: len(self.nodes)], range(16)):
            client("SELECT", str(database))
            for key in sorted(replies.leaves(client("KEYS", "*"))):
                self.compare_key(client, key)


def chosen_nodes(server: Server, at: str | None) -> dict[int, int]:
    return {node: port for node, port in server.ports.items() if not at or port == server.port()}


def compare_with(judge: Judge, options: argparse.Namespace) -> bool:
    only = options.only.upper().split(",") if options.only else []
    # Valkey's modules have other replies, so only Redis judges their commands.
    has_modules = judge.name == "redis" and modules.are_present()
    templates = read_templates([judge.name, *(MODULE_MARKS if has_modules else ())], only)
    is_modules_only = not read_templates([judge.name], only)
    if not templates:
        print(f"{judge}: no line of commands.txt for it has {options.only}")
        return len(options.judge or judges.VERSIONS) > 1
    # The timeouts of redis-server are as precise as its hz.
    redis_options = "--hz", "500", *modules.load_options(judge.name)
    reference_setup = Setup("redis", redis_options=redis_options, redis_program=judge.program)
    setup = reference_setup if options.server == "redis" else Setup.from_options(options)
    is_divided = options.divided or any(it.startswith("partitions=") for it in setup.settings)

    def is_sent(command: Command) -> bool:
        return disagreements.is_sent(judge.name, command) and (not is_divided or can_cross(command))

    differences: Counter[tuple[str, ...]] = Counter()
    steps = 0
    with reference_setup.start() as reference, setup.start() as server:
        deadline = time.monotonic() + options.seconds
        for rounds, seed in enumerate(itertools.count(options.seed), 1):
            nodes = chosen_nodes(server, options.at)
            with Round(
                Generator(seed, templates, is_sent), judge, reference.port(), nodes
            ) as current:
                if options.cold:
                    current.keep_values_cold()
                try:
                    current.run(options.steps, is_divided, is_modules_only)
                except DifferenceError as error:
                    if error.kind not in differences:
                        print(f"{judge}, seed {seed}, step {current.steps}, {error}\n", flush=True)
                    differences[error.kind] += 1
                except ConnectionError:
                    if not has_modules or not tool.eventually(reference.dead_nodes, 30):
                        raise
                    print(f"{judge} crashed at seed {seed}, step {current.steps}, after:")
                    print(*(f"    {show(c)}" for _, c in list(current.history)[-10:]), sep="\n")
                    for crashed in (reference, server) if setup is reference_setup else [reference]:
                        crashed.kill(1)
                        crashed.start(1)
                        crashed.wait_until_ready()
            steps += current.steps
            is_last = rounds >= options.rounds if options.rounds else time.monotonic() > deadline
            if is_last or server.dead_nodes() or (differences and not options.keep_going):
                break
        found = f"{differences.total()} differences of {len(differences)} kinds"
        print(f"{judge}, seeds {options.seed} to {seed}: {steps} steps, {found}")
        if cold_reads := server.cold_reads():
            print(f"cold values read from disk, by node: {', '.join(map(str, cold_reads))}")
        return not differences and not server.dead_nodes()


def main() -> bool:
    parser = tool.parser(__doc__)
    add = parser.add_argument
    judges.add_option(parser)
    add(
        "--only", metavar="WORD,...", help="only the lines of commands.txt with such a word or mark"
    )
    add("--seed", type=int, default=1, help="seed of the first round (default: 1)")
    add("--seconds", type=float, default=10, help="time for each judge's rounds (default: 10)")
    add("--rounds", type=int, help="run this many rounds, whatever time they take")
    add("--steps", type=int, default=3000, help="steps per round (default: 3000)")
    add("--keep-going", action="store_true", help="after a difference, start the next round")
    add("--cold", action="store_true", help="before each request, wait until all writes are saved")
    Setup.add_options(parser, nodes=3, at="all nodes")
    options = parser.parse_args()
    # SORT ALPHA depends on the judge's locale.
    os.environ["LC_ALL"] = "C"
    if not modules.are_present():
        if options.only and not read_templates(judges.VERSIONS, options.only.upper().split(",")):
            raise SetupError(f"no line of commands.txt has {options.only}. {modules.SKIPPED}")
        print(modules.SKIPPED)
    results = [compare_with(judge, options) for judge in judges.from_options(options)]
    return all(results)


if __name__ == "__main__":
    tool.run(main)
