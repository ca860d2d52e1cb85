"""The events that a service emits: their limits, and the encoding of a subscriber's question and of the answer."""

import struct
from collections.abc import Callable
from typing import Annotated, Final, NamedTuple, Protocol

from msgspec import Meta

from bft.errors import BftError
from bft.messagepack import pack, typed_reader
from bft.rules.limits import (
    EVENT_BYTES_PER_TENANT,
    EVENT_RETENTION_S,
    PAGE_EVENTS_MAX,
    TOPIC_BYTES_MAX,
)
from bft.rules.refusals import RefusalKind

_OFFSETS: Final = struct.Struct(">QQ")


class Offset(int):
    """A place in the order of a service's operations and events; ``int(offset)`` is the number to store.

    The revisions of the key-value store are another counter.  So the SDK refuses an Offset in place of a revision.
    """

    __slots__ = ()

    def __add__(self, steps: int) -> "Offset":
        return Offset(moved) if (moved := super().__add__(steps)) is not NotImplemented else moved

    __radd__ = __add__

    def __sub__(self, other: int) -> int:
        """An Offset, or the distance to another Offset."""
        moved = super().__sub__(other)
        return moved if moved is NotImplemented or isinstance(other, Offset) else Offset(moved)


class EventsGone(BftError):
    """The subscriber is too late: the replicas keep all events only from `offset` on."""

    def __init__(self, offset: int) -> None:
        super().__init__(f"the events before offset {offset} are gone: read the present state, and subscribe again")
        self.offset = Offset(offset)


class ServiceEvent(NamedTuple):
    """An event that a service emitted.  To resume after it, subscribe with ``offset + 1``."""

    offset: Offset  #: of this event alone
    topic: bytes
    data: bytes


class EventRetention(NamedTuple):
    """How long an event stays, on the agreed clock, and how many bytes of events one tenant holds at most."""

    seconds: int = EVENT_RETENTION_S
    tenant_bytes_max: int = EVENT_BYTES_PER_TENANT


class Emit(Protocol):
    """The type of `Context.emit`."""

    def __call__(self, topic: bytes, data: bytes, *, tenant: str | None = None) -> None:
        """Emit an event, which lasts only if the operation returns.  A topic has up to 256 bytes, data up to 64 KiB.

        The event counts for `tenant`, by default the client's.  Raises ApplicationError `events_full` if that tenant
        holds too much (`StateMachine.event_retention`), and `bad_event` for a topic or data that is too long.
        """


class Subscription(NamedTuple):
    """A subscriber's question: the events from offset `since` on whose topic begins with `topic_prefix`."""

    first: int  # the offset with which the subscription began
    since: int
    topic_prefix: bytes

    def encode(self) -> bytes:
        return _OFFSETS.pack(self.first, self.since) + self.topic_prefix

    @classmethod
    def decode(cls, encoded: bytes) -> "Subscription":
        """Raises ApplicationError."""
        if not 0 <= len(encoded) - _OFFSETS.size <= TOPIC_BYTES_MAX:
            raise RefusalKind.SUBSCRIPTION_MALFORMED.error(bytes_max=TOPIC_BYTES_MAX)
        first, since = _OFFSETS.unpack_from(encoded)
        return cls(first, since, encoded[_OFFSETS.size :])


class EventPage(NamedTuple):
    """All events that a `Subscription` asks for, up to offset `next` but not including that offset."""

    events: tuple[ServiceEvent, ...]
    next: int


def encode_answer(answer: EventPage | int) -> bytes:
    """Encode a page or, for a subscriber that is too late, the first offset from which on all events are kept."""
    if isinstance(answer, int):
        return pack(answer)
    return pack(([(int(offset), topic, data) for offset, topic, data in answer.events], answer.next))


def decode_answer(encoded: bytes) -> EventPage | int:
    """See `encode_answer`.  Raises ValueError."""
    answer = _read_answer(encoded)
    if isinstance(answer, int):
        return answer
    events, following = answer
    return EventPage(tuple([ServiceEvent(Offset(offset), topic, data) for offset, topic, data in events]), following)


_Page = tuple[Annotated[list[tuple[int, bytes, bytes]], Meta(max_length=PAGE_EVENTS_MAX)], int]
_read_answer: Final[Callable[[bytes], _Page | int]] = typed_reader(_Page | int)  # type: ignore[arg-type]
