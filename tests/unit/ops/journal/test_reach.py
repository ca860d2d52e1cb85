"""The doctor reports how far back the journal reaches, and removing one of its last copies causes a warning."""

from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any, cast

import pytest
from msgspec import to_builtins

from bft.common.proofs.epochs import Epochs
from bft.errors import BftError
from bft.journal.sizes import UNLIMITED_BYTES
from bft.ops.governance import reconfiguration
from bft.ops.journal.reach import endangered, fetching, journal_notes, missing_archive
from bft.ops.status.observation import Observation
from bft.ops.status.replica_status import read_status
from tests.helpers.status.reports import document, down, up

GIB = 1 << 30
WHOLE = {
    "first": 1, "since": 86_400, "last": 1280, "missing": 0, "signed": 1280, "bytes": 1000, "bytes_max": GIB,
    "bytes_allowed": GIB, "is_full": False, "fetched_segments": 0, "damaged_segments": 0, "failure": "",
}  # fmt: skip
EMPTY = {"first": 0, "since": 0, "bytes": 0}
OFF = EMPTY | {"bytes_max": 0, "bytes_allowed": 0, "is_full": True}
NEW = {"first": 641, "since": 2 * 86_400, "fetched_segments": 5}
SMALL = NEW | {"bytes_max": 1 << 20, "bytes_allowed": 1 << 20, "is_full": True}
REACH = "the journal reaches back to batch 1, of 1970-01-02 00:00:00 UTC"


def cluster(*journals: dict[str, Any] | None) -> list[Observation]:
    """Replicas whose journals differ from a complete one as given.  None is a replica that does not answer."""
    return [down(i) if each is None else up(i, journal=WHOLE | each) for i, each in enumerate(journals)]


@pytest.mark.parametrize(
    "last",
    [{}, OFF, SMALL, {"bytes_allowed": GIB // 2}, None],
    ids=["whole", "none by choice", "little by choice", "a small disk with room", "down"],
)
def test_healthy_journals_produce_only_a_note_on_how_far_they_reach(last):
    assert journal_notes(cluster({}, {}, {}, last)) == [REACH]


@pytest.mark.parametrize(
    ("journal", "note"),
    [
        (EMPTY | {"last": 0}, "the journal begins with the first checkpoint"),
        (OFF, "the replicas that answer keep no journal"),
        (EMPTY, "none of the replicas that answer has any part"),
    ],
)
def test_a_cluster_without_a_journal_has_one_note_with_the_reason(journal, note):
    (found,) = journal_notes(cluster(*[journal] * 4))
    assert found.startswith(note)


def test_full_journals_that_differ_by_a_few_segments_raise_no_alarm():
    journals = [{"first": first, "is_full": True} for first in (129, 257, 385, 385)]
    assert len(journal_notes(cluster(*journals))) == 1
    assert not endangered(cluster(*journals), [0], n=4)


@pytest.mark.parametrize(
    ("journal", "note"),
    [
        (EMPTY, "has yet to fetch the journal from its peers"),
        (NEW, "has yet to fetch the journal before batch 641"),
        ({"missing": 128}, "is missing 128 batches"),
        (SMALL | {"bytes_max": GIB}, "has disk space for only 1 MiB of its journal_size of 1 GiB"),
        (SMALL | {"bytes_max": UNLIMITED_BYTES}, "has disk space for only 1 MiB of journal,"),
        ({"failure": "Permission denied"}, "cannot write its journal ('Permission denied')"),
    ],
)
def test_a_journal_shorter_than_configured_is_reported_with_the_reason(journal, note):
    reach, found = journal_notes(cluster({}, {}, {}, journal))
    assert reach == REACH
    assert found.startswith(f"replica 3 {note}")


def test_journals_that_fill_disks_of_about_the_same_size_raise_no_alarm():
    full = {"bytes_max": UNLIMITED_BYTES, "is_full": True}
    journals = [full | {"first": 1 + 128 * i, "bytes_allowed": (100 - i) * GIB} for i in range(4)]
    assert len(journal_notes(cluster(*journals))) == 1


ROOMY = {"bytes_max": UNLIMITED_BYTES, "bytes": GIB // 2}
FILLING = ROOMY | {"bytes": GIB * 4 // 5}
NEAR_ITS_SIZE = FILLING | {"bytes_max": GIB}
ARCHIVE = {"name": "auditor", "size": 1280, "time": 0, "lag_bytes": 0}


@pytest.mark.parametrize(
    ("journals", "archives", "is_problem", "is_noted"),
    [
        ([ROOMY] * 4, [], False, False),
        ([FILLING, FILLING, ROOMY, ROOMY], [], True, False),
        ([FILLING, ROOMY, ROOMY, ROOMY], [], False, False),
        ([FILLING] * 4, [ARCHIVE], False, False),
        ([NEAR_ITS_SIZE] * 4, [], False, True),
        ([NEAR_ITS_SIZE | {"bytes_max": 2 * GIB}] * 4, [], True, False),
        ([OFF] * 4, [], False, False),
    ],
    ids=["room", "two disks fill", "one lies", "archived", "a chosen size", "a size that does not fit", "off"],
)
def test_the_doctor_speaks_before_unarchived_history_is_dropped(journals, archives, is_problem, is_noted):
    risks = {"archives": archives, "throttled": [], "has_all_hashes": True}
    observations = [up(i, journal=WHOLE | each, journal_risks=risks) for i, each in enumerate(journals)]
    assert bool(missing_archive(observations)) == is_problem
    assert any("no archive has" in note for note in journal_notes(observations)) == is_noted


def test_one_replica_cannot_hide_the_lack_of_an_archive():
    risks = [{"archives": each, "throttled": [], "has_all_hashes": True} for each in ([ARCHIVE], [], [], [])]
    assert missing_archive([up(i, journal=WHOLE | FILLING, journal_risks=each) for i, each in enumerate(risks)])


def test_one_replica_cannot_inflate_how_far_back_the_journal_reaches():
    reach, rare = journal_notes(cluster(NEW, NEW, {}, NEW))
    assert reach.startswith("the journal reaches back to batch 641, of 1970-01-03")
    assert rare.startswith("replica 2 reports that it keeps the journal from batch 1, but fewer than 2 ")


def test_a_single_replicas_report_produces_no_note_about_the_journal():
    assert journal_notes(cluster({}, None, None, None)) == []


@pytest.mark.parametrize(
    ("others", "is_endangered", "awaited"),
    [
        (({}, {}, NEW), False, {3: 5}),
        (({}, NEW, EMPTY), True, {2: 5, 3: 0}),
        (({}, {"missing": 128}, None), True, {2: 0}),
        (({}, SMALL, OFF), True, {}),
    ],
    ids=["two have it", "two fetch", "a gap", "no room"],
)
def test_a_replica_leaves_freely_once_two_others_have_its_journal(others, is_endangered, awaited):
    observations = cluster({}, *others)
    assert bool(endangered(observations, [0], n=4)) == is_endangered
    assert fetching(observations, [0]) == awaited


@pytest.mark.parametrize("leaving", [OFF, None])
def test_removing_a_silent_replica_or_one_without_a_journal_endangers_no_batches(leaving):
    assert not endangered(cluster(leaving, OFF, OFF, OFF), [0], n=4)


def test_the_warning_names_a_remedy_that_works_after_the_replica_has_left():
    assert "`bft journal sync --from`" in endangered(cluster({}, NEW, NEW, NEW), [0], n=4)


def test_replicas_leaving_together_do_not_count_as_remaining_journal_copies():
    assert endangered(cluster({}, {}, {}, NEW, NEW, NEW), [0, 1], n=4)


@pytest.mark.parametrize(
    ("anyway", "fetched", "looks", "outcome"),
    [(False, [5, 6, 7], 4, ""), (False, [5, 5, 5], 2, "error"), (True, [5, 6, 7], 1, "warning")],
    ids=["until it is fetched", "and fails if the fetch stalls", "not with --anyway"],
)
async def test_a_replacement_waits_for_the_journal(monkeypatch, anyway, fetched, looks, outcome):
    monkeypatch.setattr(reconfiguration, "_FETCH_STALLED_S", 0.05)
    monkeypatch.setattr(reconfiguration, "time", clock := SimpleNamespace(monotonic=lambda: 0))
    states = [*[cluster({}, {}, NEW | {"fetched_segments": count}, OFF) for count in fetched], cluster({}, {}, {}, OFF)]
    seen: list[object] = []
    said: list[str] = []

    async def observe() -> tuple[list[Observation]]:
        seen.append(state := states[len(seen)])
        clock.monotonic = lambda: len(seen) / 10
        return (state,)

    administrator = SimpleNamespace(cluster=SimpleNamespace(number_of=lambda key: 0))
    own = SimpleNamespace(_own=administrator, _report=said.append, _anyway=anyway, _observe=observe)
    with pytest.raises(BftError, match="--anyway") if outcome == "error" else nullcontext():
        await reconfiguration.OwnReplicas._wait_for_journal(cast("Any", own), without=b"key", needed=4)
    assert (len(seen), any(line.startswith("warning: ") for line in said)) == (looks, outcome == "warning")


@pytest.mark.parametrize("part", sorted(WHOLE))
@pytest.mark.parametrize("value", [None, -1, 1 << 64, float("nan"), [], {}])
def test_a_status_with_malformed_journal_fields_is_rejected(part, value):
    status = document(0, journal=WHOLE)
    assert to_builtins(read_status(status, n=4).journal) == WHOLE
    with pytest.raises(ValueError, match="journal has an invalid value"):
        read_status(status | {"journal": WHOLE | {part: value}}, n=4)


def test_a_journal_status_cannot_inject_terminal_control_characters():
    journal = up(0, journal=WHOLE | {"failure": "\x1b[2J\n"}).status.journal
    assert journal is not None
    assert journal.failure.isprintable()


async def test_a_replica_that_leaves_does_not_replace_the_files_of_an_earlier_one(tmp_path, monkeypatch):
    path = tmp_path / "replica-4"
    monkeypatch.setattr(reconfiguration, "replicas_by_key", lambda _: {b"key": path})
    cluster = SimpleNamespace(epoch=2, retired_keys=frozenset())
    administrator = SimpleNamespace(cluster=cluster, admin=SimpleNamespace(epochs=Epochs(())))
    own = SimpleNamespace(_directory=tmp_path, _own=administrator, _report=print)
    for name in ("removed", "cancelled"):
        path.mkdir()
        (path / name).touch()
        await reconfiguration.OwnReplicas._set_aside(cast("Any", own), b"key")
    assert sorted(each.name for each in tmp_path.glob("left/*/*")) == ["cancelled", "removed"]
