"""The message type numbers, and functions that validate individual values.

The functions cover constraints that a `Shape` cannot express, and the items of a proof file, whose number varies.
"""

from enum import IntEnum, unique
from typing import Any

from bft.errors import InvalidMessage


@unique
class MessageType(IntEnum):
    """The number that identifies a message, used as the frame type and included in a statement's signature.

    A new type must also be listed with its wire version in `bft.common.codec.versions`.
    """

    REQUEST = 1
    PRE_PREPARE = 2  # never a separate frame: travels in PROPOSAL
    PREPARE = 3
    COMMIT = 4
    CHECKPOINT = 5
    VIEW_CHANGE = 6
    NEW_VIEW = 7
    BATCH_RESULT = 8  # never a separate frame: travels in REPLIES
    PROPOSAL = 16
    EVIDENCE = 17
    STATUS = 18
    FETCH_BATCHES = 19
    BATCHES = 20
    FETCH_BODIES = 21
    BODIES = 22
    STABLE_CHECKPOINT = 23
    FETCH_STATE = 24
    STATE_CHUNK = 25
    QUERY_STABLE = 26
    REPLY_STABLE = 27
    COMPLAINT = 28
    VIEW_CHANGE_ACK = 29
    SHORT_NEW_VIEW = 30
    REPLIES = 32
    REFUSAL = 33
    EARLY_REPLY = 34
    HELLO = 48
    QUERY = 49
    QUERY_ANSWER = 50
    WATCH = 51
    PROVE = 52
    PROOF = 53
    INSPECT = 54
    INSPECTION = 55
    EPOCH_PROOFS = 56
    WATCH_ANSWER = 57
    HEARTBEAT = 58
    DEFRAGMENT = 59
    WATCH_PROGRESS = 60
    EXAMINE = 61
    RESUME = 62
    ASK_READY = 63
    JOURNAL_SIGNATURE = 64
    ASK_JOURNAL = 65
    JOURNAL_NOTE = 66
    FETCH_ENTRIES = 67
    ENTRIES = 68
    FETCH_RECORDS = 69
    RECORDS = 70
    ASK_RECEIPT = 71
    ASK_EVENT_RECEIPT = 72
    RECEIPT = 73
    FETCH_HASHES = 74
    HASHES = 75
    ARCHIVED = 76
    BEGIN = 77
    PROBE = 78
    POLL = 79
    ASK_USER_RECEIPT = 80


def natural(value: Any, name: str) -> int:
    """Return `value` if it is an unsigned integer (not a boolean), otherwise raise InvalidMessage.

    There is no need for an upper bound, because MessagePack cannot represent integers of 2**64 or more.
    """
    if type(value) is not int or value < 0:
        raise InvalidMessage(f"{name} must be an unsigned integer")
    return value


def fixed(value: Any, name: str, size: int) -> bytes:
    """Return `value` if it is a bytes object of length `size`, otherwise raise InvalidMessage."""
    if type(value) is not bytes or len(value) != size:
        raise InvalidMessage(f"{name} must be exactly {size} bytes")
    return value


def digest(value: Any, name: str) -> bytes:
    """Return `value` if it has the type and length of a SHA-256 digest, otherwise raise InvalidMessage."""
    return fixed(value, name, 32)


def blob(value: Any, name: str, at_most: int) -> bytes:
    """Return `value` if it is a bytes object no longer than `at_most`, otherwise raise InvalidMessage."""
    if type(value) is not bytes:
        raise InvalidMessage(f"{name} must be bytes, got {type(value).__name__}")
    if len(value) > at_most:
        raise InvalidMessage(f"{name} must be at most {at_most} bytes, got {len(value)}")
    return value


def text(value: Any, name: str, at_most: int) -> str:
    """Return `value` if it is a string of at most `at_most` bytes in UTF-8, otherwise raise InvalidMessage."""
    if type(value) is not str:
        raise InvalidMessage(f"{name} must be a string, got {type(value).__name__}")
    if len(value.encode()) > at_most:
        raise InvalidMessage(f"{name} must be at most {at_most} bytes in UTF-8, got {len(value.encode())}")
    return value
