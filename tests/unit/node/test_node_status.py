"""The waits in a replica's status document."""

from bft.node.status import longest_waits_ms
from bft.protocol.parameters import MS
from bft.scheduling.fair_share import ANONYMOUS


def test_of_many_tenants_the_status_names_the_sixteen_that_have_waited_longest():
    told = longest_waits_ms({f"tenant-{number}": number * MS for number in range(1000)})
    assert list(told.items()) == [(f"tenant-{number}", number) for number in range(999, 983, -1)]


def test_requests_without_a_session_have_a_name_because_prometheus_drops_an_empty_label():
    assert longest_waits_ms({ANONYMOUS: MS}) == {"(no session)": 1}
