"""Version 2 of `first`, with every kind of change."""

from decimal import Decimal
from typing import Annotated

from msgspec import field

from bft.service import (
    Context,
    ReadContext,
    Record,
    Service,
    Table,
    Topic,
    operation,
    places,
    query,
    renamed_from,
    since,
    timer,
)

Money = Annotated[Decimal, places(4, ge=0), since(2, before=places(2, ge=0))]
Borrower = Annotated[str, renamed_from(2, "reader")]


class Note(Record):
    remark: Annotated[str, renamed_from(2, "text")] = field(name="text")


class Loan(Record):
    borrower: Borrower = field(name="reader")
    price: Annotated[Money, renamed_from(2, "fee")] = field(name="fee", default=Decimal("2.50"))
    notes: tuple[Note, ...] = ()


class Lending(Service):
    version = 2
    borrowings = Table[str, Loan](renamed_from={2: "loans"})
    by_fee = borrowings.index(lambda loan: loan.price)
    lent = Topic[Loan]()

    @operation(role="librarian", role_before={2: "clerk"}, renamed_from={2: "borrow"}, idempotency_key="ticket")
    def lend(
        self,
        ctx: Context,
        book: str,
        borrower: Borrower,
        fee: Money,
        ticket: Annotated[str, renamed_from(2, "reference")] = "",
    ) -> Loan:
        loan = Loan(borrower, fee, (Note("new"),))
        self.borrowings.put(ctx, book, loan)
        self.lent.emit(ctx, book, loan)
        return loan

    @operation
    def amend(self, ctx: Context, book: str, loan: Loan, seconds: int = 0) -> None:
        self.apply_amendment.schedule(ctx, ctx.time_ns + seconds * 10**9, book, loan)

    @timer
    def apply_amendment(self, ctx: Context, book: str, changed: Annotated[Loan, renamed_from(2, "loan")]) -> None:
        self.borrowings.put(ctx, book, changed)

    @query(renamed_from={2: "loan"})
    def borrowing(self, ctx: ReadContext, book: str) -> Loan:
        return self.borrowings.require(ctx, book)

    @query
    def with_fee(self, ctx: ReadContext, fee: Money) -> list[str]:
        return [book for book, _ in self.by_fee.items(ctx, fee)]

    def may_subscribe(self, ctx: ReadContext, topic_prefix: bytes) -> bool:
        return True
