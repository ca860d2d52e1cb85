"""The numbers of the messages, and checks of single values.

The checks are for what a `Shape` cannot declare, and for the items of a proof's file, whose number is not fixed.
"""

from enum import IntEnum, unique
from typing import Any

from bft.errors import InvalidMessage


@unique
class MessageType(IntEnum):
    """The number of each message: a frame's type and, for a signed statement, the kind bound into the signature.

    A type that release 0.1 does not have also needs its wire version, in `bft.codec.versions`.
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


def natural(value: Any, name: str) -> int:
    """`value`, an unsigned integer; MessagePack has none from 2**64 on.  A boolean is no integer."""
    if type(value) is not int or value < 0:
        raise InvalidMessage(f"{name} is not an unsigned integer")
    return value


def fixed(value: Any, name: str, size: int) -> bytes:
    """`value`, exactly `size` bytes."""
    if type(value) is not bytes or len(value) != size:
        raise InvalidMessage(f"{name} is not {size} bytes")
    return value


def digest(value: Any, name: str) -> bytes:
    """`value`, a SHA-256 digest."""
    return fixed(value, name, 32)


def blob(value: Any, name: str, at_most: int) -> bytes:
    """`value`, bytes of a permitted length."""
    if type(value) is not bytes:
        raise InvalidMessage(f"{name} is not bytes")
    if len(value) > at_most:
        raise InvalidMessage(f"{name} has {len(value)} bytes, more than {at_most}")
    return value


def text(value: Any, name: str, at_most: int) -> str:
    """`value`, text of a permitted length in UTF-8."""
    if type(value) is not str:
        raise InvalidMessage(f"{name} is not text")
    if len(value.encode()) > at_most:
        raise InvalidMessage(f"{name} is longer than {at_most} bytes")
    return value
