"""The scenarios that only render the chart. They change nothing in Kubernetes."""

import json
import tomllib
from collections.abc import Callable
from functools import partial

from control_plane import HelmError, Object, helm, kubectl
from installation import CHART, PACKAGING, Installation

# Arguments of --set, and a part of the message.
WRONG = {
    "image.repository=": "set image.repository",
    "image.tag=1": "tag",
    "replica=4": "replica",
    "replicas=2": "replicas",
    "replicas=many": "replicas",
    "storage.size=10GB": "size",
    "resources.limit.memory=1Gi": "limit",
    "settings.audit_values=true": "audit_values",
    "settings.log_level=info\nlisten=::": "log_level",
    "settings.cluster_id=abc": "cluster_id",
    "settings.password=secret": "passwordSecret",
    "settings.second_password=secret": "secondPassword",
    "settings.tls_key=node.key": "tlsSecret",
    "backup.enabled=true": "set backup.url",
    "backup.url=file:///tmp": "url",
    "autoscaler.enabled=true": "set autoscaler.prometheus",
    "autoscaler.enabled=true,autoscaler.minReplicas=10": "is above autoscaler.maxReplicas",
}
NAMES = {
    "squall": "squall",
    "squall-prod": "squall-prod",
    "shop": "shop-squall",
    "squall-backup": "squall-backup-squall",
}
VALUES = {
    "image": {"repository": "registry.example/squall", "tag": "7", "pullSecrets": ["registry"]},
    "replicas": 5,
    "settings": {
        "memory_bytes_max": 8 << 30,
        "audit_keys": "$(a)",
        "listen": "::",
        "read_mode": None,
    },
    "resources": {"limits": {"memory": "16Gi"}},
    "storage": {"class": "fast", "size": "1Ti"},
    "announceNamespace": True,
    "podAnnotations": {"scrape": "true"},
    "nodeSelector": {"pool": "data"},
    "tolerations": [{"key": "data", "operator": "Exists"}],
    "zones": {"readFromHosts": True},
    "backup": {"enabled": True, "url": "s3://bucket/squall", "options": ["--keep=30d"]},
}


def assert_refused(command: Callable[[], object], message: str) -> None:
    try:
        command()
    except HelmError as error:
        assert message in str(error), error
    else:
        raise AssertionError(f"Helm does not refuse with: {message}")


def wrong_values(squall: Installation) -> None:
    for change, message in WRONG.items():
        assert_refused(partial(squall.helm, "template", f"--set={change}"), message)


def render(release: str) -> dict[str, Object]:
    """Returns the objects of `helm template` by kind, as the API server would create them."""
    text = helm("template", release, CHART, "--namespace=kube-public", values=VALUES)
    output = kubectl("apply", "--dry-run=server", "--output=json", "--filename=-", stdin=text)
    return {each["kind"]: each for each in json.loads(output)["items"]}


def rendered_values(squall: Installation) -> None:
    helm("lint", "--strict", CHART)
    helm("lint", "--strict", CHART, values=VALUES)
    for release, name in NAMES.items():
        assert render(release)["StatefulSet"]["metadata"]["name"] == name

    objects = render("shop")
    cargo = tomllib.loads((PACKAGING.parent / "Cargo.toml").read_text())
    version = cargo["workspace"]["package"]["version"]
    labels = objects["StatefulSet"]["metadata"]["labels"]
    assert labels["app.kubernetes.io/version"] == version
    assert labels["helm.sh/chart"] == f"squall-{version}"

    spec = objects["StatefulSet"]["spec"]
    assert spec["replicas"] == 5
    claim = spec["volumeClaimTemplates"][0]["spec"]
    assert (claim["storageClassName"], claim["resources"]["requests"]["storage"]) == ("fast", "1Ti")
    assert spec["template"]["metadata"]["annotations"] == VALUES["podAnnotations"]
    [container] = spec["template"]["spec"]["containers"]
    assert container["resources"]["limits"] == {"memory": "16Gi"}
    variables = {each["name"]: each.get("value") for each in container["env"]}
    assert variables["SQUALL_SETTINGS"] == "audit_keys=$$(a)\nmemory_bytes_max=8589934592"
    assert "SECOND_PASSWORD" not in variables
    [backup] = objects["Deployment"]["spec"]["template"]["spec"]["containers"]
    assert backup["args"][-2:] == ["s3://bucket/squall", "--keep=30d"]
    assert variables["SQUALL_LISTEN"] == "::"
    assert variables["SQUALL_ANNOUNCE_SUFFIX"] == ".kube-public.svc"
    for kind in "StatefulSet", "Deployment":
        pod = objects[kind]["spec"]["template"]["spec"]
        assert pod["containers"][0]["image"] == "registry.example/squall:7"
        assert pod["imagePullSecrets"] == [{"name": "registry"}]
        assert all(pod[key] == VALUES[key] for key in ("nodeSelector", "tolerations"))
