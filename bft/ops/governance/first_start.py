"""Implements `bft cluster begin`, which uses the markers in a member's directory to start replicas on blank volumes.

The rules are explained under "The first start" in docs/consensus.md.  Every replica is queried over TLS with its pinned
key, so nobody else can answer with a volume id.
"""

import asyncio
import hashlib
import json
import re
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from pathlib import Path
from typing import Any, Final

from bft.client.admin import AccessDenied, BadResponse, connected, discover, inspect
from bft.client.identity import ClientIdentity
from bft.common.codec import Begin, Limits, MessageType, decode_body
from bft.common.codec.sizes import STATE_PIECE
from bft.common.config import ClusterConfig, ReplicaEntry
from bft.common.config.status import ReportedStatus
from bft.common.escaping import plain
from bft.common.net.resolver import timeout_after_lookup
from bft.common.net.tcp import explain
from bft.common.proofs.changes import MemberChange
from bft.common.proofs.epochs import Epochs
from bft.common.proofs.first_start import FirstStartOrder
from bft.common.quantities import duration_text, size_text
from bft.errors import BftError, ConfigurationError, DataDirectoryError, EnvironmentFailure, InvalidMessage
from bft.ops.directory import local_epochs, replicas_by_key
from bft.ops.founding.certificates import load_administrator, unusable_is_misconfigured
from bft.ops.founding.new_cluster import joining_card
from bft.ops.governance.approvals import administrator_key
from bft.ops.polling import Waiting
from bft.ops.progress import Report, ignore
from bft.ops.running.readiness import NotReady
from bft.ops.status.replica_status import read_process, read_status
from bft.protocol.quorum import Quorums
from bft.protocol.voting import Obstacle
from bft.state.snapshot import Snapshot
from bft.storage.backup import read_genesis
from bft.storage.block_file import scratch_blocks
from bft.storage.first_start import Marker
from bft_crypto.keys import SigningKey

_ANSWER_S: Final = 4.0
_POLL_S: Final = 0.5
_VOLUME_ID: Final = re.compile("[0-9a-f]{32}")
_FAILURES: Final = (OSError, BadResponse, InvalidMessage, ValueError, RecursionError)  # when querying a replica


@dataclass(frozen=True, slots=True)
class Position:
    """What a replica reports about its startup, or the reason why it did not answer."""

    trouble: str = ""  #: empty if the replica answered and is in the expected epoch
    denies_access: bool = False
    stable: int | None = None  #: its stable checkpoint; None unless it is part of the epoch
    blank_volume: str = ""
    not_ready: str = ""
    has_lost_disk: bool = False


class Timing(Enum):
    """Whether a replica might already have voted, using a volume that has since been lost."""

    IN_TIME = "in time"  # it cannot have voted
    UNKNOWN = "unknown"  # too few replicas have answered
    TOO_LATE = "too late"


def judge_timing(epochs: Epochs, key: bytes, positions: Sequence[Position], *, is_new_member: bool = False) -> Timing:
    """Decide whether the replica with this key is in time for a first start.  This is a pure function.

    `positions` are the reports of the current epoch's replicas.  A replica that starts on a blank volume votes only
    after a quorum of others has certified a checkpoint, and a newcomer votes only in a later epoch.  If a quorum
    reports neither, the replica cannot have voted yet.
    """
    cluster = epochs.current
    quorums = Quorums.of(len(cluster.replicas))
    begins = cluster.parameters.begins.seq
    if epochs.had_earlier(key):
        return Timing.TOO_LATE
    if key in cluster.replica_keys:
        reported = [each.stable for each in positions if each.stable is not None]
        confirming = sum(stable <= begins for stable in reported)
        if len(reported) - confirming > quorums.n - quorums.quorum:
            return Timing.TOO_LATE
    elif is_new_member:  # the replicas do not know a new member's CA until they have admitted the member
        confirming = sum(each.denies_access for each in positions)
    else:
        confirming = sum(each.stable is not None for each in positions)
    return Timing.IN_TIME if confirming >= quorums.quorum else Timing.UNKNOWN


def has_started(position: Position, *, is_bound: bool) -> bool:
    """Return whether a replica's report shows that its marker must be spent.  This is a pure function.

    `is_bound` means that the marker is bound to a volume, so an order may have been sent.
    """
    is_at_work = position.stable is not None and not (position.has_lost_disk or position.blank_volume)
    has_taken_order = is_bound and not (position.trouble or position.blank_volume)
    return is_at_work or has_taken_order


async def ask_position(cluster: ClusterConfig, replica: int, identity: ClientIdentity) -> Position:
    """Query a replica about its startup, whether it is part of the epoch or still waiting to be added."""
    try:
        async with timeout_after_lookup(cluster.located[replica].client, _ANSWER_S):
            document = await inspect(cluster, replica, identity)
        status = read_process(document)
        if status.epoch != cluster.epoch:
            return Position("it is in a different epoch")
        if "view" in document:  # otherwise it is waiting to be added
            status = read_status(document, n=len(cluster.replicas))
    except _FAILURES as error:
        trouble = f"{_reason(error)} (dialled {cluster.located[replica].client})"
        return Position(trouble, denies_access=isinstance(error, AccessDenied))
    return Position(
        stable=status.stable_checkpoint.seq if isinstance(status, ReportedStatus) else None,
        blank_volume=status.blank_volume if _VOLUME_ID.fullmatch(status.blank_volume) else "",
        not_ready=status.not_ready,
        has_lost_disk=status.obstacle is Obstacle.AMNESIA,
    )


def _reason(error: Exception) -> str:
    return explain(error) if isinstance(error, OSError) else plain(str(error))


class FirstStarts:
    """Authorises the first starts of one member's replicas.

    The methods raise BftError or OSError if there is a problem with the member's files.
    """

    def __init__(self, identity: ClientIdentity, key: Callable[[], SigningKey], report: Report = ignore) -> None:
        """`key` opens the administrator's key.  It is called only if an order has to be signed."""
        self._identity = identity
        self._open_key = key
        self._key: SigningKey | None = None
        self._report = report

    async def attempt(self, epochs: Epochs, expected: ClusterConfig, own: Mapping[int, Path]) -> dict[int, Position]:
        """Authorise the first start of every replica that is eligible now, and return each replica's position.

        `expected` is the current epoch with any newcomers added, and `own` contains the directories of some of its
        replicas.  If a replica's marker cannot be used yet, the reason is returned as its `trouble`.
        """
        cluster = epochs.current
        asked = await asyncio.gather(*[ask_position(expected, number, self._identity) for number in own])
        positions = dict(zip(own, asked, strict=True))
        due = [number for number, path in own.items() if _update_marker(path, positions[number])]
        for number in own.keys() - due:
            if positions[number].blank_volume and expected.replicas[number].public_key not in cluster.replica_keys:
                raise BftError(
                    f"cannot add the new replica at {expected.replicas[number].peer}: it has lost its volume since its "
                    "first start; to create another one, run `bft cluster reconfigure --cancel` and repeat the "
                    "change, or, for a new member, run `bft member init` again"
                )
        if not due:
            return positions
        of_all = await asyncio.gather(*[ask_position(cluster, each.id, self._identity) for each in cluster.replicas])

        async def order(number: int) -> None:
            entry = expected.replicas[number]
            position = positions[number]
            is_new_member = expected.member(entry.member) != cluster.member(entry.member)
            match judge_timing(epochs, entry.public_key, of_all, is_new_member=is_new_member):
                case Timing.IN_TIME:
                    trouble = await self._send(expected, entry, own[number], position.blank_volume)
                    positions[number] = replace(position, trouble=trouble or "it has yet to confirm its first start")
                case Timing.UNKNOWN:
                    positions[number] = replace(position, trouble=_lacking_quorum(of_all))
                case Timing.TOO_LATE:
                    Marker.of(own[number]).spend()
                    self._report(
                        f"replica {number} is too late for a first start, and will join as if it had lost its disk"
                    )

        await asyncio.gather(*map(order, due))
        return positions

    async def _send(self, cluster: ClusterConfig, entry: ReplicaEntry, directory: Path, volume: str) -> str:
        """Send the order, with the replica's initial state if it has one.  Return the reason for a failure, or ""."""
        genesis = directory / "genesis"
        size, digest = await asyncio.to_thread(_examine_genesis, genesis, cluster, entry)
        self._key = self._key or self._open_key()
        signature = self._key.sign(FirstStartOrder(entry.public_key, volume, size, digest).signing_input(cluster))
        if not Marker.of(directory).bind(volume):
            return "another command has already used its marker"
        if size:
            self._report(f"sending the initial state to replica {entry.id} ({size_text(size, rounded=True)})")
        try:
            async with connected(cluster, entry.id, self._identity) as connection:
                for offset in range(0, max(size, 1), STATE_PIECE):
                    piece = _read_piece(genesis, offset) if size else b""
                    answer = await connection.ask(Begin(0, size, digest, signature, offset, piece))
                    if refusal := _refusal_in(answer, cluster):
                        return f"it refused the first start: {refusal}"
        except _FAILURES as error:
            return _reason(error)
        self._report(f"replica {entry.id} accepted its first start on volume {volume}")
        return ""


def _update_marker(directory: Path, position: Position) -> bool:
    """Spend the marker if the replica has already started.  Return whether the marker allows an order for it."""
    marker = Marker.of(directory)
    has_run_here = any(directory.glob("data/base-*"))
    if has_run_here or has_started(position, is_bound=bool(marker.bound_to)):
        marker.spend()
    return marker.allows(position.blank_volume)


def _lacking_quorum(positions: Sequence[Position]) -> str:
    silent = [f"replica {number}: {each.trouble}" for number, each in enumerate(positions) if each.trouble]
    quorum = Quorums.of(len(positions)).quorum
    reasons = "; ".join(silent) or "too few have confirmed"
    return f"{quorum} replicas have to confirm that it cannot have voted yet ({reasons})"


def _examine_genesis(path: Path, cluster: ClusterConfig, entry: ReplicaEntry) -> tuple[int, bytes]:
    """Validate the initial state, because a damaged file would waste the first start.  Return its size and digest."""
    is_required = cluster.genesis_root is not None  # None for a newcomer
    if not path.exists():
        if is_required:
            raise EnvironmentFailure(
                f"{path} is missing, but replica {entry.id} needs it as its initial state; copy it from another replica"
            )
        return 0, hashlib.sha256().digest()
    try:
        with scratch_blocks(path.parent) as blocks:
            root = Snapshot.from_export(blocks, read_genesis(path)).root
    except ValueError as error:
        raise DataDirectoryError(f"{path} is damaged ({error}); copy it from another replica") from error
    if is_required and root != cluster.genesis_root:
        raise DataDirectoryError(
            f"{path} does not match the initial state specified in cluster.toml; copy it from another replica"
        )
    with path.open("rb") as file:
        return path.stat().st_size, hashlib.file_digest(file, "sha256").digest()


def _read_piece(path: Path, offset: int) -> bytes:
    with path.open("rb") as file:
        file.seek(offset)
        return file.read(STATE_PIECE)


def _refusal_in(answer: tuple[int, bytes], cluster: ClusterConfig) -> str:
    """Return the refusal in a replica's answer, or "" if it accepted.  Raises one of `_FAILURES`."""
    if answer[0] != MessageType.INSPECTION:
        raise BadResponse("the replica sent an unexpected response")
    document: Any = json.loads(decode_body(*answer, Limits.of(cluster.parameters)).unverified.status)
    if not isinstance(document, dict) or not isinstance(document.get("refusal"), str):
        raise BadResponse("the replica sent an unexpected response")
    return plain(document["refusal"][:300])


# --- the command


async def begin(directory: Path, *, identity: str = "admin", timeout_s: float = 300.0, report: Report = ignore) -> None:
    """Authorise the first start of the member's new replicas, and wait until all of its replicas are ready.

    If the member has not been admitted yet, its replicas only have to confirm their first start.  It is safe to repeat
    the call.  Raises NotReady after `timeout_s`, or another BftError.
    """
    who = load_administrator(directory, identity)
    epochs = local_epochs(directory)

    def open_key() -> SigningKey:
        member = expected.member(who.subject.member)
        if member is None:
            raise ConfigurationError(f"{who.subject.member} is not a member of {expected.cluster}")
        with unusable_is_misconfigured():
            return administrator_key(directory, member)

    first_starts = FirstStarts(who, open_key, report)
    deadline = time.monotonic() + timeout_s
    waiting = Waiting(report, _POLL_S)
    while True:
        epochs = await discover(epochs, who)
        expected = _with_own_member(directory, epochs)
        own = _own_replicas(directory, expected)
        positions = await first_starts.attempt(epochs, expected, own)
        _check_for_lost_volumes(epochs.current, own, positions)
        obstacles = {}
        for number, position in positions.items():
            if why := _obstacle(position, expected, epochs):
                obstacles[number] = why
        if not obstacles:
            if expected is epochs.current:
                report("your replicas are ready")
            else:
                report("your replicas are waiting to be admitted")
            return
        reasons = "; ".join(f"replica {number}: {why}" for number, why in obstacles.items())
        if time.monotonic() > deadline:
            advice = "check that the replicas are running and reachable from here; it is safe to run the command again"
            raise NotReady(f"not ready after {duration_text(timeout_s)}: {reasons}; {advice}")
        await waiting.say(f"waiting for {reasons}")


def _with_own_member(directory: Path, epochs: Epochs) -> ClusterConfig:
    """Return the current epoch, with the member and its replicas added if the member is waiting to be admitted."""
    cluster = epochs.current
    card = joining_card(directory, epochs)
    if card is None:
        return cluster
    others = [member for member in cluster.members if member.name != card.member.name]
    try:
        replicas = MemberChange(1, card=card).replicas_after(cluster)
    except InvalidMessage as error:
        raise ConfigurationError(f"{card.member.name} cannot join {cluster.cluster}: {error}") from error
    return replace(cluster, members=(*others, card.member), replicas=replicas, genesis_root=None)


def _own_replicas(directory: Path, cluster: ClusterConfig) -> dict[int, Path]:
    paths = replicas_by_key(directory)
    own = {entry.id: paths[entry.public_key] for entry in cluster.replicas if entry.public_key in paths}
    if not own:
        raise EnvironmentFailure(
            f"{directory} contains no replica directories; if you moved a replica's directory to its machine, its "
            "marker moved with it, and it does not need this command"
        )
    return own


def _obstacle(position: Position, expected: ClusterConfig, epochs: Epochs) -> str:
    is_admitted = expected is epochs.current
    return position.trouble or (position.not_ready if is_admitted else "")


def _check_for_lost_volumes(cluster: ClusterConfig, own: Mapping[int, Path], positions: Mapping[int, Position]) -> None:
    """Raise NotReady if so many replicas have lost their volumes that none of them can rejoin."""
    lost = [
        str(number)
        for number, position in positions.items()
        if position.has_lost_disk and not Marker.of(own[number]).allows(position.blank_volume)
    ]
    quorums = Quorums.of(len(cluster.replicas))
    if len(lost) > quorums.n - quorums.quorum:
        raise NotReady(
            f"no first start is possible for replica {', '.join(lost)}: each has started before and has since lost its "
            "volume; reattach the old volumes, or restore a backup as a new cluster"
        )
