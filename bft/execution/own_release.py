"""What a replica knows about the release that it runs.  Nothing here is part of the replicated state."""

from typing import NamedTuple

import msgspec.json

from bft.protocol.messages import Seq
from bft.service.declarations import Declarations


class OwnRelease(NamedTuple):
    """The default is for the built-in service, and for a state outside a replica."""

    code: str = ""  # the digest of all its files
    source_code: str = ""  # of its Python source alone, by which version 1 of execution names it
    objections: tuple[str, ...] = ()  # why version 2 of execution refuses it
    # The state after this batch approves it, by the word of an earlier process of this replica, or of f + 1 peers.
    # So it may execute the batches up to there, although their states may not know the approval yet.
    approved_at: Seq = 0
    overridden_since: Seq | None = None  # the operator has it execute the batches after this one, approved or not


def encode_declarations(declarations: Declarations) -> bytes:
    """Return the JSON that a `ReleaseCommand` contains, compressed, and names by its digest."""
    return msgspec.json.encode(declarations)
