"""After a total loss only the backup and cluster.toml are left."""

from pathlib import Path

from bft.codec import encode_body
from bft.codec.auth import KeySigner
from bft.config import load_cluster
from bft.errors import ExitCode
from bft.proofs.envelope import Provenance
from bft.protocol.messages import Checkpoint, CheckpointCertificate, StableCheckpoint
from bft.state.store import application_key
from bft.storage import backup
from bft_crypto.keys import PrivateKey
from tests.restored import snapshot_of


def write_backup(cluster: Path, out: Path) -> None:
    state = snapshot_of({application_key(b"k"): b"v"})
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


def test_a_restore_by_a_clock_that_is_decades_ahead_is_refused(bft, cluster, tmp_path, monkeypatch):
    out, new = tmp_path / "backup", tmp_path / "new"
    write_backup(cluster, out)
    monkeypatch.setattr("time.time_ns", lambda: 4 * 10**18)
    done = bft("restore", out, "--cluster", cluster, "--out", new)
    assert done.code == ExitCode.ENVIRONMENT
    assert "set the clock" in " ".join(done.err.split())
    assert not new.exists()
