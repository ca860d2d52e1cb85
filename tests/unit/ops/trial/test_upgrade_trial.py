"""The trial stops a successor that fails where the release in force works, or is not deterministic."""

from contextlib import suppress

import pytest

from bft.common.proofs.journal import verify_batch
from bft.errors import ServiceError
from bft.governance.releases import Override
from bft.journal.entries import JournalEntry
from bft.ops.progress import ignore
from bft.ops.trial.recent_calls import RecentCalls
from bft.ops.trial.upgrade_trial import Job, run
from bft.releases.release import Release
from tests.helpers.execution.journaled import INTERVAL, typed
from tests.unit.ops.till import KEY_VALUE_TILL, LOWERS_PRECISION, Till, till

PASSED = "the trial found no new failure"
NO_CALLS = "warning: the trial found no recent call to repeat"
IN_SET_ORDER = "library.in_hash_order()"
UNSTABLE = """
from bft.service import *
from tests.helpers import library
class Till(Service):
    version = {version}
    totals = Table[str, int]()
    texts = Table[str, str]()
    news = Topic[str]()
    {member}

    @operation
    def add(self, ctx: Context, key: str) -> str:
        return {add} or ""

    @timer
    def later(self, ctx: Context) -> None:
        self.texts.put(ctx, "later", {text})
"""


def unstable(add: str = "None", *, version: int = 1, member: str = "") -> Release:
    source = UNSTABLE.format(add=add, version=version, member=member, text=IN_SET_ORDER)
    return Release.of_files("till", {b"": source.encode()})


def journal_of(cluster: Till) -> RecentCalls:
    recent = RecentCalls()
    for _, entry, record in cluster.written:
        recent.add(verify_batch(JournalEntry.decode(entry), record, cluster.epochs))
    return recent


def job_for(cluster: Till, successor: Release, recent: RecentCalls | None = None) -> Job:
    backup = cluster.backed_up(max(cluster.checkpoints))
    folders = [cluster.directory / "releases"]
    return Job(cluster.directory, backup, folders, recent or RecentCalls(), successor, cluster.config.versions)


def tried(cluster: Till, successor: Release, recent: RecentCalls | None = None) -> str:
    lines: list[str] = []
    with suppress(ServiceError):
        run(job_for(cluster, successor, recent), lines.append)
    return "\n".join(lines)


@pytest.mark.parametrize(
    ("change", "finding"),
    [
        ({"step": "100"}, NO_CALLS),
        ({"unreadable": "row"}, "notes/n fails with AssertionError"),
        ({"unreadable": "timer"}, "$timers/north"),
        ({"indexed": "-total"}, "totals/a fails with TypeError: the function of the index by_total has changed"),
        ({"indexed": "None"}, "the function of the index by_total has changed"),
    ],
)
def test_stored_data_is_checked_without_a_new_version(tmp_path, change, finding):
    cluster = Till(tmp_path, till())
    cluster.call("north/ada", typed("add", key="a"), typed("note"))
    cluster.until_checkpoint()
    assert finding in tried(cluster, till(**change))


@pytest.mark.parametrize("step", ["1 // total", "1 // (total - 1)", "self.add(ctx, key)"])
def test_a_call_is_tried_on_the_state_before_it_and_on_the_latest(tmp_path, step):
    cluster = Till(tmp_path, till())
    cluster.add()
    assert tried(cluster, till(step)).startswith("add by north/ada in batch 10 fails with ")


@pytest.mark.parametrize(
    ("add", "finding"),
    [
        ("all(True for _ in range(1 << 21))", "the call took more than"),
        ("self.lists.put(ctx, key, []) or self.lists.require(ctx, key).append(1)", "changed but not saved"),
    ],
    ids=["steps", "unsaved row"],
)
def test_a_successor_under_which_a_recent_call_breaks_a_rule_fails_the_trial(tmp_path, add, finding):
    member = "lists = Table[str, list[int]]()"
    cluster = Till(tmp_path, unstable(member=member))
    cluster.add()
    assert finding in tried(cluster, unstable(add, member=member))


def test_a_short_history_is_repeated_from_its_beginning(tmp_path):
    cluster = Till(tmp_path, till())
    cluster.add()
    cluster.until_checkpoint()
    assert "ZeroDivisionError" in tried(cluster, till("1 // total"), journal_of(cluster))


def test_calls_and_rows_that_fail_under_both_releases_block_nothing(tmp_path):
    cluster = Till(tmp_path, till("1 // (1 - total)"))
    cluster.call("north/ada", typed("add", key="a"), typed("add", key="a"), typed("spoil"), b"\xff")
    assert tried(cluster, till("2 // (1 - total)")).startswith(PASSED)


def test_the_import_of_one_release_does_not_affect_the_trial_of_another(tmp_path):
    cluster = Till(tmp_path, till(indexed="DIGITS", on_import=LOWERS_PRECISION))
    cluster.add()
    assert "by_total has changed" in tried(cluster, till(indexed="DIGITS + 1", on_import=LOWERS_PRECISION))


def test_a_successor_with_another_layout_fails_the_trial(tmp_path):
    with pytest.raises(ServiceError, match="extend `KeyValue`, or none does"):
        run(job_for(Till(tmp_path, till()), KEY_VALUE_TILL), ignore)


@pytest.mark.slow
def test_a_result_that_depends_on_the_hash_seed_fails_the_trial(tmp_path):
    cluster = Till(tmp_path, till())
    cluster.add()
    with pytest.raises(ServiceError, match="would split the cluster: add by north/ada in batch 10 returns"):
        run(job_for(cluster, unstable(IN_SET_ORDER)), ignore)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("add", "step"),
    [
        (f"self.texts.put(ctx, key, {IN_SET_ORDER})", "add by north/ada in batch 10"),
        (f"self.news.emit(ctx, key, {IN_SET_ORDER})", "add by north/ada in batch 10"),
        ("self.later.schedule(ctx, ctx.time_ns + 1)", "a timer that is due before add by north/ada in batch 11"),
    ],
    ids=["write", "event", "timer"],
)
def test_an_effect_that_depends_on_the_hash_seed_fails_the_trial(tmp_path, add, step):
    cluster = Till(tmp_path, till())
    cluster.add()
    cluster.add()
    with pytest.raises(ServiceError, match=f"would split the cluster: {step} returns"):
        run(job_for(cluster, unstable(add)), ignore)


@pytest.mark.slow
def test_a_migration_that_depends_on_the_hash_seed_fails_the_trial(tmp_path):
    cluster = Till(tmp_path, unstable("self.texts.put(ctx, key, key)"))
    cluster.add()
    cluster.until_checkpoint()
    successor = unstable(version=2, member=f"joined = texts.migration(lambda *_: {IN_SET_ORDER}, since=2)")
    job = job_for(cluster, successor)._replace(versions=cluster.config.versions._replace(service=2))
    with pytest.raises(ServiceError, match="would split the cluster: the migration to version 2 returns"):
        run(job, ignore)


def test_a_trial_without_any_call_warns_instead_of_reporting_success(tmp_path):
    assert tried(Till(tmp_path, till()), till("2")).startswith(NO_CALLS)


def test_the_search_for_calls_goes_back_through_empty_batches_and_no_further(tmp_path, monkeypatch):
    monkeypatch.setattr("bft.ops.trial.recent_calls._WINDOW_BATCHES", INTERVAL)
    cluster = Till(tmp_path, till())
    for key in ("older", "latest"):
        cluster.add(key)
        cluster.until_checkpoint()
    cluster.execute()
    cluster.until_checkpoint()
    recent = RecentCalls()
    for batches in recent.windows(cluster.seq):
        for _, entry, record in cluster.written[batches.start - 1 : batches.stop - 1]:
            recent.add(verify_batch(JournalEntry.decode(entry), record, cluster.epochs))
    assert [call.operation for call in recent.sample()] == [typed("add", key="latest")]


def test_a_flood_does_not_displace_another_clients_call(tmp_path, monkeypatch):
    monkeypatch.setattr("bft.ops.trial.recent_calls._CALLS_MAX", 2)
    monkeypatch.setattr("bft.ops.trial.recent_calls._BYTES_MAX", 100)
    cluster = Till(tmp_path, till())
    flood = [typed(f"invented_{number}") for number in range(5)]
    cluster.call("south/eve", *flood)
    cluster.add()
    cluster.call("south/eve", *flood)
    assert [call.client_name for call in journal_of(cluster).sample()] == ["north/ada", "south/eve"]


def test_a_long_check_reports_its_progress(tmp_path, monkeypatch):
    monkeypatch.setattr("bft.ops.trial.comparison.REPORT_EVERY_S", 0)
    cluster = Till(tmp_path, till())
    cluster.add("a")
    cluster.add("b")
    assert "totals: the new release has read 1 of 2" in tried(cluster, till("2"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "fate"), [("library.end_process(0)", "exit code 0"), ("library.sleep(600)", "hung for 3 s")]
)
def test_a_successor_that_ends_or_hangs_the_process_fails_the_trial(tmp_path, step, fate):
    cluster = Till(tmp_path, till())
    cluster.add()
    job = job_for(cluster, till(f"print('noise', flush=True) or {step}"))._replace(step_s=3)
    with pytest.raises(ServiceError, match=f"{fate} while the new release was repeating add by north/ada"):
        run(job, ignore)


@pytest.mark.slow
def test_a_successor_that_hangs_on_import_fails_the_trial(tmp_path):
    job = job_for(Till(tmp_path, till()), till(on_import="library.sleep(600)"))._replace(step_s=3)
    with pytest.raises(ServiceError, match="hung for 3 s while the new release was starting"):
        run(job, ignore)


@pytest.mark.slow
def test_a_hang_in_the_batches_after_the_checkpoint_fails_the_trial(tmp_path):
    cluster = Till(tmp_path, till("library.sleep(600)"))
    cluster.run(till())
    cluster.add()
    with pytest.raises(ServiceError, match="after batch 9: the service's code hung for 3 s"):
        run(job_for(cluster, till())._replace(step_s=3), ignore)


def crashed_and_overridden(directory) -> tuple[Till, Release]:
    """The release in force cannot execute the calls after the checkpoint, which the replicas ran with a fix."""
    cluster = Till(directory, till("library.kill(library.getpid(), 9)"))
    fix = till("2")
    cluster.run(fix)
    cluster.add()
    cluster.say(Override(fix.digest, INTERVAL), "r0", "r1")
    return cluster, fix


def test_the_trial_follows_the_override_of_the_members_own_replica(tmp_path):
    cluster, fix = crashed_and_overridden(tmp_path)
    lines: list[str] = []
    run(job_for(cluster, fix)._replace(own_key=cluster.config.replica_keys[0]), lines.append)
    assert lines[-1] == f"{PASSED} in the stored data or in 1 recent calls"


def test_the_trial_does_not_follow_the_override_of_other_replicas(tmp_path):
    cluster, fix = crashed_and_overridden(tmp_path)
    with pytest.raises(ServiceError, match="other replicas state"):
        run(job_for(cluster, fix)._replace(own_key=cluster.config.replica_keys[2]), ignore)
