"""Kubernetes on a gateway, while the primary is killed, a replica lies and the gateway is killed: `make kubernetes`."""

import base64
import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest

from bft.ops.kubernetes.generator import generate
from bft.ops.kubernetes.replicas import ReplicaOptions
from tests.helpers.processes.cluster import ProcessCluster, kill
from tests.outside.kubernetes.control_plane import LEADERS, POLL_S, ControlPlane, Object, Refused, control_plane

PROGRAMS: Final = os.environ.get("KUBERNETES_BIN", "")
PODS: Final = 40
LIES: Final = "lying_replies + wrong_digest + lying_checkpoints"
CONFIG_MAPS: Final = "/api/v1/namespaces/trial/configmaps"

pytestmark = [pytest.mark.e2e, pytest.mark.skipif(not PROGRAMS, reason="`make kubernetes` installs Kubernetes")]

Change = tuple[str, str, str]  # the type of the event, the ConfigMap's name, its state


def manifest(kind: str, name: str, api_version: str = "v1", **fields: object) -> Object:
    return {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, **fields}


def say(text: str) -> None:
    sys.stdout.write(f"{time.strftime('%H:%M:%S')}  {text}\n")
    sys.stdout.flush()


class Journal:
    """A client that creates, changes and deletes ConfigMaps one after the other, and a watch of these ConfigMaps."""

    def __init__(self, plane: ControlPlane) -> None:
        self._plane = plane
        self.first_version = json.loads(plane.kubectl("get", "--raw", CONFIG_MAPS))["metadata"]["resourceVersion"]
        self.written: list[Change] = []
        self.seen: list[Change] = []
        self.writes_end, self.watch_ends = threading.Event(), threading.Event()

    def write(self) -> None:
        number = 0
        while not self.writes_end.is_set():
            name = f"entry-{number:04}"
            self._change(("ADDED", name, "new"), "create", "configmap", name, "--from-literal=state=new")
            self._change(("MODIFIED", name, "old"), "patch", "configmap", name, '--patch={"data": {"state": "old"}}')
            if number % 2:
                self._change(("DELETED", name, "old"), "delete", "configmap", name, "--wait=false")
            number += 1

    def _change(self, change: Change, *command: str) -> None:
        """Repeat a command until it has taken effect: a call that fails with the gateway may have been executed."""
        while not self.watch_ends.wait(POLL_S / 2):
            try:
                self._plane.kubectl(*command)
            except Refused as refusal:
                if ("already exists" if change[0] == "ADDED" else "NotFound") not in str(refusal):
                    say(f"repeating after: {str(refusal).strip()}")
                    continue
            self.written.append(change)
            return

    def watch(self) -> None:
        """Like Kubernetes' own clients, resume from the last event when the API server ends the watch."""
        version = self.first_version
        while not self.watch_ends.is_set():
            path = f"{CONFIG_MAPS}?watch=1&timeoutSeconds=20&resourceVersion={version}"
            with subprocess.Popen(self._plane.kubectl_command("get", "--raw", path), stdout=subprocess.PIPE) as watch:
                for event in map(json.loads, watch.stdout or ()):
                    found = event["object"]
                    if event["type"] == "ERROR":
                        say(f"the watch ended: {found['message']}")
                        assert found["code"] != 410, "events were lost"
                        continue
                    version, name = found["metadata"]["resourceVersion"], found["metadata"]["name"]
                    if name.startswith("entry-"):
                        self.seen.append((event["type"], name, found["data"]["state"]))


@contextmanager
def journal_in_use(plane: ControlPlane) -> Iterator[Journal]:
    """Yields a journal that is written until the block ends; then waits until the watch has the last change."""
    journal = Journal(plane)
    with ThreadPoolExecutor() as threads:
        writing, watching = threads.submit(journal.write), threads.submit(journal.watch)
        try:
            yield journal
            journal.writes_end.set()
            plane.wait_until(writing.done)
            plane.wait_until(lambda: watching.done() or journal.written[-1] in journal.seen)
        finally:
            journal.writes_end.set()
            journal.watch_ends.set()
    writing.result()
    watching.result()


def leader_leases(plane: ControlPlane) -> list[Object]:
    return [lease["spec"] for lease in plane.get("leases", *LEADERS, "--namespace=kube-system")["items"]]


def wait_for_renewals(plane: ControlPlane) -> None:
    """Wait until both leaders have renewed their leases."""
    times: list[set[str]] = [set() for _ in LEADERS]

    def have_renewed() -> bool:
        for seen, lease in zip(times, leader_leases(plane), strict=True):
            seen.add(lease["renewTime"])
        return all(len(seen) > 1 for seen in times)

    plane.wait_until(have_renewed)


def pod_template(release: str) -> Object:
    spec = {"terminationGracePeriodSeconds": 0, "containers": [{"name": "web", "image": "none"}]}
    return {"metadata": {"labels": {"app": "web", "release": release}}, "spec": spec}


def is_rolled_out(plane: ControlPlane, release: str) -> bool:
    """Whether exactly the wanted pods exist, each on a node.

    The API server marks a pod and then deletes it. If the gateway is killed in between, a kubelet would delete
    the pod again; here this function does so instead.
    """
    pods = plane.get("pods")["items"]
    if marked := [pod["metadata"]["name"] for pod in pods if "deletionTimestamp" in pod["metadata"]]:
        plane.kubectl("delete", "pods", *marked, "--force", "--wait=false", "--ignore-not-found")
    found = [(pod["metadata"]["labels"]["release"], "nodeName" in pod["spec"]) for pod in pods]
    return not marked and found == [(release, True)] * PODS


def deploy(plane: ControlPlane) -> None:
    """Make three nodes and a deployment, and wait until the pods are scheduled."""
    room = {"cpu": "64", "memory": "64Gi", "pods": "1000"}
    status = {"conditions": [{"type": "Ready", "status": "True"}], "capacity": room, "allocatable": room}
    plane.create(*(manifest("Node", name, status=status) for name in "abc"), manifest("Namespace", "trial"))
    plane.wait_until(lambda: plane.get("serviceaccount", "default"))
    spec = {
        "replicas": PODS,
        "strategy": {"rollingUpdate": {"maxUnavailable": "100%"}},  # without kubelets no pod becomes available
        "selector": {"matchLabels": {"app": "web"}},
        "template": pod_template("first"),
    }
    plane.create(manifest("Deployment", "web", "apps/v1", spec=spec))
    plane.wait_until(lambda: is_rolled_out(plane, "first"))


@contextmanager
def during_a_rollout(plane: ControlPlane, release: str) -> Iterator[None]:
    """Run the block while pods are being replaced.  The rollout must then finish, and both leaders must survive."""
    say(f"rollout: {release}")
    plane.kubectl("patch", "deployment", "web", "--patch", json.dumps({"spec": {"template": pod_template(release)}}))
    plane.wait_until(lambda: plane.get("replicasets", f"--selector=release={release}")["items"])
    yield
    plane.wait_until(lambda: is_rolled_out(plane, release))
    wait_for_renewals(plane)


def check_a_stale_update_is_refused(plane: ControlPlane) -> None:
    plane.create(manifest("ConfigMap", "contested"))
    stale = plane.get("configmap", "contested")
    plane.kubectl("label", "configmap", "contested", "changed=yes")
    with pytest.raises(Refused, match="Conflict"):
        plane.kubectl("replace", "--validate=false", given=stale)


def check_the_largest_secret_is_kept(plane: ControlPlane) -> None:
    data = {"large": base64.b64encode(os.urandom(1 << 20)).decode()}
    plane.create(manifest("Secret", "large", data=data))
    plane.kubectl("label", "secret", "large", "changed=yes")
    assert plane.get("secret", "large")["data"] == data


def check_custom_resources_are_kept(plane: ControlPlane) -> None:
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
    names = {"plural": "things", "kind": "Thing"}
    spec = {"group": "trial.example", "scope": "Namespaced", "names": names, "versions": [version]}
    plane.create(manifest("CustomResourceDefinition", "things.trial.example", "apiextensions.k8s.io/v1", spec=spec))
    plane.wait_until(lambda: plane.get("things"))
    things = [f"thing-{number:02}" for number in range(20)]
    plane.create(*(manifest("Thing", name, "trial.example/v1") for name in things))
    assert [thing["metadata"]["name"] for thing in plane.get("things")["items"]] == things


def is_compacted(plane: ControlPlane, version: str) -> bool:
    try:
        plane.kubectl("get", "--raw", f"{CONFIG_MAPS}?resourceVersion={version}&resourceVersionMatch=Exact")
    except Refused as refusal:
        return "too old" in str(refusal)
    return False


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_kubernetes_keeps_its_leaders_objects_and_events_through_faults(
    running: ProcessCluster, tmp_path: Path
) -> None:
    say(f"starting Kubernetes; the logs are in {tmp_path / 'kubernetes'}")
    with control_plane(Path(PROGRAMS), tmp_path / "kubernetes", running) as plane:
        say(f"deploying {PODS} pods")
        deploy(plane)
        holders = [(lease["holderIdentity"], lease["acquireTime"]) for lease in leader_leases(plane)]

        with journal_in_use(plane) as journal:
            with during_a_rollout(plane, "primary-is-killed"):
                faulty = running.status()["replicas"][0]["primary"]
                kill(running, faulty)
            # The same replica lies from here to the end, because four replicas tolerate one faulty replica.
            running.up("--replica", str(faulty), "--behaviour", f"{faulty}={LIES}")
            with during_a_rollout(plane, "replica-lies"):
                check_a_stale_update_is_refused(plane)
            with during_a_rollout(plane, "gateway-is-killed"):
                plane.kill("gateway")
                plane.start_gateway()
            say("a large secret, custom resources")
            check_the_largest_secret_is_kept(plane)
            check_custom_resources_are_kept(plane)

        say(f"comparing {len(journal.written)} changes with the watch and with a list in pages")
        assert journal.seen == journal.written
        deleted = {name for kind, name, _ in journal.written if kind == "DELETED"}
        kept = [(name, "old") for kind, name, _ in journal.written if kind == "ADDED" and name not in deleted]
        listed = [(one["metadata"]["name"], one) for one in plane.get("configmaps", "--chunk-size=3")["items"]]
        assert [(name, one["data"]["state"]) for name, one in listed if name.startswith("entry-")] == kept

        say("compaction, and deleting the namespace")
        plane.wait_until(lambda: is_compacted(plane, journal.first_version))
        plane.kubectl("delete", "namespace", "trial", "--wait=false")
        plane.wait_until(lambda: not plane.kubectl("get", "namespace", "trial", "--ignore-not-found"))
        assert plane.get("pods,secrets,things", "--all-namespaces")["items"] == []

        wait_for_renewals(plane)
        assert [(lease["holderIdentity"], lease["acquireTime"]) for lease in leader_leases(plane)] == holders
        assert "code = Unimplemented" not in plane.log("kube-apiserver")
        assert "Traceback" not in plane.log("gateway")


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_many_epochs_fit_only_with_server_side_apply(running: ProcessCluster, tmp_path: Path) -> None:
    """This is the limit on epochs in docs/reference/limits.md, with its remedy."""
    running.bft("cluster", "init", tmp_path / "pods", *[f"--host=bft-{n}.trial.svc" for n in range(4)])
    objects = generate(tmp_path / "pods", ReplicaOptions(image="bft:1", storage="1Gi"), anyway=True).document

    def with_epochs(kib: int) -> Object:
        config_map = next(item for item in objects["items"] if item["kind"] == "ConfigMap")
        config_map["binaryData"] = {"cluster.epochs": base64.b64encode(bytes(kib * 1024)).decode()}
        return objects

    with control_plane(Path(PROGRAMS), tmp_path / "kubernetes", running) as plane:
        plane.kubectl("create", "namespace", "trial")
        plane.kubectl("apply", given=with_epochs(185))
        with pytest.raises(Refused, match="annotations: Too long"):
            plane.kubectl("apply", given=with_epochs(195))
        for kib in (195, 1000):
            plane.kubectl("apply", "--server-side", "--force-conflicts", given=with_epochs(kib))
        with pytest.raises(Refused, match="Too long"):
            plane.kubectl("apply", "--server-side", "--force-conflicts", given=with_epochs(1025))
