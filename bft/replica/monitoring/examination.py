"""A replica's answer to EXAMINE, which `bft doctor` uses to find where replicas have diverged.

An administrator who may read all keys gets the full traces.  Any other administrator might have stolen a member's CA,
and could guess short values by testing them against a plain digest.  Such an administrator therefore gets digests that
are keyed with the journal's secret, which all replicas share and no client knows, so the digests can only be compared
with each other.  The answer then reveals only the names of that member's own clients and operations, and the keys that
the administrator may read.  Every other key is replaced by an alias.
"""

from collections.abc import Mapping
from hashlib import sha256
from typing import Any, Final

from bft.common.codec import Examine
from bft.execution.activity import name_of
from bft.execution.event_log import is_event
from bft.execution.replicated_state import ReplicatedState
from bft.execution.trace import ALIAS, Step
from bft.protocol.messagepack import pack
from bft.protocol.messages import Seq
from bft.state.tree_keys import application_key
from bft.storage.recent_results import RecentResults
from bft_crypto.names import member_of

_VALUE_BYTES_MAX: Final = 16 << 10
_BATCHES_MAX: Final = 4096


def examine(
    question: Examine,
    results: RecentResults,
    state: ReplicatedState,
    secrets: Mapping[Seq, bytes],
    name: str,
    *,
    has_replica: bool,
) -> dict[str, Any]:
    """Answer EXAMINE for the administrator `name`.  The result is JSON-serialisable, with bytes in hexadecimal."""
    if question.key:
        if not state.reads.may_read(question.key, client_name=name):
            return {}
        value = state.reads.stored(question.key)
        return {"is_readable": True, "value": None if value is None else value[:_VALUE_BYTES_MAX].hex()}
    reads_all = state.reads.may_read_all_state(name)
    if not (has_replica or reads_all):
        return {}
    if not question.seq:
        return _batches(results, None if reads_all else secrets)
    trace = results.trace(question.seq)
    if trace is None or not trace.is_executed or not (reads_all or trace.seq in secrets):
        return {}
    if reads_all:
        return {"steps": [_whole(step, trace.batch) for step in trace.steps]}
    steps = []
    for place, step in enumerate(trace.steps):
        # Each step has its own salt.  Otherwise the caller could write guesses and compare them with others' writes.
        salt = sha256(pack(("bft-examine-v1", secrets[trace.seq], trace.seq, place))).digest()
        steps.append(_restricted(step, salt, state, name))
    return {"is_keyed": True, "steps": steps}


def _batches(results: RecentResults, secrets: Mapping[Seq, bytes] | None) -> dict[str, Any]:
    digests = sorted(results.digests().items())[:_BATCHES_MAX]
    if secrets is None:
        return {"batches": [[seq, digest.hex()] for seq, digest in digests]}
    keyed = [[seq, _digest(secrets[seq], digest)] for seq, digest in digests if seq in secrets]
    return {"is_keyed": True, "batches": keyed}


def _digest(salt: bytes, *parts: object) -> str:
    return sha256(pack((salt, *parts))).hexdigest()[:16]


def _whole(step: Step, salt: bytes) -> dict[str, Any]:
    return {
        "client": step.client_name,
        "number": step.number,
        "operation": step.operation.hex(),
        "operations": step.operations,
        "results": _digest(salt, step.results),
        "writes": _digest(salt, step.writes),
        "keys": [[key.hex(), _digest(salt, key, checksum)] for key, checksum in step.keys],
    }


def _restricted(step: Step, salt: bytes, state: ReplicatedState, name: str) -> dict[str, Any]:
    def shown(key: bytes) -> str:
        if state.reads.may_read(key, client_name=name):
            return key.hex()
        is_of_service = key.startswith(application_key(b"")) or is_event(key)
        prefix = ALIAS if is_of_service else key[:1]
        return prefix.hex() + _digest(salt, key)

    answer = _whole(step, salt)
    answer["keys"] = [[shown(key), _digest(salt, key, checksum)] for key, checksum in step.keys]
    if step.client_name and member_of(step.client_name) != member_of(name):
        return answer | {"client": "", "number": 0, "operation": "", "operations": 0, "is_foreign": True}
    return answer | {"operation": name_of(step.operation).encode().hex()}
