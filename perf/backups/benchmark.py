#!/usr/bin/env python3
"""Measures what the archive and a standby site cost, and prints the tables of perf/backups.md.

It runs in network namespaces of its own, and needs /dev/net/tun, iproute2 and util-linux.
"""

import argparse
import json
import os
import platform
import re
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import experiments
import link
import tables

REPOSITORY = Path(__file__).resolve().parents[2]
EPILOG = """examples:
  perf/backups/benchmark.py --quick                  a smoke test
  perf/backups/benchmark.py --renew perf/backups.md  new figures for that page
  perf/backups/benchmark.py --round-trip-ms 150 --learners 1

exit status: 0 measured (even if a goal is missed), 1 failed or stopped, 2 wrong usage"""
# Each option's meaning, its default, and that with --quick.
SIZES = {
    "rounds": ("measured rounds", 9, 1),
    "seconds": ("seconds of load in a round", 1.2, 0.3),
    "learners": ("nodes of the standby site", 3, 1),
    "round_trip_ms": ("the distance of the standby site", 50.0, 50.0),
    "data_mib": ("the size of the large data", 1024, 16),
    "value_mib": ("the size of each very large value", 128, 8),
}


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=EPILOG, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="one short round, with little data")
    parser.add_argument("--json", action="store_true", help="print all rounds instead of tables")
    parser.add_argument("--renew", type=Path, metavar="FILE", help="replace this page's tables")
    parser.add_argument(
        "--programs",
        type=Path,
        default=REPOSITORY / "bin",
        metavar="DIR",
        help="the folder with kvserver, kvctl and squall-bench; by default bin/",
    )
    parser.add_argument("--disk", type=Path, metavar="DIR", help="the folder for all data")
    for name, (meaning, default, _) in SIZES.items():
        flag, text = "--" + name.replace("_", "-"), f"{meaning}; by default {default:g}"
        parser.add_argument(flag, type=type(default), metavar="N", help=text)
    parser.add_argument("--in-namespace", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()

    for name, (meaning, default, quick) in SIZES.items():
        if getattr(options, name) is None:
            setattr(options, name, quick if options.quick else default)
        elif not getattr(options, name) > 0:
            parser.error(f"{meaning} must be above 0")
    options.programs = options.programs.resolve()
    for name in ["kvserver", "kvctl", "squall-bench"]:
        if not (options.programs / name).is_file():
            parser.error(f"{options.programs} lacks {name}; run `make`")
    if options.renew and not options.renew.is_file():
        parser.error(f"--renew: there is no file {options.renew}")
    return options


def enter_namespace() -> None:
    """Starts this program again, in a network that has nothing of the host's."""
    as_root = [] if os.geteuid() == 0 else ["--user", "--map-root-user"]
    this = [sys.executable, __file__, "--in-namespace", *sys.argv[1:]]
    os.execvp("unshare", ["unshare", "--net", *as_root, *this])


def conditions(options: argparse.Namespace) -> dict[str, object]:
    describe = ["git", "-C", str(REPOSITORY), "describe", "--always", "--dirty=+", "--exclude=*"]
    commit = subprocess.run(describe, capture_output=True, text=True, check=False).stdout.strip()
    models = re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    processors = f"{len(os.sched_getaffinity(0))} x {next(iter(models), platform.machine())}"
    return {
        "date": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "commit": commit,
        "machine": f"{processors}, Linux {platform.release()}",
        **{name: getattr(options, name) for name in SIZES},
    }


def main() -> None:
    options = parse_options()
    if not options.in_namespace:
        enter_namespace()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    link.ip("link set lo up")
    with tempfile.TemporaryDirectory(prefix="backups-bench-", dir=options.disk) as folder:
        run = conditions(options) | experiments.run(options, Path(folder).resolve())
    summaries = tables.all_of(run)
    texts = ("\n".join(tables.markdown(table)) for table in summaries)
    print(json.dumps(run) if options.json else "\n\n".join(texts))
    if options.renew:
        page = options.renew.read_text()
        for table in summaries:
            page = tables.replace(page, table)
        options.renew.write_text(page)


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit("\nbenchmark.py: interrupted")
    except (OSError, RuntimeError, subprocess.CalledProcessError) as error:
        sys.exit(f"\nbenchmark.py: {error}")
