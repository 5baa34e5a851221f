#!/usr/bin/env python3
"""Runs a mixed load on fibers. Fails if it stalls, or if its use of a resource grows."""

import argparse
import sys
import time
from pathlib import Path
from statistics import median

from common import FIBERIZE, compiled, isolated, started, status

SAMPLES = 60
# What a median may grow by, beyond a tenth.
SLACK = {"memory KiB": 1024, "descriptors": 32, "kernel threads": 16, "mappings": 64}


def sample(process: Path) -> list[int]:
    return [
        status(process, "VmRSS|VmPTE"),
        len(list((process / "fd").iterdir())),
        status(process, "Threads"),
        (process / "maps").read_text().count("\n"),
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=3600)
    seconds = parser.parse_args().seconds
    with isolated(), started([FIBERIZE, "--report", compiled("mixed")], "log") as load:
        samples: list[list[int]] = []
        while len(samples) < SAMPLES and load.poll() is None:
            samples.append(sample(Path(f"/proc/{load.pid}")))
            time.sleep(seconds / SAMPLES)
        load.terminate()
        code = load.wait(120)
        print(Path("log").read_text(), end="")
    if code != 0:
        sys.exit(f"the load has ended with {code}")
    has_grown = False
    for (name, slack), values in zip(SLACK.items(), zip(*samples, strict=True), strict=True):
        # The first third fills the caches.
        middle, last = median(values[SAMPLES // 3 : -SAMPLES // 3]), median(values[-SAMPLES // 3 :])
        print(f"{name}: {middle:.0f} in the second third, {last:.0f} in the last")
        has_grown |= last > middle * 1.1 + slack
    sys.exit(has_grown)


if __name__ == "__main__":
    main()
