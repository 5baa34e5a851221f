"""Follows the procedures of docs/install.md while a client writes. Started by ./run."""

import argparse
import json
import os
import random
import secrets
import shutil
import socket
import subprocess
import tempfile
import threading
import time
import traceback
from pathlib import Path

from control_plane import ControlPlane, Object, eventually, kubectl
from kubelet import Kubelet, Pod

PACKAGING = Path(__file__).resolve().parents[2]
STATEFUL_SET = "/apis/apps/v1/namespaces/default/statefulsets/squall"
# The time for a wrong deletion to happen.
SETTLE_SECONDS = 8


class Client:
    """Increments a counter at any ready pod, as the service would route it."""

    def __init__(self, kubelet: Kubelet, password: str) -> None:
        self.kubelet, self.password = kubelet, password
        self.acknowledged = 0
        self.pause_seconds_max = 0.0
        threading.Thread(target=self.run, daemon=True).start()

    def run(self) -> None:
        last = time.monotonic()
        while True:
            pods = [pod for pod in self.kubelet.pods().values() if pod.is_ready]
            if pods and (counter := self.increment(random.choice(pods))):
                assert counter > self.acknowledged, "an acknowledged write is lost"
                self.pause_seconds_max = max(self.pause_seconds_max, time.monotonic() - last)
                self.acknowledged, last = counter, time.monotonic()
            time.sleep(0.05)

    def increment(self, pod: Pod) -> int | None:
        try:
            with socket.create_connection((pod.ip, 7379), timeout=10) as connection:
                connection.sendall(f"AUTH {self.password}\r\nINCR counter\r\n".encode())
                with connection.makefile() as replies:
                    _, reply = replies.readline(), replies.readline()
        except OSError:
            return None
        return int(reply[1:]) if reply.startswith(":") else None


class Installation:
    def __init__(self, folder: Path, programs: Path, manifest: Path) -> None:
        self.api = ControlPlane(folder)
        self.kubelet = Kubelet(self.api, folder, [programs, PACKAGING / "container"])
        password = secrets.token_hex(16)
        kubectl("create", "secret", "generic", "squall", f"--from-literal=password={password}")
        kubectl("apply", "--filename", str(manifest))
        # The test's DNS has no cache to wait for.
        self.api.send("PATCH", STATEFUL_SET, {"spec": {"minReadySeconds": 2}})
        self.wait_until_available(3)
        self.client = Client(self.kubelet, password)
        threading.Thread(target=self.check_majority, daemon=True).start()

    def check_majority(self) -> None:
        while True:
            pods = self.kubelet.pods().values()
            serving = [pod.name for pod in pods if pod.is_running() and not pod.is_deleted]
            assert len(serving) >= 2, f"the majority is gone: only {serving} is left"
            time.sleep(0.05)

    def status(self) -> Object:
        """Returns the StatefulSet's status, or nothing while it is outdated."""
        state = self.api.get(STATEFUL_SET)
        is_current = state["status"].get("observedGeneration") == state["metadata"]["generation"]
        return dict(state["status"]) if is_current else {}

    def wait_until_available(self, count: int) -> None:
        eventually(
            f"{count} are available", lambda: self.status().get("availableReplicas") == count
        )

    def wait_for_writes(self) -> None:
        goal = self.client.acknowledged + 20
        eventually("writes continue", lambda: self.client.acknowledged >= goal)

    def wait_until_node_runs(self, name: str, other_than: Pod | None = None) -> Pod:
        def runs() -> bool:
            pod = self.kubelet.pods().get(name)
            return pod not in (None, other_than) and pod.succeeds(pod.container["startupProbe"])

        eventually(f"{name} runs", runs)
        return self.kubelet.pods()[name]

    def kvctl(self, pod: str, *arguments: str) -> str:
        result = self.kubelet.pods()[pod].execute("kvctl", "--timeout=60", *arguments)
        assert result.returncode == 0, f"kvctl {arguments}: {result.stderr}"
        return result.stdout

    def assert_untouched(self, *pods: Pod) -> None:
        time.sleep(SETTLE_SECONDS)
        for pod in pods:
            assert not pod.is_deleted and pod.starts == 1, f"{pod.name} was restarted"
        self.wait_for_writes()


def rollout_while_a_pod_is_down(squall: Installation) -> None:
    old = squall.kubelet.pods()
    # The controller's own rollout begins with the highest pod, and ignores those below it.
    squall.kubelet.broken.add("squall-1")
    squall.wait_until_available(2)
    kubectl("rollout", "restart", "statefulset", "squall")
    rollout = subprocess.Popen([PACKAGING / "kubernetes/rollout"])
    eventually("the pod that is down is replaced", lambda: old["squall-1"].is_gone)
    squall.assert_untouched(old["squall-2"], old["squall-3"])

    squall.kubelet.broken.clear()
    eventually("the rollout ends", lambda: rollout.poll() is not None)
    assert rollout.returncode == 0
    assert all(pod.is_gone for pod in old.values())
    assert squall.status()["updatedReplicas"] == 3


def lost_volume(squall: Installation) -> None:
    old, revision = squall.kubelet.pods(), squall.status()["updateRevision"]
    lost = old["squall-1"]
    squall.kvctl("squall-2", "transfer", "1")
    squall.kubelet.broken.add(lost.name)
    squall.wait_until_available(2)
    shutil.rmtree(lost.volume / "node-1")
    starts = lost.starts
    squall.kubelet.broken.clear()
    eventually("the cluster refuses the empty node", lambda: lost.starts > starts + 1)

    squall.kvctl("squall-2", "member", "remove", "1")
    kubectl("delete", "pvc/data-squall-1", "pod/squall-1")
    new = squall.wait_until_node_runs("squall-1", other_than=lost)
    squall.kvctl("squall-2", "member", "add", "1")
    squall.assert_untouched(old["squall-2"], old["squall-3"], new)
    assert not new.is_ready, "a drain would count the learner towards the majority"
    squall.kvctl("squall-2", "member", "promote", "1")
    squall.wait_until_available(3)
    assert new.volume != lost.volume
    assert squall.status()["updateRevision"] == revision


def new_pod_that_leads(squall: Installation) -> None:
    old = squall.kubelet.pods()
    nodes = old["squall-1"].environment["SQUALL_NODES"] + ",squall-4.squall-peers"
    kubectl("set", "env", "statefulset/squall", f"SQUALL_NODES={nodes}")
    kubectl("scale", "statefulset/squall", "--replicas=4")
    squall.wait_until_node_runs("squall-4")
    for step in "member add 4", "member promote 4", "transfer 4":
        squall.kvctl("squall-4", *step.split())
    squall.assert_untouched(*old.values())
    squall.wait_until_available(4)
    members = json.loads(squall.kvctl("squall-1", "member", "list", "--json"))["members"]
    pods = squall.kubelet.pods()
    assert [each["rpc"] for each in members] == [f"{pods[name].ip}:7001" for name in sorted(pods)]


SCENARIOS = {
    scenario.__name__: scenario
    for scenario in (rollout_while_a_pod_is_down, lost_volume, new_pod_that_leads)
}


def fail(folder: Path, error: BaseException | None) -> None:
    """Ends the test from any thread."""
    for log in sorted(folder.glob("*.log")):
        print(f"-- {log.name}", *log.read_text().splitlines()[-10:], sep="\n")
    traceback.print_exception(error)
    shutil.rmtree(folder, ignore_errors=True)
    os._exit(1)


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--programs", type=Path, default=Path("bin"))
    parser.add_argument("--manifest", type=Path, default=PACKAGING / "kubernetes/squall.yaml")
    parser.add_argument("scenarios", nargs="*", default=SCENARIOS, help=", ".join(SCENARIOS))
    arguments = parser.parse_args()
    if os.getpid() != 1:
        parser.error("start this test with packaging/test/kubernetes/run")
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as temporary:
        folder = Path(temporary)
        threading.excepthook = lambda thread: fail(folder, thread.exc_value)
        try:
            squall = Installation(folder, arguments.programs.resolve(), arguments.manifest)
            for name in arguments.scenarios:
                print(f"-- {name}")
                squall.client.pause_seconds_max = 0
                SCENARIOS[name](squall)
                squall.wait_for_writes()
                squall.kvctl("squall-1", "check")
                print(f"writes paused for at most {squall.client.pause_seconds_max:.1f} s")
        except Exception as error:
            fail(folder, error)
        # The pods lose their files now.
        threading.excepthook = lambda _: None


if __name__ == "__main__":
    main()
