"""The gateway either rejects or executes an arbitrary request, and never crashes."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bft import kv
from bft.errors import ApplicationError
from bft.gateways.etcd.checks import check_transaction
from bft.gateways.etcd.errors import KEY_MISSING, KEY_NOT_FOUND, KEY_TWICE, TOO_MANY_OPERATIONS, Refused
from bft.gateways.etcd.kv import KVService
from bft.gateways.etcd.messages import (
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from tests.helpers.etcd.cluster import HarnessCluster, gateway_on

KEYS = st.sampled_from([b"", b"\0", b"a", b"b", b"c"])
NUMBERS = st.sampled_from([-1, 0, 1, 2, 3, 99])
FLAGS = st.booleans()


def messages(kind, **fields):
    return st.fixed_dictionaries({}, optional=fields).map(lambda given: kind(**given))


RANGES = messages(
    RangeRequest,
    **dict.fromkeys(("key", "range_end"), KEYS),
    **dict.fromkeys(("limit", "revision", "sort_order", "sort_target", "min_mod_revision"), NUMBERS),
    **dict.fromkeys(("keys_only", "count_only"), FLAGS),
)
PUTS = messages(
    PutRequest, key=KEYS, value=KEYS, lease=NUMBERS, **dict.fromkeys(("prev_kv", "ignore_value", "ignore_lease"), FLAGS)
)
DELETES = messages(DeleteRangeRequest, key=KEYS, range_end=KEYS, prev_kv=FLAGS)
COMPARES = messages(
    Compare, result=NUMBERS, target=NUMBERS, key=KEYS, range_end=KEYS, value=KEYS, version=NUMBERS, lease=NUMBERS
)


def transactions(operations):
    return messages(
        TxnRequest,
        compare=st.lists(COMPARES, max_size=3),
        **dict.fromkeys(("success", "failure"), st.lists(operations, max_size=4)),
    )


OPERATIONS = st.recursive(
    st.one_of(
        st.just(RequestOp()),
        messages(RequestOp, request_range=RANGES),
        messages(RequestOp, request_put=PUTS),
        messages(RequestOp, request_delete_range=DELETES),
    ),
    lambda inner: messages(RequestOp, request_txn=transactions(inner)),
    max_leaves=5,
)


@given(transactions(OPERATIONS))
async def test_arbitrary_transactions_are_rejected_or_executed_without_crashing(request):
    cluster = HarnessCluster()
    cluster.execute(kv.encode_txn([], [kv.Put(b"a", b"1"), kv.Put(b"b", b"1")]))
    cluster.execute(kv.encode_delete(b"a"))
    async with gateway_on(cluster) as gateway:
        try:
            answer = await KVService(gateway).txn(request)
        except Refused:
            return
        except ApplicationError as error:
            assert error.code in {"no_key", "no_lease", "future_revision", "compacted"}  # noqa: PT017 (or no error)
            return
    assert len(answer.responses) == len(request.success if answer.succeeded else request.failure)


def put(key):
    return RequestOp(request_put=PutRequest(key=key))


def nested(success=(), failure=()):
    return RequestOp(request_txn=TxnRequest(success=success, failure=failure))


@pytest.mark.parametrize(
    ("operations", "reason"),
    [
        ([RequestOp()], KEY_NOT_FOUND),
        ([put(b"")], KEY_MISSING),
        ([nested([nested([put(b"")])])], KEY_MISSING),
        ([put(b"a"), nested([], [put(b"a")])], KEY_TWICE),
        ([RequestOp(request_delete_range=DeleteRangeRequest(key=b"a", range_end=b"c")), put(b"b")], KEY_TWICE),
        ([nested([put(b"%d" % n) for n in range(64)])] * 65, TOO_MANY_OPERATIONS),
        ([nested([put(b"")] * 64)] * 16, TOO_MANY_OPERATIONS),  # the size is checked before any part
        ([nested([nested()] * 64)] * 2, TOO_MANY_OPERATIONS),
        ([nested([put(b"%d/%d" % (m, n)) for n in range(64)]) for m in range(64)], TOO_MANY_OPERATIONS),
    ],
)
def test_an_invalid_transaction_is_rejected_with_the_matching_etcd_error(operations, reason):
    with pytest.raises(Refused) as refused:
        check_transaction(TxnRequest(success=operations))
    assert refused.value is reason


def test_mutually_exclusive_branches_may_write_the_same_key():
    check_transaction(TxnRequest(success=[nested([put(b"a")], [put(b"a")])], failure=[put(b"a")]))
