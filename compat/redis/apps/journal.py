"""Reads the variables of clients.py, and records jobs in the files of applications.py."""

import itertools
import os
import time
import traceback
from collections.abc import Callable
from pathlib import Path

MODE = os.environ["MODE"]
PAIRS = [address.split(":") for address in os.environ["ADDRESSES"].split(",")]
ADDRESSES = [(host, int(port)) for host, port in PAIRS]
USER, PASSWORD = os.environ["REDIS_USER"], os.environ["REDIS_PASSWORD"]
LOGIN: dict[str, object] = {"username": USER or None, "password": PASSWORD or None}
if os.environ["TLS"]:
    LOGIN["ssl"] = True
DATABASE = os.environ.get("DATABASE", "0")
URL = f"redis://{USER}:{PASSWORD}@{ADDRESSES[0][0]}:{ADDRESSES[0][1]}/{DATABASE}"


def record(file: str, job: int) -> None:
    with Path(file).open("a") as journal:
        journal.write(f"{job}\n")


def perform(job: int) -> None:
    time.sleep(0.02)
    record("ran", job)


def produce(enqueue: Callable[[int], object]) -> None:
    for job in itertools.count():
        if Path("stop").exists():
            return
        try:
            enqueue(job)
            record("acknowledged", job)
        except Exception:
            traceback.print_exc()
            record("errors", job)
        time.sleep(0.01 if Path("ran").exists() else 0.5)
