"""A pytest plugin that confines redis-py's suite to one server and writes suite.py's events."""

import os
import re
import sys
from pathlib import Path
from typing import Any

import pytest

FOLDER = Path(os.environ["SUITE_FOLDER"])
ADDRESS = "127.0.0.1", int(os.environ["SUITE_PORT"])


class Driver:
    def __init__(self, protocol: str) -> None:
        self.protocol = protocol
        self.events = (FOLDER / "events").open("a", buffering=1)
        self.current = ""
        self.reports: list[pytest.TestReport] = []
        self.connected = self.strayed = False

    def name(self, node_id: str) -> str:
        return f"{node_id.removeprefix('tests/')} (#resp{self.protocol})"

    def report(self, event: str, text: str = "") -> None:
        self.events.write(f"{event}\t{self.current}\t{' '.join(text.split())}\n")

    def audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Skips a test before it resolves or contacts another address, or starts a program."""
        if event == "socket.connect" and arguments[1] == ADDRESS:
            self.connected = True
        elif (
            event in ("socket.connect", "socket.sendto", "socket.gethostbyname", "subprocess.Popen")
            or (event == "socket.getaddrinfo" and arguments[0] != ADDRESS[0])
        ):  # fmt: skip
            self.strayed = True
            pytest.skip("needs more than the server under test", allow_module_level=True)

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        skip = set((FOLDER / "skip").read_text().split("\n"))
        items[:] = [item for item in items if self.name(item.nodeid) not in skip]

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        self.current, self.reports = self.name(nodeid), []
        self.connected = self.strayed = False
        self.report("testing")

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self.reports.append(report)

    def pytest_runtest_logfinish(self) -> None:
        if problems := [report.longreprtext for report in self.reports if not report.passed]:
            lines = re.findall(r"^(?:E |tests/\S+:\d+:).*", problems[0], re.MULTILINE)
            self.report("err", " ".join(lines) or problems[0])
        elif self.strayed or not self.connected:
            self.report("err", "the test uses another server, or none")
        else:
            self.report("ok")

    def pytest_sessionfinish(self, exitstatus: int) -> None:
        codes = pytest.ExitCode
        if exitstatus in (codes.OK, codes.TESTS_FAILED, codes.NO_TESTS_COLLECTED):
            self.report("done")


def pytest_configure(config: pytest.Config) -> None:
    driver = Driver(config.getoption("--protocol"))
    config.pluginmanager.register(driver)
    sys.addaudithook(driver.audit)
