"""A service and a store, with the histories from which release 0.5.0 wrote the databases in release_0_5/."""

from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from typing import Annotated

from bft import kv
from bft.common.config.policy import read_policy
from bft.errors import ApplicationError
from bft.protocol.contract.canonical import dumps_in_order
from bft.service import Context, Record, Service, Table, Topic, operation, places
from tests.helpers.execution.journaled import Journaled, of_service, typed
from tests.helpers.sql.comparison import Copied

Money = Annotated[Decimal, places(2)]
NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)


class Offer(Record):
    price: Money | None
    until: datetime
    warranty: timedelta


class Article(Record):
    price: Money
    stock: int
    until: datetime
    offer: Offer


class Shop(Service):
    articles = Table[str, Article]()
    sales = Topic[Money]()

    @operation
    def put(self, ctx: Context, name: str, article: Article) -> None:
        self.articles.put(ctx, name, article)

    @operation
    def sell(self, ctx: Context, price: Money, notes: dict[str, str]) -> Money:
        if price > 1000:
            raise ApplicationError("too_dear", "nobody pays that much")
        self.sales.emit(ctx, "all", price)
        return price


def stock(copied: Copied) -> None:
    """Each field is smallest for the cup, and largest for the vase."""
    for name, price, count, until, seconds in [
        ("cup", "9.90", 9, NOON.astimezone(timezone(timedelta(hours=5))), 90),
        ("bowl", "25.00", 10, NOON + timedelta(milliseconds=500), 100),
        ("vase", "100.00", 2**70, NOON + timedelta(hours=1), 1000),
    ]:
        offer = Offer(Decimal(price), until, timedelta(seconds=seconds))
        copied.calls.put(name, Article(Decimal(price), count, until, offer))


NOTES = {"1.50": 'a 2.50 "3.50', "code": "007.5", "zero": "-0.0"}  # none of these is a decimal


def selling() -> Journaled:
    policy = {"access_control": True, "roles": {"act-for-users": {}}, "grants": {"north/*": ["act-for-users"]}}
    cluster = Journaled(of_service(f"{__name__}:Shop", policy=read_policy(policy, "test")), Shop)
    cluster.call("north/ada", typed("sell", price="9.90", notes=NOTES))
    for price in ("100.00", "5000.00"):
        cluster.call("north/ada", dumps_in_order(["sell", {"price": price, "notes": {}}, "alice"]))
    return cluster


def storing() -> Journaled:
    """Of each kind of write, one takes effect and one does not."""
    cluster = Journaled()
    never = [kv.Compare.exists("absent")]
    for each in (
        kv.encode_put("", "refused"),
        kv.encode_put("k", "1.50"),
        kv.encode_cas("k", "other", "never"),
        kv.encode_cas("k", "1.50", "2"),
        kv.encode_txn(never, [kv.Put("never", "1")], [kv.Get("k")]),
        kv.encode_txn(never, [], [kv.Put("otherwise", "1")]),
        kv.encode_delete("absent"),
        kv.encode_delete("k"),
        kv.encode_delete_range("z"),
        kv.encode_delete_range("a"),
    ):
        cluster.call("north/ada", each)
    return cluster
