#!/usr/bin/env python3
"""Runs Redis's own Tcl suite against Squall as an external server.

Each unit gets a new server. The baseline is every test that passes on an external redis-server;
the first run measures and caches it. Tests listed in exceptions.md under "Exceptions in Redis's
suite" are skipped and count as not passed. Any other failure fails the run.

Examples:
  tcl_suite.py --data /dev/shm
  tcl_suite.py --only unit/type/list,unit/multi --at follower

Needs tclsh, redis-server, redis-cli, and for the download apt-get and dpkg-source.
"""

import argparse
import re
import shutil

import downloads
import suite
import tool
from servers import Server
from tool import HERE, Process, SetupError


class TclSuite(suite.Suite):
    heading = "Exceptions in Redis's suite"
    driver = HERE / "tcl_driver.tcl"
    # Needs the server's process id. Its failure leaves a setting that fails six later tests.
    never_run = ("SRANDMEMBER with a dict containing long chain",)

    def __init__(self, options: argparse.Namespace) -> None:
        super().__init__(options)
        self.source = downloads.redis_source()

    def units(self) -> list[str]:
        main_program = (self.source / "tests/test_helper.tcl").read_text()
        return re.findall(r"^ +((?:unit|integration)/\S+)$", main_program, re.MULTILINE)

    def launch(self, unit: str, server: Server) -> Process:
        folder = server.folder
        (folder / "tests/tmp").mkdir(parents=True)
        for path in (self.source / "tests").iterdir():
            if path.name != "tmp":
                (folder / "tests" / path.name).symlink_to(path)
        if not (cli := shutil.which("redis-cli")):
            raise SetupError("redis-cli is not installed")
        (folder / "src").mkdir()
        (folder / "src/redis-cli").symlink_to(cli)
        command = ["tclsh", self.driver, unit, server.port(), server.reserve_port()]
        return Process(command, folder / "suite.log", env={"REDISCLI_HISTFILE": "/dev/null"})


if __name__ == "__main__":
    tool.run(lambda: TclSuite(suite.parser(__doc__).parse_args()).run())
