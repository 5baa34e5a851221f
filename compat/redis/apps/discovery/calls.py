"""Runs the calls that arrive at standard input. programs.py describes the lines."""

import json
import os
import sys
from collections.abc import Callable, Mapping

MODE = os.environ["MODE"]
PAIRS = [address.split(":") for address in os.environ["ADDRESSES"].split(",")]
ADDRESSES = [(host, int(port)) for host, port in PAIRS]
TIMEOUT_SECONDS = 2
Calls = Mapping[str, Callable[..., object]]


def plain(value: object) -> object:
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list | tuple | set):
        return list(map(plain, value))
    return value.decode("latin-1") if isinstance(value, bytes) else value


def serve(calls: Calls) -> None:
    for line in sys.stdin:
        number, name, *arguments = line[:-1].replace("\\n", "\n").split("\t")
        try:
            reply = {"value": plain(calls[name](*arguments))} if name in calls else {}
        except Exception as error:
            reply = {"error": f"{type(error).__name__}: {error}"}
        print(f"reply {number} {json.dumps(reply)}", flush=True)
