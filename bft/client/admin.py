"""The admin calls behind the commands of `bft`. An application needs no admin call.

async with bft.connect("demo", identity="admin") as client:
        await Admin(client).rights(encode_access_command("enable"))

The requests of `Admin` are ordered and executed by the cluster.  `inspect`, `connected` and `StateReader` ask a single
replica instead.
"""

from bft.client._admin_connection import BadResponse, connected, inspect
from bft.client._client import Client
from bft.client._result import Result
from bft.client._state_reader import StateReader
from bft.protocol.messages import RequestKind

__all__ = ["Admin", "BadResponse", "StateReader", "connected", "inspect"]


class Admin:
    """Sends admin commands in the session of an open client. The replicas check the client's access rights."""

    def __init__(self, client: Client) -> None:
        self._client = client

    async def revoke(self, revocations: bytes, *, timeout: float | None = None) -> bytes:
        """Send the replicas the CA's list of revoked certificates, as `bft ca revoke` does.

        Any client may send the list, because the CA's signature counts.  Returns the current list, which may be newer.

        >>> try:
        ...     await admin.revoke(b"not signed by the CA")
        ... except bft.ApplicationError as error:
        ...     print(error.code)
        no_revocations

        Raises the errors of `Client.call`.
        """
        return (await self._request(RequestKind.REVOKE, revocations, timeout)).value

    async def change_replica(self, command: bytes, *, timeout: float | None = None) -> Result:
        """Send the CA's admin command to change one replica, as `bft cluster reconfigure` does.

        The other replicas continue at once, and the client follows; `Client.cluster` then has the next epoch.

        >>> try:
        ...     await admin.change_replica(b"not signed by the CA")
        ... except bft.ApplicationError as error:
        ...     print(error.code)
        no_change

        Raises the errors of `Client.call`.
        """
        return await self._request(RequestKind.CHANGE_REPLICA, command, timeout)

    async def appoint(self, command: bytes, *, timeout: float | None = None) -> None:
        """Send the CA's admin command that appoints several administrators, as `bft cluster administrators` does.

        >>> try:
        ...     await admin.appoint(b"not signed by the CA")
        ... except bft.ApplicationError as error:
        ...     print(error.code)
        not_appointed

        Raises the errors of `Client.call`.
        """
        await self._request(RequestKind.ADMISSION, command, timeout)

    async def rights(self, command: bytes, *, timeout: float | None = None) -> bytes:
        """Show or change the access rights, as `bft rights` does; see docs/rights.md.

        >>> from bft.governance.access_control import AccessControl, encode_access_command
        >>> AccessControl(await admin.rights(encode_access_command("show"))).enabled
        False
        >>> try:
        ...     await admin.rights(encode_access_command("enable"))
        ... except bft.ApplicationError as error:
        ...     print(error.code)
        permission_denied

        Raises the errors of `Client.call`.
        """
        return (await self._request(RequestKind.RIGHTS, command, timeout)).value

    async def upgrade(self, versions: str, *, timeout: float | None = None) -> None:
        """Switch the cluster to the next execution versions, as `bft cluster upgrade` does; see docs/operate.md.

        >>> try:
        ...     await admin.upgrade("9.9")
        ... except bft.UpgradeRefused as error:
        ...     print(error)
        the replicas do not know that version of execution, or this client may not upgrade

        Raises the errors of `Client.call`.
        """
        await self._request(RequestKind.UPGRADE, versions.encode(), timeout)

    async def audit(self, after: int = 0, *, timeout: float | None = None) -> Result:
        """Read the audit log of access rights, quotas and members after line `after`, as `bft audit` does.

        `bft.proofs.audit` reads the answer; the result's receipt is a proof for third parties.

        >>> from bft.proofs.audit import AuditAnswer
        >>> try:
        ...     AuditAnswer.decode((await admin.audit()).value)
        ... except bft.ApplicationError as error:
        ...     print(error.code)
        permission_denied

        Raises the errors of `Client.call`.
        """
        return await self._request(RequestKind.AUDIT, after.to_bytes(8), timeout)

    async def decide(self, decision: bytes, *, timeout: float | None = None) -> bytes:
        """Propose, approve or list admin commands where several administrators decide, as `bft propose` does.

        See docs/rights.md, and `bft.governance.pending_commands` for the encoding.

        >>> from bft.governance.pending_commands import encode_decision
        >>> try:
        ...     await admin.decide(encode_decision("approve", bytes(32)))
        ... except bft.ApplicationError as error:
        ...     print(error.code)
        one_administrator

        Raises the errors of `Client.call`.
        """
        return (await self._request(RequestKind.PROPOSAL, decision, timeout)).value

    async def _request(self, kind: RequestKind, operation: bytes, timeout: float | None) -> Result:
        return await self._client._administer(kind, operation, timeout)  # noqa: SLF001 (private to this package)
