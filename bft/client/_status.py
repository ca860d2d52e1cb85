"""A client's view of the session and of the replicas."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ReplicaStatus:
    """The state of the client's connection to one replica."""

    id: int
    address: str
    connected: bool
    last_error: str  #: The reason why the replica is not connected, or an empty string while it is connected.


@dataclass(frozen=True, slots=True)
class ClientStatus:
    """A snapshot of a client's state and of what it knows about the cluster."""

    cluster: str
    client: str  #: The name in the client's certificate.
    session: int | None  #: The session id, or None if no session is open.
    #: The sequence number of the most recently answered ordered operation, or 0 if there has been none. You can pass it
    #: to `Client.receipts`.
    last_seq: int
    view: int  #: The highest view reported by f+1 replicas.
    primary: int
    queued: int  #: The number of calls waiting to be sent.
    in_flight: int  #: The number of requests that have been sent but not yet answered.
    round_trip_s: float | None  #: The smoothed round-trip time in seconds.
    fast_reads: int  #: The number of reads that were served without being ordered.
    fast_read_fallbacks: int  #: The number of reads that were ordered because the fast read had no result.
    replicas: tuple[ReplicaStatus, ...]
