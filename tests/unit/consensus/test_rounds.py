"""In each round, the node passes every queued event to `absorb` and then calls `settle` once."""

from bft.consensus.effects import Broadcast, Effect, Executed
from bft.consensus.events import ClientRequest, Received
from bft.protocol.messages import Batch, PeerMessage, Proposal
from tests.helpers.consensus.requests import operation, register
from tests.helpers.consensus.stage import TENANT, Stage


def proposals(happened: list[Effect]) -> list[Batch]:
    messages = [effect.message for effect in happened if isinstance(effect, Broadcast)]
    return [message.batch for message in messages if isinstance(message, Proposal)]


def test_requests_received_in_the_same_round_form_one_batch() -> None:
    primary = Stage(n=4, me=0)
    for number in (1, 2, 3):
        assert proposals(primary.replica.absorb(ClientRequest(operation(number), TENANT), primary.now)) == []
    (batch,) = proposals(primary.replica.settle(primary.now))
    assert [request.message.number for request in batch.requests] == [1, 2, 3]


def test_committed_batches_execute_before_a_checkpoint_in_the_same_round_moves_the_window() -> None:
    """Otherwise the batch would be dropped below the checkpoint, and have to be fetched from a peer."""
    backup = Stage(n=4, me=1, checkpoint_interval=4)
    twin = Stage(n=4, me=1, checkpoint_interval=4)
    requests = [register(), operation(1), operation(2), operation(3)]
    for seq, request in enumerate(requests, 1):
        twin.order(seq, request)
    for seq, request in enumerate(requests[:3], 1):
        backup.order(seq, request)
    batch = Batch(backup.now.wall_ns, (requests[3],))
    votes: list[tuple[int, PeerMessage]] = [(0, backup.proposal(view=0, seq=4, batch=batch))]
    votes += [(r, backup.prepare(r, view=0, seq=4, digest=batch.digest)) for r in (2, 3)]
    votes += [(r, backup.commit(r, view=0, seq=4, digest=batch.digest)) for r in (0, 2, 3)]
    votes += [(r, backup.checkpoint(r, seq=4, root=twin.replica.state_root)) for r in (0, 2, 3)]
    happened = [e for sender, vote in votes for e in backup.replica.absorb(Received(sender, vote), backup.now)]
    happened += backup.replica.settle(backup.now)
    assert [effect.seq for effect in happened if isinstance(effect, Executed)] == [4]
    assert (backup.replica.last_executed, backup.replica.stable.seq) == (4, 4)
