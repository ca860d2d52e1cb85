"""Generated mutants, and the search that measures them."""

import math
from pathlib import Path

import pytest

from tests.campaigns.mutants import seeds
from tests.campaigns.mutants.generated import draw, mutants_of
from tests.campaigns.mutants.seeds import Find

_SOURCE = '''
class Slot:
    def __init__(self):
        self.votes = []

    def on_vote(self, vote):
        """Count a vote (§4.2)."""
        invariant(self.seq > 0, "no slot")
        if vote is None or vote.is_old:
            return
        count = len(self.votes) + 1
        if count >= self.quorums.quorum:
            self.commit("§",
                vote)
'''


def test_generated_mutants_cover_each_kind_of_edit_without_breaking_the_code() -> None:
    mutants = list(mutants_of("slot.py", _SOURCE))
    assert {mutant.name.partition("Slot.on_vote: ")[2] for mutant in mutants} == {
        "vote is None or vote.is_old -> vote is None",
        "len(self.votes) + 1 -> len(self.votes)",
        "count >= self.quorums.quorum -> True",
        "count >= self.quorums.quorum -> count > self.quorums.quorum",
        "self.quorums.quorum -> self.quorums.quorum - 1",
        "self.quorums.quorum -> self.quorums.quorum + 1",
        "self.commit('§', vote) -> pass",
    }
    for mutant in mutants:
        compile(mutant.applied_to(_SOURCE), mutant.path, "exec")
    assert mutants[-1].applied_to(_SOURCE).endswith("quorum:\n            pass\n")


def test_sampling_depends_on_the_seed_and_not_on_line_numbers() -> None:
    def drawn(source: str, seed: int) -> list[str]:
        return [mutant.id for mutant in draw(list(mutants_of("slot.py", source)), 4, seed)]

    assert drawn(_SOURCE, 1) == drawn("import os\n" + _SOURCE, 1)
    assert drawn(_SOURCE, 1) != drawn(_SOURCE, 2)


def test_the_search_skips_a_seed_that_also_fails_without_the_mutant(monkeypatch: pytest.MonkeyPatch) -> None:
    results = {
        ("weakened", 1): Find(2, 5, "another bug"),
        ("original", 5): Find(1, 5, "another bug"),
        ("weakened", 6): Find(3, 9, "the mutant"),
        ("original", 9): Find(math.inf, 9),
    }
    monkeypatch.setattr(seeds, "run_seeds", lambda tree, seed, _: results[tree.name, seed])
    assert seeds.search(Path("weakened"), Path("original"), 1, 60) == Find(5, 9, "the mutant")
