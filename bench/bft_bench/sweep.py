"""Measure several points, each repeatedly.  `--vary`, the suite and the attacks all use this mechanism."""

import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from bft.errors import BftError
from bft_bench import results
from bft_bench.documents import Row, Run, SweepReport
from bft_bench.helper import Step
from bft_bench.options import BenchOptions
from bft_bench.run import Result, in_turns, run
from bft_bench.show import one_line
from bft_bench.systems import Start, started

SWEEP_FILE: Final = "sweep.json"

type Documents = list[list[Run]]  # for each point, the result.json of each of its runs


class Point(NamedTuple):
    """One combination of the values that vary."""

    values: Mapping[str, str]  # as the user wrote them, by the option's name
    options: BenchOptions


def label_of(values: Mapping[str, str]) -> str:
    """Return the name of a point, or of a series of points."""
    return ", ".join(f"{name} {value}" for name, value in values.items())


class Sweep:
    """Saves each run as soon as it has finished, and lists it in sweep.json."""

    def __init__(self, points: Sequence[Point], repeat: int, directory: Path) -> None:
        self._points = points
        self._repeat = repeat
        self._directory = directory
        self.rows = [Row(dict(point.values)) for point in points]
        self._documents: Documents = [[] for _ in points]

    async def measure(self, step: Step, *, keeps_going: bool = False, start: Start = started) -> Documents:
        """Give each run a new system.  Every point is measured once before any is repeated.

        Raises BftError or OSError.  If `keeps_going`, a run that fails is only noted, unless it is the first.
        """
        order = list(in_turns(range(len(self._points)), self._repeat))
        began_s = time.monotonic()
        for done, number in enumerate(order):
            point = self._points[number]
            progress = f"run {done + 1} of {len(order)}"
            if done:
                left_s = round((time.monotonic() - began_s) / done * (len(order) - done))
                progress += f", about {left_s // 60}:{left_s % 60:02} left"
            step(f"{progress}: {label_of(point.values)}".removesuffix(": "))
            try:
                [[result]] = await run([point.options], lambda _: None, start=start)
            except (BftError, OSError) as error:
                if not (keeps_going and done):
                    raise
                step(f"  failed: {error}")
                self.rows[number].errors.append(str(error))
                self._save()
            else:
                self._add(number, result)
                step(f"  {one_line(result.document)}")
        return self._documents

    async def measure_in_turns(self) -> Documents:
        """Keep the systems of all points running, and let them work in turns.  Raises BftError or OSError."""
        found = await run([point.options for point in self._points], lambda _: None, turns=self._repeat)
        for number, own in enumerate(found):
            for result in own:
                self._add(number, result)
        return self._documents

    def _add(self, number: int, result: Result) -> None:
        runs = self.rows[number].runs
        name = f"point-{number + 1}/run-{len(runs) + 1}"
        results.save(result, self._directory / name)
        runs.append(name)
        self._documents[number].append(result.document)
        self._save()

    def _save(self) -> None:
        results.write_json(self._directory / SWEEP_FILE, SweepReport(repeat=self._repeat, points=self.rows))
