"""`make prices`: search for the request that takes the most CPU time for its charge.

Each generator first gets random plans, and then mutations of its worst plans.  The worst plans are measured again, in
turns with the reference request, and the median of several ratios counts.  Exits with 1 if any exceeds the limit.
"""

import argparse
import random
import statistics
import sys
import time
from typing import NamedTuple

from rich.console import Console
from rich.progress import Progress
from rich.table import Table

from bft.protocol.rules.versions import NEWEST, RULES
from tests.campaigns.prices import key_value, typed
from tests.campaigns.prices.measure import Measurement, Replica, reference
from tests.campaigns.prices.plans import Choices, Generator, mutated

GENERATORS: dict[str, Generator] = {
    "single": key_value.single_operations,
    "transactions": key_value.transactions,
    "both": key_value.both,
    "imports": key_value.imports,
    "typed": typed.calls,
    "typed-before-upgrade": typed.calls_before_an_upgrade,
}
RATIO_MAX = 2
# The share of the time that each generator gets.
SHARES = {"single": 3, "transactions": 4, "both": 2, "imports": 0.3, "typed": 3, "typed-before-upgrade": 1}
_CHARGE_MIN = 2_000_000  # less is too short to time
_PARENTS = 8
_RUNS = 5
_RUNS_NEAR_THE_LIMIT = 15
_NEAR_THE_LIMIT = 0.85 * RATIO_MAX


class Found(NamedTuple):
    ratio: float
    generator: Generator
    choices: Choices
    measurement: Measurement


class Search:
    def __init__(self, version: int, seed: int) -> None:
        self._version = version
        self._chance = random.Random(seed)
        self._reference = Replica(reference(), version)
        self.tried = 0

    def explore(self, name: str, seconds: float, progress: Progress) -> list[Found]:
        """Return the worst plan of each kind of request that was found in this time, the worst first."""
        generator, chance = GENERATORS[name], self._chance
        worst: dict[tuple[str, ...], Found] = {}
        found: list[Found] = []
        began, task = time.monotonic(), progress.add_task(name, total=seconds)
        while (elapsed := time.monotonic() - began) < seconds:
            progress.update(task, completed=elapsed)
            is_random = not found or chance.random() > 1.2 * elapsed / seconds
            choices = Choices(
                {} if is_random else mutated(chance.choice(found[:_PARENTS]).choices.made, chance), chance
            )
            measurement = Replica(generator(choices), self._version).measure()
            self.tried += 1
            kind = tuple(choices.kinds.values())
            if measurement.charge >= _CHARGE_MIN and (kind not in worst or measurement.per_unit > worst[kind].ratio):
                worst[kind] = Found(measurement.per_unit, generator, choices, measurement)
                found = sorted(worst.values(), key=lambda each: -each.ratio)
        progress.update(task, completed=seconds)
        return found

    def confirm(self, found: Found) -> Found:
        """Measure a plan again, each time between two runs of the reference, because a machine's speed can drift."""
        measurements = []
        ratios = []
        for _ in range(_RUNS_NEAR_THE_LIMIT):
            replica = Replica(found.generator(Choices(found.choices.made)), self._version)
            before = self._reference.measure()
            measurements.append(replica.measure())
            after = self._reference.measure()
            ratios.append(measurements[-1].per_unit / statistics.mean([before.per_unit, after.per_unit]))
            if len(ratios) == _RUNS and statistics.median(ratios) < _NEAR_THE_LIMIT:
                break
        return found._replace(ratio=statistics.median(ratios), measurement=min(measurements))


def main() -> int:
    parser = argparse.ArgumentParser(prog="make prices ARGS=", description=__doc__)
    parser.add_argument("generators", nargs="*", help=f"some of {', '.join(GENERATORS)}")
    parser.add_argument("--budget", type=float, default=300, help="seconds of search, without the confirmation")
    parser.add_argument("--version", type=int, choices=RULES, default=NEWEST, help="of execution")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument("--show", type=int, default=5, help="how many kinds of requests of each generator to confirm")
    arguments = parser.parse_args()
    generators = arguments.generators or list(SHARES)
    if unknown := set(generators) - set(GENERATORS):
        parser.error(f"unknown generator {unknown.pop()}: expected one of {', '.join(GENERATORS)}")

    search, worst = Search(arguments.version, arguments.seed), list[Found]()
    with Progress(console=Console(stderr=True), transient=True) as progress:
        for name in generators:
            seconds = arguments.budget * SHARES.get(name, 1) / sum([SHARES.get(each, 1) for each in generators])
            found = search.explore(name, seconds, progress)
            worst += [search.confirm(each) for each in found[: arguments.show]]
    worst.sort(key=lambda each: -each.ratio)

    title = f"version {arguments.version}, seed {arguments.seed}, {search.tried} plans"
    table = Table("x reference", "ms", "million units", "request", "choices", title=title)
    for ratio, _, choices, (seconds, charge) in worst:
        words = "; ".join([f"{name} {value}" for name, value in choices.words.items()])
        kind = " ".join(choices.kinds.values())
        table.add_row(f"{ratio:.2f}", f"{seconds * 1000:.0f}", f"{charge / 1e6:.1f}", kind, words)
    Console().print(table)
    ratio = max([each.ratio for each in worst], default=0)
    Console().print(f"the worst request takes {ratio:.2f} times the reference's time; the limit is {RATIO_MAX}")
    return 1 if ratio > RATIO_MAX else 0


if __name__ == "__main__":
    sys.exit(main())
