"""Parses the status of a possibly faulty replica, which may run this release or the previous one.

The result is safe to print and to compute with, but it is not necessarily true.
"""

from typing import Any, Final

from msgspec import Struct, convert
from msgspec.structs import asdict, fields

from bft.common.codec.versions import UPGRADE_ADVICE
from bft.common.config.status import Accusation, ProcessStatus, ReportedStatus
from bft.common.escaping import plain
from bft.governance.versions import Versions
from bft.protocol.rules.limits import REPLICAS_MAX
from bft.protocol.samples import INTERVAL_S, Sample

_NATURAL_END: Final = 1 << 64
_TIME_END: Final = 1 << 33  # seconds since 1970; times below this can always be converted to dates
_TEXT_MAX: Final = 300
# A status without one of these is rejected, because the default would be misread.
_REQUIRED: Final = ("id", "view", "primary", "active", "last_executed", "stable_checkpoint", "settings")


def read_process(document: Any) -> ProcessStatus:
    """Parse the part of the status that every replica has, even one outside the epoch.  Raises ValueError."""
    return _read(document, ProcessStatus, required=("id",))


def read_status(document: Any, *, n: int) -> ReportedStatus:
    """Parse the status of a replica in a cluster of `n` replicas.  Raises ValueError."""
    status = _read(document, ReportedStatus, required=_REQUIRED)
    if len(status.peers) > n or len(status.evidence) > n:
        raise ValueError(f"it lists more than {n} peers or accusations")
    Versions.parse(status.execution.active)
    Versions.parse(status.execution.known)
    if "obstacle" not in document:  # null means that the replica votes, so it must not be the default
        raise ValueError(f"the field obstacle is missing; {UPGRADE_ADVICE}")
    return status


def _read[Status: ProcessStatus](document: Any, kind: type[Status], *, required: tuple[str, ...]) -> Status:
    """Convert a JSON object.  Missing fields get their defaults, and unknown ones are dropped."""
    if type(document) is not dict:
        raise ValueError("expected a JSON object")
    advice = "the replica may be running a different version of bft"
    parts = {}
    for field in fields(kind):
        if document.get(field.name) is not None:
            try:
                parts[field.name] = _harmless(convert(document[field.name], field.type, str_keys=True))
            except ValueError:
                raise ValueError(f"the field {field.name} has an invalid value; {advice}") from None
        elif field.name in required:
            raise ValueError(f"the field {field.name} is missing; {advice}")
    return kind(**parts)


def _harmless(value: Any) -> Any:
    """Truncate and escape every string in the value.  Raises ValueError for a number that is negative or too large."""
    kind = type(value)
    if kind is int or kind is float:
        if not 0 <= value < (_NATURAL_END if kind is int else _TIME_END):
            raise ValueError
    elif kind is str:
        return plain(value[:_TEXT_MAX])
    elif kind is dict:
        return {_harmless(key): _harmless(each) for key, each in value.items()}
    elif kind is list or kind is tuple:
        return kind(map(_harmless, value))
    elif kind is Sample:
        return _sample(value)
    elif kind is Accusation:  # its frame is verified but never shown
        return Accusation(_harmless(value.accused), value.frame, _harmless(value.time))
    elif isinstance(value, Struct):
        return kind(**_harmless(asdict(value)))
    return value


def _sample(sample: Sample) -> Sample:
    """Validate a sample.  Its lists of replicas are not limited to n, because an earlier epoch may have had more."""
    if sample.time % INTERVAL_S or max(len(sample.disconnected), len(sample.accused)) > REPLICAS_MAX:
        raise ValueError
    return Sample(*map(_harmless, sample))
