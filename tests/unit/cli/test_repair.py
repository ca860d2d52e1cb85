"""`bft replica repair`: reports damage, sets damaged data aside, and leaves everything else alone."""

import asyncio
import errno
import json
from pathlib import Path

import pytest

from bft.common.codec import Limits
from bft.common.config.replica import Durability, load_replica
from bft.errors import DataDirectoryError, ExitCode
from bft.storage.directory import DataDirectory, DirectoryLock
from bft.storage.records import RecordType, WalEntry
from bft.storage.wal import FileWal
from bft.storage.wal_format import Identity


@pytest.fixture
def replica_dir(cluster: Path) -> Path:
    """A replica that ran and stopped."""
    open_data(cluster / "replica-1")
    return cluster / "replica-1"


def identity_of(replica_dir: Path) -> Identity:
    return Identity(load_replica(replica_dir).cluster.cluster, 1)


def open_data(replica_dir: Path) -> None:
    async def open_and_close() -> None:
        limits = Limits.of(load_replica(replica_dir).cluster.parameters)
        data, _ = DataDirectory.open(
            replica_dir / "data", replica_dir / "first-start", identity_of(replica_dir), Durability.FSYNC, limits
        )
        await data.close()

    asyncio.run(open_and_close())


def append(replica_dir: Path, *entries: WalEntry) -> None:
    async def append() -> None:
        log, _ = FileWal.open(replica_dir / "data", identity_of(replica_dir))
        await log.append(entries)
        await log.close()

    asyncio.run(append())


def damage(path: Path) -> None:
    content = bytearray(path.read_bytes())
    content[30] ^= 1
    path.write_bytes(content)


def content_of(directory: Path) -> dict[str, bytes]:
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def test_a_replica_that_never_ran_needs_no_repair(bft, cluster):
    result = bft("replica", "repair", cluster / "replica-1")
    assert result.code == ExitCode.OK
    assert "no data that could be damaged" in result.out
    assert (cluster / "replica-1" / "first-start").exists()


def test_repair_leaves_intact_data_unchanged(bft, replica_dir):
    before = content_of(replica_dir / "data")
    result = bft("replica", "repair", replica_dir)
    assert result.code == ExitCode.OK
    assert "nothing is damaged" in result.out
    assert {name: content for name, content in content_of(replica_dir / "data").items() if name != "LOCK"} == {
        name: content for name, content in before.items() if name != "LOCK"
    }


@pytest.mark.parametrize("name", ["base-0000000001", "log-0000000001"])
def test_a_damaged_wal_is_reported_and_moved_aside(bft, replica_dir, name):
    damage(replica_dir / "data" / name)
    with pytest.raises(DataDirectoryError, match="bft replica repair"):
        open_data(replica_dir)
    result = bft("replica", "repair", replica_dir)
    assert result.code == ExitCode.OK
    assert f"wal: damaged: {replica_dir / 'data' / name}: damaged at byte 0" in result.out
    assert "state: sound: no state" in result.out
    assert f"was moved to {replica_dir / 'data' / 'discarded-1'}" in result.out
    assert (replica_dir / "data" / "discarded-1" / name).exists()
    assert sorted(path.name for path in (replica_dir / "data").iterdir()) == ["LOCK", "discarded-1"]


@pytest.mark.parametrize("entry", [WalEntry(RecordType.PREPARED, 1, b"\x90"), WalEntry(99, 1, b"")])
def test_an_intact_record_from_another_version_is_not_discarded(bft, replica_dir, entry):
    append(replica_dir, entry)
    result = bft("replica", "repair", replica_dir)
    assert result.code == ExitCode.DATA_DIRECTORY
    assert "version of bft that wrote it" in result.err
    assert (replica_dir / "data" / "log-0000000001").exists()


def test_a_garbled_saved_state_is_reported_as_damaged(bft, replica_dir):
    damage(replica_dir / "data" / "base-0000000001")
    (replica_dir / "data" / "state" / "data.mdb").write_bytes(b"\xff" * 8192)
    found = json.loads(bft("replica", "repair", replica_dir, "--json", "--delete").out)
    assert [(part["part"], part["sound"]) for part in found["parts"]] == [("wal", False), ("state", False)]
    assert found["aside"] is None
    assert [path.name for path in (replica_dir / "data").iterdir()] == ["LOCK"]


def test_repair_keeps_the_saved_state_after_a_permission_error(bft, replica_dir, monkeypatch):
    """A replica that once ran as root leaves intact files that its usual user cannot open."""
    opened = Path.open

    def refuse(path, *arguments, **named):
        if path.name == "data.mdb":
            raise PermissionError(errno.EACCES, "Permission denied", str(path))
        return opened(path, *arguments, **named)

    monkeypatch.setattr(Path, "open", refuse)
    result = bft("replica", "repair", replica_dir)
    assert result.code == ExitCode.STORAGE
    assert "Permission denied" in result.err
    assert (replica_dir / "data" / "state" / "data.mdb").exists()


def test_repair_discards_data_from_another_replica_only_with_force(bft, replica_dir):
    toml = replica_dir.parent / "replica-2" / "replica.toml"
    toml.write_text(toml.read_text() + f'\ndata = "{replica_dir / "data"}"\n')
    result = bft("replica", "repair", toml.parent)
    assert result.code == ExitCode.DATA_DIRECTORY
    assert "belongs to replica 1" in result.err
    assert "own data back or correct `data`" in result.err
    (replica_dir / "data" / "journal").mkdir()
    assert bft("replica", "repair", toml.parent, "--force").code == ExitCode.OK
    assert (replica_dir / "data" / "discarded-1" / "journal").exists()
    assert (replica_dir / "data" / "discarded-1" / "log-0000000001").exists()


@pytest.mark.parametrize("options", [(), ("--delete",)])
def test_repair_leaves_the_replicas_own_journal_in_place(bft, replica_dir, options):
    segment = replica_dir / "data" / "journal" / "0000000000000001"
    segment.parent.mkdir()
    segment.touch()
    assert bft("replica", "repair", replica_dir, "--force", *options).code == ExitCode.OK
    assert segment.exists()


def test_a_running_replica_cannot_be_repaired(bft, replica_dir):
    lock = DirectoryLock.acquire(replica_dir / "data")
    result = bft("replica", "repair", replica_dir, "--force")
    lock.release()
    assert result.code == ExitCode.ENVIRONMENT
    assert "in use by process" in result.err
