"""The log lines about a service that fails."""

from structlog.testing import capture_logs

from bft.node.service_bugs import ServiceBugs


def failure(operation: bytes) -> Exception:
    """The exception depends on where the operation fails."""
    try:
        int(operation)
        b"".index(operation)
    except ValueError as error:
        return error
    raise AssertionError


def test_each_place_where_a_service_fails_is_logged_once():
    heard = ServiceBugs()
    with capture_logs() as logs:
        for operation in (b"x", b"y", b"1", b"2"):
            heard(failure(operation))
    texts = ["ValueError: invalid literal for int() with base 10: b'x'", "ValueError: subsection not found"]
    assert [entry["error"] for entry in logs] == texts
    assert all("test_node_service_bugs.py:" in entry["where"] for entry in logs)
