"""A full store raises the NOSPACE alarm, and only root can set or clear an alarm."""

import pytest

from bft import kv
from bft.gateways.etcd.errors import NO_SPACE, ONLY_NOSPACE, PERMISSION_DENIED
from bft.gateways.etcd.kv import KVService
from bft.gateways.etcd.maintenance import MaintenanceService
from bft.gateways.etcd.messages import AlarmAction, AlarmRequest, AlarmType, Empty, PutRequest
from tests.helpers.etcd.cluster import HarnessCluster, gateway_on, refusal


def alarm(gateway, action, member=7, kind=AlarmType.NOSPACE):
    return MaintenanceService(gateway).alarm(AlarmRequest(action=action, memberID=member, alarm=kind))


async def members(gateway):
    return [member.memberID for member in (await MaintenanceService(gateway).alarm(AlarmRequest())).alarms]


async def test_the_nospace_alarm_stays_active_until_space_is_freed():
    cluster = HarnessCluster()
    cluster.harness.add_rules(("store-limit", 10_000))
    async with gateway_on(cluster) as gateway:
        cluster.put(b"a", bytes(5000))
        assert not await members(gateway)
        assert await refusal(KVService(gateway).put(PutRequest(key=b"b", value=bytes(6000)))) is NO_SPACE
        assert "NOSPACE" in (await MaintenanceService(gateway).status(Empty())).errors[0]
        await alarm(gateway, AlarmAction.DEACTIVATE, gateway.member_id)
        assert await members(gateway) == [gateway.member_id]
        cluster.execute(kv.encode_delete(b"a"))
        assert not await members(gateway)


@pytest.mark.parametrize("member", [0, 7, -1], ids=["no member", "a member", "the highest unsigned ID"])
async def test_an_alarm_set_through_one_gateway_applies_to_others_until_cleared(member):
    cluster = HarnessCluster()
    async with gateway_on(cluster) as one, gateway_on(cluster) as other:
        await alarm(one, AlarmAction.ACTIVATE, member)
        assert await members(other) == [member]
        assert await refusal(KVService(other).put(PutRequest(key=b"a"))) is NO_SPACE
        await alarm(other, AlarmAction.DEACTIVATE, member)
        await KVService(one).put(PutRequest(key=b"a"))


async def test_only_root_can_change_alarms_but_every_tenant_can_list_them():
    cluster = HarnessCluster()
    cluster.harness.grant(cluster.name, "root")
    async with gateway_on(cluster) as root, gateway_on(cluster.tenant("all-keys", b"")) as tenant:
        assert await refusal(alarm(tenant, AlarmAction.ACTIVATE)) is PERMISSION_DENIED
        await alarm(root, AlarmAction.ACTIVATE)
        assert await refusal(alarm(tenant, AlarmAction.DEACTIVATE)) is PERMISSION_DENIED
        assert await members(tenant) == [7]
        await alarm(root, AlarmAction.DEACTIVATE)
        assert not await members(tenant)


async def test_clients_cannot_activate_the_corrupt_alarm():
    async with gateway_on(HarnessCluster()) as gateway:
        assert await refusal(alarm(gateway, AlarmAction.ACTIVATE, kind=AlarmType.CORRUPT)) is ONLY_NOSPACE


@pytest.mark.parametrize("action", AlarmAction)
async def test_every_response_has_the_current_header(action):
    cluster = HarnessCluster()
    cluster.put(b"a")
    async with gateway_on(cluster) as gateway:
        assert (await alarm(gateway, action)).header == await gateway.current_header()
