"""Decides whether two replies agree. Only what Redis leaves unspecified may differ."""

import re
from collections.abc import Iterable

import modules
from generator import FIRST_DATE
from resp import Command, Reply

UNORDERED = {"KEYS", "HKEYS", "HVALS", "SMEMBERS", "SINTER", "SUNION", "SDIFF", "SCAN", "SSCAN"}
UNORDERED_PAIRS = {"HGETALL", "HSCAN", "ZSCAN"}
RANDOM = {"RANDOMKEY", "SPOP", "SRANDMEMBER", "HRANDFIELD", "ZRANDMEMBER"}
SIZES = {"JSON.DEBUG MEMORY", "MEMORY USAGE"}
UNITS_PER_SECOND = {"TTL": 1, "EXPIRETIME": 1, "PTTL": 1000, "PEXPIRETIME": 1000}
UNITS_PER_SECOND |= {f"H{name}": unit for name, unit in UNITS_PER_SECOND.items()}
TOLERANCE_SECONDS = 30
VARYING_FIELDS = {"idle", "seen-time", "radix-tree-keys", "radix-tree-nodes"}


def has_pairs(command: Command) -> bool:
    return command[0] in UNORDERED_PAIRS and not {"NOVALUES", "NOSCORES"}.intersection(command[3:])


def rebuild(reply: Reply, items: Iterable[Reply]) -> Reply:
    return reply._replace(items=tuple(items))


def pairs(reply: Reply) -> list[tuple[Reply, ...]]:
    return [reply.items[i : i + 2] for i in range(0, len(reply.items), 2)]


def leaves(reply: Reply) -> list[str]:
    """Returns all strings and doubles of a reply, at any depth."""
    if reply.kind in "$,":
        return [reply.text]
    return [text for item in reply.items for text in leaves(item)]


def shape(reply: Reply) -> Reply:
    return Reply(reply.kind, items=tuple(map(shape, reply.items)))


def mask_pending(entries: Reply) -> Reply:
    """Masks the time in each pending entry, which precedes the delivery count."""
    masked = (
        rebuild(entry, [*entry.items[:-2], *map(shape, entry.items[-2:-1]), *entry.items[-1:]])
        for entry in entries.items
    )
    return rebuild(entries, masked)


def mask_stream_info(reply: Reply, field: str = "") -> Reply:
    if field in VARYING_FIELDS:
        return shape(reply)
    if field in ("inactive", "active-time") and reply.text != "-1":
        return shape(reply)
    if field == "pending":
        return mask_pending(reply)
    fields = ["", *(item.text for item in reply.items)]
    return rebuild(reply, map(mask_stream_info, reply.items, fields))


def by_value(reply: Reply) -> Reply:
    """Rounds numbers to 10 digits: the last bit of a distance depends on the C library."""
    if reply.kind in ",$" and re.fullmatch(r"-?\d+\.\d+(e[-+]\d+)?", reply.text):
        return reply._replace(text=f"{float(reply.text):.10g}")
    return rebuild(reply, map(by_value, reply.items))


def scores_by_value(page: Reply) -> Reply:
    """ZSCAN of the judges prints 17 digits if a sorted set has ever been large."""
    scored = ((member, Reply(score.kind, repr(float(score.text)))) for member, score in pairs(page))
    return rebuild(page, (item for pair in scored for item in pair))


def unsigned_zero(reply: Reply) -> Reply:
    """Whether Redis keeps the sign of a score of zero depends on its encoding."""
    if reply.kind in ",$" and reply.text == "-0":
        return reply._replace(text="0")
    return rebuild(reply, map(unsigned_zero, reply.items))


def normalise(command: Command, reply: Reply) -> Reply:
    name = command[0]
    if " ".join(command[:2]) in SIZES and reply.kind != "-":
        return shape(reply)
    if name.startswith("JSON."):
        return modules.normalise_json(command, reply)
    if reply.kind in "+-":
        return reply
    if name.startswith("GEO") or "DISTANCES" in command:
        reply = by_value(reply)
    if name.startswith(("Z", "BZ")):
        reply = unsigned_zero(reply)
    if name == "ZSCAN" and has_pairs(command):
        reply = scores_by_value(reply)
    if name in RANDOM:
        return shape(reply)
    is_sorted = "ASC" in command or "DESC" in command or ("COUNT" in command) > ("ANY" in command)
    if name in UNORDERED or (name.startswith(("GEORADIUS", "GEOSEARCH")) and not is_sorted):
        return rebuild(reply, sorted(reply.items))
    if has_pairs(command):
        return rebuild(reply, (item for pair in sorted(pairs(reply)) for item in pair))
    if name in UNORDERED_PAIRS:
        return rebuild(reply, sorted(reply.items))
    if name == "XINFO":
        return mask_stream_info(reply)
    if name == "XPENDING" and len(command) > 3:
        return mask_pending(reply)
    return reply


def agree(command: Command, expected: Reply, actual: Reply) -> bool:
    if expected == actual:
        return True
    unit = UNITS_PER_SECOND.get(command[0])
    if unit and expected.kind == actual.kind == "*" and len(expected.items) == len(actual.items):
        return all(agree(command, *pair) for pair in zip(expected.items, actual.items, strict=True))
    if unit and expected.kind == actual.kind == ":":
        low, high = sorted([int(expected.text), int(actual.text)])
        is_exact = low < 0 or (command[0].endswith("TIME") and low >= FIRST_DATE * unit)
        return not is_exact and high - low <= TOLERANCE_SECONDS * unit
    return normalise(command, expected) == normalise(command, actual)


def first_difference(expected: Reply, actual: Reply) -> tuple[str, Reply, Reply]:
    """Returns the path to the first items that differ, and these items."""
    if expected.kind == actual.kind:
        for index, (left, right) in enumerate(zip(expected.items, actual.items, strict=False)):
            if left != right:
                path, left, right = first_difference(left, right)
                return f"[{index}]{path}", left, right
    return "", expected, actual
