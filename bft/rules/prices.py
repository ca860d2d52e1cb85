"""FROZEN: the prices of work, for each version of execution.  One unit is at most about 5 ns of CPU time.

A price decides whether an operation is refused with `too_much_work`, where a page or a request ends, and which
requests a full batch leaves out.  So it is as much a part of execution as any result.
"""

from dataclasses import dataclass
from typing import Final

# --- What a request declares: see `bft.scheduling.cost`.  Replicas use these prices before they know under which
# --- version a request will be executed, so they are the same in every version.

REQUEST_COST: Final = 32 << 10  # a signature to verify, and a reply
REQUEST_BYTE_COST: Final = 8  # to receive, hash, forward and record a byte
OPERATION_COST: Final = 4 << 10
CERTIFICATE_COST: Final = 64 << 10
RESULT_BYTE_COST: Final = 4
SMALL: Final = 1 << 19  # the highest cost of a small request: a value of 60 kB, or a bundle of 100 short operations


@dataclass(frozen=True, slots=True, kw_only=True)
class Prices:
    """The work that execution charges for each thing that it does."""

    # --- an operation
    free: int  # the work of each operation that does not count against its request: enough for a plain write
    operation_bytes_per_free_unit: int

    # --- the store
    read: int  # a path through the tree, whose leaf comes from the page cache
    write: int  # the leaf is hashed and goes to the disk
    range: int
    range_key: int  # also for a key that the range skips, because the operation has deleted it
    count: int  # two paths, with the sums along them
    bytes_per_unit: int  # of keys and values
    peeked_block: int  # a large value is read from its block even if the caller looks at none of its bytes
    peeked_block_bytes: int
    emit: int  # to write an event and its tenant's sum, and to remove the event later; each byte adds a unit

    # --- paths through a tree with long keys: see `bft.state.path_work`
    paid_path: int  # to walk a path whose nodes the batch has paid for
    path_node: int  # to walk any other path, for each node
    loaded_node_bytes_per_unit: int
    written_node_bytes_per_unit: int

    # --- the key-value service
    item: int  # an entry or an event in a result, or an entry that is compared
    transaction_part: int
    kept_byte: int  # a value that a put keeps is written again, and costs as much as a value in a request
    event: int  # to decode an event of the history and look at it
    index_entry: int
    tenant_update: int  # the most that it takes to update a tenant's turn and its number of leases

    # --- typed services
    json_item: int  # to create the Python object for a number, a string or a container; each byte adds a unit
    free_json_bytes: int  # a row, a result or an event up to this length is covered by the other prices
    encoding_factor: int  # times the work of decoding: a value is encoded, decoded and encoded again
    check_factor: int  # times the work of decoding, to check the arguments of a call
    free_check: int  # arguments are checked for free if their decoding takes at most this much work

    # --- admin commands
    signature: int
    policy_byte: int
    revocation_byte: int
    card_byte: int  # a card may have a key to check every 50 bytes
    session: int  # to look for a session's certificate in the lists of revoked certificates


VERSION_1: Final = Prices(
    free=5120,
    operation_bytes_per_free_unit=2,
    read=1024,
    write=2048,
    range=1024,
    range_key=512,
    count=8192,
    bytes_per_unit=2,
    peeked_block=1024,
    peeked_block_bytes=8192,
    emit=8192,
    paid_path=384,
    path_node=512,
    loaded_node_bytes_per_unit=8,
    written_node_bytes_per_unit=2,
    item=256,
    transaction_part=1024,
    kept_byte=8,
    event=256,
    index_entry=16,
    tenant_update=12 << 10,
    json_item=64,
    free_json_bytes=256,
    encoding_factor=2,
    check_factor=8,
    free_check=2048,
    signature=32 << 10,
    policy_byte=64,
    revocation_byte=192,
    card_byte=512,
    session=64,
)
