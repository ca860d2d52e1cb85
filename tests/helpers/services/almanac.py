"""A service whose queries read the time in every possible way."""

from msgspec.structs import replace

from bft.service import ApplicationError, ReadContext, Service, query


class Almanac(Service):
    @query
    def year(self, ctx: ReadContext) -> int:
        return ctx.now.year

    @query
    def date_ns(self, ctx: ReadContext) -> int:
        return ctx.now_ns

    @query
    def clock_ns(self, ctx: ReadContext) -> int:
        return ctx.time_ns

    @query
    def year_of_a_copy(self, ctx: ReadContext) -> int:
        """The framework copies the context like this for a user."""
        return replace(ctx, user="north/ada").now.year

    @query
    def too_early(self, ctx: ReadContext) -> None:
        raise ApplicationError("too_early", f"it is only {ctx.now}")

    @query
    def timeless(self, ctx: ReadContext) -> int:
        return 7

    @query(role="keeper")
    def guarded_year(self, ctx: ReadContext) -> int:
        return ctx.now.year
