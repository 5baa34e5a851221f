"""Installs the chart, and gives the scenarios an operator's view of the cluster."""

import json
import secrets
import ssl
import subprocess
import threading
import time
from pathlib import Path

from client import COUNTERS, Client
from control_plane import ControlPlane, Object, eventually, helm, kubectl
from kubelet import Kubelet, Pod

PACKAGING = Path(__file__).resolve().parents[2]
CHART = str(PACKAGING / "kubernetes")
# The time for a wrong deletion to happen.
SETTLE_SECONDS = 8
# Longer than the restart of a pod.
LOST_AFTER_SECONDS = 30


class Installation:
    """A release with its password, whose StatefulSet must have `name`."""

    def __init__(
        self, api: ControlPlane, programs: Path, namespace: str, release: str, name: str
    ) -> None:
        self.api, self.programs = api, programs
        self.namespace, self.release, self.name = namespace, release, name
        self.kubelet = Kubelet(api, namespace, name, [programs, PACKAGING / "container"])
        self.password = secrets.token_hex(16)
        self.create_secret(name, {"password": self.password})
        self.values: Object = {
            "image": {"repository": "registry.example/squall"},
            # The test's DNS has no cache to wait for.
            "minReadySeconds": 2,
            "settings": {"lost_after_ms": f"{LOST_AFTER_SECONDS}s"},
            "zones": {"readFromHosts": True},
        }

    def kubectl(self, *arguments: str, stdin: str | None = None) -> str:
        return kubectl(f"--namespace={self.namespace}", *arguments, stdin=stdin)

    def create_secret(self, name: str, data: dict[str, str]) -> None:
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}}
        self.kubectl("apply", "--filename=-", stdin=json.dumps(secret | {"stringData": data}))

    def helm(self, command: str, *options: str, **changes: object) -> str:
        """Runs a command that renders the chart. `changes` replace values, for this call only."""
        options += (f"--namespace={self.namespace}",)
        return helm(command, self.release, CHART, *options, values=self.values | changes)

    def rollout(self) -> None:
        command = [f"{CHART}/rollout", self.name, f"--namespace={self.namespace}"]
        subprocess.run(command, check=True, timeout=600)

    def start_client(self, tls: ssl.SSLContext | None = None) -> None:
        self.wait_until_available(self.stateful_set()["spec"]["replicas"])
        self.client = Client(self.kubelet, self.password, tls)
        self.serving_min = 2
        threading.Thread(target=self.check_serving, daemon=True).start()
        self.wait_for_writes()

    def uninstall(self) -> None:
        self.serving_min = 0
        helm("uninstall", self.release, f"--namespace={self.namespace}")
        pods = self.kubelet.history.values()
        eventually("all pods are gone", lambda: all(pod.is_gone for pod in list(pods)))

    def close(self) -> None:
        self.wait_for_writes()
        self.kvctl(f"{self.name}-1", "check")
        self.uninstall()
        self.kubelet.is_stopped = True

    def check_serving(self) -> None:
        while not self.kubelet.is_stopped:
            pods = self.kubelet.pods().values()
            serving = [pod.name for pod in pods if pod.is_running() and not pod.is_deleted]
            assert len(serving) >= self.serving_min, f"only {serving} are left"
            time.sleep(0.05)

    def stateful_set(self) -> Object:
        return self.api.get(f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/{self.name}")

    def status(self) -> Object:
        """Returns the StatefulSet's status, or nothing while it is outdated."""
        state = self.stateful_set()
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
            pod = self.kubelet.pods()[f"{self.name}-3"]
            result = pod.execute("kvctl", "--json", *arguments.split())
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
        path = f"{self.kubelet.core}/events?fieldSelector=involvedObject.name={pod}"
        events = self.api.get(path)["items"]
        return {event["reason"] for event in events}

    def break_host(self, name: str) -> None:
        pod = self.kubelet.pods()[name]
        self.kubelet.broken.add(name)
        eventually(f"{name} is down", lambda: not pod.is_running() and not pod.is_ready)
        pod.starts = 0

    def scale(self, count: int) -> None:
        self.kubectl("scale", f"statefulset/{self.name}", f"--replicas={count}")

    def resize(self, count: int) -> None:
        """Changes only `replicas`, and waits until pods, members and data have followed."""
        self.scale(count)
        self.wait_for_size(count)

    def wait_for_size(self, count: int) -> None:
        eventually(f"there are {count} pods", lambda: len(self.kubelet.pods()) == count)
        self.wait_until_available(count)
        ids = list(range(1, count + 1))
        eventually(f"the members are {ids}", lambda: sorted(self.incarnations()) == ids)
        self.kvctl(f"{self.name}-3", "balance wait")

    def assert_untouched(self, *pods: Pod) -> None:
        time.sleep(SETTLE_SECONDS)
        for pod in pods:
            assert not pod.is_deleted and pod.starts == 1, f"{pod.name} was restarted"
        self.wait_for_writes()
