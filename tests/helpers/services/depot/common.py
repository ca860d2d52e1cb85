"""The part of the depot that is the same in both releases."""

from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, timedelta
from decimal import Decimal
from functools import cache
from typing import Annotated, Any

import bft.service
from bft.service import (
    ApplicationError,
    Context,
    EventRetention,
    Meta,
    Opening,
    Page,
    ReadContext,
    Record,
    Seal,
    Sealed,
    Table,
    Topic,
    operation,
    query,
    timer,
)

from . import probes
from .samples import DAY, NOON, SAMPLES, Money
from .shelves import Shelves

PRICE = Seal("price", Money)
PLACE = ("vase", 7)
_COMMITMENTS = {  # by the sealed JSON, with a salt of zeros
    '"70.00"': "0869be258ba63d73f7b8d86d688048d7542e25823b9207fd617d61e99d8ae86a",
    "70": "817f1f190a8b35e18991a49cbe25d34b80e1091718f693eff0c223d86666f898",
    "{": "c164580d590da97a3ea3baaf5425b14ae1e9b9b2d9c2bf6fbc81ae6add6756c4",
}
_REMINDER_NS = 200_000_000


class Crate(Record):
    code: str
    shelf: int | None


def _undone(ctx: Context, action: Callable[[], object]) -> None:
    with suppress(LookupError), ctx.atomic():
        action()
        raise LookupError


_NAMES_IN_PROBES = {
    **{name: getattr(bft.service, name) for name in bft.service.__all__},
    **{each.__name__: each for each in (Crate, Decimal, datetime, timedelta)},
    "DAY": DAY,
    "NOON": NOON,
    "PLACE": PLACE,
    "PRICE": PRICE,
    "SEALED": {
        json: (Sealed(bytes.fromhex(each), {}), Opening(bytes(32), json)) for json, each in _COMMITMENTS.items()
    },
    "VALUES": {name: sample.values[0] for name, sample in SAMPLES.items()},
    "undone": _undone,
}


@cache
def _compiled(probe: str) -> Any:
    if probe not in probes.ALL:
        raise ApplicationError("unknown_probe", "only the listed probes are evaluated")
    return eval(f"lambda self, ctx: ({probe})", _NAMES_IN_PROBES)  # noqa: S307


class Common(Shelves):  # type: ignore[misc]
    values = Table[str, str]()
    news = Topic[str]()
    bells = Topic[str]()
    notes = Table[str, str]()
    crates = Table[tuple[str, int], Crate]()
    by_code = crates.index(lambda crate: crate.code, unique=True)
    by_shelf = crates.index(lambda crate: crate.shelf)
    by_place = crates.index(lambda crate: (crate.shelf, crate.code))
    piles = Table[tuple[str, int], list[str]]()

    # --- named values: each write is announced immediately, and once more by a timer

    @operation
    def put(self, ctx: Context, key: Annotated[str, Meta(max_length=16)], value: str) -> None:
        self.values.put(ctx, key, value)
        self.news.emit(ctx, key, f"written {value}")
        self.remind.schedule(ctx, ctx.time_ns + _REMINDER_NS, key=key, value=value)

    @timer
    def remind(self, ctx: Context, key: str, value: str) -> None:
        self.news.emit(ctx, key, f"reminded {value}")

    @query
    def get(self, ctx: ReadContext, key: str) -> str | None:
        return self.values.get(ctx, key)

    @operation
    def spoil(self, ctx: Context, key: str) -> None:
        """Write and then refuse, so that the replicas have to roll the write back."""
        self.values.put(ctx, key, "spoiled")
        raise ApplicationError("declined", "the service declines")

    @operation(role="teller")
    def unlock(self, ctx: Context) -> None:
        """No client has the role, so bft itself refuses the call."""

    # --- timers

    @operation
    def set_bell(self, ctx: Context, at: datetime | int, text: str) -> None:
        self.ring.schedule(ctx, at, text)

    @timer
    def ring(self, ctx: Context, text: str = "bell") -> None:
        is_clerk = ctx.grants is not None and ctx.grants.holds("clerk")
        self.bells.emit(ctx, ctx.client_name, f"{text} {is_clerk} {ctx.user!r} {ctx.now_ns}")
        if text == "jammed" and not self.values.has(ctx, "oil"):
            raise RuntimeError("this timer fails until there is oil")

    # --- pages that end before their limit

    @operation
    def pile_up(self, ctx: Context, pile: str, rows: int, items: int, text: str) -> None:
        for number in range(rows):
            self.piles.put(ctx, (pile, number), [text] * items)

    @query(role="clerk")
    def leaf_through(self, ctx: ReadContext, pile: str, limit: int | None = None) -> tuple[int, str | None]:
        page: Page[tuple[str, int], list[str]]
        page = self.piles.page(ctx, pile) if limit is None else self.piles.page(ctx, pile, limit=limit)
        return len(page.items), page.cursor

    @operation
    def peal(self, ctx: Context, count: int) -> None:
        for _ in range(count):
            self.bells.emit(ctx, "peal", "")

    # --- probes

    @operation
    def evaluate(self, ctx: Context, probe: str, depth: int = 0, keep: bool = True) -> str:
        outcome = self._outcome(ctx, probe, depth)
        if not keep:
            raise ApplicationError("undone", "the caller wants the state to stay as it is")
        return outcome

    @query
    def inspect(self, ctx: ReadContext, probe: str, depth: int = 0) -> str:
        return self._outcome(ctx, probe, depth)

    def _outcome(self, ctx: ReadContext, probe: str, depth: int) -> str:
        """A service can put the text of an exception into a result, so that text is recorded too."""
        action = _compiled(probe)
        try:
            return ascii(self._descend(ctx, action, depth))
        except RecursionError:
            raise
        except ApplicationError as error:
            return f"{error.code}: {error.message}"
        except (RuntimeError, TypeError, ValueError) as error:
            return f"{type(error).__name__}: {error}"

    def _descend(self, ctx: ReadContext, action: Any, depth: int) -> object:
        return self._descend(ctx, action, depth - 1) if depth else action(self, ctx)

    # --- hooks

    def event_retention(self, version: int) -> EventRetention:
        return EventRetention(seconds=3000 + version, tenant_bytes_max=1 << 30)

    def may_subscribe(self, ctx: ReadContext, topic_prefix: bytes) -> bool:
        return bool(super().may_subscribe(ctx, topic_prefix)) or ctx.client_name == "ada"
