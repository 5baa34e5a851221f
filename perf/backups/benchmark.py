#!/usr/bin/env python3
"""The released name of `squall-bench backups_bench`, with the same options."""

import argparse
import os
import sys
from pathlib import Path

BIN = Path(__file__).resolve().parents[2] / "bin"

parser = argparse.ArgumentParser(add_help=False)
parser.add_argument("--programs", type=Path, default=BIN, metavar="DIR")
# --programs may name an older build, whose squall-bench lacks the command.
for folder in [BIN, parser.parse_known_args()[0].programs]:
    if (program := folder / "squall-bench").is_file():
        os.execv(program, [program, "backups_bench", *sys.argv[1:]])
parser.error(f"{folder} lacks squall-bench; run `make`")
