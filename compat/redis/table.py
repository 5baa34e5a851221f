#!/usr/bin/env python3
"""Compares Squall's command table with those of Redis and Valkey.

For each command and subcommand it compares arity, flags, key positions, the access to keys, and
the ACL categories. It also lists the commands and options that Squall lacks. The first judge that
has a command decides. table.txt has the differences that are intended. The JSON and Bloom
commands are compared if SQUALL_JUDGE_MODULES is set.
"""

import fnmatch
from collections.abc import Iterator
from typing import NamedTuple

import judges
import modules
import tool
from replies import pairs
from resp import Connection, Reply
from servers import Setup

# They describe states and facilities of a Redis process that a node does not have.
IGNORED_FLAGS = {
    *("loading", "stale", "no_async_loading", "asking", "sentinel", "only_sentinel"),
    *("skip_monitor", "skip_slowlog", "skip_commandlog", "no_mandatory_keys", "all_dbs", "module"),
}
# The words of a key specification that decide which key patterns of a user grant it.
ACCESS = {"access", "insert", "update", "delete", "not_key"}


class Row(NamedTuple):
    arity: str
    positions: str
    flags: set[str]
    categories: set[str]
    access: set[str]
    options: set[str]


def fields(reply: Reply) -> dict[str, Reply]:
    return {name.text: value for name, value in pairs(reply)}


def texts(reply: Reply) -> set[str]:
    return {item.text for item in reply.items}


def tokens(documented: dict[str, Reply]) -> Iterator[str]:
    for argument in map(fields, documented.get("arguments", Reply("*")).items):
        if argument.get("token", Reply("$")).text:
            yield argument["token"].text.upper()
        yield from tokens(argument)


def read_options(docs: Reply) -> dict[str, set[str]]:
    options = {}
    for name, documented in fields(docs).items():
        options[name.lower()] = set(tokens(fields(documented)))
        options |= read_options(fields(documented).get("subcommands", Reply("%")))
    return options


def read_table(connection: Connection) -> dict[str, Row]:
    """Takes the categories from ACL CAT, which is what rules use, and checks COMMAND INFO."""
    connection("HELLO", "3")
    options = read_options(connection("COMMAND", "DOCS"))
    members = {c: texts(connection("ACL", "CAT", c)) for c in texts(connection("ACL", "CAT"))}
    commands = connection("COMMAND").items
    table = {}
    for command in (*commands, *(child for parent in commands for child in parent.items[9].items)):
        name, arity, flags, first, last, step, shown, _, keys, *_ = command.items
        if name.text.lower().startswith(modules.PREFIXES):
            if not modules.are_present():
                continue
        elif "module" in texts(flags):
            continue
        categories = {f"@{category}" for category, names in members.items() if name.text in names}
        if categories != texts(shown):
            raise tool.CheckError(f"ACL CAT and COMMAND INFO disagree about {name.text}")
        access = {
            f"{number}:{word}"
            for number, spec in enumerate(keys.items, 1)
            for word in texts(fields(spec)["flags"]) & ACCESS
        }
        table[name.text.lower()] = Row(
            arity.text,
            f"{first.text},{last.text},{step.text}",
            texts(flags) - IGNORED_FLAGS,
            categories,
            access,
            options[name.text.lower()],
        )
    return table


def differences(expected: Row, actual: Row) -> Iterator[str]:
    if expected.arity != actual.arity:
        yield f"has arity {actual.arity}, not {expected.arity}"
    if expected.positions != actual.positions:
        yield f"has keys at {actual.positions}, not {expected.positions}"
    for kind, wanted, present in (
        ("flag", expected.flags, actual.flags),
        ("category", expected.categories, actual.categories),
        ("access", expected.access, actual.access),
    ):
        yield from (f"lacks {kind} {word}" for word in sorted(wanted - present))
        yield from (f"adds {kind} {word}" for word in sorted(present - wanted))


def compare(references: list[dict[str, Row]], table: dict[str, Row]) -> Iterator[str]:
    for name in sorted({name for reference in references for name in reference}):
        rows = [reference[name] for reference in references if name in reference]
        if name not in table:
            yield f"{name} is missing"
            continue
        yield from (f"{name} {difference}" for difference in differences(rows[0], table[name]))
        options = {option for row in rows for option in row.options}
        yield from (f"{name} lacks option {word}" for word in sorted(options - table[name].options))


def table_of(setup: Setup) -> dict[str, Row]:
    with setup.start() as server, Connection(server.port()) as connection:
        return read_table(connection)


def main() -> bool:
    parser = tool.parser(__doc__)
    judges.add_option(parser)
    parser.add_argument("--all", action="store_true", help="also list the intended differences")
    options = parser.parse_args()
    chosen = judges.from_options(options)
    if not modules.are_present():
        print(modules.SKIPPED)
    references = [
        table_of(Setup("redis", redis_options=modules.load_options(name), redis_program=program))
        for name, _, program in chosen
    ]
    table = table_of(Setup("squall"))
    found = list(compare(references, table))
    lines = (tool.HERE / "table.txt").read_text().splitlines()
    patterns = [line for line in lines if line and not line.startswith("#")]
    if not modules.are_present():
        patterns = [pattern for pattern in patterns if not pattern.startswith(modules.PREFIXES)]
    intended = {pattern: fnmatch.filter(found, pattern) for pattern in patterns}
    problems = [line for line in found if not any(line in some for some in intended.values())]
    if not options.judge:
        problems += [
            f"table.txt: `{line}` matches nothing" for line in patterns if not intended[line]
        ]
    for line in dict.fromkeys([*(found if options.all else []), *problems]):
        print(line)
    print(f"{len(table)} commands: {len(found)} differences, {len(problems)} not intended")
    return not problems


if __name__ == "__main__":
    tool.run(main)
