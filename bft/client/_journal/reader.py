"""Reads the journal from the replicas without trusting any of them.

1. A *survey* asks all replicas for their latest journal checkpoints, and keeps those signed by f + 1 replicas.
2. A consistency proof shows that a segment's head belongs to such a checkpoint.
3. The head contains the length and hash of each journal record.

A replica that lies or stays silent is not asked again until the next survey. Replicas take turns according to how much
time their answers have cost, so a slow replica gets no more than its share of the reader's time. A replica that needs
more than one turn for a single answer or record is abandoned immediately. A part of the journal is considered missing
only after every replica has been asked for it.
"""

import asyncio
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterable
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256
from typing import Any, Final, NamedTuple

from bft.client._direct.admin_connection import AccessDenied, BadResponse
from bft.client._direct.stragglers import wait_for_answers
from bft.client._errors import JournalGap, NotAuthorised, by_reason
from bft.client._journal.download import Download, Window, WrongLength
from bft.client._journal.sources import JournalSource, JournalSources
from bft.client.lies import CLUSTER, LIES, LieKind
from bft.common.proofs.epochs import Epochs
from bft.common.proofs.journal import JournalBatch, ProvenCheckpoint, validate_entry, verify_batch, verify_checkpoint
from bft.common.proofs.journal_roots import ProvenRoot, compare
from bft.errors import NoQuorum, RolledBack, VerificationFailed
from bft.journal.entries import JournalEntry
from bft.journal.hashes import Run, unit_of
from bft.journal.segments import Head
from bft.protocol.messages import Seq
from bft.protocol.quorum import Quorums
from bft.protocol.rejections import Rejection
from bft_crypto.merkle import Edge

POLL_S: Final = 1.0  # interval between surveys while following the journal
_SIGNING_S: Final = 20.0  # how long to wait for the replicas to sign a checkpoint that is due
_TURN_S: Final = 1.0  # doubles if every replica is late, because then the reader's own link is slow
_LATENESS_TURNS: Final = 10  # the penalty for being late
_LEAD_TURNS: Final = 4  # how far a replica's time may exceed the others' within a segment
_HALF_LIFE_S: Final = 60.0  # those times decay, so that no replica can save up for a long delay


class NotServed(Exception):
    """No replica can provide the next journal record of a segment."""


@dataclass(slots=True, eq=False)
class _Replica:
    source: JournalSource
    signed: ProvenRoot | None = None  # its checkpoint in the latest survey
    has_answered: bool = False  # in the latest survey
    failure: BadResponse | None = None  # since the latest survey
    spent_s: float = 0.0
    window: Window = field(default_factory=Window)


class ProvenHead(NamedTuple):
    """A segment's head, and the proof of the tree at its end."""

    head: Head
    proof: ProvenRoot
    sender: _Replica

    @property
    def before(self) -> ProvenRoot:
        return self.proof.within(self.head, self.head.before.size)


class JournalReader:
    """Reads and verifies the journal. The caller must close it with `aclose`.

    Its methods raise TwoHistories if the replicas signed conflicting histories, and NotAuthorised if f + 1 replicas
    reject the client's identity.
    """

    def __init__(self, epochs: Epochs, sources: JournalSources) -> None:
        self.epochs = epochs
        self.sources: Final = sources
        self._replicas = [_Replica(source) for source in sources.of(epochs.current)]
        self._turn_s = _TURN_S
        self._surveyed_at = time.monotonic()
        self.has_next_record = False  # whether the one after the latest that `records` has yielded is downloaded

    async def aclose(self) -> None:
        for replica in self._replicas:
            await replica.source.close()

    @property
    def checkpoints(self) -> list[ProvenRoot]:
        """The checkpoints found by the latest survey, highest first."""
        signed = [replica.signed for replica in self._replicas if replica.signed is not None]
        return sorted(signed, key=lambda each: (each.size, len(each.checkpoint.signers)), reverse=True)

    @property
    def signed(self) -> int:
        """The size of the highest checkpoint found by the latest survey, or 0."""
        return max([0, *[each.size for each in self.checkpoints]])

    @property
    def failures(self) -> str:
        """A description of the replicas that have failed since the latest survey, or an empty string."""
        return by_reason({each.source.id: str(each.failure) for each in self._replicas if each.failure})

    @property
    def answered(self) -> int:
        """The number of replicas that answered the latest survey."""
        return sum([replica.has_answered for replica in self._replicas])

    def require_correct_answer(self) -> None:
        """Raise NoQuorum if every answer to the survey could be from a faulty replica that is hiding later batches."""
        if self.answered < min(self._quorums.weak, len(self._replicas)) or not self.answered:
            raise NoQuorum(
                f"too few replicas reported the length of the journal: {self.failures}", replies=self.answered
            )

    @property
    def _quorums(self) -> Quorums:
        return Quorums.of(len(self.epochs.current.replicas))

    def _accuse(self, kind: LieKind, replica: _Replica) -> None:
        """Report a lie if TLS has identified the replica. A directory may be from any epoch, or another cluster."""
        if self.sources.are_present:
            LIES.accuse(kind, self.epochs.current, replica.source.id)

    # --- checkpoints

    async def survey(self) -> None:
        """Ask all replicas for their checkpoints, and look for a later epoch if fewer than a quorum answer."""
        await self._ask_all()
        if self.answered < self._quorums.quorum:
            later = await self.sources.discover(self.epochs)
            if later.current.epoch > self.epochs.current.epoch:
                await self.aclose()
                self.epochs = later
                self._replicas = [_Replica(source) for source in self.sources.of(later.current)]
                await self._ask_all()
        self._check_access()
        checkpoints = self.checkpoints
        for one in checkpoints:
            compare(one, *checkpoints)

    async def survey_until(self, at_least: Seq) -> None:
        """Survey until a replica reports checkpoint `at_least` or a later one. Raises NoQuorum if none does in time."""
        deadline = time.monotonic() + _SIGNING_S
        await self.survey()
        while self.signed < at_least:
            if time.monotonic() > deadline:
                raise NoQuorum(f"the replicas have not signed checkpoint {at_least} of the journal in time")
            await asyncio.sleep(POLL_S / 10)
            await self.survey()

    async def _ask_all(self) -> None:
        now = time.monotonic()
        remembered = 0.5 ** ((now - self._surveyed_at) / _HALF_LIFE_S)
        self._surveyed_at = now
        self._turn_s = max(_TURN_S, self._turn_s * remembered)
        for replica in self._replicas:
            replica.signed = None
            replica.has_answered = False
            replica.failure = None
            replica.spent_s *= remembered
        asking = [asyncio.create_task(self._ask_for_note(replica)) for replica in self._replicas]
        await wait_for_answers(asking, lambda: self.answered >= self._quorums.quorum)

    async def _ask_for_note(self, replica: _Replica) -> None:
        try:
            if note := await replica.source.note():
                replica.signed = ProvenRoot(self._verify_note(replica, note))
            replica.has_answered = True
        except BadResponse as error:
            replica.failure = error
        except VerificationFailed as error:
            replica.failure = BadResponse(str(error))

    def _verify_note(self, replica: _Replica, note: bytes) -> ProvenCheckpoint:
        """Verify a checkpoint, which must belong to the current epoch because earlier keys may have leaked.

        A correct replica only ever reports a checkpoint of its own epoch.
        """
        try:
            checkpoint = verify_checkpoint(note, self.epochs)
        except VerificationFailed:
            self._accuse(LieKind.PROOF, replica)
            raise
        if self.sources.are_present and checkpoint.config.epoch != self.epochs.current.epoch:
            raise VerificationFailed(f"sent a checkpoint of epoch {checkpoint.config.epoch}, which has ended")
        return checkpoint

    async def require_reached(self, seen: Seq) -> None:
        """Raise RolledBack if a quorum of the current replicas is behind a checkpoint that the reader has seen.

        Older checkpoints in the survey prove nothing, because a replica that has just started reports those too. The
        state from which a replica answers fast reads is conclusive; see `bft.client.protocol.latest_seen`.
        """
        quorum = self._quorums.quorum
        doubtful = [
            each for each in self._replicas if each.has_answered and (each.signed is None or each.signed.size < seen)
        ]
        if not (seen and self.sources.are_present and len(doubtful) >= quorum):
            return
        executed: list[Seq] = []

        async def ask(replica: _Replica) -> None:
            with suppress(BadResponse):
                executed.append(await replica.source.executed())

        await wait_for_answers([asyncio.create_task(ask(each)) for each in doubtful], lambda: len(executed) >= quorum)
        if len(executed) >= quorum:
            found = sorted(executed)[quorum - 1]
            if found < seen:
                LIES.report(LieKind.ROLLBACK, CLUSTER)
                raise RolledBack(seen=seen, found=found)

    async def report(self, size: int) -> None:
        """Tell the replicas how many batches an archive has stored."""
        informed: list[_Replica] = []

        async def tell(replica: _Replica) -> None:
            with suppress(BadResponse):
                await replica.source.report(size)
            informed.append(replica)

        telling = [asyncio.create_task(tell(each)) for each in self._replicas if each.has_answered]
        await wait_for_answers(telling, lambda: len(informed) >= len(telling) - self._quorums.f)

    def _check_access(self) -> None:
        denials = {each.source.id: str(each.failure) for each in self._replicas if type(each.failure) is AccessDenied}
        if len(denials) >= self._quorums.weak:
            rule = "; while access control is disabled, an admin certificate is required"
            remark = rule if Rejection.NO_JOURNAL_RIGHT in denials.values() else ""
            raise NotAuthorised(f"the replicas denied access to the journal: {by_reason(denials)}{remark}")

    # --- segments

    async def head(self, seq: Seq, known: Iterable[ProvenRoot] = ()) -> ProvenHead | None:
        """Return the head of the segment containing batch `seq`, or of the first later segment that any replica has.

        Returns None if there is no such segment. The proof leads to one of the `known` roots, to the highest
        checkpoint, or to the sender's own checkpoint, because a replica cannot prove anything against a tree that it
        has not reached.
        """
        roots = [*known, *self.checkpoints[:1]]

        def ask(replica: _Replica) -> Coroutine[Any, Any, ProvenHead | None]:
            return self._head_from(replica, seq, [*roots, *filter(None, [replica.signed])])

        earliest = None
        async with aclosing(self._answers(ask)) as answers:
            async for found in answers:
                if found.head.first <= seq:
                    return found
                if earliest is None or found.head.first < earliest.head.first:
                    earliest = found
        self._check_access()
        return earliest

    async def hashes(self, end: Edge) -> Run | None:
        """Return the last run of hashes of a trusted tree, or None if no replica has them."""
        async with aclosing(self._answers(partial(self._hashes_from, end=end))) as answers:
            return await anext(answers, None)

    async def _answers[T](self, ask: Callable[[_Replica], Coroutine[Any, Any, T | None]]) -> AsyncGenerator[T]:
        """Ask the replicas in turn, moving on when one answers or its turn is over. Late answers are yielded too."""
        waiting = self._in_turn()
        running: set[asyncio.Task[T | None]] = set()
        try:
            while waiting or running:
                if waiting:
                    running.add(asyncio.create_task(ask(waiting.pop(0))))
                timeout = self._turn_s if waiting else None
                done, running = await asyncio.wait(running, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
                for answer in [task.result() for task in done]:
                    if answer is not None:
                        yield answer
        finally:
            for task in running:
                task.cancel()
            await asyncio.gather(*running, return_exceptions=True)

    async def _hashes_from(self, replica: _Replica, end: Edge) -> Run | None:
        """Fetch a run of hashes. After a wrong run the replica is still asked for segments, which are other files."""
        try:
            encoded = await self._timed(replica, replica.source.hashes(end.size))
        except BadResponse as error:
            replica.failure = error
            return None
        if not encoded:
            return None
        with suppress(ValueError):
            run = Run.decode(encoded, unit_of(self.epochs.current.parameters.checkpoint_interval))
            if run.after == end:
                return run
        self._accuse(LieKind.JOURNAL, replica)
        return None

    async def _head_from(self, replica: _Replica, seq: Seq, roots: list[ProvenRoot]) -> ProvenHead | None:
        interval = self.epochs.current.parameters.checkpoint_interval
        failure = None
        is_forged = False
        for root in {(each.size, each.root): each for each in roots if each.size >= seq}.values():
            try:
                encoded, proof = await self._timed(replica, replica.source.head(seq, root.size))
            except BadResponse as error:
                failure = error
                break
            try:
                if encoded:
                    head = Head.decode(encoded, interval)
                    if head.after.size >= seq:
                        return ProvenHead(head, root.back_to(head.after.size, head.after.root, proof), replica)
            except ValueError, VerificationFailed:  # its own checkpoint may still reveal a different history
                failure = BadResponse("sent entries that are not in the signed journal")
                is_forged = True
        if is_forged:
            self._accuse(LieKind.JOURNAL, replica)
        replica.failure = failure or replica.failure
        return None

    async def records(self, proven: ProvenHead) -> AsyncGenerator[bytes]:
        """Yield the journal records of a segment, each verified against the hash in its entry. Raises NotServed.

        All bytes of a record come from one replica, so a wrong record is that replica's fault.
        """
        entries = proven.head.entries
        end = sum([entry.record_bytes for entry in entries])
        lacking: list[_Replica] = []
        late: list[_Replica] = []
        done = offset = 0
        while done < len(entries):
            candidates = [each for each in self._in_turn() if each not in lacking]
            if not candidates:
                proven.sender.failure = proven.sender.failure or BadResponse("sent entries but not their records")
                raise NotServed
            if all(each in late for each in candidates):
                self._turn_s *= 2
                late.clear()
            replica = next(each for each in candidates if each not in late)
            others = [each for each in candidates if each is not replica]
            async with aclosing(Download(replica.source, replica.window, proven.head.first, offset, end)) as download:
                for entry in entries[done:]:
                    try:
                        record = await self._record(replica, download, entry, may_leave=bool(others))
                    except TimeoutError:
                        late.append(replica)
                        replica.spent_s += _LATENESS_TURNS * self._turn_s
                        await replica.source.close()  # otherwise its answers would keep using up the link
                        break
                    if record is None:
                        lacking.append(replica)
                        break
                    done += 1
                    offset += entry.record_bytes
                    late.clear()
                    self.has_next_record = done < len(entries) and download.has(entries[done].record_bytes)
                    yield record
                    if any(
                        replica.spent_s > each.spent_s + _LEAD_TURNS * self._turn_s
                        for each in others
                        if each.has_answered
                    ):
                        break

    async def _record(
        self, replica: _Replica, download: Download, entry: JournalEntry, *, may_leave: bool
    ) -> bytes | None:
        """Read and verify one journal record, or return None if the replica does not provide it.

        Raises TimeoutError if the replica is late and `may_leave` is true.
        """
        is_timed = may_leave and not download.has(entry.record_bytes)
        try:
            async with asyncio.timeout(self._turn_s if is_timed else None):
                record = await self._timed(replica, download.read(entry.record_bytes))
        except BadResponse as error:
            if isinstance(error, WrongLength):
                self._accuse(LieKind.JOURNAL, replica)
            replica.failure = error
            return None
        if record is not None and sha256(record).digest() != entry.record:
            replica.failure = BadResponse("sent a record that is not in the signed journal")
            self._accuse(LieKind.JOURNAL, replica)
            return None
        return record

    def _in_turn(self) -> list[_Replica]:
        working = [replica for replica in self._replicas if replica.failure is None]
        return sorted(working, key=lambda replica: (not replica.has_answered, replica.spent_s // _TURN_S))

    async def _timed[T](self, replica: _Replica, answer: Awaitable[T]) -> T:
        began = time.monotonic()
        try:
            return await answer
        finally:
            replica.spent_s += time.monotonic() - began


async def journal_batches(
    reader: JournalReader,
    since: Seq | None,
    *,
    follow: bool,
    check: Callable[[], None],
    cover: Callable[[], Awaitable[Seq]] | None = None,
) -> AsyncGenerator[JournalBatch]:
    """Yield verified batches as described in `Client.journal`. `check` must raise if the client is closed.

    After the batches that are already signed, `cover` is asked for the checkpoint at which the iteration ends.
    """
    reached: ProvenRoot | None = None
    until: Seq | None = None
    is_second_try = False  # replicas reach a checkpoint at different times
    while True:
        check()
        await reader.survey()
        await reader.require_reached(0 if reached is None else reached.size)
        until = reader.signed if follow or until is None else until
        found = None
        while (seq := since or 1) <= until and (found := await reader.head(seq)) is not None:
            if found.head.first > (since or found.head.first):
                break
            if reached is not None and reached.root != found.head.before.root:
                compare(reached, found.before)
            entries = iter(enumerate(found.head.entries, found.head.first))
            try:
                async with aclosing(reader.records(found)) as records:
                    async for record in records:
                        check()
                        number, entry = next(entries)
                        if number >= seq:
                            validate_entry(entry, number, reader.epochs)
                            yield verify_batch(entry, record, reader.epochs)
                            since = number + 1
                            is_second_try = False
            except NotServed:  # the head's sender has lost its turn, and the others may have a later segment
                continue
            reached = found.proof
        if seq > until and not follow:
            reader.require_correct_answer()
            if cover is None:
                return
            until = await cover()
            await reader.survey_until(until)
            cover = None
            continue
        is_missing = seq <= until and is_second_try
        if is_missing and found is not None:
            raise JournalGap(seq, found.head.first, reader.failures)
        if is_missing and not follow:
            raise NoQuorum(f"could not get batch {since or 1} of the journal: {reader.failures or 'no replica has it'}")
        is_second_try = seq <= until
        await asyncio.sleep(POLL_S)
