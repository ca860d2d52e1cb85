"""Measure the cost of a Byzantine replica by comparing runs with and without it.

The runs use virtual time, so the results are repeatable.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import cache

from bft.sim.behaviours.catalogue import CATALOGUE, CatalogueEntry, MeasuredRole
from bft.sim.options import SimOptions
from bft.sim.scheduler import MS, SECOND
from bft.sim.simulation import Run, simulate

SIZES = (4, 7)  # the documentation shows the first
SEEDS = (1, 2, 3)  # the goodput of a single seed varies by about 6%


@dataclass(frozen=True, slots=True)
class Cost:
    """The results measured with a Byzantine replica."""

    run: Run  # the run of the first seed
    liar: int
    goodput: float  # results per virtual second, relative to the runs without the fault

    @property
    def cells(self) -> tuple[str, str]:
        """The final view and the goodput, formatted for the documentation."""
        return str(self.run.view), f"{self.goodput:.0%}"


def measure(entry: CatalogueEntry, n: int, seeds: tuple[int, ...] = SEEDS) -> Cost:
    """Measure the cost of one behaviour in a cluster of `n` replicas.

    Raises `Violation` if safety or liveness is violated.
    """
    scene, liar = _scenario(entry.role, n)
    runs = [simulate(replace(scene, seed=seed, byzantine=((liar, entry.name),))) for seed in seeds]
    return Cost(runs[0], liar, _undisturbed(entry.role, n, seeds) / sum(run.done_ns for run in runs))


@cache
def _undisturbed(role: MeasuredRole, n: int, seeds: tuple[int, ...]) -> int:
    return sum(simulate(replace(_scenario(role, n)[0], seed=seed)).done_ns for seed in seeds)


def _scenario(role: MeasuredRole, n: int) -> tuple[SimOptions, int]:
    """Return the options for measuring `role`, and the number of the Byzantine replica.

    Three clients each keep four requests in flight, on a network with a delay of 20 ms.  A replica that lies about new
    views has to lead a view, so the first primary is cut off for a while.  A replica that lies about state transfer
    needs a lagging peer, so one replica is cut off until the others have discarded the batches it missed.
    """
    base = SimOptions(
        seed=SEEDS[0],
        n=n,
        clients=3,
        requests=80,
        operations=1,
        think_ns=5 * MS,
        delay_ns=20 * MS,
        checkpoint_interval=8,
        window=16,
        fault_phase_ns=1 * SECOND,
    )
    match role:
        case MeasuredRole.PRIMARY:
            return base, 0
        case MeasuredRole.NEW_PRIMARY:
            return replace(base, cut_off=((0, 1 * SECOND, 4 * SECOND),), fault_phase_ns=5 * SECOND), 1
        case MeasuredRole.NEW_BACKUP:
            return replace(base, cut_off=((0, 1 * SECOND, 4 * SECOND),), fault_phase_ns=5 * SECOND), 2
        case MeasuredRole.SOURCE:
            return replace(base, cut_off=((1, 1 * SECOND, 5 * SECOND),), fault_phase_ns=6 * SECOND), n - 1
        case MeasuredRole.BACKUP:
            return base, n - 1


def document() -> str:
    """Measure every behaviour, and return the table for docs/reference/behaviours.md."""
    lines = []
    for entry in CATALOGUE:
        view, goodput = measure(entry, SIZES[0]).cells
        lines.append(f"| `{entry.usage}` | {entry.role} | {entry.does} | {entry.must} | {view} | {goodput} |")
    return "\n".join(lines)


if __name__ == "__main__":
    print(document())  # noqa: T201 - the output is for the document
