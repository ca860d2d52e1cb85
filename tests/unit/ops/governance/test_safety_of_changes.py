"""A change keeps the spread over hosts, the threshold, the rights and the settings that the founding established."""

import shutil
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from bft.common.config import Address, ClusterConfig, load_cluster
from bft.common.config.cards import Card, CardReplica
from bft.common.proofs.changes import MemberChange
from bft.errors import ConfigurationError, EnvironmentFailure
from bft.governance.policy import Policy, PolicyChange
from bft.ops.descriptions.commands import effects
from bft.ops.founding.first_policy import SHARE_BYTES
from bft.ops.founding.kept_settings import kept_settings, read_settings
from bft.ops.founding.new_cluster import Terms, configuration, create_cluster, kept_threshold
from bft.ops.founding.provisioning import MemberPlan, addresses_from, create_member
from bft.ops.founding.shared_hosts import canonical_host, crowding
from bft.ops.governance import reconfiguration
from bft.ops.governance.membership import planned, propose_change
from bft.ops.governance.reconfiguration import OwnReplicas, Site
from bft.ops.machines import ssh
from bft.ops.machines.hosts import add_directories
from bft.ops.moved_replicas import with_moves
from bft.ops.restore.restoring import Sources, restore_alone


def card(directory: Path, name: str, host: str, port: int = 7100) -> Card:
    return create_member(directory / name, MemberPlan(name=name, replicas=1, hosts=[host], base_port=port))[0]


def administrator(cluster: ClusterConfig) -> AsyncMock:
    own = AsyncMock(cluster=cluster, report=Mock(), member=cluster.members[0])
    own.client.status = Mock(return_value=Mock(primary=0))
    own.admin.policy.return_value = cluster.policy
    return own


@pytest.fixture(scope="module")
def consortium(tmp_path_factory) -> ClusterConfig:
    """Five members, each with one replica on the host that has its name."""
    directory = tmp_path_factory.mktemp("members")
    return configuration([card(directory, name, name) for name in "abcde"], Terms())


@pytest.fixture
def prod(tmp_path: Path) -> Path:
    create_cluster(tmp_path / "prod", MemberPlan(hosts=list("abcd")), Terms())
    return tmp_path / "prod"


@pytest.fixture
def replicas(prod, monkeypatch) -> OwnReplicas:
    monkeypatch.setattr(reconfiguration, "load_identity", Mock())
    own = administrator(load_cluster(prod))
    own.directory = prod
    return OwnReplicas(own)


@pytest.mark.parametrize(
    "spellings",
    [
        ("db.example", "DB.Example", "db.example."),
        ("127.0.0.1", "localhost", "LOCALHOST.", "::1", "0:0:0:0:0:0:0:1"),
        ("2001:db8::a", "2001:DB8:0:0::000A"),
        ("10.0.0.1", "::ffff:10.0.0.1", "::ffff:a00:1"),
    ],
)
def test_all_spellings_of_a_host_are_one_host(spellings):
    assert len(set(map(canonical_host, spellings))) == 1


@pytest.mark.parametrize(
    ("before", "after", "is_crowded"),
    [
        ("", "aaaa", False),
        ("", "abcd", False),
        ("", "aabc", True),
        ("", "aabbccd", False),
        ("abcd", "abad", True),
        ("abcd", "abcda", True),
        ("abcd", "aaaa", True),
        ("abcd", "abc", False),
        ("aabbccd", "aabbcc", True),
        ("aaaa", "aaaaa", False),
        ("aaaa", "aaab", False),
        ("aaab", "aabc", False),
        ("aaab", "aaaa", True),
        ("aabc", "xxyz", False),
        ("aabc", "aabb", True),
    ],
)
def test_a_host_is_crowded_if_a_change_puts_more_than_f_replicas_on_it(before, after, is_crowded):
    assert bool(crowding(after, before=before)) == is_crowded


def test_founding_with_a_crowded_host_requires_anyway(tmp_path):
    plan = MemberPlan(hosts=list("abca"))
    with pytest.raises(ConfigurationError, match="the host a runs 2 of 4 replicas"):
        create_cluster(tmp_path / "prod", plan, Terms())
    create_cluster(tmp_path / "prod", plan, Terms(anyway=True))


def test_admitting_a_member_on_an_occupied_host_requires_anyway_and_approvers_see_it(consortium, tmp_path):
    newcomer = card(tmp_path, "f", "A", 7101)
    with pytest.raises(ConfigurationError, match="the host a runs 2 of 6 replicas"):
        planned(administrator(consortium), card=newcomer)
    change = planned(administrator(consortium), card=newcomer, anyway=True)
    assert effects(change, consortium)[0].startswith("RISK: the host a runs 2 of 6 replicas")


def test_an_override_onto_an_occupied_host_requires_anyway(consortium):
    with pytest.raises(ConfigurationError, match="the host b runs 2 of 5 replicas"):
        with_moves(consortium, ["a=b:8100"])
    assert with_moves(consortium, ["a=b:8100"], anyway=True).located[0].peer == Address("b", 8100)


def test_a_restore_onto_one_host_is_refused_before_a_backup_is_read(prod, tmp_path):
    with pytest.raises(ConfigurationError, match="runs 4 of 4 replicas"):
        restore_alone(Sources(prod, [tmp_path / "missing"]), tmp_path / "new", MemberPlan(), Terms())


def test_a_replacement_stays_on_the_host_of_the_replaced_replica(replicas, prod):
    assert replicas._place(Site(), without=load_cluster(prod).replica_keys[2]) == Address("c", 7100)


@pytest.mark.parametrize("site", [Site(), Site("e")])
async def test_growth_that_would_crowd_a_host_is_refused_before_its_first_step(replicas, site):
    with pytest.raises(ConfigurationError, match="runs 2 of"):
        await replicas.resize(6, [site])


def test_repeated_growth_skips_the_hosts_that_were_added(replicas):
    assert replicas._sites_to_add(6, [Site("d"), Site("e"), Site("f")]) == [Site("e"), Site("f")]


@pytest.mark.parametrize(
    ("peer", "listens"),
    [
        ("c:7100", ["0.0.0.0:9100", "10.0.0.3:7200", "10.0.0.3:7300"]),
        ("c:7101", ["0.0.0.0:7101", "10.0.0.3:7201", "10.0.0.3:7301"]),
        ("x:7100", ["0.0.0.0:7100", "x:7200", "127.0.0.1:7300"]),
    ],
)
def test_a_replacement_keeps_the_settings_that_are_valid_on_its_host(prod, peer, listens):
    (prod / "replica-2" / "replica.toml").write_text(
        'id = 2\ndata = "/data"\njournal_size = "1 GiB"\n'
        'listen_peer = "0.0.0.0:9100"\nlisten_client = "10.0.0.3:7200"\nlisten_admin = "10.0.0.3:7300"\n'
    )
    new = CardReplica(b"key", *addresses_from(Address.parse(peer)))
    expected = dict(zip(("listen_peer", "listen_client", "listen_admin"), listens, strict=True))
    old = load_cluster(prod).replicas[2]
    earlier = read_settings(prod, old, new.peer.host)
    assert kept_settings(earlier, old, new, None) == expected | {"journal_size": "1 GiB"}


@pytest.mark.parametrize(
    ("host", "answer", "expected"),
    [
        ("c", ['durability = "os"'], {"durability": "os"}),
        ("x", ['durability = "os"'], None),
        ("c", ["no TOML"], None),
        ("c", EnvironmentFailure("wiped"), None),
    ],
)
def test_a_host_is_asked_only_for_the_settings_of_its_own_replacement(prod, monkeypatch, host, answer, expected):
    old = load_cluster(prod).replicas[2]
    shutil.rmtree(prod / "replica-2")
    add_directories(prod, {old.public_key: "replica-2"})
    monkeypatch.setattr(ssh, "run", Mock(side_effect=answer))
    assert read_settings(prod, old, host) == expected


@pytest.mark.parametrize(
    ("threshold", "members", "expected"),
    [(3, 6, 4), (3, 7, 4), (3, 4, 3), (3, 2, 2), (5, 6, 6), (5, 4, 4), (4, 6, 5), (2, 6, 3), (1, 4, 1)],
)
def test_the_threshold_of_five_members_keeps_its_meaning(consortium, threshold, members, expected):
    assert kept_threshold(replace(consortium, threshold=threshold), members) == expected


def test_an_admission_keeps_the_majority_and_approvers_see_one_that_does_not(consortium, tmp_path):
    newcomer = card(tmp_path, "f", "f")
    assert planned(administrator(consortium), card=newcomer).threshold == 4
    assert planned(administrator(consortium), card=newcomer, leaves="e").threshold == 3
    weakened = effects(MemberChange(3, card=newcomer), consortium)
    assert weakened[0] == "THE THRESHOLD IS WEAKENED from 3 of 5 members to 3 of 6"


async def test_a_new_member_gets_the_smallest_quota_and_room_in_the_store(consortium, tmp_path):
    rules = [rule for rule in consortium.policy.rules if rule[0] not in ("quota", "store-limit")]
    quotas = [("quota", b"a/", 9000, None), ("quota", b"b/", 5000, None), ("quota", b"other/", 1, None)]
    own = administrator(consortium)
    own.admin.policy.return_value = Policy([*rules, *quotas])
    await propose_change(own, card=card(tmp_path, "f", "f"))
    added = PolicyChange.decode(own.propose.await_args.kwargs["policy"]).added
    assert {("grant", "f/admin", "of-f"), ("quota", b"f/", 5000, None), ("store-limit", 6 * SHARE_BYTES)} <= set(added)
