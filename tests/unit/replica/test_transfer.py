"""The log lines of a state transfer: frequent enough to show progress, rare enough to be read."""

import structlog
from msgspec import to_builtins

from bft.consensus.effects import CatchingUp
from bft.replica.monitoring.observations import TransferProgress

SECOND = 1_000_000_000


def at(nodes: int, wanted: int, since_ns: int = 5 * SECOND) -> CatchingUp:
    return CatchingUp(64, nodes, 1_000 * nodes, wanted, since_ns)


def test_the_transfer_status_reports_nodes_bytes_and_rate() -> None:
    progress = TransferProgress()
    assert progress.document(5 * SECOND) is None
    progress.advanced(at(300, 20), 6 * SECOND)
    assert to_builtins(progress.document(7 * SECOND)) == {
        "seq": 64,
        "nodes_received": 300,
        "nodes_wanted": 20,
        "bytes_received": 300_000,
        "seconds": 2.0,
        "bytes_per_s": 150_000,
    }


def test_a_transfer_is_logged_at_start_and_end_and_once_per_second() -> None:
    progress = TransferProgress()
    with structlog.testing.capture_logs() as said:
        for tenth in range(1, 26):
            progress.advanced(at(tenth, 9), 5 * SECOND + tenth * SECOND // 10)
        progress.advanced(at(30, 0), 8 * SECOND)
        assert progress.document(8 * SECOND) is None
        progress.advanced(at(1, 1, since_ns=9 * SECOND), 9 * SECOND)  # the next transfer
    assert [(line["event"], line["nodes_received"]) for line in said] == [
        ("catching up", 1),
        ("catching up", 11),
        ("catching up", 21),
        ("state received", 30),
        ("catching up", 1),
    ]
