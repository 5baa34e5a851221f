"""How the programs in apps/ connect, and the check that the manual shows their own lines."""

# A program reads these variables, of which all but the first two may be empty:
#
#   MODE                          sentinel, cluster, or plain for one address
#   ADDRESSES                     HOST:PORT,...
#   REDIS_USER, REDIS_PASSWORD
#   TLS                           the system's CAs are replaced by the cluster's

import re
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from tool import HERE, ROOT, CheckError

APPS = HERE / "apps"
MANUAL = ROOT / "docs/connecting.md"
NODE_PACKAGES = "bullmq@6.9.0", "ioredis@6.2.0"
# What docs/connecting.md gives an application's user.
COMMANDS = "+@all -@dangerous +info +role +client|list"


@dataclass(frozen=True)
class Access:
    """What a client must present."""

    user: str = ""
    password: str = ""
    ca_file: Path | None = None

    def variables(self, mode: str, ports: Iterable[int]) -> dict[str, str]:
        variables = {
            "MODE": mode,
            "ADDRESSES": ",".join(f"127.0.0.1:{port}" for port in ports),
            "REDIS_USER": self.user,
            "REDIS_PASSWORD": self.password,
            "TLS": "yes" if self.ca_file else "",
        }
        if self.ca_file:
            variables |= dict.fromkeys(["SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS"], str(self.ca_file))
        return variables


def check_manual() -> None:
    """Fails unless each paragraph of the manual's examples is in a program, but for indentation."""

    def unindented(text: str) -> str:
        return "".join(f"{line.strip()}\n" for line in text.splitlines())

    suffixes = {"python": "py", "js": "js", "rust": "rs", "go": "go", "ruby": "rb"}
    suffixes |= {"haproxy": "cfg"}
    text = MANUAL.read_text()
    for language, example in re.findall(r"^```(\w+)\n(.*?)^```", text, re.DOTALL | re.MULTILINE):
        programs = [unindented(p.read_text()) for p in APPS.rglob(f"*.{suffixes.get(language)}")]
        for lines in example.split("\n\n") if language in suffixes else []:
            if not any(unindented(lines) in program for program in programs):
                raise CheckError(f"no program in {APPS} has these lines of {MANUAL}:\n{lines}")
    if COMMANDS not in text:
        raise CheckError(f"{MANUAL} gives its user other commands than {COMMANDS}")
