"""The policy that applies when the founders do not specify one."""

import pytest

from bft.kv import KeyValue
from bft.kv.encoding import decode_status, encode_lease_new, encode_put, encode_status
from bft.ops.founding.first_policy import default_policy
from bft.protocol.rules.limits import LEASES_PER_TENANT
from bft.testing import ServiceHarness


@pytest.mark.parametrize("count", [2, 4, 64])
@pytest.mark.parametrize("length", [1, 32])
def test_members_that_use_up_their_quotas_and_leases_do_not_fill_the_store(count: int, length: int) -> None:
    """An empty value with an expiry uses the most store space per byte of quota."""
    member, harness = "m" * length, ServiceHarness(KeyValue())
    policy = default_policy([member, *[f"other-{number}" for number in range(1, count)]], ["*"])
    harness._state.set_policy(policy)

    def growth(operation: bytes) -> int:
        before = decode_status(harness.call(encode_status())).size
        harness.call(operation, client=f"{member}/".ljust(64, "c"))
        return decode_status(harness.call(encode_status())).size - before

    growth(encode_lease_new(60))  # the tenant's own records are created only once
    of_lease, of_key = growth(encode_lease_new(60)), growth(encode_put(f"{member}/".encode(), b"", 60))
    ((used, quota),) = [(used.bytes, limits[0]) for _, used, limits in harness._state.reads.quotas if used.keys]
    assert quota is not None
    assert count * (quota // used * of_key + LEASES_PER_TENANT * of_lease) < policy.store_bytes_max
