"""The service decides by a user's name which events and receipts she gets: on real nodes."""

import asyncio
from contextlib import aclosing
from urllib.parse import quote

import pytest

import bft
import bft.sync
from bft.gateways.http.roles import RoleMapping
from bft.governance.pending_commands import CommandKind
from bft.governance.versions import Versions
from bft.ops.governance.approvals import Administrator
from bft.ops.progress import ignore
from bft.protocol.contract.events import ACCEPTS_USERS
from bft.replica.rounds.receipts import Receipts
from tests.helpers.releases import command_for, release_of
from tests.helpers.services.post import Post
from tests.integration.portals import MAPPING, gateway, portal

REMEDY = "naming a user requires version 4 of execution, so run `bft cluster upgrade`"
POST = "lent:Post"


async def test_a_user_gets_only_her_own_events_and_receipts_whatever_the_gateway_may_see(tmp_path, issuer):
    async with portal(tmp_path, 4, service=POST) as client:
        offsets = {user: await client.service(Post).write(f"owner/{user}") for user in ("alice", "carol")}
        mappings = (MAPPING, RoleMapping(defaults=frozenset(["clerk"])))
        for mapping, (owner, offset) in zip(mappings, offsets.items(), strict=True):
            stream = f"/subscribe?prefix={quote(f'letters/owner%2F{owner}/')}"
            receipt = f"/receipt?offset={offset}&fresh=true"
            async with gateway(client, issuer, mapping) as http:
                for user, path, status in (
                    (owner, f"{stream}&offset=1", 200),
                    (owner, receipt, 200),
                    ("mallory", f"{stream}&offset=1", 403),
                    ("mallory", stream, 403),
                    ("mallory", receipt, 403),
                ):
                    async with http.get(path, headers=issuer.bearer(sub=user, groups=["staff"])) as response:
                        assert response.status == status, (user, path)


async def test_a_faulty_replica_cannot_hand_a_user_the_receipt_of_another(tmp_path, monkeypatch):
    monkeypatch.setattr(Receipts, "_may_see", lambda *_: True)
    async with portal(tmp_path, 4, service=POST) as client:
        offset = await client.service(Post).write("owner/carol")
        with pytest.raises(bft.ApplicationError, match="there is no event"):
            await client.service(Post, user="mallory", roles=["clerk"]).letters.receipt(offset, fresh=True)


async def test_the_blocking_client_sends_the_name(tmp_path):
    def first_offset() -> int:
        with bft.sync.connect(tmp_path, identity="ada") as blocking:
            return next(blocking.subscribe("letters/owner%2Falice/", offset=1, user="alice", roles=["clerk"])).offset

    async with portal(tmp_path, 4, service=POST) as client:
        assert await client.service(Post).write("owner/alice") == await asyncio.to_thread(first_offset)


async def _accepts_users(client: bft.Client) -> bool:
    try:
        await client.query(ACCEPTS_USERS)
    except bft.ApplicationError:
        return False
    return True


async def test_a_user_is_refused_with_the_remedy_until_version_4(tmp_path, issuer):
    async with portal(tmp_path, 3, service=POST) as client:
        offset = await client.service(Post).write("owner/carol")
        prefix = "letters/owner%2Fcarol/"
        with pytest.raises(bft.ApplicationError, match=REMEDY):
            await anext(client.subscribe(prefix, offset=1, user="carol", roles=["clerk"]))
        with pytest.raises(bft.ApplicationError, match=REMEDY):
            await client.event_receipt(offset, fresh=True, user="carol", roles=["clerk"])
        async with gateway(client, issuer, MAPPING) as http:
            for path in (f"/subscribe?prefix={quote(prefix)}", f"/receipt?offset={offset}&fresh=true"):
                async with http.get(path, headers=issuer.bearer(sub="carol", groups=["staff"])) as response:
                    assert (response.status, (await response.json())["code"]) == (422, "bad_subscription")

        async with Administrator.open(tmp_path, identity="admin", timeout_s=60, report=ignore) as administrator:
            release = release_of(POST)
            await administrator.admin.publish(release.encode())
            await administrator.enact(CommandKind.RELEASE, command_for(release, Post, Versions(4, 1)).encode())
        async with asyncio.timeout(60):
            while not await _accepts_users(client):  # noqa: ASYNC110 (the replicas answer the roll call by themselves)
                await asyncio.sleep(0.05)
        async with aclosing(client.subscribe(prefix, offset=1, user="carol", roles=["clerk"])) as events:
            assert (await anext(events)).offset == offset
