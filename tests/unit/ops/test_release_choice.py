"""A restore and a replay execute each batch with the code that the replicas ran, or refuse."""

import pytest

from bft import kv
from bft.common.releases.kept import keep, kept_at
from bft.common.releases.release import Release
from bft.errors import ExitCode
from bft.execution.governance.releases import Override, Place
from bft.execution.governance.versions import Versions
from bft.execution.state.tree_keys import application_key
from bft.ops.journal.release_choice import Code, ReleaseChoice, Standing
from bft.ops.journal.releases import Claim, Correction, ReleaseHistory, StatedReleases
from bft.ops.restore.backup import open_backups
from bft.protocol.rules.versions import NEWEST
from tests.unit.ops.journaled import bft
from tests.unit.ops.till import Till, till
from tests.unit.replica.storage.certified_batches import CONFIG

FIX = Release.of_files("shop", {b"": b"corrected"})
OVERRIDE = Correction(FIX.digest, since=500, stated_at=510)
CLAIMS = {key: [Claim(Override(FIX.digest, 500, Place("a" * 40, 0)), 510)] for key in CONFIG.replica_keys[:2]}
FIRST, SECOND, THIRD = till("1"), till("100"), till("10_000")


def stated_by(*keys: bytes) -> StatedReleases:
    return StatedReleases(Versions(NEWEST, 1), "a" * 40, (), dict.fromkeys(keys, FIX.digest), {}, 0)


@pytest.mark.parametrize(
    ("seq", "stating", "is_covered"),
    [(500, 0, False), (501, 0, True), (511, 2, True), (511, 1, False), (9000, 0, False)],
)
def test_an_override_applies_before_and_while_the_state_records_it(seq, stating, is_covered):
    choice = ReleaseChoice(CONFIG, Code(), ReleaseHistory(corrections=[OVERRIDE], claims=CLAIMS))
    assert (choice.override_for(seq, stated_by(*CONFIG.replica_keys[:stating]), CONFIG) == FIX.digest) == is_covered


@pytest.mark.parametrize(("approved_at", "standing"), [(100, Standing.OVERRIDE), (600, Standing.CORRECTION)])
def test_an_override_counts_as_a_correction_only_if_approved_afterwards(approved_at, standing):
    history = ReleaseHistory(
        approved_at={FIX.digest: approved_at},
        last_approved_at={FIX.digest: approved_at},
        corrections=[OVERRIDE],
        claims=CLAIMS,
    )
    choice = ReleaseChoice(CONFIG, Code(), history)
    choice.note(501, stated_by(), CONFIG, FIX)
    assert choice.periods[0].standing is standing


def test_replicas_that_have_left_do_not_prolong_an_override():
    choice = ReleaseChoice(CONFIG, Code(), ReleaseHistory(corrections=[OVERRIDE], claims=CLAIMS))
    assert choice.override_for(9000, stated_by(CONFIG.replica_keys[0], b"left"), CONFIG) == ""


def test_an_override_outlasts_a_new_version_of_execution_but_not_a_new_release():
    choice = ReleaseChoice(CONFIG, Code(), ReleaseHistory())
    choice.note(1, stated_by(*CONFIG.replica_keys)._replace(versions=Versions(3, 1)), CONFIG, FIX)
    upgraded = stated_by()._replace(versions=Versions(4, 1))
    assert choice.override_for(2, upgraded, CONFIG) == FIX.digest
    assert choice.override_for(2, upgraded._replace(in_force="b" * 40), CONFIG) == ""


# --- whole histories


def restored_total(cluster: Till, checkpoint: int = 8, *, override: bool = False, archive=None) -> int:
    code = Code(folders=[cluster.directory / "releases"], override=override)
    with open_backups([cluster.backed_up(checkpoint)], cluster.epochs, code=code, archive=archive) as found:
        return int(found.snapshot.get(application_key(b"totals/a")) or b"0")


def switched(directory, execution: int = NEWEST) -> Till:
    cluster = Till(directory, FIRST, execution)
    cluster.add()
    cluster.approve_release(SECOND)
    cluster.add()
    cluster.announce(SECOND)
    cluster.run(SECOND)
    cluster.add()
    return cluster


def test_a_restore_switches_the_code_where_the_replicas_did(tmp_path):
    assert restored_total(switched(tmp_path)) == 102


@pytest.mark.parametrize(("is_stale", "total"), [(True, 20_200), (False, 10_102)])
def test_only_an_override_that_began_after_the_switch_replaces_the_successor(tmp_path, is_stale, total):
    """Stale statements are about the two calls before the switch.  In version 4, only their beginning shows that."""
    cluster = switched(tmp_path, 4)
    keep(tmp_path, THIRD)
    since = 8 if is_stale else cluster.executor.last_executed
    cluster.say(Override(THIRD.digest, since), "r0", "r1")
    cluster.add()
    assert restored_total(cluster) == total


def test_an_undeclared_override_replaces_only_the_last_release(tmp_path, monkeypatch):
    keep(tmp_path, THIRD)
    monkeypatch.setenv("BFT_RELEASE_PATH", str(kept_at(tmp_path, THIRD.digest)))
    assert restored_total(switched(tmp_path), override=True) == 10_002


def test_a_missing_release_is_named_and_the_restored_cluster_keeps_its_own(tmp_path, monkeypatch):
    cluster = switched(tmp_path / "old")
    cluster.approve_release(THIRD)
    kept_at(cluster.directory, FIRST.digest).write_bytes(SECOND.as_zip())
    inputs = cluster.backed_up(8), "--cluster", cluster.directory
    assert FIRST.digest in bft("restore", *inputs, "--out", tmp_path / "new", code=ExitCode.SERVICE)
    keep(tmp_path, FIRST)
    bft("backup", "verify", *inputs, "--releases", tmp_path / "releases")
    monkeypatch.setenv("BFT_RELEASE_PATH", str(tmp_path / "releases"))
    bft("restore", *inputs, "--out", tmp_path / "new")
    for place in ("new", "new/replica-3/data"):
        assert {file.stem for file in (tmp_path / place).glob("releases/*")} == {SECOND.digest, THIRD.digest}


def test_a_cluster_that_could_not_start_is_not_restored(tmp_path):
    backup = Till(tmp_path, FIRST).backed_up(8)
    kept_at(tmp_path, FIRST.digest).unlink()
    assert FIRST.digest in bft("restore", backup, "--cluster", tmp_path, "--out", tmp_path / "new", code=12)


def test_code_inside_an_archive_is_never_imported(tmp_path):
    archive = Till(tmp_path, FIRST).archive(tmp_path / "archive")
    (archive / "cluster.toml").write_bytes((tmp_path / "cluster.toml").read_bytes())
    keep(archive, FIRST)
    assert FIRST.digest in bft("journal", "replay", archive, "--cluster", archive, code=ExitCode.SERVICE)
    assert "equal: " in bft("journal", "replay", archive, "--cluster", tmp_path)


@pytest.mark.parametrize("checkpoint", [8, 16, 24])
def test_an_override_is_followed_wherever_the_checkpoint_falls_among_its_statements(tmp_path, checkpoint):
    cluster = Till(tmp_path, FIRST)
    cluster.run(SECOND)
    for replica in ("r0", "r1"):
        cluster.add()
        cluster.say(Override(SECOND.digest, 8), replica)
        cluster.until_checkpoint()
    cluster.add()
    assert restored_total(cluster, checkpoint) == 300


def test_one_replica_cannot_choose_the_code_of_a_restore(tmp_path):
    cluster = Till(tmp_path, FIRST)
    keep(tmp_path, SECOND)
    cluster.say(Override(SECOND.digest, 0), "r0", "r0", "stranger")
    cluster.add()
    assert restored_total(cluster) == 1


@pytest.mark.parametrize(("execution", "exit_code"), [(3, ExitCode.OK), (4, ExitCode.DIVERGED)])
def test_a_successor_may_have_run_early_only_before_version_4(tmp_path, execution, exit_code):
    cluster = Till(tmp_path, FIRST, execution)
    cluster.approve_release(SECOND)
    cluster.add()
    cluster.until_checkpoint()
    cluster.run(SECOND)
    cluster.add()
    cluster.announce(SECOND)
    assert restored_total(cluster) == (101 if execution == 3 else 2)
    bft("journal", "replay", cluster.archive(tmp_path / "archive"), "--cluster", tmp_path, code=exit_code)


def test_an_archive_reveals_an_early_successor_that_never_took_effect(tmp_path):
    cluster = Till(tmp_path, FIRST, 3)
    cluster.approve_release(SECOND)
    cluster.until_checkpoint()
    cluster.run(SECOND)
    cluster.add()
    assert restored_total(cluster, archive=cluster.archive(tmp_path / "archive")) == 100


def test_a_service_that_extends_the_key_value_store_is_replayed(tmp_path):
    source = b"from bft.kv import KeyValue\nclass Till(KeyValue): pass"
    cluster = Till(tmp_path, Release.of_files("till", {b"": source}))
    cluster.call("north/ada", kv.encode_put("k", "v"))
    assert "equal: " in bft("journal", "replay", cluster.archive(tmp_path / "archive"), "--cluster", tmp_path)
