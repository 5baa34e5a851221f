"""What an application does with a client of programs.py, and what it sees."""

import contextlib
import hashlib
import re
import time
from collections.abc import Callable, Iterable

from programs import CallError, Client, NotOfferedError
from tool import eventually

KEYS = [f"key:{number}" for number in range(300)]
# Enough that every partition, and every range that moves, has some.
SAMPLE = KEYS[:24]
SCRIPT = "return KEYS[1]"
DIGEST = hashlib.sha1(SCRIPT.encode()).hexdigest()
LIBRARY = "#!lua name=shop\nredis.register_function('version', function() return '%d' end)"
EVENTS = "__keyevent@0__:*"
RECOVERY_SECONDS = 25
DELIVERY_SECONDS = 2
# Further messages have that long to arrive after the expected ones.
QUIET_SECONDS = 0.2

# Records a value under a name.
Note = Callable[[str, object], None]


def total(values: Iterable[object]) -> int:
    return sum(value for value in values if isinstance(value, int))


def tally(found: list[str], wanted: list[str]) -> str:
    """Omits the numbers, which depend on the slots of each node."""
    faults = {
        "some are missing": set(wanted) - set(found),
        "some are repeated": len(found) > len(set(found)),
        "some are unexpected": set(found) - set(wanted),
    }
    return ", ".join(fault for fault, is_found in faults.items() if is_found) or "each once"


class Application:
    def __init__(self, client: Client, note: Note, is_skipped: Callable[[str], bool]) -> None:
        self.call, self.note, self.is_skipped = client, note, is_skipped
        self.rooms = [f"{client.name}:room:{number}" for number in range(24)]

    def see(self, name: str, look: Callable[[], object]) -> None:
        if self.is_skipped(name):
            return
        try:
            self.note(name, look())
        except CallError as error:
            self.note(name, {"error": re.sub(r"\b\d{5}\b", "N", str(error))[:200]})
        except NotOfferedError:
            pass

    def do(self, name: str, *words: str) -> None:
        """Ignores the value, because it may have one reply for each node."""

        def succeed() -> str:
            self.call(*words)
            return "ok"

        self.see(name, succeed)

    def refusal(self, text: str, *words: str) -> str:
        try:
            self.call(*words)
        except CallError as error:
            if text.lower() in str(error).lower():
                return text
            raise
        return "no error"

    def until(self, name: str, look: Callable[[], object], seconds: float) -> None:
        """Repeats a check while it fails, and records the last result."""

        def holds() -> object:
            with contextlib.suppress(CallError):
                return look()
            return False

        self.see(name, lambda: eventually(holds, seconds, pause=0.1) or look())

    def receive(self, wanted: list[str]) -> list[str]:
        found: list[str] = []

        def is_complete() -> bool:
            found.extend(self.call("messages"))
            return set(wanted) <= set(found)

        eventually(is_complete, DELIVERY_SECONDS)
        time.sleep(QUIET_SECONDS)
        return found + self.call("messages")

    def follow_master(self, value: str) -> None:
        call, key = self.call, self.call.name
        self.until("writes", lambda: bool(call("set", key, value)), RECOVERY_SECONDS)
        self.until("reads", lambda: call("get", key) == [value], 5)
        self.until("reads from replicas", lambda: call("replica_get", key) == [value], 10)

    def recover(self) -> None:
        def works() -> bool:
            return all(self.call("set", key, key) for key in SAMPLE) and bool(self.call("ping"))

        self.until("reaches all nodes", works, RECOVERY_SECONDS)

    def read_all_keys(self) -> None:
        """Names no key, so no redirection corrects the client's map."""
        call, see = self.call, self.see
        see("SCAN", lambda: tally(sorted(set(call("scan"))), KEYS))
        see("KEYS", lambda: tally(call("keys"), KEYS))
        see("DBSIZE", lambda: total(call("dbsize")))
        see("RANDOMKEY", lambda: all(call("randomkey")[0] in KEYS for _ in range(10)))
        counts = r"\bkeys=(\d+)"
        see(
            "INFO keyspace", lambda: total(map(int, re.findall(counts, " ".join(call("keyspace")))))
        )

    def read_from_replicas(self) -> None:
        def is_current() -> bool:
            return all(self.call("replica_get", key) == [key] for key in SAMPLE)

        self.until("reads from replicas", is_current, 5)

    def change_keys(self) -> None:
        call, see = self.call, self.see
        keys = [f"other:{key}" for key in SAMPLE]
        self.do("MSET", "mset", *keys)
        see("MGET", lambda: call("mget", *keys, "absent") == [*keys, None])
        see("WAIT", lambda: min(call("wait")) >= 1)
        see("DEL", lambda: total(call("del", *keys, "absent")))
        see("FLUSHDB", lambda: self.flush("flushdb"))
        see("FLUSHALL", lambda: self.flush("flushall"))

    def flush(self, name: str) -> int:
        """Returns the number of keys that remain."""
        for key in SAMPLE:
            self.call("set", key, key)
        self.call(name)
        return sum(self.call("get", key) != [None] for key in SAMPLE)

    def run_scripts(self) -> None:
        call, see = self.call, self.see
        see("SCRIPT LOAD", lambda: set(call("script_load", SCRIPT)) == {DIGEST})
        see("SCRIPT EXISTS", lambda: all(call("script_exists", DIGEST)))
        see("EVALSHA", lambda: all(call("evalsha", DIGEST, key) == [key] for key in SAMPLE))
        self.do("SCRIPT FLUSH", "script_flush")
        see("SCRIPT EXISTS after FLUSH", lambda: any(call("script_exists", DIGEST)))
        see("EVALSHA after FLUSH", lambda: self.refusal("No matching", "evalsha", DIGEST, "key"))

    def run_functions(self) -> None:
        call, see, do = self.call, self.see, self.do
        dump: list[str] = []

        def versions() -> list[str]:
            return sorted({call("fcall", "version", key)[0] for key in SAMPLE})

        def save() -> bool:
            dump.extend(call("function_dump"))
            return len(dump) == 1

        do("FUNCTION LOAD", "function_load", LIBRARY % 1)
        see("FCALL", versions)
        again = "already exists", "function_load", LIBRARY % 1
        see("FUNCTION LOAD again", lambda: self.refusal(*again))
        do("FUNCTION LOAD REPLACE", "function_replace", LIBRARY % 2)
        see("FCALL after REPLACE", versions)
        see("FUNCTION LIST", lambda: "shop" in call("function_list"))
        see("FUNCTION DUMP", save)
        do("FUNCTION FLUSH", "function_flush")
        see("FCALL after FLUSH", lambda: self.refusal("not found", "fcall", "version", "key"))
        do("FUNCTION RESTORE", "function_restore", "".join(dump))
        see("FCALL after RESTORE", versions)
        do("FUNCTION DELETE", "function_delete", "shop")
        see("FUNCTION DELETE again", lambda: self.refusal("not found", "function_delete", "shop"))
        do("FUNCTION FLUSH at the end", "function_flush")

    def count_subscribers(self) -> None:
        call, see = self.call, self.see
        channel, pattern = f"{call.name}:news", f"{call.name}:topic:*"
        channels = channel, pattern.replace("*", "a")

        def deliver() -> str:
            for each in channels:
                call("publish", each, "hello")
            wanted = [f"{each} hello" for each in channels]
            return tally(self.receive(wanted), wanted)

        self.do("SUBSCRIBE", "subscribe", channel, pattern)
        time.sleep(QUIET_SECONDS)
        see("PUBLISH", deliver)
        see("PUBSUB NUMSUB", lambda: total(call("numsub", channel)))
        see("PUBSUB NUMPAT", lambda: total(call("numpat")))
        see("PUBSUB CHANNELS", lambda: call("channels", f"{call.name}:*"))
        self.do("UNSUBSCRIBE", "unsubscribe", channel, pattern)

    def receive_events(self) -> None:
        def events() -> str:
            self.call("subscribe_at_primaries", EVENTS)
            time.sleep(QUIET_SECONDS)
            for key in SAMPLE:
                self.call("set", key, key)
            wanted = [f"{EVENTS[:-1]}set {key}" for key in SAMPLE]
            found = self.receive(wanted)
            self.call("unsubscribe_at_primaries", EVENTS)
            return tally(found, wanted)

        self.do("CONFIG SET", "config_set", "notify-keyspace-events", "E$")
        self.see("keyspace events", events)

    def join_rooms(self) -> None:
        self.see("SSUBSCRIBE", lambda: all(self.call("ssubscribe", room) for room in self.rooms))

    def publish_to_rooms(self, message: str) -> tuple[list[str], list[str], list[int]]:
        """Returns the messages that were received and sent, and the counts of receivers."""
        counts = {self.call("spublish", room, message)[0] for room in self.rooms}
        sent = [f"{room} {message}" for room in self.rooms]
        found = self.receive(sent if message != "late" else [])
        return [each for each in found if each.endswith(message)], sent, sorted(counts)

    def use_rooms(self) -> None:
        call, see = self.call, self.see

        def deliver(message: str) -> list[object]:
            found, sent, counts = self.publish_to_rooms(message)
            return [tally(found, sent), counts]

        def deliver_when_subscribed() -> list[object]:
            # The client needs some time to subscribe at another node.
            with contextlib.suppress(CallError):
                eventually(lambda: deliver("early")[0] == "each once", 5)
            return deliver("hello")

        see("SPUBLISH", deliver_when_subscribed)
        see(
            "PUBSUB SHARDNUMSUB",
            lambda: sorted({total(call("shardnumsub", r)) for r in self.rooms}),
        )
        pattern = f"{call.name}:*"
        see("PUBSUB SHARDCHANNELS", lambda: tally(call("shardchannels", pattern), self.rooms))

    def leave_rooms(self) -> None:
        def has_messages() -> bool:
            for room in self.rooms:
                self.call("sunsubscribe", room)
            time.sleep(QUIET_SECONDS)
            return bool(self.publish_to_rooms("late")[0])

        self.see("messages after SUNSUBSCRIBE", has_messages)
