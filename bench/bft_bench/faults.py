"""The faults of a run, as in `--behaviour 0=equivocate_split@8s..12s` and `--behaviour 2=crash@5s..8s`."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Self

from bft.errors import ConfigurationError
from bft.sim.byzantine import parse

CRASH: Final = "crash"  # killed as by a power cut, started again at the end
_FORM: Final = "write REPLICA=NAME, REPLICA=NAME@8s or REPLICA=NAME@8s..12s, as in 0=equivocate_split@8s"


@dataclass(frozen=True, slots=True)
class Fault:
    """A replica that misbehaves or crashes; times are seconds of the measurement."""

    replica: int
    behaviour: str  # CRASH, or a behaviour of `bft.sim.byzantine`
    at_s: float | None = None  # None: the replica misbehaves from the start
    until_s: float | None = None  # None: to the end

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read `0=equivocate_split@8s..12s`.  Raises ConfigurationError."""
        replica, equals, rest = text.partition("=")
        behaviour, at, window = rest.rpartition("@") if "@" in rest else (rest, "", "")
        first, dots, last = window.partition("..")
        try:
            if not equals or not behaviour:
                raise ValueError(text)
            fault = cls(int(replica), behaviour, _seconds(first) if at else None, _seconds(last) if dots else None)
        except ValueError:
            raise ConfigurationError(f'--behaviour "{text}": {_FORM}') from None
        if behaviour == CRASH:
            if fault.at_s is None:
                raise ConfigurationError(f'--behaviour "{text}" needs a time, as in {replica}={CRASH}@5s')
            return fault
        try:
            parse(behaviour)
        except ValueError as error:
            raise ConfigurationError(f"--behaviour: {error}") from error
        return fault

    def __str__(self) -> str:
        end = "" if self.until_s is None else f"..{self.until_s:g}s"
        return f"{self.replica}={self.behaviour}" + ("" if self.at_s is None else f"@{self.at_s:g}s{end}")


def check(faults: Sequence[Fault], *, replicas: int, duration_s: float) -> None:
    """Refuse faults that a cluster of this size does not tolerate.  Raises ConfigurationError."""
    tolerated = (replicas - 1) // 3
    if len({fault.replica for fault in faults}) != len(faults):
        raise ConfigurationError("--behaviour is given once for each replica: join behaviours as NAME+NAME")
    if len(faults) > tolerated:
        raise ConfigurationError(f"--behaviour: {replicas} replicas tolerate {tolerated} faulty, not {len(faults)}")
    for fault in faults:
        if not 0 <= fault.replica < replicas:
            raise ConfigurationError(f"--behaviour {fault}: the replicas are 0 to {replicas - 1}")
        if not (fault.at_s or 0.0) < (fault.until_s or duration_s) <= duration_s:
            raise ConfigurationError(f"--behaviour {fault}: the fault must begin, and then end, within --duration")


def _seconds(text: str) -> float:
    """Read `8s`.  Raises ValueError."""
    seconds = float(text.removesuffix("s"))
    if not 0 <= seconds < float("inf"):
        raise ValueError(text)
    return seconds
