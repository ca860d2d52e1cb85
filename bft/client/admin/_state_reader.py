"""Reads a cluster's certified state for a backup or a copy, from one replica at a time, verifying every node."""

import asyncio
import time
from collections.abc import Callable
from typing import Final

from bft.client._direct.admin_connection import LATER_EPOCH, AccessDenied, AdminConnection, BadResponse, connected
from bft.client._direct.stragglers import wait_for_answers
from bft.client._errors import NotAuthorised, by_reason, with_addresses
from bft.client.identity import ClientIdentity
from bft.client.lies import LIES, LieKind
from bft.common.codec import Limits, MessageType, decode_body, encode_body
from bft.common.config import ClusterConfig
from bft.common.net.resolver import unanswered
from bft.common.net.tcp import explain
from bft.errors import InvalidMessage, NoQuorum, VerificationFailed
from bft.protocol.messages import CheckpointCertificate, FetchState, Seq, StableCheckpoint
from bft.protocol.pace import Pace
from bft.protocol.parameters import SECOND
from bft.protocol.quorum import Quorums
from bft.protocol.rejections import Rejection
from bft.state.blocks import Blocks
from bft.state.remnants import Remnants
from bft.state.snapshot import Snapshot
from bft.state.transfer import TOP, StateSync

_TRIES: Final = 3  # consecutive failures without receiving a node, after which a replica is no longer asked
_ANSWER_NS: Final = 2 * SECOND  # the target duration of an answer on a slow link
_POLLS_MAX: Final = 50  # how often to poll for a checkpoint that is about to become stable
_POLL_PAUSE_S: Final = 0.2
_NONE_YET: Final = "has no stable checkpoint yet"
type Verifier = Callable[[bytes, ClusterConfig], CheckpointCertificate]
type Progress = Callable[[int, int, int, int], None]  # replica, nodes received, nodes known to be missing, bytes


class NoRight(NotAuthorised):
    """The certificate is valid, but the policy does not allow its holder to read all keys."""


class StateReader:
    """Reads the state for one backup. Nodes already received are kept when the replica or the checkpoint changes."""

    def __init__(
        self,
        config: ClusterConfig,
        identity: ClientIdentity,
        verify: Verifier,
        progress: Progress,
        remnants: Remnants | None = None,
        *,
        time_slice_s: float = 30.0,
    ) -> None:
        """The state is added to `remnants`, whose blocks are not fetched again.  By default it is kept in memory.

        After `time_slice_s` the next replica takes over, so that a slow one cannot hold up the transfer.
        """
        self._remnants = remnants or Remnants(Blocks())
        self._time_slice_s = time_slice_s
        self._config = config
        self._identity = identity
        self._verify = verify
        self._progress = progress
        self._limits = Limits.of(config.parameters)
        self._sync: StateSync | None = None
        self._target: CheckpointCertificate | None = None
        self._nodes = self._bytes = 0  # received, for all targets
        self._denials: dict[int, str] = {}  # by replica
        if config.epoch:
            self._aim_at(CheckpointCertificate((), config.parameters.begins))

    async def read(self, *, at_least: Seq = 0) -> tuple[bytes, Snapshot]:
        """Return the certificate (as a frame body) and the state of checkpoint ``at_least`` or a later one.

        The certificate is empty for the checkpoint at which the epoch began. Raises NotAuthorised if f + 1 replicas
        reject the client's identity, and NoQuorum if no replica provides the state.
        """
        reasons: dict[int, str] = {}
        replicas = range(len(self._config.replicas))
        for _ in range(_POLLS_MAX):
            await self._find_newest(reasons)
            self._check_access()
            if self.newest >= at_least:
                break
            await asyncio.sleep(_POLL_PAUSE_S)
        else:
            why = f": {with_addresses(reasons, self._config)}" if reasons else ""
            raise NoQuorum(f"timed out waiting for a replica to report checkpoint {at_least} as stable{why}")
        left = dict.fromkeys(sorted(replicas, key=reasons.__contains__), _TRIES)  # replicas that just failed are last
        while left and not self._has_epoch_ended(reasons):
            for replica in tuple(left):
                before = self._nodes
                found = await self._try(replica, reasons, nodes=True)
                if found is not None:
                    return found
                # A correct replica may release a checkpoint when another backup starts reading a different one.
                if self._nodes > before:
                    left[replica] = _TRIES
                    # This one may be faulty, and must not become the only source because the others were down briefly.
                    left |= {other: 1 for other in replicas if other not in left}
                elif replica in reasons:
                    left[replica] -= 1
                if not left[replica]:
                    del left[replica]
        self._check_access()
        hint = "; without --no-fresh, a backup creates one" if _NONE_YET in reasons.values() else ""
        raise NoQuorum(f"could not read the state from any replica: {with_addresses(reasons, self._config)}{hint}")

    async def _find_newest(self, reasons: dict[int, str]) -> None:
        """Ask all replicas, so that one faulty replica cannot pass an old checkpoint off as the newest.

        Once a quorum has answered, the other replicas get only a little more time.
        """
        n = len(self._config.replicas)
        asking = {asyncio.ensure_future(self._try(replica, reasons, nodes=False)): replica for replica in range(n)}

        def answered() -> int:
            return sum(task.done() and reasons.get(at, _NONE_YET) == _NONE_YET for task, at in asking.items())

        await wait_for_answers(asking, lambda: answered() >= Quorums.of(n).quorum)
        for task, replica in asking.items():
            if task.cancelled():
                reasons[replica] = unanswered(self._config.located[replica].client) or "too slow"

    def _has_epoch_ended(self, reasons: dict[int, str]) -> bool:
        return list(reasons.values()).count(LATER_EPOCH) >= Quorums.of(len(self._config.replicas)).weak

    def _check_access(self) -> None:
        if len(self._denials) >= Quorums.of(len(self._config.replicas)).weak:
            refusal = NoRight if set(self._denials.values()) == {Rejection.NO_RIGHT} else NotAuthorised
            raise refusal(f"the replicas denied access to {self._identity.subject.name}: {by_reason(self._denials)}")

    @property
    def newest(self) -> Seq:
        """The newest checkpoint that is known.  After `read`, it is the one that was returned."""
        return 0 if self._target is None else self._target.seq

    async def _try(self, replica: int, reasons: dict[int, str], *, nodes: bool) -> tuple[bytes, Snapshot] | None:
        reasons.pop(replica, None)
        self._denials.pop(replica, None)
        try:
            return await self._read_from(replica, nodes=nodes)
        except (BadResponse, VerificationFailed, InvalidMessage, OSError) as error:
            known = explain(error) if isinstance(error, OSError) else str(error)
            reasons[replica] = known or type(error).__name__
            if isinstance(error, AccessDenied):
                self._denials[replica] = reasons[replica]
            return None

    async def _read_from(self, replica: int, *, nodes: bool) -> tuple[bytes, Snapshot] | None:
        try:
            async with connected(self._config, replica, self._identity) as connection:
                await self._update_target(replica, connection)
                return await self._read_nodes(replica, connection) if nodes else None
        except TimeoutError:
            raise BadResponse("too slow") from None

    async def _update_target(self, replica: int, connection: AdminConnection) -> None:
        """Make the replica's checkpoint the target if no newer checkpoint is known."""
        kind, body = await connection.ask(FetchState(0, (TOP,)))
        if kind != MessageType.STABLE_CHECKPOINT:
            raise BadResponse(_NONE_YET)
        try:
            certificate = self._verify(body, self._config)
        except VerificationFailed:
            LIES.accuse(LieKind.PROOF, self._config, replica)
            raise
        if certificate.seq > self.newest:
            self._aim_at(certificate)

    def _aim_at(self, certificate: CheckpointCertificate) -> None:
        root = certificate.root
        before = self._sync
        self._sync = StateSync(root, self._remnants) if before is None else before.towards(root)
        self._target = certificate

    async def _read_nodes(self, replica: int, connection: AdminConnection) -> tuple[bytes, Snapshot] | None:
        """Return the certificate and the state, or None if the transfer did not finish within one time slice."""
        loop = asyncio.get_running_loop()
        until = loop.time() + self._time_slice_s
        sync = self._sync
        target = self._target
        if sync is None or target is None:
            raise BadResponse("did not report a checkpoint")
        pace = Pace()
        bytes_max = self._config.parameters.transfer_bytes_max
        while names := tuple(sync.missing(self._limits.nodes_max, min(pace.bytes_max, bytes_max))):
            try:
                if loop.time() > until:
                    return None
                began_ns = time.monotonic_ns()
                kind, body = await connection.ask(FetchState(target.seq, names))
                took_ns = time.monotonic_ns() - began_ns
                if kind != MessageType.STATE_CHUNK:
                    raise BadResponse(_NONE_YET)
                nodes = decode_body(MessageType.STATE_CHUNK, body, self._limits).unverified.nodes
                self._nodes += sum([sync.accept(name, node) for name, node in nodes])
            finally:
                sync.requeue(names)  # only nodes that were not accepted are requested again
            self._remnants.sweep()
            if not nodes:
                raise BadResponse("sent none of the requested nodes")
            if any(sync.wants(name) for name, _ in nodes):
                LIES.accuse(LieKind.STATE, self._config, replica)
                raise BadResponse("sent nodes that fail verification")
            if sync.wants(names[0]):
                raise BadResponse("left out the first of the requested nodes")
            pace.on_answer(len(body), took_ns, is_whole=len(nodes) >= len(names), aim_ns=_ANSWER_NS)
            self._bytes += len(body)
            self._progress(replica, self._nodes, sync.progress[1], self._bytes)
        return encode_body(StableCheckpoint(target))[1], sync.result()
