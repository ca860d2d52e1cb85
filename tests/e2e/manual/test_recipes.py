"""North follows the operators' recipes in a consortium with the default policy, while a client of east writes.

The pages show these recipes for a single owner.  The recipes that are written for several members have their own tests.
"""

import contextlib
import json
import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from bft.protocol.rules.versions import NEWEST
from tests.e2e.writer import writing
from tests.helpers.processes.cluster import ProcessCluster, wait_until
from tests.helpers.processes.transcript import Transcript
from tests.helpers.repository import ROOT

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

MEMBERS = ("east", "north", "south", "west")
PAGES = ROOT / "docs" / "operating"
WAITS = "waiting for the approvals of ...\n"
APPROVALS = "".join(f"{member}$ bft approve --cluster {member}\napprove it? [y/N]: y\n" for member in MEMBERS[2:])


class Operator:
    """Types commands in north's directory."""

    def __init__(self, transcript: Transcript) -> None:
        self.transcript = transcript
        self.home = transcript.root / "north"

    def type(self, command: str, then: str = "") -> str:
        """Run a command, which must succeed, and return its output.  `then` continues the transcript."""
        place = len(self.transcript.typed)
        self.transcript.run(self.transcript.with_own_ports(f"north$ {command}\n{then}"))
        return self.transcript.typed[place].output

    def follow(self, page: str, command: str, more: str = "", then: str = "") -> str:
        """Run a command that must be on the page, for north's cluster and with `more` options."""
        assert command in (PAGES / f"{page}.md").read_text(), f"{page}.md no longer has `{command}`"
        for_north = re.sub(r"\b(mycluster|prod|demo)\b", "north", command)
        for_north = re.sub(r"replica-\d", "replica-1", for_north)
        return self.type(f"{for_north} {more}", then)

    def await_health(self) -> None:
        wait_until(lambda: ProcessCluster(self.home / "north").status()["tolerates"] == 1)

    def add_to_policy(self, line: str) -> None:
        self.follow("rights", "bft policy show --cluster prod > policy.toml")
        file = self.home / "policy.toml"
        others = [each for each in file.read_text().splitlines() if not each.startswith(line.split(maxsplit=1)[0])]
        file.write_text("\n".join([line, *others]))
        self.follow("rights", "bft policy apply policy.toml --cluster prod", then=APPROVALS)

    def write(self) -> int:
        """Write a key, and return the sequence number of its batch."""
        return int(json.loads(self.type("bft kv put north/last word --cluster north --json"))["seq"])


@pytest.fixture
def north(tmp_path: Path) -> Iterator[Operator]:
    """The cluster runs the previous version of execution, so that it can be upgraded."""
    with contextlib.closing(Transcript(PAGES / "consortium.md", tmp_path)) as page:
        founding = page.sections["Found the cluster"].partition("**4. Try")[0]
        page.sections["founding"] = founding.replace("--policy ../public/policy.toml", f"--execution {NEWEST - 1}.1")
        page.follow("founding")
        operator = Operator(page)
        operator.await_health()
        with writing(tmp_path / "east" / "east"):
            yield operator


def test_a_consortium_upgrades_after_a_backup_and_a_warning(north: Operator) -> None:
    north.write()
    north.follow("operate", "bft cluster status prod")
    north.follow("operate", "bft backup prod --out before.bft")
    for member in reversed(MEMBERS):
        north.transcript.run(f"{member}$ bft cluster restart {member}\n")
    north.follow("operate", "bft doctor prod")
    north.follow("operate", "bft backup prod --out last.bft")
    warned = APPROVALS.replace("approve it?", "  effects:   IRREVERSIBLE: ...\napprove it?")
    north.follow("operate", "bft cluster upgrade prod", then=WAITS + warned)
    assert f"version {NEWEST}.1" in north.type("bft audit --cluster north")


def test_a_fresh_backup_has_a_checkpoint_after_the_last_write(north: Operator) -> None:
    written = north.write()
    north.follow("operate", "bft backup prod --out monday.bft")
    verdict = north.follow("operate", "bft backup verify monday.bft --cluster prod", "--json")
    assert json.loads(verdict)["checkpoint"] >= written


def test_a_fresh_backup_fails_until_the_stopped_replica_is_started(north: Operator) -> None:
    north.write()
    north.follow("deploy", "bft cluster down mycluster")
    backup = "bft backup prod --out monday.bft"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("bft.ops.restore.backup._SAVE_S", 1.0)
        north.follow("operate", backup, then="error: ...start that replica...\n")
    north.follow("deploy", "bft cluster up mycluster")
    north.follow("operate", backup)


def test_a_member_measures_what_clients_see(north: Operator) -> None:
    north.follow("operate", "bft bench run --cluster prod", "--duration 1 --clients 1 --keys 50")


def test_a_member_inspects_the_cluster(north: Operator) -> None:
    north.follow("troubleshooting", "bft cluster status prod --json")
    north.follow("troubleshooting", "bft doctor prod")
    north.follow("troubleshooting", "bft evidence list prod --save proofs")
    north.follow("deploy", "bft cluster logs mycluster")
    north.follow("deploy", "bft replica ready", "north/replica-1")


def test_a_raised_store_limit_appears_in_the_saved_audit_trail(north: Operator) -> None:
    north.add_to_policy('store_limit = "4 GiB"')
    north.follow("rights", "bft audit --save DIR", "--cluster north")
    assert "4 GiB" in north.follow("rights", "bft audit --check DIR", "--cluster north")


def test_a_member_issues_renews_and_revokes_certificates(north: Operator) -> None:
    north.follow("deploy", "bft ca issue prod alice")
    for command in ("show prod", "show prod --metrics", "renew prod alice", "revoke prod alice", "revoke prod"):
        north.follow("operate", f"bft ca {command}")
    north.follow("operate", "bft ca issue prod alice")
    north.type("bft policy grant north/alice of-north --cluster north", then=APPROVALS)
    north.type("bft kv put north/greeting hello --cluster north --as alice")


@pytest.mark.needs("curl")
@pytest.mark.parametrize("gateway", ["etcd", "http"])
def test_a_members_gateway_becomes_ready_with_tls(north: Operator, gateway: str) -> None:
    north.follow("gateways", "bft ca gateway prod gateway --host", "127.0.0.1")
    north.follow("gateways", "bft ca gateway prod alice")
    tls = "--certificate gateway.crt --key gateway.key --admit alice.crt"
    north.type(f"bft {gateway} north --listen 127.0.0.1:7109 {tls} &", then="serving ...\n")
    north.type("curl --fail --cacert gateway-ca.crt --cert alice.crt --key alice.key https://127.0.0.1:7109/readyz")
    north.type("kill %1")


def test_a_member_frees_space(north: Operator) -> None:
    north.type("bft kv put north/old/1 value --cluster north")
    north.follow("troubleshooting", "bft kv del --prefix north/old/ --cluster north")
    revision = north.follow("troubleshooting", "bft kv put north/last-cleanup now --cluster north").split()[-1]
    north.follow("disks", "bft kv compact", f"{revision} --cluster north")
    north.follow("disks", "bft cluster defragment prod")


def test_a_member_rejoins_after_a_repair(north: Operator) -> None:
    north.write()
    north.follow("deploy", "bft cluster down mycluster")
    north.follow("troubleshooting", "bft replica repair prod/replica-2", "--force")
    north.follow("deploy", "bft cluster up mycluster")
    north.await_health()


def test_a_member_rejoins_after_losing_its_disk(north: Operator) -> None:
    north.write()
    north.follow("deploy", "bft cluster down mycluster")
    shutil.rmtree(north.home / "north/replica-1/data")
    north.follow("deploy", "bft cluster up mycluster")
    north.await_health()


def test_a_member_adds_a_replica_after_a_warning_and_removes_it_again(north: Operator) -> None:
    resize = "bft cluster reconfigure prod --replicas"
    north.follow("operate", resize, "5", then="error: ...pass --anyway\n")
    north.follow("operate", resize, "5 --anyway", then=WAITS + APPROVALS)
    north.follow("operate", resize, "4", then=WAITS + APPROVALS)


def test_a_member_replaces_its_replica_and_backs_up_from_the_new_one(north: Operator) -> None:
    north.follow("operate", "bft cluster reconfigure prod --replace", "1 --base-port 7105", then=WAITS + APPROVALS)
    north.follow("operate", "bft backup prod --out monday.bft")
    north.follow("operate", "bft backup verify monday.bft --cluster prod")


def test_a_member_keeps_an_archive_that_extends_its_backup(north: Operator) -> None:
    north.follow("operate", "bft backup prod --out monday.bft")
    sync = "bft journal sync archive --cluster demo"
    north.follow("../coding/auditing", sync, then="error: ...read_journal...\n")
    north.add_to_policy('read_journal = ["north/admin"]')
    written = north.write()
    north.follow("../coding/auditing", sync)
    north.type("bft journal sync second --from north/replica-1")
    north.follow("../coding/auditing", sync, "--repair")
    north.follow("../coding/auditing", "bft journal verify archive --cluster demo/cluster.toml")
    verdict = north.follow("operate", "bft backup verify monday.bft --cluster prod", "--archive archive --json")
    assert json.loads(verdict)["seq"] >= written
