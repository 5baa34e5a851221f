"""The scenarios that install, upgrade and uninstall releases, as docs/kubernetes.md describes."""

import hashlib
import json
import ssl
import subprocess
from pathlib import Path

from control_plane import eventually, helm, kubectl
from installation import CHART, PACKAGING, Installation
from kubelet import APP, zone_of
from values import assert_refused

BACKUP = {"enabled": True, "url": "file:///var/lib/squall/archive"}
# The schema requires a bucket.
WITHOUT_BUCKET = "--skip-schema-validation"
# KEDA does not run, and its resource has no schema here.
SCALED_OBJECTS = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: scaledobjects.keda.sh}
spec:
  group: keda.sh
  scope: Namespaced
  names: {kind: ScaledObject, plural: scaledobjects}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      schema:
        openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
"""


def force_conflicts() -> list[str]:
    """Returns the option that lets Helm 4 change a field which `kubectl scale` has set."""
    return [] if helm("version", "--short").startswith("v3.") else ["--force-conflicts"]


def certificates(folder: Path, names: list[str]) -> dict[str, str]:
    """Returns the content of a Secret for `tlsSecret`."""
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    hosts = ",".join(f"DNS:{name}" for name in names)
    for options in (
        "-subj /CN=authority -keyout ca.key -out ca.crt",
        "-subj /CN=node -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key"
        f" -addext basicConstraints=CA:FALSE -addext subjectAltName={hosts}",
    ):
        subprocess.run(f"{request} {options}".split(), cwd=folder, check=True, capture_output=True)
    return {file: (folder / file).read_text() for file in ("tls.crt", "tls.key", "ca.crt")}


def assert_selects_only_its_nodes(squall: Installation) -> None:
    for service in squall.name, f"{squall.name}-peers":
        selector = squall.api.get(f"{squall.kubelet.core}/services/{service}")["spec"]["selector"]
        labels = ",".join(f"{key}={value}" for key, value in selector.items())
        pods = squall.kubectl("get", "pods", "-l", labels, "-o=jsonpath={..metadata.name}")
        assert sorted(pods.split()) == sorted(squall.kubelet.pods())
    budget = squall.kubectl("get", "pdb", squall.name, "-o=jsonpath={.status.expectedPods}")
    assert int(budget) == len(squall.kubelet.pods())


def wait_for_backups(squall: Installation) -> None:
    def is_current() -> bool:
        lines = squall.kubelet.pods()[f"{squall.name}-1"].execute("kvctl", "status").stdout
        return any(line.startswith("current ") for line in lines.splitlines())

    eventually("the archive is current", is_current)


def second_release(squall: Installation) -> None:
    """It has TLS, backups, and a name of the greatest length that no Service could have."""
    old = squall.kubelet.pods()
    release = "2.shop".ljust(53, "x")
    digest = hashlib.sha256(release.encode()).hexdigest()
    name = f"squall-{release.replace('.', '-')[:36]}-{digest[:8]}"
    other = Installation(squall.api, squall.programs, squall.namespace, release, name)
    files = certificates(squall.api.folder, [f"{name}-{id}.{name}-peers" for id in range(1, 5)])
    other.create_secret("certificates", files)
    other.create_secret(f"{name}-backup", {"AWS_REGION": "test"})
    other.values |= {"replicas": 4, "tlsSecret": "certificates", "backup": BACKUP}
    other.helm("install", WITHOUT_BUCKET)
    other.start_client(ssl.create_default_context(cadata=files["ca.crt"]))
    wait_for_backups(other)
    for each in squall, other:
        assert_selects_only_its_nodes(each)

    # The first step of a change of the password.
    other.create_secret(name, {"password": other.password, "second_password": "next"})
    other.values["secondPassword"] = True
    other.values["replicas"] = 3
    other.helm("upgrade", WITHOUT_BUCKET)
    other.rollout()
    other.client.password = "next"
    other.wait_for_size(3)
    other.close()
    squall.assert_untouched(*old.values())


def plain_yaml(squall: Installation) -> None:
    """No kubelet runs these pods."""
    template = ("template", "plain", CHART, "--dry-run=server", "--take-ownership")
    values = {"image": squall.values["image"]}
    kubectl("apply", "--filename=-", stdin=helm(*template, values=values))
    kubectl("scale", "statefulset/plain-squall", "--replicas=4")
    text = helm(*template, values=values)
    kubectl("apply", "--filename=-", stdin=text)
    assert kubectl("get", "statefulset/plain-squall", "-o=jsonpath={.spec.replicas}") == "4"
    kubectl("delete", "--filename=-", stdin=text)


def apply_released(squall: Installation, commit: str, file: str) -> None:
    command = ["git", "show", f"{commit}:packaging/kubernetes/{file}"]
    text = subprocess.check_output(command, cwd=PACKAGING, text=True)
    text = text.replace("minReadySeconds: 35", "minReadySeconds: 2")
    text = text.replace("namespace: default", f"namespace: {squall.namespace}")
    text = text.replace("s3://BUCKET/squall", str(BACKUP["url"]))
    squall.kubectl("apply", "--filename=-", stdin=text)


def install_released(squall: Installation, commit: str) -> Installation:
    namespace = f"from-{commit}"
    kubectl("create", "namespace", namespace)
    old = Installation(squall.api, squall.programs, namespace, "squall", "squall")
    apply_released(old, commit, "squall.yaml")
    old.start_client()
    return old


def adopt(squall: Installation, *options: str) -> None:
    old, disks = squall.kubelet.pods(), squall.incarnations()
    address = ("get", "service/squall", "--output=jsonpath={.spec.clusterIP}")
    old_address = squall.kubectl(*address)
    squall.kubectl("delete", "statefulset", "squall", "--cascade=orphan")
    squall.kubectl("delete", "deployment", "squall-backup", "--ignore-not-found")
    squall.helm("install", "--take-ownership", *options, replicas=len(old))
    squall.assert_untouched(*old.values())
    squall.serving_min = len(old) - 1
    squall.rollout()
    assert all(pod.is_gone for pod in old.values())
    assert squall.incarnations() == disks
    assert squall.kubectl(*address) == old_address
    # Helm must own the fields that `kubectl apply` has set.
    squall.helm("upgrade", "--set=image.tag=next", *options)
    assert squall.stateful_set()["spec"]["replicas"] == len(old)


def adoption(squall: Installation) -> None:
    old = install_released(squall, "9930d50")
    old.create_secret("squall-backup", {"AWS_REGION": "test"})
    for file in "zones.yaml", "backup.yaml":
        apply_released(old, "9930d50", file)
    old.kvctl("squall-1", "database split 0 --into 3")
    old.resize(4)
    old.values["backup"] = BACKUP
    kubectl("delete", "clusterrolebinding", "squall-zones-default")
    adopt(old, WITHOUT_BUCKET)
    assert all(node["rack"] == zone_of(f"squall-{id}") for id, node in old.nodes().items())
    [backup] = old.kubelet.pods("-backup").values()
    eventually("the new backup pod writes", lambda: any(backup.volume.glob("archive/*")))
    old.serving_min = 2
    old.resize(3)
    old.close()


def adoption_of_the_first_manifest(squall: Installation) -> None:
    """It has other probes, no service account, and the strategy RollingUpdate."""
    old = install_released(squall, "52d8693")
    adopt(old)
    old.close()


def upgrade_after_scaling(squall: Installation) -> None:
    squall.resize(5)
    old = squall.kubelet.pods()
    squall.values["settings"]["slowlog_entries_max"] = 1_000_000
    squall.helm("upgrade", "--wait")
    squall.assert_untouched(*old.values())

    squall.helm("upgrade", *force_conflicts(), replicas=4)
    squall.wait_for_size(4)
    assert not (old["squall-5"].volume / "node-5").exists(), "it was not drained"

    squall.resize(5)
    old = squall.kubelet.pods()
    assert "That is its present size" in squall.helm("upgrade", *force_conflicts(), replicas=4)
    # Without the value, the default must not apply.
    squall.helm("upgrade")
    squall.assert_untouched(*old.values())
    squall.rollout()
    for pod in squall.kubelet.pods().values():
        assert "slowlog_entries_max=1000000" in pod.environment["SQUALL_SETTINGS"]
    assert squall.kubelet.secret("squall") == {"password": squall.password}


def rollback_after_scaling(squall: Installation) -> None:
    squall.resize(5)
    for _ in range(2):
        squall.helm("upgrade")
    squall.resize(6)
    pod = squall.kubelet.pods()["squall-6"]
    helm("rollback", "squall", *force_conflicts())
    squall.wait_for_size(5)
    assert not (pod.volume / "node-6").exists(), "it was not drained"


def upgrade_with_the_autoscaler(squall: Installation) -> None:
    kubectl("apply", "--filename=-", stdin=SCALED_OBJECTS)
    kubectl("wait", "--for=condition=Established", "crd/scaledobjects.keda.sh")
    autoscaler = {"enabled": True, "prometheus": "http://prometheus.example:9090"}
    squall.resize(4)
    old = squall.kubelet.pods()
    squall.helm("upgrade", autoscaler=autoscaler)
    spec = json.loads(kubectl("get", "scaledobject/squall", "--output=json"))["spec"]
    assert spec["triggers"][0]["metadata"]["threshold"] == str(450 << 20)

    # The request of Kubernetes' autoscaler.
    target = f"/apis/apps/v1/namespaces/default/statefulsets/{spec['scaleTargetRef']['name']}"
    squall.api.send("PATCH", f"{target}/scale", {"spec": {"replicas": 5}})
    for changes in {"autoscaler": autoscaler, "replicas": 3}, {}:
        squall.helm("upgrade", **changes)
        assert squall.stateful_set()["spec"]["replicas"] == 5
    assert not kubectl("get", "scaledobjects", "--output=name")
    squall.wait_for_size(5)
    squall.assert_untouched(*old.values())


def delete_spare_claims(squall: Installation) -> None:
    claims = kubectl("get", "pvc", f"--selector={APP}=squall", "-o=jsonpath={..metadata.name}")
    for claim in claims.split():
        if claim.removeprefix("data-") not in squall.kubelet.pods():
            kubectl("delete", "pvc", claim)


def larger_volumes(squall: Installation) -> None:
    squall.resize(4)
    old = squall.kubelet.pods()
    squall.values["storage"] = {"size": "20Gi"}
    assert_refused(lambda: squall.helm("upgrade"), "has storage.size 10Gi")
    delete_spare_claims(squall)
    kubectl("delete", "statefulset", "squall", "--cascade=orphan")
    squall.helm("upgrade", replicas=4)
    squall.assert_untouched(*old.values())
    squall.resize(5)
    size = "--output=jsonpath={.spec.resources.requests.storage}"
    assert kubectl("get", "pvc/data-squall-5", size) == "20Gi"


def reinstallation(squall: Installation) -> None:
    squall.resize(5)
    delete_spare_claims(squall)
    old, disks = squall.kubelet.pods(), squall.incarnations()
    squall.uninstall()
    assert all((old[f"squall-{id}"].volume / f"node-{id}").exists() for id in disks)
    assert_refused(lambda: squall.helm("install"), "data-squall-4 exists")
    squall.helm("install", replicas=5)
    squall.wait_for_size(5)
    assert squall.incarnations() == disks
