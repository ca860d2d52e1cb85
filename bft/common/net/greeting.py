"""The exchange of HELLO messages that opens a connection, once both ends have seen each other's TLS certificate.

A HELLO opens a connection, which the listener may then use as the peer's.  For that reason **a dialler greets only
the replica that it dialled**, and TLS binds the HELLO to that replica.  For example, replica 0 dials replica 3, which
is faulty and forwards the bytes to replica 2.  If replica 0 greeted whoever answered, replica 3 could deliver that
HELLO at any time, and thereby compete with the real connection from 0 to 2.

Keys change between epochs, so an end that is in an earlier epoch may neither recognise anybody nor be recognised.  Such
a dialler waits for the listener's HELLO, and answers only if that HELLO is from a later epoch.  Because the epochs
differ, the answer does not open the connection.  Instead, the listener replies with the epoch-change proofs.
"""

from collections.abc import Callable
from enum import Enum, auto
from typing import Final

from bft.common.codec import EpochProofs, FrameMessage, Hello
from bft.common.net.remote import Remote
from bft.protocol.messages import FirstValues, ReplicaId
from bft_crypto.certificates import Role

_DIFFERENCES_NAMED: Final = 2


class ConnectionRefused(Exception):
    """Raised when the other end is not allowed to open this connection.  `args[0]` is the reason, in one line."""


class Stage(Enum):
    """The stages of a greeting."""

    BEGUN = auto()
    OPEN = auto()
    BEHIND = auto()  # this end dialled from an earlier epoch, and waits for the proofs
    AHEAD = auto()  # the other end dialled from an earlier epoch, and closes once it has the proofs


class Greeting:
    """One end's side of the greeting.  Each method returns the messages to send, and may raise ConnectionRefused."""

    def __init__(self, own: Hello, dialled: ReplicaId | None, proofs_since: Callable[[int], bytes]) -> None:
        """`dialled` is the replica that this end dialled, or None if this end is the listener.

        `proofs_since` returns the proofs that lead from an earlier epoch to this one, or b"" if they are unknown.
        """
        self._own = own
        self._dialled = dialled
        self._proofs_since = proofs_since
        self._remote: Remote | None = None
        self.refusal = ""  # why the connection will not open
        self.stage = Stage.BEGUN

    def on_certificate(self, remote: Remote | None, refusal: str) -> list[FrameMessage]:
        """Handle the end of the TLS handshake.

        If `refusal` is not empty, it explains why no member vouches for the certificate, or why this port does not
        accept it.
        """
        if remote is not None and self._dialled is not None and remote.replica != self._dialled:
            refusal = f"{remote.subject.uri} answered, but its key is not the one pinned for replica {self._dialled}"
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
                f"the peer is in epoch {hello.epoch} of cluster {hello.cluster}, but this end is in epoch {own.epoch} "
                f"of cluster {own.cluster}"
            )
        is_ahead = is_listener and hello.cluster == own.cluster and hello.epoch < own.epoch
        if is_ahead:
            proofs = self._proofs_since(hello.epoch)
            if proofs:
                self.stage = Stage.AHEAD
                return [EpochProofs(proofs)]
        if self.refusal or self._remote is None:
            raise ConnectionRefused(self.refusal)
        subject = self._remote.subject
        if (hello.role, hello.name) != (subject.role, subject.name):
            raise ConnectionRefused(
                f"its certificate belongs to {subject.role} {subject.name}, but its HELLO claims to be from "
                f"{hello.role} {hello.name}"
            )
        if differences := differences_between(own.first_values, hello.first_values, "here", "there"):
            raise ConnectionRefused(f"the copies of cluster.toml differ: {differences}; use the founders' file")
        self.stage = Stage.OPEN
        return []


def differences_between(own: FirstValues, other: FirstValues, own_place: str, other_place: str) -> str:
    """Describe the first few settings that differ between two copies of cluster.toml.  Returns "" if none do."""
    ours = dict(own)
    theirs = dict(other)
    keys = sorted([key for key in ours.keys() | theirs.keys() if ours.get(key) != theirs.get(key)])
    named = [
        f"{key} is {ours.get(key, 'not set')} {own_place} and {theirs.get(key, 'not set')} {other_place}"
        for key in keys[:_DIFFERENCES_NAMED]
    ]
    if len(keys) > len(named):
        named.append(f"and {len(keys) - len(named)} more")
    return ", ".join(named)


def peer_refusal(own: ReplicaId, remote: Remote) -> str:
    """Return the reason why the peer port of replica `own` rejects a certificate, or "" if it is accepted."""
    subject = remote.subject
    if subject.role is not Role.REPLICA:
        return f"{subject.role} {subject.name} is not a replica, but connected to the peer port"
    if remote.replica in (None, own):
        return f"the key of {subject.uri} is not pinned for any other replica in the cluster"
    return ""


def client_refusal(remote: Remote) -> str:
    """Return the reason why the client port rejects a certificate, or "" if it is accepted."""
    subject = remote.subject
    if subject.role in (Role.CLIENT, Role.ADMIN):
        return ""
    return f"{subject.role} {subject.name} is not a client, but connected to the client port"
