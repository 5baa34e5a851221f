#!/usr/bin/env python3
"""Measures Sidekiq's jobs per second on a whole database, and on one with four partitions.

One process with 16 worker threads empties three full queues of jobs that do no work. Each thread
takes a job with one BRPOP of all queues. The queues are in three different partitions. The cluster
has three nodes, and Sidekiq uses the leader of the first queue. Each job must run exactly once.

Examples:
  sidekiq_rate.py
  sidekiq_rate.py --weighted     each BRPOP names the queues in a random order

Needs Debian's ruby-sidekiq.
"""

import dataclasses
import statistics
from pathlib import Path

import downloads
import tool
from applications import SIDEKIQ_QUEUES
from clients import APPS
from servers import Cluster, Setup
from tool import CheckError, Process

PROGRAM = APPS / "sidekiq_rate.rb"
WORKERS = 16
TIMEOUT_SECONDS = 600


def measure(setup: Setup, count: int, queues: list[str]) -> float:
    """Returns the jobs per second from the first job to the last."""
    with setup.start() as server:
        node = server.leader()
        if isinstance(server, Cluster) and setup.divided:
            places = [server.place(f"queue:{queue}") for queue in SIDEKIQ_QUEUES]
            if len({place.partition for place in places}) < len(places):
                raise CheckError(f"two queues share a partition: {places}")
            node = places[0].leader
        env = {"REDIS_URL": f"redis://127.0.0.1:{server.ports[node]}"}
        downloads.execute(server.folder, "ruby", PROGRAM, str(count), *SIDEKIQ_QUEUES, **env)
        ran = server.folder / "ran"
        command = ["sidekiq", "-r", PROGRAM, f"--concurrency={WORKERS}", *queues]
        with Process(command, server.folder / "workers.log", env=env) as workers:

            def has_ended() -> bool:
                return ran.read_bytes().count(b"\n") >= count or not workers.is_alive()

            tool.eventually(has_ended, TIMEOUT_SECONDS, pause=0.5)
        words = ran.read_text().split()
        jobs, times = sorted(map(int, words[::2])), sorted(map(float, words[1::2]))
        if jobs != list(range(count)):
            result = f"{len(set(jobs))} of {count} jobs ran, in {len(jobs)} runs"
            raise CheckError(f"{result}:\n{workers.tail()}")
        return (count - 1) / (times[-1] - times[0])


def main() -> bool:
    parser = tool.parser(__doc__)
    add = parser.add_argument
    add("--count", type=int, default=15000, metavar="N", help="jobs per run (default: 15000)")
    add("--rounds", type=int, default=3, metavar="N", help="runs of each kind (default: 3)")
    add("--weighted", action="store_true", help="equal weights instead of strict priorities")
    add("--data", type=Path, metavar="DIR", help="where temporary data go, such as /dev/shm")
    options = parser.parse_args()
    queues = [f"--queue={queue}{',1' if options.weighted else ''}" for queue in SIDEKIQ_QUEUES]
    whole = Setup("squall", nodes=3, data=options.data)
    setups = {"whole": whole, "divided": dataclasses.replace(whole, divided=(0,), partitions=4)}
    rates: dict[str, list[float]] = {name: [] for name in setups}
    for _ in range(options.rounds):
        for name, setup in setups.items():
            rates[name].append(measure(setup, options.count, queues))
            print(f"{name}: {rates[name][-1]:.0f} jobs/s", flush=True)
    base, divided = map(statistics.median, rates.values())
    print(f"medians: divided {divided:.0f} / whole {base:.0f} jobs/s = {divided / base:.2f}")
    return True


if __name__ == "__main__":
    tool.run(main)
