"""`Topic`, the events of a typed service."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol, get_args, overload

from bft.protocol.contract.call_stack import uncounted
from bft.protocol.contract.events import Offset, ServiceEvent
from bft.protocol.contract.state_machine import Context
from bft.protocol.values.codec import Codec
from bft.protocol.values.keys import escaped, unescaped
from bft.protocol.values.marks import require_version
from bft.protocol.values.newer_values import Unknown
from bft.service.usage import used_as
from bft_crypto.names import tenant_of

if TYPE_CHECKING:
    import bft  # the proxies of a client return the receipts of the SDK


class TopicEvent[T](NamedTuple):
    """An event of a `Topic`.  To resume after it, subscribe from ``offset + 1``."""

    offset: Offset
    key: str
    value: T


class BlockingTopic[T](Protocol):
    """The blocking form of a topic, as provided by `bft.sync` and the test harness."""

    def subscribe(self, key: str | None = None, *, offset: int | None = None) -> Iterator[TopicEvent[T]]: ...

    def receipt(self, offset: int, key: str | None = None, *, fresh: bool = True) -> bft.EventReceipt: ...


class Topic[T]:
    """A stream of events of type T, declared as an attribute of the service's class: ``entries = Topic[Entry]()``.

    Each event has a key, such as the account that it concerns.  A subscriber can follow a single key or all of them.
    If `retired` is specified, `emit` raises TypeError from that version on.
    """

    _prefix: bytes
    values: Codec[T]

    @used_as("entries = Topic[Entry]()")
    def __init__(self, *, retired: int | None = None) -> None:
        if retired is not None:
            require_version(retired, "`retired` of a topic")
        self.retired: Final = retired

    def declare(self, name: str, where: str) -> None:
        """Set the topic's name and type when the service's class is defined.

        Raises TypeError if the type is missing or unsupported.
        """
        declared = get_args(getattr(self, "__orig_class__", None))
        if not declared:
            raise TypeError(f"{where} must specify the type of its events, as in Topic[int]()")
        self.name = name
        self._prefix = name.encode() + b"/"
        self.values = Codec(declared[0], f"an event of {where}")

    @uncounted
    def emit(self, ctx: Context, key: str, value: T) -> None:
        """Emit an event, which subscribers receive only if the operation succeeds.

        Raises the same errors as `Context.emit`.
        """
        if self.retired is not None and ctx.version >= self.retired:
            raise TypeError(f"cannot emit to the topic {self.name}: it was retired in version {self.retired}")
        ctx.emit(self._prefix_of(key), self.values.encode(ctx, value), tenant=tenant_of(ctx.client_name))

    @uncounted
    def prefix(self, key: str | None = None) -> bytes:
        """Return the prefix that is passed to `may_subscribe` for a subscription to `key`, or to all keys if None.

        For example, the prefix for the key ``north`` of the topic ``entries`` is ``entries/north/``.
        """
        return self._prefix_of(key)

    def _prefix_of(self, key: str | None) -> bytes:
        return self._prefix if key is None else self._prefix + escaped(key) + b"/"

    @uncounted
    def decode(self, event: ServiceEvent) -> TopicEvent[T]:
        """Decode one of this topic's events, which may have been emitted by a newer version of the service.

        A value that this class cannot decode at all is returned as `Unknown`, so that no event can end a subscription.
        """
        value: Any
        try:
            value = self.values.receive(event.data)
        except ValueError, TypeError, RecursionError:
            value = Unknown(event.data.decode(errors="replace"))
        return TopicEvent(event.offset, unescaped(event.topic[len(self._prefix) : -1]), value)

    if TYPE_CHECKING:  # the types of `client.service(...)`: see `bft.service.typed.Operation`

        def subscribe(self, key: str | None = None, *, offset: int | None = None) -> bft.Stream[TopicEvent[T]]: ...

        async def receipt(self, offset: int, key: str | None = None, *, fresh: bool = True) -> bft.EventReceipt: ...

        @overload
        def __get__(self, instance: None, owner: type) -> BlockingTopic[T]: ...

        @overload
        def __get__(self, instance: object, owner: type) -> Topic[T]: ...

        def __get__(self, instance: object, owner: type) -> object: ...
