"""Receipts afterwards: the client asks one replica after the other, and verifies what it gets.

One replica's receipt proves itself, and one replica's refusal proves nothing.  So the client asks on until it has a
receipt or a quorum has refused.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import count
from typing import Final, NamedTuple, Protocol, TypeAlias, TypeVar

from bft.client._errors import NotSignedYet, ReceiptGone, by_reason
from bft.client._ports import ReplicaConnections
from bft.codec import AskEventReceipt, AskReceipt, ReceiptAnswer, Unproven, encode_frame
from bft.core.quorum import Quorums
from bft.errors import ApplicationError, BftError, NoQuorum, VerificationFailed
from bft.proofs.epochs import Epochs
from bft.proofs.event_receipt import EventReceipt
from bft.proofs.receipt import Receipt, Verified
from bft.protocol.messages import ReplicaId, Seq
from bft.rules.refusals import DENIED
from bft_crypto.digests import sha256

ANSWER_S: Final = 1.0  # then the next replica is asked too
NOT_HAPPENED: Final = "not_happened"  # the code of an ApplicationError
_REPEAT_S: Final = 5.0  # until a silent replica is asked again
_PAUSE_S: Final = 0.2  # between two passes over the replicas
_SAID: Final[dict[int, str]] = {
    Unproven.NOT_SIGNED: "has no signed checkpoint after it yet",
    Unproven.NOT_KEPT: "does not keep that part of the journal",
    Unproven.DENIED: "has nothing there for this client",
    Unproven.NOT_HAPPENED: "has not come so far",
    Unproven.RECOVERING: "is recovering",
}
_log = logging.getLogger("bft.client")

T = TypeVar("T")
Hurry: TypeAlias = Callable[[float], Awaitable[None]]  # brings the cluster to its next checkpoint, by a deadline


class Cluster(ReplicaConnections, Protocol):
    """The connections, and the epochs that they have led to."""

    @property
    def epochs(self) -> Epochs: ...

    def check_open(self) -> None: ...


class Patience(NamedTuple):
    """How a caller waits for the checkpoint."""

    deadline: float
    hurry: Hurry | None = None


@dataclass(slots=True)
class _Search:
    """One question to the replicas of one epoch."""

    epochs: Epochs
    asked: dict[ReplicaId, float] = field(default_factory=dict)  # when each replica was asked that owes an answer
    answers: dict[ReplicaId, ReceiptAnswer] = field(default_factory=dict)  # that are not read yet
    has_answers: asyncio.Event = field(default_factory=asyncio.Event)
    said: dict[ReplicaId, int | str] = field(default_factory=dict)  # the latest `Unproven`, or what was wrong

    @property
    def quorums(self) -> Quorums:
        return Quorums.of(len(self.epochs.current.replicas))

    def count(self, refusal: Unproven) -> int:
        return Counter(self.said.values())[refusal]

    @property
    def refusal(self) -> Unproven | None:
        """A refusal that waiting does not end: a quorum has refused, and a correct replica for this reason."""
        quorums = self.quorums
        denials = self.count(Unproven.DENIED)
        if denials + self.count(Unproven.NOT_KEPT) >= quorums.quorum:
            return Unproven.DENIED if denials >= quorums.weak else Unproven.NOT_KEPT
        return Unproven.NOT_HAPPENED if self.count(Unproven.NOT_HAPPENED) >= quorums.quorum else None

    @property
    def is_unsigned(self) -> bool:
        return self.count(Unproven.NOT_SIGNED) >= self.quorums.weak


class JournalReceipts:
    """The receipts that one client waits for."""

    def __init__(self, cluster: Cluster, nonces: "count[int]") -> None:
        self._cluster = cluster
        self._nonces = nonces
        self._turns = count(next(nonces))  # chooses the replica that is asked first
        self._searches: dict[int, _Search] = {}

    async def of_calls(self, seq: Seq, name: str, patience: Patience) -> list[Receipt]:
        """A receipt for each operation of `name` in the batch.

        The client says which requests it has, and asks until the replicas deny that there are more.  So a faulty
        replica can leave none out.
        """
        found: dict[bytes, tuple[Receipt, Verified]] = {}

        def take(encoded: bytes, epochs: Epochs) -> bytes:
            receipt = replace(Receipt.decode(encoded), provenance=epochs.provenance(epochs.current.epoch), position=0)
            verified = receipt.verify(epochs)
            digest = sha256(receipt.request + receipt.signature)
            if (verified.seq, verified.name) != (seq, name) or digest in found:
                raise VerificationFailed("proves another request")
            found[digest] = receipt, verified
            return digest

        what = f"batch {seq}"
        nothing = f"batch {seq} has no call or ordered query of {name}"
        while True:
            got = await self._get(AskReceipt(next(self._nonces), seq, b"".join(found)), take, what, patience)
            if isinstance(got, Unproven):
                break
        if not found:
            raise _refused(got, what, nothing)
        ordered = sorted(found.values(), key=lambda each: (each[1].session, each[1].number))
        return [replace(receipt, position=at) for receipt, _ in ordered for at in range(len(receipt.results))]

    async def of_event(self, offset: int, topic_prefix: bytes, name: str, patience: Patience) -> EventReceipt:
        def take(encoded: bytes, epochs: Epochs) -> EventReceipt:
            receipt = replace(EventReceipt.decode(encoded), provenance=epochs.provenance(epochs.current.epoch))
            event = receipt.verify(epochs).event
            if event.offset != offset or not event.topic.startswith(topic_prefix):
                raise VerificationFailed("proves another event")
            return receipt

        what = f"offset {offset}"
        got = await self._get(AskEventReceipt(next(self._nonces), offset, topic_prefix), take, what, patience)
        if isinstance(got, Unproven):
            raise _refused(got, what, f"there is no event at {what} that the service lets {name} subscribe to")
        return got

    def on_answer(self, replica: ReplicaId, answer: ReceiptAnswer) -> None:
        """A replica has one answer for each time that it was asked."""
        search = self._searches.get(answer.nonce)
        if search is not None and search.asked.pop(replica, None) is not None:
            search.answers[replica] = answer
            search.has_answers.set()

    async def _get(
        self, question: AskReceipt | AskEventReceipt, take: Callable[[bytes, Epochs], T], what: str, patience: Patience
    ) -> T | Unproven:
        """What `take` makes of the first good receipt, or the refusal.  Raises NotSignedYet or NoQuorum."""
        search = _Search(self._cluster.epochs)
        before = None
        has_waited = False
        try:
            while asyncio.get_running_loop().time() < patience.deadline:
                self._cluster.check_open()
                if search.epochs is not self._cluster.epochs:
                    search = _Search(self._cluster.epochs)
                self._searches[question.nonce] = search
                taken = await self._ask_all(search, question, take, patience.deadline)
                if taken is not None:
                    return taken
                # The only replica that keeps a journal may see the checkpoint a moment after the others.
                refusal = search.refusal
                if refusal and (refusal is before or not search.count(Unproven.NOT_SIGNED)):
                    return refusal
                before = refusal
                if search.is_unsigned and not has_waited:
                    has_waited = True
                    if patience.hurry is None:
                        _log.info("waiting for the next checkpoint, at which the replicas sign %s", what)
                    else:
                        await patience.hurry(patience.deadline)
                await asyncio.sleep(_PAUSE_S)
        finally:
            self._searches.pop(question.nonce, None)
        if search.is_unsigned:
            raise NotSignedYet(
                f"{what} is not signed yet: the replicas sign at their next checkpoint, which an idle cluster takes "
                "within a minute; ask again then, or at once with `fresh` (--fresh)"
            )
        said = dict.fromkeys(range(search.quorums.n), "no answer in time") | search.said
        reasons = by_reason({at: each if isinstance(each, str) else _SAID[each] for at, each in said.items()})
        errors = self._cluster.describe_errors()
        raise NoQuorum(f"no replica proves {what}: {reasons}" + (f" ({errors})" if errors else ""))

    async def _ask_all(
        self,
        search: _Search,
        question: AskReceipt | AskEventReceipt,
        take: Callable[[bytes, Epochs], T],
        deadline: float,
    ) -> T | None:
        """One pass over the replicas.  A late answer counts too, so a large receipt may take its time."""
        now = asyncio.get_running_loop().time
        n = search.quorums.n
        first = next(self._turns)
        for replica in [(first + step) % n for step in range(n)]:
            is_due = replica not in search.answers and now() >= search.asked.get(replica, -_REPEAT_S) + _REPEAT_S
            if is_due and self._cluster.is_up(replica):
                search.asked[replica] = now()
                self._cluster.send(replica, encode_frame(question))
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(min(deadline, now() + ANSWER_S)):
                        await search.has_answers.wait()
            if search.epochs is not self._cluster.epochs:  # the replicas have other numbers now
                return None
            search.has_answers.clear()
            while search.answers:
                sender, answer = search.answers.popitem()
                try:
                    if answer.refusal not in _SAID:
                        return take(answer.receipt, search.epochs)
                    search.said[sender] = answer.refusal
                except VerificationFailed as error:
                    search.said[sender] = str(error)
            if search.count(Unproven.DENIED) >= search.quorums.quorum:
                break
        return None


def _refused(refusal: Unproven, what: str, denial: str) -> BftError:
    if refusal is Unproven.NOT_KEPT:
        return ReceiptGone(f"the replicas no longer keep {what} in their journals")
    if refusal is Unproven.NOT_HAPPENED:
        return ApplicationError(NOT_HAPPENED, f"the cluster has not come to {what}")
    return ApplicationError(DENIED, denial)
