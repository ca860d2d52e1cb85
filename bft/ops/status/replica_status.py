"""Parses the status of a possibly faulty replica, keeping only the fields that commands use and checking their types.

The result is safe to print and to compute with, but it is not necessarily true.
"""

from collections.abc import Mapping
from typing import Annotated, Any, Final

from msgspec import Meta, convert

from bft.config.status import Accusation, EssentialStatus, PeerLink, ProcessIdentity
from bft.governance.versions import Versions
from bft.ops.escaping import plain
from bft.protocol.samples import INTERVAL_S, Sample
from bft.rules.limits import REPLICAS_MAX

_NATURAL_END: Final = 1 << 64
_TIME_END: Final = 1 << 33  # seconds since 1970; times below this can always be converted to dates
_TEXT_MAX: Final = 300
_NEEDED: Final = ("view", "primary", "active", "last_executed", "stable_checkpoint", "state_root")
_ADVICE: Final = "the replica may be running a different version of bft"


def read_identity(document: Any) -> dict[str, Any]:
    """Return the replica id, cluster, epoch and pid of the process that answered.  Raises ValueError."""
    return _read(document, ProcessIdentity.__annotations__)


def read_known_versions(document: Any) -> Versions:
    """Return the versions of execution known to a replica that is waiting to be added.  Raises ValueError."""
    known: Versions | None = _read(document, {"known_execution": str})["known_execution"]
    if known is None:
        raise ValueError(f"the field known_execution is missing; {_ADVICE}")
    return known


def read_start(document: Any) -> dict[str, Any]:
    """Return the fields that describe a replica's startup, even if it is waiting to be added.  Raises ValueError."""
    names = ("blank_volume", "not_ready", "recovery_state", "stable_checkpoint")
    return _read(document, {name: EssentialStatus.__annotations__[name] for name in names})


def read_status(document: Any, *, n: int) -> dict[str, Any]:
    """Parse the `EssentialStatus` of a replica in a cluster of `n` replicas.

    Optional fields that are missing are set to None.  Raises ValueError if the document is invalid.
    """
    at_most_n = Meta(max_length=n)
    by_replica = {"peers": Annotated[list[PeerLink], at_most_n], "evidence": Annotated[list[Accusation], at_most_n]}
    status = _read(document, EssentialStatus.__annotations__ | by_replica | {"state_root": str})
    missing = [name for name in _NEEDED if status[name] is None]
    if missing:
        raise ValueError(f"the field {missing[0]} is missing; {_ADVICE}")
    return status


def _read(document: Any, types: Mapping[str, Any]) -> dict[str, Any]:
    """Extract the given fields from a JSON object.  Missing fields are set to None, and unknown ones are dropped."""
    if type(document) is not dict:
        raise ValueError("expected a JSON object")
    parts = dict.fromkeys(types)
    for name, kind in types.items():
        if document.get(name) is not None:
            try:
                parts[name] = _for_commands(name, convert(document[name], kind))
            except ValueError:
                raise ValueError(f"the field {name} has an invalid value; {_ADVICE}") from None
    return parts


def _for_commands(name: str, part: Any) -> Any:
    """Convert a type-checked field to the form in which commands use it.  Raises ValueError."""
    match name:
        case "known_execution":
            return Versions.parse(part)
        case "execution":
            return {which: Versions.parse(text) for which, text in part.items()}
        case "convictions":
            return {int(replica): seq for replica, seq in _harmless(part).items()}
        case "refused_connections":
            return {"peer": None, "client": None} | _harmless(part)
        case "evidence":  # a frame is verified but never shown
            return [each | {"accused": _harmless(each["accused"])} for each in part]
        case "history":
            return [_sample(each) for each in part]
    return _harmless(part)


def _sample(sample: Sample) -> Sample:
    """Validate a sample.  Its lists of replicas are not limited to n, because an earlier epoch may have had more."""
    if sample.time % INTERVAL_S or max(len(sample.disconnected), len(sample.accused)) > REPLICAS_MAX:
        raise ValueError
    return Sample(*map(_harmless, sample))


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
    return value
