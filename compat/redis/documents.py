"""Random JSON texts, and paths that mostly select something. generator.py uses them as words."""

import functools
import json
import random
import re
from collections.abc import Callable, Iterator
from typing import TypeAlias

Value: TypeAlias = "dict[str, Value] | list[Value] | str | int | float | bool | None"
Steps = tuple[str | int, ...]

NAMES = "a", "a", "b", "b", "c", "d", "e", "name"
ODD_NAMES = (
    *("", "0", "1", "a b", "a.b", "a-b", "$", "*", "@", "[0]"),
    *("é", "日本", "😀", 'q"q', "it's", "b\\s", "\n"),
)
STRINGS = "", "a", "a", "b", "ab", "abc", "Abc", "1", "true", "a b", "^a", "["
ODD_STRINGS = (
    *(r'"\"\\\/\b\f\n\r\t"', r'"\u0000\u001f\u007f"', r'"\u00e9\u00E9"', r'"\ud83d\ude00"'),
    *(r'"\u0061"', r'"\u2028\uffff"', '"é"', '"日本語"', '"😀"', '"\x7f/"', f'"{"L" * 300}"'),
)
BOUNDS = 2**7, 2**8, 2**15, 2**16, 2**23, 2**31, 2**32, 2**53, 2**63, 2**63, 2**64
FLOATS = (
    *("0.0", "-0.0", "-0", "1.0", "2.0", "0.5", "1.5", "-2.25", "0.1", "3.14", "1.10", "1e2"),
    *("1E+2", "25e-1", "1e-5", "1e-7", "1e15", "1e16", "1e21", "1e308", "-1e308", "5e-324"),
    *("1e-400", "123456.789", "0.30000000000000004", "1.7976931348623157e308"),
    *("20000000000000000000", "-10000000000000000000"),
)
INVALID_TEXTS = (
    *("", " ", "{", "[", "]", "[1,]", "[,1]", "[1 2]", '{"a":1,}', '{"a"}', '{"a":}', "{a:1}"),
    *("{1:1}", "'a'", '"a', "a", "nul", "True", "NaN", "Infinity", "01", "-", "+1", "1.", ".5"),
    *("1e", "1e400", "0x10", "1 2", "[]x", r'"\x"', r'"\u12"', r'"\ud800"', r'"\udc00"', '"\t"'),
    *(r'"\ud800\u0041"', '"\0"', "\ufeff1", "/**/1", '{\n"a":\n[1,\n?]}', '"\udcff"', '"a\udcc3"'),
)
INVALID_ENDS = (
    *(".", "..", "[", "]", "[]", "[a]", "[1", "[01]", "[1,]", "[1.5]", "[0:1:0]", "[::-1]"),
    *("['a]", "['a',0]", r'["\n"]', "[?]", "[?()]", "[?(@.a=1)]", "[?(@.a>)]", "[?(!@.a)]"),
    *("[?(@.a==1e2)]", "[?(@.a&&)]", "[(@.length-1)]", ".length()", ".é", ".a b", "...a", "\udcff"),
)
REGEXES = "a", "^a", "b$", "^a.*c$", "(?i)^abc", "[0-9]+", "^$", "a|b", "^.$", r"\w{2}", "é", "("
KINDS: dict[str, tuple[type, ...]] = {
    "array": (list,),
    "object": (dict,),
    "string": (str,),
    "number": (int, float),
    "bool": (bool,),
}
BARE_NAME = re.compile(r"[A-Za-z0-9_`~+#%$^/:-]+")
# A path with wildcards can multiply a document's size, so larger documents get plain paths.
WILDCARD_NODES_MAX = 400


def nodes(value: Value, steps: Steps = ()) -> Iterator[tuple[Steps, Value]]:
    yield steps, value
    for step, child in children(value):
        yield from nodes(child, (*steps, step))


def children(value: Value) -> list[tuple[str | int, Value]]:
    if isinstance(value, dict):
        return list(value.items())
    return list(enumerate(value)) if isinstance(value, list) else []


def has_packed_array(document: Value) -> bool:
    return any(
        isinstance(value, list) and value and all(type(item) in (int, float) for item in value)
        for _, value in nodes(document)
    )


def as_word(make: Callable[[], str]) -> Callable[[], str]:
    """Encodes as UTF-8, a character for each byte. A lone surrogate becomes an invalid byte."""
    return lambda: make().encode(errors="surrogateescape").decode("latin-1")


class Documents:
    def __init__(self, source: random.Random) -> None:
        self.random = source
        # The document that the next paths aim at.
        self.target: Value = None

    def words(self) -> dict[str, Callable[[], str]]:
        """Returns the words that commands.txt explains."""
        words: dict[str, Callable[[], str]] = {
            "document": lambda: self.or_invalid(self.document()),
            "element": self.element,
            "elementpath": lambda: self.path(last=int),
            "fresh": self.fresh,
            "indent": lambda: self.random.choice(["", " ", "  ", "\t", "\n", "\r\n", "~", "é"]),
            "jsonnumber": lambda: self.or_invalid(self.number()),
            "jsonstring": lambda: self.or_invalid(self.string()),
            "jsonvalue": lambda: self.or_invalid(self.value(2)),
            "longfloat": lambda: repr(self.random.random() * 10 ** self.random.randint(-30, 30)),
            "memberpath": lambda: self.path(last=str),
            "mixed": lambda: self.value(2, is_mixed=True),
            "nested": self.nested,
            "newpath": self.new_path,
            "numbermember": lambda: self.path("number", last=str),
            "patch": lambda: self.or_invalid(re.sub(r":\s*null", ":0", self.value(2))),
            "path": self.path,
            "root": lambda: self.random.choice("$$$."),
            **{f"{kind}path": functools.partial(self.path, kind) for kind in KINDS},
        }
        return {name: as_word(make) for name, make in words.items()}

    def aim_at(self, text: str) -> None:
        self.target = json.loads(text.encode("latin-1")) if text else None

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def name(self) -> str:
        return self.random.choice(ODD_NAMES if self.chance(0.12) else NAMES)

    def integer(self) -> str:
        if self.chance(0.8):
            return str(self.random.randint(-2, 6))
        bound = self.random.choice(BOUNDS) * self.random.choice([1, 1, -1])
        # Beyond these limits it would become a float that a packed array prints with few digits.
        return str(min(max(bound + self.random.randint(-2, 1), -(2**63)), 2**64 - 1))

    def fraction(self) -> str:
        if self.chance(0.8):
            return self.random.choice(FLOATS)
        # No last digit of 0 or 5, so no narrower float holds the number exactly.
        return f"{self.random.uniform(-1000, 1000):.{self.random.randint(1, 9)}f}3"

    def number(self) -> str:
        return self.integer() if self.chance(0.65) else self.fraction()

    def string(self) -> str:
        if self.chance(0.25):
            return self.random.choice(ODD_STRINGS)
        return json.dumps(self.random.choice(STRINGS))

    def value(self, depth: int, is_mixed: bool = False) -> str:
        """With `is_mixed`, no array has only numbers: RedisJSON packs such arrays."""
        if depth and self.chance(0.45):
            return self.container(depth, is_mixed)
        if self.chance(0.3):
            return self.random.choice(["true", "false", "true", "false", "null"])
        return self.number() if self.chance(0.55) else self.string()

    def container(self, depth: int, is_mixed: bool = False) -> str:
        size = self.random.choice([0, 1, 2, 3, 3, 4, 5, 6])
        is_wide = self.chance(0.02)
        if is_wide:
            size, depth = self.random.choice([9, 17, 33, 130]), 1
        space = self.random.choice(["", "", "", "", " ", "\n\t", "\r\n"])
        if self.chance(0.6):
            names = (
                f"m{self.random.randrange(200)}" if is_wide else self.name() for _ in range(size)
            )
            members = (
                f"{json.dumps(name, ensure_ascii=self.chance(0.3))}{space}:{space}"
                + self.value(depth - 1, is_mixed)
                for name in names
            )
            return f"{{{space}{f',{space}'.join(members)}}}{space}"
        any_value = functools.partial(self.value, depth - 1, is_mixed)
        kinds: list[Callable[[], str]] = [any_value, any_value, self.integer, self.fraction]
        if depth > 1:
            kinds.append(functools.partial(self.container, depth - 1, is_mixed))
        make = self.random.choice(kinds)
        items = [make() for _ in range(size)]
        if is_mixed and items and all(item[0] in "-0123456789" for item in items):
            items.append('"a"')
        return f"[{f'{space},'.join(items)}{space}]"

    def document(self, is_mixed: bool = False) -> str:
        """Prefers a long text, which has values of more kinds for the paths to find."""
        count = self.random.choice([1, 3, 3, 3])
        return max((self.container(3, is_mixed) for _ in range(count)), key=len)

    def fresh(self) -> str:
        text = self.document(is_mixed=True)
        self.target = json.loads(text)
        return text

    def nested(self) -> str:
        """Returns a value near the limit on depth, or one that reaches it below another."""
        depth = self.random.choice([1, 2, 63, 64, 125, 126, 127, 128, 129, 1000])
        start, end = self.random.choice([("[", "]"), ('{"a":', "}")])
        return start * depth + self.random.choice(["null", "[]", "{}"]) + end * depth

    def or_invalid(self, text: str) -> str:
        if not self.chance(0.06):
            return text
        if self.chance(0.6) or text[0] not in '[{"':
            return self.random.choice(INVALID_TEXTS)
        return text[: self.random.randrange(len(text.rstrip()))] + self.random.choice(["", "\x01"])

    def element(self) -> str:
        found = [value for steps, value in nodes(self.target) if steps and type(steps[-1]) is int]
        text = json.dumps(self.random.choice(found)) if found else ""
        # RedisJSON may read a long fraction, or a large exponent, as a neighbouring double.
        is_exact = not re.search(r"(?=\d*\.)[\d.]{16}|\de[-+](2[3-9]|[3-9]\d|\d{3})", text)
        return text if text and is_exact else self.value(1)

    def path(self, kind: str = "", last: type[str] | type[int] | None = None) -> str:
        """Aims at a value of this kind. With `last`, it selects only members or only elements."""
        every = list(nodes(self.target))
        found = [
            steps
            for steps, value in every
            if (not kind or type(value) in KINDS[kind] or self.chance(0.03))
            and (not last or (steps and type(steps[-1]) is last))
        ]
        if found and self.chance(0.92):
            steps = self.random.choice(found)
        else:
            is_index = last is int or (not last and self.chance(0.3))
            steps = *self.random.choice(every)[0], self.index() if is_index else self.name()
        variety = self.random.choice([0, 0.3, 0.6]) if len(every) < WILDCARD_NODES_MAX else 0
        return self.spell(steps, variety, keeps_last=bool(last))

    def new_path(self) -> str:
        found = [steps for steps, value in nodes(self.target) if isinstance(value, dict)]
        steps = *self.random.choice(found or [()]), self.name()
        return self.spell(steps, self.random.choice([0, 0, 0, 0.3]), keeps_last=True)

    def spell(self, steps: Steps, variety: float, keeps_last: bool) -> str:
        """`variety` is the probability that a step selects more than its own value."""
        parts, parent = [], self.target
        for number, step in enumerate(steps, 1):
            if not self.chance(variety):
                parts.append(self.plain_step(step, parent))
            elif self.chance(0.35) or (keeps_last and number == len(steps)):
                parts.append(self.union(step))
            else:
                parts.append(".*" if self.chance(0.15) else f"[{self.selector(parent)}]")
            parent = dict(children(parent)).get(step)
        if parts and self.chance(variety * 0.7):
            end = self.random.randrange(len(parts))
            parts[self.random.randint(0, end) : end + 1] = [f"..{parts[end].removeprefix('.')}"]
        text = "".join(parts)
        if self.chance(0.03):
            text += self.random.choice(INVALID_ENDS)
        if self.chance(0.3 if variety else 0.5):
            is_bare = self.chance(0.4) and not text.startswith("..")
            return (text.removeprefix(".") if is_bare else text) or "."
        return f"${text}"

    def quoted(self, text: str) -> str:
        quote = self.random.choice("\"'")
        return quote + text.replace("\\", "\\\\").replace(quote, f"\\{quote}") + quote

    def index(self) -> int:
        if self.chance(0.04):
            return self.random.choice([99, -99, 2**31, 2**63 - 1, -(2**63), 2**64])
        return self.random.randint(-3, 4)

    def plain_step(self, step: str | int, parent: Value) -> str:
        if isinstance(step, int):
            return f"[{step - len(children(parent)) if self.chance(0.2) else step}]"
        if BARE_NAME.fullmatch(step) and self.chance(0.8):
            return f".{step}"
        return self.random.choice(["[{}]", "[{}]", "[{}]", ".[{}]", "[ {} ]"]).format(
            self.quoted(step)
        )

    def union(self, step: str | int) -> str:
        """Selects the step and others of its kind: a list, or a slice."""
        others = range(self.random.randint(1, 2))
        if isinstance(step, str):
            items = [self.quoted(step), *(self.quoted(self.name()) for _ in others)]
        elif self.chance(0.4):
            items = [str(step), *(str(self.index()) for _ in others)]
        else:
            start, end = (self.random.choice(["", it, self.index()]) for it in (step, step + 1))
            return f"[{start}:{end}{self.random.choice(['', '', '', ':', ':1', ':2', ':3'])}]"
        self.random.shuffle(items)
        return f"[{self.random.choice([',', ', ']).join(items)}]"

    def selector(self, parent: Value) -> str:
        if self.chance(0.25):
            return "*"
        condition = self.condition([child for _, child in children(parent)] or [None], 2)
        return f"?({condition})" if self.chance(0.9) else f"?{condition}"

    def condition(self, candidates: list[Value], depth: int) -> str:
        space = self.random.choice(["", " "])
        if depth and self.chance(0.3):
            text = self.condition(candidates, depth - 1)
            for _ in range(self.random.randint(1, 2)):
                operator = self.random.choice(["&&", "||"])
                text += f"{space}{operator}{space}{self.condition(candidates, depth - 1)}"
            return f"({text})" if self.chance(0.4) else text
        left, value = self.operand("@", self.random.choice(candidates))
        if self.chance(0.12):
            return left if self.chance(0.9) else self.literal(value)
        if self.chance(0.35 if isinstance(value, str) else 0.02):
            return f"{left}{space}=~{space}{self.quoted(self.random.choice(REGEXES))}"
        operator = self.random.choice(["==", "==", "!=", "<", "<=", ">", ">="])
        # In RedisJSON, an item of a packed array never equals a path's value outside such arrays.
        may_be_path = operator not in ("==", "!=") or not has_packed_array(self.target)
        right = self.literal(value)
        if may_be_path and self.chance(0.1):
            right = self.operand("$", self.target)[0]
        elif may_be_path and self.chance(0.1):
            right = self.operand("@", self.random.choice(candidates))[0]
        if self.chance(0.1):
            left, right = right, left
        return f"{left}{space}{operator}{space}{right}"

    def operand(self, text: str, value: Value) -> tuple[str, Value]:
        """Extends `@` or `$` by some steps, and returns the value that it reaches."""
        while (found := children(value)) and self.chance(0.75):
            step, child = self.random.choice(found)
            if self.chance(0.08):
                text += self.random.choice([".*", "[*]", "..a", "[?(@>1)]", self.union(step)])
            else:
                text += self.plain_step(step, value)
            value = child
        return text + (self.plain_step(self.name(), value) if self.chance(0.08) else ""), value

    def literal(self, value: Value) -> str:
        if isinstance(value, str) and self.chance(0.7):
            return self.quoted(value)
        # The grammar of paths has no exponents, arrays or objects.
        if re.fullmatch(r"[-.\d]+|true|false|null", text := json.dumps(value)) and self.chance(0.6):
            return text
        others = "1.0", "1.5", "-0.5", "true", "false", "null", '"a"', "'b'", '""'
        return self.integer() if self.chance(0.5) else self.random.choice(others)
