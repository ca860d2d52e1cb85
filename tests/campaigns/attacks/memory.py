"""Measure a replica's peak anonymous memory in the worst cases that its peers can cause.

One real replica runs, and this program uses the keys of the other three.  That is more than f faulty replicas can do at
will, but a slow network can produce the same messages.  The exit code is 1 if the replica exits, or uses more memory
than its formula allows.
"""

import argparse
import asyncio
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from bft.common.codec import encode_frame
from bft.common.codec.signer import KeySigner
from bft.common.config.replica import load_replica
from bft.consensus.effects import Effect
from bft.consensus.events import Event, Instant, Start
from bft.consensus.replica import Replica
from bft.governance.policy import Policy
from bft.ops.founding.new_cluster import Terms, create_cluster
from bft.ops.founding.provisioning import MemberPlan
from bft.ops.free_addresses import free_base_port
from bft.ops.machines import launcher
from bft.ops.status.observation import fetch_json
from bft.protocol.messages import (
    GENESIS,
    Batch,
    Commit,
    NewView,
    PeerMessage,
    Prepare,
    PrePrepare,
    Proposal,
    Request,
    RequestKind,
    ViewChange,
)
from bft.protocol.parameters import Parameters
from bft.replica.identity import OwnIdentity
from bft.replica.memory import memory_bytes
from bft.replica.run import run
from bft_crypto.keys import PrivateKey
from tests.campaigns.attacks.hostile import UNKNOWN_SESSION, Connection
from tests.helpers.repository import ROOT

VICTIM: Final = 1
PEERS: Final = (0, 2, 3)
WAIT_MAX_S: Final = 120.0
# The operations of each request in a batch.
SHAPES: Final[dict[str, Callable[[Parameters], list[tuple[bytes, ...]]]]] = {
    "largest": lambda limits: [(bytes(limits.request_bytes_max - 100),)],
    "numerous": lambda limits: [(b"four",) * limits.operations_max] * limits.batch_requests_max,
}


def _anonymous_bytes(pid: int) -> int:
    """Return 0 if the process is not running."""
    with suppress(OSError):
        lines = Path(f"/proc/{pid}/status").read_text().splitlines()
        return sum([int(line.split()[1]) << 10 for line in lines if line.startswith("RssAnon")])
    return 0


class Trusting(Replica):
    """Does not ask for its earlier statements, because nobody listens."""

    def step(self, event: Event, now: Instant) -> list[Effect]:
        return super().step(Start() if isinstance(event, Start) else event, now)


class Siege:
    """The victim's process, and a connection from each peer."""

    def __init__(self, directory: Path, shape: str) -> None:
        self.cluster = cluster = create_cluster(
            directory, MemberPlan(base_port=free_base_port(4)), Terms(policy=Policy())
        )
        self.home = directory / f"replica-{VICTIM}"
        self.peak_bytes = 0  # since it was last set to 0
        self._identities = {peer: OwnIdentity(load_replica(directory / f"replica-{peer}")) for peer in PEERS}
        self._signers = {peer: KeySigner(identity.key, cluster.domain) for peer, identity in self._identities.items()}
        self._connections = {peer: Connection(cluster) for peer in PEERS}
        key = PrivateKey.generate()
        self._requests = tuple(
            KeySigner(key, cluster.domain).sign(
                Request(key.public.raw, UNKNOWN_SESSION, number, 0, RequestKind.APPLICATION, operations)
            )
            for number, operations in enumerate(SHAPES[shape](cluster.parameters), start=1)
        )
        self._reading_ns = 0
        self._pid = 0

    async def serve(self) -> None:
        """Keep the connections open, and watch the memory."""
        address = self.cluster.replicas[VICTIM].peer
        async with asyncio.TaskGroup() as tasks:
            for peer, own in self._identities.items():
                tasks.create_task(self._connections[peer].keep_open(address, own.client_contexts()[0], own.subject))
            while True:
                self.peak_bytes = max(self.peak_bytes, _anonymous_bytes(self._pid))
                await asyncio.sleep(0.005)

    async def start(self) -> None:
        launcher.start(self.home, "tests.campaigns.attacks.memory", ["--victim"], {"PYTHONPATH": str(ROOT)})
        process = launcher.find(self.home)
        assert process is not None, "the replica has ended"
        self._pid = process.pid
        await self.until(lambda _: True)

    def kill(self) -> None:
        launcher.stop([self.home], grace_s=0.0)

    async def until(self, holds: Callable[[Any], bool]) -> None:
        """Wait for a status."""
        address = self.cluster.replicas[VICTIM].admin
        async with asyncio.timeout(WAIT_MAX_S):
            while True:
                assert launcher.find(self.home) is not None, "the replica has ended"
                with suppress(OSError, ValueError):
                    if holds(await asyncio.to_thread(fetch_json, address, "/status", timeout_s=WAIT_MAX_S)):
                        return
                await asyncio.sleep(0.1)

    async def _send(self, peer: int, message: PeerMessage) -> None:
        await self._connections[peer].writable()
        self._connections[peer].send(encode_frame(message))

    async def enter(self, view: int) -> None:
        """Begin a view in which nothing is proposed again."""
        changes = tuple(self._signers[peer].sign(ViewChange(view, GENESIS, (), peer)) for peer in PEERS)
        await self._send(view, self._signers[view].sign(NewView(view, changes, (), view)))
        await self.until(lambda status: status["view"] == view)

    async def propose(self, view: int, seqs: Sequence[int], *, prepared: bool = False, committed: bool = False) -> None:
        self._reading_ns = self._reading_ns if committed and self._reading_ns else time.time_ns()
        for seq in seqs:
            batch = Batch(time.time_ns(), self._requests, (), self._reading_ns)
            header = self._signers[view].sign(PrePrepare(view, seq, batch.digest, view))
            await self._send(view, Proposal(header, batch))
            for peer, signer in self._signers.items():
                if prepared and peer != view:
                    await self._send(peer, signer.sign(Prepare(header, peer)))
                if committed:
                    await self._send(peer, signer.sign(Commit(view, seq, batch.digest, peer)))


async def play(siege: Siege, batches: int, report: Callable[[str, int], None]) -> None:
    """Report the peak memory of each scenario, in bytes."""

    async def scene(name: str, is_over: Callable[[Any], bool]) -> None:
        await siege.until(is_over)
        report(name, siege.peak_bytes)
        siege.peak_bytes = 0

    behind_gap = range(2, batches + 2)
    serving = asyncio.create_task(siege.serve())
    try:
        await siege.start()
        await scene("idle", lambda _: True)
        await siege.propose(0, behind_gap, prepared=True)
        await scene("a window behind a gap", lambda status: status["queues"]["bodies"] == batches)
        await siege.enter(2)
        await siege.propose(2, behind_gap)
        await scene("other batches in a second view", lambda status: status["queues"]["bodies"] == 2 * batches)
        await siege.enter(3)
        await siege.propose(3, behind_gap, committed=True)
        await scene("and in a third view", lambda status: status["queues"]["bodies"] == 3 * batches)
        await siege.propose(3, (1,), committed=True)
        await scene("the gap closes", lambda status: status["last_executed"] == batches + 1)
        siege.kill()
        await siege.start()
        await scene("a start on that WAL", lambda status: status["last_executed"] > batches // 2)
    finally:
        serving.cancel()
        siege.kill()


def main() -> int:
    if "--victim" in sys.argv:
        return run(Path(sys.argv[1]), make_replica=Trusting)
    limits = Parameters(n=4)
    parser = argparse.ArgumentParser(prog="python -m tests.campaigns.attacks.memory", description=__doc__)
    parser.add_argument("shapes", nargs="*", metavar="SHAPE", help=f"of the batches; default: {', '.join(SHAPES)}")
    parser.add_argument("--batches", type=int, default=limits.window - 1, help="in each view")
    options = parser.parse_args()
    peaks: list[int] = []

    def report(name: str, peak_bytes: int) -> None:
        peaks.append(peak_bytes)
        sys.stdout.write(f"  {name:32} {peak_bytes >> 20:5} MiB\n")
        sys.stdout.flush()

    for shape in options.shapes or SHAPES:
        sys.stdout.write(f"{shape}\n")
        with tempfile.TemporaryDirectory() as directory:
            asyncio.run(play(Siege(Path(directory, "c"), shape), options.batches, report))
    return int(max(peaks) > sum(memory_bytes(limits).values()))


if __name__ == "__main__":
    sys.exit(main())
