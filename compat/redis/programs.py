"""Installs the programs of apps/discovery, and calls their clients for observations.py."""

# A program connects as clients.py describes. For each line `NUMBER NAME ARGUMENT...` of its input,
# with tabs between the words, it prints `reply NUMBER JSON`. That object has a "value" or an
# "error"; it is empty if the client lacks the call. The value of a call to several nodes is the
# client's own combination of their replies, or the replies in lists or objects of any depth.

import itertools
import json
import os
import re
from collections.abc import Iterator, Sequence
from typing import Any

import downloads
import tool
from clients import APPS, NODE_PACKAGES
from failover import Program
from tool import CheckError, Process

NAMES = "redis-py", "ioredis", "node-redis", "glide", "lettuce"
FOLDER = APPS / "discovery"
GLIDE = "valkey-glide-sync==2.5.3"
NODE_REDIS = "redis@6.4.0"
LETTUCE = "io.lettuce:lettuce-core:6.5.5.RELEASE"
START_SECONDS, CALL_SECONDS = 60, 5


def install(name: str) -> Program:
    file = FOLDER / f"{name.replace('-', '_')}_calls"
    if name in ("redis-py", "glide"):
        package = GLIDE if name == "glide" else f"redis=={downloads.REDIS_PY}"
        return Program([downloads.python_with(package), file.with_suffix(".py")])
    if name == "lettuce":
        path = os.environ.get("LETTUCE_CLASSPATH") or f"{downloads.java_libraries(LETTUCE)}/*"
        return Program(
            ["java", "-XX:TieredStopAtLevel=1", "-cp", path, FOLDER / "LettuceCalls.java"]
        )
    modules = downloads.node_modules(*(NODE_PACKAGES if name == "ioredis" else [NODE_REDIS]))
    return Program(["node", file.with_suffix(".js")], {"NODE_PATH": str(modules)})


class CallError(Exception):
    """The client has raised an error, or has not returned in time."""


class NotOfferedError(Exception):
    """The client lacks the call."""


def leaves(value: object) -> Iterator[object]:
    if isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from leaves(item)
    else:
        yield value


class Client:
    """A running program."""

    def __init__(self, name: str, process: Process) -> None:
        self.name, self.process = name, process
        self.numbers = itertools.count()

    def __call__(self, *words: str) -> list[Any]:
        """Returns the scalars of the value, in order."""
        reply = self.request(words, CALL_SECONDS)
        if "error" in reply:
            raise CallError(reply["error"])
        if not reply:
            raise NotOfferedError
        return list(leaves(reply["value"]))

    def wait_for_start(self) -> None:
        if self.request(["start"], START_SECONDS):
            raise CheckError(f"{self.name} does not start:\n{self.process.tail()}")

    def request(self, words: Sequence[str], seconds: float) -> dict[str, object]:
        number, stdin = next(self.numbers), self.process.child.stdin
        assert stdin
        line = "\t".join([str(number), *words]).replace("\n", "\\n")
        offset = self.process.log.stat().st_size

        def reply() -> re.Match[bytes] | None:
            if not self.process.is_alive():
                raise CheckError(f"{self.name} has exited:\n{self.process.tail()}")
            with self.process.log.open("rb") as log:
                log.seek(offset)
                return re.search(rb"reply %d (.*)\n" % number, log.read())

        reply()
        os.write(stdin.fileno(), f"{line}\n".encode())
        tool.eventually(reply, seconds, pause=0.001)
        found = reply()
        return dict(json.loads(found[1])) if found else {"error": "the call does not return"}
