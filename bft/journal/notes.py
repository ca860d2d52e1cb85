"""Journal checkpoints: the tree's size and root as a signed note (C2SP `tlog-checkpoint` and `signed-note`).

Every replica signs the same three lines under the journal's own name, because some verifiers accept neither additional
lines nor other names.  A note never contains a NUL byte, whereas everything else that a replica's key signs does, so
the two cannot be confused.
"""

import re
from base64 import b64decode, b64encode
from collections.abc import Iterable
from hashlib import sha256
from typing import Final, NamedTuple

from bft.journal.sizes import NOTE_BYTES_MAX
from bft.protocol.messages import Digest

ED25519: Final = b"\x01"  # the type of a key that signs notes
KEY_ID_BYTES: Final = 4
_TEXT: Final = re.compile(rb"([!-~]+)\n(0|[1-9][0-9]{0,18})\n([A-Za-z0-9+/]{42}[AEIMQUYcgkosw048]=)\n")
_LINE: Final = re.compile("— ([^ \n]+) ((?:[A-Za-z0-9+/]{4})+(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?)\n".encode())


def origin_of(cluster: str) -> str:
    """Return the name under which a cluster's journal is signed."""
    return f"bft/{cluster}"


def key_id(origin: str, key: bytes, key_type: bytes = ED25519) -> bytes:
    """Return the four bytes that identify a key in a signature line."""
    return sha256(origin.encode() + b"\n" + key_type + key).digest()[:KEY_ID_BYTES]


def verifier_key(origin: str, key: bytes, key_type: bytes = ED25519) -> str:
    """Format a key in the way that other verifiers of signed notes expect."""
    return f"{origin}+{key_id(origin, key, key_type).hex()}+{b64encode(key_type + key).decode()}"


class JournalCheckpoint(NamedTuple):
    """A claim that the first `size` batches of a journal have the given root."""

    origin: str
    size: int
    root: Digest

    @property
    def text(self) -> bytes:
        """The bytes that are signed."""
        return f"{self.origin}\n{self.size}\n{b64encode(self.root).decode()}\n".encode()

    def note(self, signatures: Iterable[tuple[bytes, bytes]]) -> bytes:
        """Return the signed note, with one signature line for each pair of key and signature."""
        lines = [f"— {self.origin} {b64encode(key_id(self.origin, key) + s).decode()}\n" for key, s in signatures]
        return self.text + b"\n" + "".join(lines).encode()


def read_note(note: bytes) -> tuple[JournalCheckpoint, list[tuple[bytes, bytes]]]:
    """Parse a signed note from untrusted bytes, without verifying any signature.

    Returns the checkpoint, and the key id and signature of each line under the journal's name.  Lines under other
    names, such as a witness's, are skipped.  Raises ValueError if the note is malformed.
    """
    text, _, lines = note.partition(b"\n\n")
    claim = _TEXT.fullmatch(text + b"\n") if len(note) <= NOTE_BYTES_MAX else None
    found = [_LINE.fullmatch(line) for line in lines.splitlines(keepends=True)] if claim else []
    if claim is None or not found or None in found:
        raise ValueError("not a signed note: expected the journal's name, size and root, followed by signatures")
    signed = [b64decode(line[2]) for line in found if line and line[1] == claim[1]]
    checkpoint = JournalCheckpoint(claim[1].decode(), int(claim[2]), b64decode(claim[3]))
    return checkpoint, [(each[:KEY_ID_BYTES], each[KEY_ID_BYTES:]) for each in signed]
