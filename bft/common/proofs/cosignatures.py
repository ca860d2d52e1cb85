"""Signatures on a journal checkpoint by parties other than replicas: archives and witnesses (C2SP `tlog-cosignature`).

Standard tools trust a single signature, but a single replica may lie. An archive therefore signs each checkpoint with
its own key after verifying the signatures of f + 1 replicas, and the witnesses trust that key.
"""

import re
from base64 import b64decode, b64encode
from binascii import Error as NoBase64
from typing import Final, NamedTuple, Self

from bft.journal.notes import ED25519, KEY_ID_BYTES, key_id, verifier_key
from bft_crypto.keys import SIGNATURE_SIZE, InvalidKey, PublicKey
from bft_crypto.verifier import verify

_COSIGNING: Final = b"\x04"  # the key type for cosignatures
_KEY: Final = re.compile(r"([!-*,-~]{1,255})\+([0-9a-f]{8})\+([A-Za-z0-9+/]{44})")
_TIME_BYTES: Final = 8


class NoteKey(NamedTuple):
    """A C2SP `signed-note` verifier key, belonging to either an archive or a witness."""

    name: str
    key: bytes
    is_witness: bool = False

    @classmethod
    def parse(cls, text: str, *, is_witness: bool) -> Self:
        """Parse a key in the form `NAME+ID+KEY`. Raises ValueError."""
        found = _KEY.fullmatch(text)
        if found is not None:
            parsed = cls(found[1], b64decode(found[3])[1:], is_witness)
            if str(parsed) == text:
                try:
                    PublicKey(parsed.key)
                except InvalidKey as error:
                    raise ValueError(f"the key of {parsed.name} is unusable: {error}") from error
                return parsed
        kind = "for cosignatures (type 4)" if is_witness else "(type 1)"
        raise ValueError(f"expected an Ed25519 key {kind} in the form NAME+ID+KEY")

    def __str__(self) -> str:
        return verifier_key(self.name, self.key, self._type)

    @property
    def _type(self) -> bytes:
        return _COSIGNING if self.is_witness else ED25519

    def line(self, signature: bytes) -> bytes:
        """Format a signature made with this key as a line of a note."""
        return f"— {self.name} {b64encode(key_id(self.name, self.key, self._type) + signature).decode()}\n".encode()

    def signed_line(self, text: bytes, lines: bytes) -> bytes:
        """Return the first of the untrusted `lines` that is this key's signature on `text`, or b"" if there is none."""
        for line in lines.splitlines(keepends=True):
            try:
                signature = b64decode(line.rpartition(b" ")[2])[KEY_ID_BYTES:]
            except NoBase64:
                continue
            if line == self.line(signature) and self._verifies(text, signature):
                return line
        return b""

    def _verifies(self, text: bytes, signature: bytes) -> bool:
        if self.is_witness:
            text = b"cosignature/v1\ntime %d\n%s" % (int.from_bytes(signature[:_TIME_BYTES]), text)
            signature = signature[_TIME_BYTES:]
        return len(signature) == SIGNATURE_SIZE and verify(self.key, text, signature)


def split_note(note: bytes) -> tuple[bytes, bytes]:
    """Split an untrusted note into its signed text and its signature lines."""
    text, _, lines = note.partition(b"\n\n")
    return text + b"\n", lines
