"""Computes the initial state of a restored cluster from the old cluster's last state and three small inputs.

A restore computes this state, and a replay across the restore recomputes it.
"""

import sys
from collections.abc import Iterable, Sequence
from itertools import zip_longest
from typing import NamedTuple

from bft.common.config import ClusterConfig
from bft.common.proofs.epochs import Epochs
from bft.common.proofs.member_keys import CertifiedMemberKeys
from bft.errors import EnvironmentFailure, Outdated
from bft.execution.position import position_in, restored_state
from bft.governance.audit_trail import AuditTrail, Restore
from bft.governance.pending_commands import CommandKind
from bft.governance.revocations import Revocations
from bft.protocol.messagepack import pack_strict, unpack
from bft.protocol.messages import Seq
from bft.protocol.rules.versions import nearest_rules
from bft.state.keyspace import KeySpace
from bft.state.snapshot import Snapshot
from bft.state.store import SystemRecords
from bft.state.system_records import SystemRecord
from bft.state.tree_keys import system_key
from bft.state.working_tree import WorkingTree


class OldState(NamedTuple):
    """The state of the old cluster after batch `seq`."""

    snapshot: Snapshot
    seq: Seq
    epochs: Epochs

    @property
    def config(self) -> ClusterConfig:
        return self.epochs.config_at(self.seq)

    @property
    def time_ns(self) -> int:
        """The time at which the primary proposed that batch, in nanoseconds since 1970."""
        return int.from_bytes(self.snapshot.get(SystemRecord.WALL_CLOCK.tree_key()) or b"")

    @property
    def retired_keys(self) -> frozenset[bytes]:
        """The keys that the cluster had retired by then, including those retired before an earlier restore."""
        return self.config.retired_keys | {key for key, _ in records_in(self.snapshot, SystemRecord.RETIRED_KEY)}


class Inputs(NamedTuple):
    """The inputs that the founders of the new cluster add to the old state."""

    now_ns: int
    founders: ClusterConfig | None = None  # only its members are used; None means that all their keys are new
    lists: Sequence[tuple[str, bytes]] = ()  # pairs of a member and a revocation list, in the order they are applied
    fingerprint: str = ""  # that of the old cluster.toml, if an earlier restore has already recorded one


def first_state(old: OldState, inputs: Inputs) -> Snapshot:
    """Compute the new cluster's initial state, retiring every old key that the founders do not keep.

    Raises BftError.
    """

    def amend(records: SystemRecords) -> None:
        kept = frozenset[bytes]()
        if inputs.founders is not None:
            kept = _member_keys(inputs.founders)
            _revoke(records, inputs.founders, inputs.lists)
        for key in sorted((old.retired_keys | old.config.keys) - kept):
            records.put(SystemRecord.RETIRED_KEY, b"\1", key)
        fingerprint = inputs.fingerprint or old.epochs.configs[0].fingerprint
        source = Restore(old.config.cluster, fingerprint, old.seq, old.time_ns)
        change = pack_strict(list(source))
        rules = nearest_rules(versions.bft)
        AuditTrail(records).add(CommandKind.RESTORE, change, by="the founders", time_ns=inputs.now_ns, rules=rules)

    try:
        _, versions = position_in(old.snapshot)
        versions.require_not_retired(
            "nothing was restored: the backup", "restore the backup with it, and run `bft cluster upgrade DIR`"
        )
        return restored_state(old.snapshot, now_ns=inputs.now_ns, amend=amend)
    except ValueError as error:
        raise Outdated(f"{error}; restore the backup with the version of bft that created it") from error
    except OverflowError as error:
        raise EnvironmentFailure(f"cannot restore the backup: {error}") from error


def _member_keys(config: ClusterConfig) -> frozenset[bytes]:
    """Return the members' administrator and CA keys.  Replica keys never survive a restore."""
    return frozenset([*[each.administrator for each in config.members], *[ca.public_raw for ca in config.authorities]])


def revocations_after(state: Snapshot, founders: ClusterConfig, lists: Iterable[tuple[str, bytes]]) -> Revocations:
    """Compute the revocations that a restored cluster would start with, using a temporary copy of the state."""
    keys = KeySpace(system_key(b""), WorkingTree(state.blocks, state), work_max=sys.maxsize)
    return _revoke(SystemRecords(keys), founders, lists)


def _revoke(records: SystemRecords, founders: ClusterConfig, lists: Iterable[tuple[str, bytes]]) -> Revocations:
    revocations = Revocations(CertifiedMemberKeys(founders), records)
    revocations.load()
    revocations.inherit_all(lists)
    return revocations


def lists_in(state: Snapshot) -> list[tuple[str, bytes]]:
    """Return the revocation lists in a state, each paired with its member.  Raises ValueError."""
    lists = []
    for _, record in records_in(state, SystemRecord.REVOCATIONS):
        match unpack(record):
            case [str(member), bytes(encoded), *_]:
                lists.append((member, encoded))
    return lists


def inputs_in(genesis: Snapshot, founders: ClusterConfig) -> tuple[Inputs, Restore]:
    """Return the inputs that an initial state claims to have used, and its claimed origin.  Raises ValueError."""
    _, record = max(records_in(genesis, SystemRecord.AUDIT_TRAIL), default=(b"", b""))
    match unpack(record):
        case [_, _, int(now_ns), _, _, CommandKind.RESTORE, bytes(change)] if now_ns >= 0:
            match unpack(change):
                case [str(cluster), str(fingerprint), int(seq), int(time_ns)] if seq >= 0:
                    inputs = Inputs(now_ns, founders, lists_in(genesis), fingerprint)
                    return inputs, Restore(cluster, fingerprint, seq, time_ns)
    raise ValueError("its audit trail does not end with a restore")


def first_difference(one: Snapshot, other: Snapshot) -> bytes | None:
    """Return the first key at which two states differ, regardless of the shapes of their trees.

    Returns b"" if only their usage differs, and None if they are equal.
    """
    for mine, theirs in zip_longest(one.items(), other.items()):
        if mine != theirs:
            return bytes(min([item[0] for item in (mine, theirs) if item is not None]))
    return None if one.usage() == other.usage() else b""


def records_in(state: Snapshot, kind: SystemRecord) -> list[tuple[bytes, bytes]]:
    """Return the suffix and value of each system record of a kind that has multiple records."""
    prefix = kind.tree_key()
    return [(key.removeprefix(prefix), value) for key, value in state.items(prefix, prefix[:-1] + b"0")]
