"""Stands in for the scheduler, the kubelet and the cluster's DNS.

A container is the image's entry point with real programs, in a mount namespace. As on Kubernetes,
each new pod has another address, and its name is published only after its start.
"""

import base64
import contextlib
import http.client
import json
import os
import signal
import subprocess
import threading
import time
from datetime import UTC, datetime
from pathlib import Path

from control_plane import ControlPlane, Object

CORE = "/api/v1/namespaces/default"
# Also the period of the probes until a pod is ready. The manifest's is longer.
INTERVAL_SECONDS = 0.5
DNS_DELAY_SECONDS = 2
ZONE = "topology.kubernetes.io/zone"
ENTER = """mount --bind "$1/etc" /etc && mount --bind "$1/run" /run &&
    mount -t tmpfs tmpfs /var/lib && mkdir -p "$3" && mount --bind "$2" "$3" &&
    shift 3 && exec "$@" """


def zone_of(pod_name: str) -> str:
    return "zone-" + "cab"[int(pod_name.rpartition("-")[2]) % 3]


class Kubelet:
    def __init__(self, api: ControlPlane, folder: Path, search_path: list[Path]) -> None:
        self.api, self.folder = api, folder
        self.search_path = os.pathsep.join([*map(str, search_path), os.defpath])
        self.hosts = folder / "hosts"
        self.hosts.touch()
        # Every pod that has ever been scheduled, by UID.
        self.history: dict[str, Pod] = {}
        # The names of the pods whose host has failed.
        self.broken: set[str] = set()
        threading.Thread(target=self.run, daemon=True).start()

    def pods(self) -> dict[str, "Pod"]:
        return {pod.name: pod for pod in list(self.history.values()) if not pod.is_gone}

    def run(self) -> None:
        while True:
            for item in self.api.get(f"{CORE}/pods")["items"]:
                if pod := self.history.get(item["metadata"]["uid"]):
                    pod.is_deleted = "deletionTimestamp" in item["metadata"]
                    pod.grace_seconds = item["metadata"].get("deletionGracePeriodSeconds", 0)
                elif item["metadata"]["name"] not in self.broken:
                    self.schedule(item)
            self.publish_names()
            time.sleep(INTERVAL_SECONDS)

    def schedule(self, item: Object) -> None:
        name, uid = item["metadata"]["name"], item["metadata"]["uid"]
        [volume] = [each for each in item["spec"]["volumes"] if "persistentVolumeClaim" in each]
        claims = self.api.get(f"{CORE}/persistentvolumeclaims")["items"]
        for claim in (claim["metadata"] for claim in claims):
            is_wanted = claim["name"] == volume["persistentVolumeClaim"]["claimName"]
            if is_wanted and "deletionTimestamp" not in claim:
                host = item["spec"]["nodeName"] = f"host-of-{name}"
                if not self.api.has(f"/api/v1/nodes/{host}"):
                    node = {"metadata": {"name": host, "labels": {ZONE: zone_of(name)}}}
                    self.api.send("POST", "/api/v1/nodes", node)
                binding = {"metadata": {"name": name}, "target": {"name": host}}
                self.api.send("POST", f"{CORE}/pods/{name}/binding", binding)
                self.history[uid] = Pod(self, item, volume["name"], self.folder / claim["uid"])

    def publish_names(self) -> None:
        now = time.monotonic()
        pods = [pod for pod in self.pods().values() if now > pod.created + DNS_DELAY_SECONDS]
        # In place and at one length, because the pods read the file through hard links.
        with self.hosts.open("r+") as hosts:
            hosts.write("".join(f"{pod.ip} {pod.host_name}\n" for pod in pods).ljust(1000))


class Pod:
    def __init__(self, kubelet: Kubelet, item: Object, volume_name: str, volume: Path) -> None:
        self.kubelet, self.item, self.volume = kubelet, item, volume
        self.name: str = item["metadata"]["name"]
        self.host_name = f"{item['spec']['hostname']}.{item['spec']['subdomain']}"
        self.ip = f"127.0.1.{len(kubelet.history) + 1}"
        self.created = time.monotonic()
        self.is_ready = self.is_deleted = self.is_gone = False
        self.process: subprocess.Popen[bytes] | None = None
        self.starts = self.grace_seconds = 0

        [self.container] = item["spec"]["containers"]
        self.environment = {each["name"]: self.value(each) for each in self.container["env"]}
        # The pods share one network, so each binds only its own address.
        self.environment |= {"PATH": kubelet.search_path, "SQUALL_LISTEN": self.ip}
        root = kubelet.folder / item["metadata"]["uid"]
        self.mount_account(root / "run/secrets/kubernetes.io/serviceaccount")
        etc = root / "etc"
        (etc / "squall").mkdir(parents=True)
        (etc / "hosts").hardlink_to(kubelet.hosts)
        (etc / "nsswitch.conf").write_text("hosts: files\n")
        volume.mkdir(exist_ok=True)
        [mount] = [each for each in self.container["volumeMounts"] if each["name"] == volume_name]
        mounts = [root, volume, mount["mountPath"]]
        self.enter = ["unshare", "--mount", "sh", "-c", ENTER, "-", *mounts]
        threading.Thread(target=self.run, daemon=True).start()

    def mount_account(self, folder: Path) -> None:
        api, account = self.kubelet.api, self.item["spec"]["serviceAccountName"]
        response = api.send("POST", f"{CORE}/serviceaccounts/{account}/token", {"spec": {}})
        folder.mkdir(parents=True)
        (folder / "token").write_text(json.loads(response)["status"]["token"])
        (folder / "ca.crt").write_text(api.certificate.read_text())
        (folder / "namespace").write_text("default")
        self.environment["KUBERNETES_SERVICE_HOST"] = "127.0.0.1"
        self.environment["KUBERNETES_SERVICE_PORT"] = "6443"

    def value(self, variable: Object) -> str:
        source = variable.get("valueFrom", {})
        if reference := source.get("secretKeyRef"):
            secret = self.kubelet.api.get(f"{CORE}/secrets/{reference['name']}")
            return base64.b64decode(secret["data"][reference["key"]]).decode()
        if reference := source.get("fieldRef"):
            if reference["fieldPath"] == "spec.nodeName":
                return str(self.item["spec"]["nodeName"])
            label = reference["fieldPath"].removeprefix("metadata.labels['").removesuffix("']")
            return str(self.item["metadata"]["labels"].get(label, ""))
        return str(variable["value"])

    def execute(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Works like `kubectl exec`."""
        return subprocess.run(
            [*self.enter, *command], env=self.environment, capture_output=True, text=True
        )

    def succeeds(self, handler: Object) -> bool:
        if "exec" in handler:
            return self.execute(*handler["exec"]["command"]).returncode == 0
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        admin = http.client.HTTPConnection(self.ip, ports[handler["httpGet"]["port"]], timeout=10)
        with contextlib.suppress(OSError), contextlib.closing(admin):
            admin.request("GET", handler["httpGet"]["path"])
            return admin.getresponse().status == 200
        return False

    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def run(self) -> None:
        while not self.is_deleted:
            if self.name not in self.kubelet.broken:
                self.run_container()
            time.sleep(INTERVAL_SECONDS)
        self.is_gone = True
        self.kubelet.api.send("DELETE", f"{CORE}/pods/{self.name}?gracePeriodSeconds=0")

    def run_container(self) -> None:
        command = [*self.enter, "entrypoint", *self.container.get("args", ["node"])]
        with (self.kubelet.folder / f"{self.name}.log").open("a") as log:
            self.process = subprocess.Popen(
                command, env=self.environment, stdout=log, stderr=log, start_new_session=True
            )
        self.starts += 1
        self.report(is_ready=False)
        self.probe_until_stopped()
        if self.is_running() and self.name not in self.kubelet.broken:
            started = time.monotonic()
            self.succeeds(self.container["lifecycle"]["preStop"])
            self.process.terminate()
            while self.is_running() and time.monotonic() < started + self.grace_seconds:
                time.sleep(INTERVAL_SECONDS)
        # A container ends with all of its processes.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        self.report(is_ready=False)

    def probe_until_stopped(self) -> None:
        probe, has_started, failures = self.container["readinessProbe"], False, 0
        while self.is_running() and not self.is_deleted and self.name not in self.kubelet.broken:
            has_started = has_started or self.succeeds(self.container["startupProbe"])
            failures = 0 if has_started and self.succeeds(probe) else failures + 1
            if failures == (probe["failureThreshold"] if self.is_ready else 0):
                self.report(is_ready=not self.is_ready)
            time.sleep(INTERVAL_SECONDS * (2 if self.is_ready else 1))

    def report(self, is_ready: bool) -> None:
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        status = {"phase": "Running", "conditions": [ready]}
        self.kubelet.api.send("PATCH", f"{CORE}/pods/{self.name}/status", {"status": status})
        self.is_ready = is_ready
