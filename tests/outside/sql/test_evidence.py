"""The copier accuses the cluster only if its cache has a certified state that the cluster contradicts."""

import shutil
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from bft.common.config.cluster import KEY_VALUE
from bft.errors import ConfigurationError, VerificationFailed
from bft.execution.position import Position
from bft.governance.versions import FIRST
from bft.ops.copy import copier
from bft.ops.copy.tables import bytes_table
from bft.ops.progress import ignore
from bft.state.blocks import Blocks
from bft.state.remnants import Remnants
from bft.state.system_records import SystemRecord
from bft.state.tree_keys import application_key
from bft.state.working_tree import WorkingTree
from bft.storage.data_copy import copy_tree
from tests.helpers.sql.databases import Reports

pytestmark = pytest.mark.usefixtures("lies")
in_sqlite = pytest.mark.parametrize("reports", ["sqlite"], indirect=True)

CONFIG = SimpleNamespace(cluster="ab" * 16, service=KEY_VALUE, parameters=SimpleNamespace(checkpoint_interval=8))
CHANGES = [
    "UPDATE bft_copy SET seq = seq + 1000000",
    "UPDATE bft_copy SET seq = 0",
    "UPDATE bft_copy SET seq = NULL",
    "UPDATE bft_copy SET root = '00'",
    "UPDATE bft_copy SET root = 'void'",
    "UPDATE bft_copy SET root = '00', seq = 1000000",
    "UPDATE bft_copy SET cluster = 'other'",
    "UPDATE bft_copy SET service = 'other', version = 7, next_offset = 7",
    "UPDATE bft_copy SET time_ns = -9223372036854775807",
    "UPDATE bft_copy SET time = '2001-01-01'",
    "INSERT INTO bft_copy (cluster, seq) VALUES ('other', 1000000)",
    "DELETE FROM bft_copy",
]


class Scene:
    """A real copier, database and cache, in front of a cluster that certifies whatever a test says."""

    def __init__(self, reports: Reports, cache: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.reports = reports
        self.cache = cache
        self.reported: list[str] = []
        self._client = MagicMock(cluster=CONFIG, query=AsyncMock())
        monkeypatch.setattr(copier, "local_epochs", lambda _: SimpleNamespace(current=CONFIG))
        monkeypatch.setattr(copier, "administrator_for", Mock())
        monkeypatch.setattr(copier, "watch_identity", Mock())
        monkeypatch.setattr(copier, "connect", lambda *_, **__: self._client)
        monkeypatch.setattr(copier, "StateReader", self._reader)
        monkeypatch.setattr(copier, "tables_of", AsyncMock(return_value=[bytes_table()]))

    async def copy(self, seq: int, value: bytes, *, rebuild: bool = False) -> None:
        """Run `bft copy --once` while the cluster is at the checkpoint `seq`, with one key that has `value`."""
        tree = WorkingTree(Blocks())
        tree.put(SystemRecord.POSITION.tree_key(), Position(seq=seq).record(FIRST))
        tree.put(application_key(b"key"), value)
        self._state = tree.snapshot()
        self._client.query.return_value.seq = seq
        options = copier.CopyOptions(
            cluster=Path(),
            identity="admin",
            timeout_s=60,
            open_database=self.reports.open,
            cache=self.cache,
            wait_s=60,
            verify_every_s=60,
            once=True,
            rebuild=rebuild,
            on_status=ignore,
            progress=ignore,
            report=self.reported.append,
        )
        await copier.Copier(options).run()

    def _reader(self, _config, _identity, _verify, _progress, remnants: Remnants, **_) -> SimpleNamespace:
        rows = Mock(read=lambda names: [self._state.blocks.store.get(name) for name in names])
        return SimpleNamespace(read=AsyncMock(return_value=(b"", copy_tree(self._state.name, rows, remnants))))

    def values(self) -> list[bytes]:
        rows = self.reports.rows("SELECT value FROM keys")
        return [value if isinstance(value, bytes) else value.encode() for (value,) in rows]


@pytest.fixture
async def scene(reports: Reports, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Scene:
    """A copy of batch 16."""
    scene = Scene(reports, tmp_path / "cache", monkeypatch)
    await scene.copy(16, b"true")
    return scene


@in_sqlite
@pytest.mark.parametrize("change", CHANGES)
async def test_a_changed_head_is_repaired_without_an_accusation(change: str, scene: Scene, lies):
    head = scene.reports.records("bft_copy")
    scene.reports.rows("UPDATE keys SET value = 'forged'")
    scene.reports.rows(change)
    await scene.copy(16, b"true")
    assert scene.reported == ["rebuilding the copy, because the database was changed or restored"]
    assert (scene.reports.records("bft_copy"), scene.values(), lies()) == (head, [b"true"], set())


async def test_an_unchanged_copy_is_not_rebuilt(scene: Scene):
    await scene.copy(24, b"later")
    assert (scene.values(), scene.reported) == ([b"later"], [])


@in_sqlite
@pytest.mark.parametrize("change", ["SELECT 1", "UPDATE bft_copy SET seq = 0, root = '00'", "DELETE FROM bft_copy"])
@pytest.mark.parametrize("seq", [8, 16])
async def test_a_rollback_is_reported_whatever_the_database_says(seq: int, change: str, scene: Scene, lies):
    scene.reports.rows(change)
    with pytest.raises(VerificationFailed, match="rolled back"):
        await scene.copy(seq, b"other")
    assert (scene.values(), lies()) == ([b"true"], {"rollback: the cluster"})


@in_sqlite
async def test_rebuild_accepts_a_rollback(scene: Scene):
    await scene.copy(8, b"other", rebuild=True)
    assert scene.values() == [b"other"]


@in_sqlite
async def test_without_its_cache_the_copier_accuses_nobody(scene: Scene, lies):
    shutil.rmtree(scene.cache)
    scene.reports.rows("UPDATE bft_copy SET seq = 1000000")
    await scene.copy(24, b"later")
    assert (scene.values(), lies()) == ([b"later"], set())


@in_sqlite
async def test_a_damaged_note_in_the_cache_is_no_evidence(scene: Scene, lies):
    (top,) = scene.cache.glob("*/top")
    top.write_bytes(b"\xff" * 40)
    scene.reports.rows("UPDATE bft_copy SET root = '00', seq = 1000000")
    await scene.copy(24, b"later")
    assert (scene.values(), lies()) == ([b"later"], set())


@in_sqlite
async def test_the_copy_of_another_cluster_is_replaced_only_with_rebuild(scene: Scene):
    scene.reports.rows("UPDATE bft_copy SET cluster = 'other', root = '00'")
    with pytest.raises(ConfigurationError, match="a copy of the cluster other"):
        await scene.copy(24, b"later")
    assert scene.values() == [b"true"]
    await scene.copy(24, b"later", rebuild=True)
    assert scene.values() == [b"later"]


@in_sqlite
async def test_damaged_notes_on_the_tables_do_not_stop_the_copier(scene: Scene):
    scene.reports.rows("UPDATE bft_tables SET columns = 'void'")
    await scene.copy(24, b"later")
    assert scene.values() == [b"later"]
