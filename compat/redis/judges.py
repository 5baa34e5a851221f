#!/usr/bin/env python3
"""Finds the servers whose replies count as correct, or installs them from conda-forge.

As a program, it prints their folders in the form of PATH:
  PATH=$(compat/redis/judges.py):$PATH
"""

import argparse
import re
import shutil
import subprocess
from pathlib import Path
from typing import NamedTuple

import downloads
import tool
from tool import SetupError

# Each minor release adds commands and changes some replies, so these must match.
VERSIONS = {"redis": "8.8", "valkey": "9.1"}


class Judge(NamedTuple):
    name: str
    version: str
    program: Path

    def __str__(self) -> str:
        return f"{self.name}-server {self.version}"


def identify(program: str | Path) -> Judge | None:
    """Asks the program, because Valkey also installs itself as `redis-server`."""
    if not (path := shutil.which(program)):
        return None
    output = subprocess.run([path, "--version"], capture_output=True, text=True, check=False).stdout
    found = re.match(r"(Redis|Valkey) server v=(\S+)", output)
    return Judge(found[1].lower(), found[2], Path(path).absolute()) if found else None


def find(choice: str) -> Judge:
    """Takes a key of `VERSIONS`, or a program of any version."""
    if choice not in VERSIONS:
        if judge := identify(choice):
            return judge
        raise SetupError(f"{choice} is not redis, valkey, or the program of either server")
    program, version = f"{choice}-server", VERSIONS[choice]
    judge = identify(program)
    if judge and judge.name == choice and judge.version.startswith(f"{version}."):
        return judge
    try:
        return find(str(downloads.conda_programs(program, version) / program))
    except SetupError as error:
        advice = "put it into the PATH, or install micromamba, which gets it from conda-forge"
        raise SetupError(f"{program} {version} is missing: {advice} ({error})") from None


def add_option(parser: argparse.ArgumentParser) -> None:
    names = ", ".join(f"{name} ({version})" for name, version in VERSIONS.items())
    text = f"{names}, or a server's program; repeatable (default: both)"
    parser.add_argument("--judge", action="append", metavar="NAME", help=text)


def from_options(options: argparse.Namespace) -> list[Judge]:
    return [find(choice) for choice in options.judge or VERSIONS]


def main() -> bool:
    tool.parser(__doc__).parse_args()
    print(":".join(str(find(name).program.parent) for name in VERSIONS))
    return True


if __name__ == "__main__":
    tool.run(main)
