"""The exchange of HELLOs that opens a connection, after TLS has shown each end the other's certificate.

A HELLO opens a connection, and a peer's new connection replaces its old one.  So **a dialler greets only the replica
that it dialled**, and TLS binds the HELLO to that replica.  Example: replica 0 dials replica 3, which is faulty and
forwards the bytes to replica 2.  If replica 0 greeted whoever answers, replica 3 could deliver that HELLO at any time,
and so cut the true connection from 0 to 2.

Keys change with the epoch, so an end of an earlier epoch may know nobody and be known to nobody.  Such a dialler waits
for the listener's HELLO, and answers only if that names a later epoch.  The answer opens nothing, because the epochs
differ, and the listener returns the epoch-change proofs.
"""

from collections.abc import Callable
from enum import Enum, auto
from typing import Final

from bft.codec import EpochProofs, FrameMessage, Hello
from bft.protocol.messages import FirstValues, ReplicaId
from bft.rounds.ports import Remote
from bft_crypto.certificates import Role

_DIFFERENCES_NAMED: Final = 2


class ConnectionRefused(Exception):
    """The other end may not have this connection; `args[0]` says why, in a single line."""


class Stage(Enum):
    """How far a greeting has come."""

    BEGUN = auto()
    OPEN = auto()
    BEHIND = auto()  # this end dialled from an earlier epoch, and waits for the proofs
    AHEAD = auto()  # the other end dialled from an earlier epoch, and closes once it has the proofs


class Greeting:
    """One end's part.  Each method returns the messages to send, and may raise ConnectionRefused."""

    def __init__(self, own: Hello, dialled: ReplicaId | None, proofs_since: Callable[[int], bytes]) -> None:
        """`dialled` is None at a listener.  `proofs_since` leads from an earlier epoch here; empty if unknown."""
        self._own = own
        self._dialled = dialled
        self._proofs_since = proofs_since
        self._remote: Remote | None = None
        self.refusal = ""  # why the connection will not open
        self.stage = Stage.BEGUN

    def on_certificate(self, remote: Remote | None, refusal: str) -> list[FrameMessage]:
        """TLS is done.  `refusal` says why no member vouches for the certificate, or why the port does not take it."""
        if remote is not None and self._dialled is not None and remote.replica != self._dialled:
            refusal = f"at its address answers {remote.subject.uri}, and not the key that the members pinned"
        self._remote = remote
        self.refusal = refusal
        if refusal and self._dialled is not None:
            return []
        if refusal and not self._own.epoch:
            raise ConnectionRefused(refusal)
        return [self._own]

    def on_hello(self, hello: Hello) -> list[FrameMessage]:
        own = self._own
        is_listener = self._dialled is None
        if hello.cluster == own.cluster and hello.epoch > own.epoch and not is_listener:
            self.stage = Stage.BEHIND
            return [own] if self.refusal else []
        if (hello.cluster, hello.epoch) != (own.cluster, own.epoch):
            self.refusal = self.refusal or (
                f"the peer is in epoch {hello.epoch} of cluster {hello.cluster}, this end in epoch {own.epoch} of "
                f"{own.cluster}"
            )
        is_ahead = is_listener and hello.cluster == own.cluster and hello.epoch < own.epoch
        if is_ahead and (proofs := self._proofs_since(hello.epoch)):
            self.stage = Stage.AHEAD
            return [EpochProofs(proofs)]
        if self.refusal or self._remote is None:
            raise ConnectionRefused(self.refusal)
        subject = self._remote.subject
        if (hello.role, hello.name) != (subject.role, subject.name):
            raise ConnectionRefused(
                f"its certificate is of {subject.role} {subject.name}, its HELLO of {hello.role} {hello.name}"
            )
        if differences := differences_between(own.first_values, hello.first_values, "here", "there"):
            raise ConnectionRefused(f"the copies of cluster.toml differ: {differences}; use the founders' file")
        self.stage = Stage.OPEN
        return []


def differences_between(own: FirstValues, other: FirstValues, own_place: str, other_place: str) -> str:
    """The first few keys whose values differ, in words; empty if none does."""
    ours = dict(own)
    theirs = dict(other)
    keys = sorted([key for key in ours.keys() | theirs.keys() if ours.get(key) != theirs.get(key)])
    named = [
        f"{key} is {ours.get(key, 'not set')} {own_place} and {theirs.get(key, 'not set')} {other_place}"
        for key in keys[:_DIFFERENCES_NAMED]
    ]
    return ", ".join(named) + f", and {len(keys) - len(named)} more" * (len(keys) > len(named))


def peer_refusal(own: ReplicaId, remote: Remote) -> str:
    """Why the replicas' port of replica `own` does not take the certificate; empty if it does."""
    subject = remote.subject
    if subject.role is not Role.REPLICA:
        return f"{subject.role} {subject.name} is not a replica: this is the replicas' port"
    return f"the members pinned the key of {subject.uri} for no other replica" if remote.replica in (None, own) else ""


def client_refusal(remote: Remote) -> str:
    """Why the clients' port does not take the certificate; empty if it does."""
    subject = remote.subject
    is_client = subject.role in (Role.CLIENT, Role.ADMIN)
    return "" if is_client else f"{subject.role} {subject.name} is no client: this is the clients' port"
