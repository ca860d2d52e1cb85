"""A Byzantine replica can waste little CPU time: few signatures are verified, and useless messages are charged."""

from copy import copy

import pytest

from bft.authenticator import Authenticator
from bft.common.codec import Limits
from bft.common.codec.frames import encode_body
from bft.common.codec.signer import KeySigner
from bft.consensus.effects import USEFUL
from bft.consensus.events import Received
from bft.protocol.messages import (
    Authenticated,
    Batch,
    Batches,
    Bodies,
    CertifiedBatch,
    Commit,
    Outcome,
    PeerMessage,
    ReplyStatus,
    Request,
    RequestKind,
)
from bft.protocol.parameters import Parameters
from bft_crypto.digests import tagged
from bft_crypto.keys import PrivateKey
from bft_crypto.signatures import Domain
from bft_crypto.verifier import verify
from tests.helpers.consensus.stage import Stage, sent

PARAMETERS = Parameters(n=4)
DOMAIN = Domain("c", 0)
REPLICAS = [PrivateKey(bytes([i]) * 32) for i in range(4)]
CLIENT = PrivateKey(b"c" * 32)


def requests(count: int) -> tuple[Authenticated[Request], ...]:
    signer = KeySigner(CLIENT, DOMAIN)
    key = CLIENT.public.raw
    return tuple(signer.sign(Request(key, 1, i, 0, RequestKind.APPLICATION, (b"",))) for i in range(count))


def verifications(message: Bodies | Batches, monkeypatch: pytest.MonkeyPatch) -> int:
    """Return the number of signatures that a replica verifies when it decodes the message."""
    count = 0
    genuine = verify

    def counting(key: bytes, data: bytes, signature: bytes) -> bool:
        nonlocal count
        count += 1
        return genuine(key, data, signature)

    monkeypatch.setattr("bft.authenticator.verify", counting)
    kind, body = encode_body(message)
    keys = [key.public.raw for key in REPLICAS]
    Authenticator(DOMAIN, keys, Limits.of(PARAMETERS)).open_peer(3, kind, body)
    return count


def test_the_requests_in_fetched_bodies_are_not_verified(monkeypatch: pytest.MonkeyPatch) -> None:
    """Verifying all client signatures that fit in a frame would take seconds."""
    signed = requests(300)
    assert verifications(Bodies((Batch(1, signed[:50]), Batch(1, signed[50:]))), monkeypatch) == 0


def test_only_the_commit_signatures_of_a_certified_batch_are_verified(monkeypatch: pytest.MonkeyPatch) -> None:
    """The quorum of COMMITs authenticates the batch, including its requests."""
    batch = Batch(1, requests(50))
    commits = tuple(KeySigner(REPLICAS[i], DOMAIN).sign(Commit(0, 1, batch.digest, i)) for i in range(3))
    assert verifications(Batches((CertifiedBatch(batch, commits),)), monkeypatch) == 3


def test_prepares_for_a_committed_batch_are_needed_again_in_a_new_view():
    """Peers that did not see the batch commit need this replica's COMMIT, which requires the new PREPAREs."""
    stage = Stage(n=4, me=2)
    digest = stage.commit_batch(1).digest
    late = stage.prepare(3, view=0, seq=1, digest=digest)
    assert stage.replica.is_redundant(late.message)
    certificate = stage.prepared(view=0, seq=1, digest=digest)
    changes = [stage.view_change(replica, view=1, prepared=(certificate,)) for replica in (0, 1, 3)]
    stage.receive(1, stage.new_view(1, changes))
    vote = stage.prepare(3, view=1, seq=1, digest=digest)
    assert not stage.replica.is_redundant(vote.message)
    assert sent(stage.receive(3, vote), Commit) == [Commit(1, 1, digest, 2)]
    assert stage.replica.is_redundant(stage.prepare(0, view=1, seq=1, digest=digest).message)
    assert stage.replica.is_redundant(stage.commit(0, view=1, seq=1, digest=digest).message)


def test_the_hash_of_an_outcome_is_cached():
    outcome = Outcome(
        client=bytes(32),
        session=1,
        number=1,
        request_digest=bytes(32),
        seq=1,
        status=ReplyStatus.EXECUTED,
        results=(b"result",),
        name="alice",
        time_ns=1,
    )
    first = outcome.leaf
    assert outcome.leaf is first


@pytest.mark.parametrize("results", [(), (b"",), (b"one", b"", b"three")])
def test_the_leaf_of_an_outcome_is_the_tagged_digest_of_its_parts(results):
    outcome = Outcome(
        client=b"c" * 32,
        session=1,
        number=2,
        request_digest=b"d" * 32,
        seq=2**64 - 1,
        status=ReplyStatus.REFUSED,
        results=results,
        name="alice",
        time_ns=7,
    )
    numbers = b"".join(number.to_bytes(8) for number in (1, 2, 2**64 - 1, ReplyStatus.REFUSED, 7))
    assert outcome.leaf == tagged(b"bft-outcome-v1", b"c" * 32, b"alice", numbers, b"d" * 32, *results)


def counted(stage: Stage, sender: int, *messages: PeerMessage) -> list[bool]:
    return [USEFUL in stage.replica.absorb(Received(sender, message), stage.now) for message in messages]


def test_duplicate_and_premature_votes_do_not_count_as_useful():
    """Useless messages are charged to their sender, because duplicate and far-future votes only waste time."""
    stage = Stage(n=4, me=2)
    digest = stage.commit_batch(1).digest
    vote = stage.prepare(3, view=0, seq=2, digest=digest)
    again = copy(vote)  # each frame is decoded into a new object
    far = stage.commit(3, view=0, seq=10**6, digest=digest)
    early = stage.commit(3, view=7, seq=2, digest=digest)
    assert counted(stage, 3, vote, again, far, early) == [True, False, False, False]


def test_a_duplicate_proposal_does_not_count_as_useful():
    stage = Stage(n=4, me=2)
    batch = stage.batch()
    proposals = [stage.proposal(seq=1, batch=copy(batch)) for _ in range(2)]
    assert counted(stage, 0, *proposals) == [True, False]
