"""Starts and measures programs, on threads or on fibers. For the scripts in this folder."""

import os
import re
import resource
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

HERE = Path(__file__).resolve().parent
PROGRAMS = HERE / "programs"
CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "squall/fiberize"
FIBERIZE = str(Path(os.environ.get("FIBERIZE", HERE / "../../bin/fiberize")).resolve())
# The words in front of a command.
MODES = {"threads": [], "fibers": [FIBERIZE]}
# The network is private, so the port is free.
PORT = 7000
URL = f"http://127.0.0.1:{PORT}/"

Command = Sequence[object]


@contextmanager
def isolated() -> Iterator[None]:
    """Restarts the script with a network that has only loopback, in a temporary directory."""
    if not Path(FIBERIZE).exists():
        sys.exit(f"{FIBERIZE} is missing: run make, or set FIBERIZE")
    if not os.environ.get("FIBERIZE_IS_ISOLATED"):
        os.environ["FIBERIZE_IS_ISOLATED"] = "1"
        flags = "-n" if os.getuid() == 0 else "-rn"
        os.execvp("unshare", ["unshare", flags, sys.executable, *sys.argv])
    run(["ip", "link", "set", "lo", "up"])
    Path("/proc/sys/net/core/somaxconn").write_text("16384")
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    # A background job ignores these, and test suites need them.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGQUIT, signal.SIG_DFL)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        yield


@contextmanager
def started(
    command: Command, log: str, cwd: Path | None = None
) -> Iterator[subprocess.Popen[bytes]]:
    """Starts a process group, and kills what is left of it afterwards."""
    with Path(log).open("w") as output:
        process = subprocess.Popen(
            [str(word) for word in command],
            cwd=cwd,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def run(command: Command, cwd: Path | None = None, seconds: float = 600) -> str:
    """Returns the output, and a last line with the exit code: None after the timeout."""
    with tempfile.NamedTemporaryFile() as log, started(command, log.name, cwd) as process:
        with suppress(subprocess.TimeoutExpired):
            process.wait(seconds)
        return f"{log.read().decode(errors='replace')}\nexit {process.returncode}"


@contextmanager
def serving(command: Command) -> Iterator[subprocess.Popen[bytes]]:
    """Starts a server, waits until it accepts connections, and ends it with SIGTERM."""
    with started(command, "server.log") as process:
        deadline = time.monotonic() + 120
        while True:
            with suppress(OSError), socket.create_connection(("127.0.0.1", PORT)):
                break
            if process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"{command} does not serve:\n{Path('server.log').read_text()}")
            time.sleep(0.1)
        yield process
        process.terminate()
        with suppress(subprocess.TimeoutExpired):
            process.wait(60)


def compiled(name: str, *libraries: str) -> str:
    source = PROGRAMS / f"{name}.c"
    subprocess.run(["cc", "-O2", "-pthread", source, *libraries, "-o", name], check=True)
    return f"./{name}"


def status(path: Path, key: str) -> int:
    """Adds up the matching lines of a status file in /proc."""
    with suppress(FileNotFoundError, ProcessLookupError):
        return sum(map(int, re.findall(rf"(?:{key}):\s+(\d+)", (path / "status").read_text())))
    return 0


def mariadb() -> Command:
    """Creates a database with sysbench's table, and returns the command of its server."""
    data = Path("mariadb").resolve()
    options = ["--no-defaults", f"--datadir={data}", "--user=root", "--innodb-log-file-size=16M"]
    server = ["mariadbd", *options, f"--port={PORT}", f"--socket={data}/socket"]
    server += ["--skip-grant-tables", "--max-connections=11000", "--max-prepared-stmt-count=99999"]
    if not data.exists():
        run(["mariadb-install-db", *options])
        with serving(server):
            run([*sysbench("oltp_point_select"), "prepare"])
    return server


def sysbench(test: str) -> Command:
    return ["sysbench", test, "--mysql-host=127.0.0.1", f"--mysql-port={PORT}", "--mysql-db=test"]
