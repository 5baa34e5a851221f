"""Expands the templates of commands.txt to random commands. The same seed gives the same ones."""

import functools
import hashlib
import itertools
import random
import re
from collections.abc import Callable, Collection, Iterator
from typing import NamedTuple

from documents import Documents
from resp import Command
from tool import HERE

TYPES = "string", "list", "hash", "set", "zset", "stream"
# Marks of the lines that need the modules. The first two are also kinds of keys.
MODULE_MARKS = "json", "bloom", "quirks"
MAX, MIN = str(2**63 - 1), str(-(2**63))
# No small positive integer: as a time to live, it would expire a key during the run.
BAD_WORDS = "", "x", "-1", "0", "1.5", "nan", " 1", "+1", "(", "NX", "COUNT", MAX, str(2**63)
# Absolute expiry times start here, in seconds. Relative ones end long before.
FIRST_DATE = 8_000_000_000
LIBRARY = """#!lua name=LIBRARY
redis.register_function("PUSH", function(keys, args)
    return redis.call("rpush", keys[1], args[1])
end)"""
CHOICES = {
    "bit": "0 1 7 8 13 64 100 #0 #1 #5",
    "capacity": "1 2 3 5 10 64 100 1000 20000",
    "consumer": "alice bob carol",
    "count": "0 1 1 2 2 3 5 10 200",
    "database": "0 0 0 0 0 1 1 15 16",
    "expansion": "0 1 2 2 3 4 10",
    "float": "0 1 -1 0.1 1.1 -2.5 1e3 3.0e-5 1e17 .5 5. 0x10 inf 123456.789",
    "group": "g1 g1 g1 g2",
    "how": "SUM MIN MAX",
    "idle": "0 0 0 999999999",
    "integer": f"0 1 -1 2 3 7 -100 127 128 255 32768 -70000 4294967296 {MAX} {MIN}",
    "lookup": "# nosort string:* string:* hash:*->a hash:*->1",
    "offset": "0 1 2 7 8 9 31 64 100 5000",
    "page": "3 50 1000",
    "pattern": r"* * s* *:1 ? [a-c] [^a]* m1* *\:0 *e?:*",
    "radius": "0 1 50 200 1000 30000 500000",
    "rate": "0.01 0.01 0.1 0.001 1e-6 1e-12 .03 0.25 0.3 0.5 0.999",
    "regex": r"a ^a.*b$ [0-9]+ (a|B){2} ^[^a-c]*$ \d\.\d c?d$ ^-?[[:digit:]]{3,} ( a{2 (a)\1",
    "score": "0 1 1 2 3 -1 -7 1.5 2.25 0.1 100 1e20 1e-7 inf -inf +inf",
    "sha": f"{hashlib.sha1(b'return 1').hexdigest()} {'f' * 40}",
    "slot": f"0 0 0 1 2 3 4 5 7 9 12 12 99 4095 4096 {MAX} {2**64 - 3} {2**64 - 2}",
    "type": " ".join(TYPES),
    "unit": "m km KM mi ft",
    "width": "i1 u1 i5 u4 i8 u8 i16 u32 u63 i64",
    "with": "WITHCOORD WITHDIST WITHHASH",
}
# The start of a command, and the part that repeats up to thousands of times.
BULK = (
    ("(LPUSH|RPUSH) list", "many"),
    ("HSET hash", "many integer"),
    ("HDEL hash", "many"),
    ("(SADD|SADD|SREM) set", "many"),
    ("SADD set", "seconds"),
    ("ZADD zset", "(index|score) many"),
    ("ZREM zset", "many"),
    ("ZADD lexset", "0 many"),
    ("PFADD hll", "seconds"),
    ("GEOADD geo", "lon lat many"),
)


class Group(NamedTuple):
    bracket: str
    alternatives: list[list["Group | str"]]


@functools.cache
def parse(template: str) -> Group:
    def group(bracket: str) -> Group:
        alternatives: list[list[Group | str]] = [[]]
        while (token := next(tokens, ")")) not in ")]}>":
            if token == "|":
                alternatives.append([])
            else:
                alternatives[-1].append(group(token) if token in "([{<" else token)
        return Group(bracket, alternatives)

    tokens = iter(re.findall(r"'[^']*'|[][(){}<>|]|[^][(){}<>| ]+", template))
    return group("(")


def read_templates(marks: Collection[str], only: Collection[str]) -> list[str]:
    """Returns the lines with no mark or one of `marks`. `only` selects by a word or the mark."""
    templates = []
    for line in (HERE / "commands.txt").read_text().splitlines():
        if found := re.fullmatch(r"(?:@(\w+) )?(?:(\d+)x )?([^#].*)", line):
            words = re.findall(r"[\w.-]+", found[3])
            if found[1] in MODULE_MARKS:
                words.append(found[1].upper())
            is_wanted = not only or any(word in only for word in words)
            is_hidden = found[1] == "quirks" and "QUIRKS" not in only
            if is_wanted and not is_hidden and found[1] in (None, *marks):
                templates += [found[3]] * int(found[2] or 1)
    return templates


def can_block(command: Command) -> bool:
    return command[0].startswith(("BL", "BR", "BZ")) or "BLOCK" in command


class Generator(random.Random):
    def __init__(self, seed: int, templates: list[str], is_sent: Callable[[Command], bool]) -> None:
        super().__init__(seed)
        self.templates, self.is_sent = templates, is_sent
        self.last_id = 20
        self.last_key = ""
        self.documents = Documents(self)
        # Returns the judge's document at a key, or "". It depends only on the seed.
        self.stored_document: Callable[[str], str] = lambda _: ""
        self.values: dict[str, Callable[[], object]] = {
            **{name: functools.partial(self.choice, s.split()) for name, s in CHOICES.items()},
            **{name: functools.partial(self.key, name) for name in TYPES},
            **{name: functools.partial(self.own_key, name) for name in ("hll", "geo", "lexset")},
            **self.documents.words(),
            "array": lambda: self.own_key("array"),
            "bloom": lambda: self.own_key("bloom"),
            "bound": lambda: self.choice(["", "", "("]) + self.one("(score|index|-inf|+inf)"),
            "date": lambda: FIRST_DATE + self.randrange(5),
            "datems": lambda: FIRST_DATE * 1000 + self.randrange(5000),
            "east": lambda: round(self.uniform(11, 16), 6),
            "high": lambda: self.choice(["+", "+", self.id(), "(" + self.id()]),
            "id": self.id,
            "index": lambda: self.randint(*self.choice([(-2, 2), (-6, 9), (-1, 0), (-900, 900)])),
            "json": self.json_key,
            "key": lambda: self.key(self.choice(TYPES)),
            "lat": lambda: round(self.uniform(*self.choice([(37, 40), (37, 40), (-85, 85)])), 6),
            "lex": lambda: self.choice(["-", "+", "[" + self.member(), "(" + self.member()]),
            "library": lambda: LIBRARY,
            "lon": lambda: round(self.uniform(*self.choice([(12, 15), (12, 15), (-180, 180)])), 6),
            "low": lambda: self.choice(["-", "-", self.id(), "(" + self.id()]),
            "many": lambda: f"m{self.randrange(4000)}",
            "member": self.member,
            "millis": lambda: self.randrange(10**9, 10**12),
            "newid": self.new_id,
            "north": lambda: round(self.uniform(36, 41), 6),
            "same": lambda: self.last_key,
            "seconds": lambda: self.randrange(10**6, 10**9),
            "text": lambda: "".join(self.choices("abcd", k=self.randrange(20))),
            "value": lambda: self.one("(member|member|integer|float|text)"),
        }

    def chance(self, probability: float) -> bool:
        return self.random() < probability

    def key(self, kind: str) -> str:
        return f"{self.choice(TYPES) if self.chance(0.03) else kind}:{self.choice('00012')}"

    def own_key(self, kind: str) -> str:
        self.last_key = "WRONG" if self.chance(0.03) else f"{kind}:{self.choice('0001')}"
        return self.last_key

    def json_key(self) -> str:
        key = self.own_key("json")
        self.documents.aim_at(self.stored_document(key))
        return key

    def uses(self, word: str) -> bool:
        return any(word in template.split() for template in self.templates)

    def member(self) -> str:
        if self.chance(0.03):
            return "L" * self.choice([63, 64, 65, 127, 128, 255, 256, 5000, 70_000])
        if self.chance(0.08):
            return self.choice(["", "\xff\0\r\n", "a b", "007", "-0", "1.5", MAX])
        return self.one("many") if self.chance(0.15) else self.choice("abcde012")

    def id(self) -> str:
        return f"{self.last_id - self.randrange(8)}{self.choice(['', '-0', '-0', '-1'])}"

    def new_id(self) -> str:
        self.last_id += self.chance(0.3)
        return f"{self.last_id}{self.choice(['', '-1', '-*', '-*', '-*', '-*'])}"

    def words(self, part: Group | str) -> Iterator[str]:
        if isinstance(part, str):
            yield str(self.values[part]()) if part[0].islower() else part.strip("'")
            return
        times = self.randint(*{"(": (1, 1), "[": (0, 1)}.get(part.bracket, (1, 4)))
        if part.bracket == "<":
            yield str(times)
        for _ in range(times):
            for inner in self.choice(part.alternatives):
                yield from self.words(inner)

    def one(self, template: str) -> str:
        return next(self.words(parse(template)))

    def expand(self, template: str) -> list[Command]:
        words = list(self.words(parse(template)))
        if "WRONG" in words:
            words[:0] = "DEL", "WRONG", ";", "RPUSH", "WRONG", "x", ";"
        return [list(part) for is_word, part in itertools.groupby(words, ";".__ne__) if is_word]

    def spoil(self, command: Command) -> Command:
        """Truncates a command, extends it, or replaces an argument that is not a key."""
        place, word = self.randint(1, len(command)), self.choice(BAD_WORDS)
        if self.chance(0.25) or re.fullmatch(r"\w+:\d|TMP2?|WRONG", [*command, ""][place]):
            return command[:place]
        return [*command[:place], word, *command[place + 1 :]]

    def commands(self, is_atomic: bool = False) -> list[Command]:
        """Expands any template. A bad timeout is safe only where commands cannot block."""
        template = self.choice(self.templates)
        *first, last = self.expand(template.removeprefix("!"))
        if self.chance(0.12) and template[0] != "!" and (is_atomic or not can_block(last)):
            last = self.spoil(last)
        commands = [*first, last]
        return commands if all(map(self.is_sent, commands)) else []

    def bulk(self) -> list[Command]:
        count = self.choice([20, 127, 130, 520, 3000])
        if self.chance(0.1):
            key = self.key("stream")
            return [["XADD", key, self.new_id(), "f", self.one("many")] for _ in range(count)]
        start, element = self.choice(BULK)
        return self.expand(start + f" {element}" * count)
