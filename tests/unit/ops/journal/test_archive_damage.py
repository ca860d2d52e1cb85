"""Despite hostile sources and damaged files, no false data verifies and no intact data is lost."""

import random
import shutil
from contextlib import suppress
from pathlib import Path

import pytest

from bft.common.proofs.epochs import Epochs
from bft.errors import BftError
from bft.ops.journal.archive.reader import Archive
from bft.ops.journal.origin import Origin
from bft.ops.journal.sync import sync_archive
from bft.ops.journal.verification import verify_archive
from bft.ops.restore.backup import open_backups
from bft.ops.restore.earlier_clusters import replay_journal
from bft.storage import files
from tests.helpers.execution.archives import History, Replica, files_in, make_world, sync, with_west_replaced
from tests.helpers.execution.journaled import putting

SIZE = 320
SIGNERS = 2, 3  # one is new in epoch 1, so a reader has to find that epoch
SEEDS = [0, 1, 2, 100, 167, *[pytest.param(seed, marks=pytest.mark.slow) for seed in range(200, 400)]]


@pytest.fixture(autouse=True)
def _without_waiting(monkeypatch):
    monkeypatch.setattr(files, "sync", lambda _: None)
    monkeypatch.setattr(files, "sync_directory", lambda _: None)


@pytest.fixture(scope="module")
def history(tmp_path_factory):
    world = make_world(tmp_path_factory.mktemp("cluster"))
    return History(world, SIZE, epochs=with_west_replaced(world))


@pytest.fixture(scope="module")
def other(history):
    return History(history.world, SIZE, epochs=history.epochs, value=lambda seq: b"forged")


@pytest.fixture(scope="module")
def archives(history, other, tmp_path_factory):
    paths = tmp_path_factory.mktemp("true"), tmp_path_factory.mktemp("forged")
    sync(paths[0], history.replicas(signers=SIGNERS))
    sync(paths[1], other.replicas(signers=SIGNERS))
    return paths


def spoiled(data: bytes, forged: bytes, chance: random.Random) -> bytes:
    place = chance.randrange(len(data) or 1)
    flipped = data[:place] + bytes([byte ^ 1 << chance.randrange(8) for byte in data[place : place + 1]])
    zeroed = (data[:place] + bytes(512) + data[place + 512 :])[: len(data)]
    return chance.choice([flipped + data[place + 1 :], zeroed, data[:place], data + b"!", b"", forged])


class Hostile(Replica):
    """Mixes correct answers with corrupted answers and with answers from a history that only it has signed."""

    def __init__(self, history: History, other: History, chance: random.Random) -> None:
        super().__init__(history, signers=SIGNERS)
        self._other = Replica(other, signers=[0])
        self._chance = chance

    def _either(self, true: bytes, forged: bytes) -> bytes:
        return true if self._chance.random() < 0.6 else spoiled(true, forged, self._chance)

    async def note(self) -> bytes:
        return self._either(self.signed, self._other.signed)

    async def head(self, seq: int, size: int) -> tuple[bytes, bytes]:
        true, forged = await super().head(seq, size), await self._other.head(seq, size)
        return self._either(true[0], forged[0]), self._either(true[1], forged[1])

    async def chunk(self, first: int, offset: int) -> bytes:
        return self._either(await super().chunk(first, offset), await self._other.chunk(first, offset))

    async def hashes(self, size: int) -> bytes:
        return self._either(await super().hashes(size), await self._other.hashes(size))


def damage(archive: Path, chance: random.Random, forged: Path | None = None) -> set[str]:
    """Corrupt or remove a few files and return their names. Spare the pin, the key and one copy of each small file."""
    names = sorted(set(files_in(archive)) - {"cluster.toml", "private/archive.key", "public/archive.vkey"})
    spared = {chance.choice(["public/ranges", "private/ranges"]), chance.choice(["cluster.epochs", "private/epochs"])}
    chosen = set(chance.sample(names, chance.randint(1, 4))) - spared
    for name in sorted(chosen):
        is_signed = name.endswith(("ranges", "checkpoint"))  # forging these requires more than f replicas
        replacement = b"" if forged is None or is_signed else (forged / name).read_bytes()
        (archive / name).write_bytes(spoiled((archive / name).read_bytes(), replacement, chance))
        if chance.random() < 0.2:
            (archive / name).unlink()
    return chosen


def readable(archive: Path, history: History) -> set[int]:
    """Return the sequence numbers of the readable batches, and check that each batch is genuine."""
    opened = Archive.open(archive, Epochs((history.world.config,)))
    found = [each for part in opened.ranges for each in opened.read(part[0], part[-1]) if not isinstance(each, range)]
    assert all(batch.entry.encode() == history.leaves[batch.entry.seq - 1] for batch in found)
    return {batch.entry.seq for batch in found}


@pytest.mark.parametrize("seed", SEEDS)
def test_a_hostile_source_cannot_corrupt_an_archive_sync(history, other, tmp_path, seed):
    chance = random.Random(seed)
    with suppress(BftError):
        sync(tmp_path, [Hostile(history, other, chance)])
    first = chance.randrange(1, SIZE, history.interval)
    sync(tmp_path, [Hostile(history, other, chance), *history.replicas(first, signers=SIGNERS)[1:]], are_present=True)
    assert readable(tmp_path, history) >= set(range(first, SIZE + 1))
    assert verify_archive(tmp_path, history.epochs).is_linked


@pytest.mark.parametrize("seed", SEEDS)
def test_damage_affects_only_the_damaged_segments_and_a_repair_loses_nothing(history, archives, tmp_path, seed):
    archive = Path(shutil.copytree(archives[0], tmp_path / "archive"))
    names = damage(archive, random.Random(seed), archives[1])
    sound = {seq for seq in range(1, SIZE + 1) if f"private/segments/{(seq - 1) // history.interval:03}" not in names}
    assert (before := readable(archive, history)) >= sound
    with suppress(BftError):
        assert verify_archive(archive, history.epochs).coverage.batches == len(before)

    sync_archive(archive, Origin.offline(archive, None, None), repair=True)
    assert readable(archive, history) >= before
    assert verify_archive(archive, history.epochs).coverage.batches == len(readable(archive, history))
    sync(archive, history.replicas(signers=SIGNERS), repair=True)
    assert verify_archive(archive, history.epochs).coverage.batches == SIZE


@pytest.mark.parametrize("seed", SEEDS)
def test_replay_and_restore_from_damaged_files_never_yield_a_wrong_state(tmp_path, seed):
    chance, cluster = random.Random(seed), putting(20)
    archive, backup = cluster.archive(tmp_path / "archive"), cluster.backup(tmp_path / "backup", 8, until=14)
    damage(archive, chance)
    if chance.random() < 0.3:
        backup.write_bytes(spoiled(backup.read_bytes(), b"", chance))
    with suppress(BftError):
        assert replay_journal(Archive.open(archive, cluster.epochs))[-1].last == cluster.seq
    with suppress(BftError), open_backups([backup], cluster.epochs, archive=archive) as found:
        assert found.snapshot.root == cluster.checkpoints[cluster.seq][0].root
