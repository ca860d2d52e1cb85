"""FROZEN: the limits, sizes and times that a result or the state's root depends on.

These values apply to every version of execution so far.  If a later version needs a different value, the constant
becomes a field of `Rules`, and the earlier versions keep the value defined here.
"""

from types import MappingProxyType
from typing import Final

from bft.protocol.rules.bounds import Bounds

_KIB: Final = 1 << 10
_MIB: Final = 1 << 20
_SECOND: Final = 10**9

# --- any service

OPERATION_WORK_MAX: Final = 32 * _MIB  #: The maximum work of one operation or query.  See `ReadStore`.
RESULT_BYTES_MAX: Final = 2 * _MIB
CODE_LENGTH_MAX: Final = 32  # in a refusal, in characters
MESSAGE_LENGTH_MAX: Final = 256  # in a refusal, in characters
QUOTED_KEY_BYTES_MAX: Final = 64  # for a key that a refusal quotes
CALL_DEPTH_MAX: Final = 500  # levels of nested calls in a service
CALL_STEPS_MAX: Final = 1 << 20  # turns of loops and calls of functions, in a confined release
CLOCK_ERROR_NS: Final = 600_000_000  #: How much the agreed clock may overstate the time between two readings.
TIME_NS_MAX: Final = (1 << 63) - 1  # for a timer or an expiry
DUE_WORK_MAX: Final = _MIB  # after this much work in one batch, `on_due` is not called again
TIMER_PAUSES_S: Final = (1, 2, 4, 8, 15, 30, 60)  # after the first, second, ... failure of `on_due` in a row

# --- the store that every service writes to

STORE_BYTES_MAX: Final = 2048 * _MIB  # for a service's data, unless the policy sets another limit
STORE_KEY_BYTES_MAX: Final = 4096
STORE_VALUE_BYTES_MAX: Final = 2 * _MIB
STORE_KEY_OVERHEAD_BYTES: Final = 512  # counted towards the store's size for each key, on top of the key and value

# --- the shape of the state's tree, which decides the root

PAGE_BYTES: Final = 4096
INLINE_VALUE_BYTES_MAX: Final = 512  # a longer value is stored in its own block
NODE_BYTES_MAX: Final = 4000  # with its headers, a node is smaller than a page
LEAF_ENTRY_BYTES: Final = 40  # the size of an entry in a leaf, excluding its key and inline value
CHILD_ENTRY_BYTES: Final = 50  # the size of an entry in an inner node, excluding its key
PART_ENTRIES_MIN: Final = 4  # in each part of a node that is split

# --- when paths through the tree are charged: see `bft.state.path_work`

EVEN_HEIGHT_MAX: Final = 4  # five levels hold a full store of short keys
EVEN_LONG_KEYS_MAX: Final = 256  # the nodes of this many long keys stay in memory
LONG_KEY_BYTES: Final = 512  # longer keys produce nodes that span several pages
PATH_INCLUDED_BYTES: Final = 2 * PAGE_BYTES  # the fixed prices cover a leaf and its parent
# The nodes near the top are few and stay in memory.  Without this limit, one put next to long keys would not be small.
PATH_BYTES_MAX: Final = 64 * _KIB
PAID_NODES_MAX: Final = 256  # fewer than a replica keeps in memory, however long the keys

# --- events

TOPIC_BYTES_MAX: Final = 256
EVENT_DATA_BYTES_MAX: Final = 64 * _KIB
EVENT_TENANT_BYTES_MAX: Final = 256  # for the name of the tenant that an event is charged to
EVENT_OVERHEAD_BYTES: Final = 512  # counted for each event on top of its stored size, as for a key in the store
EVENT_RETENTION_S: Final = 3600  # by default
EVENT_BYTES_PER_TENANT: Final = 256 * _MIB  # by default
EVENT_SLACK_NS: Final = 5 * _SECOND  # events expire in groups, so that an idle cluster does not order a batch for each
PAGE_EVENTS_MAX: Final = 512  # otherwise a malicious answer could use ten times its length in a client's memory
TIMER_EVENTS_FACTOR: Final = 2  # a timer may emit until its tenant holds this many times its limit on events
EVENT_STEP_BYTES: Final = PAGE_EVENTS_MAX * EVENT_OVERHEAD_BYTES  # read for one answer, or removed in one batch

# --- typed services

JSON_DEPTH_MAX: Final = 16  # levels of nested arrays and objects
DIGITS_MAX: Final = 256  # in an integer
LONG_JSON_BYTES: Final = 512  # beyond this length, encoding a value takes longer for its bytes than for the call
DISCOUNTED_ITEMS_MAX: Final = 32  # brackets, braces, commas and quotes in a decoded value: about seven fields
SHORT_NUMBER_END: Final = 10**18  # the digits of a smaller number take no time worth counting
UNPAID_WORK_MAX: Final = 16 * _KIB  # that encoding a value does before it is charged; more than any free value takes
KEY_DIGITS_MAX: Final = 20  # in an integer in a table's key: enough for every number of 64 bits
SCALAR_KEY_WEIGHT: Final = 3  # a date, UUID or decimal in a key costs as much as this many other parts
QUOTED_NAME_LENGTH_MAX: Final = 40  # for a name or a choice that a refusal quotes
DECIMAL_DIGITS_MAX: Final = 38  # with its places, as in most databases
DECIMAL_PLACES_MAX: Final = 18
ARITHMETIC_DIGITS: Final = 80  # the precision of a service's decimals, so the product of two declared values is exact
SEALED_BYTES_MAX: Final = 4096  # for a sealed value as JSON
INDEX_EXPONENT_BIAS: Final = 1 << 31  # added to a number's exponent in an index, so that its bytes sort correctly
PAGE_ROWS_MAX: Final = 1000
PAGE_ROW_BYTES_MAX: Final = _MIB // 4  # for a page with more than one row
SELECTED_PARTS_MAX: Final = 32  # in a key or an index's value, in a built-in query
MIGRATION_WORK_MAX: Final = OPERATION_WORK_MAX // 8  # a slice ends after this much work
MIGRATION_ROWS_MAX: Final = 512
MIGRATION_RETRY_DOUBLINGS_MAX: Final = 6  # a minute; only a state that version 2 left behind can still be waiting
SET_ASIDE_LISTED_MAX: Final = 16  # how many rows that a migration has set aside are listed for each table
TIMERS_PER_BATCH: Final = 100
TIMER_RETRY_NS: Final = _SECOND
TIMER_RETRY_DOUBLINGS_MAX: Final = 10  # 17 minutes

# --- the key-value service

KEY_BYTES_MAX: Final = 4000
VALUE_BYTES_MAX: Final = 1536 * _KIB  # etcd's default limit
SHORT_VALUE_BYTES_MAX: Final = 448  # with the entry's header, such a value is still inline in the tree
RANGE_LIMIT_MAX: Final = 1000
RANGE_BYTES_MAX: Final = _MIB  # for a page; a single entry may exceed the limit
PAGE_WORK_MAX: Final = OPERATION_WORK_MAX // 4
COUNT_WORK_MAX: Final = OPERATION_WORK_MAX // 2  # to count the keys at an old revision
SEARCH_WORK_MAX: Final = _MIB  # for the events of one answer; a single revision may need more
TXN_COMPARES_MAX: Final = 128  # in one transaction, without the nested transactions
TXN_OPERATIONS_MAX: Final = 256  # in each branch: etcd's 128, and for each a read of the previous entry
TXN_NESTED_MAX: Final = 128
TXN_DEPTH_MAX: Final = 64
TXN_RESULT_BYTES_MAX: Final = 1792 * _KIB  # the approximate limit on the results of a transaction's reads
REVISION_EVENTS_MAX: Final = 8192
EVENTS_WITH_PREVIOUS_MAX: Final = 2048  # for a larger revision, the previous entries could be too much work
REVISION_BYTES_MAX: Final = 1792 * _KIB  # for one revision's events; this and ANSWER_BYTES_MAX fit in a result
ANSWER_BYTES_MAX: Final = 224 * _KIB  # for events in one answer; the events of a single revision may exceed the limit
ITEM_OVERHEAD_BYTES: Final = 72  # the maximum overhead of an entry or event in a result
# An operation that may leave keys for later stops at these amounts, so that it is not refused.
SPENT_WORK: Final = OPERATION_WORK_MAX * 3 // 4
SPENT_EVENT_BYTES: Final = REVISION_BYTES_MAX * 7 // 8
SPENT_EVENTS: Final = REVISION_EVENTS_MAX * 7 // 8
REVISION_MAX: Final = (1 << 47) - 1
WRITE_NUMBER_BITS: Final = 16  # in a position, which is a revision and the number of a write in that revision
IMPORTED_REVISION_MAX: Final = 10**13  # a restored cluster continues from a higher revision
IMPORTED_HOLDER_LENGTH_MAX: Final = 64
ALARMS_MAX: Final = 16

# --- leases and keys with a ttl

TTL_NS_MAX: Final = 9 * 10**18  # 285 years
LEASE_MAX: Final = (1 << 63) - 1  # a lease id is a non-zero signed 64-bit integer
LEASES_PER_TENANT: Final = 20_000  # by default; 25 MB
EXPIRED_PER_BATCH: Final = 256  # keys and leases; a lease whose removal has begun may add as many keys again
EXPIRING_TENANTS_PER_BATCH: Final = 16
EXPIRY_WORK_MAX: Final = OPERATION_WORK_MAX // 4  # in a batch

# --- the history of the key-value service

HISTORY_BYTES: Final = 1024 * _MIB  # by default
HISTORY_OVERSHOOT_BYTES_MAX: Final = 256 * _MIB  # beyond the limit of the history
HISTORY_ACCOUNTS_MAX: Final = 256  # further tenants share one account
HISTORY_FLOORS_MAX: Final = 1024  # beyond this, the lowest floor applies to all keys
HISTORY_SEGMENT_BYTES: Final = 256 * _KIB
HISTORY_SEGMENTS_MIN: Final = 16  # in a history at its limit, because a segment is removed as a whole
HISTORY_PART_BYTES: Final = 96  # the disk overhead of a part that is stored in its own record, excluding its events
HISTORY_KEY_BYTES: Final = 512  # the same for a long value, a tombstone, or an account's place in a segment
HISTORY_SLACK_NS: Final = 5 * _SECOND  # history expires in groups, so that an idle cluster orders few batches
HISTORY_REMOVAL_WORK: Final = 512 * _KIB  # after this much work, a batch does not begin to remove another segment
HISTORY_EXCESS_WORK: Final = 12 * _MIB  # the same while the history is too large: the cost of a full batch of writes
COMPACTED_GRACE_NS: Final = 10 * _SECOND  # for running watches to read compacted history
PART_EVENTS_MAX: Final = 64  # a record gets no further part once it has this many events
INDEXED_BYTES: Final = 128  # per key; the index cannot distinguish longer keys with the same beginning
INDEX_PIECE_KEYS: Final = 256

# --- sessions

MESSAGE_FOOTPRINT_BYTES: Final = 1024  # per request, batch or outcome: the fixed fields, the digest, a table's entry
ITEM_FOOTPRINT_BYTES: Final = 64  # for an operation or a result, besides its content
RECORDED_BYTES_MAX: Final = 4 * _MIB  # for results that wait for the checkpoint, which must not stall the clients
RECORDED_OVERHEAD_BYTES: Final = 1024  # writing a record takes as long as writing this many more bytes
CLOSED_POSITION: Final = 0  # recorded as the last use of a closed session; no request has this position

# --- admin commands

COMMAND_BYTES_MAX: Final = 128 * _KIB
REASON_BYTES_MAX: Final = 500
BESIDE_BYTES_MAX: Final = 4 * _KIB  # for a policy change that accompanies a card: both go into an epoch-change proof
PROPOSALS_PER_MEMBER_MAX: Final = 16  # including closed proposals
PROPOSAL_BYTES_PER_MEMBER_MAX: Final = 2 * COMMAND_BYTES_MAX
PROPOSAL_DAYS_MAX: Final = 30
VALID_NS_MAX: Final = PROPOSAL_DAYS_MAX * 86_400 * _SECOND  # how long a proposal may be open
RELEASE_BYTES_MAX: Final = _MIB  # for all files and their names, so that one request can publish the release
RELEASE_FILES_MAX: Final = 2048
SUCCESSORS_MAX: Final = 4  # approved releases waiting for their replicas; one more replaces the oldest
CODE_DIGITS: Final = 40  # in the digest of a service's code: long enough that nobody can construct a collision
ROLL_CALL_NS_MIN: Final = 30 * _SECOND
ROLL_CALL_TIMEOUTS: Final = 3  # a roll call lasts at least this many request timeouts
READY_AGE_NS_MIN: Final = 300 * _SECOND  # a READY is valid for at least this long
READY_CLOCK_BOUNDS: Final = 4  # ... and outlasts its roll call by this many times `clock_bound_ns`
AUDIT_TRAIL_BYTES_MAX: Final = 4 * _MIB  # for all records, unless `Rules.keeps_audit_trail`
AUDIT_ANSWER_BYTES_MAX: Final = 512 * _KIB  # for the records in one answer; a single record may exceed the limit
REVOCATION_AUDIT_BYTE_NS: Final = _SECOND  # a CA pays off a byte of its audit records in this time: a full list a day
REVOCATION_AUDIT_DEBT_BYTES_MAX: Final = _MIB  # a CA that owes more cannot compact its list

# --- the policy

USER_ROLES_MAX: Final = 64  # the roles that one call may select
POLICY_BYTES_MAX: Final = _MIB
POLICY_KEY_BYTES_MAX: Final = 4096
STORE_LIMIT_MAX: Final = 1 << 40  # bytes
QUOTAS_MAX: Final = 100

# --- the settings that admin commands may change

# Timeouts double while views fail, so even the minimum cannot stall a cluster whose batches take under half a minute.
# The maximum bounds how long a failed primary can prevent the members from changing the timeouts again.
TIMEOUTS: Final = MappingProxyType(
    {"request_timeout_ms": Bounds(500, 60_000), "view_change_timeout_ms": Bounds(500, 60_000)}
)
KEY_VALUE_SETTINGS: Final = MappingProxyType(
    {
        "history_bytes": Bounds(_MIB, 1 << 40),
        "history_seconds": Bounds(0, 3650 * 86_400),
        "leases_per_tenant": Bounds(100, 80_000),  # 100 MB, which fit into a member's default share
    }
)

# --- members and their cards

MEMBERS_MAX: Final = 64
REPLICAS_MAX: Final = 64
AUTHORITIES_MAX: Final = 2  # for a member: the old and the new CA, while the clients get new certificates
CARD_BYTES_MAX: Final = 24 * _KIB  # so that a card fits into an epoch-change proof
HOST_LENGTH_MAX: Final = 253  # as in DNS; also, no address on a card pushes the rest of a proposal off the screen
SCOPE_LENGTH_MAX: Final = 15  # for the network interface in an IPv6 address

# --- offsets after a restore: see `restored_state`

RESTORED_OFFSETS_APART: Final = 10**9  # at least
RESTORED_FROM_NS: Final = 1_577_836_800 * _SECOND  # the beginning of 2020
RESTORED_STEP_NS: Final = 20_000
RESTORED_OFFSET_MAX: Final = 9 * 10**13  # reached in 2077; below 10^14, because Lua's JSON keeps 14 digits
