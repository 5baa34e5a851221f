"""Turns the figures of a run into the tables of perf/backups.md. A table's head identifies it."""

import itertools
import operator
from statistics import median
from typing import Any

from experiments import APART, ARCHIVE, BASES, HALF, LOADS, WITHOUT

# The first row is the head.
Table = list[list[str]]
CPU_COLUMNS = {
    "leader": "leader, µs",
    "voters": "voters, µs",
    "others": "backup process or learners, µs",
    "link": "link, µs",
}


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}" if value >= 10 else f"{value:.2f}"


def column(rounds: list[dict[str, float]], figure: str) -> list[float]:
    return [figures[figure] for figures in rounds]


def ratios(setups: dict[str, Any], name: str, base: str, figure: str) -> list[float]:
    """Divides within each round, so that noise which affects a whole round cancels out."""
    return list(map(operator.truediv, column(setups[name], figure), column(setups[base], figure)))


def spread(values: list[float]) -> str:
    return f"{number(median(values))} ({number(min(values))} to {number(max(values))})"


def goals(run: dict[str, Any]) -> Table:
    rows = [["figure", "measured", "goal", "met"]]

    def at_least(what: str, values: list[float], goal: float) -> None:
        rows.append([what, spread(values), f"≥ {goal}", "yes" if median(values) >= goal else "no"])

    def at_most(what: str, value: float, goal: float) -> None:
        rows.append([what, number(value), f"≤ {goal}", "yes" if value <= goal else "no"])

    for load, setups in run["writes"].items():
        rates = ratios(setups, ARCHIVE, WITHOUT, "writes_per_s")
        at_least(f"{load} writes: archive ÷ without", rates, 0.9)
    rows.append(["gaps in that archive", str(run["gaps"]), "0", "no" if run["gaps"] else "yes"])
    for load, setups in run["writes"].items():
        rates = ratios(setups, APART, HALF, "writes_per_s")
        at_least(f"{load} writes: standby on cores of its own ÷ without", rates, 0.9)
    for load in LOADS:
        at_most(f"{load} writes: highest lag, s", max(run["lag_s"][load]), 1)
    pipelined = median(column(run["writes"]["pipelined"][WITHOUT], "writes_per_s"))
    at_least("replay ÷ pipelined writes", [rate / pipelined for rate in run["replay_per_s"]], 3)
    for data, mib in run["peak_mib"].items():
        at_most(f"peak memory with {data}, MiB", mib, 100)
    return rows


def writes(run: dict[str, Any]) -> Table:
    rows = [["writes", "per second", "÷ without", *CPU_COLUMNS.values()]]
    for load, setups in run["writes"].items():
        for name, rounds in setups.items():
            rate = median(column(rounds, "writes_per_s"))
            ratio = median(ratios(setups, name, BASES[name], "writes_per_s"))
            times = [median(column(rounds, f"{part}_cpu_us")) for part in CPU_COLUMNS]
            cells = [number(value) if value else "-" for value in [rate, ratio, *times]]
            rows.append([f"{load}, {name}", *cells])
    rows.append(["replay", number(median(run["replay_per_s"])), *["-"] * (1 + len(CPU_COLUMNS))])
    return rows


def conditions(run: dict[str, Any]) -> Table:
    return [
        ["the run", ""],
        ["date and commit", f"{run['date']}, {run['commit']}"],
        ["machine", run["machine"]],
        ["rounds of a load", f"{run['rounds']} of {run['seconds']} s"],
        ["learners at the standby site", str(run["learners"])],
        ["round trip to it", f"{run['round_trip_ms']:g} ms"],
    ]


def all_of(run: dict[str, Any]) -> list[Table]:
    return [conditions(run), goals(run), writes(run)]


def markdown(table: Table) -> list[str]:
    widths = [max(3, *map(len, cells)) for cells in zip(*table, strict=True)]
    rule = ["-" * widths[0], *("-" * (width - 1) + ":" for width in widths[1:])]

    def line(row: list[str]) -> str:
        cells = [row[0].ljust(widths[0]), *map(str.rjust, row[1:], widths[1:])]
        return f"| {' | '.join(cells)} |"

    return [line(row) for row in [table[0], rule, *table[1:]]]


def replace(page: str, table: Table) -> str:
    """Returns the page with this table in place of the one that has its head."""
    lines = page.splitlines()
    heads = [[cell.strip() for cell in line.split("|")[1:-1]] for line in lines]
    if table[0] not in heads:
        raise RuntimeError(f"the page has no table with the columns {', '.join(table[0])}")
    start = heads.index(table[0])
    after = itertools.dropwhile(lambda line: line.startswith("|"), lines[start:])
    return "\n".join([*lines[:start], *markdown(table), *after]) + "\n"
