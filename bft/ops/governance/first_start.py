"""`bft cluster begin`: spends the markers in a member's directory on the blank volumes of its new replicas.

docs/consensus.md, "The first start", explains the rules.  Every replica is asked over TLS with its pinned key, so
nobody else can answer with the id of a volume.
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
from bft.client.identity import ClientIdentity, identity_directory, load_identity
from bft.codec import Begin, Limits, MessageType, decode_body
from bft.codec.sizes import STATE_PIECE
from bft.config import ClusterConfig, ReplicaEntry
from bft.core.quorum import Quorums
from bft.core.recovery.amnesia import LOST
from bft.errors import BftError, ConfigurationError, DataDirectoryError, EnvironmentFailure, InvalidMessage
from bft.net.tcp import explain
from bft.ops.certificates import unusable_is_misconfigured
from bft.ops.directory import local_epochs, replicas_by_key
from bft.ops.escaping import plain
from bft.ops.founding import joining_card
from bft.ops.governance.approvals import administrator_key
from bft.ops.lifecycle import NotReady
from bft.ops.progress import Report, ignore
from bft.ops.status.replica_status import read_identity, read_start
from bft.proofs.changes import MemberChange
from bft.proofs.epochs import Epochs
from bft.proofs.first_start import FirstStartOrder
from bft.state.snapshot import Snapshot
from bft.storage.backup import read_genesis
from bft.storage.block_file import scratch_blocks
from bft.storage.first_start import Marker
from bft_crypto.certificates import Role
from bft_crypto.key_files import SigningKey

_ANSWER_S: Final = 4.0
_POLL_S: Final = 0.5
_REPORT_EVERY_S: Final = 10.0
_VOLUME_ID: Final = re.compile("[0-9a-f]{32}")
_FAILURES: Final = (OSError, BadResponse, InvalidMessage, ValueError, RecursionError)  # of a question to a replica


@dataclass(frozen=True, slots=True)
class Position:
    """What a replica says about its start, or why it says nothing."""

    trouble: str = ""  #: empty if the replica has answered, in the expected epoch
    denies_access: bool = False
    stable: int | None = None  #: its stable checkpoint; None unless it is part of the epoch
    blank_volume: str = ""
    not_ready: str = ""
    has_lost_disk: bool = False


class Timing(Enum):
    """Whether a replica can have voted before, on a volume that is gone."""

    IN_TIME = "in time"  # it cannot
    UNKNOWN = "unknown"  # too few replicas have answered
    TOO_LATE = "too late"


def judge_timing(epochs: Epochs, key: bytes, positions: Sequence[Position], *, is_new_member: bool = False) -> Timing:
    """Judge the replica with this key by the `positions` of the current epoch's replicas; a pure function.

    A replica that starts on a blank volume votes only after a quorum of others has certified a checkpoint.  A newcomer
    votes only in a later epoch.  So a quorum that reports neither shows that the replica has not voted yet.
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
    elif is_new_member:  # until they admit it, the replicas do not know its CA
        confirming = sum(each.denies_access for each in positions)
    else:
        confirming = sum(each.stable is not None for each in positions)
    return Timing.IN_TIME if confirming >= quorums.quorum else Timing.UNKNOWN


async def ask_position(cluster: ClusterConfig, replica: int, identity: ClientIdentity) -> Position:
    """Ask a replica, whether it is part of the epoch or waits to be added."""
    try:
        async with asyncio.timeout(_ANSWER_S):
            status = await inspect(cluster, replica, identity)
        if read_identity(status)["epoch"] != cluster.epoch:
            return Position("it is in another epoch")
        parts = read_start(status)
    except _FAILURES as error:
        return Position(_reason(error), denies_access=isinstance(error, AccessDenied))
    volume = parts["blank_volume"] or ""
    return Position(
        stable=None if parts["stable_checkpoint"] is None else parts["stable_checkpoint"]["seq"],
        blank_volume=volume if _VOLUME_ID.fullmatch(volume) else "",
        not_ready=parts["not_ready"] or parts["recovery_state"] or "",
        has_lost_disk=(parts["recovery_state"] or "").startswith(LOST),
    )


def _reason(error: Exception) -> str:
    return explain(error) if isinstance(error, OSError) else plain(str(error))


class FirstStarts:
    """Orders first starts for one member.  The methods raise BftError or OSError about the member's files."""

    def __init__(self, identity: ClientIdentity, key: Callable[[], SigningKey], report: Report = ignore) -> None:
        """`key` opens the administrator's key, and is called only if an order has to be signed."""
        self._identity = identity
        self._open_key = key
        self._key: SigningKey | None = None
        self._report = report

    async def attempt(self, epochs: Epochs, expected: ClusterConfig, own: Mapping[int, Path]) -> dict[int, Position]:
        """Order the first start of those replicas that may have it now, and return the position of each.

        `expected` is the current epoch with any newcomers added.  `own` has the directories of some of its replicas.
        A replica whose marker still waits for something has that as its `trouble`.
        """
        cluster = epochs.current
        asked = await asyncio.gather(*[ask_position(expected, number, self._identity) for number in own])
        positions = dict(zip(own, asked, strict=True))
        due = [number for number, path in own.items() if _update_marker(path, positions[number])]
        for number in own.keys() - due:
            if positions[number].blank_volume and expected.replicas[number].public_key not in cluster.replica_keys:
                raise BftError(
                    f"the new replica at {expected.replicas[number].peer} has lost its volume since its first start, "
                    "and cannot be added: create another one, with `bft cluster reconfigure --cancel` and the same "
                    "change again, or as a new member with `bft member init`"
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
                    self._report(f"replica {number} comes too late for a first start, and joins as after a lost disk")

        await asyncio.gather(*map(order, due))
        return positions

    async def _send(self, cluster: ClusterConfig, entry: ReplicaEntry, directory: Path, volume: str) -> str:
        """Send the order with the replica's first state, if it has one.  Returns why that failed, or ""."""
        genesis = directory / "genesis"
        size, digest = await asyncio.to_thread(_examine_genesis, genesis, cluster, entry)
        self._key = self._key or self._open_key()
        signature = self._key.sign(FirstStartOrder(entry.public_key, volume, size, digest).signing_input(cluster))
        if not Marker.of(directory).bind(volume):
            return "another command has used its marker"
        if size:
            self._report(f"replica {entry.id} receives its first state, {size / 2**20:.1f} MiB")
        try:
            async with connected(cluster, entry.id, self._identity) as connection:
                for offset in range(0, max(size, 1), STATE_PIECE):
                    piece = _read_piece(genesis, offset) if size else b""
                    answer = await connection.ask(Begin(0, size, digest, signature, offset, piece))
                    if refusal := _refusal_in(answer, cluster):
                        return f"it refuses the first start: {refusal}"
        except _FAILURES as error:
            return _reason(error)
        self._report(f"replica {entry.id} has its first start, on volume {volume}")
        return ""


def _update_marker(directory: Path, position: Position) -> bool:
    """Spend the marker of a replica that has begun.  Returns whether the marker allows an order for its volume."""
    marker = Marker.of(directory)
    has_run_here = any(directory.glob("data/base-*"))
    is_at_work = position.stable is not None and not (position.has_lost_disk or position.blank_volume)
    has_taken_order = bool(marker.bound_to) and not (position.trouble or position.blank_volume)
    if has_run_here or is_at_work or has_taken_order:
        marker.spend()
    return marker.allows(position.blank_volume)


def _lacking_quorum(positions: Sequence[Position]) -> str:
    silent = [f"replica {number}: {each.trouble}" for number, each in enumerate(positions) if each.trouble]
    quorum = Quorums.of(len(positions)).quorum
    return f"{quorum} replicas have to confirm that it cannot have voted yet ({'; '.join(silent) or 'fewer do'})"


def _examine_genesis(path: Path, cluster: ClusterConfig, entry: ReplicaEntry) -> tuple[int, bytes]:
    """The size and the digest of the file.  It is checked first, because a damaged one would waste the first start."""
    is_required = cluster.genesis_root is not None  # None for a newcomer
    if not path.exists():
        if is_required:
            raise EnvironmentFailure(
                f"{path} is missing, and replica {entry.id} begins with this state: copy it from another replica"
            )
        return 0, hashlib.sha256().digest()
    try:
        with scratch_blocks(path.parent) as blocks:
            root = Snapshot.from_export(blocks, read_genesis(path)).root
    except ValueError as error:
        raise DataDirectoryError(f"{path} is damaged ({error}): copy it from another replica") from error
    if is_required and root != cluster.genesis_root:
        raise DataDirectoryError(f"{path} is not the state that cluster.toml names: copy it from another replica")
    with path.open("rb") as file:
        return path.stat().st_size, hashlib.file_digest(file, "sha256").digest()


def _read_piece(path: Path, offset: int) -> bytes:
    with path.open("rb") as file:
        file.seek(offset)
        return file.read(STATE_PIECE)


def _refusal_in(answer: tuple[int, bytes], cluster: ClusterConfig) -> str:
    """Raises one of `_FAILURES`."""
    if answer[0] != MessageType.INSPECTION:
        raise BadResponse("answered something else")
    document: Any = json.loads(decode_body(*answer, Limits.of(cluster.parameters)).unverified.status)
    if not isinstance(document, dict) or not isinstance(document.get("refusal"), str):
        raise BadResponse("answered something else")
    return plain(document["refusal"][:300])


# --- the command


async def begin(directory: Path, *, identity: str = "admin", timeout_s: float = 300.0, report: Report = ignore) -> None:
    """Give each new replica of the member its first start, and wait until all of the member's replicas are ready.

    A replica of a member that is not admitted yet only has to confirm its first start.  Repeating the call is harmless.
    Raises NotReady after `timeout_s`, or another BftError.
    """
    who = load_identity(identity_directory(directory, identity))
    if who.subject.role is not Role.ADMIN:
        raise ConfigurationError(f"{identity} is a client: name an administrator with --as, or leave the option out")
    epochs = local_epochs(directory)

    def open_key() -> SigningKey:
        member = expected.member(who.subject.member)
        if member is None:
            raise ConfigurationError(f"{who.subject.member} is not a member of {expected.cluster}")
        with unusable_is_misconfigured():
            return administrator_key(directory, member)

    first_starts = FirstStarts(who, open_key, report)
    deadline = time.monotonic() + timeout_s
    next_report = time.monotonic() + 2
    while True:
        epochs = await discover(epochs, who)
        expected = _with_own_member(directory, epochs)
        own = _own_replicas(directory, expected)
        positions = await first_starts.attempt(epochs, expected, own)
        _check_for_lost_volumes(epochs.current, own, positions)
        obstacles = {number: why for number, each in positions.items() if (why := _obstacle(each, expected, epochs))}
        if not obstacles:
            report("your replicas are ready" if expected is epochs.current else "your replicas wait to be admitted")
            return
        waiting = "; ".join(f"replica {number}: {why}" for number, why in obstacles.items())
        if time.monotonic() > deadline:
            advice = "check that the replicas run and can be reached from here; it is safe to run the command again"
            raise NotReady(f"not ready after {timeout_s:g} s: {waiting}; {advice}", log_tail=())
        if time.monotonic() > next_report:
            report(f"waiting for {waiting}")
            next_report = time.monotonic() + _REPORT_EVERY_S
        await asyncio.sleep(_POLL_S)


def _with_own_member(directory: Path, epochs: Epochs) -> ClusterConfig:
    """The current epoch with the member and its replicas added, if it waits to be admitted; otherwise that epoch."""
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
            f"{directory} contains no replica's directory: a replica whose directory was moved to its machine has its "
            "marker there, and does not need this command"
        )
    return own


def _obstacle(position: Position, expected: ClusterConfig, epochs: Epochs) -> str:
    is_admitted = expected is epochs.current
    return position.trouble or (position.not_ready if is_admitted else "")


def _check_for_lost_volumes(cluster: ClusterConfig, own: Mapping[int, Path], positions: Mapping[int, Position]) -> None:
    """Raises NotReady if so many replicas have lost their volumes that none of them can rejoin."""
    lost = [
        str(number)
        for number, position in positions.items()
        if position.has_lost_disk and not Marker.of(own[number]).allows(position.blank_volume)
    ]
    quorums = Quorums.of(len(cluster.replicas))
    if len(lost) > quorums.n - quorums.quorum:
        raise NotReady(
            f"no first start is possible for replica {', '.join(lost)}: each has had it, and has lost its volume "
            "since; attach the old volumes again, or restore a backup as a new cluster",
            log_tail=(),
        )
