"""The results of calls and reads."""

from typing import Final, Literal, NamedTuple, TypeAlias

Consistency: TypeAlias = Literal["linearizable", "stale"]  #: which state a read may show: the latest, or an older one


class Result(NamedTuple):
    """The answer to one operation, reported by at least one correct replica."""

    value: bytes  #: returned by the service
    seq: int  #: the sequence number at which the operation executed, the same at every replica


NOTHING: Final = Result(b"", 0)  # for a waiter that needs only a signal


class Read(NamedTuple):
    """The answer to a linearizable read."""

    value: bytes  #: returned by the service
    seq: int  #: the value is as of this sequence number; for a fast read, perhaps later
    was_ordered: bool = False  #: as the caller asked, or because the replicas did not agree on a fast read
