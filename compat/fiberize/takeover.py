#!/usr/bin/env python3
"""Measures how long a task waits behind one that keeps the only worker. Needs Go."""

import argparse
import shutil
import subprocess
import sys
from statistics import quantiles

from common import FIBERIZE, PROGRAMS, compiled, isolated


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trials", type=int, default=200)
    trials = parser.parse_args().trials
    if not shutil.which("go"):
        sys.exit("go is missing: install Debian's golang-go")
    with isolated():
        subprocess.run(["go", "build", "-o", "in-go", PROGRAMS / "behind.go"], check=True)
        ways = {
            "interrupt and move (fiberize)": [FIBERIZE, "--workers=1", compiled("behind")],
            "take over the queue (Go)": ["./in-go"],
        }
        print("| the first task | way | median, ms | p99, ms |\n|---|---|---:|---:|")
        for work in ("computes", "blocks"):
            for way, command in ways.items():
                output = subprocess.check_output([*command, str(trials), work], timeout=trials)
                cuts = quantiles(map(float, output.split()), n=100, method="inclusive")
                print(f"| {work} | {way} | {cuts[49]:.1f} | {cuts[98]:.1f} |", flush=True)


if __name__ == "__main__":
    main()
