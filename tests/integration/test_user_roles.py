"""A claim of each user's token selects some of the gateway's roles: on real nodes."""

from unittest.mock import AsyncMock

import pytest

import bft
from bft.client.typed.interface import interface_of
from bft.gateways.http.roles import RoleMapping
from bft.governance.policy import Policy
from tests.helpers.services.office import POLICY, Office
from tests.integration.portals import MAPPING, gateway, portal

FINANCE = ["staff", "cn=finance,dc=north"]


async def test_calls_subscriptions_and_event_receipts_require_the_right_group(tmp_path, issuer):
    async with portal(tmp_path, 4) as client, gateway(client, issuer) as http:
        offset = await client.service(Office).pay()
        for line in (
            "POST /pay",
            "POST /pay/receipt",
            "GET /subscribe?prefix=payments/&offset=1",
            f"GET /receipt?offset={offset}&fresh=true",
        ):
            statuses = []
            for groups in (FINANCE, ["staff"], None):
                async with http.request(*line.split(), headers=issuer.bearer(groups=groups)) as response:
                    statuses.append(response.status)
            assert statuses == [200, 403, 403], line


@pytest.mark.parametrize(("defaults", "status"), [([], 403), (["pay:out"], 200)])
async def test_a_user_without_a_mapped_group_has_only_the_default_roles(tmp_path, issuer, defaults, status):
    mapping = RoleMapping.parse("groups", [], defaults)
    async with portal(tmp_path, 4) as client, gateway(client, issuer, mapping) as http:
        assert (await http.post("/pay", headers=issuer.bearer(groups=FINANCE))).status == status
        with pytest.raises(bft.ApplicationError, match="does not have the role pay:out"):
            await client.service(Office, user="alice").pay()


async def test_nothing_is_ordered_for_a_user_without_the_required_role(tmp_path, issuer):
    page = {"table": "seen", "leading": ["x" * 8000] * 32}
    async with portal(tmp_path, 4) as client, gateway(client, issuer) as http:
        before = client.status()
        for line, body, groups, status in (
            ("POST /pay", {}, ["staff"], 403),
            ("POST /pay/receipt", {}, None, 403),
            ("GET /subscribe?prefix=payments/", None, ["staff"], 403),
            ("GET /subscribe?prefix=other/", None, FINANCE, 403),
            ("POST /tables/page", page, None, 403),
            ("POST /tables/page", page, ["staff"], 422),
        ):
            async with http.request(*line.split(), json=body, headers=issuer.bearer(groups=groups)) as response:
                assert response.status == status, line
        with pytest.raises(bft.ApplicationError, match="must be at most"):
            await client.table_page("seen", cursor="0" * 100_000)
        after = client.status()
    assert after.last_seq - before.last_seq <= after.fast_read_fallbacks - before.fast_read_fallbacks


async def test_the_gateway_follows_a_release_that_changes_the_required_role(tmp_path, issuer, monkeypatch):
    async with portal(tmp_path, 3) as client:
        earlier = await interface_of(client)
        assert earlier is not None
        earlier.operations["plan"].role = "pay:out"
        earlier.operations["pay"].role = None
        describe = AsyncMock()
        monkeypatch.setattr("bft.gateways.http.interface.interface_of", describe)
        async with gateway(client, issuer) as http:
            for path, statuses in (("/plan", [200]), ("/pay", [403, 403])):
                describe.return_value = earlier
                await http.get("/openapi.json")
                describe.return_value = await interface_of(client)
                before = client.status().last_seq
                assert [(await http.post(path, headers=issuer.bearer())).status for _ in statuses] == statuses
                assert client.status().last_seq == before + 1


async def test_a_gateway_without_the_role_for_users_orders_only_its_first_large_call(tmp_path, issuer, monkeypatch):
    policy = Policy(set(POLICY) - {("grant", "ada", "act-for-users")})
    async with portal(tmp_path, 3, policy) as client, gateway(client, issuer) as http:
        call = AsyncMock(side_effect=client.call)
        monkeypatch.setattr(bft.Client, "call", call)
        first, second = [
            await (await http.post("/forward", json={"call": "x" * 5000}, headers=issuer.bearer())).json()
            for _ in range(2)
        ]
    assert (second, call.call_count) == (first, 1)


async def test_a_leaked_ticket_is_useless_to_another_user(tmp_path, issuer):
    async with portal(tmp_path, 3) as client, gateway(client, issuer) as http:
        async with http.post("/pay", headers=issuer.bearer(sub="alice", groups=FINANCE)) as response:
            path = f"{response.headers['Bft-Receipt']}&fresh=true"
        for user, status in (("eve", 403), ("alice", 200)):
            async with http.get(path, headers=issuer.bearer(sub=user)) as response:
                assert response.status == status


@pytest.mark.parametrize(
    ("rules", "remedy"), [([], "sets access_control = true"), ([("access-control",)], "grants the role act-for-users")]
)
async def test_a_gateway_warns_if_the_policy_lets_no_user_call(tmp_path, caplog, rules, remedy):
    async with portal(tmp_path, 3, Policy(rules)) as client:
        await MAPPING.check(client)
    assert f"no user can call until the policy {remedy}" in caplog.text


async def test_a_mapping_cannot_grant_a_role_that_the_gateway_does_not_have(tmp_path, issuer, caplog):
    async with portal(tmp_path, 3) as client, gateway(client, issuer) as http:
        for path in ("/rights", "/rights?offset=true"):
            async with http.post(path, headers=issuer.bearer(groups=["staff"])) as response:
                assert await response.json() == ["clerk"]
    assert "no user gets the role auditor" in caplog.text


async def test_a_hidden_event_is_refused_like_a_missing_one(tmp_path):
    async with portal(tmp_path, 4) as client:
        offset = await client.service(Office).pay()
        with pytest.raises(bft.ApplicationError, match=f"there is no event at offset {offset}"):
            await client.service(Office, user="alice", roles=["clerk"]).payments.receipt(offset, fresh=True)


@pytest.mark.parametrize(
    ("claims", "roles"),
    [
        ({"a.b": "staff"}, ("clerk",)),
        ({"a": {"b": ["staff", 7, ["x"]]}}, ("clerk",)),
        ({"a": {"b": {"staff": False}}}, ()),
        ({"a.b": "former staff"}, ()),
        ({"a": "staff"}, ()),
    ],
    ids=str,
)
def test_only_an_exact_value_of_the_claim_selects_a_role(claims, roles):
    assert RoleMapping.parse("a.b", ["staff=clerk"]).roles_in(claims) == roles
