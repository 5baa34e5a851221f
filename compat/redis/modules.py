"""The judges' JSON and Bloom modules: where they are, and what may differ in their replies."""

import json
import os
import re
from pathlib import Path

from resp import Command, Reply
from tool import SetupError

VARIABLE = "SQUALL_JUDGE_MODULES"
FILES = {"redis": ("rejson.so", "redisbloom.so"), "valkey": ("valkey-json.so", "valkey-bloom.so")}
SKIPPED = f"JSON and Bloom commands are skipped: {VARIABLE} is not set"
PREFIXES = "json.", "bf."
# The rest of the message comes from the generated parser of RedisJSON.
PATH_ERROR = re.compile(r"Error occurred at position .*?(?= script: |$)", re.DOTALL)
# Errors that depend on a selected value, and paths that may select several.
VALUE_ERROR = re.compile(r"overflow|out of bounds|not a number|recursion limit")
WIDE_PATH = re.compile(r"\.\.|[*?:,]")
JSON_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*"|.', re.DOTALL)


def are_present() -> bool:
    return bool(os.environ.get(VARIABLE))


def load_options(judge: str) -> tuple[str, ...]:
    """Returns the options that start this judge with its modules, if they are present."""
    if not are_present():
        return ()
    paths = [Path(os.environ[VARIABLE]).absolute() / name for name in FILES[judge]]
    if missing := [str(path) for path in paths if not path.is_file()]:
        raise SetupError(f"{VARIABLE}: {missing[0]} is missing")
    return tuple(word for path in paths for word in ("--loadmodule", str(path)))


def may_have_failed_halfway(command: Command, reply: Reply) -> bool:
    """Redis then keeps its changes of the earlier values, and Squall changes nothing."""
    is_change = command[0].startswith(("JSON.NUM", "JSON.ARR")) and len(command) > 3
    has_failed = reply.kind == "-" and VALUE_ERROR.search(reply.text)
    return bool(is_change and has_failed and WIDE_PATH.search(command[2]))


def sort_maps(reply: Reply) -> Reply:
    items = tuple(map(sort_maps, reply.items))
    if reply.kind == "%":
        pairs = sorted(zip(items[::2], items[1::2], strict=True))
        items = tuple(item for pair in pairs for item in pair)
    return reply._replace(items=items)


def sort_paths(command: Command, text: str) -> str:
    """Sorts the object that JSON.GET returns for several paths, and keeps its formatting."""
    paths, options = 0, {"NEWLINE": ""}
    words = iter(command[2:])
    for word in words:
        if word.upper() in ("INDENT", "NEWLINE", "SPACE", "FORMAT"):
            options[word.upper()] = next(words, "")
        else:
            paths += word.upper() != "NOESCAPE"
    end = options["NEWLINE"] + "}"
    if paths < 2 or not text.startswith("{") or not text.endswith(end):
        return text
    members, depth = [""], 0
    for token in JSON_TOKEN.findall(text[1 : -len(end)]):
        depth += (token in "[{") - (token in "]}")
        if token == "," and not depth:
            members.append("")
        else:
            members[-1] += token
    return "{" + ",".join(sorted(members)) + end


def sort_members(text: str) -> str:
    """Keeps the spelling of numbers."""
    try:
        value = json.loads(text, parse_float=lambda it: f"#{it}", parse_int=lambda it: f"#{it}")
    except ValueError:
        return text
    return json.dumps(value, sort_keys=True)


def normalise_json(command: Command, reply: Reply) -> Reply:
    if reply.kind == "-" and command[0] == "JSON.MSET":
        # Of several faults, each server reports another. JSON.SET has the same errors.
        return reply._replace(text="an error")
    if reply.kind == "-":
        return reply._replace(text=PATH_ERROR.sub("Error occurred at position ...", reply.text))
    if command[0] == "JSON.GET" and reply.kind == "$":
        is_loose = command[1] == "LOOSE"
        text = sort_members(reply.text) if is_loose else sort_paths(command, reply.text)
        return reply._replace(text=text)
    return sort_maps(reply)
