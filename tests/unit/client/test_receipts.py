"""`client.with_receipt` builds a receipt from the replies that the client received, including late ones."""

import asyncio
import gc
import pickle
from typing import assert_type

import pytest

import bft
from bft import kv
from bft.client.protocol.bundler import PendingCall
from bft.client.protocol.vouchers import Vouchers
from bft.errors import ExitCode
from bft.protocol.contract.results import encode_error, encode_ok
from bft.protocol.messagepack import pack
from bft.protocol.messages import Authenticated, Request, RequestKind
from tests.unit.client.world import ScriptedClient, Waiter, outcome_of
from tests.unit.common.proofs.receipts import CLUSTER, badly_signed, signed_reply

pytestmark = pytest.mark.usefixtures("simulated_clock")


class Scene:
    """A client's `with_receipt`, connected to replicas whose replies the test controls."""

    def __init__(self) -> None:
        self.world = ScriptedClient.registered()
        self.with_receipt = bft.ReceiptClient(self._order)

    async def _order(self, kind: RequestKind, operation: bytes, timeout: object, vouchers: Vouchers) -> bft.Result:
        waiter: asyncio.Future[bft.Result] = asyncio.get_running_loop().create_future()
        self.world.dispatcher.submit(PendingCall(operation, self.world.now + 10, waiter, kind, vouchers))
        self.world.dispatcher.flush(self.world.now)
        return await waiter

    async def request(self) -> Authenticated[Request]:
        await asyncio.sleep(0)
        (request,) = self.world.take()
        return request

    def reply(self, request: Authenticated[Request], *replicas: int, bad: bool = False, **outcome) -> None:
        for replica in replicas:
            answer = signed_reply(outcome_of(request, **outcome), replica)
            self.world.dispatcher.on_replies(replica, (badly_signed(answer) if bad else answer,), self.world.now)


@pytest.fixture
def scene(monkeypatch) -> Scene:
    monkeypatch.setattr("bft.client.protocol.vouchers.LATE_REPLIES_S", 0.05)
    return Scene()


async def test_a_put_returns_its_revision_and_receipt_without_retaining_the_replies(scene: Scene) -> None:
    put = asyncio.ensure_future(scene.with_receipt.put(b"k", b"v"))
    scene.reply(await scene.request(), 3, 1, results=(encode_ok(pack(17)),))
    revision, receipt = assert_type(await put, bft.WithReceipt[int])
    proven = receipt.verify(CLUSTER)
    assert (revision, proven.operation, proven.is_query, proven.signers) == (
        17,
        kv.encode_put(b"k", b"v"),
        False,
        (1, 3),
    )
    assert pickle.loads(pickle.dumps(await put)) == (revision, receipt)  # noqa: S301 (our own)
    gc.collect()
    assert not scene.world.dispatcher._vouchers


async def test_a_read_with_a_receipt_is_an_ordered_query(scene: Scene) -> None:
    query = asyncio.ensure_future(scene.with_receipt.query(b"a"))
    scene.reply(await scene.request(), 0, 1)
    read, receipt = assert_type(await query, bft.WithReceipt[bft.Read])
    assert (read, receipt.verify(CLUSTER).is_query) == (bft.Read(b"result of a", 5, was_ordered=True), True)


def test_a_call_needing_a_receipt_is_not_bundled_with_other_calls():
    world = ScriptedClient.registered()
    for operation in (b"proven", b"a", b"proven", b"b"):
        vouchers = Vouchers() if operation == b"proven" else None
        world.dispatcher.submit(PendingCall(operation, world.now + 10, Waiter(), vouchers=vouchers))
    world.dispatcher.flush(world.now)
    assert [request.message.operations for request in world.take()] == [(b"proven",), (b"a", b"b"), (b"proven",)]


async def test_a_late_reply_makes_up_for_a_badly_signed_one(scene, monkeypatch):
    monkeypatch.setattr("bft.client.protocol.vouchers.LATE_REPLIES_S", 60)
    call = asyncio.ensure_future(scene.with_receipt.call(b"a"))
    scene.reply(request := await scene.request(), 0)
    scene.reply(request, 1, bad=True)
    assert not (await asyncio.wait([call], timeout=0.01))[0]
    scene.reply(request, 2)
    assert (await call).receipt.verify(CLUSTER).signers == (0, 2)


async def test_too_few_valid_signatures_raise_an_error_that_contains_the_result(scene):
    put, stored = asyncio.ensure_future(scene.with_receipt.put(b"k", b"v")), (encode_ok(pack(17)),)
    scene.reply(request := await scene.request(), 0, results=stored)
    scene.reply(request, 1, bad=True, results=stored)
    scene.reply(request, 2, results=stored, seq=6)  # another outcome
    scene.world.dispatcher.on_replies(2, (signed_reply(outcome_of(request, results=stored), 3),), 0)  # wrong sender
    with pytest.raises(bft.NoReceipt, match="executed, but no receipt") as raised:
        await put
    assert (raised.value.result, raised.value.exit_code) == (17, ExitCode.VERIFICATION)


@pytest.mark.parametrize("bad", [False, True])
async def test_a_refusal_has_a_receipt_if_the_replies_are_validly_signed(scene, bad):
    call = asyncio.ensure_future(scene.with_receipt.call(b"pay"))
    scene.reply(await scene.request(), 0, 1, bad=bad, results=(encode_error("no_cover", "why"),))
    with pytest.raises(bft.ApplicationError) as raised:
        await call
    assert (raised.value.code, isinstance(raised.value, bft.ProvenRefusal)) == ("no_cover", not bad)
    if isinstance(raised.value, bft.ProvenRefusal):
        assert raised.value.receipt.verify(CLUSTER).result == bft.NotOk("no_cover", "why")


async def test_a_failed_cas_with_a_receipt_is_still_falsy(scene):
    cas = asyncio.ensure_future(scene.with_receipt.cas("lock", None, "ada"))
    scene.reply(await scene.request(), 0, 1, results=(encode_ok(pack((False, 17, None))),))
    assert not await cas


async def test_a_count_spanning_several_requests_has_no_receipt(scene):
    count = asyncio.ensure_future(scene.with_receipt.range(revision=3, count=True))
    for seq, uncounted in ((5, 9), (6, 0)):
        scene.reply(await scene.request(), 0, 1, results=(encode_ok(pack(((), None, 17, 5, 2, uncounted))),), seq=seq)
    with pytest.raises(bft.NoReceipt, match="several requests") as raised:
        await count
    assert raised.value.result.count == 4


async def test_a_stale_read_has_no_receipt(scene):
    with pytest.raises(ValueError, match="not available for stale reads"):
        await scene.with_receipt.get(b"k", consistency="stale")
