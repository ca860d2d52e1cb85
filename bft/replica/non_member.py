"""A replica that is not part of the current epoch, because it has yet to join or was replaced or removed.

A non-member never votes.  It dials the members until epoch-change proofs show an epoch that includes it.  A former
member keeps serving epoch-change proofs for a while, because some clients may not know any other replica.  It deletes
its key's file, because f + 1 retired keys can forge receipts, but only once a quorum has entered the current epoch.
Until then it may be the only correct replica with the proof, and it needs the key to start again.  A joining replica
answers the members' roll call, tells administrators which versions of execution it knows, and accepts the order for
its first start.
"""

import asyncio
import json
import os
import time
from contextlib import AsyncExitStack
from dataclasses import replace
from typing import Any, Final

from msgspec import to_builtins

from bft import __version__
from bft.common.codec import AskReady, Begin, Inspection, Limits, decode_body, encode_frame
from bft.common.codec.signer import KeySigner
from bft.common.config import Member
from bft.common.config.cards import Card
from bft.common.config.replica import ReplicaConfig
from bft.common.config.status import NAMED_RELEASES_MAX, ProcessStatus
from bft.common.net.connection import TlsConnection
from bft.common.net.remote import Remote
from bft.common.proofs.changes import approved_change
from bft.common.proofs.epochs import Epochs
from bft.errors import BftError, InvalidMessage, Removed
from bft.governance.pending_commands import PendingCommand
from bft.governance.releases import Runs
from bft.governance.roll_call import ready_statement
from bft.governance.versions import Versions
from bft.protocol.messages import Authenticated, Request
from bft.protocol.quorum import Quorums
from bft.protocol.rules.versions import NEWEST
from bft.protocol.voting import Obstacle
from bft.replica import logs
from bft.replica.first_start import FirstStart, begin_volume
from bft.replica.identity import OwnIdentity
from bft.replica.local_releases import LocalReleases
from bft.replica.monitoring.server import MonitoringServer
from bft.replica.network import Network
from bft.replica.rounds.rounds import NEED_NO_STATE
from bft.replica.warning_log import WarningLog
from bft_crypto.certificates import Role
from bft_crypto.keys import destroy_key

REMOVED_GRACE_S: Final = 600.0
WAITING_TO_JOIN: Final = "waiting to be added to the cluster"  # the `recovery_state` in the status of a joining replica
_ADMINISTRATORS_MAX: Final = 8  # connections
_NO_PART: Final = "this replica is not part of the current epoch"
_log = logs.OWN


def _own_member(config: ReplicaConfig, identity: OwnIdentity) -> Member | None:
    """Return the member that runs the replica, from its card if that member is not admitted yet.  Raises BftError."""
    if config.member_card.exists():
        card = Card.load(config.member_card)
        if any(replica.public_key == identity.key.public.raw for replica in card.replicas):
            return card.member
    return config.cluster.member(identity.subject.member)


def removed(config: ReplicaConfig, epochs: Epochs) -> Removed:
    """Return the error with which a former member exits."""
    return Removed(
        f"replica {config.id} is no longer part of cluster {config.cluster.cluster}: epoch {epochs.current.epoch} does "
        "not include it, and its files can be deleted"
    )


class NonMember:
    """Runs a replica that is outside the current epoch until it learns of a later one.

    It is also the handler of its own connections.
    """

    def __init__(self, config: ReplicaConfig, identity: OwnIdentity, epochs: Epochs, code: LocalReleases) -> None:
        self._known = Versions(NEWEST, code.installed.version)
        self._releases = code.available()[:NAMED_RELEASES_MAX]
        self._config = config
        self._key = identity.key
        self._limits = Limits.of(config.cluster.parameters)
        self._warnings = WarningLog()
        self._asking: dict[bytes, TlsConnection] = {}  # each replica's latest connection, by its key
        self._member = _own_member(config, identity)
        self._first_start = FirstStart(config, identity.key.public.raw, self._on_first_start)
        self._administrators: list[TlsConnection] = []  # those that may order the first start, oldest first
        with_own_member = config.cluster
        if self._member is not None and self._member not in config.cluster.members:
            with_own_member = replace(config.cluster, members=(*config.cluster.members, self._member))
        identity.enter_epoch(replace(config, cluster=with_own_member))
        self._epochs = epochs
        self._was_member = any(identity.key.public.raw in earlier.replica_keys for earlier in epochs.configs)
        self._entered: set[int] = set()  # the replicas that a former member has found in the current epoch
        self._has_retired_ca = self._was_member and bool(identity.doubt_in(config.cluster))
        self._began = time.monotonic()
        self._found: asyncio.Future[Epochs] = asyncio.get_running_loop().create_future()
        self._network = Network(
            config,
            identity,
            self,
            peer_refusal=self._peer_refusal,
            client_refusal=self._client_refusal,
            proofs_since=epochs.since,
            follow=self._follow,
            on_turned_away=self._on_turned_away,
            peer_bounds=self._limits.roll_call,
            clients_of=with_own_member,
        )

    async def run(self) -> Epochs:
        """Serve until a later epoch is known, and return the epochs.  Raises Removed or EnvironmentFailure."""
        if self._was_member:
            _log.warning("replaced or removed: serving only epoch-change proofs", seconds=REMOVED_GRACE_S)
        else:
            _log.info(WAITING_TO_JOIN, epoch=self._epochs.current.epoch)
        async with AsyncExitStack() as stack:
            stack.callback(self._network.close)
            stack.callback(self._close_administrators)
            self._network.bind()
            admin = MonitoringServer(self._config.listen_admin, self, self._network.strangers)
            await admin.start()
            stack.push_async_callback(admin.stop)
            serving = asyncio.ensure_future(self._network.serve())
            stack.callback(serving.cancel)
            timeout_s = REMOVED_GRACE_S if self._was_member else None
            done, _ = await asyncio.wait((self._found, serving), timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
            if serving in done:
                await serving
            if self._found in done:
                return self._found.result()
            if not self._has_epoch_begun:
                _log.warning("kept the retired key: start the replica again if the others have not reached this epoch")
            raise removed(self._config, self._epochs)

    @property
    def _has_epoch_begun(self) -> bool:
        return len(self._entered) >= Quorums.of(len(self._epochs.current.replicas)).quorum

    def _on_entered(self, replica: int) -> None:
        self._entered.add(replica)
        if self._has_epoch_begun:
            self._destroy_key()

    def _on_turned_away(self, replica: int) -> None:
        """If this replica's CA has left too, a peer in the current epoch hangs up, and one in the last epoch greets."""
        if self._has_retired_ca and replica not in self._entered:
            self._on_entered(replica)

    def _destroy_key(self) -> None:
        path = self._config.key
        try:
            if destroy_key(path, lambda key: key == self._key.public.raw):
                _log.info("deleted the retired key", file=str(path))
        except OSError as error:
            _log.warning("could not delete the retired key: delete the file, or the pod's Secret", reason=str(error))

    def _client_refusal(self, remote: Remote) -> str:
        return _NO_PART if self._was_member or remote.subject.role is not Role.ADMIN else ""

    def _peer_refusal(self, remote: Remote) -> str:
        return _NO_PART if remote.replica is None or remote.replica in self._entered else ""

    def on_open(self, connection: TlsConnection) -> None:
        """Handle a newly opened connection.

        An administrator who may not order the first start is sent the status unprompted, and nothing is read from it.
        Each replica may have only one connection at a time.  Otherwise a faulty replica could use up the sockets and
        prevent the others from asking.
        """
        if self._was_member:
            if connection.dialled is not None:
                self._on_entered(connection.dialled)
            connection.close()
        elif self._may_order_first_start(connection.remote):
            self._administrators.append(connection)
            if len(self._administrators) > _ADMINISTRATORS_MAX:
                self._administrators.pop(0).close()
        elif connection.remote.subject.role is Role.ADMIN:
            connection.send(encode_frame(Inspection(0, json.dumps(self.status()).encode())))
            connection.close()
        elif connection.dialled is None:
            if earlier := self._asking.get(connection.remote.key):
                earlier.close()
            self._asking[connection.remote.key] = connection
        else:
            connection.close()  # the member is in this epoch too, and so has no proofs

    def _may_order_first_start(self, remote: Remote) -> bool:
        is_own = self._member is not None and remote.subject.member == self._member.name
        return is_own and remote.subject.role is Role.ADMIN and bool(self._first_start.blank_id)

    def _on_first_start(self) -> None:
        begin_volume(self._config)
        self._first_start.blank_id = ""

    def _close_administrators(self) -> None:
        for connection in self._administrators:
            connection.close()

    def _serve_administrator(self, connection: TlsConnection) -> None:
        """Answer BEGIN, INSPECT and POLL, one at a time."""
        try:
            for kind, body in connection.read():
                if connection.unsent_bytes or kind not in NEED_NO_STATE:
                    raise InvalidMessage("a joining replica only answers BEGIN, INSPECT and POLL, one at a time")
                question = decode_body(kind, body, self._limits).unverified
                if isinstance(question, Begin) and self._member is not None:
                    answer = self._first_start.on_begin(question, self._member, may_have_voted=self._was_member)
                else:
                    answer = self.status()
                connection.send(encode_frame(Inspection(question.nonce, json.dumps(answer).encode())))
                connection.flush()
        except (InvalidMessage, BftError) as error:
            connection.close(str(error))
        if connection.is_readable:
            asyncio.get_running_loop().call_soon(self.on_readable, connection)

    def on_readable(self, connection: TlsConnection) -> None:
        """Answer an administrator, or the single question from a replica of the current epoch."""
        if connection.remote.subject.role is Role.ADMIN:
            self._serve_administrator(connection)
        elif frames := connection.read():
            try:
                for statement in self._answer(decode_body(*frames[0], self._limits).unverified):
                    connection.send(encode_frame(statement))
            except (InvalidMessage, ValueError) as error:
                self._warnings.warn("roll call", "not ready for the change of members", reason=str(error))
            connection.close()
        elif connection.is_readable:
            asyncio.get_running_loop().call_soon(self.on_readable, connection)

    def _answer(self, question: object) -> list[Authenticated[Request]]:
        """Return the READY for the roll call, preceded by one for each release that this replica has.

        Raises InvalidMessage or ValueError if the replica cannot join.
        """
        cluster = self._config.cluster
        key = self._key.public.raw
        if not isinstance(question, AskReady):
            raise InvalidMessage("unexpected message from a replica: expected ASK_READY")
        if key not in approved_change(question.record, cluster).apply(cluster).replica_keys:
            raise InvalidMessage("the approved change does not add this replica")
        versions = Versions.parse(question.versions)
        if not self._known.includes(versions):
            raise InvalidMessage(
                f"the cluster uses execution version {versions}, but this replica only supports up to {self._known}; "
                "install a newer bft or service"
            )
        if versions.is_retired:
            raise InvalidMessage(f"the cluster uses execution version {versions}, which is retired; use bft 0.4 first")
        if self._first_start.blank_id:  # it would join as an amnesiac, which the roll call is there to prevent
            raise InvalidMessage("the replica has not had its first start; run `bft cluster begin`")
        subjects = [Runs(code, versions).encode() for code in self._releases]
        subjects.append(PendingCommand.decode_signed(question.record).digest)
        signer = KeySigner(self._key, cluster.domain)
        return [signer.sign(ready_statement(key, subject, time.time_ns())) for subject in subjects]

    def on_written(self, connection: TlsConnection) -> None:
        pass

    def on_closed(self, connection: TlsConnection) -> None:
        if connection in self._administrators:
            self._administrators.remove(connection)

    def _follow(self, proofs: bytes) -> None:
        """Follow a peer's proofs to a later epoch.  Raises InvalidMessage if they are invalid."""
        epochs = self._epochs.follow(proofs)
        if not self._found.done():
            self._found.set_result(epochs)

    def why_not_ready(self) -> str:
        return "was replaced or removed" if self._was_member else WAITING_TO_JOIN

    def status(self, *, needs_root: bool = False) -> Any:
        return to_builtins(self.figures())

    def public_status(self, *, needs_root: bool) -> Any:
        return self.status()

    def figures(self) -> ProcessStatus:
        return ProcessStatus(
            id=self._config.id,
            cluster=self._config.cluster.cluster,
            epoch=self._config.cluster.epoch,
            version=__version__,
            known_execution=str(self._known),
            pid=os.getpid(),
            uptime_s=round(time.monotonic() - self._began, 3),
            recovery_state=self.why_not_ready(),
            blank_volume=self._first_start.blank_id,
            offered_releases=self._releases,
            obstacle=Obstacle.NOT_A_MEMBER,
            not_ready=self.why_not_ready(),
        )
