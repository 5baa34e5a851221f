#!/usr/bin/env python3
"""Installs the two S3 servers that the tests of backups start, from conda-forge.

It prints their folders in the form of PATH:
  PATH=$(compat/redis/s3_servers.py):$PATH
"""

import downloads
import tool

VERSIONS = {"seaweedfs": "4.18", "rclone": "1.73"}


def main() -> bool:
    tool.parser(__doc__).parse_args()
    print(":".join(str(downloads.conda_programs(*package)) for package in VERSIONS.items()))
    return True


if __name__ == "__main__":
    tool.run(main)
