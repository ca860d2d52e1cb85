"""A cluster restored from a backup never reuses a revision of the old cluster."""

import pytest

from bft import kv
from bft.protocol.contract.results import NotOk
from bft.protocol.contract.wording import SENTENCES
from bft.protocol.rules.refusals import RefusalKind
from tests.helpers.execution.checkpoints import blocks_at, restored_blocks
from tests.unit.kv.kv_client import SECOND, Client

NOW_NS = 1_800_000_000 * SECOND


def restored(client: Client, *, now_ns: int = NOW_NS) -> Client:
    client.state.checkpoints.take(client.seq)
    following = Client()
    following.state.checkpoints.restore(0, restored_blocks(blocks_at(client.state, client.seq), now_ns=now_ns))
    return following


@pytest.fixture
def old() -> Client:
    """The five writes in the backup. The tests assume five later writes, which are lost."""
    client = Client()
    for number in range(5):
        client.put(b"k", b"%d" % number)
    return client


def test_a_watch_from_a_revision_before_the_restore_must_resynchronize(old):
    new = restored(old)
    first = new.put(b"k", b"after")
    for since in (1, 3, 6, 10, 177, first - 1):
        answer = kv.decode_events(new.value(kv.encode_events(since)))
        assert answer == first
    assert [event.revision for event in new.events(first)] == [first]


def test_a_watch_can_start_from_a_revision_read_after_the_restore(old):
    new = restored(old)
    revision = new.range().revision
    assert new.status().revision == revision
    assert new.events(revision + 1) == []
    new.put(b"k", b"after")
    assert [event.key for event in new.events(revision + 1)] == [b"k"]


def test_a_write_conditional_on_a_lost_revision_is_not_executed(old):
    lost = 8
    new = restored(old)
    for _ in range(5):
        new.put(b"k", b"after")
    write = [kv.Put(b"k", b"lost update")]
    assert not new.txn([kv.Compare.mod_revision(b"k", "==", lost)], write).succeeded
    for relation in "<>":
        operation = kv.encode_txn([kv.Compare.mod_revision(b"k", relation, lost)], write)
        told = SENTENCES[RefusalKind.REVISION_LOST].format(revision=lost)
        assert new.call(operation) == NotOk("restored", told)


def test_two_clusters_restored_from_one_backup_share_no_revision(old):
    earlier = restored(old)
    given = [earlier.put(b"k", b"v") for _ in range(100)]
    later = restored(old, now_ns=NOW_NS + SECOND)
    assert later.put(b"k", b"v") > given[-1]
    again = restored(earlier, now_ns=0)  # with a clock that is wrong
    assert again.put(b"k", b"v") > given[-1]


def test_revisions_have_14_digits_at_most_after_a_restore_in_2076(old):
    assert restored(old, now_ns=3_370_000_000 * SECOND).put(b"k", b"v") < 10**14


def test_a_restore_fails_if_revisions_would_soon_exceed_14_digits(old):
    last = restored(old, now_ns=3_377_836_800 * SECOND)
    with pytest.raises(OverflowError, match="too close to 10"):
        restored(last)
