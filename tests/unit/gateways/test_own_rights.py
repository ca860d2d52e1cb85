"""A gateway refuses a large operation itself only if the replicas would refuse it at that moment."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from bft import kv
from bft.client.admin import Admin
from bft.client.typed.table_limit import CALL_BYTES_MAX
from bft.common.codec.sizes import QUERY_BYTES
from bft.common.config.cluster import KEY_VALUE
from bft.errors import ApplicationError
from bft.gateways.etcd.gateway import Gateway
from bft.gateways.rights import OwnRights
from bft.gateways.shared_read import SharedRead
from bft.protocol.contract.users import for_user
from bft.protocol.rules.limits import USER_ROLES_MAX
from tests.helpers.etcd.cluster import HarnessCluster

LARGE = bytes(5000)


@pytest.mark.parametrize(
    "operation",
    [kv.encode_put(b"b", LARGE), kv.encode_txn([], [kv.Txn([], [], [kv.Put(b"b", LARGE)])])],
    ids=["put", "nested transaction"],
)
async def test_a_denied_write_is_ordered_once_and_succeeds_as_soon_as_it_is_permitted(monkeypatch, operation):
    cluster = HarnessCluster().tenant("ada", b"a")
    monkeypatch.setattr(Admin, "policy", AsyncMock(side_effect=lambda: cluster.harness._state.in_force.policy))
    client = Mock(cluster=Mock(service=KEY_VALUE), status=lambda: Mock(client="ada"))
    gateway = Gateway(cluster, name="test", address="", rights=OwnRights(client))
    for _ in range(3):
        with pytest.raises(ApplicationError, match="ada is not allowed to write"):
            await gateway.call(operation)
    assert cluster.operations == [operation]
    cluster.harness.add_rules(("permit", "ada", "write", b"b", b"c"))
    await gateway.call(operation)


async def test_callers_share_a_read_only_if_it_began_after_they_asked():
    values = iter(range(9))
    shared = SharedRead(lambda: asyncio.sleep(0, next(values)))
    assert await asyncio.gather(*[shared.latest() for _ in range(4)]) == [0, 1, 1, 1]


def test_the_largest_table_read_of_any_user_fits_into_a_fast_read():
    assert len(for_user(bytes(CALL_BYTES_MAX), "u" * 255, ("r" * 64,) * USER_ROLES_MAX)) <= QUERY_BYTES
