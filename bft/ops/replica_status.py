"""Reads the status of a possibly faulty replica: keeps the parts that commands use, and checks the type of each.

The result is harmless to print and to compute with, but not necessarily true.
"""

import re
from collections.abc import Callable
from typing import Any, Final, TypeAlias

from bft.config.members import AUTHORITIES_MAX, MEMBERS_MAX, REPLICAS_MAX
from bft.governance.pending_commands import PER_MEMBER_MAX
from bft.governance.versions import Versions
from bft.ops.escaping import plain
from bft.protocol.samples import INTERVAL_S, SAMPLES_MAX, Sample

_NAME: Final = re.compile(r"[A-Za-z0-9._-]{1,64}")
_NATURAL_END: Final = 1 << 64
_TIME_END: Final = 1 << 33  # seconds since 1970; as far as dates are sure to go
_TEXT_MAX: Final = 300
_COUNTERS_MAX: Final = 100
_CERTIFICATES_MAX: Final = 16 * MEMBERS_MAX
_QUOTAS_MAX: Final = 300  # two units of each quota, and limits of the service
_ADVICE: Final = "does it run another version?"

Reader: TypeAlias = Callable[[Any], Any]  # raises ValueError for a value of the wrong type


def read_identity(document: Any) -> dict[str, Any]:
    """The replica, cluster, epoch and pid of the process that answers. Raises ValueError."""
    identity: dict[str, Any] = _IDENTITY(document)
    return identity


def read_known_versions(document: Any) -> Versions:
    """The versions of execution that a replica knows which waits to be added.  Raises ValueError."""
    known: Versions = _object({"known_execution": _versions})(document)["known_execution"]
    return known


def read_status(document: Any, *, n: int) -> dict[str, Any]:
    """The status of a replica of a cluster of n.  Missing parts are None.  Raises ValueError."""
    status: dict[str, Any] = _object(
        _STATUS
        | {
            "peers": _optional(_list(_object(_PEER), at_most=n)),
            "evidence": _optional(_list(_object(_ACCUSATION), at_most=n)),  # one for each replica
        }
    )(document)
    missing = [name for name in _NEEDED if status[name] is None]
    if missing:
        raise ValueError(f"it does not tell its {missing[0]}; {_ADVICE}")
    return status


def _natural(value: Any) -> int:
    if type(value) is not int or not 0 <= value < _NATURAL_END:
        raise ValueError
    return value


def _seconds(value: Any) -> float:
    if type(value) not in (int, float) or not 0 <= value < _TIME_END:
        raise ValueError
    return float(value)


def _flag(value: Any) -> bool:
    if type(value) is not bool:
        raise ValueError
    return value


def _text(value: Any) -> str:
    if type(value) is not str:
        raise ValueError
    return plain(value[:_TEXT_MAX])


def _versions(value: Any) -> Versions:
    if type(value) is not str:
        raise ValueError
    return Versions.parse(value)


def _name(value: Any) -> str:
    """A cluster's name has no blanks, so that a faulty replica cannot pass a sentence off as a name."""
    if type(value) is not str or not _NAME.fullmatch(value):
        raise ValueError
    return value


def _client_name(value: Any) -> str:
    if type(value) is not str:
        raise ValueError
    return "/".join(map(_name, value.split("/", 1)))


def _whole_text(value: Any) -> str:
    """For programs, not for people."""
    if type(value) is not str:
        raise ValueError
    return value


def _counters(value: Any) -> dict[str, int]:
    if type(value) is not dict or len(value) > _COUNTERS_MAX:
        raise ValueError
    return {_text(name): _natural(count) for name, count in value.items()}


def _by_replica(value: Any) -> dict[int, int]:
    return {int(replica): number for replica, number in _counters(value).items()}


def _sample(value: Any) -> Sample:
    if type(value) is not list:
        raise ValueError
    sample = Sample(*[read(field) for read, field in zip(_SAMPLE, value, strict=True)])
    if sample.time % INTERVAL_S:
        raise ValueError
    return sample


def _replicas(value: Any) -> tuple[int, ...]:
    """Not bounded by n, because an earlier epoch may have had more replicas."""
    if type(value) is not list or len(value) > REPLICAS_MAX:
        raise ValueError
    return tuple(map(_natural, value))


def _list(read: Reader, *, at_most: int) -> Reader:
    def read_list(value: Any) -> list[Any]:
        if type(value) is not list or len(value) > at_most:
            raise ValueError
        return [read(item) for item in value]

    return read_list


def _optional(read: Reader) -> Reader:
    return lambda value: None if value is None else read(value)


def _object(parts: dict[str, Reader]) -> Reader:
    """Reads the given parts of an object. A missing part is None, and an unknown part is left out."""

    def read_object(value: Any) -> dict[str, Any]:
        if type(value) is not dict:
            raise ValueError("it is no object")
        found = {}
        for name, read in parts.items():
            try:
                found[name] = read(value.get(name))
            except ValueError:
                raise ValueError(f"its {name} makes no sense; {_ADVICE}") from None
        return found

    return read_object


_IDENTITY: Final = _object(
    {name: _optional(_natural) for name in ("id", "epoch", "pid")} | {"cluster": _optional(_name)}
)
_ACCUSATION: Final[dict[str, Reader]] = {"accused": _natural, "frame": _whole_text}
_PEER: Final[dict[str, Reader]] = {"id": _natural, "connected": _flag, "error": _text}
_TRANSFER: Final[dict[str, Reader]] = {"nodes_received": _natural, "bytes_received": _natural, "bytes_per_s": _seconds}
_QUOTA: Final[dict[str, Reader]] = {"scope": _text, "unit": _text, "used": _natural, "limit": _natural}
_FAILURES: Final[dict[str, Reader]] = {"occasion": _name, "count": _natural, "latest": _text, "age_s": _natural}
_PROPOSAL: Final[dict[str, Reader]] = {
    "digest": _text,
    "kind": _text,
    "proposer": _text,
    "approvals": _list(_text, at_most=MEMBERS_MAX),
    "until": _natural,
}
_JOURNAL: Final[dict[str, Reader]] = {
    **dict.fromkeys(("first", "last", "missing", "signed", "bytes", "bytes_max", "bytes_allowed"), _natural),
    **dict.fromkeys(("fetched_segments", "damaged_segments"), _natural),
    "since": _seconds,
    "is_full": _flag,
    "failure": _text,
}
_SAMPLE: Final = (_natural, _seconds, _natural, _natural, _natural, _optional(_natural), _replicas, _replicas)
_NEEDED: Final = ("view", "primary", "active", "last_executed", "stable_checkpoint", "state_root")
_STATUS: Final[dict[str, Reader]] = {
    name: _optional(read)
    for name, read in {
        "id": _natural,
        "pid": _natural,
        "execution": _object({"active": _versions, "known": _versions}),
        "runtime": _object({"python": _text, "code": _text}),
        "approved_code": _text,
        "service_failures": _list(_object(_FAILURES), at_most=8),
        "time": _seconds,
        "view": _natural,
        "primary": _natural,
        "active": _flag,
        "last_executed": _natural,
        "stable_checkpoint": _object({"seq": _natural, "root": _text}),
        "state_root": _text,
        "store": _object({"bytes": _natural, "bytes_max": _natural}),
        "quotas": _list(_object(_QUOTA), at_most=_QUOTAS_MAX),
        "proposals": _list(_object(_PROPOSAL), at_most=MEMBERS_MAX * PER_MEMBER_MAX),
        "transferring": _flag,
        "transfer": _object(_TRANSFER),
        "recovery_state": _text,
        "executed_operations": _natural,
        "view_changes": _natural,
        "rejections": _counters,
        "invalid_frames": _counters,
        "refused_connections": _object({"peer": _optional(_counters), "client": _optional(_counters)}),
        "closed_connections": _counters,
        "convictions": _by_replica,
        "revocations": _list(_list(_text, at_most=2), at_most=MEMBERS_MAX * AUTHORITIES_MAX),  # CA's key, list's hash
        "certificates": _list(_object({"name": _client_name, "not_after": _natural}), at_most=_CERTIFICATES_MAX),
        "queues": _counters,
        "waits_ms": _counters,
        "request_timeout_ms": _natural,
        "timeout_min_ms": _natural,
        "disk": _counters,
        "defragmentation": _object({"is_running": _flag, "failure": _text}),
        "journal": _object(_JOURNAL),
        "snapshot_seq": _natural,
        "phase_us": _counters,
        "history": _list(_sample, at_most=SAMPLES_MAX),
    }.items()
}
