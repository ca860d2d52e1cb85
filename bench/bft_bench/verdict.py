"""Decide whether a run was safe.  The figures of an unsafe run are never shown."""

import asyncio
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple, TypeAlias

from bft.errors import BftError, VerificationFailed
from bft_bench.faults import CRASH
from bft_bench.helper import for_each
from bft_bench.load import LoadRecord
from bft_bench.operations import Row, judge, name_of
from bft_bench.options import BenchOptions
from bft_bench.systems import System
from bft_bench.systems.pbft import PbftSystem

_SETTLE_S: Final = 30.0
_POLL_S: Final = 0.1


Status: TypeAlias = dict[str, Any] | None  # None: the replica did not answer


class Check(NamedTuple):
    """The result of one safety check: the property, whether it holds, and what was observed."""

    claim: str
    holds: bool
    found: str


async def checks(options: BenchOptions, system: System, prefix: str, record: LoadRecord) -> list[Check]:
    """Run all applicable safety checks after the load has finished.  `prefix` is the prefix of the run's keys.

    Replica statuses are checked only if the cluster was created for the run.  An existing cluster may have other users,
    and any of its replicas may lie about its status, so only the clients' results are checked in that case.
    """
    found = []
    if isinstance(system, PbftSystem):
        since_start = replace(record, acknowledged=record.acknowledged + system.start_operations)
        found = of_replicas(options, await _settled(options, system, since_start), since_start)
    return [await _linearizable(options, system, prefix, record), *found]


def require_safe(system: str, verdict: Iterable[Check]) -> None:
    """Raise VerificationFailed unless every check in `verdict` holds."""
    if broken := [f"{check.claim}: {check.found}" for check in verdict if not check.holds]:
        raise VerificationFailed(f"{system} failed a safety check, so no results are reported: {'; '.join(broken)}")


async def _linearizable(options: BenchOptions, system: System, prefix: str, record: LoadRecord) -> Check:
    claim = "no acknowledged write is lost, and one order explains every answer"
    rows: list[Row] = list(record.rows)
    try:
        async with system.unmeasured_session() as session:

            async def read(key: int) -> None:
                invoked_ns = time.monotonic_ns()
                found = name_of(await session.get(f"{prefix}{key}".encode()), options.value_size)
                rows.append((key, -1, None, found, invoked_ns, time.monotonic_ns()))

            await for_each(sorted({row[0] for row in record.rows}), read)
    except BftError as error:
        return Check(claim, holds=False, found=f"the keys could not be read back: {error}")
    if not record.rows:
        return Check(claim, holds=False, found="no key has a complete history; use more --keys or a shorter --duration")
    verdict = judge(rows)
    return Check(claim, bool(verdict), f"{len(rows)} operations on {record.keys} keys" if verdict else str(verdict))


async def _settled(options: BenchOptions, cluster: PbftSystem, record: LoadRecord) -> list[Status]:
    """Return the replicas' statuses once the correct replicas have caught up, or after a timeout."""
    deadline = time.monotonic() + _SETTLE_S
    while True:
        statuses = await cluster.statuses()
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
    lying = {fault.replica for fault in options.faults if fault.behaviour != CRASH}
    return [_roots(correct), _once(_executed(options, statuses), record), _accused(correct, lying)]


def _correct(options: BenchOptions, statuses: Sequence[Status]) -> dict[int, Status]:
    """Return the statuses of the replicas that must agree, including any that crashed and were restarted."""
    faulty = {fault.replica for fault in options.faults if fault.behaviour != CRASH or fault.until_s is None}
    return {replica: status for replica, status in enumerate(statuses) if replica not in faulty}


def _agree(statuses: Collection[Status]) -> bool:
    """Return whether all replicas responded, and report the same last executed batch and state root."""
    return None not in statuses and len({(s["last_executed"], s["state_root"]) for s in statuses if s}) == 1


def _roots(correct: Mapping[int, Status]) -> Check:
    states = []
    for replica, status in correct.items():
        state = f"{status['state_root'][:12]} at {status['last_executed']}" if status else "no answer"
        states.append(f"replica {replica}: {state}")
    return Check("all correct replicas have the same state", _agree(correct.values()), "; ".join(states))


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


def _once(executed: int, record: LoadRecord) -> Check:
    """Check that each ordered operation executed once.  Fast reads are excluded, so they cannot hide a duplicate."""
    holds = record.ordered <= executed <= record.ordered + record.failed
    found = f"{record.ordered} acknowledged, {record.failed} of unknown outcome, {executed} executed"
    apart = f"; {record.fast_reads} fast reads besides" if record.fast_reads else ""
    return Check("every ordered operation was executed once", holds, found + apart)


def _accused(correct: Mapping[int, Status], lying: Collection[int]) -> Check:
    accused = {proof["accused"] for status in correct.values() if status for proof in status["evidence"]}
    found = f"proven faulty: {', '.join(map(str, sorted(accused)))}" if accused else "nobody is accused"
    return Check("no correct replica is accused", accused <= set(lying), found)
