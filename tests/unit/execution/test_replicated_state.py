"""ReplicatedState: execution, rollback, isolation, checkpoints, transfer."""

import asyncio
import contextlib
import os
import subprocess
import sys
from collections.abc import Callable, Sequence
from hashlib import sha256
from types import SimpleNamespace
from typing import Any, cast

import pytest

from bft.errors import StorageFailure
from bft.execution.replicated_state import ReplicatedState
from bft.kv import KeyValue, encode_put
from bft.protocol.contract.results import NotOk, Ok, decode_result, encode_error, encode_ok
from bft.protocol.contract.store_hooks import StoreHooks
from bft.protocol.contract.wording import SENTENCES
from bft.protocol.rules.limits import RESULT_BYTES_MAX, STORE_KEY_BYTES_MAX, STORE_VALUE_BYTES_MAX
from bft.protocol.rules.refusals import RefusalKind
from bft.service import ApplicationError, Context, ReadContext, StateMachine
from bft.state.blocks import StateDamage
from bft.state.merkle_proof import verify_proof
from bft.state.nodes import is_record, names_in
from bft.state.system_records import SystemRecord
from bft.state.transfer import TOP
from bft.state.tree_keys import application_key
from tests.helpers.execution.checkpoints import blocks_at, content_at
from tests.helpers.execution.restored import snapshot_of
from tests.helpers.repository import ROOT

CLIENT = b"\x07" * 32
LONG = b"long" * 200  # large enough to be stored in its own block
INTERNAL = NotOk("internal", SENTENCES[RefusalKind.INTERNAL])


class Scripted(StoreHooks, StateMachine):
    """Runs functions supplied by the test: `operation` is the name of a function that receives the context."""

    def __init__(self) -> None:
        self.functions: dict[bytes, Callable[[Any], Any]] = {}
        self.contexts: list[Context | ReadContext] = []

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        self.contexts.append(ctx)
        return cast("bytes", self.functions[operation](ctx))

    def query(self, ctx: ReadContext, operation: bytes) -> bytes:
        self.contexts.append(ctx)
        return cast("bytes", self.functions[operation](ctx))


class Bare(StoreHooks, StateMachine):
    def apply(self, ctx: Context, operation: bytes) -> bytes:
        return b""


class Bench:
    """A replicated state whose operations are Python functions."""

    def __init__(self) -> None:
        self.service = Scripted()
        self.state = ReplicatedState(self.service)
        self.seq = 0

    def run(self, function, seq: int | None = None, time_ns: int = 1):
        self.seq = self.seq + 1 if seq is None else seq
        self.service.functions[b"op"] = function
        encoded = self.state.apply(b"op", client=CLIENT, client_name="ada", seq=self.seq, time_ns=time_ns)
        return decode_result(encoded)

    def ask(self, function):
        self.service.functions[b"op"] = function
        return decode_result(self.state.reads.query(b"op", client=CLIENT, client_name="ada"))

    def put(self, key: bytes, value: bytes):
        return self.run(lambda ctx: ctx.store.put(key, value) or b"")


@pytest.fixture
def bench() -> Bench:
    return Bench()


def transfer(source: ReplicatedState, target: ReplicatedState, seq: int) -> None:
    root = source.checkpoints.root_at(seq)
    assert root is not None
    target.fetch.begin_sync(seq, root)
    while names := list(target.fetch.missing_nodes(50, 1 << 20)):
        nodes = source.checkpoints.read_nodes(seq, names, 4096)
        assert nodes
        for name, block in nodes:
            assert target.fetch.accept_node(name, block)
        target.fetch.requeue_nodes(names)
    assert target.fetch.sync_complete()
    target.fetch.finish_sync()


# --- contexts -------------------------------------------------------------------------------------


def test_an_operation_sees_its_client_and_the_time(bench):
    bench.run(lambda ctx: b"", seq=9, time_ns=1234)
    ctx = bench.service.contexts[-1]
    assert (ctx.client, ctx.client_name, ctx.seq, ctx.time_ns) == (CLIENT, "ada", 9, 1234)


def test_the_offset_increases_by_one_with_each_operation(bench):
    for seq in (3, 3, 7):
        bench.run(lambda ctx: b"", seq=seq)
    assert [ctx.offset for ctx in bench.service.contexts] == [1, 2, 3]


def test_a_query_sees_the_state_and_time_of_the_last_operation(bench):
    bench.run(lambda ctx: ctx.store.put(b"k", b"v") or b"", seq=9, time_ns=1234)
    assert bench.ask(lambda ctx: ctx.store.get(b"k")) == Ok(b"v")
    ctx = bench.service.contexts[-1]
    assert (ctx.seq, ctx.time_ns) == (9, 1234)


@pytest.mark.parametrize("write", [lambda s: s.put(b"k", b"v"), lambda s: s.delete(b"k")], ids=["put", "delete"])
def test_a_query_cannot_write(bench, write):
    before = bench.state.root()
    assert isinstance(bench.ask(lambda ctx: write(ctx.store)), NotOk)
    assert bench.state.root() == before


def test_a_store_handle_cannot_be_written_after_its_operation_ends(bench):
    kept = []

    def keep(ctx):
        kept.append(ctx.store)
        return b""

    bench.run(keep)
    with pytest.raises(RuntimeError, match="during `apply`"):
        kept[0].put(b"k", b"v")


def test_a_service_without_queries_answers_with_an_error():
    result = decode_result(ReplicatedState(Bare()).reads.query(b"", client=CLIENT, client_name="ada"))
    assert isinstance(result, NotOk)
    assert result.code == "no_queries"


# --- results and failures -------------------------------------------------------------------------


def test_a_result_round_trips():
    assert decode_result(encode_ok(b"value")) == Ok(b"value")
    assert decode_result(encode_error("code", "message")) == NotOk("code", "message")


@pytest.mark.parametrize("encoded", [b"", b"\x02", b"\x01", b"\x01\x00", b"\x01\x92\xa1a", b"\x01\x93\xa1a\xa1b\xa1c"])
def test_decoding_a_malformed_result_raises_value_error(encoded):
    with pytest.raises(ValueError, match=r"not a valid encoded"):
        decode_result(encoded)


def test_an_application_error_reaches_the_client(bench):
    def refuse(ctx):
        raise ApplicationError("broke", "no money")

    assert bench.run(refuse) == NotOk("broke", "no money")


def test_an_error_message_with_invalid_unicode_still_reaches_the_client(bench):
    def refuse(ctx):
        raise ApplicationError("odd", "\ud800" * 300)

    result = bench.run(refuse)
    assert isinstance(result, NotOk)
    assert result.message.startswith("\\ud800")


@pytest.mark.parametrize("code", ["", "é", "a\nb", "x" * 33])
def test_an_error_code_is_short_printable_ascii(bench, code):
    bugs: list[BaseException] = []
    bench.state.calls.on_bug = bugs.append
    assert bench.run(raising(ApplicationError(code))) == INTERNAL
    assert "error code" in str(bugs[0])


def test_a_service_bug_is_reported_locally_and_returned_as_a_generic_error(bench):
    """Results are replicated state, and which exception a mistake raises depends on Python's version."""
    bugs: list[BaseException] = []
    bench.state.calls.on_bug = bugs.append

    def fail(ctx):
        raise KeyError(f"at {id(ctx)}")

    assert bench.run(fail) == INTERNAL
    assert [type(bug) for bug in bugs] == [KeyError]


class Panic(BaseException):
    """Like the exception that a Rust extension raises when it panics."""


@pytest.mark.parametrize("error", [Panic, SystemExit, KeyboardInterrupt, GeneratorExit, asyncio.CancelledError])
def test_even_a_base_exception_is_rolled_back_without_stopping_the_replica(bench, error):
    """argparse exits on invalid input. In an ordered request, that would stop every replica on every start."""

    def leave(ctx):
        ctx.store.put(b"k", b"v")
        raise error

    assert bench.run(leave) == INTERNAL
    assert bench.run(lambda ctx: ctx.store.get(b"k") or b"nothing") == Ok(b"nothing")


def raising(error: BaseException) -> Callable[..., Any]:
    def fail(*_):
        raise error

    return fail


def write(state: ReplicatedState) -> bytes:
    state.pass_time(seq=1, time_ns=1)
    results, _ = state.apply_all([b"", b""], client=CLIENT, client_name="ada", seq=1, time_ns=1, budget=1)
    state.finish_batch()
    return results[0]


WRITES = ("apply", "apply_many", "due_ns", "on_due")
CALLS: dict[str, Callable[[ReplicatedState], object]] = dict.fromkeys(WRITES, write) | {
    "query": lambda state: state.reads.query(b"", client=CLIENT, client_name="ada"),
    "poll": lambda state: state.reads.poll(b"", client=CLIENT, client_name="ada"),
    "nearly_full": lambda state: state.reads.nearly_full,
    "provable": lambda state: state.reads.provable(b"k", client_name="ada"),
    "referred_key": lambda state: state.reads.referred_key(b"k", b"v"),
}


def with_method(name: str, method: Callable[..., Any]) -> ReplicatedState:
    service = Bare()
    vars(service).update({"due_ns": lambda _: 0, name: method})
    return ReplicatedState(service)


@pytest.mark.parametrize("method", CALLS)
def test_a_panic_in_any_service_method_is_contained(method):
    CALLS[method](with_method(method, raising(Panic())))


def test_a_non_numeric_due_time_is_reported_as_a_service_bug():
    state, bugs = with_method("due_ns", lambda _: b"soon"), list[BaseException]()
    state.calls.on_bug = bugs.append
    write(state)
    assert (state.timers.due_ns, type(bugs[0])) == (None, TypeError)


@pytest.mark.parametrize("method", CALLS)
def test_state_damage_propagates_through_every_service_method(method):
    with pytest.raises(StateDamage):
        CALLS[method](with_method(method, raising(StateDamage())))


def test_a_disk_failure_is_raised_even_if_the_service_swallows_it():
    def refuse(*_):
        with contextlib.suppress(StorageFailure):
            state._store.blocks.read(b"a block")
        raise ApplicationError("not_found")

    state = with_method("apply", refuse)
    state._store.blocks.store = cast("Any", SimpleNamespace(get=raising(StorageFailure())))
    with pytest.raises(StorageFailure):
        write(state)


def test_a_key_is_not_provable_if_the_provable_hook_raises(bench, monkeypatch):
    """The key comes from a client, so invalid UTF-8 must not stop the replicas."""
    monkeypatch.setattr(bench.service, "provable", lambda key: key.decode().startswith("public/"))
    assert bench.state.reads.provable(b"public/a", client_name="ada")
    assert not bench.state.reads.provable(b"\xff", client_name="ada")


@pytest.mark.parametrize("method", WRITES)
def test_running_out_of_memory_stops_the_replica(method):
    """The error cannot become a result, because other replicas may have had enough memory."""
    with pytest.raises(MemoryError):
        write(with_method(method, raising(MemoryError())))


@pytest.mark.parametrize("value", [None, "text", bytearray(b"x"), 7])
def test_a_result_that_is_not_bytes_rolls_back(bench, value):
    assert bench.run(lambda ctx: ctx.store.put(b"k", b"v") or value) == INTERNAL
    assert bench.ask(lambda ctx: b"%d" % (ctx.store.get(b"k") is None)) == Ok(b"1")


def test_a_result_that_is_too_large_rolls_back(bench):
    result = bench.run(lambda ctx: ctx.store.put(b"k", b"v") or bytes(RESULT_BYTES_MAX + 1))
    assert isinstance(result, NotOk)
    assert result.code == "result_too_large"
    assert bench.ask(lambda ctx: b"%d" % (ctx.store.get(b"k") is None)) == Ok(b"1")


@pytest.mark.parametrize("error", [ApplicationError("no"), ZeroDivisionError()])
def test_an_operation_that_raises_is_fully_rolled_back(bench, error):
    for i in range(20):
        bench.put(b"key-%d" % i, b"old")
    before = content_at(bench.state, 0) if bench.state.checkpoints.take(0) else {}

    def fail(ctx):
        ctx.store.put(b"key-1", b"new")
        ctx.store.put(b"key-1", b"newer")
        ctx.store.delete(b"key-2")
        ctx.store.delete(b"key-3")
        ctx.store.put(b"key-3", b"again")
        ctx.store.put(b"added", b"x")
        ctx.store.delete(b"added")
        ctx.store.put(b"added", b"y")
        raise error

    bench.run(fail, seq=20)
    bench.state.checkpoints.take(1)
    after = content_at(bench.state, 1)
    assert {k: v for k, v in after.items() if k[:1] == b"a"} == {k: v for k, v in before.items() if k[:1] == b"a"}


def test_a_refused_operation_still_consumes_an_offset(bench):
    bench.run(lambda ctx: b"")
    bench.run(lambda ctx: ctx.store.put(b"", b"") or b"")
    bench.run(lambda ctx: b"")
    assert bench.service.contexts[-1].offset == 3


def test_operations_are_retried_one_by_one_if_apply_many_fails():
    class Hasty(Scripted):
        def apply_many(self, ctx: Context, operations: Sequence[bytes], start: int) -> list[bytes]:
            ctx.store.put(b"half", b"done")
            raise ValueError

    service = Hasty()
    service.functions = {b"a": lambda ctx: b"%d" % ctx.offset, b"b": lambda ctx: ctx.store.get(b"half") or b"none"}
    state = ReplicatedState(service)
    results, _ = state.apply_all([b"a", b"b", b"a"], client=CLIENT, client_name="ada", seq=1, time_ns=1, budget=1000)
    assert [decode_result(result) for result in results] == [Ok(b"1"), Ok(b"none"), Ok(b"3")]


def test_a_failure_late_in_apply_many_does_not_cause_quadratic_work():
    """Otherwise one client could stall a cluster: 1,024 operations would be executed half a million times."""

    class Naive(Scripted):
        def apply_many(self, ctx: Context, operations: Sequence[bytes], start: int) -> list[bytes]:
            return [self.apply(ctx, operation) for operation in operations[start:]]

    service = Naive()
    service.functions = {b"good": lambda ctx: b""}
    state = ReplicatedState(service)
    operations = [b"good"] * 9 + [b"bad"]
    results, _ = state.apply_all(operations, client=CLIENT, client_name="ada", seq=1, time_ns=1, budget=1000)
    assert len(results) == 10
    assert len(service.contexts) == 20


def test_operations_are_executed_until_their_results_fill_the_budget(bench):
    bench.service.functions[b"op"] = lambda ctx: bytes(100)
    results, _ = bench.state.apply_all([b"op"] * 9, client=CLIENT, client_name="ada", seq=1, time_ns=1, budget=250)
    assert len(results) == 3


# --- the store ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("key", "value", "code"),
    [
        (b"", b"v", "bad_key"),
        (bytes(STORE_KEY_BYTES_MAX + 1), b"v", "bad_key"),
        ("text", b"v", "bad_key"),
        (bytearray(b"k"), b"v", "bad_key"),
        (b"k", bytes(STORE_VALUE_BYTES_MAX + 1), "bad_value"),
        (b"k", bytearray(b"v"), "bad_value"),
        (b"k", None, "bad_value"),
    ],
)
def test_a_write_outside_the_limits_is_refused(bench, key, value, code):
    result = bench.put(key, value)
    assert isinstance(result, NotOk)
    assert result.code == code


def test_a_write_at_the_size_limits_is_accepted(bench):
    assert bench.put(bytes(STORE_KEY_BYTES_MAX), bytes(STORE_VALUE_BYTES_MAX)) == Ok(b"")


def test_a_range_scan_does_not_prevent_a_clean_rollback(bench):
    """The range adds pending writes to the index, and the rollback must remove them."""
    bench.put(b"a", b"1")
    bench.put(b"d", b"1")

    def fail(ctx):
        ctx.store.delete(b"a")
        ctx.store.put(b"c", b"2")
        list(ctx.store.range())
        raise ApplicationError("no")

    bench.run(fail)
    bench.put(b"c", b"3")
    keys = bench.ask(lambda ctx: b"".join(key for key, _ in ctx.store.range()))
    assert keys == Ok(b"acd")


@pytest.mark.parametrize("reverse", [False, True])
def test_a_long_range_yields_each_key_once(bench, reverse):
    for i in range(300):
        bench.put(b"%03d" % i, b"v")
    keys = bench.ask(lambda ctx: b"".join(key for key, _ in ctx.store.range(reverse=reverse)))
    assert keys == Ok(b"".join(b"%03d" % i for i in sorted(range(300), reverse=reverse)))


def test_a_long_range_may_delete_the_keys_that_it_visits(bench):
    def fill(ctx):
        for i in range(1000):
            ctx.store.put(b"%04d" % i, b"")
        return b""

    def clear(ctx):
        for key, _ in ctx.store.range(b"0100", b"0900"):
            ctx.store.delete(key)
        return b"%d" % sum(1 for _ in ctx.store.range())

    bench.run(fill)
    assert bench.run(clear) == Ok(b"200")


def test_deleted_keys_leave_nothing_behind_in_memory_or_in_blocks(bench):
    for i in range(100):
        bench.put(b"%d" % i, b"v")
        bench.run(lambda ctx, i=i: b"%d" % ctx.store.delete(b"%d" % i))
    bench.state.checkpoints.take(1)
    space = bench.state._store.application
    assert (len(space._ordered), len(space._changed), space.size) == (0, 0, 0)
    assert len(bench.state._store.blocks.store.names(b"", 10)) == 1


# --- system records -------------------------------------------------------------------------------


@pytest.mark.parametrize("key", [b"secret", b"ssecret", b"s", b"\x00", b"\xffsecret", b"../ssecret"])
def test_a_service_cannot_read_or_overwrite_system_records(bench, key):
    bench.state.records.put(SystemRecord.SESSION, b"of the framework", b"secret")

    def attack(ctx):
        assert ctx.store.get(key) is None
        ctx.store.put(key, b"overwritten")
        ctx.store.delete(key)
        return b"".join(value for _, value in ctx.store.range())

    assert bench.run(attack) == Ok(b"")
    assert bench.state.records.get(SystemRecord.SESSION, b"secret") == b"of the framework"


def test_an_unbounded_range_excludes_system_records(bench):
    bench.state.records.put(SystemRecord.SESSION, b"system", b"a")
    bench.put(b"\xff" * 64, b"application")
    assert bench.ask(lambda ctx: b"".join(v for _, v in ctx.store.range(reverse=True))) == Ok(b"application")


def test_system_records_are_part_of_the_root(bench):
    changed, undone = Bench().state, Bench().state
    for state in (changed, undone):
        state.records.put(SystemRecord.SESSION, b"x", b"session")
    undone.records.put(SystemRecord.SESSION, None, b"session")
    assert changed.checkpoints.take(1) != bench.state.checkpoints.take(1) == undone.checkpoints.take(1)


# --- checkpoints ----------------------------------------------------------------------------------


def test_a_checkpoint_stays_as_it_was_until_released(bench):
    bench.put(b"k", b"1")
    root = bench.state.checkpoints.take(10)
    bench.put(b"k", b"2")
    bench.state.checkpoints.take(20)
    assert bench.state.checkpoints.root_at(10) == root
    assert content_at(bench.state, 10)[application_key(b"k")] == b"1"
    bench.state.checkpoints.release_below(20)
    assert bench.state.checkpoints.root_at(10) is None
    assert bench.state.checkpoints.root_at(20) is not None


def test_releasing_checkpoints_spares_those_marked_as_kept(bench):
    for seq in (10, 20, 30):
        bench.state.checkpoints.take(seq)
    bench.state.checkpoints.release_below(30, keep=frozenset({10}))
    assert [bench.state.checkpoints.root_at(seq) is not None for seq in (10, 20, 30)] == [True, False, True]


def test_nodes_of_a_checkpoint_that_is_not_held_cannot_be_read(bench):
    assert bench.state.checkpoints.read_nodes(10, [TOP], 1000) is None


def test_reading_nodes_honours_the_limit_but_yields_at_least_one(bench):
    for i in range(50):
        bench.put(b"key-%d" % i, bytes(200))
    bench.state.checkpoints.take(10)
    ((_, top),) = bench.state.checkpoints.read_nodes(10, [TOP], 1)
    first, second, *_ = names_in(top)
    names = [b"\xff", TOP, first, bytes(len(first)), second, b"\x00" * 99]
    assert [name for name, _ in bench.state.checkpoints.read_nodes(10, names, 1)] == [TOP]
    assert [name for name, _ in bench.state.checkpoints.read_nodes(10, names, 10_000)] == [TOP, first, second]
    assert bench.state.checkpoints.read_nodes(10, [b"\xff"], 1000) == []


def test_a_key_is_provable_against_a_checkpoint(bench):
    bench.put(b"k", b"v")
    bench.put(b"l", b"w")
    root = bench.state.checkpoints.take(10)
    proof = bench.state.checkpoints.snapshot_at(10).prove(application_key(b"k"))
    assert verify_proof(root, application_key(b"k"), proof) == b"v"


def test_a_snapshot_restores_the_same_state(bench):
    for i in range(30):
        bench.put(b"key-%d" % i, b"v")
    bench.state.records.put(SystemRecord.SESSION, b"x", b"session")
    root = bench.state.checkpoints.take(10)
    other = Bench()
    other.put(b"left over", b"v")
    assert (
        other.state.checkpoints.restore(10, blocks_at(bench.state, 10)) == root == other.state.checkpoints.root_at(10)
    )
    assert other.state.records.get(SystemRecord.SESSION, b"session") == b"x"
    assert other.ask(lambda ctx: b"".join(k for k, _ in ctx.store.range(limit=2))) == Ok(b"key-0key-1")


def test_a_snapshot_with_an_unknown_key_space_is_rejected_without_effect(bench):
    bench.put(b"k", b"v")
    with pytest.raises(ValueError, match="no key space"):
        bench.state.checkpoints.restore(10, snapshot_of({b"zkey": b"v"}).export())
    assert bench.ask(lambda ctx: ctx.store.get(b"k")) == Ok(b"v")
    assert bench.state.checkpoints.root_at(10) is None


# --- state transfer -------------------------------------------------------------------------------


@pytest.mark.parametrize("how", ["transfer", "snapshot"])
def test_a_replica_executes_like_its_peers_after_adopting_their_state(bench, how):
    bench.put(b"k", b"v")
    bench.run(lambda ctx: b"", seq=5, time_ns=777)
    bench.state.checkpoints.take(10)
    late = Bench()
    late.put(b"stale", b"v")
    if how == "transfer":
        transfer(bench.state, late.state, 10)
    else:
        late.state.checkpoints.restore(10, blocks_at(bench.state, 10))
    for replica in (bench, late):
        replica.ask(lambda ctx: b"%d %d" % (ctx.seq, ctx.time_ns))
        replica.run(lambda ctx: ctx.store.put(b"r", b"%d" % ctx.offset) or b"", seq=11)
    asked = [replica.service.contexts[-2] for replica in (bench, late)]
    assert (asked[0].seq, asked[0].time_ns) == (asked[1].seq, asked[1].time_ns) == (5, 777)
    assert late.state.checkpoints.take(20) == bench.state.checkpoints.take(20)


def test_the_old_state_stays_readable_during_a_sync(bench):
    late = Bench()
    late.put(b"old", b"state")
    bench.put(b"k", b"v")
    late.state.fetch.begin_sync(10, bench.state.checkpoints.take(10))
    assert late.ask(lambda ctx: ctx.store.get(b"old")) == Ok(b"state")
    assert late.state.fetch.sync_progress() == (0, 1)


def test_an_incomplete_state_is_not_adopted(bench):
    bench.put(b"k", b"v")
    late = Bench()
    late.state.fetch.begin_sync(10, bench.state.checkpoints.take(10))
    with pytest.raises(RuntimeError, match="not complete"):
        late.state.fetch.finish_sync()


def test_a_repair_reports_and_fixes_the_diverged_value(bench):
    diverged = Bench()
    for i in range(20):
        bench.put(b"%d" % i, b"v")
        diverged.put(b"%d" % i, b"w" if i == 7 else b"v")
    root, wrong = bench.state.checkpoints.take(10), diverged.state.checkpoints.take(10)
    key = application_key(b"7")
    assert diverged.state.fetch.begin_repair(10, root) == wrong
    transfer(bench.state, diverged.state, 10)
    assert diverged.state.fetch.differences(9) == [(key, sha256(b"w").digest(), sha256(b"v").digest())]
    assert diverged.ask(lambda ctx: ctx.store.get(b"7")) == Ok(b"v")


def test_a_repair_replaces_a_corrupt_block_that_has_a_valid_checksum(bench):
    diverged = Bench()
    bench.put(b"k", LONG)
    diverged.put(b"k", LONG)
    root = bench.state.checkpoints.take(10)
    assert diverged.state.checkpoints.take(10) == root
    blocks = diverged.state._store.blocks
    (record,) = [name for name in blocks.store.names(b"", 10) if is_record(blocks.read(name))]
    blocks.write(record, blocks.read(record)[:-1] + b"?")
    diverged.state.fetch.begin_repair(10, root)
    transfer(bench.state, diverged.state, 10)
    assert diverged.ask(lambda ctx: ctx.store.get(b"k")) == Ok(LONG)


@pytest.mark.parametrize("way", ["run", "ask"])
def test_storage_damage_is_raised_instead_of_returned_as_a_result(bench, way):
    bench.put(b"k", LONG)
    bench.state.checkpoints.take(10)
    bench.state.checkpoints.scrub()  # empties the caches
    blocks = bench.state._store.blocks.store
    (record,) = [name for name in blocks.names(b"", 10) if is_record(blocks.get(name))]
    blocks.delete(record)
    with pytest.raises(StateDamage):
        getattr(bench, way)(lambda ctx: ctx.store.get(b"k"))
    with pytest.raises(StateDamage):
        bench.state.calls.require_intact()


def test_the_integrity_check_fails_after_a_failed_disk_write(bench, monkeypatch):
    def fail(*_: bytes) -> None:
        raise OSError("the disk failed")

    bench.put(b"k", LONG)
    bench.state.calls.require_intact()
    monkeypatch.setattr(bench.state._store.blocks.store, "put", fail)
    for call in (bench.state.root, bench.state.calls.require_intact):
        with pytest.raises(OSError, match="the disk failed"):
            call()


def test_garbage_collection_spares_blocks_received_by_a_running_state_transfer(bench):
    for i in range(300):
        bench.put(b"key-%d" % i, LONG)
    late = Bench()
    late.state.checkpoints.take(0)
    late.state.fetch.begin_sync(10, bench.state.checkpoints.take(10))
    while not late.state.fetch.sync_complete():
        for name, block in bench.state.checkpoints.read_nodes(
            10, list(late.state.fetch.missing_nodes(50, 1 << 20)), 1 << 20
        ):
            late.state.fetch.accept_node(name, block)
        late.state.checkpoints.scrub().advance(1 << 30)
        late.state.checkpoints.collect_garbage()
    late.state.fetch.finish_sync()
    assert blocks_at(late.state, 10) == blocks_at(bench.state, 10)


def test_checkpoints_under_repair_are_not_served_to_peers(bench):
    for seq in (10, 20, 30):
        bench.put(b"%d" % seq, b"v")
        bench.state.checkpoints.take(seq)
    bench.state.fetch.begin_repair(20, bytes(32))
    assert [bench.state.checkpoints.root_at(seq) is None for seq in (10, 20, 30)] == [False, True, True]


def test_a_state_transfer_can_switch_to_a_newer_checkpoint(bench):
    for i in range(100):
        bench.put(b"key-%d" % i, b"v")
    late = Bench()
    late.state.fetch.begin_sync(10, bench.state.checkpoints.take(10))
    for name, block in bench.state.checkpoints.read_nodes(
        10, list(late.state.fetch.missing_nodes(5, 1 << 20)), 1 << 20
    ):
        late.state.fetch.accept_node(name, block)
    bench.put(b"key-3", b"changed")
    bench.state.checkpoints.take(20)
    transfer(bench.state, late.state, 20)
    assert late.state.checkpoints.root_at(20) == bench.state.checkpoints.root_at(20)
    assert late.state.checkpoints.root_at(10) is None


# --- determinism ----------------------------------------------------------------------------------

_HISTORY = """
import random
from bft.kv import KeyValue, encode_cas, encode_delete, encode_put, encode_range
from bft.errors import StorageFailure
from bft.execution.replicated_state import ReplicatedState
state, rng, results = ReplicatedState(KeyValue()), random.Random(7), []
for seq in range(1, 400):
    key = b"%d" % rng.randrange(60)
    operations = encode_put(key, key * 3), encode_delete(key), encode_range(key), encode_cas(key, None, b"x"), b"?"
    operation = rng.choice(operations)
    results.append(state.apply(operation, client=bytes(32), client_name="ada", seq=seq, time_ns=seq))
    if seq % 50 == 0:
        results.append(state.checkpoints.take(seq))
        results += state.checkpoints.snapshot_at(seq).export()
print(b"".join(results).hex())
"""


def test_the_same_history_gives_the_same_bytes_under_every_hash_seed():
    root = ROOT
    outputs = {
        subprocess.run(
            [sys.executable, "-c", _HISTORY],
            env={**os.environ, "PYTHONHASHSEED": seed, "PYTHONPATH": str(root)},
            cwd=root,
            check=True,
            capture_output=True,
        ).stdout
        for seed in ("0", "1", "12345")
    }
    assert len(outputs) == 1
    assert len(outputs.pop()) > 10_000


# --- hashing ahead --------------------------------------------------------------------------------


def written_blocks(state: ReplicatedState, monkeypatch) -> list[bytes]:
    """The blocks that the state writes from now on."""
    store, written = state._store.blocks.store, []
    put = store.put

    def recording_put(name: bytes, block: bytes) -> None:
        written.append(block)
        put(name, block)

    monkeypatch.setattr(store, "put", recording_put)
    return written


def test_large_values_are_written_ahead_of_the_checkpoint(monkeypatch):
    """128 values of 900 kB used to make every client wait six times as long at each checkpoint."""
    state = ReplicatedState(KeyValue())
    for number in range(20):
        state.apply(encode_put(b"%d" % number, bytes(1 << 20)), client=b"", client_name="", seq=1, time_ns=1)
        state.checkpoints.hash_ahead(20 - number)
    written = written_blocks(state, monkeypatch)
    state.checkpoints.take(1)
    assert 0 < sum(map(len, written)) < 1 << 20


def test_hashing_ahead_reduces_checkpoint_work_without_changing_the_root(monkeypatch):
    state, late = ReplicatedState(KeyValue()), ReplicatedState(KeyValue())
    for batch in range(1, 32):
        for number in range(200):
            for each in (state, late):
                operation = encode_put(b"%d/%d" % (batch, number), bytes(400))
                each.apply(operation, client=b"", client_name="", seq=batch, time_ns=batch)
        state.checkpoints.hash_ahead(31 - batch)
    written, written_late = written_blocks(state, monkeypatch), written_blocks(late, monkeypatch)
    assert state.checkpoints.take(31) == late.checkpoints.take(31)
    assert len(written) < 300
    assert len(written_late) > 600


def test_frequently_changed_keys_are_not_hashed_ahead_of_the_checkpoint(bench, monkeypatch):
    written = written_blocks(bench.state, monkeypatch)
    for batch in range(1, 32):
        for number in range(200):
            bench.put(b"%d" % number, b"%d" % batch)
        bench.state.checkpoints.hash_ahead(33 - batch)
    assert not written


def test_hashing_ahead_is_postponed_until_a_replay_ends(bench, monkeypatch):
    written = written_blocks(bench.state, monkeypatch)
    with bench.state.checkpoints.replaying():
        bench.put(b"key", b"value")
        bench.state.checkpoints.hash_ahead(0)
        assert not written
    assert written
