"""Installs the manifests, and gives the scenarios an operator's view of the cluster."""

import json
import secrets
import threading
import time
from pathlib import Path

from client import COUNTERS, Client
from control_plane import ControlPlane, Object, eventually, kubectl
from kubelet import CORE, Kubelet, Pod

PACKAGING = Path(__file__).resolve().parents[2]
STATEFUL_SET = "/apis/apps/v1/namespaces/default/statefulsets/squall"
# The time for a wrong deletion to happen.
SETTLE_SECONDS = 8
# Longer than the restart of a pod.
LOST_AFTER_SECONDS = 30


def apply(manifest: Path, settings: str) -> None:
    """Applies squall.yaml with further lines of configuration."""
    text = kubectl("apply", "--dry-run=client", "--output=json", f"--filename={manifest}")
    objects = json.loads(text)
    [spec] = [each["spec"] for each in objects["items"] if each["kind"] == "StatefulSet"]
    # The test's DNS has no cache to wait for.
    spec["minReadySeconds"] = 2
    for variable in spec["template"]["spec"]["containers"][0]["env"]:
        if variable["name"] == "SQUALL_SETTINGS":
            variable["value"] += settings
    kubectl("apply", "--filename=-", stdin=json.dumps(objects))


class Installation:
    def __init__(self, folder: Path, programs: Path, manifest: Path, partitions: int) -> None:
        self.api = ControlPlane(folder)
        self.kubelet = Kubelet(self.api, folder, [programs, PACKAGING / "container"])
        password = secrets.token_hex(16)
        kubectl("create", "secret", "generic", "squall", f"--from-literal=password={password}")
        kubectl("apply", f"--filename={PACKAGING}/kubernetes/zones.yaml")
        apply(manifest, f"\npartitions={partitions}\nlost_after_ms={LOST_AFTER_SECONDS}s")
        self.wait_until_available(3)
        self.client = Client(self.kubelet, password)
        self.serving_min = 2
        threading.Thread(target=self.check_serving, daemon=True).start()

    def check_serving(self) -> None:
        while True:
            pods = self.kubelet.pods().values()
            serving = [pod.name for pod in pods if pod.is_running() and not pod.is_deleted]
            assert len(serving) >= self.serving_min, f"only {serving} are left"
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
        """Returns once the client has checked each counter again."""
        goal = self.client.acknowledged + COUNTERS + 1
        eventually("writes continue", lambda: self.client.acknowledged >= goal)

    def kvctl(self, pod: str, arguments: str) -> str:
        result = self.kubelet.pods()[pod].execute("kvctl", "--timeout=60", *arguments.split())
        assert result.returncode == 0, f"kvctl {arguments}: {result.stdout}{result.stderr}"
        return result.stdout

    def query(self, arguments: str) -> Object:
        """Repeats the command while the root has no leader."""
        outputs = []

        def succeeds() -> bool:
            result = self.kubelet.pods()["squall-3"].execute("kvctl", "--json", *arguments.split())
            outputs.append(result.stdout)
            return result.returncode == 0

        eventually(f"kvctl {arguments} succeeds", succeeds)
        return dict(json.loads(outputs[-1]))

    def nodes(self) -> dict[int, Object]:
        return {node["id"]: node for node in self.query("node list")["nodes"]}

    def partitions(self) -> list[Object]:
        return list(self.query("partition list")["partitions"])

    def incarnations(self) -> dict[int, str]:
        members = self.query("member list")["members"]
        return {member["node_id"]: member["incarnation"] for member in members}

    def events(self, pod: str) -> set[str]:
        events = self.api.get(f"{CORE}/events?fieldSelector=involvedObject.name={pod}")["items"]
        return {event["reason"] for event in events}

    def break_host(self, name: str) -> None:
        pod = self.kubelet.pods()[name]
        self.kubelet.broken.add(name)
        eventually(f"{name} is down", lambda: not pod.is_running() and not pod.is_ready)
        pod.starts = 0

    def scale(self, count: int) -> None:
        kubectl("scale", "statefulset/squall", f"--replicas={count}")

    def resize(self, count: int) -> None:
        """Changes only `replicas`, and waits until pods, members and data have followed."""
        self.scale(count)
        eventually(f"there are {count} pods", lambda: len(self.kubelet.pods()) == count)
        self.wait_until_available(count)
        ids = list(range(1, count + 1))
        eventually(f"the members are {ids}", lambda: sorted(self.incarnations()) == ids)
        self.kvctl("squall-3", "balance wait")

    def assert_untouched(self, *pods: Pod) -> None:
        time.sleep(SETTLE_SECONDS)
        for pod in pods:
            assert not pod.is_deleted and pod.starts == 1, f"{pod.name} was restarted"
        self.wait_for_writes()
