"""A stale read trusts no replica: after an invalid, old or missing proof the client asks another replica."""

import asyncio
from dataclasses import replace

import pytest

from bft.client._errors import NoProof
from bft.client._proofs.stale_reads import ASKED_LAST_S
from bft.common.codec import ProofAnswer
from bft.common.proofs.epochs import Epochs
from tests.unit.client.proving_replicas import AGE_S, Replicas
from tests.unit.common.proofs.state_proofs import CLUSTER, PROOF, proof_of

pytestmark = pytest.mark.usefixtures("simulated_clock")

GOOD = PROOF.encode()
LIES = {
    "nothing": b"",
    "no proof": b"\x94",
    "another key's": proof_of(b"k8").encode(),
    "another value": replace(PROOF, nodes=proof_of(b"k8").nodes).encode(),
    "too few signers": proof_of(b"k7", 0, 1).encode(),
}


async def test_one_valid_proof_completes_a_stale_read_and_reports_its_age():
    replicas = Replicas(GOOD)
    stored = await replicas.prove()
    assert (stored.proven.value, stored.proven.seq, stored.age_s) == (b"value 7", 128, AGE_S)
    assert replicas.asked == [1]


async def test_replicas_that_fail_for_the_same_reason_are_reported_together(lies):
    with pytest.raises(NoProof, match=r"replica: replica 0: not a proof.*; replicas 1, 2, 3: sent no proof") as caught:
        await Replicas(b"", b"", b"", b"\x94").prove()
    assert str(caught.value).count("no stable checkpoint") == 1
    assert lies() == {"proof: replica 0"}


@pytest.mark.parametrize("lie", LIES.values(), ids=LIES.keys())
async def test_after_an_invalid_proof_another_replica_is_asked(lie):
    replicas = Replicas(lie, GOOD)
    assert (await replicas.prove()).proven.value == b"value 7"
    assert replicas.asked == [1, 2]


async def test_a_proof_by_the_replicas_of_an_earlier_epoch_is_refused():
    later = Epochs((CLUSTER, replace(CLUSTER, epoch=1)), (b"proof",))
    with pytest.raises(NoProof, match="did not sign"):
        await Replicas(*[GOOD] * 4, epochs=later).prove()


async def test_an_unresponsive_replica_is_skipped(monkeypatch):
    monkeypatch.setattr("bft.client._proofs.stale_reads.ANSWER_S", 0.01)
    assert (await Replicas(None, GOOD).prove()).proven.value == b"value 7"


async def test_an_unresponsive_replica_delays_only_the_first_read(monkeypatch):
    monkeypatch.setattr("bft.client._proofs.stale_reads.ANSWER_S", 0.01)
    replicas = Replicas(None, *[GOOD] * 9)
    for _ in range(9):
        await replicas.prove()
    assert replicas.asked[0] == 1
    assert 1 not in replicas.asked[1:]


async def test_replicas_that_have_failed_take_their_turns_again():
    replicas = Replicas(*[b""] * 4, *[GOOD] * 5)
    with pytest.raises(NoProof):
        await replicas.prove()
    await replicas.prove()
    await asyncio.sleep(ASKED_LAST_S + 1)
    for _ in range(4):
        await replicas.prove()
    assert set(replicas.asked[-4:]) == {0, 1, 2, 3}


async def test_a_read_waits_for_another_connection_if_the_only_connected_replica_fails():
    replicas = Replicas(b"", GOOD)
    replicas.down = {0, 2, 3}
    asking = asyncio.ensure_future(replicas.prove())
    await asyncio.sleep(0.01)
    replicas.down = {0, 2}
    replicas.proofs.on_connected()
    assert (await asking).proven.value == b"value 7"
    assert replicas.asked == [1, 3]


async def test_the_error_lists_unreachable_replicas(monkeypatch):
    monkeypatch.setattr("bft.client._proofs.stale_reads.ANSWER_S", 0.01)
    replicas = Replicas(b"", b"")
    replicas.down = {0, 3}
    with pytest.raises(NoProof, match=r"replicas 0, 3: not connected; replicas 1, 2: sent no proof"):
        await replicas.prove()


async def test_a_checkpoint_older_than_the_maximum_age_is_rejected(lies):
    assert (await Replicas(GOOD).prove(max_age=AGE_S)).age_s == AGE_S
    with pytest.raises(NoProof, match=r"checkpoint 128 is 2\.0 s old"):
        await Replicas(GOOD, GOOD, GOOD, GOOD).prove(max_age=1.9)
    assert not lies()


async def test_the_error_lists_the_reason_for_each_failed_replica():
    with pytest.raises(NoProof, match=r"replica 0: .*replica 1: .*replica 2: .*replica 3: "):
        await Replicas(*list(LIES.values())[:4]).prove()


async def test_an_answer_from_a_replica_that_was_not_asked_is_ignored():
    replicas = Replicas(GOOD)
    asking = asyncio.ensure_future(replicas.prove())
    await asyncio.sleep(0)
    replicas.proofs.on_proof(2, ProofAnswer(2, b""))
    assert (await asking).proven.value == b"value 7"


async def test_the_replicas_are_asked_in_turn():
    """Regression: only every other replica was asked, because each read advanced the selecting counter twice."""
    replicas = Replicas(*[GOOD] * 4)
    for _ in range(4):
        await replicas.prove()
    assert replicas.asked == [1, 2, 3, 0]
