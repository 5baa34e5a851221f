"""Runs a third-party test suite and scores it against the tests that pass on Redis 8.

A driver inside the suite's process skips the tests in the file `skip`, one name per line. It
appends lines of the form EVENT, tab, NAME, tab, TEXT to the file `events`:

    testing, ok, err   the test NAME starts, passes, or fails with the message TEXT
    alive              the test makes progress
    abort              code outside of tests failed with the message TEXT
    done               the unit is complete
"""

import argparse
import dataclasses
import json
import re
import textwrap
import time
from abc import ABC, abstractmethod
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

import judges
import tool
from downloads import CACHE, digest
from servers import Server, Setup
from tool import ROOT, Process, SetupError


@dataclass
class Outcome:
    passed: list[str] = field(default_factory=list)
    failed: dict[str, str] = field(default_factory=dict)
    abort: str = ""
    culprit: str = ""


@dataclass
class Score:
    passed: int
    excepted: int
    failed: int

    def __str__(self) -> str:
        total = self.passed + self.excepted + self.failed
        return (
            f"{self.passed}/{total} passed ({self.passed / total if total else 1:.1%}), "
            f"{self.failed} failed, {self.excepted} listed"
        )


def parser(description: str | None) -> argparse.ArgumentParser:
    result = tool.parser(description)
    add = result.add_argument
    add("--only", metavar="UNIT,...", help="run only these units")
    add("--jobs", type=int, default=2, metavar="N", help="units in parallel (default: 2)")
    add("--stall", type=int, default=20, metavar="S", help="limit without progress (default: 20)")
    add("--timeout", type=int, default=180, metavar="S", help="limit per test (default: 180)")
    add("--limit", type=int, default=900, metavar="S", help="limit per unit (default: 900)")
    add("--exceptions", type=Path, default=ROOT / "compat/redis/exceptions.md", metavar="PAGE",
        help="default: exceptions.md; /dev/null runs the listed tests, too")  # fmt: skip
    add("--new-baseline", action="store_true", help="measure the cached baseline again")
    Setup.add_options(result, nodes=1)
    return result


def read_exceptions(page: Path, heading: str) -> list[str]:
    if not page.exists():
        raise SetupError(f"{page} is missing")
    section = f"\n{page.read_text()}".partition(f"\n## {heading}\n")[2].partition("\n#")[0]
    return [name for _, name in re.findall(r"^ +- (`+)(.+)\1 *$", section, re.MULTILINE)]


def matches(pattern: str, name: str) -> bool:
    """Matches an exception. The drivers append ` (#N)` to tell runs of the same test apart."""
    if pattern.endswith("*"):
        return name.startswith(pattern[:-1])
    return pattern.strip() in (name, re.sub(r" \(#\w+\)$", "", name))


def read_events(path: Path, reason: str) -> Outcome:
    """Reads a driver's report. `reason` tells why the driver stopped if it did not complete."""
    outcome = Outcome()
    running: list[str] = []
    # A failure can break the connection for the tests that follow: suspect the first in a row.
    suspect = ""
    for line in [*path.read_text(errors="replace").split("\n"), f"abort\t\t{reason}"]:
        match line.split("\t", 2):
            case "testing", name, _:
                running.append(name)
            case "ok", name, _:
                running = [other for other in running if other != name]
                outcome.passed.append(name)
                suspect = ""
            case "err", name, message:
                running = [other for other in running if other != name]
                outcome.failed[name] = message
                suspect = suspect or name
            case "abort", _, message:
                if running:
                    outcome.failed[running[-1]] = message
                    suspect = suspect or running[-1]
                outcome.abort = outcome.abort or message
                outcome.culprit = outcome.culprit or suspect
            case "done", _, _:
                break
    return outcome


class Suite(ABC):
    heading: str
    driver: Path
    source: Path
    never_run: tuple[str, ...] = ()

    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.setup = Setup.from_options(options)
        self.judge = judges.find("redis")
        self.exceptions = read_exceptions(options.exceptions, self.heading)
        self.aborted: list[str] = []
        self.cold_reads: list[int] = []

    @abstractmethod
    def units(self) -> list[str]: ...

    @abstractmethod
    def launch(self, unit: str, server: Server) -> Process:
        """Starts the driver, with `skip` and `events` in the server's folder."""

    def judge_options(self, unit: str) -> tuple[str, ...]:
        return ()

    def setup_for(self, unit: str) -> Setup:
        return self.setup

    def watch(self, driver: Process, server: Server, deadline: float) -> str:
        """Waits until the driver exits or has to be stopped, and returns the reason."""
        progress = test_start = time.monotonic()
        with (server.folder / "events").open("rb") as events:
            while driver.is_alive():
                time.sleep(0.05)
                now = time.monotonic()
                if new := events.read():
                    progress = now
                    test_start = now if b"testing\t" in new else test_start
                if server.dead_nodes():
                    return "a node exited"
                if now - progress > self.options.stall:
                    return f"no progress for {self.options.stall} s (--stall)"
                if now - test_start > self.options.timeout:
                    return f"the test exceeded {self.options.timeout} s (--timeout)"
                if now > deadline:
                    return f"the unit exceeded {self.options.limit} s (--limit)"
        return f"the suite exited: {driver.tail(8)}"

    def run_unit(self, unit: str, setup: Setup, skip: set[str]) -> Outcome:
        """Runs a unit, and again on a new server without each test that aborts it."""
        deadline = time.monotonic() + self.options.limit
        culprits: dict[str, str] = {}
        while True:
            with setup.start() as server:
                (server.folder / "skip").write_text("\n".join([*self.never_run, *skip, *culprits]))
                (server.folder / "events").touch()
                with self.launch(unit, server) as driver:
                    reason = self.watch(driver, server, deadline)
                tool.check_interrupt()
                outcome = read_events(server.folder / "events", reason)
                self.cold_reads.extend(server.cold_reads())
                if server.dead_nodes():
                    outcome.abort = "a node exited"
            if not outcome.culprit or time.monotonic() > deadline:
                outcome.failed |= culprits
                return outcome
            culprits[outcome.culprit] = outcome.failed[outcome.culprit]

    def baseline(self, unit: str) -> list[str]:
        """Returns the tests that pass on Redis. The others run too: later ones use their data."""
        version = digest(self.judge.version, self.driver.read_text())
        mode = "-cluster" if self.setup.is_cluster else ""
        path = CACHE / f"baseline-{self.source.name}-{version}{mode}" / f"{unit}.json"
        if self.options.new_baseline or not path.exists():
            setup = Setup("redis", data=self.setup.data, redis_program=self.judge.program)
            setup = dataclasses.replace(
                setup, is_cluster=self.setup.is_cluster, redis_options=self.judge_options(unit)
            )
            outcome = self.run_unit(unit, setup, set())
            if outcome.abort:
                raise SetupError(f"{unit} aborts on redis-server: {outcome.abort}")
            result = {"passed": outcome.passed, "failed": outcome.failed}
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(json.dumps(result, indent=1))
        return list(json.loads(path.read_text())["passed"])

    def score(self, unit: str) -> Score:
        """Runs a unit on the server under test, and prints its result."""
        baseline = self.baseline(unit)
        listed = {name for name in baseline if any(matches(e, name) for e in self.exceptions)}
        due = [name for name in baseline if name not in listed]
        start = time.monotonic()
        outcome = self.run_unit(unit, self.setup_for(unit), listed) if due else Outcome()
        failed = [name for name in due if name not in outcome.passed]
        score = Score(len(due) - len(failed), len(listed), len(failed))
        lines = [f"{unit}: {score}, {time.monotonic() - start:.0f} s"]
        for name in failed:
            if name in outcome.failed:
                lines += [f"  FAILED `{name}`", f"      {outcome.failed[name][:600]}"]
            else:
                lines.append(f"  NOT RUN `{name}`")
        if outcome.abort:
            self.aborted.append(unit)
            lines.append(f"  ABORTED: {textwrap.shorten(outcome.abort, 600)}")
        if baseline:
            print("\n".join(lines), flush=True)
        return score

    def run(self) -> bool:
        units = tool.select(self.options.only, self.units())
        with ThreadPoolExecutor(max(self.options.jobs, 1)) as pool:
            scores = map(dataclasses.astuple, pool.map(self.score, units))
            total = Score(*map(sum, zip(*scores, strict=True)))
        print(f"total: {total}")
        if self.cold_reads:
            print(f"cold values read from disk: {sum(self.cold_reads)}")
        return not total.failed and not self.aborted
