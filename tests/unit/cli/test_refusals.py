"""The messages and exit codes of `bft replica run` and `repair` for data that a replica must not start from."""

import asyncio
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import lmdb
import pytest

from bft.common.codec import Limits
from bft.common.codec.signer import KeySigner
from bft.common.config.replica import Durability, load_replica
from bft.consensus import effects as fx
from bft.errors import ExitCode
from bft.protocol import messages as m
from bft.state.blocks import Blocks
from bft.storage import snapshot, wal_format
from bft.storage import wal_segments as segments
from bft.storage.directory import LOCK, DataDirectory
from bft.storage.records import encode_record
from bft.storage.wal import FileWal
from bft.storage.wal_format import PAGE, Identity
from bft_crypto.keys import PrivateKey
from bft_crypto.signatures import Domain
from tests.helpers.execution.restored import snapshot_of

SEGMENT_BYTES: Final = 16 * PAGE
VALUE: Final = b"a value that is easily found" * 20
CONTENT: Final = {b"sk%d" % number: VALUE for number in range(100)}
STATE: Final = snapshot_of(CONTENT)
SIGNER: Final = KeySigner(PrivateKey(bytes(31) + b"\1"), Domain("c", 0))
SAVED_AT: Final = 8


def write(replica_dir: Path, identity: Identity | None = None) -> None:
    """A replica's data: a WAL of several segments, and the state of a stable checkpoint."""
    config = load_replica(replica_dir)
    identity = identity or Identity(config.cluster.cluster, config.id)
    certificate = m.CheckpointCertificate(
        tuple(SIGNER.sign(m.Checkpoint(SAVED_AT, STATE.root, replica)) for replica in range(3))
    )

    async def write_all() -> None:
        log, _ = FileWal.open(replica_dir / "data", identity, segment_bytes=SEGMENT_BYTES)
        for seq in range(1, 3 * SEGMENT_BYTES // PAGE):
            commit = SIGNER.sign(m.Commit(0, SAVED_AT + seq, STATE.root, identity.replica))
            await log.append([encode_record(fx.Committed((commit,)))])
        await log.close()
        limits = Limits.of(config.cluster.parameters)
        data, _ = DataDirectory.open(
            replica_dir / "data", replica_dir / "first-start", identity, Durability.FSYNC, limits
        )
        assert data.snapshots is not None
        data.snapshots.save(certificate, snapshot_of(CONTENT, Blocks(data.snapshots.blocks)).name)
        await data.close()

    asyncio.run(write_all())


def start(replica_dir: Path) -> tuple[int, list[str]]:
    """Start the replica as a service manager does; returns the exit code and the output."""
    command = [sys.executable, "-m", "bft.replica", str(replica_dir)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=30)
    return done.returncode, done.stderr.splitlines()


def flip(path: Path, offset: int) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        (byte,) = file.read(1)
        file.seek(offset)
        file.write(bytes([byte ^ 1]))


@pytest.fixture
def replica_dir(cluster: Path) -> Path:
    write(cluster / "replica-1")
    return cluster / "replica-1"


def log_file(replica_dir: Path) -> Path:
    """The oldest segment."""
    return segments.numbered(replica_dir / "data", segments.SEGMENT)[0][1]


def in_the_oldest_segment(replica_dir: Path) -> None:
    flip(log_file(replica_dir), 3 * PAGE + 60)


def in_a_record_header(replica_dir: Path) -> None:
    flip(log_file(replica_dir), 2 * PAGE + wal_format._GROUP.size + 4)


def in_a_group_header(replica_dir: Path) -> None:
    flip(log_file(replica_dir), 2 * PAGE + 12)


def in_a_segment_header(replica_dir: Path) -> None:
    flip(log_file(replica_dir), 30)


def in_the_saved_state(replica_dir: Path) -> None:
    flip(replica_dir / "data" / "state" / "blocks", 10)


def in_the_head_of_the_saved_state(replica_dir: Path) -> None:
    with lmdb.open(str(replica_dir / "data" / "state"), lock=False) as env, env.begin(write=True) as transaction:
        head = bytearray(transaction.get(b"head") or b"")
        head[20] ^= 1
        transaction.put(b"head", bytes(head))


def a_segment_that_is_gone(replica_dir: Path) -> None:
    segments.numbered(replica_dir / "data", segments.SEGMENT)[1][1].unlink()


def test_repair_finds_a_damaged_block_that_startup_would_not_read(bft: Callable[..., Any], replica_dir: Path) -> None:
    in_the_saved_state(replica_dir)
    assert "state: damaged: " in bft("replica", "repair", replica_dir).out


@pytest.mark.parametrize(
    ("damage", "part", "says"),
    [
        (in_the_oldest_segment, "wal", f"damaged at byte {3 * PAGE}"),
        (in_a_record_header, "wal", f"damaged at byte {2 * PAGE}"),
        (in_a_group_header, "wal", f"damaged at byte {2 * PAGE}"),
        (in_a_segment_header, "wal", "damaged at byte 0"),
        (in_the_head_of_the_saved_state, "state", "is corrupt"),
        (a_segment_that_is_gone, "wal", "missing"),
    ],
)
def test_damaged_data_blocks_startup_until_repair_moves_it_aside(
    bft: Callable[..., Any], replica_dir: Path, damage: Callable[[Path], None], part: str, says: str
) -> None:
    damage(replica_dir)
    code, (line,) = start(replica_dir)
    assert code == ExitCode.DATA_DIRECTORY
    assert line.startswith("error: ")
    assert says in line
    assert f"`bft replica repair {replica_dir}`" in line
    repaired = bft("replica", "repair", replica_dir)
    assert repaired.code == ExitCode.OK
    (damaged,) = [line for line in repaired.out.splitlines() if ": damaged: " in line]
    assert damaged.startswith(f"{part}: damaged: ")
    assert says in damaged
    assert f"was moved to {replica_dir / 'data' / 'discarded-1'}" in repaired.out
    assert not FileWal.exists(replica_dir / "data")


def as_another_replica(replica_dir: Path, _: pytest.MonkeyPatch) -> None:
    write(replica_dir, Identity(load_replica(replica_dir).cluster.cluster, 2))


def as_another_cluster(replica_dir: Path, _: pytest.MonkeyPatch) -> None:
    write(replica_dir, Identity("elsewhere", 1))


def as_a_newer_version(replica_dir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as newer:
        newer.setattr(wal_format, "FORMAT_VERSION", wal_format.FORMAT_VERSION + 1)
        write(replica_dir)


def test_startup_reports_an_older_data_format_without_modifying_any_files(
    cluster: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    replica_dir = cluster / "replica-1"
    with monkeypatch.context() as older:
        older.setattr(wal_format, "FORMAT_VERSION", wal_format.FORMAT_VERSION - 1)
        write(replica_dir)
    (replica_dir / "data" / f"{segments.BASE}unfinished{segments._TEMPORARY}").touch()
    config = replica_dir / "cluster.toml"
    config.write_text(
        re.sub('execution = ".*"', 'execution = "3.3"', config.read_text())
    )  # older code numbered the versions differently

    def files() -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in replica_dir.rglob("*") if path.is_file() and path.name != LOCK}

    before = files()
    code, (line,) = start(replica_dir)
    assert code == ExitCode.DATA_DIRECTORY
    assert "the data has an older format" in line
    assert not re.search("damaged|repair", line)
    assert files() == before


def with_the_state_of_another_replica(replica_dir: Path, _: pytest.MonkeyPatch) -> None:
    other = replica_dir.parent / "replica-2"
    write(other)
    write(replica_dir)
    (other / "data" / "state").replace(replica_dir.parent / "state")
    (replica_dir / "data" / "state").replace(replica_dir.parent / "own state")
    (replica_dir.parent / "state").replace(replica_dir / "data" / "state")


def with_the_state_of_a_newer_version(replica_dir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as newer:
        newer.setattr(snapshot, "FORMAT_VERSION", snapshot.FORMAT_VERSION + 1)
        write(replica_dir)


@pytest.mark.parametrize(
    ("written", "says"),
    [
        (as_another_replica, "belongs to replica 2"),
        (as_another_cluster, "belongs to replica 1 of cluster elsewhere"),
        (as_a_newer_version, "has a newer format"),
        (with_the_state_of_another_replica, "belongs to replica 2"),
        (with_the_state_of_a_newer_version, "has a newer format"),
    ],
)
def test_foreign_or_newer_data_is_rejected_and_discarded_only_with_force(
    bft: Callable[..., Any],
    cluster: Path,
    monkeypatch: pytest.MonkeyPatch,
    written: Callable[[Path, pytest.MonkeyPatch], None],
    says: str,
) -> None:
    replica_dir = cluster / "replica-1"
    written(replica_dir, monkeypatch)
    refused = bft("replica", "repair", replica_dir)
    for code, lines in (start(replica_dir), (refused.code, refused.err.splitlines())):
        assert code == ExitCode.DATA_DIRECTORY
        assert len(lines) == 1
        assert says in lines[0]
    assert FileWal.exists(replica_dir / "data")
    assert bft("replica", "repair", replica_dir, "--force").code == ExitCode.OK
    assert not FileWal.exists(replica_dir / "data")
