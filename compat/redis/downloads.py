"""Downloads third-party suites and packages, in pinned versions, to the user's cache."""

import fcntl
import getpass
import hashlib
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from tool import SetupError

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "squall" / "redis"
REDIS = "7.0.15"
REDIS_PY = "8.2.1"
DEBIAN_SUITE = "bookworm"


def digest(*parts: str) -> str:
    return hashlib.sha256("\0".join(parts).encode()).hexdigest()[:12]


def cached(name: str, fill: Callable[[Path], None]) -> Path:
    """Returns a folder of the cache, and fills it first unless an earlier call completed."""
    folder = CACHE / name
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / ".complete").exists():
            print(f"downloading to {folder}", file=sys.stderr)
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            fill(folder)
            (folder / ".complete").touch()
    return folder


def execute(folder: Path, *command: str | Path, **variables: str) -> None:
    env = {**os.environ, **variables}
    try:
        subprocess.run(command, cwd=folder, env=env, check=True, capture_output=True, text=True)
    except FileNotFoundError:
        raise SetupError(f"{command[0]} is not installed") from None
    except subprocess.CalledProcessError as error:
        raise SetupError(f"{command[0]} failed:\n{error.stdout}{error.stderr}") from None


def python_with(*packages: str) -> Path:
    """Returns the interpreter of a virtual environment that has these packages."""

    def fill(folder: Path) -> None:
        execute(folder, sys.executable, "-m", "venv", ".")
        execute(folder, folder / "bin/python", "-m", "pip", "install", *packages)

    return cached(f"python-{digest(sys.version, *packages)}", fill) / "bin/python"


def node_modules(*packages: str) -> Path:
    def fill(folder: Path) -> None:
        execute(folder, "npm", "install", "--prefix=.", "--ignore-scripts", "--no-audit", *packages)

    return cached(f"node-{digest(*packages)}", fill) / "node_modules"


def java_libraries(artifact: str) -> Path:
    """Returns a folder with the jars of GROUP:NAME:VERSION and of its dependencies."""

    def fill(folder: Path) -> None:
        form = "<groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version>"
        (folder / "pom.xml").write_text(
            f"<project><modelVersion>4.0.0</modelVersion>{form.format('squall', 'client', 1)}"
            f"<dependencies><dependency>{form.format(*artifact.split(':'))}</dependency>"
            "</dependencies></project>"
        )
        options = "--batch-mode", "-Dmaven.repo.local=repository", "-DoutputDirectory=jars"
        execute(folder, "mvn", *options, "dependency:copy-dependencies")

    return cached(f"java-{digest(artifact)}", fill) / "jars"


def conda_programs(package: str, version: str) -> Path:
    """Returns the folder with the programs of a package from conda-forge."""

    def fill(folder: Path) -> None:
        source = "--override-channels", "--channel=conda-forge", f"{package}={version}"
        execute(folder, "micromamba", "create", "--yes", "--prefix", folder / "env", *source)

    return cached(f"{package}-{version}", fill) / "env/bin"


def debian_mirror() -> str:
    if mirror := os.environ.get("DEBIAN_MIRROR"):
        return mirror
    apt = Path("/etc/apt")
    for path in *apt.glob("sources.list"), *apt.glob("sources.list.d/*"):
        if found := re.search(r"https?://\S+/debian/?(?!\S)", path.read_text()):
            return found[0]
    raise SetupError("set DEBIAN_MIRROR to the address of a Debian mirror")


def apt(folder: Path, kind: str, suite: str, *arguments: str) -> None:
    """Runs apt-get with package lists of its own, so that it needs no root."""
    (folder / "lists/partial").mkdir(parents=True)
    (folder / "sources.list").write_text(
        f"{kind} [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg]"
        f" {debian_mirror()} {suite} main\n"
    )
    command = (
        "apt-get",
        f"-oDir::Etc::sourcelist={folder}/sources.list",
        "-oDir::Etc::sourceparts=/dev/null",
        f"-oDir::State::Lists={folder}/lists",
        f"-oDir::Cache={folder}",
        f"-oAPT::Sandbox::User={getpass.getuser()}",
    )
    execute(folder, *command, "update")
    execute(folder, *command, *arguments)


def rust_program(package: Path) -> Path:
    """Builds a package outside the workspace, and returns the folder of its program."""

    def fill(folder: Path) -> None:
        shutil.copytree(package, folder, dirs_exist_ok=True)
        execute(folder, "cargo", "build", "--target-dir=target")

    files = sorted(path for path in package.rglob("*") if path.is_file())
    return cached(f"rust-{digest(*map(Path.read_text, files))}", fill) / "target/debug"


def go_program(source: Path, *packages: str) -> Path:
    """Builds a file with libraries from Debian unstable, the only suite with a current go-redis."""

    def fill_libraries(folder: Path) -> None:
        apt(folder, "deb", "sid", "download", *packages)
        for package in folder.glob("*.deb"):
            execute(folder, "dpkg", "--extract", package, ".")

    libraries = cached(f"go-{digest(*packages)}", fill_libraries) / "usr/share/gocode"

    def fill(folder: Path) -> None:
        # Only below GOPATH, and with a go.mod, does Go find a path that ends in a version.
        package = folder / "src/program"
        package.mkdir(parents=True)
        shutil.copy(source, package)
        (package / "go.mod").write_text("module program\n")
        execute(package, "go", "build", GO111MODULE="off", GOPATH=f"{folder}:{libraries}")

    return cached(f"go-{digest(source.read_text(), *packages)}", fill) / "src/program/program"


def redis_source() -> Path:
    """Unpacks Debian's source package with its patches, which add tests for Debian's fixes."""

    def fill(folder: Path) -> None:
        apt(folder, "deb-src", DEBIAN_SUITE, "source", "redis")
        if not (folder / f"redis-{REDIS}").exists():
            raise SetupError(f"Debian {DEBIAN_SUITE} does not have redis {REDIS}")

    return cached(f"redis-{REDIS}", fill) / f"redis-{REDIS}"


def redis_py_source(python: Path) -> Path:
    def fill(folder: Path) -> None:
        package = "--no-deps", "--no-binary=redis", f"redis=={REDIS_PY}"
        execute(folder, python, "-m", "pip", "download", *package)
        execute(folder, "tar", "xf", f"redis-{REDIS_PY}.tar.gz")

    return cached(f"redis-py-{REDIS_PY}", fill) / f"redis-{REDIS_PY}"
