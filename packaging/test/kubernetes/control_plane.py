"""Runs etcd, kube-apiserver and kube-controller-manager, on fixed ports of a private network."""

import json
import os
import secrets
import ssl
import subprocess
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

Object = dict[str, Any]

SERVER = "https://127.0.0.1:6443"
# Only keeps a broken test from hanging.
TIMEOUT_SECONDS = 180


class HelmError(Exception):
    pass


def eventually(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not holds():
        assert time.monotonic() < deadline, f"still not true: {what}"
        time.sleep(0.2)


def kubectl(*arguments: str, stdin: str | None = None) -> str:
    command = ["kubectl", *arguments]
    return subprocess.check_output(command, input=stdin, text=True, timeout=TIMEOUT_SECONDS)


def helm(*arguments: str, values: Object | None = None) -> str:
    """Returns the output, or raises `HelmError` with it."""
    command = ["helm", *arguments, *(["--values=-"] if values else [])]
    result = subprocess.run(
        command, input=json.dumps(values), text=True, capture_output=True, timeout=TIMEOUT_SECONDS
    )
    if result.returncode != 0:
        raise HelmError(result.stdout + result.stderr)
    return result.stdout


class ControlPlane:
    """Starts the servers, and points the clients at them. They end with the PID namespace."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.token = secrets.token_hex()
        key, certificate, tokens = folder / "key.pem", folder / "cert.pem", folder / "tokens.csv"
        tokens.write_text(f"{self.token},admin,admin,system:masters\n")
        request = "openssl req -x509 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1"
        subprocess.run(
            [*request.split(), "-keyout", key, "-out", certificate], check=True, capture_output=True
        )
        self.certificate = certificate
        self.tls = ssl.create_default_context(cafile=certificate)
        config = self.write_kubeconfig(certificate)
        os.environ.update(KUBECONFIG=str(config), KUBECACHEDIR=str(folder / "cache"))
        for kind in "CACHE", "CONFIG", "DATA":
            os.environ[f"HELM_{kind}_HOME"] = str(folder / "helm")

        self.start("etcd", f"--data-dir={folder}/etcd")
        self.start(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            # The cache needs progress notifications, which conda-forge's etcd 3.4 lacks.
            "--watch-cache=false",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            f"--tls-cert-file={certificate}",
            f"--tls-private-key-file={key}",
            f"--token-auth-file={tokens}",
            "--authorization-mode=RBAC",
            "--service-account-issuer=test",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
        )
        eventually("the API server is ready", lambda: self.has("/readyz"))
        self.start(
            "kube-controller-manager",
            f"--kubeconfig={config}",
            "--controllers=statefulset,deployment,replicaset,disruption,garbagecollector,"
            "pvc-protection,serviceaccount",
            "--leader-elect=false",
            "--secure-port=0",
        )
        account = "/api/v1/namespaces/default/serviceaccounts/default"
        eventually("the controllers run", lambda: self.has(account))

    def write_kubeconfig(self, certificate: Path) -> Path:
        cluster = {"server": SERVER, "certificate-authority": str(certificate)}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        file = self.folder / "kubeconfig"
        file.touch(mode=0o600)
        file.write_text(json.dumps(config))
        return file

    def start(self, program: str, *options: str) -> None:
        with (self.folder / f"{program}.log").open("w") as log:
            subprocess.Popen([program, *options], stdout=log, stderr=log)

    def send(self, method: str, path: str, body: Object | None = None) -> bytes:
        kind = "merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": f"application/{kind}"}
        data = json.dumps(body).encode() if body else None
        request = urllib.request.Request(SERVER + path, data, headers, method=method)
        opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=self.tls)
        )
        with opener.open(request, timeout=TIMEOUT_SECONDS) as response:
            return bytes(response.read())

    def get(self, path: str) -> Object:
        return dict(json.loads(self.send("GET", path)))

    def has(self, path: str) -> bool:
        try:
            self.send("GET", path)
        except OSError:
            return False
        return True
