#!/usr/bin/env python3
"""Measures Squall and redis-server (appendfsync always) in turn with redis-benchmark.

Runs each default test with 64 clients, without and with -P 16, and prints a Markdown table.
Figures are medians. CPU time is the sum over all nodes. Use a release build and an idle machine.

Examples:
  benchmark.py
  benchmark.py --tests set,lpush --seconds 5 --rounds 3 --json
  benchmark.py --tests set,get,incr,mset --against ../old/bin
  benchmark.py --memory
"""

import csv
import dataclasses
import itertools
import json
import os
import re
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import tool
from resp import Command, Connection
from servers import DURABLE, Server, Setup
from tool import CheckError, Process, SetupError

TESTS = """
    ping_inline ping_mbulk set get incr lpush rpush lpop rpop sadd hset spop zadd zpopmin
    lrange_100 lrange_300 lrange_500 lrange_600 mset
"""
STRING_TESTS = "set", "get", "incr", "mset"
CLIENTS = 64
PIPELINES = 1, 16
Row = dict[str, str | int | float]


class Sample(NamedTuple):
    rate: float
    cpu_us: float


def cpu_seconds(server: Server) -> float:
    ticks = 0
    for process in server.processes.values():
        fields = Path(f"/proc/{process.child.pid}/stat").read_text().rpartition(")")[2].split()
        ticks += int(fields[11]) + int(fields[12])
    return ticks / os.sysconf("SC_CLK_TCK")


def resident_mib(process: Process) -> float:
    pages = int(Path(f"/proc/{process.child.pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGESIZE") / 2**20


def execute(connection: Connection, commands: list[Command]) -> None:
    connection.send(*commands)
    for command in commands:
        if (reply := connection.receive()).kind == "-":
            raise CheckError(f"{command[0]}: {reply.text[:200]}")


def initial_data(test: str, requests: int) -> list[Command]:
    """Returns what the earlier tests of a default run leave for this test to read or pop."""
    push = ["LPUSH", "mylist", *["xxx"] * 1000]
    data: dict[str, list[Command]] = {
        "get": [["SET", "key:__rand_int__", "xxx"]],
        "lpop": [push] * (requests // 1000 + 2),
        "rpop": [push] * (requests // 1000 + 2),
        "lrange": [push],
    }
    return data.get(test.partition("_")[0], [])


def measure(server: Server, test: str, pipeline: int, requests: int) -> Sample:
    port = server.port()
    with Connection(port) as connection:
        execute(connection, [["FLUSHALL"], *initial_data(test, requests)])
    load = "-c", CLIENTS, "-P", pipeline, "-n", requests
    # `-t lrange_100` would first run an LPUSH test of the same length.
    name, _, length = test.partition("_")
    what = ("LRANGE", "mylist", 0, int(length) - 1) if name == "lrange" else ("-t", test)
    command = "redis-benchmark", "-h", "127.0.0.1", "-p", port, "--csv", *load, *what
    before = cpu_seconds(server)
    with Process(command, server.folder / "benchmark.log") as client:
        tool.eventually(lambda: not client.is_alive() or server.dead_nodes(), 600)
        if client.child.returncode != 0:
            raise CheckError(f"redis-benchmark, {test}: {client.tail(2)}")
    [result] = csv.reader([client.tail(1)])
    # redis-benchmark reports an infinite rate for a run shorter than 1 ms.
    rate = min(float(result[1]), requests * 1000)
    return Sample(rate, (cpu_seconds(server) - before) * 1e6 / requests)


def calibrate(server: Server, test: str, pipeline: int, seconds: float) -> int:
    """Warms the server up, and returns the number of requests that takes about `seconds`."""
    batch = CLIENTS * pipeline
    requests = 4 * batch
    for duration in seconds / 8, seconds:
        rate = measure(server, test, pipeline, requests).rate
        requests = max(round(rate * duration / batch), 2) * batch
    return requests


def compare(
    setup: Setup, other: Setup, label: str, tests: list[str], seconds: float, rounds: int
) -> Iterator[Row]:
    with setup.start() as subject, other.start() as reference:
        for pipeline, test in itertools.product(PIPELINES, tests):
            print(f"{test} -P {pipeline} against {label}", file=sys.stderr)
            requests = {s: calibrate(s, test, pipeline, seconds / 2) for s in (subject, reference)}
            samples: dict[Server, list[Sample]] = {subject: [], reference: []}
            for number in range(rounds):
                for server in (subject, reference) if number % 2 else (reference, subject):
                    samples[server].append(measure(server, test, pipeline, requests[server]))
            ours, theirs = (
                Sample(*map(statistics.median, zip(*series, strict=True)))
                for series in samples.values()
            )
            ratios = [a.rate / b.rate for a, b in zip(*samples.values(), strict=True)]
            row: Row = {
                "test": test.upper(),
                "pipeline": pipeline,
                f"{setup.server}, requests/s": round(ours.rate),
                f"{label}, requests/s": round(theirs.rate),
                "ratio": statistics.median(ratios),
            }
            if rounds > 1:
                row |= {"lowest ratio": min(ratios), "highest ratio": max(ratios)}
            yield row | {f"{setup.server}, CPU µs": ours.cpu_us, f"{label}, CPU µs": theirs.cpu_us}


def hash_of_five(key: int) -> Command:
    fields = (word for i in range(5) for word in (f"field{i}", f"value{key + i}"))
    return ["HSET", f"hash:{key}", *fields]


def short_string(key: int) -> Command:
    return ["SET", f"key:{key:012}", f"val:{key:012}"]


def memory_mib(setup: Setup, write: Callable[[int], Command], keys: int) -> list[float]:
    """Returns the resident memory of the largest node after the writes and at rest, and the memory
    that the server counts."""
    with setup.start() as server, Connection(server.port()) as connection:
        for first in range(0, keys, 1000):
            execute(connection, [write(key) for key in range(first, min(first + 1000, keys))])
        loaded = max(map(resident_mib, server.processes.values()))
        # Time for the snapshot of an idle node.
        time.sleep(10 + keys / 10**6)
        counted = re.findall(r"used_memory:(\d+)", str(connection("INFO", "memory")))[0]
        return [loaded, max(map(resident_mib, server.processes.values())), int(counted) / 2**20]


def compare_memory(setup: Setup, redis: Setup, hashes: int, strings: int) -> Iterator[Row]:
    for name, write, keys in (("hashes", hash_of_five, hashes), ("strings", short_string, strings)):
        if keys > 0:
            loaded, at_rest, counted = memory_mib(setup, write, keys)
            theirs = memory_mib(redis, write, keys)[1]
            sizes = {"after the writes, MiB": loaded, "at rest": at_rest, "counted": counted}
            row: Row = {"type": name, "keys": keys, **sizes, "redis-server": theirs}
            yield row | {"ratio": at_rest / theirs}


def markdown(rows: list[Row]) -> str:
    formats = {str: "", int: ",", float: ".2f"}
    lines = [list(rows[0]), ["---"] + ["---:"] * (len(rows[0]) - 1)]
    lines += [[format(cell, formats[type(cell)]) for cell in row.values()] for row in rows]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def main() -> bool:
    parser = tool.parser(__doc__)
    add = parser.add_argument
    add("--tests", metavar="TEST,...", type=str.lower, help=f"of {', '.join(TESTS.split())}")
    add("--seconds", type=float, default=2, help="per row and round (default: 2)")
    add("--rounds", type=int, help="rounds per row (default: 1; 5 for --against)")
    add("--against", type=Path, metavar="DIR", help="also compare strings with DIR/kvserver")
    add("--memory", action="store_true", help="measure only the memory of small hashes and strings")
    add("--hashes", type=int, default=10**6, metavar="N", help="for --memory (default: 1000000)")
    add("--strings", type=int, default=10**7, metavar="N", help="for --memory (default: 10000000)")
    add("--json", action="store_true", help="print JSON instead of Markdown")
    Setup.add_options(parser, nodes=3)
    options = parser.parse_args()
    setup = dataclasses.replace(Setup.from_options(options), redis_options=DURABLE)
    redis = dataclasses.replace(setup, server="redis")
    tests = tool.select(options.tests, TESTS.split())
    if options.against and not (options.against / "kvserver").exists():
        raise SetupError(f"--against: {options.against} has no kvserver")
    tables: dict[str, list[Row]] = {}
    if options.memory:
        tables["memory"] = list(compare_memory(setup, redis, options.hashes, options.strings))
    else:
        rows = compare(setup, redis, "redis-server", tests, options.seconds, options.rounds or 1)
        tables["redis"] = list(rows)
    if options.against:
        other = dataclasses.replace(setup, server="squall", programs=options.against)
        tests = [test for test in tests if test in STRING_TESTS] or list(STRING_TESTS)
        rows = compare(setup, other, "other build", tests, options.seconds, options.rounds or 5)
        tables["against"] = list(rows)
    print(json.dumps(tables) if options.json else "\n\n".join(map(markdown, tables.values())))
    return True


if __name__ == "__main__":
    tool.run(main)
