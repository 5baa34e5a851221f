"""Where Redis and Valkey differ from each other, so that Squall cannot agree with both.

Squall follows Redis, and has Valkey's additions. Each entry here exempts one such difference from
the comparison with one judge. The other judge still checks it.
"""

import re
from collections.abc import Iterator

from replies import pairs, rebuild, shape
from resp import Command, Reply

# Commands that a judge does not get, because its data would differ afterwards, or its reply in no
# fixed way. A pattern is searched in the words, joined by commas.
NOT_SENT = {
    "redis": {
        "Only Valkey takes a start without an end.": r"^BITCOUNT,[^,]*,[^,]*$",
        "Redis cuts the index of a short list to 32 bits.": r"^LSET,[^,]*,-?\d{10}",
        "Redis words the error for a count beyond 32 bits otherwise.": r"^XNACK,.*,IDS,\d{10}",
        # The rest are defects of the modules; README.md lists them.
        "Redis checks the arity later.": r"^BF.DEBUG(?!,[^,]*$)|^JSON.DEBUG(?!,MEMORY,)",
        "Redis ignores some paths that are no UTF-8.": r'^JSON\.(?!SET,TMP,).*(\xff|\xc3")',
        "An index selected twice deletes two items.": r"^JSON.(DEL|FORGET),[^,]*,.*(,|\.\..*\.\.)",
        "A value within a cleared one fails the rest.": r"^JSON.CLEAR,.*\.\.",
        "Of several arrays, another is the last.": (
            r"""^JSON.ARR(INSERT|POP|TRIM),[^,]*,(?!\$[.\[]).*(\*|\.\.|\?|['"] ?, ?['"])"""
        ),
        "A pattern with a backslash matches nothing.": r"^JSON\..*=~ ?.\\",
    },
    "valkey": {
        "Valkey reads no hexadecimal weight, which this would store.": r"^(?!H?INCRBYFL).*,0x10\b",
        "Valkey finds no entry for + if the last one was deleted.": r"^XREAD,.*,\+(,|$)",
        "Valkey ends a weight at a zero byte.": r"^SORT,TMP,BY,string:",
        "Valkey reads no score with a leading space.": r"^Z.*, 1(,|$)",
        "Only Redis aggregates by COUNT, which is also a bad word.": r"^Z.*,AGGREGATE,COUNT(,|$)",
        "Valkey ignores a negative offset in a large sorted set.": r"^Z(REV)?RANGE.*,LIMIT,-",
        "Valkey checks the time before the key.": r"^GETEX,[^,]*,[EP]X(AT)?,(?![1-9]\d{,14}$)",
    },
}

# Errors that Valkey words differently: its text, and that of Redis. Both are patterns.
VALKEY_ERRORS = (
    (r"NOSCRIPT No matching script\.", r"NOSCRIPT No matching script\. Please use EVAL\."),
    (r"ERR member .* does not exist", r"ERR could not decode requested zset member"),
    (r"ERR This Valkey command is not allowed.*", r"ERR This Redis command is not allowed.*"),
    (r"ERR Wrong number of args calling command.*", r"ERR Wrong number of args calling Redis .*"),
    (r"ERR Unknown command called from script", r"ERR Unknown Redis command called from script"),
    (r"ERR unknown subcommand '.*", r"ERR Unknown Redis command called from script"),
    (r"ERR Command arguments must be .*", r"ERR Lua redis lib command arguments must be .*"),
    (r"ERR Unbalanced 'xread' .* or '\$' must .*", r"ERR Unbalanced 'xread' .* or '\$' must .*"),
)
# Valkey omits the script's hash or the function's name from the place of an error.
PLACE = re.compile(r" script: (?:\w+, )?(on @user_\w+:\d+\.)$")
# Fields of XINFO that belong to features of Redis.
NOT_IN_VALKEY = re.compile(r"idmp-.*|pids-.*|iids-.*|nacked-count")
# After deletions, trimming and ENTRIESREAD, the two servers estimate these differently.
ESTIMATED = {"entries-read", "lag"}


def is_sent(judge: str, command: Command) -> bool:
    line = ",".join(command)
    return not any(re.search(pattern, line, re.DOTALL) for pattern in NOT_SENT[judge].values())


def split_place(error: Reply) -> tuple[str, str]:
    text, *place = PLACE.split(error.text)
    return text, "".join(place)


def is_same_error(of_valkey: Reply, of_redis: Reply) -> bool:
    (left, left_place), (right, right_place) = split_place(of_valkey), split_place(of_redis)
    is_reworded = any(re.fullmatch(v, left) and re.fullmatch(r, right) for v, r in VALKEY_ERRORS)
    return left_place == right_place and (left == right or is_reworded)


def common_stream_info(reply: Reply) -> Reply:
    def common_fields() -> Iterator[Reply]:
        for name, value in pairs(reply):
            if not NOT_IN_VALKEY.fullmatch(name.text):
                yield from (
                    name,
                    shape(name) if name.text in ESTIMATED else common_stream_info(value),
                )

    has_fields = reply.items and reply.items[0].text in ("length", "name")
    return rebuild(reply, common_fields() if has_fields else map(common_stream_info, reply.items))


def reconcile(judge: str, command: Command, expected: Reply, actual: Reply) -> tuple[Reply, Reply]:
    """Returns both replies without the differences that this judge is known for."""
    if judge != "valkey" or expected == actual:
        return expected, actual
    if expected.kind == actual.kind == "-" and is_same_error(expected, actual):
        return actual, actual
    if command[0] == "XINFO":
        return common_stream_info(expected), common_stream_info(actual)
    return expected, actual
