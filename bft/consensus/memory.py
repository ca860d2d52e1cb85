"""Limits on the core's memory that are derived from the parameters, including the bounds on `Replica.sizes`."""

from bft.consensus.scheduling.admission import relayed_bytes_max
from bft.consensus.scheduling.request_pool import ENTRY_BYTES
from bft.protocol import footprint
from bft.protocol.cost import batch_operations_max
from bft.protocol.parameters import Parameters
from bft.protocol.rules.limits import MESSAGE_FOOTPRINT_BYTES


def early_proposal_bytes_max(limits: Parameters) -> int:
    """Return the memory limit for one sender's early proposals.

    The limit covers everything that a correct primary can have in flight, including one proof.
    """
    payload_bytes = max(limits.batch_bytes_max, limits.request_bytes_max)
    requests = footprint.of_requests_max(limits.batch_requests_max, payload_bytes, batch_operations_max(limits))
    return limits.pipeline_depth * (MESSAGE_FOOTPRINT_BYTES + requests) + 2 * footprint.of_view_change_max(limits)


def step_bytes_max(limits: Parameters) -> int:
    """Return the footprint of batches and outcomes above which a step stops executing further batches."""
    return limits.batch_memory_bytes_max // 8


def answer_bytes_max(limits: Parameters) -> int:
    """Return the maximum footprint of the batches in one message.

    A message contains either a single batch, or several that total at most ``transfer_bytes_max``.
    """
    size = limits.transfer_bytes_max
    several = MESSAGE_FOOTPRINT_BYTES * limits.window + footprint.PAYLOAD_FACTOR_MAX * size
    return max(footprint.of_batch_max(limits), several)


def sizes_max(limits: Parameters) -> dict[str, int]:
    """Return the upper bound on each entry of `Replica.sizes`, assuming that each step's records go to a WAL."""
    pending = limits.pending_bytes_max // ENTRY_BYTES
    # Any peer's proposals may be early, and the primary's may also wait for the clock.
    early_bytes = limits.n * early_proposal_bytes_max(limits)
    relayed_bytes = (limits.n - 1) * sum([relayed_bytes_max(limits, is_small=small) for small in (True, False)])
    return {
        "slots": limits.window,
        "bodies": 3 * limits.window,
        "archived": max(limits.archive_batches_max, limits.window) + limits.checkpoint_interval + limits.window,
        # A single step can exceed the limit by one message plus the early proposals.
        "batch_bytes": limits.batch_memory_bytes_max + answer_bytes_max(limits) + early_bytes,
        "held": limits.n * (limits.held_messages_max + limits.held_proposals_max),
        "held_bytes": early_bytes,
        "pending": pending,
        "pending_bytes": limits.pending_bytes_max,
        "proposable": relayed_bytes // MESSAGE_FOOTPRINT_BYTES + limits.window * limits.batch_requests_max,
        "relayed_bytes": relayed_bytes,
        "sessions": limits.sessions_max,
        "result_bytes": limits.reply_bytes_max,
    }
