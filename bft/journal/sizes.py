"""The limits on the journal, and on the parts of it that are sent in messages."""

from typing import Final

from bft.journal.entries import ENTRY_BYTES_MAX
from bft_crypto.digests import DIGEST_SIZE

UNLIMITED_BYTES: Final = 1 << 53  # stands for no configured size; every reader of JSON can represent it
SUFFICIENT_BYTES: Final = 4 << 30  # lasts five minutes at the default throttle, and holds two of the largest segments

NOTE_BYTES_MAX: Final = 1 << 16

RUN_HASHES_MAX: Final = 1024
RUN_BYTES_MAX: Final = 32 + (64 + RUN_HASHES_MAX) * DIGEST_SIZE

CHUNK_BYTES: Final = 256 << 10  # the most bytes of journal records in one answer


def head_bytes_max(interval: int) -> int:
    """Return the maximum size in bytes of the head of a segment with `interval` batches."""
    return 32 + 64 * 32 + interval * (ENTRY_BYTES_MAX + 3)
