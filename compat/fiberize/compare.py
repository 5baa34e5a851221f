#!/usr/bin/env python3
"""Runs real programs on threads and on fibers, and lists the results that differ."""

import argparse
import re
import shutil
import socket
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from common import (
    CACHE,
    MODES,
    PORT,
    PROGRAMS,
    URL,
    Command,
    compiled,
    isolated,
    mariadb,
    run,
    serving,
    sysbench,
)

# By the name of a check: "ok", or what else has happened.
Results = dict[str, str]
RUNS = 20
ERLANG: Command = ["escript", "-c", PROGRAMS / "messages.erl"]
GUILE: Command = ["guile", "--no-auto-compile", PROGRAMS / "collector.scm"]


def expect(output: str, pattern: str = "") -> str:
    return "ok" if output.endswith("exit 0") and re.search(pattern, output) else output[-400:]


def verdict(is_ok: bool) -> str:
    return "ok" if is_ok else "failed"


def cpython(suite: str, prefix: list[str]) -> Results:
    # A network namespace does not confine these address families.
    ignored = [f"--ignore=*{family}*" for family in ("VSOCK", "Bluetooth", "QIPCRTR")]
    output = run([*prefix, sys.executable, "-m", "test", "-v", *ignored, suite])
    pattern = r"^test\w* \((\S+)\).*?(?:\.\.\. |^)(ok|skipped|FAIL|ERROR|expected failure)"
    return dict(re.findall(pattern, output, re.M | re.S)) | {"exit": output.split()[-1]}


def perl(prefix: list[str]) -> Results:
    results = {}
    for module in ("threads", "threads-shared", "Thread-Queue", "Thread-Semaphore"):
        folder = Path(module)
        shutil.copytree(CACHE / "perl/dist" / module / "t", folder / "t", dirs_exist_ok=True)
        shutil.copy(CACHE / "perl/t/test.pl", folder / "t")
        for test in sorted(folder.glob("t/*.t")):
            output = run([*prefix, "perl", "-I.", f"t/{test.name}"], folder, 120)
            results[str(test)] = verdict(output.endswith("exit 0"))
            for outcome, number in re.findall(r"^(ok|not ok) (\d+)", output, re.M):
                results[f"{test} {number}"] = outcome
    return results


def ruby(prefix: list[str]) -> Results:
    results: Results = {}
    for topic in ("thread", "thread_cv", "thread_queue", "threadgroup", "signal"):
        test = f"test/ruby/test_{topic}.rb"
        output = run([*prefix, "ruby", "test/runner.rb", "-v", "--seed=1", test], CACHE / "ruby")
        results |= dict.fromkeys(re.findall(r"\] (\w+#\w+)", output), "ok")
        for outcome, name in re.findall(r"\d\) (\w+):\n(\w+#\w+)", output):
            results[name] = outcome
        results[test] = verdict(output.endswith("exit 0"))
    return results


def crate(name: str, prefix: list[str]) -> Results:
    runner = f"--config=target.'cfg(unix)'.runner={['env', *prefix]}"
    output = run(["cargo", "test", "--offline", "--tests", "--no-fail-fast", runner], CACHE / name)
    pattern = r"^test (\S+)(?: - should panic)? \.\.\. (\w+)"
    results = {
        f"{program.split()[1]} {test}": outcome
        for program in output.split("Running")[1:]
        for test, outcome in re.findall(pattern, program, re.M)
    }
    return results | {"exit": verdict(output.endswith("exit 0"))}


def curl(prefix: list[str]) -> Results:
    # curl resolves each name on a thread. It answers for `localhost` without one.
    urls = f"http://{socket.gethostname()}:{PORT}/[1-200]"
    with serving([*prefix, "node", PROGRAMS / "server.js", PORT]):
        output = run([*prefix, "curl", "-fsSZ", "--no-progress-meter", "--noproxy", "*", urls])
    replies = sorted(map(int, re.findall(r"/(\d+)", output)))
    return {"exit": expect(output), "replies": verdict(replies == list(range(1, 201)))}


def cpp(prefix: list[str]) -> Results:
    compiler = ["g++", "-std=c++20", "-O2", "-flto=2", "-pthread", PROGRAMS / "threads.cpp"]
    return {
        "compile": expect(run([*prefix, *compiler, "-o", "in-cpp"])),
        "run": expect(run([*prefix, "./in-cpp"]), "^4950 4950 100\n"),
    }


def http(command: list[object], prefix: list[str]) -> Results:
    opener = build_opener(ProxyHandler({}))

    def get(number: int) -> bool:
        return bool(opener.open(f"{URL}{number}", timeout=60).read() == b"/%d" % number)

    with serving([*prefix, *command, PORT]) as server, ThreadPoolExecutor(50) as pool:
        replies = verdict(all(pool.map(get, range(1000))))
    return {"replies": replies, "SIGTERM": verdict(server.returncode in (-15, 143))}


def redis(prefix: list[str]) -> Results:
    Path("dump.rdb").unlink(missing_ok=True)
    threads = ["--io-threads", 2, "--lazyfree-lazy-user-flush", "yes"]
    client = ["redis-cli", "-p", PORT]
    load = [*prefix, "redis-benchmark", "-p", PORT, "-n", 5000, "--threads", 4, "-t", "incr,sadd"]
    with serving([*prefix, "redis-server", "--port", PORT, *threads]) as server:
        results = {
            "load": expect(run(load)),
            "counter": expect(run([*client, "get", "counter:__rand_int__"]), r"^50\d\d\n"),
            "fork": expect(run([*client, "--rdb", "copy.rdb"]), "success"),
            "flush": expect(run([*client, "flushall"]), "OK"),
        }
    return results | {"SIGTERM": verdict(server.returncode == 0)}


def memcached(prefix: list[str]) -> Results:
    def count(key: int) -> bool:
        with socket.create_connection(("127.0.0.1", PORT), 60) as client:
            client.sendall(b"set %d 0 0 1\r\n0\r\n" % key + b"incr %d 1\r\n" % key * 99)
            client.sendall(b"quit\r\n")
            return client.makefile().read().endswith("99\n")

    command = [*prefix, "memcached", "-p", PORT, "-u", "nobody"]
    with serving(command) as server, ThreadPoolExecutor(50) as pool:
        counters = verdict(all(pool.map(count, range(500))))
    return {"counters": counters, "SIGTERM": verdict(server.returncode == 0)}


def pgbench(prefix: list[str]) -> Results:
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
    # PostgreSQL refuses to run as root.
    user = ["unshare", "--map-user=65534"]
    run([*user, programs / "initdb", "-NU", "postgres", "postgres"])
    client = [
        *prefix,
        programs / "pgbench",
        "-h",
        "127.0.0.1",
        "-p",
        PORT,
        "-Upostgres",
        "postgres",
    ]
    with serving([*user, *prefix, programs / "postgres", "-FD", "postgres", "-p", PORT, "-k", ""]):
        while "starting up" in run([*client, "-i"]):
            pass
        return {"transactions": expect(run([*client, "-j8", "-c16", "-t100"]), "1600/1600")}


def mysql(prefix: list[str]) -> Results:
    load = [*prefix, *sysbench("oltp_read_write"), "--threads=16", "--events=500", "--time=0"]
    with serving([*prefix, *mariadb()]) as server:
        transactions = expect(run([*load, "run"]), r"transactions: +500 ")
    return {"transactions": transactions, "SIGTERM": verdict(server.returncode == 0)}


def tools(prefix: list[str]) -> Results:
    scripts = {
        "sort": "seq 500000 >n; shuf n >s; sort -n --parallel=4 s | cmp - n",
        "xz": "xz -1 -T4 --block-size=200k <n | xz -d -T4 | cmp - n",
        "git": "git init -q g; cd g; split ../n; git add .; git grep --threads=4 -w 499999",
        "timeout": "timeout 0.2 xz -T2 </dev/zero >/dev/null; [ $? = 124 ]",
    }
    return {name: expect(run([*prefix, "sh", "-c", text])) for name, text in scripts.items()}


def repeated(command: Command, expected: str, prefix: list[str]) -> Results:
    """For programs whose faults depend on the order of their threads."""
    return {
        f"run {number}": expect(run([*prefix, *command], seconds=30), expected)
        for number in range(RUNS)
    }


def qt(prefix: list[str]) -> Results:
    flags = run(["pkg-config", "--cflags", "--libs", "Qt5Core"]).splitlines()[0].split()
    run(["g++", "-std=c++17", "-fPIC", PROGRAMS / "qt.cpp", *flags, "-o", "qt"])
    return repeated(["./qt"], "4000 4 4 100\n", prefix)


def fastcgi(prefix: list[str]) -> Results:
    address = f"127.0.0.1:{PORT}"

    def get(number: int) -> bool:
        client = ["env", f"QUERY_STRING={number}", "cgi-fcgi", "-bind", "-connect", address]
        return run(client, seconds=10).endswith(f"\n{number}\nexit 0")

    program, results = compiled("fastcgi", "-lfcgi"), {}
    for number in range(RUNS):
        with serving([*prefix, program, address]) as server, ThreadPoolExecutor(8) as pool:
            results[f"run {number}"] = verdict(all(pool.map(get, range(32))))
            # libfcgi catches SIGTERM.
            server.kill()
    return results


SUITES = "threading thread queue threadsignals socket subprocess signal asyncio ssl sqlite3"
# Each case with the program or folder that it needs.
CASES: dict[str, tuple[object, Callable[[list[str]], Results]]] = {
    **{
        f"test_{name}": (sys.executable, partial(cpython, f"test_{name}"))
        for name in SUITES.split()
    },
    "perl": (CACHE / "perl", perl),
    "ruby": (CACHE / "ruby", ruby),
    **{name: (CACHE / name, partial(crate, name)) for name in ("parking_lot", "r2d2", "rayon")},
    "curl": ("node", curl),
    "g++": ("g++", cpp),
    "java": ("javac", partial(http, ["java", "-Xmx64m", PROGRAMS / "Server.java"])),
    "node": ("node", partial(http, ["node", PROGRAMS / "server.js"])),
    "redis": ("redis-server", redis),
    "memcached": ("memcached", memcached),
    "pgbench": ("/usr/lib/postgresql", pgbench),
    "mariadb": ("sysbench", mysql),
    "tools": ("git", tools),
    "erlang": ("escript", partial(repeated, ERLANG, "^2515505000\n")),
    "guile": ("guile", partial(repeated, GUILE, "^31360000\n")),
    "qt": ("qmake", qt),
    "fastcgi": ("cgi-fcgi", fastcgi),
}


def compare(name: str) -> bool:
    needed, case = CASES[name]
    if not (shutil.which(str(needed)) or Path(str(needed)).exists()):
        print(f"SKIPPED: {name} needs {needed}")
        return True
    threads, fibers = (case(prefix) for prefix in MODES.values())
    different = [check for check in threads | fibers if threads.get(check) != fibers.get(check)]
    passed = [list(results.values()).count("ok") for results in (threads, fibers)]
    print(f"{name}: of {len(threads)}, {passed[0]} pass on threads and {passed[1]} on fibers")
    for check in different[:20]:
        print(f"  {check}: {threads.get(check)} on threads, {fibers.get(check)} on fibers")
    if not passed[0]:
        print(f"  on threads: {threads}")
    sys.stdout.flush()
    return passed[0] > 0 and not different


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="*", default=list(CASES), help=", ".join(CASES))
    names = parser.parse_args().cases
    if unknown := set(names) - set(CASES):
        parser.error(f"unknown cases: {unknown}")
    with isolated():
        sys.exit(False in [compare(name) for name in names])


if __name__ == "__main__":
    main()
