"""A replica's journal on a simulated disk, and a checker that verifies that all correct replicas' journals agree."""

import random
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import NoReturn

from bft.execution.kept_journal import JournalDisk, UnprovenSegment
from bft.journal.hashes import HashTree, Run
from bft.journal.notes import read_note
from bft.journal.records import NewOutcome, decode_record
from bft.journal.segments import NotKept, Segments
from bft.protocol.messages import Digest, Outcome, Seq
from bft.replica.rounds.ports import JournalPorts
from bft.sim.signatures.symbolic import symbolic_replica
from bft_crypto.digests import sha256, tagged
from bft_crypto.keys import SIGNATURE_SIZE


class MemoryHashes:
    """An in-memory implementation of `HashFile`."""

    def __init__(self) -> None:
        self.content = bytearray()

    def read(self, offset: int, length: int) -> bytes:
        return bytes(self.content[offset : offset + length])

    def write(self, offset: int, data: bytes) -> None:
        self.content += bytes(max(0, offset - len(self.content)))
        self.content[offset : offset + len(data)] = data


class MemoryJournal:
    """An in-memory implementation of `JournalFiles`.  A power loss tears any segment that no commit has synced."""

    def __init__(self) -> None:
        self.sealed: dict[Seq, bytes] = {}
        self.unsynced: set[Seq] = set()
        self.note = b""
        self.hashes = MemoryHashes()
        self._reports = b""
        self.has_lost = False  # lost a segment to a fault that a replica is not expected to survive alone
        self.lies: random.Random | None = None  # set for a faulty replica, whose reads are occasionally wrong
        self.on_sealed: Callable[[Seq], None] = lambda _: None
        self._open: dict[Seq, list[bytes]] = {}
        self._aside: list[bytes] = []
        self.opened = self._open.keys()
        self._unproven: dict[Seq, tuple[Digest, bytes]] = {}

    @property
    def unproven(self) -> Mapping[Seq, UnprovenSegment]:
        return {first: UnprovenSegment(root, len(content)) for first, (root, content) in self._unproven.items()}

    @property
    def sizes(self) -> Mapping[Seq, int]:
        return {first: len(content) for first, content in self.sealed.items()}

    @property
    def firsts(self) -> list[Seq]:
        return sorted(self.sealed)

    def read(self, first: Seq, offset: int, length: int) -> bytes:
        data = self.sealed[first][offset : offset + length]
        is_records = not offset
        return _flipped(data, self.lies) if self.lies and is_records and self.lies.random() < 1 / 2 else data

    def measure_own_disk(self) -> JournalDisk | None:
        return None

    def append(self, first: Seq, data: bytes) -> None:
        self._open.setdefault(first, []).append(data)

    def discard(self, first: Seq) -> None:
        self._open.pop(first, None)

    def set_aside(self, first: Seq) -> None:
        self._aside = self._open.pop(first)

    def reopen(self, first: Seq) -> int:
        self._open[first] = self._aside
        return sum(map(len, self._aside))

    def seal(self, first: Seq) -> None:
        self._seal(first, b"".join(self._open.pop(first)))

    def finish(self, first: Seq, root: Digest) -> None:
        self._unproven[first] = root, b"".join(self._open.pop(first))
        self.unsynced.add(first)

    def prove(self, first: Seq) -> None:
        self._seal(first, self._unproven.pop(first)[1])

    def drop(self, first: Seq) -> None:
        del self._unproven[first]

    def _seal(self, first: Seq, content: bytes) -> None:
        self.sealed[first] = content
        self.unsynced.add(first)
        self.on_sealed(first)

    def remove(self, first: Seq) -> None:
        del self.sealed[first]
        self.unsynced.discard(first)

    def save_checkpoint(self, note: bytes) -> None:
        self.note = note

    def save_reports(self, encoded: bytes) -> None:
        self._reports = encoded

    def load_reports(self) -> bytes:
        return self._reports

    # --- faults

    def crash(self, chance: random.Random) -> None:
        for first in sorted(self.unsynced):
            kept = chance.choice((0, 1, 2))
            if kept < 2 and not self._unproven.pop(first, None) and first in self.sealed:
                self.sealed[first] = self.sealed[first][: kept * chance.randrange(len(self.sealed[first]) or 1)]
        self._open.clear()
        self.unsynced.clear()

    def damage(self, chance: random.Random) -> None:
        """Corrupt one byte of a random segment, and one byte of the hashes."""
        self.hashes.content = bytearray(_flipped(bytes(self.hashes.content), random.Random(len(self.hashes.content))))
        if self.sealed:
            first = chance.choice(self.firsts)
            self.sealed[first] = _flipped(self.sealed[first], chance)
            self.has_lost = True

    def replace(self, sealed: Mapping[Seq, bytes]) -> None:
        """Replace all segments, simulating the loss of the disk or the restoration of an old copy."""
        self.sealed = dict(sealed)
        self._unproven = {}
        self.has_lost = True
        self.hashes.content.clear()


def _flipped(data: bytes, chance: random.Random) -> bytes:
    place = chance.randrange(len(data) or 1)
    return data[:place] + bytes([byte ^ 1 for byte in data[place : place + 1]]) + data[place + 1 :]


def journal_ports(
    files: MemoryJournal, replica: int, n: int, on_signed: Callable[[bytes], None] = lambda _: None
) -> JournalPorts:
    """Create journal ports that use symbolic signatures.  A faulty replica corrupts some of its signatures."""
    keys = [symbolic_replica(each).key for each in range(n)]

    def sign(text: bytes) -> bytes:
        on_signed(text)
        signature = _signature(keys[replica], text)
        return _flipped(signature, files.lies) if files.lies and files.lies.random() < 1 / 2 else signature

    return JournalPorts(
        on_dropped=lambda *_: None,
        files=files,
        bytes_max=1 << 30,
        origin="bft/simulated",
        keys=keys,
        sign=sign,
        verify=lambda key, text, signature: signature == _signature(key, text),
    )


def signers_of(note: bytes, n: int) -> tuple[int, list[int | None]]:
    """Return the size of a journal checkpoint, and the replica that signed each line, or None for an invalid line."""
    claim, lines = read_note(note)
    signers = {_signature(symbolic_replica(replica).key, claim.text): replica for replica in range(n)}
    return claim.size, [signers.get(signature) for _, signature in lines]


def _signature(key: bytes, text: bytes) -> bytes:
    return tagged(b"bft-testing-note", key, text).ljust(SIGNATURE_SIZE)


class JournalChecker:
    """Checks that there is a single journal across all epochs.

    The first version of a segment or root produced by a correct replica is the one that all others must match.
    """

    def __init__(self, interval: int, fail: Callable[[str], NoReturn]) -> None:
        self.fail = fail
        self._interval = interval
        self._journal = MemoryJournal()
        self._segments = Segments(self._journal, interval)
        self._roots: dict[int, Digest] = {}
        self._acknowledged: list[Outcome] = []
        self.acknowledged_until: Seq = 0  # the batch of the latest write
        self.may_have_gaps = False  # a correct replica has lost a segment, and may have been the last to have it

    def on_sealed(self, replica: int, first: Seq, content: bytes, executed: Mapping[Seq, Digest]) -> None:
        """Check a newly sealed segment.  `executed` contains the digests of all batches known to have executed."""
        if first in self._journal.sealed:
            if content != self._journal.sealed[first]:
                self.fail(f"the journal segment starting at batch {first} differs between replica {replica} and a peer")
            return
        self._journal.sealed[first] = content
        head = self._segments.head(first)
        self._same_root(replica, head.before.size, head.before.root)
        self._same_root(replica, head.after.size, head.after.root)
        for seq, entry in enumerate(head.entries, first):
            if entry.seq != seq or entry.batch != executed.get(seq, entry.batch):
                self.fail(f"the journal of replica {replica} contains a batch at seq {seq} that was not executed there")

    def on_signed(self, replica: int, text: bytes, *, stable: Seq, begins: Seq) -> None:
        claim, _ = read_note(text + "\n— nobody AAAA\n".encode())
        if not begins <= claim.size <= stable or claim.size % self._interval:
            self.fail(
                f"replica {replica} signed the journal at size {claim.size}, "
                "which is not a stable checkpoint of its epoch"
            )
        self._same_root(replica, claim.size, claim.root)

    def forget_from(self, seq: Seq) -> None:
        """Forget the segments and roots that cover a batch which a crash has undone before anybody learned of it."""
        for first in self._journal.firsts:
            if first + self._interval > seq:
                self._journal.remove(first)
        self._segments = Segments(self._journal, self._interval)
        self._roots = {size: root for size, root in self._roots.items() if size < seq}

    def _same_root(self, replica: int, size: int, root: Digest) -> None:
        if self._roots.setdefault(size, root) != root:
            self.fail(f"replica {replica} has a conflicting journal root for the first {size} batches")

    def on_accepted(self, outcome: Outcome, *, is_write: bool = True) -> None:
        """Record an acknowledged outcome.  Only a write makes an idle cluster fill the journal up to a checkpoint."""
        self._acknowledged.append(outcome)
        if is_write:
            self.acknowledged_until = max(self.acknowledged_until, outcome.seq)

    def lacking(self, journals: Sequence[MemoryJournal], size: int) -> str:
        """Describe what the correct replicas still have to fetch of the first `size` batches, or return ""."""
        for first in range(size - self._interval + 1, 0, -self._interval):
            right = self._journal.sealed.get(first)
            holders = sum([right is not None and each.sealed.get(first) == right for each in journals])
            if not holders and self.may_have_gaps:
                return ""  # a replica that is missing the earlier segments has no way to verify them
            if holders < len(journals):
                return f"only {holders} of {len(journals)} correct replicas have the journal from batch {first} onwards"
        return self._lacking_hashes(journals, size)

    def _lacking_hashes(self, journals: Sequence[MemoryJournal], size: int) -> str:
        """Describe the hashes that are missing, assuming that every replica has all segments."""
        trees = [HashTree(each.hashes, self._interval) for each in journals]
        for first in range(1, size + 1, self._interval):
            right = Run.of(self._segments.head(first))
            for tree in trees:
                with suppress(NotKept):
                    if tree.run_before(right.after.size, since=first - 1) == right:
                        continue
                return f"a correct replica is missing the journal hashes from batch {first} onwards"
        return ""

    def check_results(self) -> None:
        """Check that the sealed part of the journal contains every acknowledged result."""
        for outcome in self._acknowledged:
            if outcome.seq and self._segments.first_of(outcome.seq) in self._journal.sealed:
                record = decode_record(self._segments.record(outcome.seq)[1])
                found = zip(map(sha256, record.requests), record.outcomes, strict=True)
                if (outcome.request_digest, NewOutcome(outcome.status, outcome.name, outcome.results)) not in found:
                    self.fail(f"the journal is missing a result that was acknowledged at seq {outcome.seq}")
