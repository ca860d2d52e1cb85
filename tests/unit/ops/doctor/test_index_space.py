"""The space that indexes occupy beyond a quota, on a real state, and the doctor's warning about it."""

from itertools import count
from typing import Any

import pytest

from bft.execution.replicated_state import ReplicatedState
from bft.governance.policy import Policy
from bft.ops.doctor.index_space import COMPUTED_FACTOR, COPIED_FACTOR, index_bytes_max, lacking_index_space
from bft.ops.status.observation import Observation
from bft.protocol.contract.results import Ok, decode_result
from bft.protocol.quorum import Quorums
from bft.service import Context, Service, Table, operation
from tests.helpers.status.reports import up

MIB = 1 << 20
QUOTA = 32 << 10
INDEXES = {"a": "rows", "b": "rows", "c": "notes"}


class Indexed(Service):
    copied = Table[str, bytes]()
    forwards = copied.index(lambda row: row)
    backwards = copied.index(lambda row: row[::-1])
    computed = Table[str, bytes]()
    left = computed.index(lambda row: row.ljust(4070))
    right = computed.index(lambda row: row.rjust(4070))

    @operation
    def put(self, ctx: Context, table: str, key: str, row: bytes) -> None:
        getattr(self, table).put(ctx, key, row)


def factor_when_full(table: str, key_bytes: int, row: bytes) -> float:
    """Fill the table's quota, and return the store's size relative to the usage that the quota counts."""
    state = ReplicatedState(Indexed())
    state.set_policy(Policy([("quota", f"{table}/".encode(), QUOTA, None)]))
    for seq in count(1):
        call = Indexed.put.encode(table, str(seq).zfill(key_bytes), row)
        result = decode_result(state.apply(call, client=bytes(32), client_name="alice", seq=seq, time_ns=seq))
        if not isinstance(result, Ok):
            assert result.code == "quota_exceeded"
            break
    ((_, usage, _),) = state.reads.quotas
    return state.reads.store_bytes / usage.bytes


@pytest.mark.parametrize(
    ("key_bytes", "row", "least"),
    [(2, b"x", 3), (4070, b"x", 4.7), (2, bytes(2000), 3.8), (2000, bytes(1000), 4.3)],
    ids=["short", "long keys", "escaped values", "both"],
)
def test_two_indexes_on_row_fields_use_at_most_five_times_the_quota(key_bytes, row, least):
    assert least < factor_when_full("copied", key_bytes, row) <= 1 + 2 * COPIED_FACTOR == 5


def test_two_worst_case_indexes_use_nearly_nineteen_times_the_quota():
    assert 18.5 < factor_when_full("computed", 2, b"") <= 1 + 2 * COMPUTED_FACTOR == 19


@pytest.mark.parametrize(
    ("quotas", "expected"),
    [
        ({"rows/north/": 10, "rows/south/": 10, "notes/": 1}, 41),
        ({"rows/": 10, "rows/north/": 5}, 20),
        ({"ro": 10}, 20),
        ({"rows2/": 10}, 0),
        ({"rows/": 10, "$indexes/a/": 10}, 10),
        ({"": 100, "rows/": 10}, 0),
    ],
)
def test_an_index_without_a_quota_counts_once_per_outermost_table_quota(quotas, expected):
    assert index_bytes_max(quotas, INDEXES, 1) == expected


def report(store_limit: int, **service: Any) -> Observation:
    """The status of a replica with a quota of 1 MiB on the table `rows`."""
    document = {
        "store": {"bytes": 0, "bytes_max": store_limit},
        "quotas": [{"scope": "rows/", "unit": "bytes", "used": 0, "limit": MIB}],
        "service": {"version": 1, "operations": {}, "migrations": {}, **service},
    }
    return up(0, **document)


def test_the_doctor_warns_when_two_replicas_report_an_insufficient_store_limit():
    (finding,) = lacking_index_space([report(4 * MIB, indexes=INDEXES), report(4 * MIB)] * 2, Quorums.of(4))
    assert "quotas of 1 MiB can occupy 5 MiB, or 19 MiB" in finding.text


def test_one_liar_cannot_trigger_a_warning_about_a_sufficient_limit():
    reports = [report(limit, indexes=INDEXES) for limit in (0, 5 * MIB, 5 * MIB, 5 * MIB)]
    assert not lacking_index_space(reports, Quorums.of(4))


def test_replicas_of_an_earlier_release_report_no_indexes_and_cause_no_warning():
    assert not lacking_index_space([report(MIB)] * 4, Quorums.of(4))
