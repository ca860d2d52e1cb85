"""A node's part in a roll call: checking that the replica could begin the next epoch, and asking the newcomers.

A newcomer has no connections yet, so each replica dials it at the address on its card, trusting the CAs of the next
epoch.  An answer therefore proves that the two will be able to connect in that epoch.
"""

import asyncio
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from bft.authenticator import Authenticator
from bft.common.codec import AskReady, Limits, MessageType, encode_frame
from bft.common.codec.signer import KeySigner
from bft.common.config import ClusterConfig, ReplicaEntry
from bft.common.config.first_values import first_values
from bft.common.config.replica import ReplicaConfig
from bft.common.config.status import NAMED_RELEASES_MAX
from bft.common.net.connection import ConnectionSettings, TlsConnection
from bft.common.net.tcp import explain
from bft.common.proofs.changes import MemberChange
from bft.errors import InvalidMessage
from bft.governance.pending_commands import PendingCommand
from bft.governance.releases import Runs, subject_of
from bft.governance.roll_call import Spans, ready_statement
from bft.governance.versions import Versions
from bft.protocol.messages import Authenticated, Digest, Request
from bft.replica.identity import OwnIdentity
from bft.replica.warning_log import WarningLog

_ANSWER_S: Final = 10.0
_ANSWERS_MAX: Final = NAMED_RELEASES_MAX + 1  # a newcomer that has fewer closes the connection after them


class RollCaller:
    """Answers roll calls for one node and asks the newcomers, passing their verified statements to `submit`."""

    def __init__(
        self, config: ReplicaConfig, identity: OwnIdentity, submit: Callable[[Authenticated[Request]], None]
    ) -> None:
        self._config = config
        self._identity = identity
        self._submit = submit
        self._limits = Limits.of(config.cluster.parameters)
        self._asking: dict[tuple[Digest, bytes], asyncio.Task[None]] = {}
        self._warnings = WarningLog()

    def close(self) -> None:
        for task in list(self._asking.values()):
            task.cancel()

    def say_ready(self, proposal: PendingCommand) -> Authenticated[Request] | None:
        """Sign a READY if the roll call still needs one and the replica, as it runs now, could begin the epoch."""
        config = self._config
        key = self._identity.key
        if proposal.roll_call is None or key.public.raw not in proposal.roll_call.missing:
            return None
        following = MemberChange.decode(proposal.command).apply(config.cluster)
        address = following.located[following.replica_keys.index(key.public.raw)].peer
        if address not in (config.cluster.located[config.id].peer, config.listen_peer):
            return None  # the replica moves once the others have begun
        if reason := self._identity.doubt_in(following):
            event = "a change of members waits: copy the replica's certificate from `bft member rotate ca`"
            self._warnings.warn("own", event, reason=reason)
            return None
        return self.sign_statement(proposal.digest)

    def sign_statement(self, subject: bytes) -> Authenticated[Request]:
        key = self._identity.key
        statement = ready_statement(key.public.raw, subject, time.time_ns())
        return KeySigner(key, self._config.cluster.domain).sign(statement)

    def ask_newcomers(self, proposal: PendingCommand, versions: Versions, release: str) -> None:
        """Start asking the new replicas that have not answered the roll call yet.

        Unless `release` is empty, each newcomer must have the release with that digest.
        """
        cluster = self._config.cluster
        missing = set(proposal.roll_call.missing if proposal.roll_call else ()) - set(cluster.replica_keys)
        missing = {key for key in missing if (proposal.digest, key) not in self._asking}
        if not missing:
            return
        # The newcomer is still in this epoch.
        expected = replace(MemberChange.decode(proposal.command).apply(cluster), epoch=cluster.epoch)
        for entry in [entry for entry in expected.located if entry.public_key in missing]:
            self._asking[proposal.digest, entry.public_key] = asyncio.ensure_future(
                self._ask(expected, entry, proposal, versions, release)
            )

    async def _ask(
        self,
        expected: ClusterConfig,
        entry: ReplicaEntry,
        proposal: PendingCommand,
        versions: Versions,
        release: str,
    ) -> None:
        try:
            async with asyncio.timeout(_ANSWER_S):
                bodies = await self._exchange(expected, entry, AskReady(proposal.signed_record(), str(versions)))
            opener = Authenticator(expected.domain, self._config.cluster.replica_keys, self._limits)
            *before, statement = [opener.open_request(entry.public_key, body) for body in bodies]
            if release and Runs(release, versions) not in [subject_of(each.message) for each in before]:
                raise InvalidMessage(f"it does not have the release in force; install {release} there and restart it")
            if statement.message != ready_statement(entry.public_key, proposal.digest, statement.message.number):
                raise InvalidMessage("its answer is not a READY for this change")
            if abs(statement.message.number - time.time_ns()) > Spans.of(expected.parameters).age_ns_max:
                raise InvalidMessage("its clock differs too much from this replica's clock")
            self._submit(statement)
        except Exception as error:  # noqa: BLE001 (the resolver raises UnicodeError for some hosts, for example)
            reason = str(error) if isinstance(error, InvalidMessage) else explain(error)
            event = "a change of members waits for a new replica"
            self._warnings.warn(entry.public_key.hex(), event, address=str(entry.peer), reason=reason)
        finally:
            del self._asking[proposal.digest, entry.public_key]

    async def _exchange(self, expected: ClusterConfig, entry: ReplicaEntry, question: AskReady) -> list[bytes]:
        """Send the question and return the bodies of the newcomer's REQUEST frames.

        Raises InvalidMessage if there are none, and passes on any exception from `TlsConnection.dial`.
        """
        settings = ConnectionSettings(
            expected,
            self._identity.subject,
            self._limits,
            self._limits.roll_call,
            first_values=first_values(self._config.cluster),
        )
        handler = _Asking(question)
        context = self._identity.client_contexts()[0]
        connection = await TlsConnection.dial(entry.peer, entry.id, context, settings, handler)
        try:
            await asyncio.shield(connection.lost)
        finally:
            connection.close()
        if not handler.answers:
            raise InvalidMessage(connection.reason or "it is not ready; see its log for the reason")
        return handler.answers


class _Asking:
    """The handler of a connection that carries one question."""

    def __init__(self, question: AskReady) -> None:
        self._question = question
        self.answers: list[bytes] = []

    def on_open(self, connection: TlsConnection) -> None:
        connection.send(encode_frame(self._question))
        connection.flush()

    def on_readable(self, connection: TlsConnection) -> None:
        self.answers += [body for kind, body in connection.read() if kind == MessageType.REQUEST]
        if len(self.answers) >= _ANSWERS_MAX:
            del self.answers[_ANSWERS_MAX:]
            connection.close()
        elif connection.is_readable:
            asyncio.get_running_loop().call_soon(self.on_readable, connection)

    def on_written(self, connection: TlsConnection) -> None:
        pass

    on_closed = on_written
