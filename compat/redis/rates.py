#!/usr/bin/env python3
"""Compares the rates of JSON and Bloom commands on one node with those of Redis and its modules.

Both servers sync each write before they reply, and take turns under the same redis-benchmark. The
table has the median of the rounds. It needs SQUALL_JUDGE_MODULES; see README.md.
"""

import json
import statistics
import subprocess
import sys
from typing import NamedTuple

import judges
import modules
import tool
from resp import Connection
from servers import Setup

CLIENTS = 64
KEYS = 10_000
PIPELINES = 1, 16
# redis-benchmark replaces this word by a number below KEYS, of twelve digits.
ANY = "__rand_int__"
USER = {
    "name": "Ada Lovelace",
    "email": "ada@example.com",
    "visits": 17,
    "score": 93.5,
    "active": True,
    "tags": ["new", "paid", "beta"],
    "address": {"street": "12 St James's Square", "city": "London", "zip": "SW1Y 4JH"},
}


def compact(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


class Load(NamedTuple):
    name: str
    command: tuple[str, ...]
    # Without a pipeline. With one, four times as many.
    requests: int = 60_000


LOADS = (
    Load("`JSON.SET` of 190 B", ("JSON.SET", f"user:{ANY}", "$", compact(USER))),
    Load("`JSON.GET` of 190 B", ("JSON.GET", f"user:{ANY}")),
    Load("`JSON.GET` of a member", ("JSON.GET", f"user:{ANY}", "$.address.city")),
    Load("`JSON.NUMINCRBY`", ("JSON.NUMINCRBY", f"user:{ANY}", "$.visits", "1")),
    Load("`JSON.SET` of a member, in 2 MB", ("JSON.SET", "all", f"$.u{ANY}.visits", "5")),
    Load("`JSON.SET` of 10 KB", ("JSON.SET", "page", "$", compact([USER] * 50)), 4_000),
    Load("`JSON.GET` of 10 KB", ("JSON.GET", "page"), 10_000),
    Load("`JSON.GET` with a filter, of 50", ("JSON.GET", "page", "$[?(@.score>95)].name"), 10_000),
    Load("`BF.ADD`", ("BF.ADD", "seen", f"{ANY}{ANY}")),
    Load("`BF.EXISTS`", ("BF.EXISTS", "seen", f"{ANY}{ANY}")),
)


def fill(port: int) -> None:
    with Connection(port) as connection:
        for number in range(KEYS):
            connection.send(("JSON.SET", f"user:{number:012}", "$", compact(USER)))
        replies = [connection.receive() for _ in range(KEYS)]
        everyone = {f"u{number:012}": USER for number in range(KEYS)}
        replies.append(connection("JSON.SET", "all", "$", compact(everyone)))
        replies.append(connection("BF.RESERVE", "seen", "0.01", "10000000"))
    if refusals := [reply for reply in replies if reply.kind == "-"]:
        raise tool.CheckError(f"the data are refused: {refusals[0]}")


def rate(benchmark: str, port: int, load: Load, pipeline: int) -> float:
    """Returns the requests per second. An error reply ends redis-benchmark with a failure."""
    requests = load.requests * (1 if pipeline == 1 else 4)
    options = "-p", port, "-c", CLIENTS, "-n", requests, "-r", KEYS, "-P", pipeline, "--csv"
    command = [benchmark, *map(str, options), *load.command]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode:
        raise tool.CheckError(f"{load.name}: {result.stderr}")
    # Six latencies follow the rate.
    return float(result.stdout.rsplit(",", 7)[1].strip('"'))


def main() -> bool:
    parser = tool.parser(__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="of each load (default: 5)")
    parser.add_argument("--only", default="", metavar="TEXT", help="loads with this in their name")
    options = parser.parse_args()
    if not modules.are_present():
        raise tool.SetupError(modules.SKIPPED)
    program = judges.find("redis").program
    benchmark = str(program.with_name("redis-benchmark"))
    durable = "--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0"
    with_modules = *durable, *modules.load_options("redis")
    reference = Setup("redis", redis_options=with_modules, redis_program=program)
    with Setup("squall").start() as squall, reference.start() as redis:
        ports = squall.port(), redis.port()
        for port in ports:
            fill(port)
        print("| requests/s | at once | Squall | Redis | ratio |\n|---|--:|--:|--:|--:|")
        for load in (load for load in LOADS if options.only in load.name):
            for pipeline in PIPELINES:
                rounds = [
                    [rate(benchmark, port, load, pipeline) for port in ports]
                    for _ in range(options.rounds)
                ]
                own, other = map(statistics.median, zip(*rounds, strict=True))
                cells = load.name, pipeline, f"{own:,.0f}", f"{other:,.0f}", f"{own / other:.2f}"
                print("|", " | ".join(map(str, cells)), "|")
                sys.stdout.flush()
    return True


if __name__ == "__main__":
    tool.run(main)
