"""What `bft cluster install` decides to do on a host, and what it refuses."""

import json
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest

from bft.common.config import load_cluster
from bft.common.config.addresses import ALL_IPV4_ADDRESSES, Address
from bft.errors import ConfigurationError, EnvironmentFailure, Outdated
from bft.ops.directory import ClusterDirectory
from bft.ops.founding.new_cluster import Terms, create_cluster
from bft.ops.founding.provisioning import MemberPlan
from bft.ops.governance.first_start import Timing
from bft.ops.progress import ignore
from bft.ops.releases import installed_release
from bft.ops.status.observation import Observation
from bft.ops.status.releases import Approved
from bft.protocol.rules.versions import NEWEST
from bft.releases.kept import keep
from bft_deploy.hosts import plan, probe, software, survey
from bft_deploy.hosts.plan import Placed, Replica, Step
from bft_deploy.hosts.survey import ARRIVING_KEY, KEY, Directory, Survey
from tests.helpers.processes.shop import SERVICE, ShopCode
from tests.helpers.status.reports import down, up

BARE = Survey(
    time_s=0,
    has_systemd=True,
    python="python3.14",
    has_venv=True,
    current="",
    previous="",
    previous_execution=None,
    has_service=False,
    has_own_variables=False,
    directories={},
    listen_errors=[],
    dial_errors=[],
)


@pytest.fixture(scope="module")
def new(tmp_path_factory: pytest.TempPathFactory) -> Replica:
    """Replica 0, whose directory is still on the administrator's machine."""
    directory = tmp_path_factory.mktemp("plan") / "prod"
    entry = create_cluster(directory, MemberPlan(hosts=["alpha"]), Terms()).replicas[0]
    digests = {KEY: "k", "first-start": "f"}
    return Replica(entry=entry, host="alpha", local=directory / "replica-0", digests=digests, listens=[entry.peer])


def host(**facts: Any) -> Survey:
    return msgspec.structs.replace(BARE, **facts)


def there(new: Replica, key: str = KEY, *, of: int = 0, **facts: Any) -> Directory:
    assert new.local is not None
    certificate = (new.local.parent / f"replica-{of}" / "replica.crt").read_text()
    usual = Directory(certificate=certificate, digests={key: "k"}, has_data=False, has_owner=True, is_running=False)
    return msgspec.structs.replace(usual, **facts)


def place(replica: Replica, directories: dict[str, Directory], **facts: Any) -> Placed:
    return plan.place_all([replica], host(directories=directories, **facts), "prod")[0]


@pytest.mark.parametrize(
    ("facts", "remedy"),
    [
        ({"python": ""}, "has no Python 3.14 or later"),
        ({"clock_offset_s": 16}, "NTP"),
        ({"has_systemd": False}, "container"),
        ({"has_own_variables": True}, "systemctl edit"),
    ],
)
def test_an_unsuitable_host_is_named_with_the_remedy(facts, remedy):
    plan.check_host("alpha", BARE, clock_bound_s=30)
    with pytest.raises(EnvironmentFailure, match=f"alpha.*{remedy}"):
        plan.check_host("alpha", host(**facts), clock_bound_s=30)


@pytest.mark.parametrize(("time_s", "offset_s"), [(60, 40), (110, 0), (150, 30)])
def test_a_slow_answer_does_not_count_as_a_wrong_clock(monkeypatch, time_s, offset_s):
    answer = f"Welcome!\nsurvey: {msgspec.json.encode(host(time_s=time_s)).decode()}\n"
    monkeypatch.setattr("bft.ops.machines.ssh.run", lambda *_, **__: answer)
    monkeypatch.setattr(survey, "time", type("Clock", (), {"time": iter([100, 120]).__next__}))
    assert survey.ask("alpha").clock_offset_s == offset_s


@pytest.mark.parametrize("field", ["python", "current", "previous"])
def test_a_host_cannot_pass_a_template_to_the_playbook(field):
    answer = json.dumps(msgspec.to_builtins(BARE) | {field: "{{ 1 }}"})
    with pytest.raises(EnvironmentFailure, match="alpha gave an invalid answer"):
        survey.parse("alpha", f"survey: {answer}")


@pytest.mark.parametrize("name", ["replica-{{ 1 }}", "replica-0/../../ca", "replica-0\n", "replica-0.bak"])
def test_a_directory_with_an_odd_name_is_never_used(new, name):
    with pytest.raises(EnvironmentFailure, match="rename it"):
        place(new, {name: there(new)})


@pytest.mark.parametrize(
    ("changes", "is_enabled", "fault"),
    [
        ({"current": "/old"}, True, "no link current"),
        ({"service": "/old.zip"}, True, "no link service.zip"),
        ({}, False, "at boot"),
    ],
)
def test_an_installation_is_judged_by_what_the_host_has_afterwards(new, changes, is_enabled, fault):
    links = {"current": "/new", "service.zip": "/new.zip"}
    placed = [place(new, {})]

    def after(*, is_enabled: bool, **fields: Any) -> Survey:
        directories = {"replica-0": msgspec.structs.replace(there(new), is_enabled=is_enabled)}
        fields = {"current": "/new", "service": "/new.zip", "directories": directories} | fields
        return msgspec.structs.replace(BARE, **fields)

    plan.check_installation("alpha", after(is_enabled=True), links, placed)
    with pytest.raises(EnvironmentFailure, match=fault):
        plan.check_installation("alpha", after(is_enabled=is_enabled, **changes), links, placed)


def test_a_started_replica_must_run_the_selected_version(new):
    directories = {"replica-0": msgspec.structs.replace(there(new), environment="/old")}
    placed = [place(new, {})]
    plan.check_running(msgspec.structs.replace(BARE, current="/old", directories=directories), placed)
    with pytest.raises(EnvironmentFailure, match="does not run /new"):
        plan.check_running(msgspec.structs.replace(BARE, current="/new", directories=directories), placed)


def test_a_host_cannot_ask_for_the_files_of_another_replica(new):
    assert place(new, {"replica-1": there(new, ARRIVING_KEY)}).unit.directory_name == "replica-0"


@pytest.mark.parametrize(
    ("key", "is_local", "step"),
    [
        ("", True, Step.SEND),
        (ARRIVING_KEY, True, Step.SEND),
        (ARRIVING_KEY, False, Step.ACTIVATE),
        (KEY, True, Step.KEEP),
        (KEY, False, Step.KEEP),
    ],
)
def test_a_repeated_run_continues_where_the_last_one_ended(new, key, is_local, step):
    replica = new if is_local else replace(new, local=None)
    assert place(replica, {"replica-0": there(new, key)}).step is step


def test_a_renumbered_replica_is_found_by_its_key(new):
    directories = {"replica-0": there(new, of=1), "replica-6": there(new)}
    assert place(replace(new, local=None), directories).unit.name == "bft-replica@6.service"


def test_an_empty_mounted_disk_does_not_prevent_an_installation(new):
    assert place(new, {"replica-0": there(new, "", certificate="")}).step is Step.SEND


@pytest.mark.parametrize(
    "facts", [{"of": 1}, {"of": 1, "key": ARRIVING_KEY}, {"certificate": ""}, {"key": "", "has_data": True}]
)
def test_keys_and_data_are_never_overwritten(new, facts):
    with pytest.raises(EnvironmentFailure, match="never overwritten"):
        place(new, {"replica-0": there(new, **facts)})


def test_a_wiped_host_gets_nothing_but_the_advice_to_replace_its_replica(new):
    with pytest.raises(EnvironmentFailure, match="reconfigure prod --replace 0 --host alpha"):
        place(replace(new, local=None), {})


@pytest.mark.parametrize("key", ["", ARRIVING_KEY, KEY])
def test_a_replica_that_runs_elsewhere_is_not_started_a_second_time(new, key):
    with pytest.raises(EnvironmentFailure, match="a second process"):
        place(replace(new, answers=True), {"replica-0": there(new, key)})


def test_neither_of_two_copies_on_a_host_is_chosen(new):
    with pytest.raises(EnvironmentFailure, match="several copies"):
        place(new, {"replica-0": there(new), "replica-0-old": there(new)})


def test_a_directory_that_has_run_locally_is_not_sent(new):
    with pytest.raises(EnvironmentFailure, match="has already run"):
        place(replace(new, has_run_here=True), {})


def test_a_port_in_use_stops_only_a_new_replica(new):
    assert place(new, {"replica-0": there(new)}, listen_errors=["in use"]).step is Step.KEEP
    with pytest.raises(EnvironmentFailure, match="alpha cannot listen on alpha:7100: in use"):
        place(new, {}, listen_errors=["in use"])


@pytest.mark.parametrize("digests", [{}, {ARRIVING_KEY: "k"}, {ARRIVING_KEY: "x", "first-start": "f"}])
def test_the_local_directory_is_kept_until_every_file_has_arrived_intact(new, digests):
    def check(arrived: dict[str, str]) -> None:
        plan.check_arrival(place(new, {}), host(directories={"replica-0": there(new, digests=arrived)}))

    check({ARRIVING_KEY: "k", "first-start": "f"})
    with pytest.raises(EnvironmentFailure, match="which was kept"):
        check(digests)


def timing(new: Replica, *seen: Observation, is_joining: bool = False) -> Timing:
    assert new.local is not None
    return plan.judge_first_start(load_cluster(new.local.parent), seen, is_joining=is_joining)


@pytest.mark.parametrize("is_joining", [False, True])
def test_silence_earns_no_first_start(new, is_joining):
    assert timing(new, *map(down, range(4)), is_joining=is_joining) is Timing.UNKNOWN


def test_one_liar_cannot_deny_the_founders_their_first_start(new):
    assert timing(new, down(0), down(1), up(2, last_executed=0), up(3, last_executed=99)) is Timing.UNKNOWN
    assert timing(new, down(0), down(1), up(2, last_executed=1), up(3, last_executed=99)) is Timing.TOO_LATE


def test_a_newcomer_is_in_time_only_if_a_quorum_has_not_added_it(new):
    assert timing(new, down(0), up(1), up(2), up(3), is_joining=True) is Timing.IN_TIME
    assert timing(new, down(0), down(1), up(2), up(3), is_joining=True) is Timing.UNKNOWN


def test_an_uninstall_finds_only_directories_with_the_replicas_own_key(new):
    directories = {"replica-0": there(new, of=1), "replica-6": there(new, ""), "replica-0/../x": there(new)}
    assert [unit.directory_name for unit in plan.units_with_key(new, host(directories=directories))] == ["replica-6"]


@pytest.mark.parametrize(
    ("answers", "facts", "previous"),
    [
        pytest.param(True, {"is_running": True, "environment": "B"}, "B", id="running"),
        pytest.param(False, {}, "B", id="stopped"),
        pytest.param(True, {"is_running": True, "environment": "A"}, "A", id="not restarted"),
        pytest.param(False, {"has_failed": True}, "A", id="crashed"),
        pytest.param(False, {"is_running": True, "environment": "B"}, "A", id="hanging"),
    ],
)
def test_the_way_back_leads_to_the_version_that_worked_last(new, answers, facts, previous):
    found = host(previous="A", current="B", directories={"replica-0": there(new, **facts)})
    placed = plan.place_all([replace(new, answers=answers)], found, "prod")
    assert plan.links_to("C", found, placed) == {"previous": previous, "current": "C"}
    assert plan.links_to("B", found, placed) == {"current": "B"}


def test_a_host_with_an_ipv6_address_gets_no_replica_that_listens_only_on_ipv4(new):
    with pytest.raises(EnvironmentFailure, match="IPv6"):
        place(replace(new, host="::1", listens=[Address(ALL_IPV4_ADDRESSES, 7100)]), {})


def test_going_back_is_refused_once_newer_rules_are_in_force():
    upgraded = host(previous="/opt/bft/.venv", previous_execution=2)
    plan.check_previous("alpha", upgraded, execution=2)
    with pytest.raises(Outdated, match="restoring a backup"):
        plan.check_previous("alpha", upgraded, execution=3)


def test_going_back_is_refused_if_the_previous_version_does_not_tell_which_rules_it_supports():
    with pytest.raises(EnvironmentFailure, match="could not tell which versions of execution"):
        plan.check_previous("alpha", host(previous="/opt/bft/versions/broken"), execution=4)


@pytest.mark.parametrize(
    ("path", "is_usable"),
    [
        ("/opt/python/bin/python3.14", True),
        ("/root/.pyenv/bin/python3.14", False),
        ("/home/a/python", False),
        ("", False),
    ],
)
def test_the_probe_accepts_only_a_python_that_runs_and_that_the_unit_can_see(monkeypatch, path, is_usable):
    monkeypatch.setattr(probe, "_output", lambda *_: path)
    assert probe.is_usable("python3.14") == is_usable


def test_the_probe_asks_an_installation_for_its_newest_version_of_execution():
    assert probe.newest_execution(Path(sys.executable).with_name("bft")) == NEWEST


def test_the_probe_reports_no_version_of_execution_for_a_missing_installation(tmp_path: Path):
    assert probe.newest_execution(tmp_path / "bft") is None


def test_only_an_approved_release_replaces_the_one_on_a_host(tmp_path: Path, monkeypatch):
    code = ShopCode(tmp_path / "code")
    monkeypatch.setenv("BFT_RELEASE_PATH", str(code.directory))
    first = create_cluster(tmp_path / "prod", MemberPlan(), Terms(service=SERVICE)).release
    cluster = ClusterDirectory.open(tmp_path / "prod")
    code.install(version=2)
    second = installed_release(SERVICE)
    assert second is not None

    def chosen(*digests: str, unapproved: bool = False) -> tuple[str, bool]:
        approved = Approved(digests[0], digests[1:], is_published=True) if digests else None
        service = software.choose_service(cluster, approved, unapproved=unapproved, report=ignore)
        assert service is not None
        return service.release.digest, service.replaces

    assert chosen() == chosen(first) == (first, False)
    assert chosen(first, second.digest) == chosen(first, unapproved=True) == (second.digest, True)
    monkeypatch.delenv("BFT_RELEASE_PATH")
    with pytest.raises(ConfigurationError, match="not on this machine"):
        chosen(second.digest)
    keep(cluster.directory, second)
    assert chosen(first, second.digest) == (second.digest, True)
