"""`bft evidence audit` finds the replicas that signed both of two conflicting, valid-looking histories."""

import asyncio
import dataclasses
import json
from collections.abc import Sequence
from pathlib import Path

from msgspec import structs
from msgspec.structs import replace

from bft.common.codec.signer import KeySigner
from bft.common.config import load_cluster
from bft.common.config.replica import load_replica
from bft.consensus.effects import Committed
from bft.errors import ExitCode
from bft.protocol.messages import Authenticated, Commit
from bft.storage.records import encode_record
from bft.storage.wal import FileWal
from bft.storage.wal_format import Identity
from bft_crypto.keys import PrivateKey


def commit(cluster: Path, replica: int, digest: bytes) -> Authenticated[Commit]:
    key = PrivateKey.load(cluster / f"replica-{replica}" / "replica.key")
    return KeySigner(key, load_cluster(cluster).domain).sign(Commit(view=0, seq=1, digest=digest, replica=replica))


def write_log(cluster: Path, replica: int, commits: Sequence[Authenticated[Commit]]) -> Path:
    config = load_replica(cluster / f"replica-{replica}")
    identity = Identity(config.cluster.cluster, replica)

    async def write() -> None:
        log, _ = FileWal.open(config.data, identity, sync=False)
        await log.append([encode_record(Committed(tuple(commits)))])
        await log.close()

    asyncio.run(write())
    return cluster / f"replica-{replica}"


def forked(cluster: Path) -> list[Path]:
    """Replica 2 saw 0, 1 and 2 commit one batch, replica 3 saw 0, 1 and 3 commit another."""
    return [
        write_log(cluster, 2, [commit(cluster, replica, b"a" * 32) for replica in (0, 1, 2)]),
        write_log(cluster, 3, [commit(cluster, replica, b"b" * 32) for replica in (0, 1, 3)]),
    ]


def test_an_audit_accuses_exactly_the_replicas_that_signed_conflicting_commits(bft, cluster):
    found = json.loads(bft("evidence", "audit", *forked(cluster), "--json").out)
    assert [row["accused"] for row in found] == [0, 1]


def test_each_saved_proof_can_be_verified_on_its_own(bft, cluster, tmp_path):
    bft("evidence", "audit", *forked(cluster), "--save", tmp_path / "proofs")
    for accused in (0, 1):
        proof = tmp_path / "proofs" / f"replica-{accused}.evidence"
        assert bft("evidence", "verify", proof, "--cluster", cluster).code == ExitCode.OK


def test_auditing_a_single_consistent_log_accuses_no_replica(bft, cluster):
    outcome = bft("evidence", "audit", forked(cluster)[0])
    assert outcome.code == ExitCode.OK
    assert "no replica contradicted itself" in outcome.out


def test_forged_commits_in_a_log_do_not_affect_who_is_accused(bft, cluster):
    made_up = [replace(commit(cluster, replica, b"c" * 32), signature=bytes(64)) for replica in (0, 1, 2)]
    liar = write_log(cluster, 1, made_up)
    found = json.loads(bft("evidence", "audit", liar, *forked(cluster), "--json").out)
    assert [row["accused"] for row in found] == [0, 1]


def test_a_directory_that_names_other_keys_cannot_frame_a_replica(bft, cluster):
    directories = forked(cluster)
    config = load_cluster(cluster)
    entries = (
        structs.replace(config.replicas[0], public_key=PrivateKey.generate().public.raw),
        *config.replicas[1:],
    )
    (directories[0] / "cluster.toml").write_text(dataclasses.replace(config, replicas=entries).dump())
    outcome = bft("evidence", "audit", *directories)
    assert (outcome.code, "name different keys" in outcome.err) == (ExitCode.VERIFICATION, True)


def test_an_audit_works_offline_and_modifies_no_files(bft, cluster):
    directories = forked(cluster)
    before = [path.read_bytes() for directory in directories for path in sorted((directory / "data").iterdir())]
    bft("evidence", "audit", *directories)
    after = [path.read_bytes() for directory in directories for path in sorted((directory / "data").iterdir())]
    assert before == after
