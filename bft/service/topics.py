"""A typed service's events: `Topic`."""

from collections.abc import AsyncIterator, Iterator
from typing import TYPE_CHECKING, Any, Final, Generic, NamedTuple, Protocol, TypeVar, get_args, overload

from bft.service.events import Offset, ServiceEvent
from bft.service.keys import escaped, unescaped
from bft.service.marks import require_version
from bft.service.newer_values import Unknown
from bft.service.state_machine import Context
from bft.service.values import Codec

if TYPE_CHECKING:
    from bft.proofs.event_receipt import EventReceipt

T = TypeVar("T")


class TopicEvent(NamedTuple, Generic[T]):
    """An event of a `Topic`.  To resume after it, subscribe from ``offset + 1``."""

    offset: Offset
    key: str
    value: T


class BlockingTopic(Protocol[T]):
    """A topic as `bft.sync` and the harness have it."""

    def subscribe(self, key: str | None = None, *, offset: int | None = None) -> Iterator[TopicEvent[T]]: ...

    def receipt(self, offset: int, key: str | None = None, *, fresh: bool = False) -> "EventReceipt": ...


class Topic(Generic[T]):
    """Events of the type T, declared in a service's class: ``entries = Topic[Entry]()``.

    Each event has a key, such as the account that it is about.  A subscriber follows one key, or all.  From the
    version `retired` on, `emit` raises TypeError.
    """

    _prefix: bytes
    values: Codec[T]

    def __init__(self, *, retired: int | None = None) -> None:
        if retired is not None:
            require_version(retired, "`retired` of a topic")
        self.retired: Final = retired

    def declare(self, name: str, where: str) -> None:
        """Called when the service's class is defined.  Raises TypeError."""
        declared = get_args(getattr(self, "__orig_class__", None))
        if not declared:
            raise TypeError(f"{where} needs the type of its events, as in Topic[int]()")
        self.name, self._prefix = name, name.encode() + b"/"
        self.values = Codec(declared[0], f"an event of {where}")

    def emit(self, ctx: Context, key: str, value: T) -> None:
        """Tell the subscribers, if the operation returns.  Raises as `Context.emit` does."""
        if self.retired is not None and ctx.version >= self.retired:
            raise TypeError(f"the topic {self.name} is retired since version {self.retired}")
        ctx.emit(self.prefix(key), self.values.encode(ctx, value), tenant=ctx.tenant)

    def prefix(self, key: str | None = None) -> bytes:
        """The prefix that `may_subscribe` gets for a subscription to `key`, or to all keys: ``entries/north/``."""
        return self._prefix if key is None else self._prefix + escaped(key) + b"/"

    def decode(self, event: ServiceEvent) -> TopicEvent[T]:
        """The typed form of one of this topic's events, which a newer version may have emitted.

        A value that this class cannot read at all is `Unknown`, so that no event ends a subscription.
        """
        value: Any
        try:
            value = self.values.receive(event.data)
        except (ValueError, TypeError, RecursionError):
            value = Unknown(event.data.decode(errors="replace"))
        return TopicEvent(event.offset, unescaped(event.topic[len(self._prefix) : -1]), value)

    if TYPE_CHECKING:  # the types of `client.service(...)`: see `bft.service.typed.Operation`

        def subscribe(self, key: str | None = None, *, offset: int | None = None) -> AsyncIterator[TopicEvent[T]]: ...

        async def receipt(self, offset: int, key: str | None = None, *, fresh: bool = False) -> "EventReceipt": ...

        @overload
        def __get__(self, instance: None, owner: type) -> BlockingTopic[T]: ...

        @overload
        def __get__(self, instance: object, owner: type) -> "Topic[T]": ...

        def __get__(self, instance: object, owner: type) -> object: ...
