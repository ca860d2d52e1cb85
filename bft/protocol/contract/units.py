"""The calendar and the decimal arithmetic that every service computes with."""

import decimal
from datetime import UTC, datetime, timedelta
from typing import Final

from bft.protocol.rules.limits import ARITHMETIC_DIGITS

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
MICROSECOND: Final = timedelta(microseconds=1)
ARITHMETIC: Final = decimal.Context(  # each call into a service starts with a copy
    prec=ARITHMETIC_DIGITS,
    rounding=decimal.ROUND_HALF_EVEN,
    Emin=-999_999,
    Emax=999_999,
    capitals=1,
    clamp=0,
    flags=[],
    traps=[decimal.InvalidOperation, decimal.DivisionByZero, decimal.Overflow],
)


def moment_at(time_ns: int) -> datetime:
    """Convert nanoseconds since 1970 to a datetime in UTC, rounded down to a microsecond."""
    return EPOCH + time_ns // 1000 * MICROSECOND
