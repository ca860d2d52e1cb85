"""A replica's answer to EXAMINE, from which `bft doctor` finds where replicas have come to differ.

Every administrator gets digests, which tell only whether replicas agree.  The replica's own operator, who has its disk
anyway, also gets the names of clients, operations and keys.  Arguments and values take the policy's right to read them.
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
    question: Examine, results: RecentResults, state: ReplicatedState, name: str, *, is_operator: bool
) -> dict[str, Any]:
    """The answer for the administrator `name`, as JSON; bytes are in hexadecimal."""
    if question.key:
        if not state.may_read(question.key, client_name=name):
            return {}
        value = state.stored(question.key)
        return {"is_readable": True, "value": None if value is None else value[:_VALUE_BYTES_MAX].hex()}
    if not question.seq:
        return {"batches": [[seq, digest.hex()] for seq, digest in sorted(results.digests().items())[:_BATCHES_MAX]]}
    trace = results.trace(question.seq)
    if trace is None or not trace.is_executed:
        return {}
    reads_all = state.may_read_all_state(name)

    def salted(*parts: object) -> str:
        """No client knows a batch's digest, so none can try out short keys or values."""
        return sha256(pack((trace.batch, *parts))).hexdigest()[:16]

    def shown(step: Step) -> dict[str, Any]:
        has_names = reads_all or is_operator
        keys = [
            [salted(key), salted(key, checksum), key.hex() * (has_names or state.may_read(key, client_name=name))]
            for key, checksum in step.keys
        ]
        operation = step.operation if reads_all else name_of(step.operation).encode()
        names = {"client": step.client_name, "number": step.number, "operation": operation.hex()} if has_names else {}
        return {"results": salted(step.results), "writes": salted(step.writes), "keys": keys, **names}

    return {"steps": list(map(shown, trace.steps))}
