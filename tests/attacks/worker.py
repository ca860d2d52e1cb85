"""`python -m tests.attacks.worker CLUSTER NAME KIND PHASE_S PHASES TURN`: one client of `tests.attacks.run`.

The worker is busy in every phase (TURN -1), or in the first (0) or second (1) of each three, and prints how many
operations were answered in the later part of each phase.  The worker prints a line once connected, and reads when the
first phase begins, in seconds of the monotonic clock, which all workers share.
"""

import asyncio
import json
import math
import os
import sys
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import bft
from bft import kv
from bft.codec import Prove, Query, Watch, encode_frame
from bft.config import load_cluster
from bft.protocol.messages import Outcome, Request, RequestKind
from tests.integration.harness import RawClient

CALLERS: Final = 32  # of an ordinary client
UNDER_WAY: Final = 16  # requests of a hostile one
UNSENT_MAX: Final = 4 << 20  # of a hostile client: more for a slow reader would keep only this process busy
PATIENCE_S: Final = 20.0
SESSIONS: Final = 60
DELETED: Final = 7 << 10  # keys, fewer than one operation may remove
SETTLING: Final = 0.3  # of a phase, which is not counted

Act = Callable[[], Coroutine[Any, Any, object]]


class Phases:
    """When the client works, and how many operations completed."""

    def __init__(self, length_s: float, count: int, turn: int) -> None:
        self._begin_s = math.inf
        self._length_s, self._turn = length_s, turn
        self.done = [0] * count

    async def begin(self) -> None:
        """Report that the client is ready, and learn when all workers are."""
        sys.stdout.write("ready\n")
        sys.stdout.flush()
        self._begin_s = float(await asyncio.to_thread(sys.stdin.readline))

    def now(self) -> tuple[int, float]:
        """The phase, and the elapsed share of the phase."""
        phases, part = divmod((time.monotonic() - self._begin_s) / self._length_s, 1)
        return int(phases), part

    async def run(self, act: Act) -> None:
        """Act again and again in one's own phases."""
        while (now := self.now())[0] < len(self.done):
            if now[0] < 0 or self._turn not in (-1, now[0] % 3):
                await asyncio.sleep(0.005)
                continue
            with suppress(TimeoutError):  # a refused request is not answered
                await asyncio.wait_for(act(), PATIENCE_S)
            phase, part = self.now()
            if 0 <= phase < len(self.done) and part > SETTLING:
                self.done[phase] += 1


async def ordinary(directory: Path, name: str, phases: Phases) -> None:
    """Small writes, each after the answer to the one before."""
    async with bft.connect(directory, identity=name, timeout=60) as client:
        await client.put(b"first", b"")
        await phases.begin()

        async def caller(number: int) -> None:
            await phases.run(lambda: client.put(b"%s/%d" % (name.encode(), number), os.urandom(64)))

        await asyncio.gather(*map(caller, range(CALLERS)))


class Hostile(RawClient):
    """Keeps every rule of the protocol and asks for as much as the rules allow."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.sessions: list[int] = []

    async def submit(self, request: Request, *, resend_s: float = 1.0) -> Outcome:
        """As of any client, but a copy for a replica that reads slowly is left out."""
        frame = encode_frame(self.signer.sign(request))
        done: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        self.waiting[request.number] = done
        while not done.done():
            for writer in self.writers.values():
                if writer.transport.get_write_buffer_size() < UNSENT_MAX:
                    writer.write(frame)
            await asyncio.wait((done,), timeout=resend_s)
        return done.result()

    async def orders(self, operations: tuple[bytes, ...]) -> None:
        self.number += 1
        acked = max(0, self.number - UNDER_WAY - 1)
        key = self.key.public.raw
        await self.submit(Request(key, self.session, self.number, acked, RequestKind.APPLICATION, operations))

    async def bundles(self) -> None:
        await self.orders(tuple(kv.encode_put(b"h%d" % number, b"x" * 16) for number in range(1024)))

    async def large(self) -> None:
        await self.orders((kv.encode_put(b"large%d" % (self.number % 8), os.urandom(900_000)),))

    async def transactions(self) -> None:
        """Transactions that read many keys and are refused at the last part: the most expensive requests."""
        await self.orders((kv.encode_txn([], [*[kv.Range()] * 9, kv.Put(b"", b"")]),) * 1024)

    async def deletions(self) -> None:
        """Small requests with much work: each removes eight thousand keys, and is rolled back at the last part."""
        await self.orders((kv.encode_txn([], [kv.DeleteRange(), kv.Range(limit=1), kv.Put(b"", b"")]),))

    async def flood(self) -> None:
        """Small requests, each with a signature."""
        await asyncio.gather(*[self.orders((kv.encode_put(b"flood", b""),)) for _ in range(8)])

    async def registers(self) -> int:
        """Open another session."""
        request = Request(self.key.public.raw, 0, time.time_ns(), 0, RequestKind.REGISTER, (self.certificate,))
        return int.from_bytes((await self.submit(request)).results[0], "big")

    async def results(self) -> None:
        """Keep 60 sessions full of results, acknowledged as late as allowed."""
        if len(self.sessions) < SESSIONS:
            self.sessions.append(await self.registers())
        self.number += 1
        session = self.sessions[self.number % len(self.sessions)]
        acked, operation = max(0, self.number - 100), (kv.encode_get(b"large0"),)  # the window is 128
        await self.submit(Request(self.key.public.raw, session, self.number, acked, RequestKind.APPLICATION, operation))

    async def asks(self, frame: bytes) -> None:
        """Every replica, and waits for as many answers."""
        wanted = len(self.answers) + len(self.writers)
        for writer in self.writers.values():
            writer.write(frame)
        for _ in range(400):
            if len(self.answers) >= wanted:
                break
            await asyncio.sleep(0.005)
        if len(self.answers) > 1000:
            self.answers.clear()

    async def queries(self) -> None:
        await self.asks(encode_frame(Query(1, kv.encode_get(b"large0"))))

    async def scans(self) -> None:
        """Queries with much work and short answers."""
        await self.asks(encode_frame(Query(1, kv.encode_range())))

    async def proofs(self) -> None:
        """Request more proofs than the client can read, because a client that does not wait is the worst case."""
        for writer in self.writers.values():
            if writer.transport.get_write_buffer_size() < UNSENT_MAX:
                writer.write(encode_frame(Prove(1, kv.stored_key(b"large0"))) * 20)
        await asyncio.sleep(0.005)

    async def watches(self) -> None:
        for number in range(16):  # of everything, from the beginning
            await self.asks(encode_frame(Watch(number, number, 10_000, kv.encode_events(1))))


async def hostile(directory: Path, name: str, kind: str, phases: Phases) -> None:
    async with Hostile(directory, load_cluster(directory), name) as client:
        await client.register()
        if kind in ("queries", "proofs", "watches", "results"):
            await client.orders((kv.encode_put(b"large0", os.urandom(900_000)),))
        if kind == "transactions":
            await client.bundles()
        if kind in ("deletions", "scans"):
            for first in range(0, DELETED, 1024):
                await client.orders(tuple(kv.encode_put(b"h%d" % number, b"") for number in range(first, first + 1024)))
        await phases.begin()
        act: Act = getattr(client, kind)
        await asyncio.gather(*(phases.run(act) for _ in range(UNDER_WAY)))


def main(directory: str, name: str, kind: str, length: str, count: str, turn: str) -> None:
    phases = Phases(float(length), int(count), int(turn))
    if kind == "ordinary":
        asyncio.run(ordinary(Path(directory), name, phases))
    else:
        asyncio.run(hostile(Path(directory), name, kind, phases))
    sys.stdout.write(json.dumps(phases.done) + "\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
