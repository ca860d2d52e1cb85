"""A client's view of its session and of the replicas."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ReplicaStatus:
    """One replica as this client sees it."""

    id: int
    address: str
    connected: bool
    trouble: str  # why it is not connected; empty if it is connected


@dataclass(frozen=True, slots=True)
class ClientStatus:
    """The state of a client, as far as it knows."""

    cluster: str
    client: str  # name in its certificate
    session: int | None  # None: no session is open
    view: int  # the highest that f+1 replicas report
    primary: int
    queued: int  # calls that wait to be sent
    in_flight: int  # requests sent and not yet answered
    round_trip_s: float | None  # smoothed
    fast_reads: int  # reads on which a quorum agreed
    fast_reads_given_up: int  # reads on which no quorum agreed in time; they were ordered instead
    replicas: tuple[ReplicaStatus, ...]
