#!/usr/bin/env bash
# Msgspec's JSON changes three valid values on their way: it is not enough to round-trip a time or a decimal through it.
#
# It rounds nanoseconds to the nearest microsecond, so the last instant of a year, as Go writes it, is read as the next year.
# It rounds a zone's offset to minutes without moving the time, so an instant in a zone with seconds (Amsterdam until 1937) moves by 28 s.
# It writes a decimal with str(), so one with eight fixed places gets an exponent, although its larger neighbours have none.
# Way out: convert to UTC and format the values yourself, and cut a client's fraction to six digits before msgspec reads it.
#
# Seen on 2026-12-29 with Python 3.11 and msgspec 0.23.0:
#     2027-01-01T00:00:00+00:00 | "1930-01-01T12:00:00+00:20" moved by -28 s | ["0.00000100","1E-8"]
set -euo pipefail
cd "$(mktemp -d)"
trap 'rm -rf "$PWD"' EXIT

python3 -m venv .venv
.venv/bin/pip install --quiet --disable-pip-version-check msgspec==0.23.0

seen=$(.venv/bin/python - << 'PYTHON'
from datetime import datetime, timedelta, timezone
from decimal import Decimal

from msgspec.json import decode, encode

last = decode(b'"2026-12-31T23:59:59.999999999Z"', type=datetime)
noon = datetime(1930, 1, 1, 12, tzinfo=timezone(timedelta(minutes=19, seconds=32)))
moved = (decode(encode(noon), type=datetime) - noon).total_seconds()
coins = encode([Decimal("0.00000100"), Decimal("0.00000001")])
print(f"{last.isoformat()} | {encode(noon).decode()} moved by {moved:.0f} s | {coins.decode()}")
PYTHON
)
echo "$seen"
[ "$seen" = '2027-01-01T00:00:00+00:00 | "1930-01-01T12:00:00+00:20" moved by -28 s | ["0.00000100","1E-8"]' ]
