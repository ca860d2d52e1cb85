"""The limit that the SDK and the gateway put on a table read.  Replicas cannot enforce it without changing results."""

from typing import Final

from bft.errors import ApplicationError
from bft.protocol.rules.refusals import BAD_ARGUMENT

# Enough for two bounds as long as any stored key, with each byte escaped as six, and a cursor.  With a user and
# roles it still fits into a fast read, so no query is ordered because of its size.
CALL_BYTES_MAX: Final = 58 << 10


def bounded(call: bytes) -> bytes:
    """Return an encoded query for a client to send.  Raises ApplicationError if it is too large."""
    if len(call) > CALL_BYTES_MAX:
        raise ApplicationError(
            BAD_ARGUMENT,
            f"the arguments of a table read must be at most {CALL_BYTES_MAX} bytes, got {len(call)}: use shorter keys, "
            "and the cursor of the previous page",
        )
    return call
