"""A client accepts a valid receipt from a single replica, but never a single replica's refusal."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from itertools import count
from typing import Any

import pytest

import bft
from bft.client._proofs import journal_receipts as _journal_receipts
from bft.client._proofs.journal_receipts import JournalReceipts, WaitPolicy
from bft.common.codec import WIRE_VERSIONS, Limits, ReceiptAnswer, Unproven, decode_body
from bft.common.proofs.envelope import ProofFile, Provenance
from bft.common.proofs.epochs import Epochs
from tests.helpers.proofs.vectors import PAID, PUT, STORED, Consortium

pytestmark = pytest.mark.usefixtures("simulated_clock")

DENIED, NOT_KEPT, NOT_SIGNED, NOT_HAPPENED = (
    Unproven.DENIED,
    Unproven.NOT_KEPT,
    Unproven.NOT_SIGNED,
    Unproven.NOT_HAPPENED,
)
NAME = "north/alice"


@pytest.fixture(scope="module")
def world(tmp_path_factory) -> Consortium:
    return Consortium(tmp_path_factory.mktemp("members"))


@pytest.fixture(autouse=True)
def brisk(monkeypatch) -> None:
    monkeypatch.setattr(_journal_receipts, "ANSWER_S", 0.01)
    monkeypatch.setattr(_journal_receipts, "_PAUSE_S", 0.001)


class Replicas:
    """Scripted replicas, of which replica 0 is asked first.

    Each answer is a file, bytes, a refusal, None for no answer, or a function of the request.
    """

    def __init__(self, world: Consortium, *answers: Any, epoch: int = 0) -> None:
        self.epochs = Epochs(world.configs[: epoch + 1], world.epochs.proofs[:epoch])
        self.answers = list(answers)
        self.delay_s = 0.0
        self.asked: list[int] = []
        self.receipts = JournalReceipts(self, count())

    def send(self, replica: int, frame: bytes) -> None:
        self.asked.append(replica)
        question = decode_body(frame[5], frame[6:], Limits.of(self.epochs.current.parameters)).unverified
        said: Any = self.answers[replica]
        said = said(question) if callable(said) else said
        said = said.encode() if isinstance(said, ProofFile) else said
        if said is not None:
            answer = ReceiptAnswer(question.nonce, *((0, said) if isinstance(said, bytes) else (said, b"")))
            asyncio.get_running_loop().call_later(self.delay_s, self.receipts.on_answer, replica, answer)

    def wire_version(self, replica: int) -> int | None:
        return max(WIRE_VERSIONS)

    def is_up(self, replica: int) -> bool:
        return True

    is_answering = is_up

    def describe_errors(self) -> str:
        return ""

    def check_open(self) -> None:
        pass

    async def event(self, *, prefix: bytes = b"", timeout: float = 60, hurry: Any = None) -> bft.EventReceipt:
        patience = WaitPolicy(asyncio.get_running_loop().time() + timeout, hurry)
        return await self.receipts.of_event(PAID.offset, prefix, NAME, patience)

    async def calls(self) -> list[bft.Receipt]:
        return await self.receipts.of_calls(100, NAME, WaitPolicy(asyncio.get_running_loop().time() + 60))


def in_turn(*answers: Any) -> Callable[[Any], Any]:
    left = list(answers)
    return lambda _: left.pop(0) if len(left) > 1 else left[0]


async def test_only_one_replica_is_asked_if_its_receipt_is_valid(world):
    replicas = Replicas(world, *[world.event()] * 4)
    assert (await replicas.event(), replicas.asked) == (world.event(), [0])


@pytest.mark.parametrize("lie", [*Unproven, 99, None, b"", b"garbage"])
async def test_a_faulty_replica_cannot_block_a_receipt_that_only_one_replica_has(world, lie):
    assert await Replicas(world, lie, NOT_KEPT, NOT_KEPT, world.event()).event() == world.event()


async def test_forged_and_unrelated_receipts_are_skipped(world, lies):
    others = [world.event(PAID._replace(offset=7).leaf), world.event(PAID._replace(topic=b"x").leaf)]
    replicas = Replicas(world, *others, world.event(signers=(2,)), world.event())
    assert await replicas.event(prefix=b"entries/") == world.event()
    assert lies() == {"proof: replica 0", "proof: replica 1", "proof: replica 2"}


async def test_the_client_requires_a_current_epoch_receipt_and_attaches_the_epoch_proofs(world):
    present = world.event(epoch=3, size=400)
    replicas = Replicas(world, world.event(), *[replace(present, provenance=Provenance("", 0))] * 3, epoch=3)
    assert (await replicas.event()).verify(world.configs[0]).epoch == 3


async def test_a_late_receipt_is_still_accepted(world):
    replicas = Replicas(world, world.event(), None, None, None)
    replicas.delay_s = 0.1
    assert await replicas.event() == world.event()


@pytest.mark.parametrize(
    ("answers", "error", "text"),
    [
        ((NOT_SIGNED, DENIED, DENIED, DENIED), bft.ApplicationError, "no event at offset 6 that the service allows"),
        ((NOT_KEPT, DENIED, None, DENIED), bft.ApplicationError, "no event at offset 6 that the service allows"),
        ((DENIED, NOT_KEPT, NOT_KEPT, NOT_KEPT), bft.ReceiptGone, "no longer keep offset 6"),
        ((NOT_SIGNED, NOT_KEPT, NOT_KEPT, NOT_KEPT), bft.ReceiptGone, "no longer keep offset 6"),
        ((DENIED, NOT_HAPPENED, NOT_HAPPENED, NOT_HAPPENED), bft.ApplicationError, "has not reached offset 6"),
    ],
)
async def test_a_faulty_replica_cannot_change_the_reported_refusal_reason(world, answers, error, text):
    with pytest.raises(error, match=text):
        await Replicas(world, *answers).event()


@pytest.mark.parametrize(
    ("answers", "error", "text"),
    [
        ((DENIED, NOT_SIGNED, NOT_SIGNED, NOT_SIGNED), bft.NotSignedYet, "next checkpoint"),
        ((DENIED, DENIED, None, None), bft.NoQuorum, "replicas 2, 3: no answer in time"),
        ((NOT_HAPPENED, NOT_HAPPENED, NOT_SIGNED, None), bft.NoQuorum, "replicas 0, 1: has not reached that point"),
    ],
)
async def test_the_client_retries_until_timeout_unless_a_quorum_refuses(world, answers, error, text):
    with pytest.raises(error, match=text):
        await Replicas(world, *answers).event(timeout=0.5)


async def test_the_client_waits_for_the_only_journal_holder_to_see_the_checkpoint(world):
    keeper = in_turn(NOT_SIGNED, world.event())
    assert await Replicas(world, keeper, NOT_KEPT, NOT_KEPT, NOT_KEPT).event() == world.event()


@pytest.mark.parametrize(("waiting", "hurries"), [(1, 0), (2, 1)])
async def test_one_early_checkpoint_is_requested_only_if_two_replicas_are_waiting(world, waiting, hurries):
    deadlines: list[float] = []

    async def hurry(deadline: float) -> None:
        deadlines.append(deadline)

    answers = [in_turn(NOT_SIGNED, NOT_SIGNED, world.event()) if at < waiting else None for at in range(4)]
    await Replicas(world, *answers).event(hurry=hurry)
    assert len(deadlines) == hurries


# --- calls


def serving(*receipts: bft.Receipt) -> Callable[[Any], Any]:
    return lambda question: receipts[len(question.known) // 32] if len(question.known) < 32 * len(receipts) else DENIED


async def test_a_faulty_replica_cannot_hide_or_duplicate_a_request(world):
    one, two = (world.afterwards(world.receipt(0, world.request(each))) for each in (PUT, b"other"))
    for liar in (one, DENIED):
        assert await Replicas(world, liar, *[serving(one, two)] * 3).calls() == [one, two]


async def test_a_receipt_for_another_batch_or_client_is_skipped(world):
    others = [world.afterwards(world.receipt(seq=99), at=99), world.afterwards(world.receipt(name="eve"))]
    for other in others:
        with pytest.raises(bft.ApplicationError, match=r"batch 100 .* no call .* north/alice"):
            await Replicas(world, other, DENIED, DENIED, DENIED).calls()


async def test_each_executed_operation_of_a_request_has_a_receipt(world):
    partly = world.afterwards(world.receipt(0, world.request(b"a", b"b", b"c"), results=(STORED, STORED)))
    receipts = await Replicas(world, *[serving(partly)] * 4).calls()
    assert [each.verify(world.configs[0]).operation for each in receipts] == [b"a", b"b"]
