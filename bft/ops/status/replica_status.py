"""Reads the status of a possibly faulty replica: keeps the parts that commands use, and checks the type of each.

The result is harmless to print and to compute with, but not necessarily true.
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
_TIME_END: Final = 1 << 33  # seconds since 1970; as far as dates are sure to go
_TEXT_MAX: Final = 300
_NEEDED: Final = ("view", "primary", "active", "last_executed", "stable_checkpoint", "state_root")
_ADVICE: Final = "does it run another version?"


def read_identity(document: Any) -> dict[str, Any]:
    """The replica, cluster, epoch and pid of the process that answers. Raises ValueError."""
    return _read(document, ProcessIdentity.__annotations__)


def read_known_versions(document: Any) -> Versions:
    """The versions of execution known to a replica that waits to be added.  Raises ValueError."""
    known: Versions | None = _read(document, {"known_execution": str})["known_execution"]
    if known is None:
        raise ValueError(f"its known_execution makes no sense; {_ADVICE}")
    return known


def read_start(document: Any) -> dict[str, Any]:
    """What any replica says about its start, also one that waits to be added.  Raises ValueError."""
    names = ("blank_volume", "not_ready", "recovery_state", "stable_checkpoint")
    return _read(document, {name: EssentialStatus.__annotations__[name] for name in names})


def read_status(document: Any, *, n: int) -> dict[str, Any]:
    """The `EssentialStatus` of a replica of a cluster of n.  Missing parts are None.  Raises ValueError."""
    at_most_n = Meta(max_length=n)
    by_replica = {"peers": Annotated[list[PeerLink], at_most_n], "evidence": Annotated[list[Accusation], at_most_n]}
    status = _read(document, EssentialStatus.__annotations__ | by_replica | {"state_root": str})
    missing = [name for name in _NEEDED if status[name] is None]
    if missing:
        raise ValueError(f"it does not tell its {missing[0]}; {_ADVICE}")
    return status


def _read(document: Any, types: Mapping[str, Any]) -> dict[str, Any]:
    """The given parts of an object.  A missing part is None, and an unknown part is left out."""
    if type(document) is not dict:
        raise ValueError("it is no object")
    parts = dict.fromkeys(types)
    for name, kind in types.items():
        if document.get(name) is not None:
            try:
                parts[name] = _for_commands(name, convert(document[name], kind))
            except ValueError:
                raise ValueError(f"its {name} makes no sense; {_ADVICE}") from None
    return parts


def _for_commands(name: str, part: Any) -> Any:
    """A part of the right type, in the form in which commands use it.  Raises ValueError."""
    match name:
        case "known_execution":
            return Versions.parse(part)
        case "execution":
            return {which: Versions.parse(text) for which, text in part.items()}
        case "convictions":
            return {int(replica): seq for replica, seq in _harmless(part).items()}
        case "refused_connections":
            return {"peer": None, "client": None} | _harmless(part)
        case "evidence":  # a frame is verified, and never shown
            return [each | {"accused": _harmless(each["accused"])} for each in part]
        case "history":
            return [_sample(each) for each in part]
    return _harmless(part)


def _sample(sample: Sample) -> Sample:
    """The replicas are not bounded by n, because an earlier epoch may have had more."""
    if sample.time % INTERVAL_S or max(len(sample.disconnected), len(sample.accused)) > REPLICAS_MAX:
        raise ValueError
    return Sample(*map(_harmless, sample))


def _harmless(value: Any) -> Any:
    """The value with every text cut and escaped.  Raises ValueError for a number that is negative or too large."""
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
