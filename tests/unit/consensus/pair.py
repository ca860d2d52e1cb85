"""A replica under test, and a peer with the correct state."""

from typing import Any

from bft.consensus import effects
from bft.protocol.messages import (
    Batch,
    Batches,
    CertifiedBatch,
    Checkpoint,
    CheckpointCertificate,
    FetchState,
    Reply,
    StableCheckpoint,
    StateChunk,
    Status,
)
from bft.service import StateMachine
from tests.helpers.consensus.stage import Stage, sent

HONEST, WRONG = 1, 2


class Register(StateMachine):
    """A service that stores a key per operation. While ``wrong`` is set, its state diverges from that of its peers."""

    def __init__(self) -> None:
        self.wrong = False

    def apply(self, ctx, operation):
        ctx.store.put(b"seq-%d" % ctx.seq, b"wrong" if self.wrong else b"right")
        return b""


class Pair:
    """A correct backup and one whose service misbehaves in chosen batches. The test acts as the other two replicas."""

    def __init__(self, **parameters: Any) -> None:
        self.service = Register()
        self.honest = Stage(n=4, me=HONEST, service=Register(), **parameters)
        self.wrong = Stage(n=4, me=WRONG, service=self.service, **parameters)
        self._order(1, registration=True)

    def _order(self, seq: int, *, registration: bool = False) -> None:
        for stage in (self.honest, self.wrong):
            request = stage.request(1) if registration else stage.request(seq, session=self._session(stage))
            stage.order(seq, request)

    @staticmethod
    def _session(stage: Stage) -> int:
        replies = [e.reply for e in stage.effects if isinstance(e, effects.SendReply) and isinstance(e.reply, Reply)]
        return int.from_bytes(replies[0].outcome.results[0], "big")

    def order(self, first: int, last: int, *, wrong_at: int | None = None) -> None:
        for seq in range(first, last + 1):
            self.service.wrong = seq == wrong_at
            self._order(seq)
        self.service.wrong = False

    def catch_up(self, first: int, last: int) -> None:
        """Make both backups fetch the certified batches from replica 0 and execute them."""
        for stage in (self.honest, self.wrong):
            batches = [Batch(10**18, (stage.request(s, session=self._session(stage)),)) for s in range(first, last + 1)]
            certified = tuple(
                CertifiedBatch(batch, tuple(stage.commit(r, seq=seq, digest=batch.digest) for r in (0, 1, 3)))
                for seq, batch in enumerate(batches, first)
            )
            stage.receive(0, Status(0, True, last, 0, first))
            stage.wait(3 * stage.parameters.idle_status_interval_ns)
            stage.receive(0, Batches(certified))
            assert stage.replica.last_executed == last

    def certificate(self, seq: int) -> StableCheckpoint:
        root = {c.seq: c.root for c in sent(self.honest.effects, Checkpoint)}[seq]
        return StableCheckpoint(
            CheckpointCertificate(tuple(self.honest.checkpoint(r, seq=seq, root=root) for r in (0, HONEST, 3)))
        )

    def serve(self, happened: list[Any]) -> list[Any]:
        """Answer every FETCH-STATE from the honest replica's state until no more are sent, and return the effects."""
        all_of_it: list[Any] = []
        while asked := [e for e in happened if isinstance(e, effects.Send) and isinstance(e.message, FetchState)]:
            happened = []
            for question in asked:
                answered = self.honest.receive(WRONG, question.message)
                (chunk,) = sent(answered, StateChunk)
                happened += self.wrong.receive(question.to, chunk)
            all_of_it += happened
        return all_of_it
