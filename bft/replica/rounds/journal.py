"""A replica's work on its journal: sealing and signing at checkpoints, answering readers, fetching and scrubbing."""

from collections.abc import Iterator
from typing import Final

from bft.common.codec import Entries, FetchEntries, FetchHashes, FetchRecords, Hashes, JournalSignature, Records
from bft.consensus.replica import Replica
from bft.execution.executor import BatchExecutor
from bft.execution.kept_journal import KeptJournal
from bft.journal.archived import ArchiveReports
from bft.journal.segments import NotKept
from bft.journal.tree import edge_in
from bft.protocol.messages import ReplicaId
from bft.protocol.parameters import MS, SECOND
from bft.replica.rounds.connections import Connections
from bft.replica.rounds.hash_fetch import HashFetch
from bft.replica.rounds.journal_fetch import JournalFetch
from bft.replica.rounds.journal_signatures import JournalSignatures
from bft.replica.rounds.outgoing import Outgoing
from bft.replica.rounds.ports import Ports
from bft.state.snapshot import Snapshot

FIRST_SCRUB_NS: Final = 10 * SECOND  # after the first round
_SCRUB_INTERVAL_NS: Final = 60 * SECOND  # between two passes
_REPORTS_SAVED_EVERY_NS: Final = 10 * SECOND
_DROPS_LOGGED_EVERY_NS: Final = 600 * SECOND
_SCRUB_PAUSE_NS: Final = 50 * MS  # the minimum pause after a step
_SCRUB_PAUSE_FACTOR: Final = 100  # limits the scrub to 1% of the replica's time

type JournalQuestion = FetchEntries | FetchRecords | FetchHashes
type JournalMessage = JournalSignature | JournalQuestion | Entries | Records | Hashes


class JournalKeeper:
    """Coordinates all of a replica's work on its journal.  All times are monotonic."""

    def __init__(
        self, core: Replica, executor: BatchExecutor, connections: Connections, outgoing: Outgoing, ports: Ports
    ) -> None:
        parameters = executor.parameters
        journal = ports.journal
        peers = connections.accounts.peers
        self._peers = peers
        self._outgoing = outgoing
        self._clock = ports.clock
        self._begins = parameters.begins.seq
        self.kept: Final = KeptJournal(
            journal.files, interval=parameters.checkpoint_interval, bytes_max=journal.bytes_max
        )
        self.signatures: Final = JournalSignatures(core.id, core.quorums.weak, journal, journal.files.save_checkpoint)
        self.fetch: Final = JournalFetch(
            self.kept,
            lambda: [peer for peer in peers if connections.is_connected(peer)],
            lambda peer, question: outgoing.send((peer,), question),
        )
        self.hash_fetch: Final = HashFetch(
            self.kept,
            lambda: [peer for peer in peers if connections.is_connected(peer)],
            lambda peer, question: outgoing.send((peer,), question),
        )
        self.archives: Final = ArchiveReports(journal.files.load_reports())
        self._reports_ns = 0  # the earliest time at which the archives' reports are saved again
        self._on_dropped = journal.on_dropped
        self._logged_until = 0
        self._log_ns = 0  # the earliest time at which dropped batches are logged again
        self._repeat_every_ns = parameters.thresholds.journal_repeat_ns  # for a peer that was away
        self._repeat_ns = 0
        self._scrub: Iterator[None] | None = None
        self._scrub_ns = 0  # when the next step is due; 0: no round has run yet
        executor.journal.on_entry = self.kept.on_entry

    def on_certified(self, state: Snapshot) -> None:
        """Seal and sign the journal up to the state of a stable checkpoint.  Call this before saving that state."""
        edge = edge_in(state)
        kept = self.kept
        if edge.size <= kept.certified.size:
            return
        since = kept.certified.size
        kept.on_certified(edge)
        if any(first not in kept.files.sizes for first in range(since + 1, edge.size, kept.segments.interval)):
            self.fetch.look_again()
        self.hash_fetch.on_certified(since)
        if edge.size >= self._begins:  # an earlier state must be signed by the replicas of its own epoch
            self.signatures.sign(edge)
            self._repeat_ns = 0

    def run_if_due(self, now_ns: int) -> int:
        """Do a small step of any background work that is due, and return when to call again."""
        if now_ns >= self._repeat_ns:
            self._repeat_ns = now_ns + self._repeat_every_ns
            if self.signatures.latest is not None:
                self._outgoing.send(self._peers, self.signatures.latest)
        if now_ns >= self._scrub_ns:
            self._scrub_ns = now_ns + (self._scrub_step() if self._scrub_ns else FIRST_SCRUB_NS)
        if self.kept.segments.damaged and self.kept.remove_damaged():
            self.fetch.look_again()
        if now_ns >= self.fetch.due_ns:
            self.fetch.run(now_ns)
        if self.archives.is_unsaved and now_ns >= self._reports_ns:
            self._reports_ns = now_ns + _REPORTS_SAVED_EVERY_NS
            self.archives.is_unsaved = False
            self.kept.files.save_reports(self.archives.encode())
        if self.kept.dropped_until > self._logged_until and now_ns >= self._log_ns:
            self._log_dropped(now_ns)
        due_ns = min(self._repeat_ns, self._scrub_ns, self.fetch.due_ns)
        if not self.kept.bytes_max:
            return due_ns
        if now_ns >= self.hash_fetch.due_ns:
            self.hash_fetch.run(now_ns)
        return min(due_ns, self.hash_fetch.due_ns)

    def _log_dropped(self, now_ns: int) -> None:
        kept = self.kept
        self._log_ns = now_ns + _DROPS_LOGGED_EVERY_NS
        self._logged_until = kept.dropped_until
        cause = "journal_size" if kept.allowed_bytes == kept.bytes_max else "no room"
        self._on_dropped(kept.dropped_until, self.archives.size_max, cause)

    def _scrub_step(self) -> int:
        """Advance the scrub by one step, and return how long to pause before the next."""
        began_ns = self._clock.monotonic_ns()
        self._scrub = self._scrub or self.kept.scrub()
        for _ in self._scrub:
            return max(_SCRUB_PAUSE_NS, _SCRUB_PAUSE_FACTOR * (self._clock.monotonic_ns() - began_ns))
        self._scrub = None
        return _SCRUB_INTERVAL_NS

    def on_peer(self, sender: ReplicaId, message: JournalMessage, now_ns: int) -> bool:
        """Handle a peer's message.  Returns True if this replica needed it, in which case the peer is not charged."""
        if isinstance(message, JournalSignature):
            self.signatures.on_signature(sender, message)
        elif isinstance(message, Entries | Records):
            return self.fetch.on_answer(sender, message, now_ns)
        elif isinstance(message, Hashes):
            return self.hash_fetch.on_answer(sender, message, now_ns)
        else:
            self._outgoing.send((sender,), self.read(message))
        return False

    def read(self, question: JournalQuestion) -> Entries | Records | Hashes:
        """Answer a journal read from a peer, or from a client that may read the whole journal.

        The answer is empty if this replica does not keep the requested part.
        """
        segments = self.kept.segments
        if isinstance(question, FetchHashes):
            try:
                return Hashes(question.size, self.kept.run_before(question.size).encode())
            except NotKept:
                return Hashes(question.size, b"")
        if isinstance(question, FetchRecords):
            try:
                return Records(question.first, question.offset, segments.chunk(question.first, question.offset))
            except NotKept:
                return Records(question.first, question.offset, b"")
        try:
            head = segments.head_from(question.seq)
            if head.after.size <= question.size:
                return Entries(question.seq, head.encode(), segments.consistency_proof(head.after, question.size))
        except NotKept:
            pass
        return Entries(question.seq, b"", b"")
