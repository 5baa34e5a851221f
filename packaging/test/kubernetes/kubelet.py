"""Stands in for the scheduler, the kubelet and the cluster's DNS.

A container is the image's entry point with real programs, in a mount namespace. As on Kubernetes,
each new pod has another address, and its name is published only after its start.
"""

import base64
import contextlib
import http.client
import itertools
import json
import os
import re
import signal
import ssl
import subprocess
import threading
import time
from datetime import UTC, datetime
from pathlib import Path

from control_plane import ControlPlane, Object

# Also the period of the probes until a pod is ready. The chart's is longer.
INTERVAL_SECONDS = 0.5
DNS_DELAY_SECONDS = 2
ZONE = "topology.kubernetes.io/zone"
APP = "app.kubernetes.io/name"
ADDRESSES = (f"127.0.{1 + count // 250}.{1 + count % 250}" for count in itertools.count())
ENTER = """mount --bind "$1/etc" /etc && mount --bind "$1/run" /run &&
    mount -t tmpfs tmpfs /var/lib && mkdir -p "$3" && mount --bind "$2" "$3" &&
    shift 3 && cd / && exec "$@" """


def zone_of(pod_name: str) -> str:
    return "zone-" + "cab"[int(pod_name.rpartition("-")[2]) % 3]


class Kubelet:
    """Runs the pods of one cluster: those of the StatefulSet `name`, and its backup pod."""

    def __init__(
        self, api: ControlPlane, namespace: str, name: str, search_path: list[Path]
    ) -> None:
        self.api, self.namespace, self.name = api, namespace, name
        self.core = f"/api/v1/namespaces/{namespace}"
        self.folder = api.folder
        self.is_stopped = False
        self.search_path = os.pathsep.join([*map(str, search_path), os.defpath])
        self.hosts = self.folder / f"{namespace}.{name}.hosts"
        self.hosts.touch()
        # Every pod that has ever been scheduled, by UID.
        self.history: dict[str, Pod] = {}
        # The names of the pods whose host has failed.
        self.broken: set[str] = set()
        threading.Thread(target=self.run, daemon=True).start()

    def pods(self, suffix: str = "") -> dict[str, "Pod"]:
        """Returns the nodes' pods, or with "-backup" the backup pod."""
        pods = [pod for pod in list(self.history.values()) if not pod.is_gone]
        return {pod.name: pod for pod in pods if pod.app == self.name + suffix}

    def run(self) -> None:
        while not self.is_stopped:
            for item in self.api.get(f"{self.core}/pods")["items"]:
                if item["metadata"]["labels"][APP] not in (self.name, f"{self.name}-backup"):
                    continue
                if pod := self.history.get(item["metadata"]["uid"]):
                    pod.is_deleted = "deletionTimestamp" in item["metadata"]
                    pod.grace_seconds = item["metadata"].get("deletionGracePeriodSeconds", 0)
                elif item["metadata"]["name"] not in self.broken:
                    self.schedule(item)
            self.publish_names()
            time.sleep(INTERVAL_SECONDS)

    def schedule(self, item: Object) -> None:
        name, uid = item["metadata"]["name"], item["metadata"]["uid"]
        volumes = [each for each in item["spec"]["volumes"] if "persistentVolumeClaim" in each]
        if not volumes:
            self.bind(item, "host-of-backups", "zone-a")
            self.history[uid] = Pod(self, item, "/var/lib/squall", self.folder / f"{uid}.volume")
            return
        [volume], [container] = volumes, item["spec"]["containers"]
        [mount] = [each for each in container["volumeMounts"] if each["name"] == volume["name"]]
        claims = self.api.get(f"{self.core}/persistentvolumeclaims")["items"]
        for claim in (claim["metadata"] for claim in claims):
            is_wanted = claim["name"] == volume["persistentVolumeClaim"]["claimName"]
            if is_wanted and "deletionTimestamp" not in claim:
                self.bind(item, f"host-of-{name}", zone_of(name))
                self.history[uid] = Pod(self, item, mount["mountPath"], self.folder / claim["uid"])

    def bind(self, item: Object, host: str, zone: str) -> None:
        name, item["spec"]["nodeName"] = item["metadata"]["name"], host
        if not self.api.has(f"/api/v1/nodes/{host}"):
            node = {"metadata": {"name": host, "labels": {ZONE: zone}}}
            self.api.send("POST", "/api/v1/nodes", node)
        binding = {"metadata": {"name": name}, "target": {"name": host}}
        self.api.send("POST", f"{self.core}/pods/{name}/binding", binding)

    def secret(self, name: str) -> dict[str, str]:
        data = self.api.get(f"{self.core}/secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def publish_names(self) -> None:
        now = time.monotonic()
        pods = [pod for pod in self.pods().values() if now > pod.created + DNS_DELAY_SECONDS]
        # In place and at one length, because the pods read the file through hard links.
        with self.hosts.open("r+") as hosts:
            hosts.write("".join(f"{pod.ip} {pod.host_name}\n" for pod in pods).ljust(1000))


class Pod:
    def __init__(self, kubelet: Kubelet, item: Object, mount_path: str, volume: Path) -> None:
        self.kubelet, self.item, self.volume = kubelet, item, volume
        self.name: str = item["metadata"]["name"]
        self.path = f"{kubelet.core}/pods/{self.name}"
        self.log = kubelet.folder / f"{kubelet.namespace}.{self.name}.log"
        self.app: str = item["metadata"]["labels"][APP]
        self.host_name = f"{item['spec'].get('hostname')}.{item['spec'].get('subdomain')}"
        self.ip = next(ADDRESSES)
        self.created = time.monotonic()
        self.is_ready = self.is_deleted = self.is_gone = False
        self.process: subprocess.Popen[bytes] | None = None
        self.starts = self.grace_seconds = 0

        [self.container] = item["spec"]["containers"]
        self.environment = self.variables()
        # The pods share one network, so each binds only its own address.
        self.environment |= {"PATH": kubelet.search_path, "SQUALL_LISTEN": self.ip}
        root = kubelet.folder / item["metadata"]["uid"]
        (root / "run").mkdir(parents=True)
        if item["spec"].get("automountServiceAccountToken", True):
            self.mount_account(root / "run/secrets/kubernetes.io/serviceaccount")
        self.mount_secrets(root)
        etc = root / "etc"
        (etc / "squall").mkdir(parents=True)
        (etc / "hosts").hardlink_to(kubelet.hosts)
        (etc / "nsswitch.conf").write_text("hosts: files\n")
        volume.mkdir(exist_ok=True)
        mounts = [str(root), str(volume), mount_path]
        self.enter = ["unshare", "--mount", "sh", "-c", ENTER, "-", *mounts]
        threading.Thread(target=self.run, daemon=True).start()

    def mount_account(self, folder: Path) -> None:
        api, account = self.kubelet.api, self.item["spec"]["serviceAccountName"]
        path = f"{self.kubelet.core}/serviceaccounts/{account}/token"
        response = api.send("POST", path, {"spec": {}})
        folder.mkdir(parents=True)
        (folder / "token").write_text(json.loads(response)["status"]["token"])
        (folder / "ca.crt").write_text(api.certificate.read_text())
        (folder / "namespace").write_text(self.kubelet.namespace)
        self.environment["KUBERNETES_SERVICE_HOST"] = "127.0.0.1"
        self.environment["KUBERNETES_SERVICE_PORT"] = "6443"

    def mount_secrets(self, root: Path) -> None:
        """Supports only paths below /run."""
        secrets = {each["name"]: each.get("secret") for each in self.item["spec"]["volumes"]}
        for mount in self.container["volumeMounts"]:
            if secret := secrets[mount["name"]]:
                folder = root / "run" / Path(mount["mountPath"]).relative_to("/run")
                folder.mkdir()
                for key, text in self.kubelet.secret(secret["secretName"]).items():
                    (folder / key).touch(mode=secret["defaultMode"])
                    (folder / key).write_text(text)

    def variables(self) -> dict[str, str]:
        found: dict[str, str] = {}
        for source in self.container.get("envFrom", []):
            found |= self.kubelet.secret(source["secretRef"]["name"])
        for variable in self.container["env"]:
            if "value" in variable:
                text = variable["value"]
                found[variable["name"]] = re.sub(
                    r"\$\((\w+)\)", lambda name: found.get(name[1], name[0]), text
                )
            else:
                found[variable["name"]] = self.value_from(variable["valueFrom"])
        return found

    def value_from(self, source: Object) -> str:
        if reference := source.get("secretKeyRef"):
            secret, key = self.kubelet.secret(reference["name"]), reference["key"]
            return secret[key]
        field = source["fieldRef"]["fieldPath"]
        if field == "spec.nodeName":
            return str(self.item["spec"]["nodeName"])
        label = field.removeprefix("metadata.labels['").removesuffix("']")
        return str(self.item["metadata"]["labels"].get(label, ""))

    def execute(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Works like `kubectl exec`."""
        return subprocess.run(
            [*self.enter, *command], env=self.environment, capture_output=True, text=True
        )

    def succeeds(self, handler: Object | None) -> bool:
        if not handler:
            return True
        if "exec" in handler:
            return self.execute(*handler["exec"]["command"]).returncode == 0
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        port = ports[handler["httpGet"]["port"]]
        admin = http.client.HTTPConnection(self.ip, port, timeout=10)
        if handler["httpGet"]["scheme"] == "HTTPS":
            # The kubelet verifies no certificate, and has none.
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
            admin = http.client.HTTPSConnection(self.ip, port, timeout=10, context=tls)
        with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(admin):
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
        self.kubelet.api.send("DELETE", f"{self.path}?gracePeriodSeconds=0")

    def run_container(self) -> None:
        command = [*self.enter, "entrypoint", *self.container.get("args", ["node"])]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                command, env=self.environment, stdout=log, stderr=log, start_new_session=True
            )
        self.starts += 1
        self.report(is_ready=False)
        self.probe_until_stopped()
        if self.is_running() and self.name not in self.kubelet.broken:
            started = time.monotonic()
            self.succeeds(self.container.get("lifecycle", {}).get("preStop"))
            self.process.terminate()
            while self.is_running() and time.monotonic() < started + self.grace_seconds:
                time.sleep(INTERVAL_SECONDS)
        # A container ends with all of its processes.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        self.report(is_ready=False)

    def probe_until_stopped(self) -> None:
        probe, has_started, failures = self.container.get("readinessProbe", {}), False, 0
        while self.is_running() and not self.is_deleted and self.name not in self.kubelet.broken:
            has_started = has_started or self.succeeds(self.container.get("startupProbe"))
            failures = 0 if has_started and self.succeeds(probe) else failures + 1
            if failures == (probe.get("failureThreshold") if self.is_ready else 0):
                self.report(is_ready=not self.is_ready)
            time.sleep(INTERVAL_SECONDS * (2 if self.is_ready else 1))

    def report(self, is_ready: bool) -> None:
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        status = {"phase": "Running", "conditions": [ready]}
        self.kubelet.api.send("PATCH", f"{self.path}/status", {"status": status})
        self.is_ready = is_ready
