"""The admin calls behind the commands of `bft`. An application needs no admin call.

The requests of `Admin` are ordered and executed by the cluster.  `inspect`, `connected`, `discover`, `StateReader`
and `JournalReader` ask single replicas instead.
"""

import asyncio
from contextlib import suppress
from typing import Final

import msgspec.json

from bft.client._admin_connection import AccessDenied, BadResponse, ask_for_json, connected, inspect
from bft.client._client import Client
from bft.client._discovery import discover
from bft.client._journal import POLL_S, JournalReader, NotServed, ProvenHead
from bft.client._journal_sources import JournalSources, PresentReplicas
from bft.client._receipts import Prover, WithReceipt
from bft.client._result import Result
from bft.client._state_reader import NoRight, StateReader
from bft.errors import ApplicationError, InvalidArgument
from bft.governance.pending_commands import CommandKind, PendingCommand, encode_decision, rejection_of
from bft.governance.policy import Policy
from bft.governance.settings import decode_settings
from bft.messagepack import unpack
from bft.proofs.epochs import Epochs
from bft.protocol.messages import RequestKind
from bft.service.declarations import DECLARATIONS, Declarations
from bft_crypto.key_files import SigningKey
from bft_crypto.signatures import MemberStatement

__all__ = [
    "POLL_S",
    "AccessDenied",
    "Admin",
    "BadResponse",
    "JournalReader",
    "JournalSources",
    "NoRight",
    "NotServed",
    "PresentReplicas",
    "ProvenHead",
    "StateReader",
    "ask_for_json",
    "connected",
    "discover",
    "inspect",
]

VALID_NS: Final = 7 * 86_400 * 10**9


class Admin:
    """Sends requests about governance in the session of an open client.  Each call raises as `Client.call` does.

    Everything but `revoke`, `policy` and `order_nothing` takes an admin certificate, and speaks for its member.
    """

    def __init__(self, client: Client) -> None:
        self._client = client

    async def revoke(self, revocations: bytes) -> bytes:
        """Send a list of revoked certificates that a CA of the client's member signed; return the CA's current list.

        >>> try:
        ...     await admin.revoke(b"not signed by a CA")
        ... except bft.ApplicationError as error:
        ...     print(error.code)
        no_revocations
        """
        return (await self._request(RequestKind.REVOKE, revocations)).value

    async def policy(self) -> Policy:
        """The policy in force; for a plain client, only the client's own roles.

        >>> (await admin.policy()).enabled
        False
        """
        return Policy.decode((await self._request(RequestKind.POLICY, b"")).value)

    async def order_nothing(self) -> int:
        """Send a request without effect, and return the sequence number of its batch.

        >>> await admin.order_nothing() > 0
        True
        """
        return (await self._request(RequestKind.OFFSET, b"")).seq

    async def settings(self) -> dict[str, int]:
        """The settings in force that admin commands have changed; all others have their first values.

        >>> await admin.settings()
        {}
        """
        return decode_settings((await self._request(RequestKind.SETTINGS, b"")).value)

    async def audit(self, after: int = 0) -> Result:
        """The audit trail after line `after`, for `bft.proofs.audit`.

        >>> from bft.proofs.audit import AuditAnswer
        >>> answer = AuditAnswer.decode((await admin.audit()).value)
        """
        return await self._request(RequestKind.AUDIT, after.to_bytes(8))

    async def audit_with_receipt(self, after: int = 0) -> WithReceipt[Result]:
        """As `audit`, with a receipt that proves the lines.  Raises NoReceipt too.

        >>> result, receipt = await admin.audit_with_receipt()
        """
        prover = Prover(self._client._order)  # noqa: SLF001 (private to this package)
        return await prover.proven(prover.send(RequestKind.AUDIT, after.to_bytes(8), None))

    async def proposals(self) -> tuple[int, list[PendingCommand]]:
        """The agreed time in ns, and all proposals, oldest first.

        >>> time_ns, proposals = await admin.proposals()
        >>> [proposal for proposal in proposals if proposal.is_open(time_ns)]
        []
        """
        time_ns, *digests = unpack(await self._decide("list"))
        found = await asyncio.gather(*map(self.proposal, digests))
        return time_ns, [proposal for proposal in found if proposal is not None]

    async def proposal(self, digest: bytes) -> PendingCommand | None:
        """A proposal as it stands now; None if the cluster has forgotten it.

        >>> await admin.proposal(bytes(32)) is None
        True
        """
        try:
            return PendingCommand.decode(await self._decide("show", digest))
        except ApplicationError as error:
            if error.code != "no_proposal":
                raise
        return None

    async def propose(
        self,
        kind: CommandKind,
        command: bytes,
        key: SigningKey,
        *,
        valid_ns: int = VALID_NS,
        reason: str = "",
        policy: bytes = b"",
    ) -> PendingCommand:
        """Propose an admin command, with the approval of the administrator's `key`; return the proposal's state.

        `policy` is a change of the policy that is applied together with a change of the members.

        >>> from bft.governance.policy import Policy
        >>> policy = await admin.policy()
        >>> change = policy.change_to(Policy([*policy.rules, ("role", "auditor")]))
        >>> list((await admin.propose(CommandKind.POLICY, change.encode(), key)).approvals)
        ['owner']
        """
        time_ns = unpack(await self._decide("list"))[0]
        new = PendingCommand(
            self.member, time_ns, time_ns + valid_ns, kind, command, reason=reason.encode(), policy=policy
        )
        return PendingCommand.decode(await self._decide(*new.proposing(self._sign(new.digest, key))))

    async def approve(self, proposal: PendingCommand, key: SigningKey, *, seconds: bool = False) -> PendingCommand:
        """Sign exactly this proposal with the administrator's `key`; return the proposal's state.

        With `seconds` the member proposes it too, so that the first proposer alone can no longer withdraw it.

        >>> unknown = PendingCommand("north", 0, 0, CommandKind.UPGRADE, b"1.2")
        >>> try:
        ...     await admin.approve(unknown, key)
        ... except bft.ApplicationError as error:
        ...     print(error.code)
        no_proposal
        """
        word = "second" if seconds else "approve"
        return PendingCommand.decode(await self._decide(word, proposal.digest, self._sign(proposal.digest, key)))

    async def reject(self, proposal: PendingCommand, key: SigningKey) -> PendingCommand:
        """Vote against a proposal with the administrator's `key`; the proposer's vote withdraws it.

        >>> unknown = PendingCommand("north", 0, 0, CommandKind.UPGRADE, b"1.2")
        >>> try:
        ...     await admin.reject(unknown, key)
        ... except bft.ApplicationError as error:
        ...     print(error.code)
        no_proposal
        """
        signature = self._sign(rejection_of(proposal.digest), key)
        return PendingCommand.decode(await self._decide("reject", proposal.digest, signature))

    async def publish(self, files: bytes) -> None:
        """Put a release of the service into the journal; `files` is `Release.encode()`.  That approves nothing.

        Raises InvalidArgument if the release is larger than the cluster's requests may be.

        >>> async def publish_installed() -> None:
        ...     from bft.config.release import find_release
        ...     await admin.publish(find_release(client.cluster.service).encode())
        """
        try:
            await self._decide("publish", files)
        except ValueError as error:
            raise InvalidArgument(f"the release does not fit into a request of this cluster: {error}") from error

    async def declarations(self) -> Declarations:
        """The operations, tables, topics and timers that the service declares for the version in force.

        >>> (await admin.declarations())["tables"]
        {}
        """
        return msgspec.json.decode((await self._client.query(DECLARATIONS)).value, type=Declarations)

    async def end_epoch(self, epoch: int) -> None:
        """After a change of members was applied in `epoch`: return when the client is in a later epoch.

        The requests have no effect.  They keep a faulty primary from delaying the end.

        >>> await admin.end_epoch(client.cluster.epoch - 1)  # is over already
        """
        while self._client.cluster.epoch == epoch:
            with suppress(ApplicationError):
                await self.revoke(b"")

    @property
    def member(self) -> str:
        """The member for which the client speaks."""
        return self._client._identity.subject.member  # noqa: SLF001 (private to this package)

    @property
    def epochs(self) -> Epochs:
        """All epochs that the client knows, with the proofs that lead from cluster.toml to the present epoch."""
        return self._client._connection.epochs  # noqa: SLF001 (private to this package)

    def _sign(self, digest: bytes, key: SigningKey) -> bytes:
        return key.sign(self._client.cluster.domain.signing_input(MemberStatement.APPROVAL, digest))

    async def _decide(self, *words: str | bytes | int) -> bytes:
        return (await self._request(RequestKind.PROPOSAL, encode_decision(*words))).value

    async def _request(self, kind: RequestKind, operation: bytes) -> Result:
        return await self._client._order(kind, operation, None)  # noqa: SLF001 (private to this package)
