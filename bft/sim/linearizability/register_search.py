"""Search for an order of operations on one register that explains all results (Wing & Gong, as refined by Lowe).

Lowe's just-in-time linearization walks through the returns in time order, and lets operations take effect only when
the next operation to return has not yet done so.  A configuration consists of the position among the returns, a bit
set of the pending operations that took effect, a bit set of the operations with unknown outcome that took effect, and
the register's value.  No configuration is explored twice.
"""

from bisect import bisect_right, insort
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

# Values are non-negative numbers.  Negative numbers stand for special requirements and effects.
ABSENT: Final = 0
ANYTHING: Final = -1
PRESENT: Final = -2
IMPOSSIBLE: Final = -3
KEEP: Final = -1


@dataclass(frozen=True, slots=True)
class RegisterStep:
    """What an operation requires of a register, and its effect on it.  Every key-value result determines both.

    If `end` is None, the outcome is unknown.  A step with KEEP requires a single value (or IMPOSSIBLE) and has an end.
    """

    start: int
    end: int | None  # a step ends before another starts iff end < start
    requires: int  # a value, ANYTHING, PRESENT or IMPOSSIBLE
    writes: int  # a value or KEEP
    source: int  # the caller's number of the operation


@dataclass(frozen=True, slots=True)
class Search:
    """The result of a search.  `possible` is None if the search exhausted its budget."""

    possible: bool | None
    explored: int  # configurations


# position, pending steps that took effect, open steps that did, value, whether the last step was an open step
type _Configuration = tuple[int, int, int, int, bool]


def search(steps: Iterable[RegisterStep], *, budget: int) -> Search:
    """Search for an order of the steps that respects real time and in which each step finds the value it requires.

    The register is ABSENT at first.  Explores at most `budget` configurations.
    """
    timeline = _Timeline(list(steps))
    stack: list[_Configuration] = [(0, 0, 0, ABSENT, False)]
    seen: set[_Configuration] = set()
    while stack:
        configuration = timeline.settled(stack.pop())
        if configuration[0] == timeline.length:
            return Search(possible=True, explored=len(seen))
        if configuration in seen:
            continue
        if len(seen) >= budget:
            return Search(possible=None, explored=len(seen))
        seen.add(configuration)
        stack += reversed(timeline.successors(configuration))
    return Search(possible=False, explored=len(seen))


class _Timeline:
    """The steps with an end, in order of ending ("position"), and the steps without an end ("open")."""

    def __init__(self, steps: Sequence[RegisterStep]) -> None:
        closed = sorted(((s.end, s) for s in steps if s.end is not None), key=lambda pair: pair[0])
        self._open = sorted((s for s in steps if s.end is None), key=lambda step: step.start)
        self.length = len(closed)
        self._requires = [step.requires for _, step in closed]
        self._writes = [step.writes for _, step in closed]
        starts = [step.start for step in self._open]
        self._open_count = [bisect_right(starts, end) for end, _ in closed]  # that have started by each end
        self._open_requires = {step.requires for step in self._open}
        self._readers: dict[int, list[int]] = {}  # for each requirement, by end
        for position, required in enumerate(self._requires):
            self._readers.setdefault(required, []).append(position)
        writers = Counter([ABSENT, *(step.writes for step in steps)])
        self._written_once = {value for value, count in writers.items() if count == 1}
        self._unread = [
            required == ANYTHING
            and not {written, PRESENT} & self._readers.keys()
            and written not in self._open_requires
            for required, written in zip(self._requires, self._writes, strict=True)
        ]
        # The bits of finished steps are reused, so the length of a bit set depends only on the history's concurrency.
        self._bits = [0] * self.length
        self._pending: list[tuple[int, ...]] = []
        by_start = sorted(range(self.length), key=lambda at: closed[at][1].start)
        free: list[int] = []
        pending: list[int] = []
        started = 0
        for position, (end, _) in enumerate(closed):
            while started < self.length and closed[by_start[started]][1].start <= end:
                at = by_start[started]
                self._bits[at] = free.pop() if free else 1 << len(pending)
                insort(pending, at)
                started += 1
            self._pending.append(tuple(pending))
            pending.remove(position)
            free.append(self._bits[position])

    def settled(self, configuration: _Configuration) -> _Configuration:
        """Advance past the ends of steps that took effect, and apply all reads of the current value immediately.

        No alternatives need to be explored.  A read changes nothing, so any valid order that has the read later is also
        valid with the read here.
        """
        position, done, used, value, needs_reader = configuration
        bits = self._bits
        requires = self._requires
        writes = self._writes
        while position < self.length:
            if done & bits[position]:
                done ^= bits[position]
                position += 1
                continue
            for at in self._pending[position]:
                if requires[at] == value and writes[at] == KEEP and not done & bits[at]:
                    done |= bits[at]
                    needs_reader = False
                    break
            else:
                break
        return position, done, used, value, needs_reader

    def successors(self, configuration: _Configuration) -> list[_Configuration]:
        """Return the configurations after one more step: first the steps in order of ending, then the open steps.

        Steps that lead to a dead end, or to nothing new, are skipped.  Pending writes that no step reads take effect
        unseen just before any other write.  A value that is written only once is not overwritten while a step has yet
        to read it.  An open step is useful only if the next step depends on the value it writes; until then, the
        configuration has `needs_reader` set.
        """
        position, done, used, value, needs_reader = configuration
        found: list[_Configuration] = []
        waiting = [at for at in self._pending[position] if not done & self._bits[at]]
        unread = done
        for at in waiting:
            if self._unread[at]:
                unread |= self._bits[at]
        final = self._readers_left(value, position, waiting)
        for at in waiting:
            required = self._requires[at]
            bit = self._bits[at]
            if final - {at} and self._writes[at] != value:
                continue
            if required == ANYTHING and not needs_reader:
                found.append((position, unread | bit, used, self._writes[at], False))
            elif required == value or (required == PRESENT and value != ABSENT):
                found.append((position, done | bit, used, self._writes[at], False))
        if final:
            return found
        wanted = {self._requires[at] for at in waiting}
        tried: set[tuple[int, int]] = set()  # equal open steps are interchangeable, since none has a deadline
        for index, step in enumerate(self._open[: self._open_count[position]]):
            required = step.requires
            written = step.writes
            if used >> index & 1 or written == value or (required, written) in tried:
                continue
            if not (required == value or (not needs_reader and _accepts(required, value))):
                continue
            if written in wanted or written in self._open_requires or (PRESENT in wanted and written != ABSENT):
                tried.add((required, written))
                hidden = unread if required == ANYTHING else done
                found.append((position, hidden, used | 1 << index, written, True))
        return found

    def _readers_left(self, value: int, position: int, waiting: Sequence[int]) -> set[int]:
        """Return the reads that still need `value` if it is never written again: all waiting ones, or a later one."""
        left: set[int] = set()
        if value in self._written_once:
            for at in reversed(self._readers.get(value, ())):
                if at < position:
                    break
                if at not in self._pending[position]:
                    return {at}
                if at in waiting:
                    left.add(at)
        return left


def _accepts(required: int, value: int) -> bool:
    return required == ANYTHING or (required == PRESENT and value != ABSENT)


def shrink(steps: Sequence[RegisterStep], *, budget: int) -> list[RegisterStep]:
    """Reduce `steps`, which must have no valid order, to a subset that still has none.

    Only steps whose removal cannot invalidate an order are removed: reads, and writes of values that no other step
    depends on.  The subset is therefore invalid for the same reason as the whole.  After exploring `budget`
    configurations, the function returns the smallest subset found so far.
    """
    kept = list(steps)
    size = max(1, len(kept) // 2)
    while True:
        removed = False
        start = 0
        while start < len(kept) and budget > 0:
            rest = _without(kept, range(start, min(start + size, len(kept))))
            if len(rest) < len(kept):
                attempt = search(rest, budget=budget)
                budget -= attempt.explored + 1
                if attempt.possible is False:
                    kept = rest
                    removed = True
                    continue
            start += size
        if budget <= 0 or (size == 1 and not removed):
            return kept
        size = max(1, size // 2)


def _without(steps: Sequence[RegisterStep], chunk: range) -> list[RegisterStep]:
    """Return `steps` without the largest part of `chunk` that can safely be removed together."""
    leaving = set(chunk)
    while True:
        observed = {
            step.requires
            for at, step in enumerate(steps)
            if at not in leaving and (step.end is not None or step.requires != PRESENT)
        }
        needed = {
            at
            for at in leaving
            if steps[at].writes != KEEP
            and (steps[at].writes in observed or (PRESENT in observed and steps[at].writes != ABSENT))
        }
        if not needed:
            return [step for at, step in enumerate(steps) if at not in leaving]
        leaving -= needed
