"""The versions of the wire, and how the two ends of a connection agree on one.

A released form of a message never changes.  A later form is a new `MessageType`, and every frame carries the wire
version that introduced its type.  So a frame has the same bytes on every connection that may carry it.

The dialler offers its versions through TLS's ALPN, and the listener selects the newest one that it knows too.  The
handshake authenticates the offer and the selection, so a man in the middle who edits either one breaks the connection.
Each connection agrees separately and nobody redials with a lower offer, so a faulty peer lowers only its own
connections.  Release 0.1 neither offers nor selects anything, which means version 10.
"""

from typing import Final

from bft.codec.wire import MessageType

FIRST_WIRE_VERSION: Final = 10  # of release 0.1
WIRE_VERSIONS: Final = (11, 10)  # that this code speaks, the newest first; 11 is open until 0.2.0
UPGRADE_ADVICE: Final = "upgrade the end that runs the older bft, one minor release at a time"

# Each type that release 0.1 does not have, with its wire version.
_LATER_TYPES: Final[dict[int, int]] = {
    MessageType.COMPLAINT: 11,
    MessageType.VIEW_CHANGE_ACK: 11,
    MessageType.SHORT_NEW_VIEW: 11,
    MessageType.FETCH_HASHES: 11,
    MessageType.HASHES: 11,
    MessageType.ARCHIVED: 11,
    MessageType.BEGIN: 11,
}
INTRODUCED_IN: Final[dict[int, int]] = dict.fromkeys(MessageType, FIRST_WIRE_VERSION) | _LATER_TYPES


def alpn_protocols() -> list[str]:
    """The names that a dialler offers and a listener selects from, in order of preference."""
    return [f"bft/{version}" for version in WIRE_VERSIONS]


def agreed_version(selected: str | None) -> int | None:
    """The wire version of a connection on which ALPN selected this name; None if this release does not speak it."""
    versions = dict(zip(alpn_protocols(), WIRE_VERSIONS, strict=True))
    return versions.get(f"bft/{FIRST_WIRE_VERSION}" if selected is None else selected)
