"""When `bft cluster begin` may spend a marker: only if the replica cannot have voted on an earlier volume."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from bft.common.config import load_cluster
from bft.common.proofs.epochs import Epochs, load_epochs
from bft.errors import BftError
from bft.ops.founding.new_cluster import Terms, create_cluster, found, joining_card
from bft.ops.founding.provisioning import MemberPlan, create_member
from bft.ops.governance import first_start
from bft.ops.governance.first_start import FirstStarts, Position, Timing, judge_timing
from bft.storage.first_start import Marker

NEW, RAN, SILENT = Position(stable=0), Position(stable=512), Position("connection refused")
DENIES = Position("certificate not accepted", denies_access=True)


@pytest.fixture(scope="module")
def epochs(tmp_path_factory: pytest.TempPathFactory) -> Epochs:
    return Epochs((create_cluster(tmp_path_factory.mktemp("timing") / "c", MemberPlan(), Terms()),))


@pytest.mark.parametrize(
    ("positions", "timing"),
    [
        ([NEW, NEW, NEW, NEW], Timing.IN_TIME),
        ([NEW, NEW, NEW, SILENT], Timing.IN_TIME),
        ([NEW, NEW, NEW, RAN], Timing.IN_TIME),
        ([NEW, NEW, SILENT, SILENT], Timing.UNKNOWN),
        ([NEW, NEW, DENIES, DENIES], Timing.UNKNOWN),
        ([NEW, NEW, RAN, SILENT], Timing.UNKNOWN),
        ([NEW, NEW, RAN, RAN], Timing.TOO_LATE),
    ],
    ids=[
        "a founding",
        "a hostile member keeps silent",
        "a hostile member invents a checkpoint",
        "no quorum answers",
        "a refusal confirms nothing",
        "a hostile member hides the checkpoint, and a correct replica is down",
        "a hostile member hides the checkpoint",
    ],
)
def test_a_founders_first_start_requires_a_quorum_reporting_no_checkpoint(epochs, positions, timing):
    assert judge_timing(epochs, epochs.current.replica_keys[0], positions) is timing


@pytest.mark.parametrize(
    ("is_new_member", "positions", "timing"),
    [
        (False, [RAN, RAN, RAN, SILENT], Timing.IN_TIME),
        (False, [RAN, RAN, SILENT, DENIES], Timing.UNKNOWN),
        (True, [DENIES, DENIES, DENIES, RAN], Timing.IN_TIME),
        (True, [DENIES, SILENT, SILENT, SILENT], Timing.UNKNOWN),
    ],
)
def test_a_newcomers_first_start_requires_a_quorum_still_in_the_previous_epoch(
    epochs, is_new_member, positions, timing
):
    assert judge_timing(epochs, bytes(32), positions, is_new_member=is_new_member) is timing


def test_a_replica_from_an_earlier_epoch_cannot_have_a_first_start(epochs):
    later = Epochs(configs=(epochs.current, replace(epochs.current, epoch=1)), proofs=(b"",))
    assert judge_timing(later, epochs.current.replica_keys[0], [NEW] * 4) is Timing.TOO_LATE


async def attempt(tmp_path, monkeypatch, position: Position, *, is_newcomer: bool = False) -> dict[int, Position]:
    """One round of the command for replica 0, whose peers are silent."""

    async def ask(_cluster, replica, _identity):
        return position if replica == 0 else SILENT

    monkeypatch.setattr(first_start, "ask_position", ask)
    config = load_cluster(tmp_path / "c")
    current = replace(config, replicas=config.replicas[1:]) if is_newcomer else config
    return await FirstStarts(Mock(), Mock()).attempt(Epochs((current,)), config, {0: tmp_path / "c" / "replica-0"})


async def test_a_blank_replica_that_reports_a_slow_disk_keeps_its_marker(tmp_path, monkeypatch):
    create_cluster(tmp_path / "c", MemberPlan(), Terms())
    await attempt(tmp_path, monkeypatch, Position(stable=0, blank_volume="a", not_ready="it is waiting for its disk"))
    assert Marker.of(tmp_path / "c" / "replica-0").is_unused


async def test_a_newcomer_that_has_lost_its_volume_is_not_added(tmp_path, monkeypatch):
    create_cluster(tmp_path / "c", MemberPlan(), Terms())
    Marker.of(tmp_path / "c" / "replica-0").bind("a")
    with pytest.raises(BftError, match="--cancel"):
        await attempt(tmp_path, monkeypatch, Position(blank_volume="b"), is_newcomer=True)


def test_a_member_that_returns_under_its_old_name_is_a_new_member(tmp_path):
    plans = [MemberPlan(name=name, replicas=1, base_port=7100 + at) for at, name in enumerate("abcd")]
    found(tmp_path / "a", [create_member(tmp_path / plan.name, plan)[0] for plan in plans], Terms())
    card, _ = create_member(tmp_path / "again", plans[0])
    assert joining_card(tmp_path / "a", load_epochs(tmp_path / "a")) is None
    assert first_start._with_own_member(tmp_path / "again", load_epochs(tmp_path / "a")).member("a") == card.member
