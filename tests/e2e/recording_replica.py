"""`python -m tests.e2e.recording_replica DIR` is a replica that first records each frame from a peer.

The record survives `kill -9` of the process, and so holds every statement that ever reached the protocol of a replica,
before and after all crashes.  The connection authenticated the sender of each frame.
"""

import os
import struct
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from bft.common.codec import Limits, MessageType, decode_body
from bft.consensus.evidence import conflict
from bft.protocol.messages import Proposal, Statement
from bft.replica.rounds.accounts import AccountedConnection, Frame
from bft.replica.rounds.gate import Gate
from bft.replica.run import run

FRAMES: Final = "frames"
_HEAD: Final = struct.Struct(">IIB")
_STATEMENTS: Final = frozenset(
    {MessageType.PROPOSAL, MessageType.PREPARE, MessageType.COMMIT, MessageType.CHECKPOINT, MessageType.VIEW_CHANGE}
)


def record_frames(path: Path) -> None:
    """From now on, every gate of the process writes each peer frame to `path` before checking the frame."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    open_frame = Gate.open

    def record_and_open(gate: Gate, connection: AccountedConnection, frame: Frame) -> object:
        if connection.account.replica is not None and frame.type in _STATEMENTS:
            body = bytes(frame.body)
            os.write(descriptor, _HEAD.pack(len(body), connection.account.replica, frame.type) + body)
        return open_frame(gate, connection, frame)

    setattr(Gate, "open", record_and_open)  # noqa: B010 - for the type checker it is another function


def statements(path: Path, limits: Limits) -> Iterator[Statement]:
    """The recorded statements; a partly written frame is left out."""
    data = path.read_bytes() if path.exists() else b""
    offset = 0
    while offset + _HEAD.size <= len(data):
        length, sender, kind = _HEAD.unpack_from(data, offset)
        offset += _HEAD.size
        if offset + length <= len(data):
            message = decode_body(kind, data[offset : offset + length], limits).unverified
            statement = (message.header if isinstance(message, Proposal) else message).message
            if statement.replica == sender:  # other replicas may relay a VIEW-CHANGE
                yield statement
        offset += length


def contradictions(said: Iterable[Statement]) -> list[tuple[Statement, Statement]]:
    """Find pairs of statements that a correct replica would never both make."""
    first: dict[tuple[object, ...], Statement] = {}
    found = []
    for statement in said:
        position = (
            type(statement),
            statement.replica,
            getattr(statement, "view", None),
            getattr(statement, "seq", None),
        )
        known = first.setdefault(position, statement)
        if conflict(known, statement):
            found.append((known, statement))
    return found


if __name__ == "__main__":
    replica_dir = Path(sys.argv[1])
    record_frames(replica_dir / FRAMES)
    sys.exit(run(replica_dir))
