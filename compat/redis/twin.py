"""A client with one connection to the judge and one to the server under test."""

import re
from collections import deque
from collections.abc import Callable, Sequence

import disagreements
import modules
import replies
from resp import Command, Connection, Reply

History = deque[tuple[str, Command]]
KEY = re.compile(r"\w+:\d|TMP2?|WRONG|DOC|LOOSE|Q\d")
# For each random command: the command that lists what it can return.
POPULATIONS = {
    "RANDOMKEY": ["KEYS", "*"],
    "SRANDMEMBER": ["SMEMBERS"],
    "HRANDFIELD": ["HGETALL"],
    "ZRANDMEMBER": ["ZRANGE", "0", "-1", "WITHSCORES"],
}


def clip(value: object, length: int = 400) -> str:
    text = re.sub(r"L{20,}", lambda run: f"<{len(run[0])} L>", str(value))
    return text if len(text) <= length else f"{text[:length]}... ({len(text)} characters)"


def show(command: Command) -> str:
    return clip(" ".join(w if re.fullmatch(r"[!-~]+", w) else ascii(w) for w in command), 240)


class DifferenceError(Exception):
    """Two replies differ. `kind` is equal for differences that probably have the same cause."""

    def __init__(self, twin: "Twin", command: Command, expected: Reply, actual: Reply) -> None:
        path, left, right = replies.first_difference(
            replies.normalise(command, expected), replies.normalise(command, actual)
        )
        errors = (re.split(r"['\d]", r.text)[0] for r in (left, right) if r.kind == "-")
        self.kind = command[0], left.kind, right.kind, *errors
        keys = {*filter(KEY.fullmatch, command), "SWAPDB", "FLUSHDB"}
        recent = [entry for entry in twin.history if keys.intersection(entry[1])]
        lines = [f"{twin}: {show(command)}"]
        lines += [f"  expected {clip(expected)}", f"  actual   {clip(actual)}"]
        if path:
            lines.append(f"  first at {path}: expected {clip(left)}, actual {clip(right)}")
        lines.append("  recent commands on these keys:")
        lines += [f"    {client}: {show(earlier)}" for client, earlier in recent[-10:]]
        super().__init__("\n".join(lines))


class Twin:
    def __init__(
        self, name: str, judge: str, reference: Connection, subject: Connection, history: History
    ) -> None:
        self.name, self.judge, self.history = name, judge, history
        self.reference, self.subject = reference, subject
        self.database = "0"
        self.in_multi = False
        # The databases and keys of documents that may rightly differ.
        self.diverged: set[tuple[str, str]] = set()
        self.before_request: Callable[[], None] = lambda: None

    def __str__(self) -> str:
        return f"{self.name} db {self.database}{' in MULTI' if self.in_multi else ''}"

    def send(self, *commands: Command) -> None:
        self.before_request()
        self.history.extend((str(self), command) for command in commands)
        self.reference.send(*commands)
        self.subject.send(*commands)

    def receive(self) -> tuple[Reply, Reply]:
        expected = self.reference.receive()
        try:
            return expected, self.subject.receive()
        except OSError as error:
            return expected, Reply("no reply: ", str(error))

    def compare(self, command: Command, expected: Reply, actual: Reply) -> Reply:
        if any(database == self.database and key in command for database, key in self.diverged):
            return expected
        reconciled = disagreements.reconcile(self.judge, command, expected, actual)
        if not replies.agree(command, *reconciled):
            raise DifferenceError(self, command, *reconciled)
        if modules.may_have_failed_halfway(command, expected):
            self.diverged.add((self.database, command[1]))
        return expected

    def delete_diverged(self) -> None:
        while self.diverged:
            database, key = self.diverged.pop()
            self.pipeline([["SELECT", database], ["DEL", key], ["SELECT", self.database]])

    def settle(self, command: Command, expected: Reply, actual: Reply) -> Reply:
        if command[0] == "SELECT" and expected.text == "OK":
            self.database = command[1]
        return self.compare(command, expected, actual)

    def pipeline(self, commands: Sequence[Command]) -> list[Reply]:
        self.send(*commands)
        # All replies first: after a difference, no command may still be in progress.
        received = [(command, *self.receive()) for command in commands]
        return [self.settle(*results) for results in received]

    def __call__(self, *command: str) -> Reply:
        if command[0].endswith("SCAN"):
            self.before_request()
            return self.compare(command, scan(self.reference, command), scan(self.subject, command))
        self.send(command)
        expected, actual = self.receive()
        self.settle(command, expected, actual)
        if command[0] in replies.RANDOM and replies.leaves(actual):
            if command[0] == "SPOP":
                self.undo_pop(command[1], expected, actual)
            elif not self.is_possible(command, replies.leaves(actual)):
                raise DifferenceError(self, command, expected, actual)
        return expected

    def undo_pop(self, key: str, expected: Reply, actual: Reply) -> None:
        """Adds each server's picks again. The sets are equal if the picks were members."""
        undo = "SADD", key, *replies.leaves(actual)
        added = self.reference("SADD", key, *replies.leaves(expected))
        self.compare(undo, added, self.subject(*undo))
        self("SMEMBERS", key)

    def is_possible(self, command: Command, picks: list[str]) -> bool:
        name, *arguments = POPULATIONS[command[0]]
        population = replies.leaves(self.reference(name, *command[1:2], *arguments))
        if name == "ZRANGE":
            # Whether Redis keeps the sign of a score of zero depends on its encoding.
            population[1::2] = ["0" if score == "-0" else score for score in population[1::2]]
        stride = 2 if name in ("HGETALL", "ZRANGE") else 1
        width = 2 if len(command) == 4 else 1
        possible = {tuple(population[i : i + width]) for i in range(0, len(population), stride)}
        picked = [tuple(picks[i : i + width]) for i in range(0, len(picks), width)]
        may_repeat = len(command) > 2 and command[2].startswith("-")
        return possible.issuperset(picked) and (may_repeat or len(set(picked)) == len(picked))

    def transaction(self, commands: Sequence[Command], end: str = "EXEC") -> None:
        self.in_multi = True
        self.pipeline([["MULTI"], *commands])
        self.send([end])
        expected, actual = self.receive()
        if expected.kind == actual.kind and len(expected.items) == len(actual.items) > 0:
            for results in zip(commands, expected.items, actual.items, strict=True):
                self.settle(*results)
        elif expected != actual:
            context = [word for command in commands for word in (*command, ";")]
            raise DifferenceError(self, [end, "after", *context], expected, actual)
        self.in_multi = False

    def script(self, source: str, command: Command) -> None:
        self.send(["EVAL", source, "0", *command])
        self.compare(command, *self.receive())


def scan(connection: Connection, command: Command) -> Reply:
    """Follows the cursor to the end, and returns each element once."""
    words = list(command)
    found: set[tuple[Reply, ...]] = set()
    for _ in range(100_000):
        reply = connection(*words)
        if [reply.kind, *(item.kind for item in reply.items)] != ["*", "$", "*"]:
            return reply
        cursor, page = reply.items
        found.update(replies.pairs(page) if replies.has_pairs(command) else zip(page.items))
        if cursor.text == "0":
            return replies.rebuild(page, (item for element in found for item in element))
        words[1 if command[0] == "SCAN" else 2] = cursor.text
    return Reply("no reply: ", "the scan does not end")
