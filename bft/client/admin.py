"""The calls of administrators, which the commands of `bft` are made of.  An application needs none of them.

    async with bft.connect("demo", identity="admin") as client:
        await Admin(client).rights(encode_access_command("enable"))

The requests of `Admin` are ordered and executed by the cluster.  `inspect`, `connected` and `StateReader` ask a single
replica instead.
"""

from bft.client._admin_connection import UselessAnswer, connected, inspect
from bft.client._client import Client
from bft.client._result import Result
from bft.client._state_reader import StateReader
from bft.protocol.messages import RequestKind

__all__ = ["Admin", "StateReader", "UselessAnswer", "connected", "inspect"]


class Admin:
    """Sends administrators' requests in the session of an open client.  The replicas check the client's rights."""

    def __init__(self, client: Client) -> None:
        self._client = client

    async def revoke(self, revocations: bytes, *, timeout: float | None = None) -> bytes:
        """Send the replicas the CA's list of revoked certificates, as `bft ca revoke` does.

        Any client may send it, because the CA's signature counts.  Returns the list that is valid now, which may be a
        newer one.

        >>> try:
        ...     await admin.revoke(b"not signed by the CA")
        ... except bft.ApplicationError as error:
        ...     print(error.code)
        no_revocations

        Raises what `Client.call` raises.
        """
        return (await self._request(RequestKind.REVOKE, revocations, timeout)).value

    async def change_replica(self, order: bytes, *, timeout: float | None = None) -> Result:
        """Send the replicas the CA's order to change one of them, as `bft cluster reconfigure` does.

        The others go on at once, and the client with them; `Client.cluster` then has the next epoch.

        >>> try:
        ...     await admin.change_replica(b"not signed by the CA")
        ... except bft.ApplicationError as error:
        ...     print(error.code)
        no_change

        Raises what `Client.call` raises.
        """
        return await self._request(RequestKind.CHANGE_REPLICA, order, timeout)

    async def appoint(self, order: bytes, *, timeout: float | None = None) -> None:
        """Send the replicas the CA's order that several administrators decide, as `bft cluster administrators` does.

        >>> try:
        ...     await admin.appoint(b"not signed by the CA")
        ... except bft.ApplicationError as error:
        ...     print(error.code)
        not_appointed

        Raises what `Client.call` raises.
        """
        await self._request(RequestKind.ADMISSION, order, timeout)

    async def rights(self, order: bytes, *, timeout: float | None = None) -> bytes:
        """Ask or change who may do what, as `bft rights` does; see docs/rights.md.

        >>> from bft.governance.access_control import Rights, encode_access_command
        >>> Rights(await admin.rights(encode_access_command("show"))).enabled
        False
        >>> try:
        ...     await admin.rights(encode_access_command("enable"))
        ... except bft.ApplicationError as error:
        ...     print(error.code)
        permission_denied

        Raises what `Client.call` raises.
        """
        return (await self._request(RequestKind.RIGHTS, order, timeout)).value

    async def upgrade(self, versions: str, *, timeout: float | None = None) -> None:
        """Order the replicas to execute by the next versions, as `bft cluster upgrade` does; see docs/operate.md.

        >>> try:
        ...     await admin.upgrade("9.9")
        ... except bft.UpgradeRefused as error:
        ...     print(error)
        the replicas do not know that version of execution, or this client may not upgrade

        Raises what `Client.call` raises.
        """
        await self._request(RequestKind.UPGRADE, versions.encode(), timeout)

    async def audit(self, after: int = 0, *, timeout: float | None = None) -> Result:
        """Ask who changed which right, quota or member, as `bft audit` does: the lines after this one.

        `bft.proofs.audit` reads the answer; its receipt is a proof for others.

        >>> from bft.proofs.audit import Answer
        >>> try:
        ...     Answer.decode((await admin.audit()).value)
        ... except bft.ApplicationError as error:
        ...     print(error.code)
        permission_denied

        Raises what `Client.call` raises.
        """
        return await self._request(RequestKind.AUDIT, after.to_bytes(8), timeout)

    async def decide(self, decision: bytes, *, timeout: float | None = None) -> bytes:
        """Propose, approve or list orders where several administrators decide, as `bft propose` does.

        See docs/rights.md, and `bft.governance.pending_commands` for the encoding.

        >>> from bft.governance.pending_commands import encode_decision
        >>> try:
        ...     await admin.decide(encode_decision("approve", bytes(32)))
        ... except bft.ApplicationError as error:
        ...     print(error.code)
        one_administrator

        Raises what `Client.call` raises.
        """
        return (await self._request(RequestKind.PROPOSAL, decision, timeout)).value

    async def _request(self, kind: RequestKind, operation: bytes, timeout: float | None) -> Result:
        return await self._client._administer(kind, operation, timeout)  # noqa: SLF001 (private to this package)
