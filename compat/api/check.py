#!/usr/bin/env python3
"""Checks that programs written against the releases still compile with the working tree.

1. cargo-semver-checks compares the API of every publishable crate, re-exports included.
2. Fields, constants and functions must have the same types, and features must still exist.
3. A new enum or struct of a crate for users must be able to grow.
4. program.rs, and a `use` of every released path, must compile.

The first run installs cargo-semver-checks below target/api, unless it is in PATH.
Exit codes: 0 compatible, 1 not compatible, 2 cannot run here, 130 interrupted.
"""

import argparse
import json
import shutil
import subprocess
import sys
from pathlib import Path

import rules
import rustdoc
from rustdoc import Api

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
WORK = ROOT / "target" / "api"
CURRENT = WORK / "current"

# The oldest first.
RELEASES = ["52d8693", "9930d50"]
# It must know the JSON format of the toolchain's rustdoc.
SEMVER_CHECKS_VERSION = "0.51.0"
# docs/crates.md calls these internal.
INTERNAL_CRATES = {
    "squall_archive",
    "squall_balancer",
    "squall_fiberize_hooks",
    "squall_health",
    "squall_kvserver_core",
    "squall_kvserver_frontend",
}


def step(text: str) -> None:
    print(f"== {text}", flush=True)


def semver_checks_program() -> str:
    installed = WORK / "bin" / "cargo-semver-checks"
    if found := shutil.which(installed.name) or shutil.which(installed):
        return str(found)
    step("installing cargo-semver-checks, which takes several minutes")
    # Optimizing it would take longer than it runs.
    command = ["cargo", "install", "--quiet", "--locked", "--debug", f"--root={WORK}"]
    subprocess.run([*command, f"cargo-semver-checks@{SEMVER_CHECKS_VERSION}"], check=True)
    return str(installed)


def extract(commit: str, folder: Path) -> None:
    """Writes the files of a commit, unless an earlier run has."""
    if folder.exists():
        return
    archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    partial = folder.with_suffix(".part")
    partial.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x", "-C", partial], input=archive, check=True)
    partial.rename(folder)


def describe(tree: Path, work: Path) -> Api:
    """Returns a tree's API, and writes it to `api.json` for cargo-semver-checks."""
    linked = rustdoc.link(rustdoc.generate(tree, work / "target"))
    (work / "api.json").write_text(json.dumps(linked))
    return Api(linked)


def passes_semver_checks(program: str, old_work: Path, new_work: Path) -> bool:
    command = [program, "semver-checks", "--release-type=minor"]
    command.append(f"--baseline-rustdoc={old_work / 'api.json'}")
    command.append(f"--current-rustdoc={new_work / 'api.json'}")
    return subprocess.run(command, check=False).returncode == 0


def program_compiles(release: Api, crates: list[str], tree: Path, work: Path) -> bool:
    """Compiles program.rs with the release's paths, against these crates of a tree."""
    project = work / "program"
    (project / "src").mkdir(parents=True, exist_ok=True)
    manifest = ["[package]", 'name = "program"', 'edition = "2024"', "[workspace]"]
    manifest += ["[dependencies]", 'bytes = "1"']
    for crate, package in rustdoc.publishable_packages(tree).items():
        if crate in crates:
            folder = json.dumps(str(Path(package["manifest_path"]).parent))
            features = json.dumps(list(package["features"]))
            manifest.append(f"{package['name']} = {{ path = {folder}, features = {features} }}")
    (project / "Cargo.toml").write_text("\n".join(manifest) + "\n")
    shutil.copy(tree / "Cargo.lock", project)
    shutil.copy(HERE / "program.rs", project / "src" / "main.rs")
    uses = (f"use {path} as _;\n" for path in sorted(release.importable_paths))
    (project / "src" / "paths.rs").write_text("".join(uses))
    # The same settings as for the docs, so that the dependencies are not checked again.
    command = ["cargo", "check", "--quiet", f"--target-dir={work / 'target'}"]
    environment = rustdoc.environment()
    return subprocess.run(command, cwd=project, env=environment, check=False).returncode == 0


def check(release: str, new: Api, semver_checks: str) -> bool:
    command = ["git", "rev-parse", "--verify", "--short=7", f"{release}^{{commit}}"]
    commit = subprocess.check_output(command, cwd=ROOT, text=True).strip()
    old_work = WORK / commit
    old_tree = old_work / "source"

    step(f"reading the API of {commit}")
    extract(commit, old_tree)
    old = describe(old_tree, old_work)

    step(f"cargo-semver-checks, for {len(old.items)} paths")
    passed = passes_semver_checks(semver_checks, old_work, CURRENT)

    step("types and features")
    old_packages = rustdoc.publishable_packages(old_tree)
    new_packages = rustdoc.publishable_packages(ROOT)
    problems = [
        *rules.changed_types(old, new),
        *rules.missing_features(old_packages, new_packages),
    ]
    # A type that any release has can no longer be marked, so only the last one tells what is new.
    if commit not in RELEASES[:-1]:
        problems += rules.rigid_types(old, new, new_packages.keys() - INTERNAL_CRATES)
    for problem in problems:
        print(problem)

    # The program is valid only if the release accepts it.
    for name, tree, work in [(commit, old_tree, old_work), ("the working tree", ROOT, CURRENT)]:
        step(f"compiling program.rs against {name}")
        passed &= program_compiles(old, list(old_packages), tree, work)
    return passed and not problems


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    text = f"commits; default {' '.join(RELEASES)}"
    parser.add_argument("releases", nargs="*", default=RELEASES, metavar="RELEASE", help=text)
    releases = parser.parse_args().releases
    try:
        semver_checks = semver_checks_program()
        step("reading the API of the working tree")
        new = describe(ROOT, CURRENT)
        results = {release: check(release, new, semver_checks) for release in releases}
    except (subprocess.CalledProcessError, OSError) as error:
        print(f"api-check: {error}", file=sys.stderr)
        needed = " and ".join(releases)
        print(f"It needs a tree that builds, and {needed} in git's history.", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130
    for release, is_compatible in results.items():
        print(f"{'compatible' if is_compatible else 'NOT compatible'} with {release}")
    return 0 if all(results.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
