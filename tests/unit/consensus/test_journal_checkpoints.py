"""To certify its journal, an idle cluster orders empty batches up to a checkpoint, at most once a minute."""

import pytest

from bft.consensus.recovery.rejoin_help import AmnesiacHelper
from bft.protocol.messages import Batch, Proposal
from bft.protocol.parameters import SECOND
from bft.protocol.rejections import Rejection
from tests.helpers.consensus.requests import operation
from tests.helpers.consensus.stage import Stage, rejections, sent
from tests.unit.consensus.tenants import ask, commit


def after_a_write(*, me: int) -> Stage:
    """Return a replica that has executed a registration and then a write, in batches 1 and 2."""
    stage = Stage(n=4, me=me)
    stage.commit_batch(1)
    if me == 0:
        commit(stage, ask(stage, operation(1, b"write")))
    else:
        stage.order(2, operation(1, b"write"))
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
    primary = after_a_write(me=0)
    assert filled(primary, 58) == []
    assert filled(primary, 5) == [3, 4]
    assert filled(primary, 200) == []


def test_writes_trigger_a_journal_checkpoint_but_registrations_do_not():
    primary = Stage(n=4, me=0)
    primary.commit_batch(1)
    assert filled(primary, 70) == []
    commit(primary, ask(primary, operation(1, b"write")))
    assert filled(primary, 5) == [3, 4]


def test_an_idle_primary_waits_a_minute_between_journal_checkpoints():
    primary = after_a_write(me=0)
    filled(primary, 63)
    commit(primary, ask(primary, operation(2, b"write")))
    assert filled(primary, 50) == []
    assert filled(primary, 15) == [6, 7, 8]


@pytest.mark.parametrize(("seconds", "seq", "is_wanted"), [(61, 4, True), (30, 4, False), (61, 5, False)])
def test_a_backup_accepts_empty_batches_only_when_a_journal_checkpoint_is_due(monkeypatch, seconds, seq, is_wanted):
    monkeypatch.setattr(AmnesiacHelper, "tolerates_batch", lambda *_: False)
    backup = after_a_write(me=1)
    backup.wait(seconds * SECOND)
    happened = backup.receive(0, backup.proposal(seq=seq, batch=Batch(backup.now.wall_ns, ())))
    assert (Rejection.BAD_BATCH not in rejections(happened)) is is_wanted
