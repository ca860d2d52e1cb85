"""A member joins with a valid but highly unusual card, and every command of the other members keeps working."""

import shlex
from pathlib import Path
from typing import Final

import pytest

from bft.common.config import Address
from bft.common.config.cards import Card, CardReplica
from bft.ops.founding.provisioning import MemberPlan, create_member
from bft_crypto.key_files import open_key
from bft_crypto.keys import PrivateKey
from tests.helpers.processes.cluster import ProcessCluster, wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

LINES: Final = (
    *("cluster status", "cluster status --json", "doctor", "doctor --json", "member list", "member list --json"),
    *("cluster upgrade --without 4", "cluster resume", "cluster reconfigure --cancel"),
    *("member card odd.card", "proposals --all", "proposals --all --json", "approve", "audit", "audit --save trail"),
    *("policy show", "settings show", "ca show", "ca issue {0} eve", "ca revoke {0} eve", "evidence list"),
    *("kv put greeting hello --receipt receipt", "receipt verify receipt", "receipt verify receipt --json"),
    *("backup take --fresh --out backup", "kv get greeting --consistency stale", "backup verify backup"),
    *("backup take {0}/replica-0 --out own", "restore backup own --out restored --anyway"),
)


@pytest.mark.parametrize(
    ("name", "made_ns", "host"),
    [
        ("z" * 32, (1 << 63) - 1, ("x" * 63 + ".") * 3 + "x" * 53 + ".invalid"),
        ("a-", 0, "_.invalid."),
        ("true", 1, "::1%0"),
    ],
    ids=["longest", "shortest", "scoped"],
)
def test_an_unusual_member_card_breaks_no_command(
    cluster: ProcessCluster, tmp_path: Path, monkeypatch, name, made_ns, host
):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BFT_CLUSTER", str(cluster.directory))
    usual, _ = create_member(tmp_path / "member", MemberPlan(name=name, replicas=0))
    offer = CardReplica.new(PrivateKey.generate(), name, *[Address(host, port) for port in (1, 2, 65535)])
    card = Card.signed(usual.member, [offer], open_key(tmp_path / "member" / "administrator.key"), made_ns=made_ns)
    Path("odd.card").write_text(card.dump())
    cluster.up()
    cluster.bft("member", "admit", "odd.card", "--threshold", "1", "--anyway")
    wait_until(lambda: cluster.status()["progress"])  # the command only waits until its client knows of the new epoch
    for line in LINES:
        cluster.bft(*shlex.split(line.format(cluster.directory)))
    cluster.bft("member", "remove", name, "--anyway")
    wait_until(lambda: cluster.status()["reachable"] == 4)  # a replica in the old epoch still has a stable checkpoint
    assert "no stable checkpoint yet" in cluster.bft("kv", "get", "greeting", "--consistency", "stale", code=8)
