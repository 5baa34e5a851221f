#!/usr/bin/env python3
"""Measures servers on threads and on fibers in turns, and prints the table of perf/fiberize.md."""

import argparse
import os
import re
import sys
import time
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import NamedTuple

import common
from common import CACHE, MODES, PORT, PROGRAMS, Command, status

KERNEL_STACK_KIB = 16


class Figures(NamedTuple):
    requests_per_second: float
    requests_per_cpu_second: float
    p99_ms: float
    memory_mib: float
    switches_per_request: float
    kernel_threads: float


def nginx() -> Command:
    Path("index.html").write_text("ok")
    folders = "".join(
        f"{use}_temp_path .;" for use in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    )
    Path("nginx.conf").write_text(f"""
        daemon off; master_process off; user root; pid pid;
        events {{ worker_connections 16000; multi_accept on; }}
        http {{
            {folders} access_log off; aio threads; keepalive_requests 1000000;
            open_file_cache max=8;
            server {{ listen {PORT} backlog=16384; root .; }}
        }}""")
    return [CACHE / "nginx/usr/sbin/nginx", "-p", Path.cwd(), "-c", "nginx.conf", "-e", "stderr"]


SERVERS: dict[str, Callable[[], Command]] = {
    "c": lambda: [common.compiled("server"), PORT],
    "python": lambda: [sys.executable, PROGRAMS / "server.py", PORT],
    "mariadb": common.mariadb,
    "nginx": nginx,
}


def load(server: str, connections: int, seconds: int) -> Command:
    if server != "mariadb":
        return [common.compiled("load"), PORT, connections, seconds]
    options = [f"--threads={connections}", f"--time={seconds}"]
    return [
        "stdbuf",
        "-oL",
        *common.sysbench("oltp_point_select"),
        *options,
        "--percentile=99",
        "run",
    ]


def cpu_seconds(process: Path) -> float:
    fields = (process / "stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure(server: Command, client: Command) -> Figures:
    """Measures from when all connections are open until the client prints its result."""
    log = Path("client.log")
    with common.serving(server) as running, common.started(client, log.name) as generator:
        process, deadline = Path(f"/proc/{running.pid}"), time.monotonic() + 300

        def has_printed(text: str) -> bool:
            time.sleep(0.02)
            is_over = generator.poll() is not None or time.monotonic() > deadline
            output = log.read_text()
            if is_over and text not in output:
                raise RuntimeError(f"{client} has failed:\n{output[-2000:]}")
            return text in output

        while not has_printed("Threads started!"):
            pass
        cpu, memory_kib, threads = cpu_seconds(process), 0, 0
        while not has_printed("99th percentile"):
            threads = max(threads, status(process, "Threads"))
            memory_kib = max(memory_kib, status(process, "VmRSS|VmPTE"))
        cpu = cpu_seconds(process) - cpu
        running.kill()
        usage = os.wait4(running.pid, 0)[2]
    pattern = r"queries: +(\d+) +\(([\d.]+).*percentile: +([\d.]+)"
    requests, rate, p99_ms = map(float, re.findall(pattern, log.read_text(), re.S)[0])
    memory_mib = (memory_kib + threads * KERNEL_STACK_KIB) / 1024
    switches = usage.ru_nvcsw + usage.ru_nivcsw
    return Figures(rate, requests / cpu, p99_ms, memory_mib, switches / requests, threads)


def medians(rounds: tuple[Figures, ...]) -> list[str]:
    values = map(median, zip(*rounds, strict=True))
    return [f"{value:,.0f}" if value >= 10 else f"{value:.2g}" for value in values]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--servers", nargs="+", choices=SERVERS, default=list(SERVERS))
    parser.add_argument("--connections", nargs="+", type=int, default=[100, 1000, 10000])
    parser.add_argument("--seconds", type=int, default=10)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with common.isolated():
        titles = [field.replace("_", " ") for field in Figures._fields]
        print(f"| server | connections | {' | '.join(titles)} |\n{'|---' * 8}|")
        for name in options.servers:
            server = SERVERS[name]()
            for connections in options.connections:
                client = load(name, connections, options.seconds)
                rounds = [
                    [measure([*prefix, *server], client) for prefix in MODES.values()]
                    for _ in range(options.rounds)
                ]
                threads, fibers = map(medians, zip(*rounds, strict=True))
                cells = map(" / ".join, zip(threads, fibers, strict=True))
                print(f"| {name} | {connections:,} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
