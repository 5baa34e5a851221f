#!/usr/bin/env python3
"""Visits every state of a model of transactions across partitions, in a few small cases.

    transactions.py        checks the protocol, and that the checks catch each planted bug
    transactions.py BUG    prints a shortest run that shows one planted bug

`apply` models ../src/cross/participant.rs, and `node_moves` kvserver/src/node/routing/across/.
An attempt locks keys, reads them in drafts, may add keys to its locks, and commits.

A Lock or Commit runs at most once, at any later time. The other steps also repeat, because leaders
send them again. Resolve runs at any time. A crashed node takes no more moves, and a lost message
never arrives: `check_settles` covers both in every state. A late reply equals a slow node.

The reference store runs each transaction at its Commit, which lies between request and reply.
So the protocol is strictly serializable if each committed read agrees with that store.

The model omits Raft, waiting Locks, read locks, the contents of drafts, expiry, splits and needs.
"""

import sys
from collections import deque
from collections.abc import Iterator
from enum import IntEnum, auto
from functools import cache
from typing import Literal, NamedTuple, TypeVar

T = TypeVar("T")
Kind = Literal["Lock", "Read", "Commit", "Finish", "Forget", "Release", "Resolve"]
Verdict = Literal["Granted", "Busy", "Gone", "Run", "Committed"]
# A key's value lists its writers. Each writer stores the value that it has read, plus its number.
Values = frozenset[tuple[str, tuple[int, ...]]]
GROUP_OF = {"a": 0, "b": 0, "m": 1, "n": 1, "x": 2}


class Bug(IntEnum):
    RESOLVE_LEAVES_EPOCH = auto()
    FURTHER_LOCK_SKIPS_EPOCH = auto()
    FURTHER_LOCK_REPLACES_KEYS = auto()
    FURTHER_LOCK_IGNORES_OTHERS = auto()
    LOCK_RUNS_TWICE = auto()
    COMMIT_IGNORES_LOCK = auto()
    COMMIT_AFTER_DOUBTFUL_LOCK = auto()
    FINISH_IGNORES_LOCK = auto()
    LOCK_NEVER_SETTLED = auto()
    RELEASE_IN_DOUBT = auto()
    READ_SKIPS_COMMIT = auto()


class ViolationError(Exception):
    pass


class Program(NamedTuple):
    home: int
    # The node sends a round to its partitions in parallel. Commit follows the last round.
    rounds: tuple[str, ...]
    writes: str


CASES = {
    "further keys at the home": (
        Program(0, ("Lock am", "Lock b", "Read abm"), "abm"),
        Program(0, ("Lock b", "Lock a", "Read ab"), "ab"),
    ),
    "a reader adds keys outside its home": (
        Program(0, ("Lock am", "Read a", "Lock n", "Read mn"), ""),
        Program(0, ("Lock am", "Read am"), "am"),
    ),
    "opposite orders and write skew": (
        Program(0, ("Lock a", "Read a", "Lock m", "Read m"), "m"),
        Program(1, ("Lock m", "Read m", "Lock a", "Read a"), "a"),
    ),
    "three partitions, the home in the middle": (
        Program(1, ("Lock am", "Lock bx", "Read abmx"), "abmx"),
        Program(2, ("Lock x", "Lock b", "Read bx"), "bx"),
    ),
}


class Step(NamedTuple):
    kind: Kind
    attempt: int
    group: int
    keys: str = ""


class Partition(NamedTuple):
    values: Values
    locks: frozenset[tuple[int, str]] = frozenset()
    outboxes: frozenset[int] = frozenset()
    epoch: int = 0
    # The attempts whose piece has run. Only the checks use this field.
    ran: frozenset[int] = frozenset()


class Attempt(NamedTuple):
    phase: Literal["new", "active", "committing", "committed", "ended"] = "new"
    epoch: int = 0
    rounds_sent: int = 0
    awaited: frozenset[Step] = frozenset()
    seen: Values = frozenset()


class World(NamedTuple):
    partitions: tuple[Partition, ...]
    attempts: tuple[Attempt, ...]
    network: frozenset[Step] = frozenset()
    commits: tuple[int, ...] = ()


def require(condition: bool, problem: str) -> None:
    if not condition:
        raise ViolationError(problem)


def put(items: tuple[T, ...], index: int, item: T) -> tuple[T, ...]:
    return (*items[:index], item, *items[index + 1 :])


def update(world: World, who: int, attempt: Attempt, sent: frozenset[Step] = frozenset()) -> World:
    return world._replace(attempts=put(world.attempts, who, attempt), network=world.network | sent)


@cache
def spread(kind: Kind, who: int, keys: str, skipped: int | None = None) -> frozenset[Step]:
    """Returns one step for each partition that has some of the keys."""
    named = keys if kind in ("Lock", "Read") else ""
    return frozenset(
        Step(kind, who, group, "".join(key for key in named if GROUP_OF[key] == group))
        for group in {GROUP_OF[key] for key in keys} - {skipped}
    )


class Model:
    def __init__(self, programs: tuple[Program, ...], bug: Bug | None) -> None:
        self.programs, self.bug = programs, bug
        self.keys = ["".join(it.split()[1] for it in program.rounds) for program in programs]
        self.cached_apply, self.cached_reference = cache(self.apply), cache(self.reference)

    def reference(self, commits: tuple[int, ...]) -> Values:
        return frozenset(
            (key, tuple(it for it in commits if key in self.programs[it].writes))
            for key in GROUP_OF
        )

    def apply(self, old: Partition, step: Step, attempt: Attempt) -> tuple[Partition, Verdict]:
        """Runs a step in a partition. `attempt` supplies the step's epoch and piece."""
        who, bug, program = step.attempt, self.bug, self.programs[step.attempt]
        others = frozenset(lock for lock in old.locks if lock[0] != who)
        has_lock, unlocked = others != old.locks, old._replace(locks=others)
        match step.kind:
            case "Lock":
                skips = bug is Bug.FURTHER_LOCK_SKIPS_EPOCH and attempt.rounds_sent > 1
                is_outdated = step.group == program.home and attempt.epoch < old.epoch
                if is_outdated and not has_lock and not skips:
                    return old, "Gone"
                ignores = has_lock and bug is Bug.FURTHER_LOCK_IGNORES_OTHERS
                if any(key in step.keys for _, key in others) and not ignores:
                    return old, "Busy"
                kept = others if bug is Bug.FURTHER_LOCK_REPLACES_KEYS else old.locks
                return old._replace(locks=kept | {(who, key) for key in step.keys}), "Granted"
            case "Read":
                # After a Release, a further Lock creates a lock without the earlier keys. A draft
                # then reads unlocked keys, and only the Commit detects that.
                return old, "Granted" if has_lock else "Gone"
            case "Commit" if not has_lock and bug is not Bug.COMMIT_IGNORES_LOCK:
                return old, "Gone"
            case "Finish" if not has_lock and bug is not Bug.FINISH_IGNORES_LOCK:
                return old, "Committed"
            case "Commit" | "Finish":
                require(who not in old.ran, "once-only: a piece runs twice")
                piece = {key: (*it, who) for key, it in attempt.seen if key in program.writes}
                values = frozenset((key, piece.get(key, it)) for key, it in old.values)
                outboxes = old.outboxes | {who} if step.kind == "Commit" else old.outboxes
                return Partition(values, others, outboxes, old.epoch, old.ran | {who}), "Run"
            case "Forget":
                return old._replace(outboxes=old.outboxes - {who}), "Gone"
            case "Resolve" if who in old.outboxes:
                return old, "Committed"
            case "Resolve" if bug is not Bug.RESOLVE_LEAVES_EPOCH:
                return unlocked._replace(epoch=max(old.epoch, attempt.epoch + 1)), "Gone"
            case _:
                return unlocked, "Gone"

    def deliver(self, world: World, step: Step) -> World:
        """Runs a step, and the sender's reaction to the reply."""
        kind, who, group, keys = step
        attempt, old = world.attempts[who], world.partitions[group]
        new, verdict = self.cached_apply(old, step, attempt)
        network, program = world.network, self.programs[who]
        if kind in ("Read", "Commit") or (kind == "Lock" and self.bug is not Bug.LOCK_RUNS_TWICE):
            network -= {step}
        if kind == "Resolve" and verdict == "Gone":
            network |= spread("Release", who, self.keys[who], group)
        world = World(put(world.partitions, group, new), world.attempts, network, world.commits)
        if kind == "Commit" and verdict == "Run":
            is_current = attempt.seen <= self.cached_reference(world.commits)
            require(is_current, "serializability: a stale read commits")
            # These steps repeat, so they stand for the Finishes of both the node and the home.
            sent = spread("Finish", who, self.keys[who], group)
            attempt = attempt._replace(phase="committed", awaited=sent)
            world = update(world._replace(commits=(*world.commits, who)), who, attempt, sent)
        elif step not in attempt.awaited:
            return world
        elif verdict in ("Busy", "Gone"):
            return self.abort(world, who)
        else:
            read = {it for it in old.values if kind == "Read" and it[0] in keys}
            attempt = attempt._replace(awaited=attempt.awaited - {step}, seen=attempt.seen | read)
        is_done = attempt.phase == "committed" and not attempt.awaited
        forget = [Step("Forget", who, program.home)] if is_done else []
        return update(world, who, attempt, frozenset(forget))

    def abort(self, world: World, who: int) -> World:
        """Sends the Releases. Locks in flight stay in the network; late Reads have no effect."""
        attempt = world.attempts[who]
        reads = {step for step in attempt.awaited if step.kind == "Read"}
        world = world._replace(network=world.network - reads)
        ended = Attempt("ended", attempt.epoch)
        return update(world, who, ended, spread("Release", who, self.keys[who]))

    def node_moves(self, world: World, who: int) -> Iterator[tuple[str, World]]:
        attempt, program = world.attempts[who], self.programs[who]
        if attempt.phase == "new":
            # A node learns epochs from all partitions, possibly late.
            for epoch in range(max(it.epoch for it in world.partitions) + 1):
                yield f"starts in epoch {epoch}", update(world, who, Attempt("active", epoch))
        if attempt.phase == "committing" and self.bug is Bug.RELEASE_IN_DOUBT:
            yield "releases", update(world, who, attempt, spread("Release", who, self.keys[who]))
        if attempt.phase != "active":
            return
        yield "aborts", self.abort(world, who)
        is_hasty = self.bug is Bug.COMMIT_AFTER_DOUBTFUL_LOCK and attempt.rounds_sent > 1
        if any(not is_hasty or step.kind != "Lock" for step in attempt.awaited):
            return
        if attempt.rounds_sent < len(program.rounds):
            verb, keys = program.rounds[attempt.rounds_sent].split()
            sent = spread("Lock" if verb == "Lock" else "Read", who, keys)
            attempt = attempt._replace(rounds_sent=attempt.rounds_sent + 1, awaited=sent)
            yield f"sends {verb} {keys}", update(world, who, attempt, sent)
        elif self.bug is Bug.READ_SKIPS_COMMIT and not program.writes:
            past = (self.reference(world.commits[:end]) for end in range(len(world.commits) + 1))
            require(any(attempt.seen <= it for it in past), "serializability: a reply is torn")
        else:
            sent = frozenset([Step("Commit", who, program.home)])
            attempt = attempt._replace(phase="committing", awaited=sent)
            yield "sends Commit", update(world, who, attempt, sent)

    def check_atomic(self, world: World) -> None:
        """Requires that each key has its reference value, or the lock of a committed attempt."""
        for partition in world.partitions:
            for key, _ in partition.values - self.cached_reference(world.commits):
                is_hidden = any((who, key) in partition.locks for who in world.commits)
                require(is_hidden, "atomicity: a part of a transaction is visible")

    def check_settles(self, world: World) -> None:
        """Requires that the leaders alone end all locks and outboxes, as settle.rs does."""
        partitions = list(world.partitions)

        def run(kind: Kind, who: int, group: int) -> Verdict:
            step, attempt = Step(kind, who, group), world.attempts[who]
            partitions[group], verdict = self.cached_apply(partitions[group], step, attempt)
            return verdict

        for home, partition in enumerate(world.partitions):
            for who in partition.outboxes:
                for step in spread("Finish", who, self.keys[who], home):
                    run("Finish", who, step.group)
                run("Forget", who, home)
        for group, partition in enumerate(partitions):
            for who, _ in partition.locks:
                home, omits = self.programs[who].home, self.bug is Bug.LOCK_NEVER_SETTLED
                if run("Resolve", who, home) == "Gone" and group != home and not omits:
                    run("Release", who, group)
        require(not any(it.locks or it.outboxes for it in partitions), "a lock or outbox remains")
        self.check_atomic(world._replace(partitions=tuple(partitions)))

    def explore(self) -> int:
        """Returns the number of states. A violation carries its run as notes."""
        stores = (frozenset((k, ()) for k in GROUP_OF if GROUP_OF[k] == it) for it in range(3))
        world = World(tuple(map(Partition, stores)), (Attempt(),) * len(self.programs))
        origins: dict[World, tuple[World, object] | None] = {world: None}
        queue, have_all_committed = deque([world]), False
        try:
            while queue:
                world, last = queue.popleft(), None
                have_all_committed |= len(world.commits) == len(self.programs)
                self.check_atomic(world)
                self.check_settles(world)
                steps, moves = sorted(world.network), list[tuple[object, World]]()
                for who, program in enumerate(self.programs):
                    moves += [(f"node {who} {act}", it) for act, it in self.node_moves(world, who)]
                    if world.attempts[who].phase != "new":
                        steps.append(Step("Resolve", who, program.home))
                for last in steps:
                    moves.append((last, self.deliver(world, last)))
                for move, successor in moves:
                    if successor not in origins:
                        origins[successor] = world, move
                        queue.append(successor)
        except ViolationError as violation:
            run = [str(last or "the checks run")]
            while origin := origins[world]:
                world, run = origin[0], [str(origin[1]), *run]
            violation.add_note("\n".join(run))
            raise
        require(have_all_committed or self.bug is not None, "no run commits all transactions")
        return len(origins)


def find_violation(bug: Bug | None) -> ViolationError | None:
    for name, programs in CASES.items():
        try:
            states = Model(programs, bug).explore()
        except ViolationError as violation:
            print(f"{bug.name if bug else 'VIOLATION'}: {violation} ({name})")
            return violation
        if bug is None:
            print(f"{name}: {states} states")
    return None


def main(names: list[str]) -> int:
    if len(names) > 1 or not set(names) <= set(Bug.__members__):
        print("usage: transactions.py [BUG]; the bugs are", *Bug.__members__, file=sys.stderr)
        return 2
    if violation := find_violation(Bug[names[0]] if names else None):
        print(*getattr(violation, "__notes__", []))
        return 1
    missed = names or [bug.name for bug in Bug if not find_violation(bug)]
    if missed:
        print("the checks miss", *missed)
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
