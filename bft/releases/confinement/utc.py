"""Makes UTC the local time zone, which `datetime.fromtimestamp` and naive datetimes use."""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def in_utc() -> Iterator[None]:
    """Change the zone of the whole process during a `with` block."""
    earlier = os.environ.get("TZ")
    os.environ["TZ"] = "UTC0"
    time.tzset()
    try:
        yield
    finally:
        if earlier is None:
            os.environ.pop("TZ", None)
        else:
            os.environ["TZ"] = earlier
        time.tzset()
