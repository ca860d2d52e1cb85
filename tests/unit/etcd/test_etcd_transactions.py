"""A plan with more conditions than a transaction of the store takes has one merged condition, which covers them all."""

import pytest

from bft import kv
from bft.etcd.messages import Compare, TxnRequest
from bft.etcd.mirror import Mirror
from bft.etcd.transactions import TxnPlan

KEYS = [Compare(key=b"k%04d" % number) for number in range(kv.TXN_COMPARES_MAX + 1)]
AFTER_KEYS = KEYS[-1].key + b"\0"


@pytest.mark.parametrize(
    ("ranges", "start", "end"),
    [
        ([], b"k0000", AFTER_KEYS),
        ([(b"a", b"b")], b"a", AFTER_KEYS),
        ([(b"a", b"z"), (b"x", b"y")], b"a", b"z"),
        ([(b"b", b"\0"), (b"x", b"y")], b"b", None),
    ],
)
def test_a_merged_condition_reaches_from_the_first_key_that_decided_to_beyond_the_last(ranges, start, end):
    mirror = Mirror()
    mirror.apply(1, [kv.Event(1, kv.EventKind.PUT, b"0", kv.Entry(b"", 1, 1, 1))])
    compares = [*KEYS, *(Compare(key=key, range_end=range_end) for key, range_end in ranges)]
    assert TxnPlan(mirror, TxnRequest(compare=compares)).conditions == [kv.Compare.unchanged(start, end, 1)]
