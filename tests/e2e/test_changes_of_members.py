"""No approved change stops a working cluster, and the runbooks for a stolen key and a departed member work."""

import contextlib
import json
import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from bft.ops.governance import approvals
from bft.ops.machines import launcher
from bft.protocol.parameters import Parameters
from tests.helpers.processes.cluster import wait_until
from tests.helpers.processes.transcript import Transcript
from tests.helpers.repository import ROOT

pytestmark = pytest.mark.e2e

MEMBERS = ("east", "north", "south", "west")
_APPROVE = "{0}$ bft approve --cluster {0}\napprove it? [y/N]: y\n"


@pytest.fixture
def page(tmp_path: Path) -> Iterator[Transcript]:
    """A consortium with the default policy."""
    with contextlib.closing(Transcript(ROOT / "docs" / "operating" / "troubleshooting.md", tmp_path)) as page:
        for step in (
            "bft member init {0} --base-port 710{1}\n{0}$ cp {0}/{0}.card ../public",
            "bft cluster found {0} ../public/*.card",
            "bft cluster up {0}",
        ):
            for number, member in enumerate(MEMBERS):
                typed(page, f"{member}$ {step.format(member, number)}")
        yield page


def typed(page: Transcript, block: str) -> str:
    """The output of the last command."""
    page.run(page.with_own_ports(block).rstrip() + "\n")
    return page.typed[-1].output


def proposals(page: Transcript) -> list[dict[str, str]]:
    output = typed(page, "south$ bft proposals --all --json --cluster south")
    # The transcript includes standard error, where a slow command says that it is still waiting.
    found: list[dict[str, str]] = json.loads(output[f"\n{output}".index("\n[") :])
    return found


@pytest.mark.slow
def test_with_one_replica_down_an_admission_waits_for_the_new_replica(page, monkeypatch):
    monkeypatch.setattr(approvals, "_ROLL_CALL_S", 0)
    typed(page, "west$ bft cluster down west\ncentre$ bft member init centre --base-port 7104")
    admit = "{0}$ bft member admit ../centre/centre/centre.card --reason 'five are better' --cluster {0}"
    assert "  reason:    'five are better'" in typed(page, admit.format("north"))
    assert "north has already proposed the same" in typed(page, admit.format("south"))
    typed(page, _APPROVE.format("east"))
    wait_until(lambda: "waiting for 1 of: replica 3 of west" in proposals(page)[0]["state"])
    typed(page, "north$ bft kv put north/price 1 --cluster north")
    typed(page, "centre$ bft member join centre ../north/north/cluster.toml\ncentre$ bft cluster up centre")
    wait_until(lambda: proposals(page)[0]["state"] == "applied")
    typed(page, "centre$ bft kv put centre/price 2 --cluster centre")


@pytest.mark.slow
def test_mismatched_settings_block_a_newcomer_and_are_logged_by_name(page):
    typed(page, "west$ bft cluster down west\ncentre$ bft member init centre --base-port 7104")
    other = page.public / "cluster.toml"
    other.write_text((page.root / "north/north/cluster.toml").read_text() + "\n[protocol]\nsessions_max = 999\n")
    typed(page, "centre$ bft member join centre ../public/cluster.toml --trust-edited\ncentre$ bft cluster up centre")
    typed(page, "north$ bft member admit ../centre/centre/centre.card --cluster north\n" + _APPROVE.format("south"))
    assert "is approved and is waiting for 1" in typed(page, _APPROVE.format("east"))
    (log,) = page.root.glob(f"north/north/replica-*/{launcher.LOG_FILE}")
    wait_until(lambda: "sessions_max" in log.read_text())


@pytest.mark.slow
def test_a_threshold_of_members_can_withdraw_a_pending_change(page):
    typed(page, "west$ bft cluster down west\ncentre$ bft member init centre --base-port 7104")
    typed(page, "north$ bft member admit ../centre/centre/centre.card --cluster north\n" + _APPROVE.format("south"))
    (name,) = re.findall(r"proposal (\w+): is approved and is waiting", typed(page, _APPROVE.format("east")))
    assert "stays open" in typed(page, f"north$ bft withdraw {name} --cluster north")
    assert "1 more must run" in typed(page, f"south$ bft reject {name} --cluster south")
    assert "is rejected" in typed(page, f"east$ bft reject {name} --cluster east")


@pytest.mark.slow
def test_a_replica_that_stopped_during_a_roll_call_catches_up_two_epochs_later(page, monkeypatch):
    monkeypatch.setattr(approvals, "_ROLL_CALL_S", 0)
    typed(page, "west$ bft cluster down west\ncentre$ bft member init centre --base-port 7104")
    typed(page, "north$ bft member admit ../centre/centre/centre.card --instead-of north --cluster north")
    typed(page, _APPROVE.format("south") + _APPROVE.format("east"))
    for _ in range(Parameters(n=4).checkpoint_interval // 2):  # a registration and a request each
        proposals(page)
    typed(page, "east$ bft cluster down east")
    typed(page, "centre$ bft member join centre ../north/north/cluster.toml\ncentre$ bft cluster up centre")
    typed(page, "west$ bft cluster up west")
    wait_until(lambda: proposals(page)[0]["state"] == "applied")
    typed(page, "centre$ bft kv put centre/price 1 --cluster centre")
    typed(page, "south$ bft member remove centre --threshold 2 --anyway --cluster south")
    typed(page, _APPROVE.format("west") + _APPROVE.format("east"))
    wait_until(lambda: [each["state"] for each in proposals(page)].count("applied") == 2)
    typed(page, "east$ bft cluster up east\nwest$ bft cluster down west")
    typed(page, "south$ bft kv put south/price 2 --cluster south")


@pytest.mark.slow
def test_the_old_ca_is_retired_only_after_replicas_have_new_certificates(tmp_path):
    with contextlib.closing(Transcript(ROOT / "docs" / "operating" / "troubleshooting.md", tmp_path)) as page:
        typed(page, "owner$ bft cluster init prod --base-port 7100")
        (tmp_path / "far" / "away").mkdir(parents=True)
        machines = [
            Path(shutil.move(path, tmp_path / "far" / "away")) for path in sorted(tmp_path.glob("*/*/replica-*"))
        ]
        for machine in machines:
            launcher.start(machine)
        typed(page, "owner$ bft kv put k before --cluster prod\nowner$ bft member rotate ca --cluster prod")
        finish = "owner$ bft member rotate ca --finish --cluster prod --timeout 5"
        typed(page, f"{finish}\nerror: proposal ... is approved and is waiting for 3 of: replica 0 ...")
        typed(page, "owner$ bft kv put k meanwhile --cluster prod")
        for machine in machines:
            shutil.copy(tmp_path / "owner" / "prod" / "renewed" / f"{machine.name}.crt", machine / "replica.crt")
        typed(page, f"{finish}0\nthe old CA is no longer valid\nowner$ bft kv put k after --cluster prod")


@pytest.mark.slow
def test_the_runbook_for_a_stolen_key_locks_the_thief_out(page):
    typed(page, "north$ bft ca revoke north default\nrevoked: north/default, serial ...")
    typed(page, "north$ bft kv put north/price 1 --cluster north\nerror: ... revoked...")
    page.follow("A key is stolen")
    typed(page, "north$ bft proposals --cluster north --timeout 5\nerror: ...")


@pytest.mark.slow
def test_the_runbook_for_a_departed_member_removes_all_its_permissions(page):
    typed(page, "west$ bft cluster down west\ncentre$ bft member init centre --base-port 7105")
    typed(page, "centre$ bft member join centre ../north/north/cluster.toml\ncentre$ bft cluster up centre")
    typed(page, "north$ cp ../centre/centre/centre.card .")
    admit = "bft member admit centre.card --instead-of west"
    assert admit in page.sections["A member is gone"]
    typed(page, f"north$ {admit} --cluster north\n" + _APPROVE.format("south"))
    typed(page, _APPROVE.format("east") + "proposal ...: applied")
    typed(page, "centre$ bft kv put centre/price 7 --cluster centre\nrevision ...")
    assert (
        "west/" not in typed(page, "north$ bft policy show --cluster north").partition("[grants]")[2].split("\n\n")[0]
    )


@pytest.mark.slow
def test_proposer_and_approvers_are_warned_if_a_member_leaves_with_the_only_journal(page, monkeypatch):
    monkeypatch.setenv("BFT_JOURNAL_SIZE", "0B")
    for member in MEMBERS[:3]:
        typed(page, f"{member}$ bft cluster down {member}\n{member}$ bft cluster up {member}")
    for _ in range(Parameters(n=4).checkpoint_interval // 2):  # a registration and a request each
        proposals(page)
    warning = "replica 3 reports that it keeps the journal from batch 1"
    wait_until(lambda: warning in typed(page, "north$ bft doctor north"))
    assert warning in typed(page, "north$ bft member remove west --threshold 2 --anyway --cluster north")
    assert warning in typed(page, _APPROVE.format("south"))
