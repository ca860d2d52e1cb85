"""A service with two editions of its time zones.  Recorded executions depend on it."""

from datetime import datetime

from bft.service import Context, Service, TimeZones, operation

ZONES = TimeZones(__package__)


class Deadlines(Service):
    version = 2

    @operation
    def deadline(self, ctx: Context, zone: str, local: str) -> datetime | None:
        try:
            return datetime.fromisoformat(local).replace(tzinfo=ZONES.get(ctx, zone))
        except KeyError:
            return None
