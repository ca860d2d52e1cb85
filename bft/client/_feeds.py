"""The two things that a client can follow: the changes of a range of keys, and the events of a service."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import ClassVar, NamedTuple, Protocol, TypeAlias, TypeVar

from bft import kv
from bft.errors import BftError, Compacted
from bft.service.events import EventsGone, Offset, ServiceEvent, Subscription, decode_answer


class Change(NamedTuple):
    """All events of one revision, applied atomically. To resume after it, watch since ``revision + 1``."""

    revision: int
    events: tuple[kv.Event, ...]


class Progress(NamedTuple):
    """There is no further event up to this offset. To resume from here, subscribe with ``offset + 1``."""

    offset: Offset


Item: TypeAlias = Change | ServiceEvent | Progress
T_co = TypeVar("T_co", bound=Item, covariant=True)


def position_of(item: Item) -> int:
    """The revision of a change of the keys, or the offset of an event."""
    return item[0]


class Feed(Protocol[T_co]):
    """Items in the order of their positions, at most one item for each position."""

    is_subscription: ClassVar[bool]  # see `bft.codec.Watch`

    def question(self, since: int) -> bytes:
        """The operation that asks a replica for the items from position `since` on."""
        ...

    def decode(self, answer: bytes) -> tuple[Sequence[T_co], int] | int:
        """The items and the position before which the items are complete; or the first position that is still kept.

        Raises ValueError.
        """
        ...

    def progress(self, position: int) -> T_co:
        """The item that tells the caller that there is nothing else up to `position`."""
        ...

    def too_late(self, oldest: int) -> BftError:
        """The error for a caller that asks for items before position `oldest`."""
        ...


@dataclass(frozen=True, slots=True)
class KeyFeed:
    """The changes of start <= key < end in the key-value service."""

    is_subscription: ClassVar[bool] = False
    start: bytes
    end: bytes | None
    previous: bool

    def question(self, since: int) -> bytes:
        return kv.encode_events(since, self.start, self.end, previous=self.previous)

    def decode(self, answer: bytes) -> tuple[Sequence[Change], int] | int:
        page = kv.decode_events(answer)
        return page if isinstance(page, int) else (changes_of(page.events), page.next)

    def progress(self, position: int) -> Change:
        return Change(position, ())

    def too_late(self, oldest: int) -> BftError:
        return Compacted(oldest)


def changes_of(events: Sequence[kv.Event]) -> list[Change]:
    """Group the events by revision."""
    return [Change(revision, tuple(group)) for revision, group in groupby(events, key=lambda event: event.revision)]


@dataclass(frozen=True, slots=True)
class TopicFeed:
    """The events of a service whose topic begins with a prefix, for a subscription that begins with `first`."""

    is_subscription: ClassVar[bool] = True
    topic_prefix: bytes
    first: int

    def question(self, since: int) -> bytes:
        return Subscription(self.first, since, self.topic_prefix).encode()

    def decode(self, answer: bytes) -> tuple[Sequence[ServiceEvent], int] | int:
        return decode_answer(answer)

    def progress(self, position: int) -> Progress:
        return Progress(Offset(position))

    def too_late(self, oldest: int) -> BftError:
        return EventsGone(oldest)
