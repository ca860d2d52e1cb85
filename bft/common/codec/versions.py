"""The versions of the wire protocol, and how the two ends of a connection negotiate one.

Once released, the format of a message never changes.  A new format gets a new `MessageType`, and every frame carries
the wire version that introduced its type.  A frame therefore has the same bytes on every connection that may carry it.

The dialling side offers its versions through TLS ALPN, and the listener selects the newest one that it also supports.
The handshake authenticates both the offer and the selection, so a man in the middle who modifies either one breaks the
connection.  Each connection negotiates separately and is never retried with a lower offer, so a faulty peer can
downgrade only its own connections.  An end that offers or selects nothing is refused.
"""

from typing import Final

from bft.common.codec.wire import MessageType

FIRST_WIRE_VERSION: Final = 10  # in the header of each type that `_LATER_TYPES` does not list
WIRE_VERSIONS: Final = (14,)  # those that are negotiated, newest first; 14 was released with 0.5.0
UPGRADE_ADVICE: Final = "upgrade the end that runs the older bft, one minor release at a time"

# The wire version that introduced each later type.  Receivers check it in every frame, so it never changes.
_LATER_TYPES: Final[dict[int, int]] = {
    MessageType.COMPLAINT: 11,
    MessageType.VIEW_CHANGE_ACK: 11,
    MessageType.SHORT_NEW_VIEW: 11,
    MessageType.FETCH_HASHES: 11,
    MessageType.HASHES: 11,
    MessageType.ARCHIVED: 11,
    MessageType.BEGIN: 11,
    MessageType.PROBE: 12,
    MessageType.POLL: 12,
    MessageType.ASK_USER_RECEIPT: 13,
}
INTRODUCED_IN: Final[dict[int, int]] = dict.fromkeys(MessageType, FIRST_WIRE_VERSION) | _LATER_TYPES


def alpn_protocols() -> list[str]:
    """Return the ALPN protocol names to offer or select from, in order of preference."""
    return [f"bft/{version}" for version in WIRE_VERSIONS]


def agreed_version(selected: str | None) -> int | None:
    """Return the wire version for the name that ALPN selected, or None if this release does not support it."""
    versions: dict[str | None, int] = dict(zip(alpn_protocols(), WIRE_VERSIONS, strict=True))
    return versions.get(selected)
