"""To certify its journal, an idle cluster orders empty batches up to a checkpoint, at most once a minute."""

import pytest

from bft.consensus.recovery.rejoin_help import AmnesiacHelper
from bft.execution.governance.versions import Versions
from bft.protocol.messages import Batch, Proposal
from bft.protocol.parameters import SECOND
from bft.protocol.rejections import Rejection
from tests.consensus.paper.stage import Stage, rejections, sent
from tests.unit.consensus.requests import operation
from tests.unit.consensus.tenants import ask, commit


def of_version(version: int, *, me: int) -> Stage:
    """Return a replica with the given version of execution. In version 1, a registration counts as a write."""
    stage = Stage(n=4, me=me)
    stage.executor.state.set_initial_versions(Versions(version, 1))
    return stage


def filled(primary: Stage, seconds: int) -> list[int]:
    """Wait for `seconds`, and return the sequence numbers of the batches that the idle primary orders."""
    ordered = []
    for _ in range(seconds):
        proposals = sent(primary.wait(SECOND), Proposal)
        while proposals:
            ordered.append(seq := proposals[0].header.message.seq)
            proposals = sent(primary._vote(seq, proposals[0].batch.digest, 0), Proposal)
    return ordered


def test_an_idle_primary_pads_to_the_next_checkpoint_after_a_minute():
    primary = of_version(1, me=0)
    primary.commit_batch(1)
    assert filled(primary, 58) == []
    assert filled(primary, 5) == [2, 3, 4]
    assert filled(primary, 200) == []


def test_in_version_2_writes_trigger_a_journal_checkpoint_but_registrations_do_not():
    primary = of_version(2, me=0)
    primary.commit_batch(1)
    assert filled(primary, 70) == []
    commit(primary, ask(primary, operation(1, b"write")))
    assert filled(primary, 5) == [3, 4]


def test_an_idle_primary_waits_a_minute_between_journal_checkpoints():
    primary = of_version(1, me=0)
    primary.commit_batch(1)
    filled(primary, 63)
    primary.commit_batch(5)
    assert filled(primary, 50) == []
    assert filled(primary, 15) == [6, 7, 8]


@pytest.mark.parametrize(("seconds", "seq", "is_wanted"), [(61, 4, True), (30, 4, False), (61, 5, False)])
def test_a_backup_accepts_empty_batches_only_when_a_journal_checkpoint_is_due(monkeypatch, seconds, seq, is_wanted):
    monkeypatch.setattr(AmnesiacHelper, "tolerates_batch", lambda *_: False)
    backup = of_version(1, me=1)
    backup.commit_batch(1)
    backup.wait(seconds * SECOND)
    happened = backup.receive(0, backup.proposal(seq=seq, batch=Batch(backup.now.wall_ns, ())))
    assert (Rejection.BAD_BATCH not in rejections(happened)) is is_wanted
