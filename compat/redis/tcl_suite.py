#!/usr/bin/env python3
"""Runs Redis's own Tcl suite against Squall as an external server.

Each unit gets a new server. The baseline is every test that passes on an external redis-server;
the first run measures and caches it. Tests listed in exceptions.md under "Exceptions in Redis's
suite" are skipped and count as not passed. Any other failure fails the run.

With --partitions, database 0 is divided and the suite runs in its cluster mode. The baseline is
then that of a Redis Cluster with one node, and "Exceptions in cluster mode" apply, too.

With --divided, the suite runs in its usual mode and with its usual baseline, but its keys lose
their hash tags. Databases 0 and 9, and each that the unit selects, have eight partitions.
"Exceptions in divided databases" apply, too.

Some tests send a command, and expect it to run before that of another connection without waiting
for it. Only a server with one worker keeps that order; --pause-ms gives the command a head start.
A script gets 20 times that, because others see it as busy only after its first 4 million steps.

Examples:
  tcl_suite.py --data /dev/shm
  tcl_suite.py --only unit/type/list,unit/multi --at follower
  tcl_suite.py --partitions 4
  tcl_suite.py --divided --data /dev/shm
  SQUALL_RESTLESS_WORKERS=4 tcl_suite.py --pause-ms 30 --stall 120
  tcl_suite.py --set hot_bytes_max=1    also prints how many cold values the nodes have read

Needs tclsh, redis-server, redis-cli, and for the download apt-get and dpkg-source.
"""

import argparse
import dataclasses
import re
import shutil
from pathlib import Path

import downloads
import suite
import tool
from servers import Server, Setup
from tool import HERE, Process, SetupError


def remove_tags(tests: Path) -> None:
    """Replaces the braces of hash tags, so that keys keep their lengths and their order."""
    for path in tests.rglob("*.tcl"):
        path.write_bytes(re.sub(rb"(?<!\$)\{(t|tag)\}", rb"~\1~", path.read_bytes()))


class TclSuite(suite.Suite):
    heading = "Exceptions in Redis's suite"
    driver = HERE / "tcl_driver.tcl"
    # Needs the server's process id. Its failure leaves a setting that fails six later tests.
    never_run = ("SRANDMEMBER with a dict containing long chain",)

    def __init__(self, options: argparse.Namespace) -> None:
        super().__init__(options)
        self.source = downloads.redis_source()
        self.environment = {"REDISCLI_HISTFILE": "/dev/null", "PAUSE_MS": str(options.pause_ms)}
        if options.divided and options.partitions:
            raise SetupError("--divided excludes --partitions")
        if options.divided:
            self.exceptions += suite.read_exceptions(
                options.exceptions, "Exceptions in divided databases"
            )
        if options.partitions:
            settings = (*self.setup.settings, f"partitions={options.partitions}")
            self.setup = dataclasses.replace(
                self.setup, settings=settings, has_all_ports=True, is_cluster=True
            )
            self.exceptions += suite.read_exceptions(
                options.exceptions, "Exceptions in cluster mode"
            )

    def units(self) -> list[str]:
        main_program = (self.source / "tests/test_helper.tcl").read_text()
        return re.findall(r"^ +((?:unit|integration)/\S+)$", main_program, re.MULTILINE)

    def setup_for(self, unit: str) -> Setup:
        if not self.setup.divided:
            return self.setup
        # A cluster has at most 64 partitions, which is too few to divide all 16 databases.
        text = (self.source / f"tests/{unit}.tcl").read_text(errors="replace")
        selected = map(int, re.findall(r"(?i)\bselect (\d|1[0-5])\b", text))
        return dataclasses.replace(self.setup, divided=tuple(sorted({0, 9, *selected})))

    def launch(self, unit: str, server: Server) -> Process:
        folder = server.folder
        shutil.copytree(self.source / "tests", folder / "tests")
        (folder / "tests/tmp").mkdir(exist_ok=True)
        if server.setup.divided:
            remove_tags(folder / "tests")
        if not (cli := shutil.which("redis-cli")):
            raise SetupError("redis-cli is not installed")
        (folder / "src").mkdir()
        (folder / "src/redis-cli").symlink_to(cli)
        command = ["tclsh", self.driver, unit, server.port(), server.reserve_port()]
        command += ["--cluster-mode"] if self.setup.is_cluster else []
        return Process(command, folder / "suite.log", env=self.environment)


def main() -> bool:
    parser = suite.parser(__doc__)
    parser.add_argument("--partitions", type=int, metavar="N", help="divide database 0")
    parser.add_argument("--pause-ms", type=int, default=0, metavar="MS", help="default: 0")
    return TclSuite(parser.parse_args()).run()


if __name__ == "__main__":
    tool.run(main)
