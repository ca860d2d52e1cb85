"""One command grants or revokes a right, and a change names only members and roles that exist."""

import shlex
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from bft.errors import ApplicationError, ConfigurationError, InvalidArgument
from bft.governance.policy import Policy, PolicyChange
from bft.kv import prefix_end
from bft.ops.doctor.access_control import open_access
from bft.ops.founding.first_policy import default_policy
from bft.ops.founding.new_cluster import Terms, configuration
from bft.ops.founding.provisioning import MemberPlan, create_member
from bft.ops.governance.granting import Rights, grant, granted, revoked
from bft.ops.governance.membership import propose_change
from bft.ops.governance.policy_file import apply_policy
from bft.protocol.contract.grants import Grants
from bft.protocol.contract.results import NotOk, decode_result, encode_refusal
from bft.protocol.quorum import Quorums
from bft.protocol.rules.refusals import RefusalKind, TypedRefusal
from tests.helpers.status.reports import up

CLOSED = Policy([("access-control",)])
MEMBERS = ("east", "north", "south", "west", "centre")


@pytest.fixture(scope="module")
def cards(tmp_path_factory):
    folder = tmp_path_factory.mktemp("members")
    plans = [MemberPlan(name=name, replicas=1, base_port=port) for port, name in enumerate(MEMBERS, 1)]
    return [create_member(folder / plan.name, plan)[0] for plan in plans]


@pytest.fixture
def own(cards, tmp_path):
    """An administrator of four members, whose service declares the role `trader`."""
    cluster = configuration(cards[:4], Terms(service="absent:Market@" + "0" * 40))
    own = AsyncMock(cluster=cluster, report=Mock(), directory=tmp_path)
    own.client.status = Mock(return_value=Mock(primary=0))
    own.admin.policy.return_value = cluster.policy
    own.admin.declarations.return_value = {"operations": {"sell": {"role": "trader"}}}
    own.propose.return_value = Mock(outcome=b"")
    return own


@pytest.mark.parametrize(
    ("start", "end", "keys"),
    [
        (b"a/b", b"a/b\0", "a/b"),
        (b"a/", prefix_end(b"a/"), "a/*"),
        (b"", None, "*"),
        (b"`a*`", b"`a*`\0", "PREFIX*"),
        (b"a" * 200, b"a" * 200 + b"\0", "PREFIX*"),
    ],
)
def test_a_refusal_shows_the_command_that_grants_the_keys(start, end, keys):
    with pytest.raises(ApplicationError) as refusal:
        Grants("ada", frozenset(), ()).permit("write", start, end)
    shown = decode_result(encode_refusal(refusal.value))
    assert isinstance(shown, NotOk)
    command = shown.message.split("`")[-2]
    assert shlex.split(command) == ["bft", "policy", "grant", "ada", "--write", keys]
    grants = granted(CLOSED, "ada", Rights(write=[keys])).of("ada")
    assert grants is not None
    assert grants.may("write", start, end) == (keys != "PREFIX*")


@pytest.mark.parametrize(
    ("refusal", "narrowest"),
    [
        (RefusalKind.ALL_KEYS_DENIED.error(name="ada", access="write"), "ada --write 'PREFIX*'"),  # as for a new lease
        (TypedRefusal.TABLES_DENIED.error(name="ada"), "ada --table TABLE"),
    ],
)
def test_a_refusal_does_not_advise_everything_if_a_part_may_be_enough(refusal, narrowest):
    shown = decode_result(encode_refusal(refusal))
    assert isinstance(shown, NotOk)
    assert shown.message.split("`")[1] == f"bft policy grant {narrowest}"


def test_a_grant_does_not_bring_back_the_rights_of_a_revoked_role():
    before = granted(CLOSED, "ada", Rights(readwrite=["secret"], tables=["*"]))
    without = revoked(before, "ada", Rights(roles=["for-ada"]))
    assert granted(without, "ada", Rights(read=["price"])) == granted(CLOSED, "ada", Rights(read=["price"]))


def test_revoking_the_last_permission_leaves_the_name_without_a_role():
    rights = Rights(roles=["root"], read=["a"], readwrite=["b/*"], tables=["*"], journal=True)
    policy = granted(CLOSED, "ada", rights)
    assert revoked(policy, "ada", replace(rights, read=())).roles_of("ada") == {"for-ada"}
    assert revoked(policy, "ada", rights) == CLOSED


def test_revoking_a_right_that_comes_from_a_wildcard_fails():
    with pytest.raises(ConfigurationError, match="its roles: root"):
        revoked(granted(CLOSED, "*", Rights(roles=["root"])), "ada", Rights(roles=["root"]))


def test_keys_are_not_added_to_a_role_that_another_name_shares():
    with pytest.raises(ConfigurationError, match="eve has the role for-ada too"):
        granted(granted(CLOSED, "eve", Rights(roles=["for-ada"])), "ada", Rights(read=["secret"]))


@pytest.mark.parametrize(("name", "rights"), [("ada", Rights()), ("a b", Rights(read=["a"]))])
def test_a_grant_needs_a_valid_name_and_a_right(name, rights):
    with pytest.raises(InvalidArgument):
        granted(CLOSED, name, rights)


async def test_a_declared_role_is_defined_and_granted_in_one_proposal(own):
    await grant(own, "north/ada", Rights(roles=["trader"]))
    added = PolicyChange.decode(own.propose.await_args.args[1]).added
    assert set(added) == {("role", "trader"), ("grant", "north/ada", "trader")}


@pytest.mark.parametrize(
    ("name", "role", "advice"),
    [("north/ada", "traders", 'mean "trader"'), ("nort/*", "trader", 'mean "north"'), ("ada", "trader", "east/ada")],
)
async def test_a_misspelt_grant_is_not_proposed(own, name, role, advice):
    with pytest.raises(ConfigurationError, match=advice):
        await grant(own, name, Rights(roles=[role]))
    own.propose.assert_not_awaited()


async def test_a_file_that_omits_use_service_does_not_open_the_service(own, tmp_path):
    (tmp_path / "policy.toml").write_text("access_control = true")
    await apply_policy(own, tmp_path / "policy.toml")
    assert ("role", "use-service") not in PolicyChange.decode(own.propose.await_args.args[1]).removed


async def test_a_policy_may_name_a_newcomer_only_when_it_is_admitted(own, cards, tmp_path):
    (file := tmp_path / "policy.toml").write_text('access_control = true\ngrants."centre/*" = ["root"]')
    with pytest.raises(ConfigurationError, match="when you admit it"):
        await apply_policy(own, file)
    await propose_change(own, card=cards[4], policy_file=file, anyway=True)
    assert ("grant", "centre/*", "root") in PolicyChange.decode(own.propose.await_args.kwargs["policy"]).added


async def test_the_policy_of_a_removal_must_not_name_the_leaving_member(own, tmp_path):
    (file := tmp_path / "policy.toml").write_text(
        'access_control = true\nroles.of-west = {}\ngrants."west/admin" = ["of-west"]'
    )
    with pytest.raises(ConfigurationError, match='names "west/admin"'):
        await propose_change(own, leaves="west", policy_file=file, anyway=True)


@pytest.mark.parametrize("clients", [("default", "admin"), ("*",)])
async def test_a_newcomer_gets_the_default_rights_that_the_other_members_have(own, cards, clients):
    own.admin.policy.return_value = default_policy(MEMBERS[:4], clients)
    await propose_change(own, card=cards[4], anyway=True)
    added = PolicyChange.decode(own.propose.await_args.kwargs["policy"]).added
    assert {rule[1] for rule in added if rule[0] == "grant"} == {f"centre/{client}" for client in clients}


@pytest.mark.parametrize(
    ("is_controlled", "requires_role", "service", "reporters", "expected"),
    [
        (False, False, "bft.kv:KeyValue", 2, ["access control is off"]),
        (False, False, "bft.kv:KeyValue", 1, []),
        (True, False, "bft.kv:KeyValue", 4, []),
        (True, False, "shop:Shop", 4, ["every client with a c"]),
        (True, True, "shop:Shop", 4, []),
    ],
)
def test_the_doctor_reports_an_open_policy(is_controlled, requires_role, service, reporters, expected):
    access = {"is_controlled": is_controlled, "requires_role": requires_role}
    reports = [up(replica, access=access) if replica < reporters else up(replica) for replica in range(4)]
    assert [finding.text[:21] for finding in open_access(reports, Quorums.of(4), service)] == expected
