"""A backup file is written atomically and is trusted only as far as its certificate and root prove."""

import errno
import os

import pytest

from bft.common.codec import encode_body
from bft.common.codec.signer import KeySigner
from bft.common.config import Address, ClusterConfig, ReplicaEntry
from bft.common.proofs.envelope import Provenance
from bft.errors import DataDirectoryError, EnvironmentFailure, VerificationFailed
from bft.execution.position import restored_state
from bft.protocol import messages as m
from bft.protocol.parameters import Parameters
from bft.state.blocks import Blocks
from bft.state.nodes import is_record
from bft.state.snapshot import Snapshot
from bft.state.tree_keys import application_key, system_key
from bft.storage import backup
from bft_crypto.keys import PrivateKey
from bft_crypto.signatures import Domain
from tests.helpers.execution.restored import snapshot_of

KEYS = [PrivateKey(bytes(31) + bytes([i + 1])) for i in range(4)]
DOMAIN = Domain("c", 0)
PROVENANCE = Provenance("c", 0)
NOWHERE = Address("127.0.0.1", 1)
CONTENT = {application_key(b"k%d" % i): b"v%d" % i * (300 if i % 50 == 7 else 1) for i in range(100)}
STATE = snapshot_of(CONTENT)  # an inner node, leaves, and records with long values
BLOCKS = list(STATE.export())
OTHER = list(snapshot_of(CONTENT | {application_key(b"k99"): b"forged"}).export())
# Each with a correct checksum, as an attacker would write the file.
FORGERIES = {
    "another state": OTHER,
    "a subtree": BLOCKS[-1:],
    "no block": [],
    "a leaf of another state": [*BLOCKS[:-1], OTHER[-1]],
    "a surplus block at the end": [*BLOCKS, OTHER[-1]],
    "a record as the top block": [next(filter(is_record, BLOCKS))],
}
for at, block in enumerate(BLOCKS):
    before, after = BLOCKS[:at], BLOCKS[at + 1 :]
    FORGERIES[f"block {at} changed"] = [*before, block[:-1] + bytes([block[-1] ^ 1]), *after]
    FORGERIES[f"block {at} empty"] = [*before, b"", *after]
    FORGERIES[f"block {at} missing"] = [*before, *after]
    FORGERIES[f"block {at} twice"] = [*before, block, block, *after]
    if after:
        FORGERIES[f"block {at} after the next"] = [*before, after[0], block, *after[1:]]


@pytest.fixture
def config():
    entries = tuple(ReplicaEntry(i, key.public.raw, NOWHERE, NOWHERE, NOWHERE) for i, key in enumerate(KEYS))
    return ClusterConfig("c", 0, "x:Y", (), entries, Parameters(n=4))


def certificate(root: bytes = STATE.root, *, signers=(0, 1, 2), seq: int = 128) -> bytes:
    votes = tuple(KeySigner(KEYS[i], DOMAIN).sign(m.Checkpoint(seq, root, i)) for i in signers)
    return encode_body(m.StableCheckpoint(m.CheckpointCertificate(votes)))[1]


def test_a_backup_can_be_verified_with_public_keys_alone(config, tmp_path):
    backup.write(tmp_path / "b", PROVENANCE, certificate(), BLOCKS)
    found = backup.verify(tmp_path / "b", config)
    assert (found.certificate.seq, found.root) == (128, STATE.root)
    assert dict(found.load(Blocks()).items()) == CONTENT


@pytest.mark.parametrize("forgery", FORGERIES)
def test_a_backup_with_forged_missing_or_reordered_blocks_fails_verification(config, tmp_path, forgery):
    backup.write(tmp_path / "b", PROVENANCE, certificate(), FORGERIES[forgery])
    with pytest.raises(VerificationFailed, match=r"the file is damaged|the certificate requires"):
        backup.verify(tmp_path / "b", config)


@pytest.mark.parametrize("forgery", FORGERIES)
def test_a_backup_that_changes_after_it_was_verified_is_not_restored(config, tmp_path, forgery):
    backup.write(tmp_path / "b", PROVENANCE, certificate(), BLOCKS)
    found = backup.verify(tmp_path / "b", config)
    (tmp_path / "b").unlink()
    backup.write(tmp_path / "b", PROVENANCE, certificate(), FORGERIES[forgery])
    with pytest.raises(VerificationFailed, match="has changed"):
        found.load(Blocks())


def test_a_backup_never_overwrites_a_file_or_leaves_a_partial_file(tmp_path):
    (tmp_path / "b").write_bytes(b"precious")
    with pytest.raises(FileExistsError):
        backup.write(tmp_path / "b", PROVENANCE, certificate(), BLOCKS)

    def interrupted():
        yield BLOCKS[0]
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        backup.write(tmp_path / "c", PROVENANCE, certificate(), interrupted())
    assert [path.name for path in tmp_path.iterdir()] == ["b"]
    assert (tmp_path / "b").read_bytes() == b"precious"


def test_a_backup_is_synced_before_and_after_being_linked_into_place(tmp_path, monkeypatch):
    done = []
    monkeypatch.setattr(os, "fsync", lambda _: done.append("synced"))
    monkeypatch.setattr(os, "link", lambda *_: done.append("named"))
    backup.write(tmp_path / "b", PROVENANCE, certificate(), BLOCKS)
    assert done == ["synced", "named", "synced"]


def test_a_backup_works_without_hard_links_and_still_never_overwrites(tmp_path, monkeypatch):
    """On a USB stick, a backup used to read the whole state and then fail with "Operation not permitted"."""

    def refused(*_: object) -> None:
        raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))

    monkeypatch.setattr(os, "link", refused)
    backup.write(tmp_path / "a", PROVENANCE, certificate(), BLOCKS)
    written = (tmp_path / "a").read_bytes()
    with pytest.raises(FileExistsError):
        backup.write(tmp_path / "a", PROVENANCE, certificate(), ())
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir() if path.is_file()} == {"a": written}


@pytest.mark.parametrize(
    "forged",
    [certificate(signers=(0, 1)), certificate(signers=(0, 1, 1)), certificate(bytes(32)), b"", b"\xc1"],
    ids=["too few", "one twice", "another root", "none", "garbage"],
)
def test_a_backup_without_a_valid_quorum_certificate_is_rejected(config, tmp_path, forged):
    backup.write(tmp_path / "b", PROVENANCE, forged, BLOCKS)
    with pytest.raises(VerificationFailed):
        backup.verify(tmp_path / "b", config)


def test_a_flipped_bit_or_truncation_in_a_backup_is_detected(config, tmp_path):
    backup.write(tmp_path / "b", PROVENANCE, certificate(), BLOCKS)
    whole = (tmp_path / "b").read_bytes()
    for position in [*range(0, 400, 11), *range(400, len(whole), 101), *range(len(whole) - 8, len(whole))]:
        (tmp_path / "b").write_bytes(whole[:position] + bytes([whole[position] ^ 16]) + whole[position + 1 :])
        with pytest.raises(VerificationFailed):
            backup.verify(tmp_path / "b", config)
        (tmp_path / "b").write_bytes(whole[:position])
        with pytest.raises(VerificationFailed):
            backup.verify(tmp_path / "b", config)


def test_a_genesis_state_keeps_service_data_and_time_but_drops_sessions(tmp_path):
    time_and_versions = (11).to_bytes(8) + (1).to_bytes(4) + (1).to_bytes(4)
    position = (7).to_bytes(8) + (9).to_bytes(8) + time_and_versions
    items = {
        application_key(b"k"): b"v",
        system_key(b"clock"): b"time",
        system_key(b"execution/position"): position,
        system_key(b"session/1"): b"s",
    }
    backup.write_genesis(tmp_path / "g", restored_state(snapshot_of(items), now_ns=0).export())
    kept = dict(Snapshot.from_export(Blocks(), backup.read_genesis(tmp_path / "g")).items())
    assert kept.pop(system_key(b"journal/follows"))
    assert kept == {
        application_key(b"k"): b"v",
        system_key(b"clock"): b"time",
        system_key(b"execution/position"): (7 + 10**9).to_bytes(8) + bytes(8) + time_and_versions,
        system_key(b"execution/restored"): (8).to_bytes(8) + (8 + 10**9).to_bytes(8),
    }


def test_a_truncated_genesis_file_raises_a_data_directory_error(tmp_path):
    backup.write_genesis(tmp_path / "g", BLOCKS)
    os.truncate(tmp_path / "g", 1000)
    with pytest.raises(DataDirectoryError, match="end of file"):
        list(backup.read_genesis(tmp_path / "g"))


def test_a_missing_genesis_file_is_reported(tmp_path):
    with pytest.raises(EnvironmentFailure, match="specifies a genesis_root"):
        list(backup.read_genesis(tmp_path / "g"))
