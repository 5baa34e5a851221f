"""Follows the procedures of docs/kubernetes.md while a client writes. Started by ./run."""

import argparse
import json
import os
import shutil
import subprocess
import tempfile
import threading
import time
import traceback
from pathlib import Path

import releases
import values
from control_plane import ControlPlane, eventually, kubectl
from installation import PACKAGING, SETTLE_SECONDS, Installation
from kubelet import zone_of


def rollout_while_a_pod_is_down(squall: Installation) -> None:
    old = squall.kubelet.pods()
    # The controller's own rollout begins with the highest pod, and ignores those below it.
    squall.break_host("squall-1")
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
    squall.kvctl("squall-2", "transfer 1")
    squall.break_host("squall-1")
    shutil.rmtree(old["squall-1"].volume / "node-1")
    squall.kubelet.broken.clear()
    eventually("the empty node is ready", lambda: old["squall-1"].is_ready)
    voters = [id for id, node in squall.nodes().items() if node["votes_in_root"]]
    assert len(voters) == 3, "an eviction would count the learner towards the majority"
    squall.assert_untouched(old["squall-2"], old["squall-3"])
    assert squall.status()["updateRevision"] == revision


def new_pod_that_leads(squall: Installation) -> None:
    old = squall.kubelet.pods()
    squall.resize(4)
    for step in "member promote 4", "transfer 4":
        squall.kvctl("squall-4", step)
    members = squall.query("member list")["members"]
    pods = squall.kubelet.pods()
    assert [each["rpc"] for each in members] == [f"{pods[name].ip}:7001" for name in sorted(pods)]
    squall.resize(3)
    squall.assert_untouched(*old.values())


def growth(squall: Installation) -> None:
    if len(squall.partitions()) == 1:
        squall.kvctl("squall-1", "database split 0 --into 5")
    old, count = squall.kubelet.pods(), len(squall.partitions())
    squall.resize(6)
    nodes = squall.nodes()
    assert all(node["rack"] == zone_of(f"squall-{id}") for id, node in nodes.items()), nodes
    assert all(0 < node["replicas"] < count for node in nodes.values()), nodes
    for partition in squall.partitions():
        zones = sorted(nodes[id]["rack"] for id in partition["voters"])
        assert zones == ["zone-a", "zone-b", "zone-c"], partition
    squall.assert_untouched(*old.values())


def rollout_of_six(squall: Installation) -> None:
    squall.resize(6)
    old, disks = squall.kubelet.pods(), squall.incarnations()
    squall.serving_min = 5
    kubectl("rollout", "restart", "statefulset", "squall")
    squall.rollout()
    assert all(pod.is_gone for pod in old.values())
    assert squall.incarnations() == disks, "a restart has replaced a member"


def lost_host(squall: Installation) -> None:
    squall.resize(6)
    lost = squall.kubelet.pods()["squall-2"]
    # So the replicas stay missing after the new pod has joined.
    squall.kvctl("squall-1", "balance pause")
    disk = squall.incarnations()[2]
    squall.break_host(lost.name)
    kubectl("delete", "pvc/data-squall-2", "pod/squall-2")
    squall.kubelet.broken.clear()
    eventually("a new node 2 is a member", lambda: squall.incarnations().get(2, disk) != disk)
    time.sleep(SETTLE_SECONDS)
    new = squall.kubelet.pods()[lost.name]
    assert new.volume != lost.volume
    assert not new.is_ready, "an eviction would take the second of three replicas"
    squall.kvctl("squall-1", "balance resume")
    eventually("the new pod is ready", lambda: new.is_ready)
    assert all(len(partition["voters"]) >= 3 for partition in squall.partitions())
    squall.resize(6)


def shrinking_while_a_pod_is_down(squall: Installation) -> None:
    squall.resize(6)
    old = squall.kubelet.pods()
    squall.break_host("squall-6")
    squall.resize(4)
    assert not (old["squall-5"].volume / "node-5").exists()
    assert (old["squall-6"].volume / "node-6").exists()

    # One volume is empty now, and the other has the data of a removed member.
    squall.kubelet.broken.clear()
    squall.resize(6)
    assert all(node["replicas"] > 0 for node in squall.nodes().values())
    assert list(old["squall-6"].volume.glob("removed-*/wal"))
    assert "DataSetAside" in squall.events("squall-6")


def stop_and_start(squall: Installation) -> None:
    squall.resize(6)
    disks = squall.incarnations()
    squall.serving_min = 0
    squall.scale(0)
    eventually("all pods are gone", lambda: not squall.kubelet.pods())
    squall.resize(6)
    assert squall.incarnations() == disks


def shrinking(squall: Installation) -> None:
    squall.resize(6)
    old = squall.kubelet.pods()
    squall.resize(4)
    assert all(len(partition["voters"]) == 3 for partition in squall.partitions())
    for id in 5, 6:
        assert not (old[f"squall-{id}"].volume / f"node-{id}").exists(), "it was not drained"
    assert not any(old[f"squall-{id}"].is_deleted for id in range(1, 5))


def refused_drain(squall: Installation) -> None:
    squall.resize(4)
    squall.kvctl("squall-1", "database set 0 --replicas 4")
    squall.resize(4)
    pod, disks = squall.kubelet.pods()["squall-4"], squall.incarnations()
    squall.scale(3)
    eventually("the pod reports the refusal", lambda: "DrainRefused" in squall.events(pod.name))
    assert pod.is_running()

    # The pod that drains must not stand in for one that is down.
    squall.break_host("squall-1")
    budget = ("get", "poddisruptionbudget/squall", "--output=jsonpath={.status.disruptionsAllowed}")
    eventually("the budget allows no eviction", lambda: kubectl(*budget) == "0")
    squall.wait_until_available(3)
    rollout = subprocess.Popen([PACKAGING / "kubernetes/rollout"])
    time.sleep(SETTLE_SECONDS)
    assert rollout.poll() is None, "the rollout reports success while a pod is down"
    rollout.terminate()
    squall.kubelet.broken.clear()

    squall.scale(4)
    eventually("the pod stops", lambda: pod.is_gone)
    squall.resize(4)
    assert squall.incarnations() == disks
    squall.kvctl("squall-1", "database set 0 --replicas 3")
    squall.resize(4)


def interrupted_drain(squall: Installation) -> None:
    squall.resize(4)
    pod, disks = squall.kubelet.pods()["squall-4"], squall.incarnations()
    squall.kvctl("squall-1", "balance pause")
    squall.scale(3)
    eventually("the node drains", lambda: squall.nodes()[4]["is_draining"])
    kubectl("delete", "pod", pod.name, "--grace-period=1")
    squall.scale(4)
    eventually("the next pod ends the drain", lambda: not squall.nodes()[4]["is_draining"])
    squall.kvctl("squall-1", "balance resume")
    squall.resize(4)
    assert squall.incarnations() == disks


def shrinking_without_the_api(squall: Installation) -> None:
    squall.resize(4)
    pod = squall.kubelet.pods()["squall-4"]
    role = kubectl("get", "role/squall", "--output=jsonpath={.rules[0]}")
    kubectl("patch", "role/squall", "--type=json", '-p=[{"op": "remove", "path": "/rules/0"}]')
    squall.scale(3)
    eventually("the pod stops", lambda: pod.is_gone)
    assert "NotDrained" in squall.events(pod.name)
    assert (pod.volume / "node-4").exists()
    patch = [{"op": "add", "path": "/rules/0", "value": json.loads(role)}]
    kubectl("patch", "role/squall", "--type=json", f"-p={json.dumps(patch)}")
    squall.resize(3)


# Those before `growth` need three pods. Those after it need partitions.
SCENARIOS = {
    scenario.__name__: scenario
    for scenario in (
        values.wrong_values,
        values.rendered_values,
        releases.plain_yaml,
        releases.second_release,
        releases.adoption,
        releases.adoption_of_the_first_manifest,
        rollout_while_a_pod_is_down,
        lost_volume,
        new_pod_that_leads,
        growth,
        rollout_of_six,
        lost_host,
        shrinking_while_a_pod_is_down,
        stop_and_start,
        shrinking,
        refused_drain,
        interrupted_drain,
        shrinking_without_the_api,
        releases.upgrade_after_scaling,
        releases.rollback_after_scaling,
        releases.upgrade_with_the_autoscaler,
        releases.larger_volumes,
        releases.reinstallation,
    )
}


def keep_logs(folder: Path, target: Path | None) -> None:
    if target:
        target.mkdir(parents=True, exist_ok=True)
        for log in folder.glob("*.log"):
            shutil.copy(log, target)


def fail(folder: Path, logs: Path | None, error: BaseException | None) -> None:
    """Ends the test from any thread."""
    threading.excepthook = lambda _: None
    keep_logs(folder, logs)
    for log in sorted(folder.glob("*.log")):
        print(f"-- {log.name}", *log.read_text().splitlines()[-10:], sep="\n")
    traceback.print_exception(error)
    shutil.rmtree(folder, ignore_errors=True)
    os._exit(1)


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--programs", type=Path, default=Path("bin"))
    parser.add_argument("--partitions", type=int, default=1, help="of the new cluster")
    parser.add_argument("--logs", type=Path, help="a folder in which to keep the logs")
    parser.add_argument("scenarios", nargs="*", default=SCENARIOS, help=", ".join(SCENARIOS))
    arguments = parser.parse_args()
    if os.getpid() != 1:
        parser.error("start this test with packaging/test/kubernetes/run")
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as temporary:
        folder = Path(temporary)
        threading.excepthook = lambda thread: fail(folder, arguments.logs, thread.exc_value)
        try:
            programs = arguments.programs.resolve()
            squall = Installation(ControlPlane(folder), programs, "default", "squall", "squall")
            squall.values["settings"]["partitions"] = arguments.partitions
            print(squall.helm("install"))
            squall.start_client()
            for name in arguments.scenarios:
                print(f"-- {name}")
                squall.client.pause_seconds_max = squall.client.failures = 0
                started = time.monotonic()
                SCENARIOS[name](squall)
                squall.serving_min = 2
                squall.wait_for_writes()
                squall.kvctl("squall-1", "check")
                pause, failures = squall.client.pause_seconds_max, squall.client.failures
                print(f"took {time.monotonic() - started:.0f} s", end="; ")
                print(f"writes paused for at most {pause:.1f} s, and {failures} failed")
        except Exception as error:
            fail(folder, arguments.logs, error)
        keep_logs(folder, arguments.logs)
        # The pods lose their files now.
        threading.excepthook = lambda _: None


if __name__ == "__main__":
    main()
