#!/usr/bin/env python3
"""Compares what stock clients see of Squall with what they see of Redis Cluster and Sentinel.

The same programs run against both, and stay connected through all phases. The layouts are:

  divided, whole   the cluster port, with database 0 in six partitions or in one:
                   at the start, after a primary is killed, and after slots have moved
  sentinel         the Sentinel port: at the start, with a frozen master, with a killed one,
                   and after a planned failover. GLIDE has the Redis ports instead.
  replicas         the same, with follower_role=replica

The client `resp` sends each command that has a request policy, and reads Sentinel's events.
A difference fails the run, unless `INTENDED` in this file lists it.

Examples:
  discovery.py --data /dev/shm
  discovery.py --only ioredis,resp --layouts divided
  discovery.py --server redis     prints what the clients see of Redis
  discovery.py --server squall    compares with the last run of Redis, if there is one

Needs node and npm, and for Lettuce a JDK 17 and Maven, or its jars in $LETTUCE_CLASSPATH.
"""

import contextlib
import dataclasses
import fnmatch
import json
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeVar

import downloads
import judges
import policies
import programs
import tool
from deployments import (
    RedisCluster,
    RedisSentinels,
    Squall,
)
from servers import Server, Setup
from tool import CheckError
from trials import Seen, Trial

# Patterns for `LAYOUT/CLIENT/OBSERVATION/PHASE`, with the reason why Squall differs.
INTENDED = {
    "*/resp/PUBLISH at another node/*": "the reply counts the subscribers of all nodes",
    "divided/lettuce/PUBSUB */*": (
        "a primary is also listed as a replica, for ReadFrom.REPLICA, so a loop visits it twice"
    ),
    "whole/lettuce/messages after SUNSUBSCRIBE/move": (
        "the former primary stays in the shard and keeps its subscribers, as after a failover"
    ),
    "sentinel/glide/*": "it needs follower_role=replica; see the layout `replicas`",
    "sentinel/resp/role of the replicas*": "as for GLIDE",
    "*/resp/*events/move": "the former leader still takes writes, so no client needs to move",
}
CLIENTS = *programs.NAMES, "resp"
LAYOUTS = "divided", "whole", "sentinel", "replicas"
SENTINEL_LAYOUTS = "sentinel", "replicas"
# The longer timeout avoids elections on a busy machine.
SETTINGS = ("election_timeout_ms=1000",)

S = TypeVar("S", bound=Server)


@contextlib.contextmanager
def deploy(kind: Callable[[Setup, Path, contextlib.ExitStack], S], setup: Setup) -> Iterator[S]:
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(None, "squall-", setup.data))
        server = kind(setup, Path(folder).resolve(), stack)
        try:
            yield server
        finally:
            server.report_deaths()


class Comparison:
    def __init__(self, names: list[str], redis: Setup, squall: Setup) -> None:
        self.names, self.redis, self.squall = names, redis, squall
        self.installed = {name: programs.install(name) for name in names if name != "resp"}
        with redis.start() as server:
            self.tips = policies.read(server.port())

    def observe(self, layout: str, setup: Setup) -> Seen:
        trial, is_redis = Trial(self.installed, "resp" in self.names), setup.server == "redis"
        if layout == "divided":
            setup = dataclasses.replace(setup, settings=("partitions=6", *setup.settings))
        if layout == "replicas":
            setup = dataclasses.replace(setup, settings=("follower_role=replica", *setup.settings))
        if not is_redis:
            with deploy(Squall, setup) as squall:
                if layout in SENTINEL_LAYOUTS:
                    trial.run_sentinel(squall)
                else:
                    trial.run_cluster(squall, self.tips)
        elif layout in SENTINEL_LAYOUTS:
            with deploy(RedisSentinels, setup) as server:
                trial.run_sentinel(server)
        else:
            with deploy(RedisCluster, setup) as cluster:
                trial.run_cluster(cluster, self.tips)
        return trial.seen

    def baseline(self, layout: str, since: float) -> Seen:
        """Runs Redis, unless the cache has results of the same sources from `since` or later."""
        files = sorted([*tool.HERE.glob("*.py"), *programs.FOLDER.glob("*.*")])
        sources = [file.read_text() for file in files if file.name != Path(__file__).name]
        mode = "sentinel" if layout in SENTINEL_LAYOUTS else "cluster"
        digest = downloads.digest(str(self.redis.redis_program), *sources)
        paths = {n: downloads.CACHE / f"discovery-{digest}/{mode}-{n}.json" for n in self.names}
        if not all(path.exists() and path.stat().st_mtime >= since for path in paths.values()):
            seen = self.observe(layout, self.redis)
            if errors := {key: value for key, value in seen.items() if is_error(value)}:
                raise CheckError(f"clients fail with Redis: {json.dumps(errors, indent=1)}")
            for name, path in paths.items():
                path.parent.mkdir(parents=True, exist_ok=True)
                own = {key: value for key, value in seen.items() if key.startswith(f"{name}/")}
                path.write_text(json.dumps(own))
        return {k: v for path in paths.values() for k, v in json.loads(path.read_text()).items()}


def is_error(value: object) -> bool:
    return isinstance(value, dict) and "error" in value


def report(layout: str, lines: dict[str, str]) -> None:
    """Prints the phases with the same text together."""
    phases = defaultdict(list)
    for key, text in lines.items():
        name, _, phase = key.rpartition("/")
        phases[name, text].append(phase)
    for (name, text), found in phases.items():
        print(f"{layout}/{name}/{','.join(found)}{text}", flush=True)


def compare(layout: str, redis: Seen, squall: Seen) -> bool:
    lines, intended = {}, 0
    for key in redis | squall:
        expected, found = json.dumps(redis.get(key)), json.dumps(squall.get(key))
        if expected == found:
            continue
        if any(fnmatch.fnmatchcase(f"{layout}/{key}", pattern) for pattern in INTENDED):
            intended += 1
        else:
            lines[key] = f"\n    Redis:  {expected}\n    Squall: {found}"
    report(layout, lines)
    counts = f"{len(redis)} observations, {len(lines)} differ, {intended} more as intended"
    print(f"{layout}: {'FAILED' if lines else 'ok'}, {counts}", flush=True)
    return not lines


def main() -> bool:
    parser = tool.parser(__doc__)
    add = parser.add_argument
    add("--only", metavar="CLIENT,...", help=f"of {', '.join(CLIENTS)}")
    add("--layouts", metavar="LAYOUT,...", help=f"of {', '.join(LAYOUTS)}")
    add("--server", choices=["squall", "redis"], help="run only this one (default: both)")
    add("--data", type=Path, metavar="DIR", help="where temporary data go, such as /dev/shm")
    add("--set", action="append", default=[], metavar="KEY=VALUE", help="a kvserver setting")
    options = parser.parse_args()
    names, layouts = tool.select(options.only, CLIENTS), tool.select(options.layouts, LAYOUTS)
    redis = Setup("redis", data=options.data, redis_program=judges.find("redis").program)
    settings = *SETTINGS, *options.set
    squall = Setup("squall", 3, data=options.data, settings=settings, has_all_ports=True)
    comparison = Comparison(names, redis, squall)
    since, results = 0 if options.server == "squall" else time.time(), []
    for layout in layouts:
        expected = comparison.baseline(layout, since)
        if options.server == "redis":
            report(layout, {key: f": {json.dumps(value)}" for key, value in expected.items()})
        else:
            results.append(compare(layout, expected, comparison.observe(layout, squall)))
    return all(results)


if __name__ == "__main__":
    tool.run(main)
