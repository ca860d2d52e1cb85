"""FROZEN: the prices of work, for each version of execution.

An operation is charged *work*, up to `OPERATION_WORK_MAX`, which takes about 80 ms.  Its request has a *cost*, by which
replicas schedule it, in units of about 5 ns.  Equal work takes about equal time.

Prices determine whether an operation is refused with `too_much_work`, where a page or a request ends, and which
requests a full batch skips.  They are therefore as much a part of execution as any result.
"""

from collections.abc import Iterable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

# --- What a request declares: see `bft.protocol.cost`.  Replicas use these prices before they know under
# --- which version a request will be executed, so they are the same in every version.

REQUEST_COST: Final = 32 << 10  # a signature to verify, and a reply
REQUEST_BYTE_COST: Final = 8  # to receive, hash, forward and record a byte
OPERATION_COST: Final = 4 << 10
CERTIFICATE_COST: Final = 64 << 10
RESULT_BYTE_COST: Final = 4
SMALL: Final = 1 << 19  # the highest cost of a small request: a value of 60 kB, or a bundle of 100 short operations


class Prices(Struct, frozen=True, kw_only=True):
    """The amount of work that execution charges for each kind of step."""

    # --- an operation
    free: int  # the work of each operation that does not count against its request: enough for a plain write
    operation_bytes_per_free_unit: int
    work_per_cost_unit: int  # the request's cost counts one unit for this much of the further work
    declared_operation: int  # the cost that stands for the free work, and to which the further work adds
    budget_stretch: int  # see `bft.execution.request_budget`
    refusal: int  # to raise, roll back and encode it

    # --- the store
    read: int  # a path through the tree, whose leaf comes from the page cache
    write: int  # the leaf is hashed and goes to the disk
    kept_write: int  # for each changed key of an operation that is not undone, to put it into the tree
    kept_delete: int  # in addition, for each key that such an operation deletes, because nodes shrink and merge
    quota: int  # to count a write or a deletion towards a quota, for each quota that covers the key
    range: int
    range_key: int  # also for a key that the range skips, because the operation has deleted it
    merged_key: int  # in addition, if the operation has changed any key in the range
    sorted_key: int  # once for each key that the operation has changed, if it reads or counts a range afterwards
    changed_key: int  # for each key in a range that the operation has changed, however few keys the caller reads
    count: int  # two paths, with the sums along them
    bytes_per_unit: int  # applies to keys and values
    peeked_block: int  # a large value is read from its block even if the caller looks at none of its bytes
    peeked_block_bytes: int
    emit: int  # to write an event and its tenant's sum, and to remove the event later; each byte adds a unit

    # --- paths through a tree with long keys: see `bft.state.path_work`
    charges_paths: bool  # otherwise an operation's paths are no part of its work, and only throttle its tenant
    read_long_key_byte: int  # for each byte beyond `LONG_KEY_BYTES` of a key that an operation looks up
    written_long_key_byte: int
    paid_path: int  # to walk a path whose nodes the batch has paid for
    path_node: int  # to walk any other path, for each node
    loaded_node_bytes_per_unit: int
    written_node_bytes_per_unit: int
    deleted_key_byte: int  # so that the owner of long keys pays for deleting them, and other tenants do not

    # --- the key-value service
    operation: int  # to decode an operation, check the rights and encode the result; not for plain puts in a row
    writing_operation: int  # in addition, if the operation can write keys, to log and commit its revision
    put: int  # to check a put and create its entry; not for plain puts in a row
    page: int
    old_page: int  # in addition, for a page of an earlier revision
    old_key: int  # for each key or tombstone that such a page visits
    old_version: int  # for each step back along a key's chain of versions
    counted_event: int  # to count the keys at an earlier revision, for each later event in the range
    batch_note: int  # for each earlier operation of the batch, whenever the history's newest events are read
    item: int  # an entry or an event in a result, or an entry that is compared
    long_value: int  # in addition, to look up an entry's value that is stored under a key of its own
    previous_entry: int  # in addition, for an event that comes with the entry that it replaced
    listing: int  # to begin a page of events, of leases or of a lease's keys
    listed_revision: int  # for each revision in a page of events, besides its events
    listed_item: int  # a lease or a lease's key in a result
    lease_check: int  # to check a client's rights to a lease's keys, besides the ranges that are read
    expiry_entry: int  # to add or remove a key's ttl, or a lease's place in its queue
    detached_key: int  # to detach a key from its lease
    logged_event: int  # to append an event to the history, and to index it later
    transaction: int  # to plan a transaction and build its result, besides its parts
    transaction_part: int
    kept_byte: int  # a value that a put keeps is written again, and costs as much as a value in a request
    history_record: int  # to decode a record of the history, besides its events
    event: int  # to decode an event of the history and look at it
    index_segment: int  # to decode a segment of the history's index, and look for a range of keys in it
    index_entry: int
    tenant_turn: int  # to recompute a tenant's turn after its expiry queue has changed, besides the reads and writes
    tenant_update: int  # the maximum work to update a tenant's turn and its number of leases

    # --- typed services
    call: int  # to find the method and set up the call
    table_key: int  # to encode or decode a row's key, for each part
    indexed_key_discount: int  # for a row that an index leads to, because the price of its read covers that much
    table_range: int
    page_row: int  # to weigh a row, and put it on a page
    unreturned_byte: int  # to weigh the row that turns out to be too much work for its page
    overlong_key_byte: int  # to encode a key or an index value that is too long for the store, and look for it
    selection: int  # to derive a user's rights from the roles that its call selects
    selected_rule: int  # in addition, for each selected role, and each of its permissions
    index_part: int  # to compute and encode a row's value in an index, for each part
    migrated_row: int  # to call a migration, and again to bring a row to a new generation
    timer: int  # to schedule a call
    savepoint: int  # to open and close one, for an inner operation or `Context.atomic`
    json_item: int  # for each bracket, brace, comma and quote that is checked or encoded; each byte adds a unit
    decoded_item: int  # the same for a stored value that is decoded
    decoded_item_discount: int  # for each of its first `DISCOUNTED_ITEMS_MAX` items, which the read's price covers
    json_escape: int  # for each backslash
    free_json_bytes: int  # a row, a result or an event up to this length is covered by the other prices
    decoding: int  # a longer value, besides its items and bytes
    encoding: int
    failed_encoding: int  # to raise the error, which the service may catch, besides the parts that were encoded
    encoding_factor: int  # times the work of a value's items and bytes
    long_json_byte: int  # in addition, to encode each byte beyond `LONG_JSON_BYTES`, at the rate of the slowest text
    scalar: int  # in addition, to encode a date, a UUID or a decimal
    check_factor: int  # times the same work, to check the arguments of a call
    checked_value: int  # in addition, for each bracket, brace and comma of the call
    checked_text: int  # in addition, for each string, if the arguments' type contains a date, a UUID or a decimal

    # --- admin commands
    signature: int
    policy_byte: int
    revocation_byte: int
    release_byte: int  # to decode and hash a published release
    card_byte: int  # a card may have a key to check every 50 bytes
    session: int  # to look for a session's certificate in the lists of revoked certificates

    def cost_of(self, work: int, operations: Iterable[bytes]) -> int:
        """Return the combined cost of these operations, given their total `work`, after deducting their free work."""
        for operation in operations:
            work -= self.free + len(operation) // self.operation_bytes_per_free_unit
        return work // self.work_per_cost_unit if work > 0 else 0


# `make prices` searches for requests that take over twice as long as the manual's reference for the same charge.
VERSION_3: Final = Prices(
    free=9216,
    operation_bytes_per_free_unit=2,
    work_per_cost_unit=2,
    declared_operation=OPERATION_COST,
    budget_stretch=6,
    refusal=12288,
    read=1024,
    write=2048,
    kept_write=3072,
    kept_delete=3072,
    quota=512,
    range=5632,
    range_key=512,
    merged_key=256,
    sorted_key=512,
    changed_key=4,
    count=8192,
    bytes_per_unit=2,
    peeked_block=1024,
    peeked_block_bytes=8192,
    emit=8192,
    charges_paths=True,
    read_long_key_byte=0,
    written_long_key_byte=0,
    paid_path=384,
    path_node=512,
    loaded_node_bytes_per_unit=8,
    written_node_bytes_per_unit=2,
    deleted_key_byte=4,
    operation=11264,
    writing_operation=18432,
    put=1536,
    page=3584,
    old_page=3072,
    old_key=1536,
    old_version=1536,
    counted_event=512,
    batch_note=32,
    item=1536,
    long_value=2048,
    previous_entry=1536,
    listing=5120,
    listed_revision=768,
    listed_item=512,
    lease_check=8192,
    expiry_entry=3072,
    detached_key=5120,
    logged_event=2048,
    transaction=5120,
    transaction_part=3584,
    kept_byte=8,
    history_record=2048,
    event=256,
    index_segment=2560,
    index_entry=16,
    tenant_turn=12288,
    tenant_update=46 << 10,
    call=12288,
    table_key=768,
    indexed_key_discount=0,
    table_range=4096,
    page_row=3584,
    unreturned_byte=8,
    overlong_key_byte=2,
    selection=4096,
    selected_rule=1024,
    index_part=3072,
    migrated_row=3072,
    timer=8192,
    savepoint=3072,
    json_item=64,
    decoded_item=64,
    decoded_item_discount=0,
    json_escape=8,
    free_json_bytes=48,
    decoding=256,
    encoding=768,
    failed_encoding=3072,
    encoding_factor=2,
    long_json_byte=2,
    scalar=3072,
    check_factor=8,
    checked_value=1024,
    checked_text=4096,
    signature=32 << 10,
    policy_byte=64,
    revocation_byte=192,
    release_byte=4,
    card_byte=512,
    session=512,
)
OWN_SERVICE_7: Final = replace(
    VERSION_3,
    read=768,
    range_key=384,
    charges_paths=False,
    read_long_key_byte=1,
    written_long_key_byte=4,
    deleted_key_byte=0,
    table_key=448,
    indexed_key_discount=448,
    page_row=1024,
    index_part=1536,
    savepoint=2048,
    decoded_item=48,
    decoded_item_discount=32,
    decoding=64,
    scalar=1024,
    checked_text=2048,
)
