#!/usr/bin/env python3
"""Runs the load from which `make tuned` learns which code of kvserver is hot.

It uses a store that was never split and a divided one, at the leader and at a follower. The
compiler optimizes code that never runs here for size, so a new hot path needs a line in LOADS.
Needs redis-benchmark.
"""

import subprocess

import tool
from servers import Server, Setup
from tool import CheckError, Process

SCRIPT = "redis.call('SET',KEYS[1],cjson.encode({ARGV[1]}));return(redis.call('GET',KEYS[1]))"
# The arguments of redis-benchmark.
LOADS = [
    "-c 64 -n 20000 -t set,get",
    "-c 64 -n 100000 -P 16 -t set,get",
    "-c 1 -n 1000 -t set,get",
    "-c 32 -n 10000 -P 8 -t ping_mbulk,incr,lpush,rpush,lpop,rpop,sadd,spop,hset,zadd,zpopmin",
    "-c 32 -n 1000 -t lrange_100",
    "-c 8 -n 200 -d 50000 -r 100 -t set,get",
    f"-c 32 -n 2000 EVAL {SCRIPT} 1 script:__rand_int__ value",
]
COMMANDS = [
    "SET expiring:__rand_int__ value PX 500",
    "MSET {m}a:__rand_int__ value {m}b:__rand_int__ value",
    "MGET {m}a:__rand_int__ {m}b:__rand_int__",
    "EXPIRE {m}a:__rand_int__ 1000",
    "DEL {m}b:__rand_int__",
    "HSET hash:__rand_int__ name value visits 1",
    "HINCRBY hash:__rand_int__ visits 1",
    "HGETALL hash:__rand_int__",
    "ZINCRBY scores 1 member:__rand_int__",
    "ZRANGE scores 0 9 WITHSCORES",
    "XADD events MAXLEN ~ 1000 * field value",
    "XRANGE events - + COUNT 10",
    "SCAN 0",
    "PUBLISH news value",
]
# So small that the load causes snapshots.
SNAPSHOTS = "snapshot_log_bytes=16777216"
TIMEOUT_SECONDS = 300


def wait_for_success(process: Process) -> None:
    try:
        status = process.child.wait(TIMEOUT_SECONDS)
    except subprocess.TimeoutExpired as error:
        raise CheckError(error) from None
    if status:
        raise CheckError(f"{process.child.args!r} exited with status {status}:\n{process.tail()}")


def run_loads(server: Server, node: int) -> None:
    for load in LOADS + [f"-c 32 -n 4000 -P 8 {command}" for command in COMMANDS]:
        words = f"redis-benchmark -q -p {server.ports[node]} -r 10000 -d 64 {load}".split()
        with Process(words, server.folder / "load.log") as process:
            wait_for_success(process)


def stop(server: Server) -> None:
    """A node writes its profile when it exits, and a killed one does not."""
    while server.processes:
        _, process = server.processes.popitem()
        process.child.terminate()
        wait_for_success(process)


def main() -> bool:
    tool.parser(__doc__).parse_args()
    for partitions in 1, 4:
        with Setup("squall", 3, settings=(f"partitions={partitions}", SNAPSHOTS)).start() as server:
            leader = server.leader()
            # In a divided store, each node has both roles.
            for node in [leader, leader % 3 + 1] if partitions == 1 else [leader]:
                print(f"training node {node} with partitions={partitions}", flush=True)
                run_loads(server, node)
            # The start loads a snapshot, and replays a log.
            stop(server)
            for node in server.ports:
                server.start(node)
            server.wait_until_ready()
            stop(server)
    return True


if __name__ == "__main__":
    tool.run(main)
