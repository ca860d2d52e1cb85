"""A replica keeps each release and each override for as long as a restart could need it."""

import json

import pytest

from bft.execution.own_release import Inherited, OwnOverride, OwnRelease
from bft.protocol.values.declarations import declarations_of
from bft.storage.release_note import FILE_NAME, Declared, ReleaseNote
from tests.helpers.services.registry import Registry

FOUNDED = ReleaseNote().after(0, ("a",))


def test_a_replaced_release_is_needed_until_a_saved_checkpoint_has_passed_the_switch():
    note = FOUNDED.after(5, ("a", "b")).after(9, ("b",))
    assert (note.once_saved(8).needed, note.once_saved(9).needed) == ({"a", "b"}, {"b"})


def test_every_release_since_the_saved_checkpoint_is_needed():
    assert FOUNDED.after(3, ("b",)).after(6, ("c",)).once_saved(0).needed == {"a", "b", "c"}


def test_a_withdrawn_successor_is_not_needed():
    assert FOUNDED.after(5, ("a", "b")).after(6, ("a",)).needed == {"a"}


def test_a_replay_of_earlier_batches_changes_nothing():
    note = FOUNDED.after(9, ("b",))
    assert note.after(0, ("a",)) == note


def test_an_override_lasts_until_a_saved_checkpoint_has_passed_the_next_switch():
    note = FOUNDED.overriding("a", "fix").once_saved(8).after(9, ("a", "fix")).after(12, ("fix",))
    assert (note.once_saved(8).instead_of("a"), note.once_saved(16).overrides) == ("fix", {})


def test_a_lagging_replica_keeps_the_override_of_a_release_that_it_has_not_reached():
    assert FOUNDED.overriding("c", "fix").after(3, ("b",)).once_saved(8).instead_of("c") == "fix"


def test_replacing_a_release_with_itself_cancels_its_override():
    assert FOUNDED.overriding("a", "fix").overriding("a", "a").needed == {"a"}


def test_an_override_does_not_apply_if_its_release_takes_effect_again():
    note = FOUNDED.overriding("a", "fix").after(3, ("b",)).after(6, ("a",))
    own = OwnRelease(overrides=note.overrides)
    assert (own.code_after(2, "a", 0), own.code_after(6, "a", 0), note.once_saved(8).overrides) == ("fix", "a", {})


def test_an_override_ends_even_if_the_replica_has_missed_the_switches():
    note = FOUNDED.overriding("a", "fix").after(16, ("a",), in_force_since=6)
    assert (note.once_saved(0).instead_of("a"), note.once_saved(16).overrides) == ("fix", {})


def test_the_override_of_a_new_disk_is_tied_to_the_fetched_state():
    note = ReleaseNote().overriding("a", "fix").after(0, ("a",)).once_saved(0)
    assert note.after(16, ("a",), in_force_since=6).once_saved(16).overrides == {"a": OwnOverride("fix", start=6)}
    assert note.once_saved(16).overrides == {"a": OwnOverride("fix", start=0)}


def test_the_override_of_a_lagging_replica_is_tied_to_the_switch_that_the_others_have_seen():
    note = FOUNDED.overriding("a", "fix", [FOUNDED.after(12, ("a",), in_force_since=12)])
    note = note.after(3, ("b",), in_force_since=3).after(12, ("a",), in_force_since=12)
    assert note.once_saved(16).instead_of("a") == "fix"


def test_the_batches_of_0_3_are_replayed_with_the_installed_release_only_if_it_is_approved(tmp_path):
    (tmp_path / FILE_NAME).write_text('{"seq": 7, "approved": ["a", "b"], "override": ""}')
    assert [ReleaseNote.read(tmp_path, code).inherited for code in "bx"] == [Inherited("b", 7), Inherited("a", 7)]


def test_a_note_of_0_3_is_converted_only_once(tmp_path):
    (tmp_path / FILE_NAME).write_text('{"seq": 7, "approved": ["a", "b"], "override": ""}')
    ReleaseNote.read(tmp_path, "b").write(tmp_path)
    note = ReleaseNote.read(tmp_path, "x")
    assert (note.once_saved(6).inherited, note.once_saved(7).inherited) == (Inherited("b", 7), Inherited())
    note.once_saved(7).write(tmp_path)
    assert ReleaseNote.read(tmp_path, "b").inherited == Inherited()


def test_an_override_of_0_3_continues(tmp_path):
    (tmp_path / FILE_NAME).write_text('{"seq": 7, "approved": ["a"], "override": "fix"}')
    assert ReleaseNote.read(tmp_path, "fix").overrides == {"a": OwnOverride("fix")}


def test_overrides_are_read_and_written_in_the_form_of_0_5(tmp_path):
    stored = {
        "seq": 9,
        "approved": ["b"],
        "overrides": {"a": "fix", "c": "other"},
        "override_switches": {"a": 0},
        "override_ends": {"a": 9},
        "inherited": ["", 0],
    }
    (tmp_path / FILE_NAME).write_text(json.dumps(stored | {"is_from_0_2": False}))
    note = ReleaseNote.read(tmp_path)
    assert note.overrides == {"a": OwnOverride("fix", start=0, end=9), "c": OwnOverride("other")}
    note.write(tmp_path)
    assert json.loads((tmp_path / FILE_NAME).read_text()) == stored


@pytest.mark.parametrize("is_binding", [True, False])
def test_declarations_count_only_if_they_were_those_of_a_release_in_force(tmp_path, is_binding):
    declared = Declared(1, declarations_of(Registry, 1), is_binding)
    ReleaseNote(declared=declared).write(tmp_path)
    assert ReleaseNote.read(tmp_path).declared == (declared if is_binding else None)
