"""A replica accepts a first-start order only for its own blank volume, and only once."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from bft.common.codec import Begin, Limits
from bft.common.config.replica import ReplicaConfig, load_replica
from bft.common.proofs.first_start import FirstStartOrder
from bft.consensus.effects import Amnesia
from bft.ops.founding.new_cluster import Terms, create_cluster
from bft.ops.founding.provisioning import MemberPlan
from bft.replica.first_start import FirstStart, begin_volume, prepare_volume
from bft.storage.directory import DataDirectory, Recovered
from bft.storage.first_start import BEGUN, BLANK, Marker, Volume
from bft.storage.wal_format import Identity
from bft_crypto.digests import sha256
from bft_crypto.key_files import open_key


@pytest.fixture
def config(tmp_path: Path) -> ReplicaConfig:
    """The configuration of a replica without its marker, on an empty volume."""
    create_cluster(tmp_path / "c", MemberPlan(), Terms())
    config = load_replica(tmp_path / "c" / "replica-0", {})
    config.first_start.unlink()
    prepare_volume(config)
    return config


def receiver(config: ReplicaConfig) -> FirstStart:
    return FirstStart(config, config.cluster.replica_keys[0], lambda: begin_volume(config))


def signed(config: ReplicaConfig, state: bytes = b"", *, epoch: int = 0, **changes: object) -> Begin:
    order = FirstStartOrder(config.cluster.replica_keys[0], Volume(config.data).blank_id, len(state), sha256(state))
    text = order._replace(**changes).signing_input(replace(config.cluster, epoch=epoch))  # type: ignore[arg-type]
    signature = open_key(config.data.parents[1] / "administrator.key").sign(text)
    return Begin(0, len(state), sha256(state), signature, 0, state)


def with_piece(message: Begin, offset: int, piece: bytes) -> Begin:
    return Begin(0, message.state_bytes, message.state_digest, message.signature, offset, piece)


def refusal(first_start: FirstStart, config: ReplicaConfig, message: Begin, *, may_have_voted: bool = False) -> str:
    return str(first_start.on_begin(message, config.cluster.members[0], may_have_voted=may_have_voted)["refusal"])


async def run_once(config: ReplicaConfig) -> Recovered:
    """Open the data, and record the amnesia as the core does."""
    prepare_volume(config)
    identity, limits = Identity(config.cluster.cluster, 0), Limits.of(config.cluster.parameters)
    data, recovered = DataDirectory.open(config.data, config.first_start, identity, config.durability, limits)
    if recovered.amnesiac:
        await data.wal.append([data.encode(Amnesia(0, 0))])
    await data.close()
    return recovered


async def test_a_blank_volume_keeps_its_id_across_restarts(config):
    before = Volume(config.data).blank_id
    assert (await run_once(config)).amnesiac
    await run_once(config)
    assert Volume(config.data).blank_id == before != ""


async def test_a_first_start_order_has_the_same_effect_as_a_marker(config):
    await run_once(config)
    assert refusal(receiver(config), config, signed(config)) == ""
    recovered = await run_once(config)
    assert (recovered.amnesiac, recovered.record_count) == (False, 0)
    assert not Volume(config.data).is_begun


async def test_a_replayed_first_start_order_has_no_effect_after_wal_loss(config):
    message = signed(config)
    refusal(receiver(config), config, message)
    await run_once(config)
    assert "in use" in refusal(receiver(config), config, message)
    shutil.rmtree(config.data)
    assert (await run_once(config)).amnesiac
    assert "is not signed" in refusal(receiver(config), config, message)


async def test_a_pending_first_start_does_not_erase_newly_signed_wal_records(config):
    await run_once(config)
    receiver(config).mark_used()
    begin_volume(config)
    assert (await run_once(config)).record_count == 1


async def test_a_pending_first_start_keeps_a_wal_written_by_0_1(config):
    await run_once(config)
    (config.data / BLANK).rename(config.data / BEGUN)  # 0.1 ignores the file
    assert (await run_once(config)).record_count == 1
    assert not Volume(config.data).is_begun


def test_a_rejoined_replica_rejects_a_first_start_order(config):
    message = signed(config)
    receiver(config).mark_used()
    assert "in use" in refusal(receiver(config), config, message)


@pytest.mark.parametrize(
    "change", [{"volume": "0" * 32}, {"replica_key": bytes(32)}, {"epoch": 1}, {"state_digest": bytes(32)}], ids=str
)
def test_a_mismatched_first_start_order_is_rejected(config, change):
    assert "is not signed" in refusal(receiver(config), config, signed(config, **change))
    assert Volume(config.data).blank_id


def test_a_replica_aware_of_a_checkpoint_rejects_a_first_start_order(config):
    assert "too long" in refusal(receiver(config), config, signed(config), may_have_voted=True)


def test_the_first_start_of_a_restored_cluster_requires_its_initial_state(config):
    restored = replace(config, cluster=replace(config.cluster, genesis_root=bytes(32)))
    assert "does not include the state" in refusal(receiver(restored), config, signed(config))


def test_an_interrupted_first_start_completes_with_the_last_piece_of_state(config):
    first_start, message = receiver(config), signed(config, b"abcdef")
    for offset, piece in [(0, b"abcd"), (0, b"ab"), (2, b"cd")]:
        assert refusal(first_start, config, with_piece(message, offset, piece)) == ""
    assert not Volume(config.data).is_begun
    assert not config.genesis.exists()
    assert refusal(first_start, config, with_piece(message, 4, b"ef")) == ""
    assert Volume(config.data).is_begun
    assert config.genesis.read_bytes() == b"abcdef"


@pytest.mark.parametrize(("offset", "piece"), [(0, b"abcdeX"), (0, b"abcdefg"), (3, b"def"), (6, b"")])
def test_a_first_start_requires_exactly_the_signed_state(config, offset, piece):
    assert refusal(receiver(config), config, with_piece(signed(config, b"abcdef"), offset, piece))
    assert not Volume(config.data).is_begun
    assert not config.genesis.exists()


def test_a_replica_with_a_marker_does_not_treat_its_volume_as_blank(config):
    other = load_replica(config.data.parents[1] / "replica-1", {})
    prepare_volume(other)
    assert Volume(other.data).blank_id == ""


def test_a_first_start_marker_is_valid_once_and_for_one_volume(config):
    marker = Marker.of(config.data.parents[1] / "replica-1")
    assert marker.bind("a")
    assert (marker.is_unused, marker.bind("a"), marker.bind("b"), marker.allows("b")) == (False, True, False, False)
    marker.spend()
    assert (marker.bind("a"), marker.allows("a"), marker.allows("")) == (False, False, False)
