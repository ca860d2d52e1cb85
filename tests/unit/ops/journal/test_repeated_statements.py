"""A faulty replica cannot choose the code of a restore or a replay with statements about releases.

Replica 3 is faulty.  It can have any statement that it has seen ordered again, at any time and in any order, and can
add any statement of its own.  As the primary, it can also keep the others' answers out of the last batches.
"""

from pathlib import Path
from random import Random

import pytest

from bft.governance.releases import Override
from bft.ops.journal.release_choice import Code, CodeInDoubt, NamedCode, ReleaseChoice
from bft.ops.journal.releases import ReleaseHistory, StatedReleases
from bft.protocol.messages import Authenticated, Batch, Request
from bft.releases.release import Release
from tests.helpers.execution.consortium import RESTORE, key_of
from tests.helpers.execution.journaled import INTERVAL, bft
from tests.helpers.execution.statements import signed_statement
from tests.unit.ops.till import Till, till

OLD, FIX, NEW = RELEASES = till("1"), till("100"), till("10_000")
CORRECT = "r0", "r1", "r2"
both_versions = pytest.mark.parametrize("execution", [4, 5])


class Scene(Till):
    """Records the code that really executed each batch, and the statements that replica 3 has seen."""

    def __init__(self, directory: Path, execution: int) -> None:
        self.seen: list[Authenticated[Request]] = []
        self._running = OLD
        self._since = 0
        self._executed: list[tuple[StatedReleases, Batch, Release]] = []
        super().__init__(directory, OLD, execution)

    def execute(self, *requests, evidence=()):
        before = StatedReleases.of(self.state.in_force)
        outcomes = super().execute(*requests, evidence=evidence)
        self._executed.append((before, Batch(self.now_ns, requests), self._running))
        return outcomes

    def run(self, release: Release) -> None:
        super().run(release)
        self._running = release
        self._since = self.seq

    def declare(self, replicas: tuple[str, ...] = CORRECT) -> None:
        """The replicas correct what the state says about them."""
        in_force = self.state.in_force
        code = self._running.digest
        for replica in replicas:
            if in_force.releases.overrides.get(key_of(replica).public.raw, in_force.approved_code) != code:
                self.seen += self.say(Override(code, self._since), replica)

    def override(self, release: Release, replicas: tuple[str, ...] = CORRECT) -> None:
        self.run(release)
        self.add()
        self.declare(replicas)

    def switch(self, release: Release) -> None:
        self.approve_release(release)
        self.seen += self.announce(release)
        self.run(release)

    def repeat(self, statements: list[Authenticated[Request]]) -> None:
        self.execute(*statements)
        self.add()

    def questions(self, checkpoint: int = 0) -> list[NamedCode]:
        """Follow a restore from this checkpoint, whose operator names the true code of a batch only when asked.

        Fails if a batch would run other code than it did.  Returns the operator's answers.
        """
        answers: list[NamedCode] = []
        while True:
            try:
                self._choose_all(checkpoint, answers)
            except CodeInDoubt as doubt:
                answer = NamedCode(self._executed[doubt.seq - 1][2].digest, doubt.seq)
                assert answer not in answers
                answers.append(answer)
            else:
                return answers

    def _choose_all(self, checkpoint: int, answers: list[NamedCode]) -> None:
        later = list(enumerate(self._executed, 1))[checkpoint:]
        history = ReleaseHistory()
        for seq, (_, batch, _) in later:
            history.note_statements(seq, batch, self.config)
        code = Code(folders=[self.directory / "releases"], named=answers)
        choice = ReleaseChoice(self.config, code, history, checkpoint, self._executed[checkpoint][0], is_wary=True)
        for seq, (stated, _, release) in later:
            chosen = choice.release_for(seq, stated, self.config)
            assert chosen is not None
            assert chosen.digest == release.digest, seq
            choice.note(seq, stated, release)

    def options(self, checkpoint: int) -> list[str]:
        return [word for answer in self.questions(checkpoint) for word in answer.option.split()]


@both_versions
@pytest.mark.parametrize("later", [[OLD], [NEW], [OLD, FIX]], ids=["cancelled", "replaced", "cancelled and renewed"])
def test_repeated_statements_raise_no_further_question(tmp_path, execution, later):
    scene = Scene(tmp_path, execution)
    for release in (FIX, *later):
        scene.override(release)
    scene.repeat(scene.seen[: -len(CORRECT)])
    assert [answer.code for answer in scene.questions()] == [release.digest for release in (FIX, *later)]


@pytest.mark.parametrize(("execution", "answers"), [(4, [NEW.digest]), (5, [])])
def test_statements_from_before_the_checkpoint_raise_a_question_only_in_version_4(tmp_path, execution, answers):
    scene = Scene(tmp_path, execution)
    scene.override(FIX)
    scene.switch(NEW)
    checkpoint = scene.until_checkpoint()
    scene.repeat(scene.seen)
    assert [answer.code for answer in scene.questions(checkpoint)] == answers


def test_statements_that_are_withheld_until_the_fix_is_in_force_raise_no_question_about_it(tmp_path):
    scene = Scene(tmp_path, 5)
    withheld = [signed_statement(scene, replica, Override(FIX.digest, scene.seq), scene.now_ns) for replica in CORRECT]
    scene.add()
    scene.switch(FIX)
    checkpoint = scene.until_checkpoint()
    scene.repeat(withheld)
    assert scene.questions(checkpoint) == []


def random_scene(directory: Path, execution: int, seed: int) -> Scene:
    chance = Random(seed)
    scene = Scene(directory, execution)
    for _ in range(8):
        release = chance.choice(RELEASES)
        if release.digest != scene.state.in_force.approved_code and chance.random() < 0.4:
            scene.switch(release)
        else:
            scene.override(release)
        scene.say(Override(chance.choice(RELEASES).digest, chance.randrange(2 * scene.seq)), "r3")
        scene.repeat(chance.sample(scene.seen, chance.randint(0, len(scene.seen))))
        scene.declare()
    return scene


@both_versions
@pytest.mark.parametrize("seed", range(3))
def test_after_random_repetitions_no_batch_runs_other_code_without_a_question(tmp_path, execution, seed):
    scene = random_scene(tmp_path, execution, seed)
    answers = [scene.questions(checkpoint) for checkpoint in range(0, scene.seq, INTERVAL)]
    assert answers[0]


@pytest.mark.slow
@both_versions
def test_a_replay_and_a_restore_reproduce_the_results_after_random_repetitions(tmp_path, execution):
    scene = random_scene(tmp_path, execution, seed=0)
    for release in RELEASES:
        if release.digest != scene.state.in_force.approved_code:
            scene.switch(release)
    scene.repeat(scene.seen)
    archive = scene.archive(tmp_path / "archive")
    assert "equal: " in bft("journal", "replay", archive, "--cluster", tmp_path, *scene.options(0))
    backup = scene.backed_up(INTERVAL)
    restore = *RESTORE, backup, "--archive", archive, "--cluster", tmp_path, "--out", tmp_path / "new"
    assert "produced the recorded results" in bft(*restore, *scene.options(INTERVAL))
