"""The prefixes that separate a service's keys, the events and the system records in the Merkle tree."""

from typing import Final

APPLICATION_PREFIX: Final = b"a"
EVENT_PREFIX: Final = b"e"
SYSTEM_PREFIX: Final = b"s"


def application_key(key: bytes) -> bytes:
    """Return the tree key under which a service's `key` is stored, as it appears in proofs."""
    return APPLICATION_PREFIX + key


def event_key(key: bytes) -> bytes:
    """Return the tree key under which the event log's `key` is stored."""
    return EVENT_PREFIX + key


def system_key(key: bytes) -> bytes:
    """Return the tree key under which the system record `key` is stored."""
    return SYSTEM_PREFIX + key
