"""Decide when the calls of one load process are due, make them, and record each one."""

import asyncio
import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import chain, cycle
from typing import Final

from bft.errors import ApplicationError, BftError
from bft_bench.load.caller import Caller, Workload
from bft_bench.load.clock import Clock
from bft_bench.load.record_writer import Outcome, RecordWriter
from bft_bench.options import BenchOptions

_BACK_OFF_S: Final = 0.05
_BURST_MAX: Final = 256  # overdue calls that are started before the event loop gets a turn
_ERROR_CHARACTERS_MAX: Final = 300
_OK: Final = Outcome.OK.value
_UNFINISHED: Final = "still without an answer when the run ended"
_UNSENT: Final = ("", Outcome.UNSENT, "still waiting in the generator when the run ended")


class Generator:
    """Generates one period of load for some of a run's clients."""

    def __init__(
        self,
        options: BenchOptions,
        clients: Sequence[int],
        *,
        workload: Workload,
        caller_of: Callable[[int], Caller],
        clock: Clock,
        chance: random.Random,
        records: RecordWriter,
    ) -> None:
        self._options = options
        self._clients = clients
        self._workload = workload
        self._caller_of = caller_of
        self._clock = clock
        self._now_ns = clock.now_ns
        self._chance = chance
        self._records = records

    async def run(self, begin_ns: int, end_ns: int) -> None:
        """Make the calls that are due in this period, and wait for them until one timeout after its end.

        Raises an ExceptionGroup if the workload raises anything but BftError or OSError.
        """
        options = self._options
        await self._clock.sleep_until(begin_ns)
        with suppress(TimeoutError):
            limit_s = (end_ns - self._now_ns()) / 1e9 + options.timeout_s
            async with asyncio.timeout(limit_s), asyncio.TaskGroup() as tasks:
                if options.rate is None:
                    for client in self._clients:
                        for _ in range(options.concurrency_of(client)):
                            tasks.create_task(self._call(client, begin_ns, repeat_until_ns=end_ns))
                else:
                    own_rate = options.rate * len(self._clients) / options.clients
                    await self._open_loop(self._arrivals(own_rate, begin_ns, end_ns), tasks)

    def _arrivals(self, per_s: float, begin_ns: int, end_ns: int) -> Iterator[tuple[int, int]]:
        """Yield the due time and the client of each arrival of a Poisson process, given their expected number.

        The arrivals are then independent and uniform, and even a short run offers the requested rate.
        """
        due_ns = begin_ns
        count = round(per_s * (end_ns - begin_ns) / 1e9)
        for left, client in zip(range(count, 0, -1), cycle(self._clients)):
            earliest_of_the_rest = 1 - self._chance.random() ** (1 / left)
            due_ns += int((end_ns - due_ns) * earliest_of_the_rest)
            yield due_ns, client

    async def _open_loop(self, arrivals: Iterator[tuple[int, int]], tasks: asyncio.TaskGroup) -> None:
        """Start each call when it is due.  A queued call needs no memory, because it has not been drawn yet."""
        slots = asyncio.Semaphore(sum(map(self._options.concurrency_of, self._clients)))
        full_until_ns = 0

        async def call(client: int, due_ns: int, *, was_queued: bool) -> None:
            await self._call(client, due_ns, was_queued=was_queued)
            slots.release()

        for number, (due_ns, client) in enumerate(arrivals):
            try:
                if due_ns > self._now_ns():
                    await self._clock.sleep_until(due_ns)
                elif number % _BURST_MAX == 0:
                    await asyncio.sleep(0)
                is_full = slots.locked()
                await slots.acquire()
            except asyncio.CancelledError:
                self._record_unsent(
                    chain([(due_ns, client)], arrivals), was_queued=slots.locked() or due_ns < full_until_ns
                )
                raise
            if is_full:
                full_until_ns = self._now_ns()
            tasks.create_task(call(client, due_ns, was_queued=due_ns < full_until_ns))

    def _record_unsent(self, arrivals: Iterator[tuple[int, int]], *, was_queued: bool) -> None:
        now_ns = self._now_ns()
        for due_ns, client in arrivals:
            self._records.add(due_ns, now_ns, now_ns, client, _UNSENT, was_queued=was_queued)

    async def _call(self, client: int, due_ns: int, *, was_queued: bool = False, repeat_until_ns: int = 0) -> None:
        """Make and record a call.  Until `repeat_until_ns`, the end of each call makes another one due."""
        caller = self._caller_of(client)
        sent_ns = self._now_ns()
        while True:
            outcome = _OK
            error = caller.operation = ""
            try:
                await self._workload(caller)
            except (BftError, OSError) as failure:
                outcome = Outcome.REFUSED if isinstance(failure, ApplicationError) else Outcome.FAILED
                error = f"{type(failure).__name__}: {failure}"[:_ERROR_CHARACTERS_MAX]
            except asyncio.CancelledError:
                outcome = Outcome.UNFINISHED
                error = _UNFINISHED
                raise
            finally:
                now_ns = self._now_ns()
                kind = (caller.operation or "call", outcome, error)
                self._records.add(due_ns, sent_ns, now_ns, client, kind, was_queued=was_queued)
            if error and now_ns < repeat_until_ns:
                await asyncio.sleep(_BACK_OFF_S)  # a refusal arrives immediately, and must not cause a busy loop
                now_ns = self._now_ns()
            if now_ns >= repeat_until_ns:
                return
            due_ns = sent_ns = now_ns
