"""A faulty replica cannot choose the code of a restore or a replay with statements about releases.

Replica 3 is faulty.  It can have any statement that it has seen ordered again, at any time and in any order, and can
add any statement of its own.  As the primary, it can also keep the others' answers out of the last batches.
"""

from pathlib import Path
from random import Random

import pytest

from bft.common.releases.release import Release
from bft.errors import ExitCode, ServiceError
from bft.execution.governance.releases import Override
from bft.execution.governance.versions import Versions
from bft.ops.journal.release_choice import Code, ReleaseChoice
from bft.ops.journal.releases import StatedReleases, history_after
from bft.protocol.messages import Authenticated, Batch, Request
from bft.protocol.parameters import SECOND
from tests.unit.execution.governance.consortium import key_of
from tests.unit.execution.governance.statements import signed_statement
from tests.unit.ops.journaled import INTERVAL, bft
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

    def misjudged(self, checkpoint: int = 0, code: Code | None = None) -> list[int]:
        """Return the batches for which a restore from this checkpoint would choose the wrong code."""
        later = list(enumerate(self._executed, 1))[checkpoint:]
        batches = [(seq, batch) for seq, (_, batch, _) in later]
        history = history_after(checkpoint, self._executed[checkpoint][0], batches, self.epochs)
        choice = ReleaseChoice(self.config, code or Code(), history)
        wrong = []
        for seq, (stated, _, release) in later:
            if (choice.override_for(seq, stated, self.config) or stated.in_force) != release.digest:
                wrong.append(seq)
            choice.note(seq, stated, self.config, release)
        return wrong

    def restore(self, backup: Path, *options: str, code: int = 0) -> str:
        return bft("restore", backup, "--cluster", self.directory, "--out", self.directory / "new", *options, code=code)


@both_versions
@pytest.mark.parametrize("later", [[OLD], [NEW], [OLD, FIX]], ids=["cancelled", "replaced", "cancelled and renewed"])
def test_repeated_statements_do_not_undo_later_ones(tmp_path, execution, later):
    scene = Scene(tmp_path, execution)
    for release in (FIX, *later):
        scene.override(release)
    scene.repeat(scene.seen[: -len(CORRECT)])
    assert scene.misjudged() == []


@both_versions
@pytest.mark.parametrize("count", [1, 3])
def test_statements_from_before_the_checkpoint_and_the_switch_are_not_followed(tmp_path, execution, count):
    scene = Scene(tmp_path, execution)
    scene.override(FIX)
    scene.switch(NEW)
    checkpoint = scene.until_checkpoint()
    scene.say(Override(FIX.digest, checkpoint), "r3")
    scene.repeat(scene.seen[:count])
    scene.declare()  # only version 4 needs this
    scene.repeat(scene.seen[:count])
    assert scene.misjudged(checkpoint) == []


@both_versions
def test_a_faulty_replica_cannot_renew_the_old_override_of_a_lagging_one(tmp_path, execution):
    scene = Scene(tmp_path, execution)
    scene.override(FIX)
    scene.override(OLD, ("r0", "r1"))
    scene.say(Override(FIX.digest, 0), "r3")
    scene.add()
    assert scene.misjudged() == []


@both_versions
def test_a_faulty_replica_cannot_join_an_override_that_one_operator_has_cancelled(tmp_path, execution):
    scene = Scene(tmp_path, execution)
    scene.say(Override(FIX.digest, 0), "r0")
    scene.say(Override(OLD.digest, scene.seq), "r0")
    scene.say(Override(FIX.digest, 0), "r3")
    assert scene.misjudged() == []


def test_statements_that_are_withheld_until_after_a_switch_are_not_followed(tmp_path):
    scene = Scene(tmp_path, 5)
    withheld = [signed_statement(scene, replica, Override(FIX.digest, scene.seq), scene.now_ns) for replica in CORRECT]
    scene.add()
    scene.switch(FIX)
    scene.repeat(withheld)
    assert scene.misjudged() == []
    assert "equal: " in bft("journal", "replay", scene.archive(tmp_path / "archive"), "--cluster", tmp_path)


def test_an_override_is_followed_across_the_upgrade_to_version_5(tmp_path):
    scene = Scene(tmp_path, 4)
    for release in (NEW, FIX):
        scene.override(release)
    scene.approve_release(OLD, Versions(5, 1))
    scene.announce(OLD)
    checkpoint = scene.until_checkpoint()
    scene.repeat(scene.seen[: len(CORRECT)])
    assert scene.misjudged() == scene.misjudged(checkpoint) == []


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


@pytest.mark.parametrize("seed", range(3))
def test_in_version_4_random_repetitions_change_no_choice_in_a_complete_history(tmp_path, seed):
    """A checkpoint of version 4 does not show which statements came before it, so it cannot guarantee this."""
    assert random_scene(tmp_path, 4, seed).misjudged() == []


@pytest.mark.parametrize("seed", range(3))
def test_random_repetitions_change_no_choice_from_any_checkpoint(tmp_path, seed):
    scene = random_scene(tmp_path, 5, seed)
    for checkpoint in range(0, scene.seq, INTERVAL):
        assert scene.misjudged(checkpoint) == [], checkpoint


@pytest.mark.slow
@both_versions
def test_a_replay_and_a_restore_reproduce_the_results_after_random_repetitions(tmp_path, execution):
    scene = random_scene(tmp_path, execution, seed=0)
    for release in RELEASES:
        if release.digest != scene.state.in_force.approved_code:
            scene.switch(release)
    scene.repeat(scene.seen)
    archive = scene.archive(tmp_path / "archive")
    assert "equal: " in bft("journal", "replay", archive, "--cluster", tmp_path)
    assert "produced the recorded results" in scene.restore(scene.backed_up(INTERVAL), "--archive", str(archive))


# --- the operator's consent


def test_a_restore_follows_an_unapproved_override_only_if_the_option_names_it(tmp_path):
    scene = Scene(tmp_path, 5)
    scene.override(FIX)
    backup = scene.backed_up(INTERVAL)
    refusal = scene.restore(backup, "--follow-override", NEW.digest, code=ExitCode.SERVICE)
    assert f"--follow-override {FIX.digest}" in refusal
    assert f"executed by the code {FIX.digest}" in scene.restore(backup, "--follow-override", FIX.digest)


def test_a_restore_follows_an_override_that_the_last_batch_approves(tmp_path):
    scene = Scene(tmp_path, 5)
    scene.override(FIX)
    scene.approve_release(FIX)
    assert "approved it afterwards" in scene.restore(scene.backed_up(INTERVAL))


def test_in_version_4_unanswered_repetitions_are_refused_and_can_be_ignored(tmp_path):
    """The repetitions include the roll call that once put the fix in force, which must not pass for an approval."""
    scene = Scene(tmp_path, 4)
    scene.override(FIX)
    scene.switch(FIX)
    scene.switch(NEW)
    checkpoint = scene.until_checkpoint()
    scene.repeat(scene.seen)
    backup = scene.backed_up(checkpoint)
    assert f"--ignore-override {FIX.digest}" in scene.restore(backup, code=ExitCode.SERVICE)
    assert FIX.digest not in scene.restore(backup, "--ignore-override", FIX.digest)


def stalled_rollout(directory: Path, execution: int) -> tuple[Scene, int]:
    """Replica 3 answers an expired roll call during an override, so that the statements look like a switch."""
    scene = Scene(directory, execution)
    scene.approve_release(NEW)
    runs = scene.state.in_force.releases.successors[0].release
    scene.say(runs, "r0", "r1")
    scene.now_ns += 400 * SECOND
    checkpoint = scene.until_checkpoint()
    scene.run(FIX)
    scene.add()
    scene.say(runs, "r3")
    scene.add()
    scene.declare()
    scene.add()
    assert scene.state.in_force.approved_code == OLD.digest
    return scene, checkpoint


@both_versions
def test_a_switch_that_was_only_announced_does_not_end_an_override(tmp_path, execution):
    scene, checkpoint = stalled_rollout(tmp_path, execution)
    assert scene.misjudged(checkpoint) == []


@both_versions
def test_a_switch_that_was_only_announced_does_not_silently_shorten_the_option_override(tmp_path, execution):
    scene, checkpoint = stalled_rollout(tmp_path, execution)
    with pytest.raises(ServiceError, match="did not happen"):
        scene.misjudged(checkpoint, Code(override=True))


@both_versions
def test_a_withheld_statement_does_not_outrank_a_later_cancellation(tmp_path, execution):
    scene = Scene(tmp_path, execution)
    withheld = signed_statement(scene, "r2", Override(FIX.digest, scene.seq), scene.now_ns)
    scene.override(FIX, ("r0", "r1"))
    scene.until_checkpoint()
    scene.override(OLD, ("r0", "r1"))
    scene.execute(withheld)
    scene.say(Override(FIX.digest, scene.seq), "r3")
    scene.add()
    assert scene.misjudged() == []
