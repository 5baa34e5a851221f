"""The measurements, as perf/backups.md describes them. Each returns the figures of all rounds."""

import argparse
import os
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import link
from cluster import Archive, Cluster, Standby, cpu_seconds, run_json

# The commands that a client sends at a time.
LOADS = {"plain": 1, "pipelined": 16}
WITHOUT, ARCHIVE, SHARED = "without", "archive", "standby on the same cores"
HALF, APART = "without, on half of the cores", "standby on the other half"
# What each setup is compared with.
BASES = {WITHOUT: WITHOUT, ARCHIVE: WITHOUT, SHARED: WITHOUT, HALF: HALF, APART: HALF}
WARM_UP_SECONDS = 0.2
MIB = 1 << 20


class Setup(NamedTuple):
    cluster: Cluster
    archive: Archive | None = None
    link_pid: int | None = None

    def cpu_seconds(self) -> dict[str, float]:
        others = [node.process for node in self.cluster.learners]
        others += [self.archive.process] if self.archive else []
        return {
            "leader": cpu_seconds([self.cluster.leader().process.pid]),
            "voters": cpu_seconds(node.process.pid for node in self.cluster.voters),
            "others": cpu_seconds(process.pid for process in others),
            "link": cpu_seconds([self.link_pid] if self.link_pid else []),
        }

    def measure(self, seconds: float, pipeline: int) -> dict[str, float]:
        """Returns the rate, and the CPU times per write in µs. Those include catching up."""
        revision, before = self.cluster.revision(), self.cpu_seconds()
        rate = self.cluster.write(seconds, pipeline)
        self.cluster.wait_for_replicas()
        if self.archive:
            self.archive.wait_until_complete()
        after, writes = self.cpu_seconds(), self.cluster.revision() - revision
        times = {f"{name}_cpu_us": (after[name] - before[name]) * 1e6 / writes for name in after}
        return {"writes_per_s": rate, **times}


def progress(text: str) -> None:
    if sys.stderr.isatty():
        print(f"\r\x1b[K{text}", end="", file=sys.stderr, flush=True)


def run(options: argparse.Namespace, folder: Path) -> dict[str, Any]:
    with ExitStack() as stack:
        setups = start(stack, options, folder)
        figures = {
            "writes": {load: writes(setups, options, load) for load in LOADS},
            "lag_s": {load: lag(setups[SHARED].cluster, options, load) for load in LOADS},
            "replay_per_s": replay(setups[WITHOUT].cluster, options),
        }
        archive = setups[ARCHIVE].archive
        assert archive
        gaps, memory = archive.gaps(), {"10,000 keys of 64 bytes": archive.process.peak_mib()}
    for values, value_bytes in [(options.data_mib * 16, 64 << 10), (3, options.value_mib * MIB)]:
        size = f"{value_bytes // MIB} MiB" if value_bytes >= MIB else f"{value_bytes >> 10} KiB"
        label = f"{values:,} values of {size}"
        progress(f"memory: {label}")
        memory[label] = peak_mib(options, folder / "large", values, value_bytes)
    progress("")
    return {**figures, "gaps": gaps, "peak_mib": memory}


def start(stack: ExitStack, options: argparse.Namespace, folder: Path) -> dict[str, Setup]:
    progress("starting the clusters")
    new_cluster = partial(Cluster, stack, options.programs)
    archived = new_cluster(folder / "archived")
    first_half, second_half = halves_of_cores()

    def with_standby(number: int, active: list[str], standby: list[str]) -> Setup:
        way = stack.enter_context(link.connected(number, options.round_trip_ms, standby))
        site = Standby(way, options.learners)
        cluster = new_cluster(folder / f"standby-{number}", standby=site, confine=active)
        return Setup(cluster, link_pid=way.pid)

    return {
        WITHOUT: Setup(new_cluster(folder / "without")),
        ARCHIVE: Setup(archived, Archive(stack, archived, "archive")),
        SHARED: with_standby(0, [], []),
        HALF: Setup(new_cluster(folder / "half", confine=first_half)),
        APART: with_standby(1, first_half, second_half),
    }


def halves_of_cores() -> list[list[str]]:
    """Returns the words that confine a command to each half. A single core is in both."""
    cores = [str(core) for core in sorted(os.sched_getaffinity(0))]
    middle = len(cores) // 2
    halves = [cores[:middle] or cores, cores[middle:]]
    return [["taskset", "--cpu-list", ",".join(half)] for half in halves]


def writes(
    setups: dict[str, Setup], options: argparse.Namespace, load: str
) -> dict[str, list[dict[str, float]]]:
    """Loads the setups in turn. Round 0 only warms up."""
    rounds: dict[str, list[dict[str, float]]] = {name: [] for name in setups}
    for number in range(options.rounds + 1):
        for name, setup in setups.items():
            progress(f"{load} writes: round {number} of {options.rounds}, {name}")
            figures = setup.measure(options.seconds if number else WARM_UP_SECONDS, LOADS[load])
            rounds[name] += [figures] if number else []
    return rounds


def lag(cluster: Cluster, options: argparse.Namespace, load: str) -> list[float]:
    """Under load, times again and again how long the learners take to apply what is committed."""
    progress(f"lag: {load} writes")
    samples: list[float] = []
    leader = cluster.leader()
    with ThreadPoolExecutor(1 + len(cluster.learners)) as pool:
        writing = pool.submit(cluster.write, 4 * options.seconds, LOADS[load])
        while not (samples and writing.done()):
            time.sleep(0.1)
            started, index = time.monotonic(), leader.status()["commit"]
            waits = [pool.submit(node.wait_until_applied, index) for node in cluster.learners]
            for wait in waits:
                wait.result()
            samples.append(time.monotonic() - started)
        writing.result()
    cluster.wait_for_replicas()
    return samples


def replay(cluster: Cluster, options: argparse.Namespace) -> list[float]:
    """Archives pipelined writes, and returns the rates at which restores replay them."""
    progress("replay")
    with ExitStack() as stack:
        archive = Archive(stack, cluster, "replayed")
        archive.wait_until_complete()
        [first_snapshot] = archive.objects("snapshots")
        first_revision = cluster.revision()
        cluster.write(3 * options.seconds, LOADS["pipelined"])
        archive.wait_until_complete()
    # A restore would begin at the latest one.
    for path in set(first_snapshot.parent.iterdir()) - {first_snapshot}:
        path.unlink()

    kvctl, out, revision = options.programs / "kvctl", cluster.folder / "backup", cluster.revision()
    restore = [kvctl, "backup", "restore", "--from", archive.url, "--out", out]
    rates = []
    for _ in range(min(options.rounds, 3)):
        started = time.monotonic()
        result = subprocess.run(restore, capture_output=True, text=True, check=False)
        rates.append((revision - first_revision) / (time.monotonic() - started))
        if result.returncode != 0:
            raise RuntimeError(f"the restore has failed: {result.stderr.strip()}")
        if run_json([kvctl, "snapshot", "status", out, "--json"])["revision"] != revision:
            raise RuntimeError("the restore lacks writes")
        out.unlink()
    return rates


def peak_mib(options: argparse.Namespace, folder: Path, values: int, value_bytes: int) -> float:
    """Archives a node with random values, while a quarter of them is written again."""
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, folder, ignore_errors=True)
        cluster = Cluster(stack, options.programs, folder, voters=1)
        leader = cluster.leader()

        def fill(count: int) -> None:
            batch = max(1, MIB // value_bytes)
            for first in range(0, count, batch):
                keys = range(first, min(first + batch, count))
                pairs = ((b"key:%d" % key, os.urandom(value_bytes)) for key in keys)
                leader.call(b"MSET", *(word for pair in pairs for word in pair))

        fill(values)
        archive = Archive(stack, cluster, "archive")
        archive.wait_until_following()
        fill(max(1, values // 4))
        archive.wait_until_complete()
        return archive.process.peak_mib()
