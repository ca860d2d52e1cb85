"""The objects that `bft cluster kubernetes` prints.  tests/outside/kubernetes/test_kubelet.py runs them."""

import json
import os
import subprocess
from base64 import b64decode
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml
from msgspec import structs

from bft.cli.kubernetes import kubernetes
from bft.common.config import Address, load_cluster
from bft.common.config.replica import load_replica
from bft.common.config.status import ImageStatus
from bft.errors import ConfigurationError, EnvironmentFailure, ExitCode
from bft.ops.directory import ClusterDirectory
from bft.ops.doctor.stopped_replicas import explain_silence
from bft.ops.founding.certificates import CertificateRegistry
from bft.ops.founding.joining import Joining, replica_directories
from bft.ops.founding.new_cluster import Terms, create_cluster, found, join, settle
from bft.ops.founding.provisioning import MemberPlan, create_member, write_replica
from bft.ops.kubernetes.clients import _BACKUP_SCRIPT
from bft.ops.kubernetes.generator import ClientOptions, generate
from bft.ops.kubernetes.kubectl import Kubectl, Service
from bft.ops.kubernetes.objects import VOLUME
from bft.ops.kubernetes.replicas import ReplicaOptions, replica_objects
from bft.ops.machines.placement import note_restore
from bft.ops.running.lifecycle import bring_up, read_logs, shut_down
from bft.protocol.rules.limits import HISTORY_BYTES, STORE_BYTES_MAX
from bft.replica.first_start import prepare_volume
from bft.replica.monitoring.status import image_status
from bft.storage.first_start import Marker, Volume
from tests.helpers.processes.cluster import ProcessCluster
from tests.helpers.status.reports import down

NAMES = ("bft-0", "bft-1", "bft-2", "bft-3")
OPTIONS = ReplicaOptions(image="bft:1", storage="1Gi")


@pytest.fixture(autouse=True)
def existing(monkeypatch) -> dict[str, Service]:
    """The Services that kubectl finds."""
    services: dict[str, Service] = {}
    monkeypatch.setattr(Kubectl, "services", lambda _: services)
    return services


def made(directory: Path, *hosts: str) -> Path:
    create_cluster(directory / "prod", MemberPlan(hosts=hosts), Terms())
    return directory / "prod"


@pytest.fixture(scope="module")
def members(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directories of the founders north and west, and of `fifth`, which joins."""
    root = tmp_path_factory.mktemp("members")
    hosts = {name: f"bft.{name}.example" for name in ("north", "south", "east", "fifth")} | {"west": "192.0.2.4"}
    cards = {
        name: create_member(root / name, MemberPlan(name=name, replicas=1, hosts=[host], base_port=7100 + place))[0]
        for place, (name, host) in enumerate(hosts.items())
    }
    del cards["fifth"]
    for name in ("north", "west"):
        found(root / name, [*cards.values()], Terms())
    join(root / "fifth", root / "north")
    return root


@pytest.fixture
def cluster(tmp_path: Path) -> Path:
    return made(tmp_path, *NAMES)


def manifests(cluster: Path, *, public: bool = False, **more: Any) -> Any:
    return generate(cluster, replace(OPTIONS, public=public), **more).document


def objects(cluster: Path, kind: str, *, public: bool = False) -> dict[str, Any]:
    items = manifests(cluster, public=public)["items"]
    return {item["metadata"]["name"]: item for item in items if item["kind"] == kind}


def test_no_pod_can_read_the_key_of_another_replica(cluster):
    secrets = objects(cluster, "Secret")
    for replica, (name, pod) in enumerate(objects(cluster, "StatefulSet").items()):
        files, _ = pod["spec"]["template"]["spec"]["volumes"]
        assert files["projected"]["sources"] == [{"configMap": {"name": name}}, {"secret": {"name": name}}]
        key = (cluster / f"replica-{replica}" / "replica.key").read_bytes()
        holders = [other for other, secret in secrets.items() if key in map(b64decode, secret["data"].values())]
        assert holders == [name]


def test_no_manifest_contains_the_ca_key(cluster):
    key = (cluster / "ca" / "ca.key").read_bytes()
    assert not any(key in map(b64decode, secret["data"].values()) for secret in objects(cluster, "Secret").values())


def test_every_host_that_a_replica_dials_has_a_kubernetes_service(cluster):
    assert tuple(objects(cluster, "Service")) == NAMES


def test_one_replica_is_drained_at_a_time(cluster):
    (budget,) = objects(cluster, "PodDisruptionBudget").values()
    assert budget["spec"]["minAvailable"] == 3  # `maxUnavailable` would forget a replica whose pod is missing


def test_every_container_declares_its_resources(cluster):
    """Otherwise no pod can be created in a namespace with a ResourceQuota."""
    pod = objects(cluster, "StatefulSet")["bft-0"]["spec"]["template"]["spec"]
    assert all(each["resources"].keys() == {"requests", "limits"} for each in pod["containers"])


def test_a_renumbered_replica_keeps_its_kubernetes_objects(cluster):
    """The last replica gets the number of a removed one, and Kubernetes refuses to change a selector."""
    before = replica_directories(cluster)
    after = {structs.replace(entry, id=3 - entry.id): path for entry, path in before.items()}
    config = load_cluster(cluster)
    assert replica_objects(config, after, {}, OPTIONS) == replica_objects(config, before, {}, OPTIONS)


def sources(cluster: Path, *, public: bool = False) -> dict[int, str]:
    """The sources that may connect to each port."""
    (policy,) = objects(cluster, "NetworkPolicy", public=public).values()
    rules = policy["spec"]["ingress"]
    return {each["port"]: "pods" if "from" in rule else "all" for rule in rules for each in rule["ports"]}


def test_only_pods_reach_the_peer_port_unless_the_cluster_is_public(cluster):
    assert sources(cluster) == {7100: "pods", 7200: "all", 7300: "pods"}
    assert sources(cluster, public=True)[7100] == "all"


@pytest.mark.parametrize(("member", "port"), [("north", 7100), ("fifth", 7103)])
def test_a_consortium_members_peer_and_client_ports_are_open_to_all(members, member, port):
    assert sources(members / member) == {port: "all", port + 100: "all", port + 200: "pods"}


@pytest.mark.parametrize(("member", "name"), [("north", "bft"), ("fifth", "bft"), ("west", "bft-192-0-2-4")])
def test_a_members_load_balancer_exposes_its_replica_without_the_admin_port(members, member, name):
    assert list(objects(members / member, "StatefulSet", public=True)) == [name]
    outside = objects(members / member, "Service", public=True)[f"{name}-public"]["spec"]
    assert (outside["type"], [each["name"] for each in outside["ports"]]) == ("LoadBalancer", ["peer", "client"])


def test_the_node_of_a_members_only_replica_can_be_drained(members):
    (budget,) = objects(members / "north", "PodDisruptionBudget").values()
    assert budget["spec"]["minAvailable"] == 0


def test_the_pod_of_a_member_that_joins_later_waits_to_be_added(members, tmp_path):
    config = start_pod(tmp_path, members / "fifth", "bft")
    assert config.joins
    assert config.member_card.exists()


def test_reapplying_the_manifests_restarts_no_pod(cluster):
    """Otherwise a new image would stop all replicas together, because each has a separate StatefulSet."""
    pods = objects(cluster, "StatefulSet").values()
    assert {pod["spec"]["updateStrategy"]["type"] for pod in pods} == {"OnDelete"}


def test_the_manifests_include_a_joining_replica(cluster):
    (cluster / "replica-4").mkdir()
    offer = write_replica(cluster / "replica-4", CertificateRegistry(cluster).authority, Address("bft-4", 7100), None)
    settle(cluster / "replica-4", 4, (cluster / "cluster.toml").read_bytes(), joining=offer)
    Joining(offer, b"", 0, "bft-4").save(cluster)
    assert tuple(objects(cluster, "Service")) == (*NAMES, "bft-4")


def start_pod(root: Path, cluster: Path, pod: str = "bft-2") -> Any:
    """Mount the pod's files and an empty volume below `root`, and return the replica's configuration."""
    (root / "replica").mkdir()
    (root / "volume").mkdir()
    for file, text in objects(cluster, "ConfigMap")[pod]["data"].items():
        (root / "replica" / file).write_text(text)
    for file, content in objects(cluster, "Secret")[pod]["data"].items():
        (root / "replica" / file).write_bytes(b64decode(content))
    (container,) = objects(cluster, "StatefulSet")[pod]["spec"]["template"]["spec"]["containers"]
    environment = {each["name"]: each["value"].replace("/volume", f"{root}/volume") for each in container["env"]}
    config = load_replica(root / "replica", environment)
    prepare_volume(config)
    return config


def test_a_pod_starts_on_a_blank_volume_without_the_marker(cluster, tmp_path):
    config = start_pod(tmp_path, cluster)
    assert (config.id, config.listen_peer) == (2, Address("::", 7100))
    assert Volume(config.data).blank_id
    assert Marker.of(cluster / "replica-2").is_unused


def test_a_pod_notices_that_another_image_was_applied(cluster, tmp_path):
    config = start_pod(tmp_path, cluster)
    config.wanted_image.write_text("bft:2")
    assert image_status(config) == ImageStatus(running="bft:1", wanted="bft:2")


def test_the_statefulsets_of_release_0_1_can_be_updated_in_place(cluster):
    """Kubernetes refuses a change of these fields."""
    spec = objects(cluster, "StatefulSet")["bft-0"]["spec"]
    labels = {"app.kubernetes.io/name": "bft", "app.kubernetes.io/instance": load_cluster(cluster).cluster}
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    assert spec["serviceName"] == "bft-0"
    assert spec["selector"] == {"matchLabels": labels | {"bft/replica": "bft-0"}}
    assert spec["volumeClaimTemplates"] == [{"metadata": {"name": "volume"}, "spec": claim}]


# --- no second process with a pod's key


def test_no_command_starts_a_second_process_with_the_key_of_a_pod(cluster):
    manifests(cluster)
    Marker.of(cluster / "replica-0").spend()
    for command in (("cluster", "up", cluster), ("replica", "run", cluster / "replica-0")):
        assert "run on Kubernetes" in ProcessCluster(cluster).bft(*command, code=ExitCode.ENVIRONMENT)


@pytest.mark.parametrize("command", [bring_up, shut_down, partial(read_logs, lines=1)], ids=["up", "down", "logs"])
def test_a_command_that_cannot_manage_pods_refuses_without_waiting_for_them(cluster, monkeypatch, command):
    manifests(cluster)
    monkeypatch.setattr("bft.client.admin.discover", lambda *_: pytest.fail("the pods were asked"))
    monkeypatch.setattr(ClusterDirectory, "outsiders", [cluster / "replica-4"])  # it is joining
    with pytest.raises(EnvironmentFailure, match="run on Kubernetes"):
        list(command(ClusterDirectory.open(cluster)))


@pytest.mark.parametrize("is_noted", [True, False], ids=["generated by this release", "by release 0.1"])
def test_the_doctor_does_not_advise_starting_a_kubernetes_replica_locally(cluster, is_noted):
    if is_noted:
        manifests(cluster)
    (advice,) = explain_silence(ClusterDirectory.open(cluster), [down(0)])
    assert "cluster up" not in str(advice)


# --- namespaces


def namespaces(cluster: Path, **more: Any) -> set[str | None]:
    return {item["metadata"].get("namespace") for item in manifests(cluster, **more)["items"]}


def restored_from(old: Path, *hosts: str) -> Path:
    new = made(old.parent / "restored", *hosts)
    note_restore(new, old, load_cluster(old))
    return new


def test_the_namespace_is_derived_from_the_host_names(tmp_path):
    cluster = made(tmp_path, *[f"{name}.shop.svc" for name in NAMES])
    assert namespaces(cluster) == {"shop"}
    with pytest.raises(ConfigurationError, match="different namespaces"):
        manifests(cluster, namespace="another")


def test_a_cluster_stays_in_its_namespace(cluster):
    assert namespaces(cluster) == {None}
    assert namespaces(cluster, namespace="shop") == namespaces(cluster) == {"shop"}
    with pytest.raises(ConfigurationError, match="a second time"):
        manifests(cluster, namespace="another")


def test_service_names_owned_by_another_cluster_are_rejected(cluster, existing):
    existing["bft-1"] = Service("shop", "another-cluster")
    with pytest.raises(ConfigurationError, match="belongs to another-cluster"):
        manifests(cluster)


def test_a_cluster_deployed_by_0_1_stays_in_its_existing_namespace(cluster, existing):
    existing["bft-1"] = Service("legacy", load_cluster(cluster).cluster)
    assert namespaces(cluster) == {"legacy"}
    existing.clear()  # kubectl's context was changed
    assert namespaces(cluster) == {"legacy"}


def test_omitting_a_previously_used_option_causes_a_warning(cluster):
    assert generate(cluster, replace(OPTIONS, monitor="monitoring"), namespace="shop").warnings == []
    (warning,) = generate(cluster, OPTIONS).warnings
    assert "--monitor" in warning


@pytest.mark.parametrize("change", [{"storage": "16"}, {"image": ""}, {"monitor": "Bad_NS"}], ids=str)
def test_a_value_that_kubernetes_would_reject_is_rejected_up_front(cluster, change):
    with pytest.raises(ConfigurationError, match="invalid"):
        generate(cluster, replace(OPTIONS, **change))


def test_a_restored_cluster_with_the_old_names_gets_a_namespace_of_its_own(cluster):
    (namespace,) = namespaces(restored_from(cluster, *NAMES))
    assert namespace not in (None, "default")


@pytest.mark.parametrize("suffix", ["", ".shop.svc"])
def test_a_restored_cluster_is_refused_in_the_old_namespace(tmp_path, suffix):
    hosts = [name + suffix for name in NAMES]
    old = made(tmp_path, *hosts)
    manifests(old, namespace="shop")
    new = restored_from(old, *hosts)
    with pytest.raises(ConfigurationError, match="would replace"):
        manifests(new, namespace="shop")
    assert namespaces(new, namespace="shop", anyway=True) == namespaces(new) == {"shop"}


# --- a base for kustomize, and the programs beside the replicas


@pytest.fixture
def everything(cluster, tmp_path, monkeypatch) -> list[str]:
    """The command with all options."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("bft.ops.status.observation.open_present", ClusterDirectory.open)
    ProcessCluster(cluster).bft("ca", "gateway", cluster, "gateway", "--host", "prod-etcd")
    ProcessCluster(cluster).bft("ca", "gateway", cluster, "shop")
    options = "--gateway etcd --gateway http --certificate gateway.crt --key gateway.key --admit shop.crt"
    options += " --archive 1Gi --backups @daily --monitor monitoring"
    return ["cluster", "kubernetes", str(cluster), "--image", "bft:1", "--namespace", "prod", *options.split()]


def test_the_kustomize_base_plus_the_secrets_equals_the_printed_manifests(cluster, everything):
    printed = json.loads(ProcessCluster(cluster).bft(*everything))["items"]
    secrets = json.loads(ProcessCluster(cluster).bft(*everything, "--out", "base"))["items"]
    files = yaml.safe_load(Path("base/kustomization.yaml").read_text())["resources"]
    written = [item for file in files for item in yaml.safe_load_all(Path("base", file).read_text())]
    assert secrets == [item for item in printed if item["kind"] == "Secret"]
    assert sorted(map(json.dumps, written + secrets)) == sorted(map(json.dumps, printed))
    assert "PRIVATE KEY" not in json.dumps(written)


def test_only_replicas_count_for_their_disruption_budget(cluster, everything):
    items = json.loads(ProcessCluster(cluster).bft(*everything))["items"]
    others = [item for item in items if item["metadata"]["name"].removeprefix("prod-") in ("etcd", "http", "archive")]
    assert others
    assert all(item["metadata"]["labels"]["app.kubernetes.io/name"] != "bft" for item in others)


def test_regenerating_a_base_removes_obsolete_files_and_keeps_user_files(cluster, everything):
    ProcessCluster(cluster).bft(*everything, "--out", "base")
    Path("base/mine.yaml").write_text("{}")
    manifests(cluster, base=Path("base"))
    assert Path("base/mine.yaml").exists()
    assert not Path("base/prod-etcd.yaml").exists()


def test_a_users_kustomization_is_never_overwritten(cluster, tmp_path):
    (tmp_path / "kustomization.yaml").write_text("{}")
    with pytest.raises(EnvironmentFailure, match="another directory"):
        manifests(cluster, base=tmp_path)


def test_a_cluster_that_uses_ip_addresses_is_rejected_with_advice(tmp_path):
    with pytest.raises(ConfigurationError, match="--host bft-0"):
        manifests(made(tmp_path, "127.0.0.1"))


def test_a_stuck_backup_job_fails_before_the_next_daily_one_is_due(cluster):
    items = manifests(cluster, clients=ClientOptions(backups="@daily"))["items"]
    (cron_job,) = [item for item in items if item["kind"] == "CronJob"]
    assert cron_job["spec"]["jobTemplate"]["spec"]["activeDeadlineSeconds"] < 24 * 3600


def test_the_default_volume_holds_the_default_number_of_backups_of_a_full_store():
    defaults = {option.name: option.default for option in kubernetes.params}
    options = ClientOptions()
    assert (defaults["backups_kept"], defaults["backup_storage"]) == (options.backups_kept, options.backup_storage)
    copies = options.backups_kept + 2  # the next backup, and its temporary files
    overhead = 1.5
    assert int(options.backup_storage.removesuffix("Gi")) << 30 > copies * overhead * (STORE_BYTES_MAX + HISTORY_BYTES)


def test_omitting_a_higher_number_of_kept_backups_causes_a_warning(cluster):
    generate(cluster, OPTIONS, ClientOptions(backups="@daily", backups_kept=30), namespace="shop")
    (warning,) = generate(cluster, OPTIONS, ClientOptions(backups="@daily")).warnings
    assert "--backups-kept 30" in warning


def test_the_backup_job_removes_only_its_own_old_backups(tmp_path):
    own = ["2001-01-01T000000Z.bft", "2001-01-02T000000Z.bft.new"]
    users = ["2001-before-upgrade.bft", "last-good.bft", "notes.new"]
    for name in own + users:
        (tmp_path / name).touch()
    fake = 'bft() { for word; do case $word in *.new) touch "$word";; esac; done; }\n'
    script = fake + _BACKUP_SCRIPT.replace(VOLUME, str(tmp_path))
    subprocess.run(["sh", "-euc", script], env=os.environ | {"KEEP": "1"}, check=True)
    left = {path.name for path in tmp_path.iterdir()}
    (latest,) = left - set(users)
    assert left >= set(users)
    assert latest not in own
