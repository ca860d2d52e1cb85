"""Requests and properly signed replies, for testing receipts."""

from msgspec.structs import replace

from bft.common.codec.signer import KeySigner
from bft.common.config import ClusterConfig
from bft.common.proofs.epochs import Epochs
from bft.common.proofs.receipt import Receipt, SignedPath, make_receipt
from bft.protocol.messages import Authenticated, BatchResult, Outcome, Reply, Request
from bft.protocol.parameters import Parameters
from bft_crypto import merkle
from tests.unit.client.world import REPLICA_KEYS, cluster_of, outcome_of, signed_request

CLUSTER = cluster_of(Parameters(n=4))
EPOCHS = Epochs((CLUSTER,))


def signed_reply(
    outcome: Outcome, replica: int, *, others: int = 2, place: int = 1, cluster: ClusterConfig = CLUSTER
) -> Reply:
    """The replica's reply after executing a batch that also contained `others` other requests."""
    outcomes = [replace(outcome, number=1000 + other) for other in range(others)]
    outcomes.insert(place, outcome)
    root, paths = merkle.all_proofs([each.leaf for each in outcomes])
    signer = KeySigner(REPLICA_KEYS[replica], cluster.domain)
    place = outcomes.index(outcome)
    return Reply(
        outcome,
        signer.sign(BatchResult(0, outcome.seq, root, replica)),
        place,
        len(outcomes),
        paths[place],
    )


def badly_signed(reply: Reply) -> Reply:
    """The right outcome with an invalid signature, which the connection does not reveal."""
    return replace(reply, result=replace(reply.result, signature=bytes(64)))


def vouched(*replies: Reply) -> list[SignedPath]:
    return [(reply.result, reply.index, reply.count, reply.path) for reply in replies]


def receipt_of(
    request: Authenticated[Request] | None = None,
    *,
    replicas=(0, 2),
    position: int = 0,
    cluster: ClusterConfig = CLUSTER,
    results: tuple[bytes, ...] | None = None,
    **batch: int,
) -> Receipt:
    request = request or signed_request(b"operation")
    outcome = outcome_of(request, results=results)
    replies = [signed_reply(outcome, replica, cluster=cluster, **batch) for replica in replicas]
    receipt = make_receipt(Epochs((cluster,)), request, outcome, position=position, vouched=vouched(*replies))
    assert receipt is not None
    return receipt
