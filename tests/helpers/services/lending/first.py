"""Version 1 of a service whose later versions rename things, add decimal places and change roles."""

from decimal import Decimal
from typing import Annotated

from bft.service import Context, ReadContext, Record, Service, Table, Topic, operation, places, query, timer

Money = Annotated[Decimal, places(2, ge=0)]


class Note(Record):
    text: str


class Loan(Record):
    reader: str
    fee: Money = Decimal("2.50")
    notes: tuple[Note, ...] = ()


class Lending(Service):
    loans = Table[str, Loan]()
    by_fee = loans.index(lambda loan: loan.fee)
    lent = Topic[Loan]()

    @operation(role="clerk", idempotency_key="reference")
    def borrow(self, ctx: Context, book: str, reader: str, fee: Money, reference: str = "") -> Loan:
        loan = Loan(reader, fee, (Note("new"),))
        self.loans.put(ctx, book, loan)
        self.lent.emit(ctx, book, loan)
        return loan

    @operation
    def amend(self, ctx: Context, book: str, loan: Loan, seconds: int = 0) -> None:
        self.apply_amendment.schedule(ctx, ctx.time_ns + seconds * 10**9, book, loan)

    @timer
    def apply_amendment(self, ctx: Context, book: str, loan: Loan) -> None:
        self.loans.put(ctx, book, loan)

    @query
    def loan(self, ctx: ReadContext, book: str) -> Loan:
        return self.loans.require(ctx, book)

    @query
    def with_fee(self, ctx: ReadContext, fee: Money) -> list[str]:
        return [book for book, _ in self.by_fee.items(ctx, fee)]

    def may_subscribe(self, ctx: ReadContext, topic_prefix: bytes) -> bool:
        return True
