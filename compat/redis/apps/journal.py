"""Records jobs in files outside the store. applications.py describes the files."""

import itertools
import os
import time
import traceback
from collections.abc import Callable
from pathlib import Path

URL = os.environ["REDIS_URL"]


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
