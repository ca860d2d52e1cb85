"""A client's view of the session and of the replicas."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ReplicaStatus:
    """A replica, as seen by the client."""

    id: int
    address: str
    connected: bool
    last_error: str  #: why the replica is not connected; empty while connected


@dataclass(frozen=True, slots=True)
class ClientStatus:
    """The state of a client, and what it knows about the cluster."""

    cluster: str
    client: str  #: name in the client's certificate
    session: int | None  #: None: no session is open
    last_seq: int  #: of the ordered operation that was answered last, for `Client.receipts`; 0: none was
    view: int  #: the highest that f+1 replicas report
    primary: int
    queued: int  #: calls that wait to be sent
    in_flight: int  #: requests sent and not yet answered
    round_trip_s: float | None  #: smoothed
    fast_reads: int  #: reads that were served without ordering
    fast_read_fallbacks: int  #: reads that were ordered instead, because the replicas did not agree in time
    replicas: tuple[ReplicaStatus, ...]
