"""A replica's answer to EXAMINE, from which `bft doctor` finds where replicas have come to differ.

A member that runs a replica has the whole history on its disk anyway, so its administrator gets digests and the names
of clients, operations and keys.  Arguments and values take the policy's right to read them.  Any other administrator
needs the right to read everything even for digests, because it could try out short values that its own request wrote.
"""

from hashlib import sha256
from typing import Any, Final

from bft.codec import Examine
from bft.execution.activity import name_of
from bft.execution.replicated_state import ReplicatedState
from bft.execution.trace import Step
from bft.messagepack import pack
from bft.storage.recent_results import RecentResults

_VALUE_BYTES_MAX: Final = 16 << 10
_BATCHES_MAX: Final = 4096


def examine(
    question: Examine, results: RecentResults, state: ReplicatedState, name: str, *, has_replica: bool
) -> dict[str, Any]:
    """The answer for the administrator `name`, as JSON; bytes are in hexadecimal."""
    if question.key:
        if not state.reads.may_read(question.key, client_name=name):
            return {}
        value = state.reads.stored(question.key)
        return {"is_readable": True, "value": None if value is None else value[:_VALUE_BYTES_MAX].hex()}
    reads_all = state.reads.may_read_all_state(name)
    if not (has_replica or reads_all):
        return {}
    if not question.seq:
        return {"batches": [[seq, digest.hex()] for seq, digest in sorted(results.digests().items())[:_BATCHES_MAX]]}
    trace = results.trace(question.seq)
    if trace is None or not trace.is_executed:
        return {}

    def salted(*parts: object) -> str:
        """With the batch's digest, so that a short value cannot be looked up."""
        return sha256(pack((trace.batch, *parts))).hexdigest()[:16]

    def shown(step: Step) -> dict[str, Any]:
        return {
            "client": step.client_name,
            "number": step.number,
            "operation": (step.operation if reads_all else name_of(step.operation).encode()).hex(),
            "operations": step.operations,
            "results": salted(step.results),
            "writes": salted(step.writes),
            "keys": [[key.hex(), salted(key, checksum)] for key, checksum in step.keys],
        }

    return {"steps": list(map(shown, trace.steps))}
