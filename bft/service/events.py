"""The events that a service emits: their limits, and the encoding of a subscriber's question and of the answer."""

import struct
from typing import Annotated, Final, NamedTuple, Protocol

from msgspec import Meta

from bft.errors import ApplicationError
from bft.messagepack import pack, typed_reader

TOPIC_BYTES_MAX: Final = 256
DATA_BYTES_MAX: Final = 64 << 10
PAGE_EVENTS_MAX: Final = 512  # otherwise a liar's answer could take ten times its length in a client's memory
_REVISIONS: Final = struct.Struct(">QQ")


class ServiceEvent(NamedTuple):
    """An event that a service emitted.  To resume after the event, subscribe since ``revision + 1``."""

    revision: int  #: of this event alone
    topic: bytes
    data: bytes


class EventRetention(NamedTuple):
    """How long an event stays, on the agreed clock, and how many bytes of events one tenant holds at most."""

    seconds: int = 3600
    tenant_bytes_max: int = 256 << 20


class Emit(Protocol):
    """The type of `Context.emit`."""

    def __call__(self, topic: bytes, data: bytes, *, tenant: str | None = None) -> None:
        """Emit an event, which lasts only if the operation returns.  A topic has up to 256 bytes, data up to 64 KiB.

        The event counts for `tenant`, by default the client's.  Raises ApplicationError `events_full` if that tenant
        holds too much (`StateMachine.event_retention`), and `bad_event` for a topic or data that is too long.
        """


class Subscription(NamedTuple):
    """A subscriber's question: the events from revision `since` on whose topic begins with `topic_prefix`."""

    first: int  # the revision with which the subscription began
    since: int
    topic_prefix: bytes

    def encode(self) -> bytes:
        return _REVISIONS.pack(self.first, self.since) + self.topic_prefix

    @classmethod
    def decode(cls, encoded: bytes) -> "Subscription":
        """Raises ApplicationError."""
        if not 0 <= len(encoded) - _REVISIONS.size <= TOPIC_BYTES_MAX:
            raise ApplicationError("bad_subscription", f"this takes two revisions and up to {TOPIC_BYTES_MAX} bytes")
        first, since = _REVISIONS.unpack_from(encoded)
        return cls(first, since, encoded[_REVISIONS.size :])


class EventPage(NamedTuple):
    """All events that a `Subscription` asks for, up to revision `next` but not including that revision."""

    events: Annotated[tuple[ServiceEvent, ...], Meta(max_length=PAGE_EVENTS_MAX)]
    next: int


def encode_answer(answer: EventPage | int) -> bytes:
    """Encode a page or, for a subscriber that is too late, the first revision from which on all events are kept."""
    return pack(answer)


def decode_answer(encoded: bytes) -> EventPage | int:
    """See `encode_answer`.  Raises ValueError."""
    return _read_answer(encoded)


_read_answer: Final = typed_reader(EventPage | int)  # type: ignore[arg-type]
