"""The formula for a replica's memory, and the parts of it that no byte limit enforces."""

import re

import pytest

from bft import kv
from bft.execution.replicated_state import ReplicatedState
from bft.execution.sessions import session_bytes_max
from bft.kv import KeyValue
from bft.protocol.parameters import Parameters
from bft.replica.memory import memory_bytes
from bft.service import OPERATION_WORK_MAX
from bft.state.store import Store, SystemRecords
from tests.helpers.repository import ROOT
from tests.helpers.traced import traced
from tests.unit.execution.session_tables import execute, opened, request, table

PAGE = ROOT / "docs/internals/memory.md"


def test_the_manual_lists_the_default_size_of_each_memory_component() -> None:
    rows = dict(re.findall(r"^\| ([a-z ]+) \|.*\| (\d+) \|$", PAGE.read_text(), re.MULTILINE))
    for part, size in memory_bytes(Parameters(n=4)).items():
        assert int(rows[part]) == -(-size >> 20), part


def test_each_of_four_replicas_fits_the_memory_that_the_manual_advises() -> None:
    assert "give each replica 1.25 GiB" in (PAGE.parents[1] / "operating/disks.md").read_text()
    assert sum(memory_bytes(Parameters(n=4)).values()) <= 1.25 * 2**30


@pytest.mark.parametrize("n", range(4, 17))
@pytest.mark.parametrize("times", [1, 4])
def test_the_simplified_memory_formula_in_the_guarantees_is_an_upper_bound(n: int, times: int) -> None:
    batches, pending, replies = times * 32 << 20, times * 40 << 20, times * 32 << 20
    limits = Parameters(n=n, batch_memory_bytes_max=batches, pending_bytes_max=pending, reply_bytes_max=replies)
    assert "(817 + 52 n + 5.2 n²) MiB + 1.125 `batch" in (PAGE.parents[1] / "consensus.md").read_text()
    short = (817 + 52 * n + 5.2 * n**2) * 2**20 + 1.125 * batches + pending + replies
    assert 0.95 * short < sum(memory_bytes(limits).values()) <= short


def test_a_session_shrinks_again_after_being_full_of_results() -> None:
    limits, records = Parameters(n=4), SystemRecords(Store().system)
    records.put = lambda *_: None  # type: ignore[method-assign]
    with traced() as memory:
        sessions = table(tenant_reply_bytes_max=1 << 30)
        for client in range(50):
            session = opened(sessions, client=client.to_bytes(32), position=(client + 1) << 32)
            for number in range(1, limits.session_window + 1):
                execute(sessions, session, request(session, number), position=session.id + number)
            execute(sessions, session, request(session, number + 1, acked=number), position=session.id + number + 1)
        sessions.flush(records)
    assert memory.kept <= len(sessions) * session_bytes_max(limits) + sessions.outcome_bytes


def test_the_work_limit_bounds_the_memory_used_to_copy_large_values() -> None:
    state, keys = ReplicatedState(KeyValue()), [b"%d" % number for number in range(64)]
    for seq, key in enumerate(keys, start=1):
        state.apply(kv.encode_put(key, bytes(1_000_000)), client=b"", client_name="ada", seq=seq, time_ns=seq)
    copies = kv.encode_txn([], [kv.Put(key, b"", keep_value=True) for key in keys])
    with traced() as memory:
        state.apply(copies, client=b"", client_name="ada", seq=100, time_ns=100)
    assert memory.peak < 1.1 * OPERATION_WORK_MAX
