"""A history of local deadlines under two editions of the rules.  Released files depend on it, so it never changes."""

from collections.abc import Iterator

from bft.testing.harness import set_version
from tests.helpers.execution.script import NAMES
from tests.helpers.execution.transcript import Transcript
from tests.helpers.services.deadlines import Deadlines

# Winter, summer, an hour that is skipped, and one that is repeated.
LOCAL_TIMES = ("2027-01-20T17:00", "2027-07-20T17:00", "2027-03-14T02:30", "2027-11-07T01:30")


def lines(version: int) -> Iterator[str]:
    script = Transcript(Deadlines(), version)
    script.step("sessions open", *map(script.register, NAMES))
    for edition in (1, 2):
        set_version(script.state, edition)
        for zone in ("Coast/Port", "Island", "Europe/Paris"):
            script.send(
                f"{zone} in version {edition}", *[Deadlines.deadline.encode(zone, each) for each in LOCAL_TIMES]
            )
    yield from script.lines
