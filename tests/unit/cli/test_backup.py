"""After a total loss only the backup and cluster.toml are left."""

import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest

from bft.common.codec import encode_body
from bft.common.codec.signer import KeySigner
from bft.common.config import load_cluster
from bft.common.proofs.envelope import Provenance
from bft.errors import ExitCode
from bft.ops.founding.certificates import CertificateRegistry
from bft.protocol.messages import Checkpoint, CheckpointCertificate, StableCheckpoint
from bft.state.blocks import Blocks
from bft.state.snapshot import Snapshot
from bft.state.system_records import SystemRecord
from bft.state.tree_keys import application_key
from bft.storage import backup
from bft_crypto.key_files import Protection, protect_key, protection_of
from bft_crypto.keys import PrivateKey
from tests.helpers.execution.restored import NEWEST_POSITION, snapshot_of


def write_backup(cluster: Path, out: Path) -> None:
    state = snapshot_of({application_key(b"k"): b"v"} | NEWEST_POSITION)
    domain = load_cluster(cluster).domain
    signers = [KeySigner(PrivateKey.load(cluster / f"replica-{i}" / "replica.key"), domain) for i in range(3)]
    votes = tuple(signer.sign(Checkpoint(128, state.root, i)) for i, signer in enumerate(signers))
    backup.write(
        out,
        Provenance(domain.cluster, 0),
        encode_body(StableCheckpoint(CheckpointCertificate(votes)))[1],
        state.export(),
    )


def test_a_backup_is_verified_and_restored_with_the_public_keys_alone(bft, cluster, tmp_path):
    out, public, new = tmp_path / "backup", tmp_path / "cluster.toml", tmp_path / "new"
    write_backup(cluster, out)
    public.write_bytes((cluster / "cluster.toml").read_bytes())
    assert "certified by replicas 0, 1, 2" in bft("backup", "verify", out, "--cluster", public).out
    assert bft("restore", out, "--cluster", public, "--out", new).code == ExitCode.OK
    assert load_cluster(new).genesis_root is not None


@pytest.mark.parametrize("lost", ["", "ca/ca.key", "administrator.key"])
def test_a_restore_keeps_the_passphrase_of_any_key_that_is_left(bft, cluster, tmp_path, monkeypatch, lost):
    out, new, keys = tmp_path / "backup", tmp_path / "new", ("ca/ca.key", "administrator.key")
    write_backup(cluster, out)
    monkeypatch.setenv("BFT_PASSPHRASE", "secret")
    for key in keys:
        protect_key(cluster / key, passphrase=True)
    if lost:
        (cluster / lost).unlink()
    assert bft("restore", out, "--cluster", cluster / "cluster.toml", "--out", new).code == ExitCode.OK
    assert [protection_of(new / key) for key in keys] == [Protection(passphrase=True)] * 2


def test_a_restore_does_not_guess_the_protection_of_a_damaged_key(bft, cluster, tmp_path):
    write_backup(cluster, tmp_path / "backup")
    (cluster / "ca/ca.key").write_text("damaged")
    done = bft("restore", tmp_path / "backup", "--cluster", cluster, "--out", tmp_path / "new")
    assert "pass --passphrase or --token" in " ".join(done.err.split())
    assert not (tmp_path / "new").exists()


def test_restore_fails_if_the_clock_is_decades_ahead(bft, cluster, tmp_path, monkeypatch):
    out, new = tmp_path / "backup", tmp_path / "new"
    write_backup(cluster, out)
    monkeypatch.setattr("time.time_ns", lambda: 4 * 10**18)
    done = bft("restore", out, "--cluster", cluster, "--out", new)
    assert done.code == ExitCode.ENVIRONMENT
    assert "set the clock" in " ".join(done.err.split())
    assert not new.exists()


MEMBERS = ("east", "north", "south", "west")


@pytest.fixture
def new_cards(bft, cards: list[str]) -> list[str]:
    """The members take a backup; then north revokes a certificate, and every member creates a new card."""
    for member in MEMBERS:
        bft("cluster", "found", member, *cards)
    Path("all").mkdir()
    Path("all/cluster.toml").write_bytes(Path("north/cluster.toml").read_bytes())
    for number, member in enumerate(MEMBERS):
        Path(f"all/replica-{number}").symlink_to(f"../{member}/replica-{number}")
    write_backup(Path("all"), Path("backup"))
    CertificateRegistry(Path("north")).revoke([77])
    for port, member in enumerate(MEMBERS, 1):
        bft("member", "init", f"{member}-2", "--name", member, "--keep", member, "--base-port", str(port))
    return [f"{member}-2/{member}.card" for member in MEMBERS]


def records_in(directory: str, kind: SystemRecord) -> list[bytes]:
    state = Snapshot.from_export(Blocks(), backup.read_genesis(next(Path(directory).glob("replica-*/genesis"))))
    return [value for key, value in state.items() if key.startswith(kind.tree_key())]


def test_a_member_cannot_restore_without_its_latest_revocation_list(bft, new_cards):
    alone = [shutil.copy(card, f"sent-{Path(card).name}") for card in new_cards]
    done = bft("restore", "backup", *alone, "--cluster", "north", "--out", "north-2")
    assert done.code == ExitCode.CONFIGURATION
    assert "send north-2/north.crl to the other members" in done.err
    assert not Path("north-2/cluster.toml").exists()


def test_restore_accepts_a_revocation_list_as_an_argument_or_beside_the_card(bft, new_cards):
    for member, named in (("north", ["north-2/north.crl"]), ("south", [])):
        bft("restore", "backup", *named, *new_cards, "--cluster", member, "--out", f"{member}-2", "--anyway")
    assert load_cluster(Path("north-2")).fingerprint == load_cluster(Path("south-2")).fingerprint
    (record,) = records_in("south-2", SystemRecord.REVOCATIONS)
    assert Path("north/ca/revoked.crl").read_bytes() in record


def test_restore_rejects_a_revocation_list_that_no_member_signed(bft, new_cards):
    CertificateRegistry(Path("fifth")).revoke([77])
    done = bft("restore", "backup", "fifth/ca/revoked.crl", *new_cards, "--cluster", "south", "--out", "south-2")
    assert (done.code, "not signed by any CA" in done.err) == (ExitCode.CONFIGURATION, True)


def test_a_restore_records_the_old_fingerprint_in_the_audit_trail(bft, cluster, tmp_path):
    write_backup(cluster, tmp_path / "backup")
    bft("restore", tmp_path / "backup", "--cluster", cluster, "--out", tmp_path / "new")
    (line,) = records_in(str(tmp_path / "new"), SystemRecord.AUDIT_TRAIL)
    assert load_cluster(cluster).fingerprint.encode() in line


def test_backing_up_a_replica_without_data_fails(bft, cluster, tmp_path):
    done = bft("backup", cluster / "replica-0", "--no-fresh", "--out", tmp_path / "backup")
    assert (done.code, "take the backup from another replica" in done.err) == (ExitCode.DATA_DIRECTORY, True)
    assert list(tmp_path.iterdir()) == [cluster]


def test_a_backup_is_verified_in_a_container_without_a_writable_temporary_directory(
    bft, cluster, tmp_path, monkeypatch
):
    write_backup(cluster, out := tmp_path / "backup")
    monkeypatch.setattr("bft.ops.restore.backup.tempfile", Mock(gettempdir=Mock(side_effect=FileNotFoundError)))
    assert bft("backup", "verify", out, "--cluster", cluster).code == ExitCode.OK


def test_a_mailed_cluster_file_restores_the_same_cluster_and_an_edited_one_restores_none(bft, new_cards):
    def restore(member: str, content: bytes):
        Path("mailed.toml").write_bytes(content)
        return bft("restore", "backup", *new_cards, "--cluster", "mailed.toml", "--out", f"{member}-2", "--anyway")

    original = Path("north/cluster.toml").read_bytes()
    assert restore("north", original).code == ExitCode.OK
    assert restore("south", b"\xef\xbb\xbf" + original.replace(b"\n", b"\r\n") + b"\r\n").code == ExitCode.OK
    assert Path("south-2/cluster.toml").read_bytes() == Path("north-2/cluster.toml").read_bytes()
    refused = restore("east", b"# ours\n" + original)
    assert refused.code == ExitCode.CONFIGURATION
    assert "was edited" in refused.err
    assert not Path("east-2/cluster.toml").exists()


def test_a_restore_fills_an_empty_volume_and_writes_nothing_beside_it(bft, cluster, tmp_path):
    write_backup(cluster, tmp_path / "backup")
    volume = tmp_path / "mnt" / "volume"
    (volume / "lost+found").mkdir(parents=True)
    changed_ns = volume.parent.stat().st_mtime_ns
    assert bft("restore", tmp_path / "backup", "--cluster", cluster, "--out", volume).code == ExitCode.OK
    assert load_cluster(volume).genesis_root is not None
    assert volume.parent.stat().st_mtime_ns == changed_ns
