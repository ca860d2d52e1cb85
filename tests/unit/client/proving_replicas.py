"""Scripted replicas that answer stale reads."""

import asyncio
from itertools import count

from bft.client._proofs.stale_reads import StaleReader
from bft.common.codec import WIRE_VERSIONS, Limits, MessageType, ProofAnswer, decode_body
from bft.common.proofs.epochs import Epochs
from tests.unit.client.world import FRAME_HEAD_BYTES
from tests.unit.common.proofs.state_proofs import CLUSTER, TIME_NS

AGE_S = 2.0
FIRST = Epochs((CLUSTER,))


class Replicas:
    """Replicas with scripted answers: bytes, or None for no answer.  Replica 1 is asked first."""

    def __init__(self, *answers: bytes | None, epochs: Epochs = FIRST) -> None:
        self.answers = answers
        self.asked: list[int] = []
        self.down: set[int] = set()
        wall_ns = TIME_NS + int(AGE_S * 1e9)
        self.proofs = StaleReader(epochs, self, count(1), lambda: wall_ns)

    def send(self, replica: int, frame: bytes) -> None:
        question = decode_body(MessageType.PROVE, frame[FRAME_HEAD_BYTES:], Limits.of(CLUSTER.parameters)).unverified
        self.asked.append(replica)
        answer = self.answers[len(self.asked) - 1]
        if answer is not None:
            asyncio.get_running_loop().call_soon(self.proofs.on_proof, replica, ProofAnswer(question.nonce, answer))

    def is_up(self, replica: int) -> bool:
        return replica not in self.down

    def wire_version(self, replica: int) -> int | None:
        return max(WIRE_VERSIONS) if self.is_up(replica) else None

    def is_answering(self, replica: int) -> bool:
        return False

    def describe_errors(self) -> str:
        return ""

    async def prove(self, *, max_age: float | None = None):
        deadline = asyncio.get_running_loop().time() + 30
        return await self.proofs.prove(b"k7", max_age=max_age, deadline=deadline)
