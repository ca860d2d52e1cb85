"""The upper bound on a replica's memory, whatever its clients and f peers do.  See docs/operating/disks.md.

Each part is the sum of its own limits.  No attack reaches all limits simultaneously, which leaves room for the
allocator's overhead.
"""

from typing import Final

from bft.common.codec import Limits, MessageType
from bft.common.codec.signer import VerifiedStatements
from bft.consensus.equivocation import NEW_VIEWS_MAX, VIEW_CHANGES_MAX
from bft.consensus.held_batches import REQUEST_ID
from bft.consensus.memory import answer_bytes_max, early_proposal_bytes_max, sizes_max, step_bytes_max
from bft.consensus.scheduling.admission import TENANTS
from bft.execution.query_answers import query_bytes_max
from bft.execution.sessions import session_bytes_max
from bft.protocol import footprint
from bft.protocol.parameters import Parameters
from bft.protocol.rules.limits import MESSAGE_FOOTPRINT_BYTES, OPERATION_WORK_MAX, RECORDED_BYTES_MAX, RESULT_BYTES_MAX
from bft.protocol.rules.prices import RESULT_BYTE_COST, SMALL
from bft.replica.rounds.accounts import clients_bytes_max, peers_bytes_max
from bft.replica.rounds.outgoing import LATE_BYTES_MAX, SYNCS_MAX
from bft.state.blocks import CACHE_BYTES_MAX
from bft.state.garbage import WAITING_BYTES_MAX
from bft.state.working_tree import HOT_BYTES_MAX
from bft.storage.block_file import COMMIT_BYTES
from bft.storage.wal import SEGMENT_BYTES

# The interpreter with the libraries takes 47 MiB.  The caches of keys and certificates, the lists of revoked
# certificates and the members' proposals have fixed limits.
_PROGRAM_BYTES: Final = 72 << 20
_ID_BYTES: Final = 256  # the memory of a request's id in a set
# An operation holds its writes until it ends.  The key-value service only writes bytes from the request and bytes that
# it has read, and reading and writing a byte costs one unit of work.
_OPERATION_BYTES: Final = OPERATION_WORK_MAX
_TRUNCATION_BYTES: Final = 3 * SEGMENT_BYTES  # the entries of a new base, and two copies


def memory_bytes(limits: Parameters, *, tenants: int = TENANTS) -> dict[str, int]:
    """Return the maximum anonymous memory, in bytes, that each part of a replica can use.

    The figures apply to a replica of the key-value service with a WAL, in a cluster where at most ``tenants`` tenants
    have sessions.
    """
    sizes = sizes_max(limits)
    frames = Limits.of(limits)
    in_flight = limits.window * limits.batch_requests_max * _ID_BYTES
    early_bytes = early_proposal_bytes_max(limits)
    return {
        "program": _PROGRAM_BYTES + _TRUNCATION_BYTES,
        "clients and strangers": clients_bytes_max(frames),
        "peers": peers_bytes_max(frames),
        "batches": limits.batch_memory_bytes_max + _evicted_bytes(limits),
        "votes": _votes_bytes(limits) + VerifiedStatements(limits).memory_bytes_max,
        "early proposals": (limits.n - 1) * early_bytes,
        # The primary has relays, and a backup the proposals that wait for the clock.
        "requests": sizes["pending_bytes"] + in_flight + max(sizes["relayed_bytes"], early_bytes),
        "sessions": sizes["result_bytes"] + limits.sessions_max * session_bytes_max(limits),
        "state": CACHE_BYTES_MAX + HOT_BYTES_MAX + WAITING_BYTES_MAX,
        "unwritten": 2 * COMMIT_BYTES + LATE_BYTES_MAX + (SYNCS_MAX + 1) * 2 * frames.peer[MessageType.PROPOSAL],
        "one step": _step_bytes(limits, tenants),
    }


def _evicted_bytes(limits: Parameters) -> int:
    """Bound the batches evicted to the WAL: three per slot, plus those the next primary fetched for f + 1 choices."""
    each = MESSAGE_FOOTPRINT_BYTES + limits.batch_requests_max * REQUEST_ID.size
    return (3 + (limits.n + 2) // 3) * limits.window * each


def _votes_bytes(limits: Parameters) -> int:
    """Bound the statements: in the message log, with executed batches, received early, or remembered for evidence."""
    n = limits.n
    window = limits.window
    in_log = 6 * n * window + n * sizes_max(limits)["archived"]
    remembered = (n - 1) * (2 * limits.held_messages_max + 18 * window)
    # For each replica: the latest, the acknowledged one, one per recent NEW-VIEW, and those kept for evidence.  A proof
    # contains two.
    view_changes = n * (2 + NEW_VIEWS_MAX) + (n - 1) * 2 * VIEW_CHANGES_MAX + 2 * ((n - 1) // 3)
    return (in_log + remembered) * footprint.STATEMENT_BYTES + view_changes * footprint.of_view_change_max(limits)


def _step_bytes(limits: Parameters, tenants: int) -> int:
    """Bound one step: a message, a batch read back, an operation's writes, and the results with their stored copy."""
    batches = max(answer_bytes_max(limits), 2 * footprint.of_batch_max(limits))
    within_cost = limits.batch_cost_max // RESULT_BYTE_COST + limits.result_bytes_max + RESULT_BYTES_MAX
    results = within_cost + min(tenants, limits.batch_requests_max) * 2 * SMALL
    executing = results + max(results, _OPERATION_BYTES) + query_bytes_max(limits, tenants)
    return batches + step_bytes_max(limits) + RECORDED_BYTES_MAX + executing
