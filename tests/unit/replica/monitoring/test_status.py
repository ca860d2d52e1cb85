"""The waits in a replica's status document."""

from bft.protocol.parameters import MS
from bft.replica.monitoring.status import longest_waits_ms


def test_the_status_lists_the_sixteen_longest_waiting_tenants():
    told = longest_waits_ms({f"tenant-{number}": number * MS for number in range(1000)})
    assert list(told.items()) == [(f"tenant-{number}", number) for number in range(999, 983, -1)]
