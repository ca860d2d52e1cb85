"""A stale read trusts no replica: after an invalid, old or missing proof the client asks another replica."""

import asyncio
from dataclasses import replace
from itertools import count

import pytest

from bft.client._errors import NoProof
from bft.client._stale_reads import StaleReader
from bft.codec import WIRE_VERSIONS, Limits, MessageType, ProofAnswer, decode_body
from bft.proofs.epochs import Epochs
from tests.unit.client.world import FRAME_HEAD_BYTES
from tests.unit.proofs.test_state_proof import CLUSTER, PROOF, TIME_NS, proof_of

pytestmark = pytest.mark.usefixtures("simulated_clock")

AGE_S = 2.0
FIRST = Epochs((CLUSTER,))
GOOD = PROOF.encode()
LIES = {
    "nothing": b"",
    "no proof": b"\x94",
    "another key's": proof_of(b"k8").encode(),
    "another value": replace(PROOF, nodes=proof_of(b"k8").nodes).encode(),
    "too few signers": proof_of(b"k7", 0, 1).encode(),
}


class Replicas:
    """Answers as told: bytes, or None for silence; the asking starts with replica 1."""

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


async def test_one_good_answer_is_enough_and_its_age_is_told():
    replicas = Replicas(GOOD)
    stored = await replicas.prove()
    assert (stored.proven.value, stored.proven.seq, stored.age_s) == (b"value 7", 128, AGE_S)
    assert replicas.asked == [1]


async def test_replicas_with_the_same_reason_for_no_proof_are_reported_together():
    with pytest.raises(NoProof, match=r"replica: replica 0: not a proof.*; replicas 1, 2, 3: sent no proof") as caught:
        await Replicas(b"", b"", b"", b"\x94").prove()
    assert str(caught.value).count("no stable checkpoint") == 1


@pytest.mark.parametrize("lie", LIES.values(), ids=LIES.keys())
async def test_after_an_invalid_proof_another_replica_is_asked(lie):
    replicas = Replicas(lie, GOOD)
    assert (await replicas.prove()).proven.value == b"value 7"
    assert replicas.asked == [1, 2]


async def test_a_proof_by_the_replicas_of_an_earlier_epoch_is_refused():
    later = Epochs((CLUSTER, replace(CLUSTER, epoch=1)), (b"proof",))
    with pytest.raises(NoProof, match="did not sign"):
        await Replicas(*[GOOD] * 4, epochs=later).prove()


async def test_an_unresponsive_replica_is_left_for_the_next(monkeypatch):
    monkeypatch.setattr("bft.client._stale_reads.ANSWER_S", 0.01)
    assert (await Replicas(None, GOOD).prove()).proven.value == b"value 7"


async def test_an_unresponsive_replica_delays_one_read_and_no_later_read(monkeypatch):
    monkeypatch.setattr("bft.client._stale_reads.ANSWER_S", 0.01)
    replicas = Replicas(None, *[GOOD] * 9)
    for _ in range(9):
        await replicas.prove()
    assert replicas.asked[0] == 1
    assert 1 not in replicas.asked[1:]


async def test_a_client_connected_to_a_faulty_replica_only_waits_for_the_next_connection():
    replicas = Replicas(b"", GOOD)
    replicas.down = {0, 2, 3}
    asking = asyncio.ensure_future(replicas.prove())
    await asyncio.sleep(0.01)
    replicas.down = {0, 2}
    replicas.proofs.on_connected()
    assert (await asking).proven.value == b"value 7"
    assert replicas.asked == [1, 3]


async def test_replicas_that_cannot_be_reached_are_named(monkeypatch):
    monkeypatch.setattr("bft.client._stale_reads.ANSWER_S", 0.01)
    replicas = Replicas(b"", b"")
    replicas.down = {0, 3}
    with pytest.raises(NoProof, match=r"replicas 0, 3: not connected; replicas 1, 2: sent no proof"):
        await replicas.prove()


async def test_a_checkpoint_older_than_asked_for_is_refused():
    assert (await Replicas(GOOD).prove(max_age=AGE_S)).age_s == AGE_S
    with pytest.raises(NoProof, match=r"checkpoint 128 is 2\.0 s old"):
        await Replicas(GOOD, GOOD, GOOD, GOOD).prove(max_age=1.9)


async def test_when_none_helps_each_reason_is_told():
    with pytest.raises(NoProof, match=r"replica 0: .*replica 1: .*replica 2: .*replica 3: "):
        await Replicas(*list(LIES.values())[:4]).prove()


async def test_an_answer_on_another_replicas_connection_is_none():
    replicas = Replicas(GOOD)
    asking = asyncio.ensure_future(replicas.prove())
    await asyncio.sleep(0)
    replicas.proofs.on_proof(2, ProofAnswer(2, b""))
    assert (await asking).proven.value == b"value 7"


async def test_the_replicas_are_asked_in_turn():
    """Only every second replica was asked, because a read took two numbers from the counter that chose the replica."""
    replicas = Replicas(*[GOOD] * 4)
    for _ in range(4):
        await replicas.prove()
    assert replicas.asked == [1, 2, 3, 0]
