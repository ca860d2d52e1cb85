"""A restore and a replay execute each batch with the release in force or the one that the operator names, or refuse."""

import re
from pathlib import Path

import pytest

from bft import kv
from bft.errors import ExitCode
from bft.governance.releases import Override
from bft.governance.versions import Versions
from bft.ops.journal.release_choice import Code, CodeInDoubt, NamedCode
from bft.ops.restore.backup import open_backups
from bft.protocol.rules.versions import NEWEST, RULES
from bft.releases.kept import keep, kept_at
from bft.releases.release import Release
from bft.state.tree_keys import application_key
from tests.helpers.execution.consortium import RESTORE
from tests.helpers.execution.journaled import Journaled, bft, of_service, putting
from tests.unit.ops.till import Till, _instance, till

FIRST, SECOND, THIRD = till("1"), till("100"), till("10_000")
every_version = pytest.mark.parametrize("execution", RULES)


def restored_total(cluster: Till, *named: NamedCode, checkpoint: int = 8, is_wary: bool = True) -> int:
    code = Code(folders=[cluster.directory / "releases"], named=named)
    with open_backups([cluster.backed_up(checkpoint)], cluster.epochs, code=code, is_wary=is_wary) as found:
        return int(found.snapshot.get(application_key(b"totals/a")) or b"0")


def restore(cluster: Till, *arguments: object, code: int = 0) -> str:
    return bft(*RESTORE, *arguments, "--cluster", cluster.directory, "--out", cluster.directory / "new", code=code)


def offered(refusal: str, reason: str) -> list[str]:
    """Return the words of the options that a refusal offers for this reason."""
    options = re.findall(rf"--code \S+(?= \({reason})", refusal)
    assert options, refusal
    return " ".join(options).split()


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


def test_a_missing_release_is_named_and_the_restored_cluster_keeps_its_own(tmp_path, monkeypatch):
    cluster = switched(tmp_path / "old")
    cluster.approve_release(THIRD)
    kept_at(cluster.directory, FIRST.digest).write_bytes(SECOND.as_zip())
    inputs = cluster.backed_up(8), "--cluster", cluster.directory
    assert FIRST.digest in bft(*RESTORE, *inputs, "--out", tmp_path / "new", code=ExitCode.SERVICE)
    keep(tmp_path, FIRST)
    bft("backup", "verify", *inputs, "--releases", tmp_path / "releases")
    monkeypatch.setenv("BFT_RELEASE_PATH", str(tmp_path / "releases"))
    bft(*RESTORE, *inputs, "--out", tmp_path / "new")
    for place in ("new", "new/replica-3/data"):
        assert {file.stem for file in (tmp_path / place).glob("releases/*")} == {SECOND.digest, THIRD.digest}


def test_a_cluster_that_could_not_start_is_not_restored(tmp_path):
    backup = Till(tmp_path, FIRST).backed_up(8)
    kept_at(tmp_path, FIRST.digest).unlink()
    assert FIRST.digest in bft(*RESTORE, backup, "--cluster", tmp_path, "--out", tmp_path / "new", code=12)


def test_code_inside_an_archive_is_never_imported(tmp_path):
    archive = Till(tmp_path, FIRST).archive(tmp_path / "archive")
    (archive / "cluster.toml").write_bytes((tmp_path / "cluster.toml").read_bytes())
    keep(archive, FIRST)
    assert FIRST.digest in bft("journal", "replay", archive, "--cluster", archive, code=ExitCode.SERVICE)
    assert "equal: " in bft("journal", "replay", archive, "--cluster", tmp_path)


def test_a_service_that_extends_the_key_value_store_is_replayed(tmp_path):
    source = b"from bft.kv import KeyValue\nclass Till(KeyValue): pass"
    cluster = Till(tmp_path, Release.of_files("till", {b"": source}))
    cluster.call("north/ada", kv.encode_put("k", "v"))
    assert "equal: " in bft("journal", "replay", cluster.archive(tmp_path / "archive"), "--cluster", tmp_path)


# --- overrides


def overridden(directory: Path, execution: int = NEWEST, replicas: tuple[str, ...] = ("r0", "r1", "r2")) -> Till:
    """The second release executes from batch 9 on, which the replicas state only after a call."""
    cluster = Till(directory, FIRST, execution)
    cluster.run(SECOND)
    cluster.add()
    cluster.say(Override(SECOND.digest, 8), *replicas)
    return cluster


@every_version
def test_the_offered_option_restores_and_replays_a_history_across_an_override(tmp_path, execution):
    cluster = overridden(tmp_path, execution)
    cluster.approve_release(SECOND)
    cluster.announce(SECOND)
    cluster.add()
    archive = cluster.archive(tmp_path / "archive")
    backup = cluster.backed_up(8)
    options = offered(restore(cluster, backup, code=ExitCode.SERVICE), "stated by replicas 0, 1, 2")
    assert options[:2] == ["--code", f"{SECOND.digest}@9"]
    assert not (tmp_path / "new").exists()
    for command in (("backup", "verify", backup), ("journal", "replay", archive)):
        assert " ".join(options[:2]) in bft(*command, "--cluster", tmp_path, code=ExitCode.SERVICE)
        assert "approved it afterwards" in bft(*command, "--cluster", tmp_path, *options)
    assert " ".join(options[:2]) in bft("journal", "releases", archive, "--cluster", tmp_path)
    assert cluster.checkpoints[cluster.seq][0].root.hex() in bft(
        "backup", "verify", backup, "--cluster", tmp_path, "--json", *options
    )
    assert "produced the recorded results" in restore(cluster, backup, "--archive", archive, *options)


def test_a_replay_with_named_code_fails_unless_the_members_approved_it_afterwards(tmp_path):
    cluster = Till(tmp_path, SECOND)
    cluster.approve_release(FIRST)
    cluster.announce(FIRST)
    named = f"{SECOND.digest}@{cluster.seq + 1}"
    cluster.add()
    replay = "journal", "replay", cluster.archive(tmp_path / "archive"), "--cluster", tmp_path
    assert "NOT APPROVED" in bft(*replay, "--code", named, code=ExitCode.SERVICE)


@every_version
@pytest.mark.parametrize("checkpoint", [8, 16, 24])
def test_an_override_is_noticed_wherever_the_checkpoint_falls_among_its_statements(tmp_path, execution, checkpoint):
    cluster = Till(tmp_path, FIRST, execution)
    cluster.run(SECOND)
    for replica in ("r0", "r1"):
        cluster.add()
        cluster.say(Override(SECOND.digest, 8), replica)
        cluster.until_checkpoint()
    cluster.add()
    named = NamedCode(SECOND.digest, checkpoint + 1)
    with pytest.raises(CodeInDoubt, match=rf"{named.option} \(stated by replicas 0, 1 up to"):
        restored_total(cluster, checkpoint=checkpoint, is_wary=False)
    assert restored_total(cluster, named, checkpoint=checkpoint) == 300


def test_one_statement_stops_a_restore_until_the_operator_names_the_code(tmp_path):
    cluster = overridden(tmp_path, replicas=("r0",))
    refusal = restore(cluster, cluster.backed_up(8), code=ExitCode.SERVICE)
    assert offered(refusal, "stated only by replica 0") == ["--code", f"{SECOND.digest}@9"]
    assert offered(refusal, "the release in force") == ["--code", f"{FIRST.digest}@9"]
    assert restored_total(cluster, NamedCode(SECOND.digest, 9)) == 100


def test_one_replica_can_neither_fail_a_check_nor_hold_up_a_restore_with_many_statements(tmp_path):
    cluster = Till(tmp_path, FIRST)
    keep(tmp_path, SECOND)
    for _ in range(12):
        cluster.say(Override(SECOND.digest, cluster.seq), "r3", "stranger")
    cluster.add()
    assert restored_total(cluster, is_wary=False) == 1
    assert restored_total(cluster, NamedCode(FIRST.digest, 9)) == 1
    assert "equal: " in bft("journal", "replay", cluster.archive(tmp_path / "archive"), "--cluster", tmp_path)
    assert restore(cluster, cluster.backed_up(8), code=ExitCode.SERVICE).count("--code") < 12


def test_one_replica_cannot_displace_the_candidate_of_another(tmp_path):
    cluster = Till(tmp_path, FIRST)
    for number in range(12):
        cluster.say(Override(f"{number:040x}", 8), "r3")
    since = cluster.until_checkpoint()
    cluster.run(SECOND)
    cluster.add()
    cluster.say(Override(SECOND.digest, since), "r0")
    refusal = restore(cluster, cluster.backed_up(8), code=ExitCode.SERVICE)
    assert offered(refusal, "stated only by replica 0") == ["--code", f"{SECOND.digest}@{since + 1}"]


def test_the_candidates_show_that_an_override_was_cancelled(tmp_path):
    cluster = Till(tmp_path, FIRST)
    cluster.say(Override(SECOND.digest, 8), "r0", "r1")
    declared = cluster.seq
    cluster.say(Override(FIRST.digest, 8), "r0", "r1")
    refusal = restore(cluster, cluster.backed_up(8), code=ExitCode.SERVICE)
    assert f"{SECOND.digest}@9 (stated by replicas 0, 1 up to batch {declared})" in refusal
    assert f"{FIRST.digest}@9 (the release in force, stated by replicas 0, 1 up to batch {cluster.seq})" in refusal


def test_named_code_does_not_replace_the_release_that_the_new_cluster_needs(tmp_path):
    cluster = overridden(tmp_path)
    backup = cluster.backed_up(8)
    kept_at(tmp_path, FIRST.digest).unlink()
    assert FIRST.digest in restore(cluster, backup, "--code", f"{SECOND.digest}@9", code=ExitCode.SERVICE)
    assert not (tmp_path / "new").exists()


def test_a_state_that_names_no_release_is_not_restored(tmp_path):
    config = of_service("till:Till", release="", versions=Versions(NEWEST, 1))
    cluster = Journaled(config, lambda: _instance(FIRST))
    (tmp_path / "cluster.toml").write_text(config.dump())
    backup = cluster.backup(tmp_path / "backup", 8, until=cluster.until_checkpoint())
    refusal = bft(*RESTORE, backup, "--cluster", tmp_path, "--out", tmp_path / "new", code=ExitCode.OUTDATED)
    assert "names no release of till:Till" in refusal


def test_naming_a_later_batch_does_not_answer_for_the_earlier_ones(tmp_path):
    with pytest.raises(CodeInDoubt, match="executed batch 9;"):
        restored_total(overridden(tmp_path), NamedCode(SECOND.digest, 11))


@pytest.mark.parametrize(("later", "total"), [(FIRST, 101), (THIRD, 10_100)], ids=["cancelled", "replaced"])
def test_naming_one_override_does_not_answer_for_the_next(tmp_path, later, total):
    cluster = overridden(tmp_path)
    since = cluster.until_checkpoint()
    cluster.run(later)
    cluster.add()
    cluster.say(Override(later.digest, since), "r0", "r1")
    first, second = NamedCode(SECOND.digest, 9), NamedCode(later.digest, since + 1)
    with pytest.raises(CodeInDoubt, match=second.option):
        restored_total(cluster, first)
    assert restored_total(cluster, second, first) == total


def test_named_code_needs_no_statement_and_ends_when_another_release_takes_effect(tmp_path):
    keep(tmp_path, THIRD)
    assert restored_total(switched(tmp_path), NamedCode(THIRD.digest, 9)) == 20_100


def test_named_code_outlasts_a_new_version_of_execution(tmp_path):
    cluster = overridden(tmp_path, 4)
    cluster.approve_release(FIRST, Versions(5, 1))
    cluster.announce(FIRST)
    cluster.add()
    assert restored_total(cluster, NamedCode(SECOND.digest, 9)) == 200


def test_an_override_of_version_3_that_spans_a_switch_is_named_on_both_sides(tmp_path):
    cluster = Till(tmp_path, FIRST, 3)
    cluster.approve_release(SECOND)
    since = cluster.until_checkpoint()
    cluster.run(THIRD)
    cluster.add()
    cluster.announce(SECOND)
    after_switch = NamedCode(THIRD.digest, cluster.seq + 1)
    cluster.add()
    cluster.say(Override(THIRD.digest, since), "r0", "r1")
    named = NamedCode(FIRST.digest, 9), NamedCode(THIRD.digest, since + 1)
    with pytest.raises(CodeInDoubt, match=after_switch.option):
        restored_total(cluster, *named)
    assert restored_total(cluster, *named, after_switch) == 20_000


@pytest.mark.parametrize(
    ("values", "reason"),
    [
        ([SECOND.digest], "expected DIGEST@BATCH"),
        ([f"{SECOND.digest[:12]}@9"], "all 40 digits"),
        ([f"{SECOND.digest}@0"], "from 1 on"),
        ([f"{SECOND.digest}@8"], f"pass --code {SECOND.digest}@9 instead"),
        ([f"{SECOND.digest}@9", f"{FIRST.digest}@9"], "name the same batch"),
        ([f"{SECOND.digest}@old:9"], "not replayed with --earlier"),
    ],
    ids=["no batch", "short digest", "batch 0", "before the checkpoint", "twice", "another cluster"],
)
def test_code_that_cannot_apply_is_refused(tmp_path, values, reason):
    cluster = overridden(tmp_path)
    options = [f"--code={value}" for value in values]
    assert reason in restore(cluster, cluster.backed_up(8), *options, code=ExitCode.USAGE)


def test_the_built_in_service_takes_no_named_code(tmp_path):
    archive = putting(2).archive(tmp_path)
    assert "built-in" in bft("journal", "replay", archive, "--code", f"{FIRST.digest}@1", code=ExitCode.USAGE)


# --- successors that ran before they were in force


def started_early(directory: Path, execution: int = 3) -> Till:
    """The successor executes from batch 25 on."""
    cluster = Till(directory, FIRST, execution)
    cluster.approve_release(SECOND)
    cluster.add()
    assert cluster.until_checkpoint() == 24
    cluster.run(SECOND)
    cluster.add()
    return cluster


def test_the_offered_options_restore_and_replay_a_history_across_an_early_start(tmp_path):
    cluster = started_early(tmp_path)
    cluster.announce(SECOND)
    cluster.add()
    archive = cluster.archive(tmp_path / "archive")
    replay = "journal", "replay", archive, "--cluster", tmp_path
    early = offered(bft(*replay, code=ExitCode.SERVICE), "stated by")
    assert early == ["--code", f"{SECOND.digest}@25"]
    assert "which the members approved, but" in bft(*replay, *early)
    backup = cluster.backed_up(8)
    options = offered(restore(cluster, backup, code=ExitCode.SERVICE), "")
    assert options[2:] == early
    assert restored_total(cluster, *map(NamedCode.parse, options[1::2])) == 201
    assert "produced the recorded results" in restore(cluster, backup, "--archive", archive, *options)


def test_a_successor_that_nobody_announced_is_offered_too(tmp_path):
    cluster = started_early(tmp_path)
    early = ["--code", f"{SECOND.digest}@25"]
    assert offered(restore(cluster, cluster.backed_up(24), code=ExitCode.SERVICE), "an approved successor") == early
    replay = "journal", "replay", cluster.archive(tmp_path / "archive"), "--cluster", tmp_path
    assert offered(bft(*replay, code=ExitCode.DIVERGED), "an approved successor") == early
    assert "equal: " in bft(*replay, *early)


def test_from_version_4_on_a_successor_raises_no_doubt(tmp_path):
    cluster = started_early(tmp_path, 4)
    cluster.announce(SECOND)
    assert restored_total(cluster) == 2
    bft("journal", "replay", cluster.archive(tmp_path / "archive"), "--cluster", tmp_path, code=ExitCode.DIVERGED)
