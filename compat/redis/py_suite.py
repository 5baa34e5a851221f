#!/usr/bin/env python3
"""Runs redis-py's own synchronous tests against Squall, with RESP2 and RESP3.

The baseline is every test that connects to the given server, to no other address, and passes on
redis-server; the first run measures and caches it. Tests listed in exceptions.md under
"Exceptions in redis-py's suite" are skipped and count as not passed. Any other failure fails the
run.

Examples:
  py_suite.py --data /dev/shm
  py_suite.py --only resp2/commands,resp3/pubsub --at follower
"""

import argparse

import downloads
import suite
import tool
from servers import Server
from tool import HERE, Process

PACKAGES = "pytest==9.2.0", "pytest-asyncio==1.5.0", "redis-entraid==1.2.2"
# The other files test clusters, sentinels, modules, TLS, newer servers, or the client alone.
FILES = """
    commands pubsub command_parser connection connection_pool credentials encoding function hash
    lock monitor multiprocessing pipeline retry scripting
"""
MARKERS = "not (onlycluster or redismod or ssl or replica or cp_integration or asyncio)"


class PySuite(suite.Suite):
    heading = "Exceptions in redis-py's suite"
    driver = HERE / "py_driver.py"

    def __init__(self, options: argparse.Namespace) -> None:
        super().__init__(options)
        self.python = downloads.python_with(f"redis=={downloads.REDIS_PY}", *PACKAGES)
        self.source = downloads.redis_py_source(self.python)
        if options.divided:
            self.exceptions += suite.read_exceptions(
                options.exceptions, f"{self.heading} on a divided database"
            )

    def units(self) -> list[str]:
        return [f"resp{protocol}/{file}" for file in FILES.split() for protocol in (2, 3)]

    def launch(self, unit: str, server: Server) -> Process:
        protocol, file = unit.removeprefix("resp").split("/")
        port = server.port()
        url = f"redis://127.0.0.1:{port}/0"
        command = [
            *(self.python, "-m", "pytest", f"tests/test_{file}.py", "-m", MARKERS, "--tb=short"),
            *("-p", self.driver.stem, "-p", "no:cacheprovider", f"--basetemp={server.folder}/tmp"),
            *(f"--redis-url={url}", f"--redis-mod-url={url}", f"--protocol={protocol}"),
        ]
        env = {"PYTHONPATH": str(HERE), "SUITE_FOLDER": str(server.folder), "SUITE_PORT": str(port)}
        return Process(command, server.folder / "suite.log", self.source, env)


if __name__ == "__main__":
    tool.run(lambda: PySuite(suite.parser(__doc__).parse_args()).run())
