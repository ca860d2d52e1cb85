"""Check whether a key-value history is linearizable, either by search or using the order claimed by the replies.

`check` searches for a valid order one key at a time, since a history is linearizable if and only if its restriction to
each key is (Herlihy & Wing).  It treats a range as separate reads of its keys, so it cannot detect a range that mixes
two points in time.

`check_by_witness` takes the order from the sequence number in each reply and verifies it in O(n log n).  The order
must agree with real time across all keys, and each operation, including ranges, must have seen the state that the order
implies.  This is the stronger claim, and the only check of ranges across keys.  For a range without an index, it shows
only that each key had the listed value at some point during the batch.

Both functions check values rather than revisions, so a history is most informative if every write has a unique value.
An operation with an unknown outcome may take effect at any time after its invocation, or never.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from enum import Enum, unique
from itertools import pairwise
from typing import Final

from bft.sim.linearizability.history import (
    CasAction,
    DeleteAction,
    GetAction,
    Listing,
    Observed,
    PutAction,
    RangeAction,
    RecordedCall,
    Swap,
    Witness,
)
from bft.sim.linearizability.register_search import (
    ABSENT,
    ANYTHING,
    IMPOSSIBLE,
    KEEP,
    PRESENT,
    RegisterStep,
    search,
    shrink,
)

BUDGET: Final = 500_000  # configurations per key; takes a few seconds and at worst a few hundred MB
_SHRINK_BUDGET: Final = 100_000

_NO_ORDER: Final = "no order of these operations explains their results"
_NOT_BY_WITNESS: Final = "the order of their sequence numbers does not explain the results of these operations"
_SAME_PLACE: Final = "two operations claim the same place in the order"
_AGAINST_TIME: Final = "the first operation returned before the second was invoked, but is not ordered before it"
_BAD_LISTING: Final = "the result contains keys that are out of order or outside the range"

type _Span = tuple[int, int | None]  # when an operation may have taken effect, in any unit
type _Place = tuple[int, int]  # first and last possible rank in the order of the witnesses
# The spans, and for each operation the one that keeps it from taking effect earlier.
type _Timing = tuple[list[_Span], dict[int, int]]
type _Meaning = tuple[int, int]  # `requires` and `writes` of a Step


@unique
class Judgement(Enum):
    """The verdict of a linearizability check."""

    LINEARIZABLE = "linearizable"
    NOT_LINEARIZABLE = "not linearizable"
    NO_VERDICT = "no verdict"  # the search exhausted its budget; treated as a failure


@dataclass(frozen=True, slots=True)
class Counterexample:
    """A small set of operations that have no valid order."""

    reason: str
    operations: tuple[RecordedCall, ...]  # in order of invocation
    key: bytes | None = None  # None if the problem is not specific to one key

    def __str__(self) -> str:
        origin = min(operation.invoked_ns for operation in self.operations)
        head = self.reason if self.key is None else f"key {self.key!r}: {self.reason}"
        return "\n".join([head, *(_line(operation, origin) for operation in self.operations)])


@dataclass(frozen=True, slots=True)
class CheckResult:
    """The result of a check.  It is truthy only if the history is known to be linearizable."""

    judgement: Judgement
    explored: int = 0  # configurations, over all keys
    counterexample: Counterexample | None = None  # set only if the history is not linearizable

    def __bool__(self) -> bool:
        return self.judgement is Judgement.LINEARIZABLE

    def __str__(self) -> str:
        if self.counterexample is not None:
            return f"{self.judgement.value}: {self.counterexample}"
        return f"{self.judgement.value} ({self.explored} configurations explored)"


def check(history: Iterable[RecordedCall], *, budget: int = BUDGET) -> CheckResult:
    """Search for an order that explains the history, starting from an empty store.  Witnesses are ignored.

    At most `budget` configurations are explored per key.  The result is NO_VERDICT if that is not enough for some key
    and no other key has a violation.
    """
    operations = sorted(history, key=lambda operation: operation.invoked_ns)
    spans: list[_Span] = [(operation.invoked_ns, operation.returned_ns) for operation in operations]
    return _check_results(operations, (spans, {}), budget, _NO_ORDER)


def check_by_witness(history: Iterable[RecordedCall], *, budget: int = BUDGET) -> CheckResult:
    """Check that the order given by the witnesses explains the history, starting from an empty store.

    Within a batch, operations without an index may be in any order.  An operation that returned before another was
    invoked must be in an earlier batch or have a lower index, because a batch is executed before any reply is sent.

    Raises ValueError if an operation with a known outcome has no witness.
    """
    operations = sorted(history, key=lambda operation: operation.invoked_ns)
    ranks = _ranks(operations)
    if isinstance(ranks, Counterexample):
        return CheckResult(Judgement.NOT_LINEARIZABLE, counterexample=ranks)
    timing = _in_real_time(operations, ranks)
    if isinstance(timing, Counterexample):
        return CheckResult(Judgement.NOT_LINEARIZABLE, counterexample=timing)
    return _check_results(operations, timing, budget, _NOT_BY_WITNESS)


# --- the order of the witnesses ---------------------------------------------------------------------------------------


def _ranks(operations: Sequence[RecordedCall]) -> list[_Place | None] | Counterexample:
    """Return each operation's first and last possible rank, counting from 1, or None if its outcome is unknown."""
    places: dict[int, dict[int, RecordedCall]] = {}
    for operation in operations:
        if operation.returned_ns is None:
            continue
        if operation.witness is None:
            raise ValueError(f"{operation.action} of {operation.client} returned, but has no witness")
        batch = places.setdefault(operation.witness.seq, {})
        if operation.witness.index is not None:
            first = batch.setdefault(operation.witness.index, operation)
            if first is not operation:
                return Counterexample(_SAME_PLACE, (first, operation))
    exact: dict[Witness, int] = {}
    batches: dict[int, tuple[int, int]] = {}
    rank = 0
    for seq, batch in sorted(places.items()):
        exact |= {Witness(seq, index): rank + at for at, index in enumerate(sorted(batch), start=1)}
        last = rank + max(1, len(batch))
        batches[seq] = (rank + 1, last)
        rank = last
    ranks: list[_Place | None] = []
    for operation in operations:
        witness = operation.witness
        if operation.returned_ns is None or witness is None:
            ranks.append(None)
        elif witness.index is None:
            ranks.append(batches[witness.seq])
        else:
            ranks.append((exact[witness], exact[witness]))
    return ranks


def _in_real_time(operations: Sequence[RecordedCall], ranks: Sequence[_Place | None]) -> _Timing | Counterexample:
    """Check that earlier operations have lower ranks; fill in the first possible rank of each unknown outcome."""
    returned = sorted(
        (operation.returned_ns, rank[1], at)
        for at, (operation, rank) in enumerate(zip(operations, ranks, strict=True))
        if operation.returned_ns is not None and rank is not None
    )
    highest: list[tuple[int, int]] = []  # (rank, operation) among the operations that returned up to here
    for _, rank, at in returned:
        highest.append(max(highest[-1], (rank, at)) if highest else (rank, at))
    times = [time for time, _, _ in returned]
    spans: list[_Span] = []
    bounds: dict[int, int] = {}
    for at, (operation, place) in enumerate(zip(operations, ranks, strict=True)):
        before = bisect_left(times, operation.invoked_ns)
        past, latest = highest[before - 1] if before else (0, at)
        if place is None:
            spans.append((past + 1, None))
            bounds[at] = latest
        elif place[0] <= past:
            return Counterexample(_AGAINST_TIME, (operations[latest], operation))
        else:
            spans.append(place)
    return spans, bounds


# --- each key's part --------------------------------------------------------------------------------------------------


def _check_results(operations: Sequence[RecordedCall], timing: _Timing, budget: int, reason: str) -> CheckResult:
    spans, bounds = timing
    for operation in operations:
        if isinstance(operation.action, RangeAction) and not _is_well_formed(operation.action, operation.result):
            return CheckResult(Judgement.NOT_LINEARIZABLE, counterexample=Counterexample(_BAD_LISTING, (operation,)))
    explored = 0
    undecided = False
    for key, steps in _registers(operations, spans).items():
        found = search(steps, budget=budget)
        explored += found.explored
        if found.possible is False:
            sources = {step.source for step in shrink(steps, budget=_SHRINK_BUDGET)}
            sources |= {bounds[source] for source in sources if source in bounds}
            guilty = Counterexample(reason, tuple(operations[source] for source in sorted(sources)), key)
            return CheckResult(Judgement.NOT_LINEARIZABLE, explored, guilty)
        undecided = undecided or found.possible is None
    return CheckResult(Judgement.NO_VERDICT if undecided else Judgement.LINEARIZABLE, explored)


def _registers(operations: Sequence[RecordedCall], spans: Sequence[_Span]) -> dict[bytes, list[RegisterStep]]:
    """Return the steps of each key."""
    numbers: dict[bytes | None, int] = {None: ABSENT}

    def number(value: bytes | None) -> int:
        return numbers.setdefault(value, len(numbers))

    registers: dict[bytes, list[RegisterStep]] = {key: [] for operation in operations for key in _keys(operation)}
    for source, (operation, (start, end)) in enumerate(zip(operations, spans, strict=True)):
        if isinstance(operation.action, RangeAction):
            for key, value in _seen(operation.action, operation, registers):
                registers[key].append(RegisterStep(start, end, number(value), KEEP, source))
            continue
        if operation.returned_ns is None:
            meaning = _possible_meaning(operation.action, number)
        else:
            meaning = _meaning(operation.action, operation.result, number)
        if meaning is not None:
            registers[operation.action.key].append(RegisterStep(start, end, *meaning, source))
    return registers


def _keys(operation: RecordedCall) -> Iterable[bytes]:
    if not isinstance(operation.action, RangeAction):
        return (operation.action.key,)
    return [key for key, _ in operation.result.items] if isinstance(operation.result, Listing) else ()


def _seen(action: RangeAction, operation: RecordedCall, keys: Iterable[bytes]) -> Iterable[tuple[bytes, bytes | None]]:
    """Yield the value that a range observed for each key it covers."""
    if operation.returned_ns is None:
        return
    listing = operation.result
    if not isinstance(listing, Listing):
        raise TypeError(f"invalid result for {action}: expected a Listing, got {listing!r}")
    held = dict(listing.items)
    last = listing.items[-1][0] if listing.items else action.start
    for key in keys:
        if action.covers(key) and (key <= last or not listing.more):
            yield key, held.get(key)


def _meaning(
    action: PutAction | GetAction | DeleteAction | CasAction, result: Observed, number: Callable[[bytes | None], int]
) -> _Meaning:
    """Return the value that the operation must have found to produce `result`, and the value that it wrote."""
    match action, result:
        case PutAction(value=value), None:
            return ANYTHING, number(value)
        case GetAction(), bytes() | None:
            return number(result), KEEP
        case DeleteAction(), bool():
            return (PRESENT, ABSENT) if result else (ABSENT, KEEP)
        case CasAction(expected=expected, new=new), Swap(swapped, previous):
            if swapped != (previous == expected):
                return IMPOSSIBLE, KEEP
            return number(previous), number(new) if swapped and new != expected else KEEP
    raise TypeError(f"{result!r} is not a valid result for {action}")


def _possible_meaning(
    action: PutAction | GetAction | DeleteAction | CasAction, number: Callable[[bytes | None], int]
) -> _Meaning | None:
    """Return the possible effect of an operation with an unknown outcome, or None if it cannot change anything."""
    match action:
        case PutAction(value=value):
            return ANYTHING, number(value)
        case DeleteAction():
            return PRESENT, ABSENT
        case CasAction(expected=expected, new=new) if new != expected:
            return number(expected), number(new)
    return None


def _is_well_formed(action: RangeAction, result: Observed) -> bool:
    keys = [key for key, _ in result.items] if isinstance(result, Listing) else []
    return all(map(action.covers, keys)) and all(first < second for first, second in pairwise(keys))


# --- formatting -------------------------------------------------------------------------------------------------------


def _line(operation: RecordedCall, origin_ns: int) -> str:
    invoked = f"{(operation.invoked_ns - origin_ns) / 1e6:.3f}"
    if operation.returned_ns is None:
        return f"  {operation.client}: {operation.action} => unknown [{invoked} ms .. ]"
    returned = f"{(operation.returned_ns - origin_ns) / 1e6:.3f}"
    place = ""
    if operation.witness is not None:
        place = f" {operation.witness}"
    return f"  {operation.client}: {operation.action} => {_result_text(operation)} [{invoked} .. {returned} ms]{place}"


def _result_text(operation: RecordedCall) -> str:
    result = operation.result
    match operation.action, result:
        case PutAction(), _:
            return "done"
        case DeleteAction(), bool(deleted):
            return "deleted" if deleted else "nothing to delete"
        case CasAction(), Swap(swapped, previous):
            verb = "swapped" if swapped else "refused"
            return f"{verb}, found {previous!r}"
        case RangeAction(), Listing(items, more):
            listed = ", ".join(f"{key!r}: {value!r}" for key, value in items)
            if more:
                listed += ", ..."
            return "{" + listed + "}"
    return repr(result)
