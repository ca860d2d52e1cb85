"""The admin calls used by the `bft` command line. Applications do not need them.

Requests made through `Admin` are ordered and executed by the cluster. In contrast, `inspect`, `connected`, `discover`,
`StateReader` and `JournalReader` talk to individual replicas.
"""

import asyncio
from contextlib import suppress
from typing import Final

import msgspec.json

from bft.client._client import Client
from bft.client._direct.admin_connection import AccessDenied, BadResponse, ask_for_json, connected, inspect
from bft.client._direct.discovery import discover
from bft.client._journal.reader import POLL_S, JournalReader, NotServed, ProvenHead, journal_batches
from bft.client._journal.sources import JournalSources, PresentReplicas
from bft.client._proofs.receipts import Prover, WithReceipt
from bft.client._result import Result
from bft.client.admin._state_reader import NoRight, StateReader
from bft.common.proofs.epochs import Epochs
from bft.errors import ApplicationError, InvalidArgument
from bft.governance.pending_commands import CommandKind, PendingCommand, encode_decision, rejection_of
from bft.governance.policy import Policy
from bft.governance.settings import decode_settings
from bft.protocol.contract.canonical import DECLARATIONS
from bft.protocol.messagepack import unpack
from bft.protocol.messages import WANTS_CHECKPOINT, RequestKind
from bft.protocol.values.declarations import Declarations
from bft_crypto.keys import SigningKey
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
    "journal_batches",
]

VALID_NS: Final = 7 * 86_400 * 10**9


class Admin:
    """Sends governance requests over the session of an open client.

    All methods except `revoke`, `policy`, `order_nothing` and `covering_checkpoint` require an admin certificate, and
    act on behalf of the member that issued it. Every method can raise the same errors as `Client.call`.
    """

    def __init__(self, client: Client) -> None:
        self._client = client

    async def revoke(self, revocations: bytes) -> bytes:
        """Submit a revocation list signed by a CA of the client's member, and return that CA's current list.

        >>> try:
        ...     await admin.revoke(b"not signed by a CA")
        ... except bft.ApplicationError as error:
        ...     print(error.code)
        no_revocations
        """
        return (await self._request(RequestKind.REVOKE, revocations)).value

    async def policy(self) -> Policy:
        """Return the current policy. A client without an admin certificate only sees its own roles.

        >>> (await admin.policy()).enabled
        False
        """
        return Policy.decode((await self._request(RequestKind.POLICY, b"")).value)

    async def order_nothing(self) -> int:
        """Send a no-op request that asks the primary to hurry to a checkpoint, and return its batch's sequence number.

        >>> await admin.order_nothing() > 0
        True
        """
        return (await self._request(RequestKind.OFFSET, WANTS_CHECKPOINT)).seq

    async def covering_checkpoint(self) -> int:
        """Return a checkpoint that covers everything acknowledged before this call. It may not be stable yet.

        The cluster is advanced with no-op requests only if a batch has followed its latest checkpoint.

        >>> await admin.order_nothing() <= await admin.covering_checkpoint()
        True
        """
        return await self._client._covering_checkpoint()  # noqa: SLF001 (private to this package)

    async def settings(self) -> dict[str, int]:
        """Return the settings that have been changed by admin commands. All others still have their initial values.

        >>> await admin.settings()
        {}
        """
        return decode_settings((await self._request(RequestKind.SETTINGS, b"")).value)

    async def audit(self, after: int = 0) -> Result:
        """Return the lines of the audit trail that follow line `after`, to be decoded with `bft.common.proofs.audit`.

        >>> from bft.common.proofs.audit import AuditAnswer
        >>> answer = AuditAnswer.decode((await admin.audit()).value)
        """
        return await self._request(RequestKind.AUDIT, after.to_bytes(8))

    async def audit_with_receipt(self, after: int = 0) -> WithReceipt[Result]:
        """Return the lines of the audit trail that follow line `after`, with a receipt. May also raise NoReceipt.

        >>> result, receipt = await admin.audit_with_receipt()
        """
        prover = Prover(self._client._order)  # noqa: SLF001 (private to this package)
        return await prover.proven(prover.send(RequestKind.AUDIT, after.to_bytes(8), None))

    async def proposals(self) -> tuple[int, list[PendingCommand]]:
        """Return the agreed time in nanoseconds and a list of all proposals, oldest first.

        >>> time_ns, proposals = await admin.proposals()
        >>> [proposal for proposal in proposals if proposal.is_open(time_ns)]
        []
        """
        time_ns, *digests = unpack(await self._decide("list"))
        found = await asyncio.gather(*map(self.proposal, digests))
        return time_ns, [proposal for proposal in found if proposal is not None]

    async def proposal(self, digest: bytes) -> PendingCommand | None:
        """Return the current state of a proposal, or None if the cluster no longer has it.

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
        revocations: bytes = b"",
    ) -> PendingCommand:
        """Propose an admin command, approving it with the administrator's `key`, and return the proposal's state.

        `policy` is an optional policy change to apply together with a membership change, and `revocations` is the
        revocation list of a CA that joins with it, which requires version 6 of execution.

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
        words = new.proposing(self._sign(new.digest, key))
        if revocations:
            words = ("admit", revocations, *words[2:])
        return PendingCommand.decode(await self._decide(*words))

    async def approve(self, proposal: PendingCommand, key: SigningKey, *, seconds: bool = False) -> PendingCommand:
        """Approve this exact proposal by signing it with the administrator's `key`, and return its new state.

        If `seconds` is true, the member also becomes a proposer, so that the original proposer can no longer withdraw
        the proposal alone.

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
        """Vote against a proposal with the administrator's `key`. If the proposer does so, the proposal is withdrawn.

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
        """Publish a release of the service to the journal. Publishing a release does not approve it.

        `files` is the output of `Release.encode()`. Raises InvalidArgument if the release exceeds the cluster's maximum
        request size.

        >>> async def publish_installed() -> None:
        ...     from bft.releases.release import find_release
        ...     await admin.publish(find_release(client.cluster.service).encode())
        """
        try:
            await self._decide("publish", files)
        except ValueError as error:
            raise InvalidArgument(f"the release does not fit into a request to this cluster: {error}") from error

    async def declarations(self) -> Declarations:
        """Return the operations, tables, topics and timers that the service declares for the current version.

        >>> (await admin.declarations())["tables"]
        {}
        """
        return msgspec.json.decode((await self._client.query(DECLARATIONS)).value, type=Declarations)

    async def end_epoch(self, epoch: int) -> None:
        """Wait until the client has moved past `epoch`, in which a membership change has been applied.

        Meanwhile the client sends no-op requests, which keep a faulty primary from delaying the end of the epoch.

        >>> await admin.end_epoch(client.cluster.epoch - 1)  # is over already
        """
        while self._client.cluster.epoch == epoch:
            with suppress(ApplicationError):
                await self.revoke(b"")

    @property
    def member(self) -> str:
        """The member on whose behalf the client acts."""
        return self._client._identity.subject.member  # noqa: SLF001 (private to this package)

    @property
    def epochs(self) -> Epochs:
        """All epochs known to the client, with the proofs that lead from cluster.toml to the current epoch."""
        return self._client._connection.epochs  # noqa: SLF001 (private to this package)

    def _sign(self, digest: bytes, key: SigningKey) -> bytes:
        return key.sign(self._client.cluster.domain.signing_input(MemberStatement.APPROVAL, digest))

    async def _decide(self, *words: str | bytes | int) -> bytes:
        return (await self._request(RequestKind.PROPOSAL, encode_decision(*words))).value

    async def _request(self, kind: RequestKind, operation: bytes) -> Result:
        return await self._client._order(kind, operation, None)  # noqa: SLF001 (private to this package)
