#!/usr/bin/env python3
"""Runs redis-py's own synchronous tests against Squall, with RESP2 and RESP3.

The baseline is every test that connects to the given server, to no other address, and passes on
redis-server; the first run measures and caches it. Tests listed in exceptions.md under
"Exceptions in redis-py's suite" are skipped and count as not passed. Any other failure fails the
run. The units json and bloom need SQUALL_JUDGE_MODULES.

Examples:
  py_suite.py --data /dev/shm
  py_suite.py --only resp2/commands,resp3/pubsub --at follower
"""

import argparse
import dataclasses

import downloads
import modules
import suite
import tool
from servers import Server, Setup
from tool import HERE, Process

PACKAGES = "pytest==9.2.0", "pytest-asyncio==1.5.0", "redis-entraid==1.2.2", "ujson==6.1.0"
# The other files test clusters, sentinels, other modules, TLS, newer servers, or the client alone.
FILES = """
    commands pubsub command_parser connection connection_pool credentials encoding function hash
    lock monitor multiprocessing pipeline retry scripting
"""
MARKERS = "not (onlycluster or redismod or ssl or replica or cp_integration or asyncio)"
# The files that need the modules, and the tests to take from each.
MODULE_FILES = {"json": "test_", "bloom": "test_bf_"}


class PySuite(suite.Suite):
    heading = "Exceptions in redis-py's suite"
    driver = HERE / "py_driver.py"

    def __init__(self, options: argparse.Namespace) -> None:
        super().__init__(options)
        self.python = downloads.python_with(f"redis=={downloads.REDIS_PY}", *PACKAGES)
        self.source = downloads.redis_py_source(self.python)
        if not modules.are_present():
            print(modules.SKIPPED)
        if options.divided:
            self.exceptions += suite.read_exceptions(
                options.exceptions, f"{self.heading} on a divided database"
            )

    def units(self) -> list[str]:
        files = *FILES.split(), *(MODULE_FILES if modules.are_present() else ())
        return [f"resp{protocol}/{file}" for file in files for protocol in (2, 3)]

    def judge_options(self, unit: str) -> tuple[str, ...]:
        return modules.load_options("redis") if unit.partition("/")[2] in MODULE_FILES else ()

    def setup_for(self, unit: str) -> Setup:
        if not (options := self.judge_options(unit)):
            return self.setup
        program = self.judge.program
        return dataclasses.replace(self.setup, redis_options=options, redis_program=program)

    def launch(self, unit: str, server: Server) -> Process:
        protocol, file = unit.removeprefix("resp").split("/")
        port = server.port()
        url = f"redis://127.0.0.1:{port}/0"
        choice = ("-k", MODULE_FILES[file]) if file in MODULE_FILES else ("-m", MARKERS)
        command = [
            *(self.python, "-m", "pytest", f"tests/test_{file}.py", *choice, "--tb=short"),
            *("-p", self.driver.stem, "-p", "no:cacheprovider", f"--basetemp={server.folder}/tmp"),
            *(f"--redis-url={url}", f"--redis-mod-url={url}", f"--protocol={protocol}"),
        ]
        env = {"PYTHONPATH": str(HERE), "SUITE_FOLDER": str(server.folder), "SUITE_PORT": str(port)}
        return Process(command, server.folder / "suite.log", self.source, env)


if __name__ == "__main__":
    tool.run(lambda: PySuite(suite.parser(__doc__).parse_args()).run())
