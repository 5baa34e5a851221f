"""What every tool needs: a command line, exit codes, and child processes that end with it."""

import argparse
import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import NoReturn, Self

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
EPILOG = """\
kvserver is taken from $SQUALL_BIN (default: bin/ of the repository).
Exit codes: 0 passed, 1 failed, 2 cannot run here, 130 interrupted."""


class SetupError(Exception):
    """The tool cannot run: a program, a download or an option is at fault."""


class CheckError(Exception):
    """The server under test failed in a way that ends the current check."""


class Process:
    """A child in its own process group, so that `kill` also ends the child's children."""

    def __init__(
        self,
        command: Sequence[object],
        log: Path,
        cwd: Path | None = None,
        env: Mapping[str, str] | None = None,
    ) -> None:
        self.log = log
        with _lock, log.open("ab") as output:
            check_interrupt()
            try:
                self.child = subprocess.Popen(
                    [str(word) for word in command],
                    stdin=subprocess.PIPE,
                    stdout=output,
                    stderr=output,
                    cwd=cwd or log.parent,
                    env={**os.environ, **(env or {})},
                    start_new_session=True,
                )
            except FileNotFoundError:
                raise SetupError(f"{command[0]} is not installed") from None
            _running.add(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def is_alive(self) -> bool:
        return self.child.poll() is None

    def signal_group(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.child.pid, signal.SIGKILL)

    def kill(self) -> None:
        if self in _running:
            self.signal_group()
            _running.discard(self)
            self.child.communicate()

    def tail(self, lines: int = 25) -> str:
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-lines:])


_running: set[Process] = set()
_lock = threading.RLock()
_interrupted = threading.Event()


def _interrupt(*_: object) -> NoReturn:
    with _lock:
        _interrupted.set()
        for process in list(_running):
            process.signal_group()
    raise KeyboardInterrupt


def check_interrupt() -> None:
    """Passes Ctrl-C on to the calling thread; Python raises it only in the main thread."""
    if _interrupted.is_set():
        raise KeyboardInterrupt


def eventually(condition: Callable[[], object], seconds: float, pause: float = 0.02) -> bool:
    """Polls until the condition holds. Returns false after the time limit."""
    deadline = time.monotonic() + seconds
    while not condition():
        check_interrupt()
        if time.monotonic() > deadline:
            return False
        time.sleep(pause)
    return True


def parser(description: str | None) -> argparse.ArgumentParser:
    return argparse.ArgumentParser(
        description=description, epilog=EPILOG, formatter_class=argparse.RawDescriptionHelpFormatter
    )


def select(wanted: str | None, known: Sequence[str]) -> list[str]:
    """Checks a comma-separated choice. No choice selects everything."""
    names = wanted.split(",") if wanted else list(known)
    if unknown := [name for name in names if name not in known]:
        raise SetupError(f"unknown: {', '.join(unknown)}; choose from {', '.join(known)}")
    return names


def run(main: Callable[[], bool]) -> NoReturn:
    """Runs a tool and exits with the code that `EPILOG` documents."""
    for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, _interrupt)
    try:
        sys.exit(0 if main() else 1)
    except KeyboardInterrupt:
        sys.exit(130)
    except SetupError as error:
        print(f"cannot run: {error}", file=sys.stderr)
        sys.exit(2)
    except (CheckError, ConnectionError, TimeoutError) as error:
        sys.exit(f"failed: {error}")
    finally:
        for process in list(_running):
            process.kill()
