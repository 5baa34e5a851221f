"""The rules that cargo-semver-checks lacks: types and features stay, and new types can grow."""

from collections.abc import Iterator

from rustdoc import Api, Json, field_ids, kind_of

# These accept all that a release has accepted, and more. fiber/tests/runtime/entry.rs checks that.
GENERALIZED = {"squall::main", "squall::test"}


def declared_type(item: Json) -> Json:
    """Returns the type of a field or constant, or a function's argument and result types."""
    inner = item["inner"][kind_of(item)]
    match kind_of(item):
        case "function":
            return [
                [argument for _name, argument in inner["sig"]["inputs"]],
                inner["sig"]["output"],
            ]
        case "struct_field":
            return inner
        case "constant" | "assoc_const" | "static":
            return inner["type"]
    return None


class TypeComparison:
    """Compares types of two versions, in which a definition may have moved or been renamed."""

    def __init__(self, old: Api, new: Api) -> None:
        self.old = old
        self.new = new

    def is_same(self, old: Json, new: Json) -> bool:
        old = without_alias(self.old, old)
        new = without_alias(self.new, new)
        if isinstance(old, list) and isinstance(new, list):
            return len(old) == len(new) and all(map(self.is_same, old, new))
        if not (isinstance(old, dict) and isinstance(new, dict)):
            return bool(old == new)
        if "path" in old and "path" in new:
            is_same_item = names(self.old, old["id"]) & names(self.new, new["id"])
            return bool(is_same_item) and self.is_same(old["args"], new["args"])
        # Lifetimes have other names, or none, without being different.
        keys = old.keys() - {"lifetime"}
        return old.keys() == new.keys() and all(self.is_same(old[key], new[key]) for key in keys)


def without_alias(api: Api, value: Json) -> Json:
    """Replaces the name of an alias without parameters by its type."""
    if isinstance(value, dict) and "resolved_path" in value:
        item = api.item(value["resolved_path"]["id"])
        alias = item and item["inner"].get("type_alias")
        if alias and not alias["generics"]["params"]:
            return without_alias(api, alias["type"])
    return value


def names(api: Api, item_id: int) -> set[str]:
    """Returns the public paths of a type, and the path of its definition."""
    definition = "::".join(api.linked["paths"][str(item_id)]["path"])
    return api.paths_by_id.get(item_id, set()) | {definition}


def changed_types(old: Api, new: Api) -> Iterator[str]:
    """Lists the fields, constants and functions whose types differ."""
    comparison = TypeComparison(old, new)
    reported = set()
    for name, old_item in old.items.items():
        new_item = new.items.get(name)
        if new_item is None or old_item["id"] in reported:
            continue
        if GENERALIZED & old.paths_by_id.get(old_item["id"], set()):
            continue
        if not comparison.is_same(declared_type(old_item), declared_type(new_item)):
            reported.add(old_item["id"])
            yield f"{name} has another type than in the release: add a new item beside it"


def missing_features(old: dict[str, Json], new: dict[str, Json]) -> Iterator[str]:
    """Lists the Cargo features that packages have lost."""
    for crate in old.keys() & new.keys():
        for feature in old[crate]["features"].keys() - new[crate]["features"].keys():
            yield f"{old[crate]['name']} no longer has the feature {feature}"


def can_grow(api: Api, item: Json) -> bool:
    """Whether a variant or field can be added without breaking a program."""
    if "non_exhaustive" in item["attrs"]:
        return True
    fields = field_ids(item)
    return len(list(api.visible(fields))) < len(fields)


def rigid_types(old: Api, new: Api, crates: set[str]) -> Iterator[str]:
    """Lists the new enums and structs of these crates that could never get a variant or field."""
    released = {path for paths in old.paths_by_id.values() for path in paths}
    for item_id, paths in new.paths_by_id.items():
        item = new.item(item_id)
        own_paths = sorted(path for path in paths if path.split("::")[0] in crates)
        is_new_type = kind_of(item) in ("enum", "struct") and not paths & released
        if own_paths and is_new_type and not can_grow(new, item):
            yield f"{own_paths[0]} is new: make it #[non_exhaustive], or its fields private"
