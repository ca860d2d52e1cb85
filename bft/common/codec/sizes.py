"""Sizes on the wire that are the same in every cluster.  They are in bytes unless they count items.

They are part of the wire format: an older release refuses a message that exceeds its own copy of these numbers.
"""

from typing import Final

INTEGER: Final = 9  # the longest unsigned integer
HEAD: Final = 5  # the longest head of an array or of bytes
DIGEST: Final = 2 + 32
SIGNATURE: Final = 2 + 64
VERSION_AND_TYPE: Final = 2  # these two bytes are included in a frame's length
NODE_NAME_BYTES: Final = 40  # the name of a node in the state's tree

REPLY: Final = 16 << 20  # a service's results have no separate limit
PATH_BYTES_MAX: Final = 64 * 32  # the longest inclusion proof
CONSISTENCY_PROOF: Final = PATH_BYTES_MAX + 32
PROVE_KEY: Final = 4096  # the longest key of a store
EPOCH_PROOFS: Final = 1 << 20
QUERY_OPERATIONS: Final = 256
PROPOSAL_RECORD: Final = 64 << 10  # as in an epoch-change proof
STATE_PIECE: Final = 256 << 10  # the piece of the initial state in one BEGIN
VERSIONS: Final = 24  # as text
QUERY_BYTES: Final = 64 << 10  # all operations of a QUERY together, which a replica keeps while the QUERY waits
WATCH_OPERATION: Final = 8192  # a replica keeps the operation while the watch waits
WATCHES: Final = 16_384  # per connection; a tenant's account cannot hold more
