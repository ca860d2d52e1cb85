"""A catalogue that is filled from files.  docs/coding/loading.md runs it."""

from decimal import Decimal
from typing import Annotated

from bft.service import ApplicationError, Context, Meta, ReadContext, Record, Service, Table, operation, places, query

CHUNK_ROWS = 200
Text = Annotated[str, Meta(min_length=1, max_length=80)]


class Article(Record):
    """One row of a file."""

    number: Text
    title: Text
    price: Annotated[Decimal, places(2, gt=0)]


Chunk = Annotated[list[Article], Meta(max_length=CHUNK_ROWS)]


class Catalogue(Service):
    """Articles, and how many rows of each file have been loaded."""

    articles = Table[str, Article]()
    by_title = articles.index(lambda article: article.title)
    positions = Table[str, int]()

    @operation(role="loader")
    def load(self, ctx: Context, source: Text, start: int, rows: Chunk) -> None:
        """Add the rows that follow the first `start` rows of the file.  Repeating a call changes nothing."""
        position = self.positions.get(ctx, source, 0)
        if start + len(rows) <= position:
            return
        if start != position:
            raise ApplicationError("wrong_position", f"expected the rows after the first {position}")
        for row in rows:
            if self.articles.has(ctx, row.number):
                raise ApplicationError("exists", f"article {row.number} exists already")
            self.articles.put(ctx, row.number, row)
        self.positions.put(ctx, source, start + len(rows))

    @query
    def position(self, ctx: ReadContext, source: Text) -> int:
        """The number of rows that have been loaded from this file."""
        return self.positions.get(ctx, source, 0)

    @query
    def count(self, ctx: ReadContext) -> int:
        """The number of articles."""
        return self.articles.count(ctx)
