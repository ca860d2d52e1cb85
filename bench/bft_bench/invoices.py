"""A realistic typed service to measure: rows of ten fields with money and dates, two indexes, and an event."""

from datetime import date
from decimal import Decimal
from typing import Annotated, Literal

from bft.service import Context, Meta, ReadContext, Record, Service, Table, Topic, operation, places, query

Name = Annotated[str, Meta(pattern="^[a-z0-9-]+$", max_length=40)]
Money = Annotated[Decimal, places(2, ge=0)]


class Invoice(Record):
    """An invoice for one article."""

    customer: Name
    order: Name
    description: Annotated[str, Meta(max_length=200)]
    quantity: Annotated[int, Meta(gt=0, le=1_000_000)]
    currency: Literal["EUR", "USD"]
    net: Money
    tax: Money
    issued: date
    due: date
    is_paid: bool


class Booked(Record):
    """The event that tells a customer about an invoice."""

    number: int
    total: Money


class Invoices(Service):
    """Invoices by number, customer and due date."""

    invoices = Table[int, Invoice]()
    by_customer = invoices.index(lambda invoice: invoice.customer)
    by_due = invoices.index(lambda invoice: invoice.due)
    booked = Topic[Booked]()  # by customer

    @operation
    def book(self, ctx: Context, number: int, invoice: Invoice) -> Money:
        """Create or replace an invoice, and return its total."""
        total = invoice.net + invoice.tax
        self.invoices.put(ctx, number, invoice)
        self.booked.emit(ctx, invoice.customer, Booked(number, total))
        return total

    @query
    def of_customer(self, ctx: ReadContext, customer: Name) -> list[Invoice]:
        """Return the first ten invoices of a customer."""
        return [invoice for _, invoice in self.by_customer.items(ctx, customer, limit=10)]
