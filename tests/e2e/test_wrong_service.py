"""A service that is changed, nondeterministic or crashing: the replicas report the problem, and the remedy works."""

import json
import re
import shlex
import shutil
from pathlib import Path
from urllib.request import urlopen

import pytest

import bft
from bft.errors import ExitCode
from bft.ops.directory import ClusterDirectory
from bft.ops.machines import launcher
from bft.ops.running import processes
from bft.ops.status.observation import observe
from tests.e2e.wrong_services import BY_AGREED_CLOCK, BY_LOCAL_CLOCK, HALTED_AT, executed, halt
from tests.helpers.processes.cluster import ProcessCluster, kill, set_protocol, wait_until
from tests.helpers.processes.dashboard import fetch, served
from tests.helpers.processes.fixtures import one_replica
from tests.helpers.processes.shop import (
    DISCOUNT,
    DISCOUNTED,
    REFUND_LINE,
    REMIND_LINE,
    WINDOW,
    Found,
    FoundMembers,
    ShopCode,
    call,
)

pytestmark = pytest.mark.e2e

REFUSING = "raise ApplicationError('closed', 'no refunds')"
FIRST_CALL = 5  # its batch: `bft cluster up` publishes the release, and each client opens and closes a session
REFUND = r"request \d+ of default \(refund\) in batch \d+"


def doctor(cluster: ProcessCluster, code: int = ExitCode.UNAVAILABLE) -> str:
    return cluster.bft("doctor", cluster.directory, code=code)


def runs(cluster: ProcessCluster) -> list[bool]:
    return [launcher.find(cluster.replica(replica)) is not None for replica in range(cluster.n)]


def are_wals_written(cluster: ProcessCluster) -> bool:
    """A replica can execute a batch on its peers' COMMITs while its own records still wait for the disk."""
    queues = [each.status.queues for each in observe(ClusterDirectory.open(cluster.directory))]
    return all(each.get("rounds_waiting_for_disk") == 0 for each in queues)


# --- changed results


@pytest.mark.slow
def test_changed_results_abort_a_rolling_restart_and_the_replica_starts_once_the_cause_is_removed(
    found: Found, code: ShopCode, monkeypatch: pytest.MonkeyPatch
) -> None:
    code.install(price=DISCOUNTED)
    shop = found()
    shop.up()
    assert call(shop, "sell", "item=vase") == "100"
    wait_until(lambda: executed(shop) == [FIRST_CALL + 1] * 4)
    monkeypatch.setenv(DISCOUNT, "10")
    told = shop.bft("cluster", "restart", shop.directory, code=ExitCode.SERVICE)
    assert re.search(rf"refusing to start.* request \d+ of default \(sell\) in batch {FIRST_CALL} ", told)
    assert told.count("refusing to start") == 1
    assert runs(shop).count(False) == 1
    another = 3 if runs(shop)[3] else 2
    assert "refusing to start" in doctor(shop, ExitCode.OK)
    shop.bft("cluster", "up", shop.directory, code=ExitCode.SERVICE)  # a second start is refused too

    monkeypatch.delenv(DISCOUNT)
    shop.up()
    # From now on, every quorum needs the refused replica.
    shop.bft("cluster", "down", shop.directory, "--replica", str(another))
    assert call(shop, "sell", "item=vase") == "200"


def test_a_rolling_restart_stops_at_the_first_divergence_and_can_be_reverted(
    found: Found, code: ShopCode, monkeypatch: pytest.MonkeyPatch
) -> None:
    def sell_and_start(cluster: ClusterDirectory, replica: int) -> launcher.Launch:
        """The replay has nothing to compare: the only sale comes while the replica is down."""
        assert call(shop, "sell", "item=vase") == "100"
        return launcher.start(cluster.replica(replica))

    code.install(price=DISCOUNTED)
    shop = found()
    shop.up()
    monkeypatch.setenv(DISCOUNT, "10")
    with monkeypatch.context() as patched:
        patched.setattr(processes, "start", sell_and_start)
        told = shop.bft("cluster", "restart", shop.directory, code=ExitCode.SERVICE)
    (first,) = re.findall(r"(?m)^replica (\d) .*stops$", told)  # any replica that is still connecting goes first
    assert re.search(
        rf"aborted: replica {first} computed .* for request \d+ of default, sell\(item='vase'\), in batch {FIRST_CALL}",
        told,
    )
    assert "has replicas whose states differ" in doctor(shop, ExitCode.DIVERGED)

    monkeypatch.delenv(DISCOUNT)
    for command in re.findall("`bft ([^`]+)`", told):
        shop.bft(*shlex.split(command))
    kill(shop, 2 if int(first) == 3 else 3)  # now every quorum needs the reverted replica
    assert call(shop, "sell", "item=vase") == "200"
    assert "differ" not in doctor(shop, ExitCode.OK)


@pytest.mark.slow
def test_killed_replicas_refuse_to_start_until_changed_results_are_accepted(
    found: Found, code: ShopCode, monkeypatch: pytest.MonkeyPatch
) -> None:
    code.install(price=DISCOUNTED)
    shop = found()
    shop.up()
    assert call(shop, "sell", "item=vase") == "100"
    wait_until(lambda: executed(shop) == [FIRST_CALL + 1] * 4)
    wait_until(lambda: are_wals_written(shop))
    shop.bft("replica", "accept-results", shop.replica(0), code=ExitCode.ENVIRONMENT)  # it is still running
    for replica in range(4):
        kill(shop, replica)
    monkeypatch.setenv(DISCOUNT, "10")
    for replica in range(4):
        told = shop.bft("cluster", "up", shop.directory, "--replica", str(replica), code=ExitCode.SERVICE)
        assert f"`bft replica accept-results {shop.replica(replica)}`" in told
        shop.bft("replica", "accept-results", shop.replica(replica))
    shop.up()
    assert call(shop, "sell", "item=vase") == "180"


@pytest.mark.slow
def test_a_restart_detects_changed_writes_in_the_last_batch_before_a_crash(
    found: Found, code: ShopCode, monkeypatch: pytest.MonkeyPatch
) -> None:
    code.install(refund=f"self.refunded.put(ctx, item, {DISCOUNTED})")
    shop = found()
    shop.up()
    with bft.sync.connect(shop.directory) as client:  # closing it adds a batch
        client.call(b'["refund",{"item":"vase"}]')
        wait_until(lambda: executed(shop) == [FIRST_CALL] * 4)
        kill(shop, 3)
        monkeypatch.setenv(DISCOUNT, "10")
        launcher.start(shop.replica(3))
        wait_until(lambda: not runs(shop)[3] or shop.status()["replicas"][3].get("last_executed") == FIRST_CALL)
    assert re.search(f"replica 3 is not running.*refusing to start.* {REFUND}", doctor(shop, ExitCode.OK))


@pytest.mark.slow
def test_a_replica_stopped_by_divergence_restarts_once_the_cause_is_removed(
    found: Found, code: ShopCode, monkeypatch: pytest.MonkeyPatch
) -> None:
    code.install(price=DISCOUNTED)
    shop = found()
    set_protocol(shop, checkpoint_interval=WINDOW // 2, window=WINDOW)
    shop.up()
    monkeypatch.setenv(DISCOUNT, "10")
    shop.bft("cluster", "restart", shop.directory, "--replica", "3")
    while all(runs(shop)):
        call(shop, "sell", "item=vase")
    monkeypatch.delenv(DISCOUNT)
    shop.up()
    kill(shop, 1)
    assert int(call(shop, "sell", "item=vase")) % 100 == 0


# --- a halt


def resume(cluster: ProcessCluster, *options: str, code: int = 0) -> str:
    return cluster.bft("cluster", "resume", cluster.directory, *options, code=code)


def test_the_status_fails_while_no_quorum_shares_a_state_and_the_remedies_still_work(
    found: Found, code: ShopCode, tmp_path: Path
) -> None:
    code.install(refund=BY_LOCAL_CLOCK)
    shop = found()
    set_protocol(shop, checkpoint_interval=WINDOW, window=2 * WINDOW)
    shop.up()
    call(shop, "refund", "item=vase")
    wait_until(lambda: shop.status()["diverged"])
    remote = tmp_path / "remote"
    shutil.copytree(shop.directory, remote, ignore=shutil.ignore_patterns("replica-*"))
    for directory in (shop.directory, remote):
        told = shop.bft("cluster", "status", directory, code=ExitCode.DIVERGED)
        assert "no quorum shares a state" in told
        assert "`bft doctor" in told
        assert json.loads(shop.bft("cluster", "status", directory, "--json", code=ExitCode.DIVERGED))["diverged"]
    with served(remote) as address:
        wait_until(lambda: json.loads(fetch(address, "/cluster.json")[1])["diverged"])

    assert "has diverged" in shop.bft("cluster", "up", shop.directory)
    assert "refunded/vase" in doctor(shop, ExitCode.DIVERGED)
    code.install(refund=BY_AGREED_CLOCK)
    resume(shop, "--accept-results")
    call(shop, "sell", "item=vase")
    assert not shop.status()["diverged"]


@pytest.mark.slow
def test_the_doctor_explains_a_halt_and_resume_works_after_a_fix(found: Found, code: ShopCode) -> None:
    code.install(refund=BY_LOCAL_CLOCK)
    shop = found()
    set_protocol(shop, checkpoint_interval=WINDOW // 2, window=WINDOW)
    shop.up()
    total = halt(shop)
    told = doctor(shop)
    assert re.search(rf"batch {FIRST_CALL}: request \d+ of default, refund\(item='vase'\), has different writes", told)
    assert len(set(re.findall(r"'(\d+)' at \d", told.partition("the key 'refunded/vase' differs: ")[2]))) == 4
    assert "sold/vase" not in told
    assert "bft doctor" not in told
    assert f"`bft cluster resume {shop.directory} --accept-results`" in told

    assert "1 of 4 replicas have the same state" in resume(shop, "--timeout", "0.1", code=ExitCode.UNAVAILABLE)
    code.install(refund=BY_AGREED_CLOCK)
    assert f"has resumed: checkpoint {HALTED_AT} is stable" in resume(shop, "--accept-results")
    assert int(call(shop, "sell", "item=vase")) == total + 100
    assert "differ" not in doctor(shop, ExitCode.OK)


@pytest.mark.slow
def test_resume_prevents_a_halt_even_after_an_unsuccessful_first_attempt(found: Found, code: ShopCode) -> None:
    code.install(refund=BY_LOCAL_CLOCK)
    shop = found()
    set_protocol(shop, checkpoint_interval=WINDOW, window=2 * WINDOW)
    shop.up()
    call(shop, "refund", "item=vase")
    for _ in range(2):  # three batches each: past the first checkpoint, but within the window
        call(shop, "sell", "item=vase")
    assert "refunded/vase" in doctor(shop, ExitCode.DIVERGED)
    assert "same state" in resume(shop, "--accept-results", "--timeout", "8", code=ExitCode.UNAVAILABLE)
    code.install(refund=BY_AGREED_CLOCK)
    assert f"checkpoint {2 * WINDOW} is stable" in resume(shop, "--accept-results")
    call(shop, "sell", "item=vase")


@pytest.mark.slow
def test_a_consortiums_halt_ends_when_a_quorum_of_members_resumes(found_members: FoundMembers, code: ShopCode) -> None:
    code.install(refund=BY_LOCAL_CLOCK)
    east, north, south, west = members = found_members()
    for member in members:
        set_protocol(member, checkpoint_interval=WINDOW // 2, window=WINDOW)
        member.up()
    total = halt(east)
    assert re.search(r"refund\(item='vase'\).*\n.*'refunded/vase' differs: '\d+' at 0", doctor(east))
    told = doctor(north)
    assert "'refunded/vase' differs, but the policy" in told
    assert "item=" not in told

    code.install(refund=BY_AGREED_CLOCK)
    for member in (east, north):
        assert "same state" in resume(member, "--accept-results", "--timeout", "4", code=ExitCode.UNAVAILABLE)
    told = resume(south, "--accept-results", "--timeout", "8", code=ExitCode.UNAVAILABLE)
    assert "each member must run this command" in told  # no member releases the votes of another
    resume(north, "--timeout", "8", code=ExitCode.UNAVAILABLE)
    (stable,) = re.findall(r"has resumed: checkpoint (\d+) is stable", resume(east))
    assert int(stable) >= HALTED_AT  # the cluster may already have reached the next checkpoint
    assert int(call(west, "sell", "item=vase")) == total + 100
    wait_until(lambda: len({replica["state_root"] for replica in west.status()["replicas"]}) == 1)  # west is repaired


# --- a request that crashes the service


@pytest.mark.parametrize(
    ("deadly", "finding"),
    [
        ("bytearray(1 << 60)", f"ran out of memory at shop.py:{REFUND_LINE}, in {REFUND}"),
        pytest.param("library.end_process(1)", f"ended in the service, in {REFUND}", marks=pytest.mark.slow),
        pytest.param(
            "library.abort()", f"ended in the service at shop.py:{REFUND_LINE}, in {REFUND}", marks=pytest.mark.slow
        ),
    ],
    ids=["MemoryError", "exit", "crash"],
)
@pytest.mark.slow
def test_the_doctor_identifies_a_crashing_request_and_advises_fixing_the_service_first(
    found: Found, code: ShopCode, deadly: str, finding: str
) -> None:
    code.install(refund=deadly)
    shop = found()
    shop.up()
    call(shop, "sell", "item=vase")
    call(shop, "refund", "item=vase", code=ExitCode.UNAVAILABLE)
    wait_until(lambda: runs(shop).count(False) >= 2)  # in their dry run, so the others may never get to the request
    told = doctor(shop)
    assert len(re.findall(f"{finding}.* first change the service to refuse it", told)) >= 2
    assert "start it with" not in told
    assert f"`bft cluster restart {shop.directory} --together --override`" in told

    code.install(refund=REFUSING)
    shop.bft("cluster", "restart", shop.directory, "--together", "--override")
    assert call(shop, "sell", "item=vase") == "200"


@pytest.mark.slow
@pytest.mark.parametrize(
    "endless",
    ["while True: library.sleep(1)", "re.match('(a+)+$', 'a' * 99 + 'b')"],
    ids=["asleep", "holding the interpreter"],
)
def test_the_doctor_names_the_request_and_the_line_where_the_replicas_hang(
    found: Found, code: ShopCode, endless: str
) -> None:
    code.install(refund=f"library.nice(19)\n        {endless}")
    shop = found()
    shop.up()
    call(shop, "refund", "item=vase", code=ExitCode.UNAVAILABLE)
    told = doctor(shop)
    assert len(re.findall(f"hangs in the service at shop.py:{REFUND_LINE + 1}, in {REFUND}; first", told)) >= 2
    assert all(told.count(f"replica {hanging} ") == 1 for hanging in re.findall(r"replica (\d) hangs", told))
    assert f"`bft cluster restart {shop.directory} --together --override`" in told

    code.install(refund=REFUSING)
    told = shop.bft("cluster", "restart", shop.directory, "--together", "--override", "--grace", "0")
    assert "be killed after 0 s" in told
    assert call(shop, "sell", "item=vase") == "100"


@one_replica
def test_nested_input_is_refused_and_again_in_the_replay(shop: ProcessCluster) -> None:
    shop.up()
    assert call(shop, "parse", "text=[", "times=1000000", code=ExitCode.FAILED).startswith("error: too_deep")
    shop.bft("cluster", "restart", shop.directory, "--together")
    assert call(shop, "parse", "text=[[], []]") == "2"


@one_replica
def test_a_refused_call_has_a_receipt(found: Found, code: ShopCode, tmp_path: Path) -> None:
    code.install(refund=REFUSING)
    shop = found()
    shop.up()
    call(shop, "refund", "item=vase", "--receipt", str(tmp_path / "receipt"), code=ExitCode.FAILED)
    assert "no refunds" in shop.bft("receipt", "verify", tmp_path / "receipt", "--cluster", shop.directory)


# --- a failing timer


def test_a_failing_timer_is_shown_by_status_doctor_and_metric(found: Found, code: ShopCode) -> None:
    code.install(remind="1 // 0")
    shop = found()
    shop.up()
    call(shop, "order")
    finding = f'in a timer .* 0, 1, 2, 3, .* "ZeroDivisionError at shop.py:{REMIND_LINE}, in the timer remind'
    wait_until(lambda: re.search(finding, "".join(shop.status()["findings"])) is not None)
    assert re.search(finding, shop.bft("cluster", "status", shop.directory))
    assert re.search(finding, doctor(shop, ExitCode.OK))
    with urlopen(f"http://{ClusterDirectory.open(shop.directory).admin_address(0)}/metrics") as page:
        assert re.search(r'(?m)^bft_service_failures_total\{occasion="timer"\} [1-9]', page.read().decode())


@pytest.mark.slow
def test_a_failing_timer_runs_once_an_upgrade_corrects_it(found: Found, code: ShopCode) -> None:
    code.install(remind="1 // 0")
    shop = found()
    shop.up()
    call(shop, "order")
    wait_until(lambda: any("failed in a timer" in finding for finding in shop.status()["findings"]))
    code.install(version=2, remind="self.sold.put(ctx, 'vase', 1 // (ctx.version - 1))")
    shop.bft("cluster", "upgrade", shop.directory)
    wait_until(lambda: int(call(shop, "sell", "item=vase")) % 100 == 1)
