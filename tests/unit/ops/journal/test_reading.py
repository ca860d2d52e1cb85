"""`bft journal show` and `export` list each executed operation once, whatever a client or a primary has sent."""

import sqlite3
import stat
import subprocess
import sys
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bft import kv
from bft.common.proofs.journal_operations import JournalOperation
from bft.errors import ExitCode
from bft.ops.journal import export as journal_export
from bft.ops.journal.archive.opening import open_archive
from bft.ops.journal.descriptions import describe, operation_lines
from bft.protocol.contract.results import NotOk, Ok
from bft.protocol.messagepack import pack_strict
from bft.protocol.messages import Request, RequestKind
from bft.service import Context, ReadStore, StateMachine
from tests.helpers.execution.certified_batches import CONFIG
from tests.helpers.execution.consortium import revocations
from tests.helpers.execution.journaled import Journaled, Patch, bft, of_service, paying, putting, shown, typed
from tests.helpers.processes.cluster import ENVIRONMENT

CALL = RequestKind.APPLICATION


def values(archive: Path, *options: object, code: int = 0) -> list[object]:
    return [
        line["arguments"]["value"] if line["kind"] == "call" else line for line in shown(archive, *options, code=code)
    ]


def rows(file: Path, query: str) -> list[tuple[object, ...]]:
    with closing(sqlite3.connect(file)) as database:
        return database.execute(query).fetchall()


# --- show


def test_duplicate_and_unexecuted_requests_are_not_shown(tmp_path):
    cluster = Journaled()
    once, twice = [cluster.request("north/ada", kv.encode_put("k", value), kind=CALL) for value in "ab"]
    cluster.execute(once, twice, twice)
    cluster.execute(once)
    cluster.sessions["north/ada"] += 1
    cluster.call("north/ada", kv.encode_put("k", "without a session"))
    assert values(cluster.archive(tmp_path)) == ["a", "b"]


def test_a_partly_executed_request_shows_only_its_executed_operations(tmp_path):
    cluster = Journaled()
    cluster.call("north/ada", kv.encode_put("large", "x" * 900_000))
    outcome = cluster.order("north/ada", *[kv.encode_get("large")] * 20, kv.encode_put("never", "1"))
    assert len(outcome.results) < 20
    assert [line["name"] for line in shown(cluster.archive(tmp_path))] == ["put", *["get"] * len(outcome.results)]


def test_every_operation_of_the_key_value_service_is_shown_by_its_name(tmp_path):
    cluster = Journaled()
    for operation in (
        kv.encode_import_begin(5),
        kv.encode_import(5, [(b"i", kv.Entry(b"1", 1, 1, 1))], [(3, 60)], holder="north/ada"),
        kv.encode_import_end(5),
        kv.encode_lease_grant(7, 60),
        kv.encode_lease_new(60),
        kv.encode_put("k", "v", lease=7),
        kv.encode_get("k"),
        kv.encode_range(),
        kv.encode_cas("c", None, "1"),
        kv.encode_txn([], [kv.Get("k")]),
        kv.encode_events(6),
        kv.encode_status(),
        kv.encode_lease_keep_alive(7),
        kv.encode_lease_status(7),
        kv.encode_leases(),
        kv.encode_lease_revoke(7),
        kv.encode_delete("c"),
        kv.encode_delete_range(),
        kv.encode_compact(6),
        kv.encode_alarm(1, is_set=True),
    ):
        assert isinstance(cluster.call("north/ada", operation), Ok)
    assert {line["name"] for line in shown(cluster.archive(tmp_path))} == {each.name.lower() for each in kv.Opcode}
    said = bft("journal", "show", tmp_path)
    assert "  put(key='k', value='v', lease=7) -> 6\n" in said
    assert "then=[{'get': {'key': 'k'}}]" in said


def test_typed_calls_results_and_events_are_shown_without_the_service_code(patched: Patch, tmp_path):
    cluster = paying("absent:Ledger", patched(), release="a" * 40)
    cluster.call("south/ada", typed("issue", to="south", amount=5))
    said = bft("journal", "show", cluster.archive(tmp_path / "a"))
    assert """  10  north/ada  pay(to='south', amount=30, reference='r') -> {"payer":"north",""" in said
    assert """\n    event 5 'entries/south/' {"amount":30,"reason":"from north for r"}\n""" in said
    assert "issue(to='south', amount=5) -> error permission_denied: " in said
    assert [line["name"] for line in shown(tmp_path / "a", "--topic", "entries/south/")] == ["pay"]


def test_admin_commands_and_epochs_are_shown_in_words(tmp_path):
    cluster = Journaled()
    cluster.change_policy(("role", "payer"))
    cluster.call("south/admin", revocations("south", 1, [0xABC]), kind=RequestKind.REVOKE)
    cluster.begin_epoch()
    cluster.execute()
    said = bft("journal", "show", cluster.archive(tmp_path))
    assert '-> "open"\n    change revision 0 of the policy:\n    + role payer\n' in said
    assert '-> "applied"\n    change revision 0 of the policy:\n    + role payer\n' in said
    assert "revoke the certificates abc" in said
    assert "(cluster)  epoch 1 begins" in said


def test_the_empty_requests_that_end_an_epoch_are_not_shown_as_failed_revocations(tmp_path):
    cluster = Journaled()
    cluster.call("south/admin", b"", kind=RequestKind.REVOKE)
    cluster.call("north/admin", b"no list", kind=RequestKind.REVOKE)
    archive = cluster.archive(tmp_path)
    assert [line["client"] for line in shown(archive)] == ["north/admin"]
    assert [line["kind"] for line in shown(archive, "--all") if line["name"] == "revoke"] == ["other", "admin"]


class Ticking(StateMachine):
    def apply(self, ctx: Context, operation: bytes) -> bytes:
        ctx.store.put(b"due", b"")
        return b"\xff"

    def due_ns(self, store: ReadStore) -> int | None:
        return None if store.get(b"due") is None else 1

    def on_due(self, ctx: Context) -> None:
        ctx.store.delete(b"due")
        ctx.emit(b"ticks", b"tock")


def test_timer_events_and_raw_service_operations_are_shown(tmp_path):
    cluster = Journaled(of_service("absent:Service"), Ticking)
    cluster.call("north/ada", b"wind")
    call, timer = shown(cluster.archive(tmp_path))
    assert (call["name"], call["arguments"], call["result"]) == (None, "wind", {"base64": "/w=="})
    assert (timer["kind"], timer["events"][0]["data"]) == ("timer", "tock")


def test_a_selection_by_time_finds_batches_although_the_clock_stepped_back(tmp_path):
    cluster = Journaled()
    cluster.register("north/ada")
    start = cluster.now_ns // 10**9
    for second in (1, 3, 5, 2, 3, 6):
        cluster.now_ns = (start + second) * 10**9
        cluster.call("north/ada", kv.encode_put("k", str(second)))
    since, until = [datetime.fromtimestamp(start + second, UTC).isoformat() for second in (2, 5)]
    assert values(cluster.archive(tmp_path), "--since", since, "--until", until) == ["3", "2", "3"]


def test_a_printed_time_is_read_back_and_bounds_outside_the_archive_are_refused(tmp_path):
    cluster = Journaled()
    cluster.call("north/ada", kv.encode_put("k", "v"))
    archive = cluster.archive(tmp_path)
    assert values(archive, "--since", bft("journal", "show", archive).partition("  ")[0]) == ["v"]
    for bounds in ("--since 20200101", "--since 2100-01-01", "--until 2020-01-01", "--since 2 --until 1"):
        assert bft("journal", "show", archive, *bounds.split(), code=ExitCode.USAGE).startswith("error: --")
    assert "beyond the archive" in bft("journal", "replay", archive, "--until", 20200101, code=ExitCode.USAGE)


def test_operations_are_selected_by_batch_client_and_key(tmp_path):
    cluster = Journaled()
    for client, key in (("north/ada", "a"), ("north/adam", "ab"), ("south/ada", "b")):
        cluster.call(client, kv.encode_put(key, key))
    cluster.call("south/ada", kv.encode_txn([], [kv.Txn([], [kv.DeleteRange("aa", "ac")])]))
    cluster.call("south/ada", kv.encode_get("ab"), kind=RequestKind.QUERY)
    archive = cluster.archive(tmp_path)
    for options, batches in {
        ("--client", "north/ada"): [2],
        ("--client", "north/*"): [2, 4],
        ("--key", "a"): [2],
        ("--key", "a*"): [2, 4, 7],
        ("--key", "ab", "--all"): [4, 7],  # the journal has no result of a query
        ("--since", 4, "--until", 6): [4, 6],
    }.items():
        assert [line["seq"] for line in shown(archive, *options)] == batches, options


def test_a_gap_is_reported_if_it_could_hide_matching_operations(tmp_path):
    archive = putting(30).archive(tmp_path, without=[1, 17])
    gaps = [{"kind": "gap", "first": first, "last": last} for first, last in ((1, 8), (17, 24), (17, 20))]
    assert values(archive, "--key", "other", code=13) == gaps[:2]
    assert values(archive, "--since", 16, "--until", 20, code=13) == ["16", gaps[2]]
    assert values(archive, "--since", 15, "--until", 16) == ["15", "16"]


_PACKED = st.recursive(st.integers(0, 21) | st.binary(max_size=3) | st.none() | st.text(max_size=3), st.lists)


@given(
    st.sampled_from(RequestKind),
    st.binary() | st.lists(_PACKED).map(pack_strict) | st.text().map(lambda text: typed("pay", to=text)),
    (st.binary() | _PACKED.map(pack_strict)).map(Ok) | st.builds(NotOk, st.text(), st.text()),
    st.sampled_from([CONFIG, of_service("absent:Service")]),
)
def test_every_operation_and_result_has_a_printable_description(kind, operation, result, config):
    request = Request(bytes(32), 1, 1, 0, kind, (operation,))
    done = JournalOperation(
        seq=1,
        place=0,
        position=0,
        time_ns=0,
        client="north/ada",
        request=request,
        operation=operation,
        result=result,
        events=(),
    )
    assert all(line.isprintable() for line in operation_lines(done, describe(done, config)))


def test_a_closed_pipe_ends_the_listing_quietly(tmp_path):
    command = [
        sys.executable,
        "-m",
        "bft.cli.main",
        "journal",
        "show",
        putting().archive(tmp_path),
        "--cluster",
        tmp_path,
    ]
    with subprocess.Popen(
        [*map(str, command)], env=ENVIRONMENT, stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        process.stdout.close()
        assert (process.stderr.read(), process.wait()) == (b"", 0)


# --- export


def test_the_export_is_a_private_file_that_can_be_queried_with_sql(patched: Patch, tmp_path):
    cluster, file = paying(patched()), tmp_path / "journal.db"
    cluster.call("north/ada", typed("pay", to="south", amount=1000, reference="uncovered"))
    bft("journal", "export", cluster.archive(tmp_path / "a"), "--to", file)
    month = f"{datetime.fromtimestamp(cluster.now_ns // 10**9, UTC):%Y-%m}"
    paid = "name = 'pay' AND json_extract(arguments, '$.to') = 'south'"
    query = f"SELECT client, json_extract(arguments, '$.amount') FROM operations WHERE {paid} AND time LIKE '{month}-%'"  # noqa: S608
    assert rows(file, query) == [("north/ada", 30)]
    query = "SELECT name, topic FROM operations JOIN events USING (seq, place, position) ORDER BY offset"
    assert rows(file, query) == [("issue", "entries/north/"), ("pay", "entries/north/"), ("pay", "entries/south/")]
    assert stat.S_IMODE(file.stat().st_mode) == 0o600


def test_the_writes_table_contains_only_writes_that_took_effect(tmp_path):
    cluster, never = Journaled(), [kv.Txn([], [kv.Put("never", "1")])]
    for operation in (
        kv.encode_put(b"\xff", b"a\0"),
        kv.encode_put("", "refused"),
        kv.encode_cas("k", "other", "never"),
        kv.encode_cas("k", None, "1"),
        kv.encode_delete("absent"),
        kv.encode_txn(
            [kv.Compare("k", kv.Target.VALUE, kv.Relation.EQUAL, "2")], never, [kv.Txn([], [kv.Delete("k")])]
        ),
        kv.encode_delete_range("a"),
    ):
        cluster.call("north/ada", operation)
    bft("journal", "export", cluster.archive(tmp_path), "--to", tmp_path / "db")
    assert rows(tmp_path / "db", "SELECT action, key, value, revision FROM writes") == [
        ("put", b"\xff", b"a\0", 2),
        ("put", "k", "1", 3),
        ("delete", "k", None, 4),
        ("delete_range", "a", None, 5),
    ]


def test_an_export_adds_new_batches_and_gaps_that_were_filled(tmp_path):
    cluster, file = putting(30), tmp_path / "db"
    said = bft("journal", "export", cluster.archive(tmp_path, without=[1, 17]), "--to", file, code=13)
    assert "added 16 batches" in said
    assert "missing the batches 1 to 8" in said
    assert "missing the batches 17 to 24" in said
    cluster.execute()
    assert "added 24 batches" in bft("journal", "export", cluster.archive(tmp_path), "--to", file)
    assert rows(file, "SELECT * FROM exported") == [(1, 40)]
    assert rows(file, "SELECT value FROM writes ORDER BY seq") == [(str(seq),) for seq in range(2, 32)]


_KILLED = """
import os, sys
from pathlib import Path
from bft.ops.journal import export as journal_export
from bft.ops.journal.archive.opening import open_archive
journal_export._TRANSACTION_BYTES = 2000
archive = open_archive(Path(sys.argv[1]), Path(sys.argv[1]))
journal_export.export_sqlite(archive, archive.path / "db", lambda done, _: done > 12 and os.kill(os.getpid(), 9))
"""


def test_an_export_resumes_after_being_killed_mid_transaction(tmp_path):
    archive = putting().archive(tmp_path)
    assert subprocess.run([sys.executable, "-c", _KILLED, archive], env=ENVIRONMENT, check=False).returncode == -9
    assert 12 <= journal_export.export_sqlite(open_archive(archive, archive), archive / "db").added < 24
    assert rows(archive / "db", "SELECT value FROM writes") == [(str(seq),) for seq in range(2, 22)]


@pytest.mark.parametrize(
    ("config", "count", "reason"),
    [
        (CONFIG, 24, "different histories up to batch 24"),
        (CONFIG, 8, "batch 24, which is missing from the archive"),
        (replace(CONFIG, cluster="other"), 24, "journal bft/trade, but the archive contains bft/other"),
    ],
)
def test_an_export_of_another_journal_is_not_modified(config, count: int, reason: str, tmp_path):
    other, file = Journaled(config), tmp_path / "db"
    for _ in range(count):
        other.execute()
    bft("journal", "export", putting().archive(tmp_path / "a"), "--to", file)
    before = file.read_bytes()
    assert reason in bft("journal", "export", other.archive(tmp_path / "b"), "--to", file, code=3)
    assert file.read_bytes() == before


def test_a_file_that_is_not_an_export_is_not_modified(tmp_path):
    archive = putting(1).archive(tmp_path)
    rows(tmp_path / "db", "CREATE TABLE mine (a)")
    for file in (tmp_path / "db", tmp_path / "cluster.toml"):
        before = file.read_bytes()
        assert "specify a new file" in bft("journal", "export", archive, "--to", file, code=3)
        assert file.read_bytes() == before
