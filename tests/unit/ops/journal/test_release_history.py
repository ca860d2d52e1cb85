"""`bft journal releases` lists the approved releases, and the overrides that more than f replicas have stated."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

from msgspec import structs

from bft.common.config import ClusterConfig
from bft.governance.releases import Override, Runs
from bft.governance.roll_call import ready_statement
from bft.governance.versions import Versions
from bft.ops.journal.releases import ReleaseHistory, StatedOverride, history_of
from tests.helpers.execution.certified_batches import CONFIG

CODE = "c" * 40
FIRST = 100
REPLACED = replace(CONFIG, replicas=(*CONFIG.replicas[:3], structs.replace(CONFIG.replicas[3], public_key=b"n" * 32)))


def history(
    *statements: tuple[ClusterConfig, int, Override | Runs], founding: ClusterConfig = CONFIG, time_ns: int = 0
) -> ReleaseHistory:
    """Read an archive of version 4 that has one batch for each statement, given with its epoch and its replica."""
    batches = []
    for seq, (config, replica, subject) in enumerate(statements, FIRST):
        request = SimpleNamespace(message=ready_statement(config.replica_keys[replica], subject.encode(), seq))
        batch = SimpleNamespace(requests=[request], time_ns=time_ns)
        batches.append(SimpleNamespace(entry=SimpleNamespace(seq=seq), batch=batch, outcomes=[]))
    founding = replace(founding, versions=Versions(4, 1))
    epochs = SimpleNamespace(current=founding, configs=[founding], config_at=lambda seq: statements[seq - FIRST][0])
    kept = range(FIRST, FIRST + len(batches))
    archive: Any = SimpleNamespace(epochs=epochs, ranges=[kept], size=kept.stop - 1, read=lambda *_: batches)
    return history_of(archive)


def test_a_replica_and_its_replacement_count_as_one_vote():
    assert history((CONFIG, 3, Override(CODE, 0)), (REPLACED, 3, Override(CODE, 0))).overrides(CONFIG) == []


def test_each_stated_beginning_of_an_override_is_listed_with_its_replicas():
    found = history((CONFIG, 3, Override(CODE, 99)), (CONFIG, 0, Override(CODE, 64)), (CONFIG, 1, Override(CODE, 64)))
    assert found.overrides(CONFIG) == [StatedOverride(CODE, 99, 100, [3]), StatedOverride(CODE, 64, 101, [0, 1])]


def test_a_flood_of_statements_is_bounded_and_displaces_no_other_replicas(monkeypatch):
    monkeypatch.setattr("bft.ops.journal.releases._STATEMENTS_MAX", 5)
    found = history((CONFIG, 0, Override(CODE, 64)), *[(CONFIG, 3, Override(CODE, since)) for since in range(20)])
    assert [len(own) for own in found.statements.values()] == [1, 5]


def test_the_file_of_a_restored_cluster_cannot_approve_a_release():
    assert history(founding=replace(CONFIG, release=CODE)).approved_at == {CODE: 0}
    assert history(founding=replace(CONFIG, release=CODE, genesis_root=bytes(32))).approved_at == {}


def test_a_primary_cannot_revive_an_override_by_ordering_old_statements():
    assert history((CONFIG, 0, Override(CODE, 64)), time_ns=10**18).statements == {}
