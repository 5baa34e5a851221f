"""Describes the public API of a workspace's crates, from rustdoc's JSON.

Rustdoc's file for a crate only names what the crate re-exports from another. `link` copies those
items in, so an item that moves between Squall's crates is compared like any other.
"""

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

# A value in rustdoc's format: https://doc.rust-lang.org/nightly/nightly-rustc/rustdoc_json_types/
Json = Any

# The keys whose values are ids of items, or lists of them.
ID_KEYS = {"id", "items", "impls", "implementations", "fields", "variants", "tuple", "parent"}


def publishable_packages(tree: Path) -> dict[str, Json]:
    """Returns Cargo's metadata of each publishable library, by the name of its crate."""
    command = ["cargo", "metadata", "--no-deps", "--format-version=1"]
    metadata = json.loads(subprocess.check_output(command, cwd=tree))
    return {
        target["name"]: package
        for package in metadata["packages"]
        for target in package["targets"]
        if package["publish"] != [] and {"lib", "rlib"} & set(target["kind"])
    }


def environment() -> dict[str, str]:
    flags = "-Zunstable-options --output-format=json --document-private-items"
    return os.environ | {
        # JSON output is unstable. cargo-semver-checks enables it in the same way.
        "RUSTC_BOOTSTRAP": "1",
        "RUSTDOCFLAGS": f"{flags} --document-hidden-items --cap-lints=allow",
    }


def generate(tree: Path, target_dir: Path) -> dict[str, Json]:
    """Runs rustdoc with all features, and returns its output by crate."""
    packages = publishable_packages(tree)
    command = ["cargo", "doc", "--quiet", "--lib", "--no-deps", "--all-features"]
    command.append(f"--target-dir={target_dir}")
    command += [f"--package={package['name']}" for package in packages.values()]
    subprocess.run(command, cwd=tree, env=environment(), check=True)
    files = {crate: target_dir / "doc" / f"{crate}.json" for crate in packages}
    return {crate: json.loads(file.read_bytes()) for crate, file in files.items()}


def renumbered(value: Json, ids: dict[int, int], is_id: bool = False) -> Json:
    """Copies a value, and translates the ids in it. An id without an item becomes 0."""
    if isinstance(value, dict):
        return {key: renumbered(inner, ids, key in ID_KEYS) for key, inner in value.items()}
    if isinstance(value, list):
        return [renumbered(inner, ids, is_id) for inner in value]
    return ids.get(value, 0) if is_id and isinstance(value, int) else value


def is_blanket_impl(item: Json) -> bool:
    """These follow from other impls, and are most of a file."""
    return item["inner"].get("impl", {}).get("blanket_impl") is not None


def link(crates: dict[str, Json]) -> Json:
    """Joins the crates into one, which has a module for each."""
    ids_by_identity: dict[object, int] = {"missing": 0, "root": 1}
    crate_ids = dict.fromkeys(crates, 0)
    index: dict[str, Json] = {}
    paths: dict[str, Json] = {}
    modules = []
    for name, crate in crates.items():
        ids = {}
        for old_id in sorted(crate["index"].keys() | crate["paths"].keys()):
            # Other crates know an item by the path of its definition.
            summary = crate["paths"].get(old_id)
            identity = (summary["kind"], *summary["path"]) if summary else (name, old_id)
            new_id = ids[int(old_id)] = ids_by_identity.setdefault(identity, len(ids_by_identity))
            if summary:
                crate_id = crate_ids.setdefault(summary["path"][0], len(crate_ids))
                paths[str(new_id)] = summary | {"crate_id": crate_id}
        for old_id, item in crate["index"].items():
            key = str(ids[int(old_id)])
            is_definition = item["crate_id"] == 0
            if (is_definition or key not in index) and not is_blanket_impl(item):
                index[key] = renumbered(item | {"links": {}, "docs": None}, ids)
        modules.append(index[str(ids[crate["root"]])])
        modules[-1]["inner"]["module"]["is_crate"] = False

    for item in index.values():
        for inner in item["inner"].values():
            if isinstance(inner, dict) and "impls" in inner:
                inner["impls"] = [impl for impl in inner["impls"] if str(impl) in index]
    root = {"is_crate": True, "is_stripped": False, "items": [module["id"] for module in modules]}
    index["1"] = modules[0] | {"id": 1, "name": "workspace", "attrs": [], "inner": {"module": root}}
    paths["1"] = {"crate_id": 0, "path": ["workspace"], "kind": "module"}
    external_crates = {
        str(crate_id): {"name": name, "html_root_url": None, "path": ""}
        for name, crate_id in crate_ids.items()
        if crate_id != 0
    }
    linked = {"root": 1, "index": index, "paths": paths, "external_crates": external_crates}
    return crates["squall"] | linked


def is_visible(item: Json) -> bool:
    """A deprecated item may be hidden from the docs, and must still work."""
    is_hidden = {"other": "#[doc(hidden)]"} in item["attrs"] and item["deprecation"] is None
    return item["visibility"] in ("public", "default") and not is_hidden


class Api:
    """The items that a program can name and that the docs show."""

    def __init__(self, linked: Json) -> None:
        self.linked = linked
        self.items: dict[str, Json] = {}
        self.importable_paths: set[str] = set()
        self.paths_by_id: dict[int, set[str]] = {}
        for module in self.visible(self.item(linked["root"])["inner"]["module"]["items"]):
            self.add(module["name"], module)

    def item(self, item_id: int | None) -> Json:
        return self.linked["index"].get(str(item_id))

    def visible(self, ids: list[int | None]) -> Iterator[Json]:
        return filter(is_visible, filter(None, map(self.item, ids)))

    def add(self, path: str, item: Json) -> None:
        """Adds an item under this path, and its members."""
        # A function and a module, or a field and a method, may have the same path.
        self.items.setdefault(f"{kind_of(item)} {path}", item)
        self.paths_by_id.setdefault(item["id"], set()).add(path)
        for name, member in self.members(item):
            self.add(f"{path}::{name}", member)
            if kind_of(item) == "module" or kind_of(member) == "variant":
                self.importable_paths.add(f"{path}::{name}")

    def members(self, item: Json) -> Iterator[tuple[str, Json]]:
        """Lists a module's items, a type's fields, variants and methods, or a trait's items."""
        inner = item["inner"][kind_of(item)]
        if kind_of(item) not in ("module", "struct", "enum", "variant", "trait"):
            return
        ids = [*inner.get("items", []), *inner.get("variants", []), *field_ids(item)]
        for impl in self.visible(inner.get("impls", [])):
            if impl["inner"]["impl"]["trait"] is None:
                ids += impl["inner"]["impl"]["items"]
        for member in filter(None, map(self.item, ids)):
            if kind_of(member) == "use" and member["visibility"] == "public":
                yield from self.re_exported(member)
            elif is_visible(member):
                yield member["name"], member

    def re_exported(self, use_item: Json) -> Iterator[tuple[str, Json]]:
        """Lists what a `pub use` names. A hidden one counts only for deprecated items."""
        use = use_item["inner"]["use"]
        target = self.item(use["id"])
        if target is None:
            return
        for name, item in self.members(target) if use["is_glob"] else [(use["name"], target)]:
            if is_visible(item) and (is_visible(use_item) or item["deprecation"]):
                yield name, item


def kind_of(item: Json) -> str:
    return str(next(iter(item["inner"])))


def field_ids(item: Json) -> list[int | None]:
    """Returns the fields of a struct or variant; `None` for one that rustdoc left out."""
    shape = item["inner"][kind_of(item)].get("kind")
    if not isinstance(shape, dict):
        return []
    (fields,) = shape.values()
    return list(fields["fields"] if isinstance(fields, dict) else fields)
