"""The table of system records: everything the framework keeps in the replicated state besides the service's keys.

Every system record needs a row in this table, which forces a decision on whether it survives a restore.
"""

from enum import Enum, unique
from struct import Struct
from typing import Final

from bft.state.tree_keys import system_key

SEQ: Final = Struct(">Q")  # the record `NEXT_EPOCH` begins with the last sequence number of the epoch
_KEPT: Final = True  # a cluster that is restored from a backup inherits the record
_DROPPED: Final = False


@unique
class SystemRecord(Enum):
    """A kind of system record.  A prefix that ends in "/" stands for many records with different suffixes."""

    # --- execution
    POSITION = b"execution/position", _KEPT  # the number of executed operations, and the versions in force
    SPACE_AT_REFUSAL = b"execution/full", _KEPT  # see `Context.is_full`
    LOST_OFFSETS = b"execution/restored", _KEPT  # see `Context.lost_offsets`
    LONG_KEYS = b"execution/long-keys", _KEPT  # see `Store.long_keys`
    TIMER_PAUSE = b"execution/timer-pause", _DROPPED  # after `StateMachine.on_due` has failed
    WALL_CLOCK = b"clock", _KEPT
    LATEST_WALL_CLOCK = b"latest-clock", _DROPPED  # if an earlier batch had a later time; a restore undoes a wrong step
    AGREED_CLOCK = b"agreed-clock", _KEPT
    SESSION = b"session/", _DROPPED  # a session's id is a position in the old cluster's history
    CACHED_OUTCOME = b"outcome/", _DROPPED  # for a session's request
    EVICTED_SESSIONS = b"evicted/", _DROPPED
    CONVICTION = b"evidence/", _DROPPED  # the new cluster has other replicas

    # --- the journal
    JOURNAL_EDGE = b"journal/edge", _DROPPED  # the new cluster begins a new journal
    JOURNAL_FOLLOWS = b"journal/follows", _DROPPED  # in a restored cluster: the end of the old journal
    JOURNAL_SECRET = b"journal/secret", _KEPT  # from which the salts of events are derived

    # --- governance
    POLICY = b"policy", _KEPT
    SETTINGS = b"settings", _KEPT  # the values that admin commands have changed
    PENDING_COMMAND = b"proposal/", _DROPPED  # an approval is signed for one cluster
    PENDING_REVOCATIONS = b"proposal-revocations/", _DROPPED  # the list of the CA that a proposal admits
    APPROVED_CODE = b"approved-code", _KEPT  # the digest of the release in force
    RELEASES = b"releases", _DROPPED  # its approved successors, and what this cluster's journal contains
    AUDIT_TRAIL = b"audit/", _KEPT
    REVOCATIONS = b"revocations/", _KEPT  # a member may keep its CA
    RETIRED_KEY = b"retired-key/", _KEPT  # a key that was in use before a restore but is not part of the new cluster
    NEXT_EPOCH = b"next-epoch", _DROPPED  # the new cluster begins with epoch 0

    def __init__(self, prefix: bytes, survives_restore: bool) -> None:  # noqa: FBT001 (a column of the table)
        self.prefix: Final = prefix
        self.survives_restore: Final = survives_restore

    def tree_key(self, suffix: bytes = b"") -> bytes:
        """Return the record's key in the Merkle tree, as it appears in proofs and snapshots."""
        return system_key(self.prefix + suffix)

    @classmethod
    def of(cls, tree_key: bytes) -> SystemRecord:
        """Return the kind of record stored under a tree key.  Raises ValueError if the key matches no known kind."""
        for kind in cls:
            if tree_key == kind.tree_key() or (kind.prefix.endswith(b"/") and tree_key.startswith(kind.tree_key())):
                return kind
        raise ValueError(f"unknown system record with the key {tree_key[:64].hex()}")
