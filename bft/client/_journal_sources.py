"""Where a `JournalReader` gets the journal from: the port, and the present replicas behind their client ports."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from typing import Final, Protocol, TypeVar

from bft.client._admin_connection import AdminConnection, BadResponse, connected
from bft.client._discovery import discover
from bft.client.identity import ClientIdentity
from bft.codec import (
    AskJournal,
    Entries,
    FetchEntries,
    FetchRecords,
    FrameMessage,
    JournalNote,
    Limits,
    Records,
    decode_body,
)
from bft.config import ClusterConfig
from bft.errors import InvalidMessage
from bft.net.tcp import explain
from bft.proofs.epochs import Epochs
from bft.protocol.messages import ReplicaId, Seq

ANSWER_S: Final = 10.0  # with the time to connect

T = TypeVar("T")


class JournalSource(Protocol):
    """One replica, which may answer anything.  Each question raises BadResponse if there is no answer."""

    @property
    def id(self) -> ReplicaId: ...

    async def note(self) -> bytes:
        """As JOURNAL_NOTE."""
        ...

    async def head(self, seq: Seq, size: int) -> tuple[bytes, bytes]:
        """As ENTRIES: a head and its proof."""
        ...

    async def chunk(self, first: Seq, offset: int) -> bytes:
        """As RECORDS."""
        ...

    async def close(self) -> None: ...


class JournalSources(Protocol):
    """The replicas that a reader may ask."""

    @property
    def are_present(self) -> bool:
        """Whether they run in the epoch that `of` is given.  A replica's files may be of any earlier epoch."""
        ...

    def of(self, config: ClusterConfig) -> Sequence[JournalSource]:
        """New sources for an epoch."""
        ...

    async def discover(self, epochs: Epochs) -> Epochs:
        """`epochs`, and the later epochs that can be found."""
        ...


class PresentReplicas:
    """`JournalSources` over the network; the replicas `without` are never asked."""

    are_present: Final = True

    def __init__(self, identity: Callable[[], ClientIdentity], without: Sequence[ReplicaId] = ()) -> None:
        self._identity = identity
        self._without = without

    def of(self, config: ClusterConfig) -> Sequence[JournalSource]:
        return [_Remote(config, each.id, self._identity) for each in config.replicas if each.id not in self._without]

    async def discover(self, epochs: Epochs) -> Epochs:
        return await discover(epochs, self._identity())


class _Remote:
    """A replica's client port.  A question that fails or is cancelled ends the connection, so no answer comes late."""

    def __init__(self, config: ClusterConfig, replica: ReplicaId, identity: Callable[[], ClientIdentity]) -> None:
        self.id: Final = replica
        self._config = config
        self._limits = Limits.of(config.parameters)
        self._identity = identity
        self._open = AsyncExitStack()
        self._connection: AdminConnection | None = None

    async def note(self) -> bytes:
        return (await self._ask(AskJournal(0), JournalNote)).note

    async def head(self, seq: Seq, size: int) -> tuple[bytes, bytes]:
        answer = await self._ask(FetchEntries(seq, size), Entries)
        return answer.head, answer.proof

    async def chunk(self, first: Seq, offset: int) -> bytes:
        return (await self._ask(FetchRecords(first, offset), Records)).data

    async def close(self) -> None:
        self._connection = None
        await self._open.aclose()

    async def _ask(self, question: FrameMessage, expected: type[T]) -> T:
        try:
            async with asyncio.timeout(ANSWER_S):
                answer = decode_body(*await self._exchange(question), self._limits).unverified
        except TimeoutError:
            raise BadResponse("too slow") from None
        except (OSError, ValueError, InvalidMessage) as error:  # the resolver raises UnicodeError for some hosts
            raise BadResponse(explain(error)) from error
        if not isinstance(answer, expected):
            raise BadResponse("answered something else")
        return answer

    async def _exchange(self, question: FrameMessage) -> tuple[int, bytes]:
        try:
            if self._connection is not None:
                with suppress(BadResponse):  # the replica may have closed an idle connection, or restarted
                    return await self._connection.ask(question)
                await self.close()
            self._connection = await self._open.enter_async_context(connected(self._config, self.id, self._identity()))
            return await self._connection.ask(question)
        except BaseException:
            await self.close()
            raise
