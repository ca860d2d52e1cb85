"""A replica keeps each release and each override for as long as a restart could need it."""

from bft.execution.own_release import Inherited, OwnRelease
from bft.replica.storage.release_note import ReleaseNote

FOUNDED = ReleaseNote().taken_over("a").after(0, ("a",))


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
    assert (note.once_saved(8).overrides, note.once_saved(16).overrides) == ({"a": "fix"}, {})


def test_a_lagging_replica_keeps_the_override_of_a_release_that_it_has_not_reached():
    assert FOUNDED.overriding("c", "fix").after(3, ("b",)).once_saved(8).overrides == {"c": "fix"}


def test_replacing_a_release_with_itself_cancels_its_override():
    assert FOUNDED.overriding("a", "fix").overriding("a", "a").needed == {"a"}


def test_an_override_does_not_apply_if_its_release_takes_effect_again():
    note = FOUNDED.overriding("a", "fix").after(3, ("b",)).after(6, ("a",))
    own = OwnRelease(overrides=note.overrides, override_ends=note.override_ends)
    assert (own.code_after(2, "a", 0), own.code_after(6, "a", 0), note.once_saved(8).overrides) == ("fix", "a", {})


def test_an_override_ends_even_if_the_replica_has_missed_the_switches():
    note = FOUNDED.overriding("a", "fix").after(16, ("a",), in_force_since=6)
    assert (note.once_saved(0).overrides, note.once_saved(16).overrides) == ({"a": "fix"}, {})


def test_the_override_of_a_new_disk_is_tied_to_the_fetched_state():
    note = ReleaseNote().overriding("a", "fix").after(0, ("a",)).once_saved(0)
    assert note.after(16, ("a",), in_force_since=6).once_saved(16).override_switches == {"a": 6}
    assert note.once_saved(16).override_switches == {"a": 0}


def test_the_override_of_a_lagging_replica_is_tied_to_the_switch_that_the_others_have_seen():
    note = FOUNDED.overriding("a", "fix", [FOUNDED.after(12, ("a",), in_force_since=12)])
    note = note.after(3, ("b",), in_force_since=3).after(12, ("a",), in_force_since=12)
    assert note.once_saved(16).overrides == {"a": "fix"}


def test_the_batches_before_a_cluster_was_bound_are_replayed_with_its_first_release():
    note = ReleaseNote().taken_over("a").after(4, ("a",)).after(7, ("b",))
    assert (note.once_saved(0).inherited, note.once_saved(8).inherited) == (Inherited("a", 4), Inherited())


def test_unapproved_code_does_not_inherit_the_batches_of_an_earlier_bft():
    old = ReleaseNote(seq=7, approved=("a", "b"))
    assert [old.taken_over(code).inherited for code in "bx"] == [Inherited("b", 7), Inherited("a", 7)]


def test_an_override_survives_an_upgrade_of_bft_and_a_rollback(tmp_path):
    ReleaseNote(seq=7, approved=("a",), override="fix").taken_over("fix").write(tmp_path)
    note = ReleaseNote.read(tmp_path)
    assert (note.overrides, note.override) == ({"a": "fix"}, "fix")
