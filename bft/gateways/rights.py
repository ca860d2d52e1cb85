"""Keeps large operations out of the journal if the gateway's own identity does not have the rights for them."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from bft.client import Client
from bft.client.admin import Admin
from bft.common.config.cluster import KEY_VALUE
from bft.errors import ApplicationError, Timeout
from bft.gateways.shared_read import SharedRead
from bft.governance.policy import Policy
from bft.kv.permissions import permit_keys
from bft.protocol.contract.grants import Grants
from bft.protocol.contract.wording import sentence_for
from bft.protocol.rules.messages import fields_of
from bft.protocol.rules.refusals import DENIED

_SMALL_BYTES: Final = 1024  # any request adds about this much to the journal

type Permit = Callable[[Grants | None], None]  # raises ApplicationError; None means that access control is disabled


def reworded(refusal: ApplicationError) -> ApplicationError:
    """Return a refusal from `bft.protocol.rules.refusals` as the SDK would report it if it came from the replicas."""
    return ApplicationError(refusal.code, sentence_for(refusal.code, fields_of(refusal)))


class OwnRights:
    """The gateway's view of its rights, which it first reads when the replicas deny a large operation.

    The policy can change at any time, so the gateway reads it again before each refusal.  That read is itself ordered,
    so it only replaces operations that are larger than the policy.
    """

    def __init__(self, client: Client, refresh: Callable[[], Awaitable[object]] | None = None) -> None:
        """`refresh` is called before a refusal, to read again anything else on which a `Permit` depends."""
        self._refresh: Final = refresh
        self._client: Final = client
        self._policy: Final = SharedRead(self._read_policy)

    async def order[T](self, operation: bytes, send: Callable[[], Awaitable[T]], permit: Permit | None = None) -> T:
        """Return the result of `send`, unless `permit` refuses.  By default, check the keys of a store's operation."""
        known = self._policy.known
        if len(operation) <= _SMALL_BYTES + (0 if known is None else len(known.record)):
            return await send()
        if permit is None:
            if self._client.cluster.service != KEY_VALUE:  # only the service knows what these bytes mean
                return await send()
            permit = partial(permit_keys, operation)
        try:
            self._check(known, permit)
        except ApplicationError:
            if self._refresh is not None:
                await self._refresh()
            self._check(await self._policy.latest(), permit)
        try:
            return await send()
        except ApplicationError as refusal:
            if refusal.code == DENIED:
                with suppress(Timeout):
                    await self._policy.latest()
            raise

    async def _read_policy(self) -> Policy:
        try:
            return await Admin(self._client).policy()
        except Timeout as error:  # this read timed out, not the caller's operation
            raise Timeout("the cluster is not responding, so the operation was not sent", ambiguous=False) from error

    def _check(self, policy: Policy | None, permit: Permit) -> None:
        if policy is not None:
            try:
                permit(policy.of(self._client.status().client))
            except ApplicationError as refusal:
                raise reworded(refusal) from None
