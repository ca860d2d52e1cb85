"""A client, a new replica or a returning replica finds the present replicas, and cannot be misled."""

from dataclasses import replace
from pathlib import Path

import pytest

from bft.codec.auth import KeySigner
from bft.config import Address, ClusterConfig, ReplicaEntry
from bft.core.quorum import Quorums
from bft.errors import InvalidMessage, VerificationFailed
from bft.governance.reconfiguration import SEQ
from bft.proofs.epochs import Epochs, ReplicaChange, make_epoch_proof
from bft.protocol.messages import Checkpoint, CheckpointCertificate
from bft.state.system_records import SystemRecord
from bft_crypto.ca import CertificateAuthority
from bft_crypto.ca_commands import CaCommand, sign_command
from bft_crypto.keys import PrivateKey
from tests.integration.harness import make_cluster
from tests.restored import snapshot_of

LATER = 1 << 62
SEQUENCE = 128


class World:
    """A cluster's files, with all keys at hand."""

    def __init__(self, directory: Path, n: int = 4) -> None:
        self.config = make_cluster(directory, n)
        self.authority = CertificateAuthority.load(directory / "ca")
        self.keys = {
            key.public.raw: key for i in range(n) for key in [PrivateKey.load(directory / f"replica-{i}/replica.key")]
        }

    def newcomer(self, replica: int) -> ReplicaEntry:
        key = PrivateKey.generate()
        self.keys[key.public.raw] = key
        return ReplicaEntry(replica, key.public.raw, *(Address("10.0.0.9", port) for port in (1, 2, 3)))

    def order(self, config: ClusterConfig, change: ReplicaChange) -> bytes:
        signed = self.authority.change_replica(config.epoch, change.digest, until_ns=LATER)
        return signed + change.encode()

    def certificate(
        self, config: ClusterConfig, root: bytes, signers: int, seq: int = SEQUENCE
    ) -> CheckpointCertificate:
        keys = [self.keys[entry.public_key] for entry in config.replicas[:signers]]
        votes = [KeySigner(key, config.domain).sign(Checkpoint(seq, root, i)) for i, key in enumerate(keys)]
        return CheckpointCertificate(tuple(votes))

    def proof(
        self, config: ClusterConfig, order: bytes, *, signers: int | None = None, ends_at: int = SEQUENCE
    ) -> bytes:
        state = snapshot_of(
            {SystemRecord.NEXT_EPOCH.tree_key(): SEQ.pack(ends_at) + order} | {b"%d" % i: b"x" for i in range(50)}
        )
        quorum = Quorums.of(len(config.replicas)).quorum
        return make_epoch_proof(self.certificate(config, state.root, quorum if signers is None else signers), state)


@pytest.fixture
def world(tmp_path):
    return World(tmp_path)


def test_the_proofs_of_all_epochs_lead_to_the_present_replicas(world, tmp_path):
    """Four replicas become seven and four again, and one replica moves to another machine."""
    epochs = Epochs((world.config,))
    for n in (4, 5, 6, 6, 5, 4):
        change = (
            ReplicaChange(n, world.newcomer(n), 0) if len(epochs.current.replicas) == n else ReplicaChange(n, None, 0)
        )
        epochs = epochs.extended((world.proof(epochs.current, world.order(epochs.current, change)),))
    epochs = epochs.extended(
        (world.proof(epochs.current, world.order(epochs.current, ReplicaChange(2, world.newcomer(2), 1))),)
    )
    assert [len(config.replicas) for config in epochs.configs] == [4, 5, 6, 7, 6, 5, 4, 4]
    assert epochs.current.replicas[2].peer.host == "10.0.0.9"
    assert epochs.current.parameters.begins.view == 1

    found = Epochs((world.config,)).follow(epochs.since(0))
    assert found.current == epochs.current
    assert Epochs(epochs.configs[:6], epochs.proofs[:5]).follow(epochs.since(5)).current == epochs.current
    epochs.save(tmp_path / "known")
    assert Epochs.load(world.config, tmp_path / "known") == epochs


def test_what_fewer_than_a_quorum_signed_leads_nowhere(world):
    change = ReplicaChange(4, world.newcomer(4), 0)
    with pytest.raises(VerificationFailed, match="it takes 3"):
        Epochs((world.config,)).extended((world.proof(world.config, world.order(world.config, change), signers=2),))


def test_a_quorum_of_stolen_keys_is_not_enough_without_the_ca(world, tmp_path):
    """An attacker with the old keys of replicas that were replaced long ago cannot forge a next epoch."""
    (tmp_path / "other").mkdir()
    forger = CertificateAuthority.create(tmp_path / "other", world.config.cluster)
    change = ReplicaChange(4, world.newcomer(4), 0)
    forged = forger.change_replica(0, change.digest, until_ns=LATER) + change.encode()
    with pytest.raises(VerificationFailed, match="no command of the cluster's CA"):
        Epochs((world.config,)).extended((world.proof(world.config, forged),))


def test_a_ca_command_counts_for_one_epoch_one_change_and_one_purpose(world):
    change, other = ReplicaChange(4, world.newcomer(4), 0), ReplicaChange(4, world.newcomer(4), 0)
    first = Epochs((world.config,))
    order = world.order(world.config, change)
    second = first.extended((world.proof(world.config, order),))
    appointment = sign_command(
        world.authority._key, world.config.domain, CaCommand.APPOINT, change.digest, until_ns=LATER
    )
    for epochs, forged in (
        (second, order),
        (first, order[: -len(change.encode())] + other.encode()),
        (first, appointment + change.encode()),
        (first, b""),
    ):
        with pytest.raises(VerificationFailed):
            epochs.extended((world.proof(epochs.current, forged),))


def test_an_epoch_ends_at_one_checkpoint_only(world):
    """An earlier or later checkpoint has the CA's command, too, but not the last state."""
    order = world.order(world.config, ReplicaChange(4, world.newcomer(4), 0))
    with pytest.raises(VerificationFailed, match="goes on after checkpoint 128"):
        Epochs((world.config,)).extended((world.proof(world.config, order, ends_at=2 * SEQUENCE),))


def test_garbage_leads_nowhere(world):
    for garbage in (b"", b"\x90", b"\x91\xc4\x01x", bytes(1000)):
        with pytest.raises(InvalidMessage):
            Epochs((world.config,)).follow(garbage)


@pytest.mark.parametrize(
    ("n", "replica", "is_new", "view", "why"),
    [
        (4, 5, True, 0, "the next new replica is 4"),
        (4, 2, False, 0, "cannot leave"),
        (4, 2, True, 2, "cannot lead"),
        (4, 4, True, 4, "cannot lead"),
        (4, 3, False, 3, "cannot lead"),
        (1, 1, True, 0, "no quorum"),
        (3, 2, True, 0, None),
        (4, 2, True, 0, None),
        (7, 6, False, 0, None),
    ],
)
def test_the_replicas_that_stay_are_a_quorum_and_lead(tmp_path, n, replica, is_new, view, why):
    world = World(tmp_path, n)
    change = ReplicaChange(replica, world.newcomer(replica) if is_new else None, view)
    if why is None:
        assert len(change.apply(world.config.replicas)) == max(n, replica + 1) - (not is_new)
    else:
        with pytest.raises(InvalidMessage, match=why):
            change.apply(world.config.replicas)


def test_no_replica_gets_the_key_of_another(world):
    stolen = replace(world.config.replicas[1], id=4)
    with pytest.raises(InvalidMessage, match="same key"):
        ReplicaChange(4, stolen, 0).apply(world.config.replicas)


def test_the_digest_that_the_ca_signs_binds_every_part_of_a_change():
    addresses = [Address.parse(f"127.0.0.1:{port}") for port in (1, 2, 3, 4)]
    key, other_key = (PrivateKey.generate().public.raw for _ in range(2))
    entry = ReplicaEntry(3, key, addresses[0], addresses[1], addresses[2])
    entries = [
        None,
        entry,
        replace(entry, public_key=other_key),
        replace(entry, peer=addresses[3]),
        replace(entry, client=addresses[3]),
        replace(entry, admin=addresses[3]),
    ]
    changes = [ReplicaChange(replica, each, view) for replica in (2, 3) for each in entries for view in (0, 1)]
    assert len({change.digest for change in changes}) == len(changes)
