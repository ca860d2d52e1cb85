"""Real replicas execute only the release that the members have approved."""

import json
import os
import re
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from bft.errors import ExitCode
from bft.governance.versions import Versions
from bft.ops.directory import ClusterDirectory
from bft.ops.free_addresses import free_base_port
from bft.ops.governance.upgrade import upgrade_cluster
from bft.ops.machines import launcher
from bft.ops.running.lifecycle import bring_up
from bft.ops.status.health import cluster_status
from bft.ops.status.observation import observe
from bft.ops.status.versions import versions_in_force
from bft.protocol.quorum import Quorums
from bft.protocol.rules.versions import NEWEST
from bft.storage.first_start import Marker
from bft.storage.release_note import ReleaseNote
from tests.helpers.processes.cluster import ProcessCluster, kill, set_protocol, stop, wait_until
from tests.helpers.processes.fixtures import one_replica
from tests.helpers.processes.shop import SERVICE, WINDOW, Found, ShopCode, call, make_shop
from tests.helpers.releases import code_digest, release_of

pytestmark = pytest.mark.e2e

EDITED = "shop.py differs from the approved release and does not run"
REFUSING = "raise ApplicationError('closed', 'no refunds')"


def upgrade(shop: ProcessCluster, code: int = 0) -> str:
    return shop.bft("cluster", "upgrade", shop.directory, code=code)


def findings(shop: ProcessCluster) -> str:
    return "\n".join(shop.status()["findings"])


def releases_of(shop: ProcessCluster) -> list[dict[str, object]]:
    return [replica.get("release") or {} for replica in shop.status()["replicas"]]


def until_all_take_part(shop: ProcessCluster) -> None:
    """Wait until all replicas are connected and vote in one view, because a start only waits for a quorum."""
    wait_until(lambda: not re.search(r"(?m)^(replica \d|views differ)", findings(shop)))


def audited(shop: ProcessCluster, tmp_path: Path, code: int = 0) -> str:
    """The verdict of a replay with the releases that the journal contains, and with the overrides that it lists."""
    archive, at = tmp_path / "archive", ("--cluster", shop.directory)
    shop.bft("journal", "sync", archive, "--fresh", *at)
    listed = shop.bft("journal", "releases", archive, "--out", tmp_path / "releases", *at)
    named = [f"--code={each}" for each in re.findall(r"--code (\S+)", listed)]
    return shop.bft("journal", "replay", archive, "--releases", tmp_path / "releases", *named, *at, code=code)


@pytest.mark.slow
def test_unapproved_code_serves_no_client_even_after_a_checkpoint(found: Found, code: ShopCode, tmp_path: Path) -> None:
    shop = found()
    shop.up()
    assert call(shop, "sell", "item=vase") == "100"
    shop.bft("backup", shop.directory, "--fresh", "--out", tmp_path / "backup")  # so that a replay compares nothing
    code.install(price=90)
    told = shop.bft("cluster", "restart", shop.directory, "--together", "--override", code=ExitCode.SERVICE)
    assert "nothing was changed" in told
    assert EDITED in shop.bft("cluster", "restart", shop.directory, "--together")
    shop.bft("cluster", "down", shop.directory)
    assert EDITED in shop.up()
    assert call(shop, "sell", "item=lamp") == "100"

    code.install(version=2)
    assert f"version {NEWEST}.2, with the code {code_digest(SERVICE)}" in upgrade(shop)
    assert (call(shop, "sell", "item=vase"), call(shop, "rules"), findings(shop)) == ("200", "2", "")
    shop.bft("cluster", "down", shop.directory, "--replica", "3")
    shop.bft("replica", "repair", shop.replica(3), "--force")
    assert EDITED not in shop.up()

    code.install(version=2, refund="pass  # never approved")
    assert audited(shop, tmp_path).count("which is the approved release") == 2
    for words in (["audit"], ["journal", "show", str(tmp_path / "archive")]):
        assert shop.bft(*words, "--cluster", shop.directory).count(f"takes effect: execution version {NEWEST}.2") == 1
    told = shop.bft("journal", "replay", tmp_path / "archive", "--cluster", shop.directory)
    assert told.count("which is the approved release") == 2


@pytest.mark.slow
def test_a_successor_may_behave_differently_under_the_same_version(found: Found, code: ShopCode) -> None:
    shop = found()
    shop.up()
    assert call(shop, "sell", "item=vase") == "100"
    code.install(price=90)
    shop.bft("cluster", "upgrade", shop.directory)
    until_all_take_part(shop)
    assert (call(shop, "sell", "item=vase"), findings(shop)) == ("190", "")


@pytest.mark.slow
def test_a_failed_upgrade_leaves_all_replicas_running_and_can_be_repeated(found: Found, code: ShopCode) -> None:
    shop = found()
    shop.up()
    assert call(shop, "sell", "item=vase") == "100"
    code.install(version=2)
    with (code.directory / "shop.py").open("a") as source:
        source.write("import sys\nif 'replica-' in sys.argv[-1]: import a_library_that_the_replicas_lack\n")
    assert "a_library_that_the_replicas_lack" in upgrade(shop, ExitCode.CONFIGURATION)
    assert all(each.get("may_execute") for each in releases_of(shop))
    code.install(version=2)
    assert f"now use version {NEWEST}.2" in upgrade(shop)
    assert (call(shop, "sell", "item=vase"), findings(shop)) == ("200", "")


@one_replica
def test_a_restore_does_not_replay_batches_with_an_unapproved_release(
    found: Found, code: ShopCode, tmp_path: Path
) -> None:
    shop = found()
    shop.up()
    sale = json.loads(call(shop, "sell", "item=vase", "--json"))["seq"]
    wait_until(lambda: (shop.status()["replicas"][0]["last_executed"] or 0) >= sale)
    stop(shop)
    shop.bft("backup", shop.replica(0), "--no-fresh", "--out", tmp_path / "backup")
    code.install(price=90)
    restore = ("restore", tmp_path / "backup", "--cluster", shop.directory, "--out", tmp_path / "restored")
    assert "which is the approved release" in shop.bft(*restore)


@one_replica
def test_a_misspelt_suspension_is_refused(found: Found, tmp_path: Path) -> None:
    shop = found()
    shop.up()
    (tmp_path / "policy.toml").write_text('revision = 0\naccess_control = false\nsuspended = ["sel"]\n')
    told = shop.bft(
        "policy", "apply", tmp_path / "policy.toml", "--cluster", shop.directory, code=ExitCode.CONFIGURATION
    )
    assert (
        "no operation, query or timer 'sel' to suspend; expected one of order, parse, refund, remind, rules, sell"
        in told
    )


@pytest.mark.slow
def test_code_that_renames_a_field_is_refused_and_can_be_rolled_back(
    found: Found, code: ShopCode, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = found()
    shop.up()
    assert call(shop, "sell", "item=vase") == "100"
    source = code.directory / "shop.py"
    approved = source.read_text()
    source.write_text(approved.replace("version = 1", "version = 2").replace("sold", "sales"))
    assert "the table sold seems to be renamed to sales" in upgrade(shop, ExitCode.SERVICE)
    kill(shop, 3)
    with monkeypatch.context() as patch:
        patch.setenv("BFT_RELEASE_PATH", str(code.directory))
        supervised = [sys.executable, "-m", "bft.replica", str(shop.replica(3))]
        refused = subprocess.run(supervised, capture_output=True, text=True, check=False, timeout=120)
    assert refused.returncode == ExitCode.SERVICE
    assert re.search("refusing to start.* the table sold seems to be renamed to sales: add", refused.stderr)
    source.write_text(approved)
    shop.up()
    kill(shop, 1)
    assert call(shop, "sell", "item=vase") == "200"


@pytest.mark.slow
def test_different_zipped_programs_have_different_digests(
    found: Found, code: ShopCode, monkeypatch: pytest.MonkeyPatch
) -> None:
    zipped = code.directory / "shop.zip"

    def install(price: int) -> str:
        code.install(price=price)
        with zipfile.ZipFile(zipped, "w") as archive:
            archive.writestr("shop/__init__.py", (code.directory / "shop.py").read_text())
        (code.directory / "shop.py").unlink()
        return code_digest(SERVICE)

    monkeypatch.setenv("PYTHONPATH", str(zipped), prepend=os.pathsep)
    monkeypatch.syspath_prepend(zipped)
    first = install(100)
    shop = found()
    shop.up()
    assert {each["code"] for each in releases_of(shop)} == {first} != {install(90)}
    assert "differs from the approved release" in shop.bft("cluster", "restart", shop.directory, "--together")
    assert call(shop, "sell", "item=vase") == "100"


@pytest.mark.slow
def test_ending_an_override_leaves_the_version_of_execution_as_it_is(code: ShopCode, tmp_path: Path) -> None:
    code.install(refund="library.end_process(1)")
    shop = make_shop(tmp_path / "c", Versions(NEWEST - 1, 1))
    try:
        shop.up()
        call(shop, "refund", "item=vase", code=ExitCode.UNAVAILABLE)
        code.install(refund=REFUSING)
        shop.bft("cluster", "restart", shop.directory, "--together", "--override")
        assert re.findall(r"now use version (.*)", upgrade(shop)) == [
            f"{NEWEST - 1}.1, with the code {release_of(SERVICE).unconfined().digest}"
        ]
        assert f"now use version {NEWEST}.1" in upgrade(shop)
    finally:
        stop(shop)


@pytest.mark.slow
def test_an_override_fixes_a_crash_and_is_reported_until_it_is_approved(
    found: Found, code: ShopCode, tmp_path: Path
) -> None:
    code.install(refund="library.end_process(1)")
    shop = found()
    shop.up()
    call(shop, "sell", "item=vase")
    call(shop, "refund", "item=vase", code=ExitCode.UNAVAILABLE)
    wait_until(lambda: sum(launcher.find(shop.replica(replica)) is None for replica in range(4)) >= 2)
    assert f"`bft cluster restart {shop.directory} --together --override`" in shop.bft(
        "doctor", shop.directory, code=ExitCode.UNAVAILABLE
    )
    code.install(refund=REFUSING)
    shop.bft("cluster", "restart", shop.directory, "--together", "--override")
    assert call(shop, "sell", "item=vase") == "200"
    assert "at replicas 0, 1, 2, 3, the operator has overridden the approval" in findings(shop)
    assert "the members have NOT APPROVED that" in audited(shop, tmp_path, ExitCode.SERVICE)

    upgrade(shop)
    assert findings(shop) == ""
    assert "the members approved it afterwards" in audited(shop, tmp_path)
    shown = shop.bft("journal", "show", tmp_path / "archive", "--cluster", shop.directory)
    assert set(re.findall(rf"replica (\d) .* executes with the release {code_digest(SERVICE)}", shown)) == set("0123")
    note = ReleaseNote.read(shop.replica(0) / "data")
    assert note.instead_of(note.in_force) == note.in_force


@pytest.mark.slow
def test_resume_overrides_the_approval_to_end_a_halt(found: Found, code: ShopCode, tmp_path: Path) -> None:
    code.install(refund="self.refunded.put(ctx, item, library.time_ns())")
    shop = found()
    set_protocol(shop, checkpoint_interval=WINDOW, window=2 * WINDOW)
    shop.up()
    call(shop, "refund", "item=vase")
    code.install(refund="self.refunded.put(ctx, item, ctx.time_ns)")
    for _ in range(2):  # three batches each: past the first checkpoint, but within the window
        call(shop, "sell", "item=vase")
    assert "has resumed" in shop.bft("cluster", "resume", shop.directory, "--accept-results")
    upgrade(shop)
    assert "the members approved it afterwards" in audited(shop, tmp_path)


@pytest.mark.slow
def test_the_approved_release_stays_active_on_new_and_restored_replicas(
    found: Found, code: ShopCode, tmp_path: Path
) -> None:
    shop = found()
    shop.up()
    code.install(version=2)
    upgrade(shop)
    assert call(shop, "sell", "item=vase") == "100"
    shop.bft("cluster", "reconfigure", shop.directory, "--replace", "1")
    code.install(version=3)
    upgrade(shop)
    shop.bft("backup", shop.directory, "--fresh", "--out", tmp_path / "backup")
    stop(shop)
    restored = ProcessCluster(tmp_path / "restored")
    try:
        port = str(free_base_port(7))
        shop.bft("restore", tmp_path / "backup", "--cluster", shop.directory, "--out", restored.directory, "-p", port)
        restored.up()
        until_all_take_part(restored)
        assert (call(restored, "sell", "item=vase"), call(restored, "rules"), findings(restored)) == ("200", "3", "")
        code.install(version=3, price=90)
        assert EDITED in restored.bft("cluster", "restart", restored.directory, "--together")
        assert call(restored, "sell", "item=vase") == "300"
    finally:
        stop(restored)


def test_a_replica_refuses_a_state_that_names_no_release(shop: ProcessCluster) -> None:
    for path in shop.directory.rglob("cluster.toml"):
        path.write_text(re.sub(rf"{SERVICE}@\w+", SERVICE, path.read_text()))
    said = shop.bft("cluster", "up", shop.directory, "--replica", "0", code=ExitCode.OUTDATED)
    assert f"names no release of {SERVICE}; use bft 0.5 first" in said
    assert Marker.of(shop.replica(0)).is_unused


@one_replica
def test_a_script_publishes_the_first_release_as_the_command_does(shop: ProcessCluster):
    cluster = ClusterDirectory.open(shop.directory)
    bring_up(cluster, timeout_s=60)
    wait_until(lambda: all(row["release"]["is_published"] for row in cluster_status(cluster)["replicas"]))


@one_replica
def test_a_script_upgrades_a_service_as_the_command_does(shop: ProcessCluster, code: ShopCode):
    shop.up()
    code.install(version=2)
    cluster = ClusterDirectory.open(shop.directory)
    upgrade_cluster(cluster, trial=False)
    assert versions_in_force(observe(cluster), Quorums.of(shop.n)).service == 2
