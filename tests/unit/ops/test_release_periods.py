"""A replay reports correctly whether the members approved the code with which operators overrode a release."""

from types import SimpleNamespace
from typing import Any

import pytest

from bft.ops.journal.release_periods import ReleaseChoice, Standing
from bft.ops.journal.releases import Correction, ReleaseHistory
from bft.releases.release import Release

FIX = Release.of_files("shop", {b"": b"corrected"})
OVERRIDE = Correction(FIX.digest, since=500, stated_at=510)


def run_at(seq: int, stating: int) -> Any:
    """A replay just before batch `seq`, when the given number of four replicas have stated the override."""
    in_force = SimpleNamespace(
        approved_code="a" * 40,
        rules=SimpleNamespace(binds_release=True),
        releases=SimpleNamespace(overrides=dict.fromkeys(range(stating), FIX.digest)),
    )
    state, config = SimpleNamespace(in_force=in_force), SimpleNamespace(replicas=range(4), replica_keys=range(4))
    return SimpleNamespace(seq=seq - 1, state=state, config=config, use_release=lambda _: None)


@pytest.mark.parametrize(
    ("seq", "stating", "is_covered"),
    [(500, 0, False), (501, 0, True), (511, 2, True), (511, 1, False), (9000, 0, False)],
)
def test_an_override_applies_before_and_while_the_state_records_it(seq, stating, is_covered):
    choice = ReleaseChoice("absent:Shop", ReleaseHistory(corrections=[OVERRIDE]), None, is_trial=False)
    assert (choice.correction_for(run_at(seq, stating)) == OVERRIDE) == is_covered


@pytest.mark.parametrize(("approved_at", "standing"), [(100, Standing.OVERRIDE), (600, Standing.CORRECTION)])
def test_an_override_counts_as_a_correction_only_if_approved_afterwards(tmp_path, approved_at, standing):
    (tmp_path / f"{FIX.digest}.zip").write_bytes(FIX.as_zip())
    history = ReleaseHistory(
        approved_at={FIX.digest: approved_at}, last_approved_at={FIX.digest: approved_at}, corrections=[OVERRIDE]
    )
    choice = ReleaseChoice("shop:Shop", history, tmp_path, is_trial=False)
    choice.prepare(run_at(501, 0))
    assert choice.periods[0].standing is standing


def test_replicas_that_have_left_do_not_prolong_an_override():
    choice = ReleaseChoice("absent:Shop", ReleaseHistory(corrections=[OVERRIDE]), None, is_trial=False)
    run = run_at(9000, stating=2)
    run.config.replica_keys = range(1, 5)
    assert choice.correction_for(run) is None
