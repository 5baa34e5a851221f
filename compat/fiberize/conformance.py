#!/usr/bin/env python3
"""Runs glibc's thread tests and the Open POSIX Test Suite under fiberize, and lists the tests that
pass only on threads. `fetch` downloads their sources; the first run compiles them."""

import argparse
import os
import re
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from enum import Enum
from fnmatch import fnmatch
from pathlib import Path
from typing import NamedTuple

from common import CACHE, FIBERIZE, HERE, MODES, PROGRAMS, Command, run

GLIBC, POSIX, BUILT = CACHE / "glibc", CACHE / "posixtestsuite", CACHE / "conformance"
# The system's headers come first: the tests run against the installed glibc.
GLIBC_HEADERS = ("", "include", "support", "nptl", "sysdeps/pthread", "sysdeps/generic")
GLIBC_FLAGS: Command = [
    *(f"-idirafter{GLIBC / folder}" for folder in GLIBC_HEADERS),
    *("-D_GNU_SOURCE", "-I", BUILT / "include", "-include", "internal.h"),
]
# What glibc's own build defines for each file.
INTERNAL = """
#include <errno.h>
#include <limits.h>
#define TIMEOUTFACTOR 1
#define attribute_hidden
#define __set_errno(number) (errno = (number))
#define IS_IN(module) 0
#define __stringify_1(text) #text
#define __stringify(text) __stringify_1(text)
#define _STACK_GROWS_DOWN 1
#define __glibc_has_attribute(name) __has_attribute(name)
"""
# Tests signal process groups and leave named objects, so each gets its own namespaces. It has no
# privileges there, so that real-time priorities cannot stall the machine.
SANDBOX = ["unshare", "--map-root-user", "--pid", "--ipc", "--net", "--mount-proc", "--kill-child"]
SANDBOX += ["sh", "-c", 'mount -t tmpfs none /dev/shm; ip link set lo up; "$@"; exit $?', "sh"]
SECONDS_MAX = 60


class Test(NamedTuple):
    name: str
    source: Path
    flags: Command

    @property
    def program(self) -> Path:
        return BUILT / self.name


class Outcome(Enum):
    PASSES = "pass on fibers"
    FAILS_IN_BOTH = "fail or skip on threads too"
    DIFFERS = "pass only on threads"
    NOT_BUILT = "need more than the installed glibc to compile"


def tests() -> Iterator[Test]:
    for folder in ("nptl", "sysdeps/pthread"):
        for source in sorted((GLIBC / folder).glob("tst-*.c*")):
            if not source.stem.endswith("-static"):
                unwinds = ["-fexceptions"] * bool(re.search(r"(cancel|cleanup|once)x", source.stem))
                flags = [*GLIBC_FLAGS, *unwinds, BUILT / "libsupport.a"]
                yield Test(f"glibc/{source.stem}", source, flags)
    for source in sorted((POSIX / "conformance/interfaces").glob("*/[0-9]*-[0-9]*.c")):
        if source.parent.name.startswith(("pthread_", "sem_", "sig", "raise", "kill")):
            flags = ["-std=gnu99", "-I", POSIX / "include", "-I", source.parent]
            yield Test(f"posix/{source.parent.name}/{source.stem}", source, flags)


def compiles(command: Command) -> bool:
    return subprocess.run([str(word) for word in command], capture_output=True).returncode == 0


def build_libraries() -> None:
    """Compiles `in_thread.c`, and those files of glibc's test library that need no internals."""
    if (BUILT / "libsupport.a").exists():
        return
    (BUILT / "include").mkdir(parents=True, exist_ok=True)
    # The folders of a glibc build, which only tests in containers use.
    paths = re.findall(r"ifdef (\w+)", (GLIBC / "support/support_paths.c").read_text())
    definitions = "".join(f'#define {name} "/nonexistent"\n' for name in paths)
    (BUILT / "include/internal.h").write_text(INTERNAL + definitions)
    (BUILT / "include/config.h").touch()
    subprocess.run(["cc", "-c", PROGRAMS / "in_thread.c", "-o", BUILT / "in_thread.o"], check=True)
    routines = (GLIBC / "support/Makefile").read_text().split("libsupport-routines")[1]
    with tempfile.TemporaryDirectory() as folder:
        for name in re.findall(r"[\w-]+", routines.split("\n\n")[0]):
            source = GLIBC / f"support/{name}.c"
            compiles(["cc", "-c", "-fexceptions", *GLIBC_FLAGS, source, "-o", f"{folder}/{name}.o"])
        subprocess.run(["ar", "rc", BUILT / "libsupport.a", *Path(folder).iterdir()], check=True)


def is_built(test: Test) -> bool:
    failure = test.program.with_suffix(".failed")
    if not (test.program.exists() or failure.exists()):
        test.program.parent.mkdir(parents=True, exist_ok=True)
        compiler = "c++" if test.source.suffix == ".cc" else "cc"
        linking = ["-pthread", "-Wl,--wrap=main", BUILT / "in_thread.o", "-o", test.program]
        if not compiles([compiler, "-w", test.source, *test.flags, *linking]):
            failure.touch()
    return test.program.exists()


def attempt(test: Test, variables: list[str], mode: str) -> str:
    with tempfile.TemporaryDirectory() as folder:
        command = [*SANDBOX, "env", *variables, *MODES[mode], test.program]
        return run(command, Path(folder), SECONDS_MAX)


def judge(test: Test, variables: list[str]) -> tuple[Outcome, str]:
    """Many tests depend on timing, so a difference must appear twice."""
    if not is_built(test):
        return Outcome.NOT_BUILT, ""
    for _ in range(2):
        output = attempt(test, variables, "fibers")
        if output.endswith("exit 0"):
            return Outcome.PASSES, ""
        if not attempt(test, variables, "threads").endswith("exit 0"):
            return Outcome.FAILS_IN_BOTH, ""
    return Outcome.DIFFERS, output


def compare(chosen: list[Test], is_in_thread: bool, jobs: int) -> bool:
    """Returns whether the README lists every test that differs."""
    variables, label = (["IN_THREAD=1"], "main in a thread") if is_in_thread else ([], "as written")
    known = re.findall(r"`((?:tst-|\w+/)[\w*-]+)`", (HERE / "README.md").read_text())
    counts: dict[str, Counter[Outcome]] = {"glibc": Counter(), "posix": Counter()}
    is_expected = True
    with ThreadPoolExecutor(jobs) as pool:
        results = pool.map(lambda test: judge(test, variables), chosen)
        for done, (test, (outcome, output)) in enumerate(zip(chosen, results, strict=True)):
            if sys.stderr.isatty():
                print(f"{label}: {done} of {len(chosen)}", end="\r", file=sys.stderr)
            suite, name = test.name.split("/", 1)
            counts[suite][outcome] += 1
            if outcome == Outcome.DIFFERS:
                is_known = any(fnmatch(name, pattern) for pattern in known)
                is_expected &= is_known
                ending = " | ".join(output.strip().splitlines()[-4:])[-300:]
                print(f"{'known' if is_known else 'NEW'}: {test.name}, {label}: {ending}")
    for suite, count in counts.items():
        print(f"{suite}, {label}: " + ", ".join(f"{count[kind]} {kind.value}" for kind in Outcome))
    return is_expected


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("pattern", nargs="?", default="", help="such as 'tst-cancel|posix/sem_'")
    parser.add_argument("--jobs", type=int, default=6 * (os.cpu_count() or 1), help="most sleep")
    options = parser.parse_args()
    for needed in (FIBERIZE, GLIBC, POSIX):
        if not Path(needed).exists():
            sys.exit(f"{needed} is missing: run make and compat/fiberize/fetch")
    chosen = [test for test in tests() if re.search(options.pattern, test.name)]
    if not chosen:
        parser.error(f"no test matches {options.pattern}")
    build_libraries()
    sys.exit(False in [compare(chosen, variant, options.jobs) for variant in (False, True)])


if __name__ == "__main__":
    main()
