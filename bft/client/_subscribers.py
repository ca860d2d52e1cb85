"""Subscriptions on behalf of a user, whose name the replicas accept only from version 4 of execution on.

Until then the client leaves the name out.  Neither a faulty replica nor a user can cause that later: the client decides
by a linearizable read, which contains nothing from the user and which version 4 answers without calling the service.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator
from contextlib import aclosing
from datetime import timedelta
from typing import Final, Protocol

from msgspec.structs import replace

from bft.client._errors import DISK_FULL
from bft.client._feeds import Feed, Progress, TopicFeed
from bft.client._result import Read
from bft.client._watch import PAUSE_S, ClientWatches
from bft.errors import ApplicationError, Overloaded, Timeout
from bft.protocol.contract.events import ACCEPTS_USERS, ServiceEvent

_log: Final = logging.getLogger("bft.client")


class _Query(Protocol):
    async def __call__(self, operation: bytes, *, timeout: float | timedelta | None) -> Read: ...


class Subscribers:
    """Sends the names of one client's users as soon as the cluster accepts them."""

    def __init__(self, query: _Query) -> None:
        self._query = query
        self._are_named = False  # once true it stays true, because a version is never lowered
        self._has_warned = False

    async def are_named(self, timeout: float | timedelta | None) -> bool:
        """Return whether the replicas accept a subscriber's name.  Raises the same errors as `Client.query`."""
        if not self._are_named and await self._ask(timeout):
            self._are_named = True
        if not (self._are_named or self._has_warned):
            self._has_warned = True
            _log.warning(
                "users can read each other's events, because `may_subscribe` gets their names only from version 4 of "
                "execution on: run `bft cluster upgrade`"
            )
        return self._are_named

    async def _ask(self, timeout: float | timedelta | None) -> bool:
        try:
            return (await self._query(ACCEPTS_USERS, timeout=timeout)).value == b"true"
        except ApplicationError as refusal:
            if refusal.code == DISK_FULL:  # the query was not executed, so this says nothing about the version
                raise
            return False

    async def _wait_for_answer(self) -> bool:
        """Like `are_named`, but outlasts an outage, as a subscription does."""
        while True:
            try:
                return await self.are_named(None)
            except (Timeout, Overloaded):
                await asyncio.sleep(PAUSE_S)

    async def follow(
        self, watches: ClientWatches, feed: TopicFeed, *, progress: bool
    ) -> AsyncGenerator[ServiceEvent | Progress, None]:
        """Yield the feed's events.  A subscription that began without its user's name sends it after the upgrade."""
        since = feed.first
        if feed.user is not None and not await self._wait_for_answer():
            unnamed: Feed[ServiceEvent | Progress] = replace(feed, user=None)
            async with aclosing(
                watches.follow(unnamed, since, progress=progress, until=self._wait_for_answer)
            ) as events:
                async for event in events:
                    since = event.offset + 1
                    yield event
        named: Feed[ServiceEvent | Progress] = feed
        async with aclosing(watches.follow(named, since, progress=progress)) as events:
            async for event in events:
                yield event
