"""Decide whether a run was safe, violated safety, or could not be checked.  After a violation no figures are shown."""

import asyncio
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from enum import StrEnum, unique
from typing import Any, Final, NamedTuple

from bft.errors import VerificationFailed
from bft.sim.linearizability.checks import Judgement
from bft_bench.helper import for_each
from bft_bench.load.operations import Row, beginning_of, judge, name_of
from bft_bench.load.processes import LoadRecord
from bft_bench.options import BenchOptions
from bft_bench.systems import System
from bft_bench.systems.pbft import PbftSystem
from bft_bench.systems.statuses import Status

_SETTLE_S: Final = 30.0
_POLL_S: Final = 0.1
_OWN_CALLS: Final = "the workload calls the SDK itself, and the benchmark has no model of those calls"


@unique
class Verdict(StrEnum):
    """The result of a check or of a run, from the best to the worst."""

    SAFE = "safe"
    UNCHECKED = "unchecked"
    VIOLATED = "violated"

    @classmethod
    def of(cls, *, holds: bool) -> "Verdict":
        return cls.SAFE if holds else cls.VIOLATED


class Check(NamedTuple):
    """One safety check: the property, the verdict, and what was observed or why it could not be checked."""

    claim: str
    verdict: Verdict
    found: str

    def document(self) -> dict[str, Any]:
        return self._asdict() | {"holds": self.verdict is Verdict.SAFE}


def verdict_of(found: Iterable[Check]) -> Verdict:
    """Return the worst verdict of the checks."""
    return max((check.verdict for check in found), key=list(Verdict).index)


async def checks(options: BenchOptions, system: System, prefix: str, record: LoadRecord) -> list[Check]:
    """Run all applicable safety checks after the load has finished.  `prefix` is the prefix of the run's keys.

    Replica statuses are checked only if the cluster was created for the run.  An existing cluster may have other users,
    and any of its replicas may lie about its status, so only the clients' results are checked in that case.
    """
    found = []
    if isinstance(system, PbftSystem):
        since_start = replace(record, acknowledged=record.acknowledged + system.startup_operations)
        found = of_replicas(options, await _settled(options, system, since_start), since_start)
    return [await _linearizable(options, system, prefix, record), *found]


def require_no_violation(system: str, found: Iterable[Mapping[str, Any]]) -> None:
    """Raise VerificationFailed if one of a document's checks has found a violation."""
    if broken := [f"{check['claim']}: {check['found']}" for check in found if check["verdict"] == Verdict.VIOLATED]:
        raise VerificationFailed(f"{system} failed a safety check, so no results are reported: {'; '.join(broken)}")


async def _linearizable(options: BenchOptions, system: System, prefix: str, record: LoadRecord) -> Check:
    claim = "no acknowledged write is lost, and one order explains every answer"
    rows = list(record.rows)
    gap = _OWN_CALLS if record.has_used_sdk else ""  # why passing would not prove the claim
    if all(returned_ns is None for *_, returned_ns in rows):
        gap = gap or "no logged operation succeeded"
    elif record.until_ns is not None:
        rows = beginning_of(rows, record.until_ns)
        gap = f"the history of one key is too long, so only its first {len(rows):,} operations were checked"
    else:
        try:
            await _read_back(options, system, prefix, rows)
        except Exception as error:  # noqa: BLE001 (a user's store may raise anything)
            gap = f"the keys could not be read back: {str(error) or 'no answer'}"
    result = await asyncio.to_thread(judge, rows)
    if result.judgement is Judgement.NOT_LINEARIZABLE:
        return Check(claim, Verdict.VIOLATED, str(result))
    if result.judgement is Judgement.NO_VERDICT:
        gap = "too many operations on one key overlap to search all their orders; use more --keys"
    if gap:
        return Check(claim, Verdict.UNCHECKED, gap)
    return Check(claim, Verdict.SAFE, f"{len(rows)} operations on {len({row[0] for row in rows})} keys")


async def _read_back(options: BenchOptions, system: System, prefix: str, rows: list[Row]) -> None:
    """Append a final read of each key.  If one fails, the others can still prove a violation."""
    async with system.unmeasured_session() as session:

        async def read(key: int) -> None:
            invoked_ns = time.monotonic_ns()
            async with asyncio.timeout(_SETTLE_S):
                found = name_of(await session.get(f"{prefix}{key}".encode()), options.value_size)
            rows.append((key, -1, None, found, invoked_ns, time.monotonic_ns()))

        await for_each(sorted({row[0] for row in rows}), read)


async def _settled(options: BenchOptions, cluster: PbftSystem, record: LoadRecord) -> list[Status]:
    """Return the replicas' statuses once the correct replicas have caught up, or after a timeout."""
    deadline = time.monotonic() + _SETTLE_S
    while True:
        statuses = await cluster.statuses(needs_root=True)
        if is_settled(options, statuses, record) or time.monotonic() > deadline:
            return statuses
        await asyncio.sleep(_POLL_S)


def is_settled(options: BenchOptions, statuses: Sequence[Status], record: LoadRecord) -> bool:
    """Return whether the correct replicas agree and have executed every acknowledged operation except fast reads.

    Agreement alone is not enough, because early replies acknowledge an operation before any replica executes it.
    """
    return _agree(_correct(options, statuses).values()) and _executed(options, statuses) >= record.ordered


def of_replicas(options: BenchOptions, statuses: Sequence[Status], record: LoadRecord) -> list[Check]:
    """Check the statuses that the replicas report."""
    correct = _correct(options, statuses)
    lying = {fault.replica for fault in options.faults if not fault.is_outage}
    return [_roots(correct), _once(options, statuses, record), _accused(correct, lying)]


def _correct(options: BenchOptions, statuses: Sequence[Status]) -> dict[int, Status]:
    """Return the statuses of the replicas that must agree, including any that crashed and were restarted."""
    faulty = {fault.replica for fault in options.faults if not fault.is_outage or fault.until_s is None}
    return {replica: status for replica, status in enumerate(statuses) if replica not in faulty}


def _agree(statuses: Collection[Status]) -> bool:
    """Return whether all replicas responded, and report the same last executed batch and state root."""
    return None not in statuses and len({(s["last_executed"], s["state_root"]) for s in statuses if s}) == 1


def _roots(correct: Mapping[int, Status]) -> Check:
    states = []
    for replica, status in correct.items():
        state = f"{status['state_root']!s:.12} at {status['last_executed']}" if status else "no answer"
        states.append(f"replica {replica}: {state}")
    claim = "all correct replicas have the same state"
    found = "; ".join(states)
    if _agree(correct.values()):
        return Check(claim, Verdict.SAFE, found)
    roots = {(s["last_executed"], s["state_root"]) for s in correct.values() if s and s["state_root"]}
    if len({seq for seq, _ in roots}) < len(roots):
        return Check(claim, Verdict.VIOLATED, found)
    return Check(claim, Verdict.UNCHECKED, f"not all replicas reached the same batch ({found})")


def _executed(options: BenchOptions, statuses: Sequence[Status]) -> int:
    """Return how many of the load's operations the fault-free replicas have executed."""
    disturbed = {fault.replica for fault in options.faults}
    counts: list[int] = [
        s["executed_operations"] for replica, s in enumerate(statuses) if s and replica not in disturbed
    ]
    # Each session's registration counts as an operation, also for the session that wrote the keys before the load.
    registrations = options.clients
    if options.reads > 0:
        registrations += 1
    return max(counts, default=0) - registrations


def _once(options: BenchOptions, statuses: Sequence[Status], record: LoadRecord) -> Check:
    """Check that each ordered operation executed once.  Fast reads are excluded, so they cannot hide a duplicate."""
    claim = "every ordered operation was executed once"
    if record.has_used_sdk:
        return Check(claim, Verdict.UNCHECKED, _OWN_CALLS)
    executed = _executed(options, statuses)
    found = f"{record.ordered} acknowledged, {record.failed} of unknown outcome, {executed} executed"
    if record.fast_reads:
        found += f"; {record.fast_reads} fast reads besides"
    surplus = executed - record.ordered - record.failed
    has_counted_all = any(status and status["executed_batches"] >= status["last_executed"] for status in statuses)
    if executed < record.ordered and not (has_counted_all and _agree(_correct(options, statuses).values())):
        return Check(claim, Verdict.UNCHECKED, f"the replicas lag, or skipped batches by state transfer ({found})")
    return Check(claim, Verdict.of(holds=record.ordered <= executed and surplus <= 0), found)


def _accused(correct: Mapping[int, Status], lying: Collection[int]) -> Check:
    accused = {proof["accused"] for status in correct.values() if status for proof in status["evidence"]}
    found = f"proven faulty: {', '.join(map(str, sorted(accused)))}" if accused else "nobody is accused"
    return Check("no correct replica is accused", Verdict.of(holds=accused <= set(lying)), found)
