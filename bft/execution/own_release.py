"""What a replica knows about the release that it runs.  Nothing here is part of the replicated state."""

from typing import NamedTuple

import msgspec.json

from bft.protocol.messages import Seq
from bft.values.declarations import Declarations


class OwnRelease(NamedTuple):
    """The release that this replica runs.  The defaults suit the built-in service and states outside a replica."""

    code: str = ""  # the digest of all its files
    source_code: str = ""  # the digest of its Python source only, which identifies it in version 1 of execution
    objections: tuple[str, ...] = ()  # why version 2 of execution refuses it
    # According to an earlier run of this replica, or to f + 1 peers, the state after this batch approves the release.
    # It may therefore execute the batches up to this one, even if their states do not contain the approval yet.
    approved_at: Seq = 0
    overridden_since: Seq | None = None  # the operator allows it to execute later batches, whether approved or not


def encode_declarations(declarations: Declarations) -> bytes:
    """Encode declarations as JSON.  A `ReleaseCommand` contains this JSON in compressed form, and its digest."""
    return msgspec.json.encode(declarations)
