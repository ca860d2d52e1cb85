"""A replica signs its journal only at stable checkpoints, and fetches missing segments from untrusted peers."""

import errno

import pytest
from msgspec.structs import replace

from bft.common.codec import AskJournal, Entries, FetchEntries, FetchRecords, JournalNote, JournalSignature, Records
from bft.execution.kept_journal import KeptJournal
from bft.journal.notes import JournalCheckpoint, read_note
from bft.journal.sizes import CHUNK_BYTES
from bft.protocol.messages import Checkpoint
from bft.protocol.parameters import MS, SECOND, Thresholds
from bft.replica.rounds.journal_fetch import ANSWER_NS, JournalFetch
from bft.sim.machine.journal import MemoryJournal, journal_ports
from bft.storage.journal import JournalWriter
from tests.helpers.execution.written import INTERVAL, Written
from tests.unit.replica.rounds.machine import Machine

REPEAT_NS = Thresholds().journal_repeat_ns

# --- signatures


def at_checkpoint(*, is_stable: bool = True) -> Machine:
    machine = Machine(checkpoint_interval=2, window=4, pipeline_depth=2)
    for name in ("ada", "bob"):
        machine.session(machine.client(name))
    for peer in (0, 2) if is_stable else ():
        machine.inbound[peer].say(
            machine.registry.mint(Checkpoint(2, machine.state.checkpoints.root_at(2) or b"", peer))
        )
    machine.run()
    return machine


def signature(signer: int, size: int, root: bytes) -> JournalSignature:
    ports = journal_ports(MemoryJournal(), signer, 4)
    return JournalSignature(size, root, ports.sign(JournalCheckpoint(ports.origin, size, root).text))


def note_of(machine: Machine) -> bytes:
    (pipe := machine.client("anybody")).say(AskJournal(1))
    machine.run(SECOND)
    return bytes(pipe.heard(JournalNote)[0].note)


def test_a_replica_signs_nothing_before_the_checkpoint_is_stable():
    machine = at_checkpoint(is_stable=False)
    machine.run(2 * REPEAT_NS)
    assert not machine.outbound[0].heard(JournalSignature)


def test_a_replica_signs_a_stable_checkpoint_and_resends_the_signature_periodically():
    machine = at_checkpoint()
    machine.run(REPEAT_NS + SECOND)
    assert machine.outbound[0].heard(JournalSignature) == [signature(1, 2, machine.executor.journal.edge.root)] * 2


def test_the_segment_is_sealed_before_the_state_is_saved(monkeypatch):
    sealed = []
    monkeypatch.setattr(Machine, "save", lambda self, *_: sealed.extend(self.journal.firsts))
    at_checkpoint()
    assert sealed == [1]


def test_a_peer_signature_completes_a_journal_checkpoint_that_any_client_can_fetch():
    machine = at_checkpoint()
    machine.inbound[3].say(signature(3, 2, root := machine.executor.journal.edge.root))
    claim, lines = read_note(note_of(machine))
    assert (claim.size, claim.root, len(lines)) == (2, root, 2)
    assert machine.journal.note == note_of(machine)


def test_journal_signatures_with_the_wrong_root_or_key_are_ignored():
    machine = at_checkpoint()
    machine.inbound[3].say(signature(3, 2, bytes(32)))
    machine.inbound[0].say(signature(0, 2, bytes(32)))
    machine.inbound[2].say(signature(3, 2, machine.executor.journal.edge.root))
    assert note_of(machine) == b""


# --- fetching


def honest(source: Written, question):
    segments = source.kept.segments
    if isinstance(question, FetchEntries):
        return Entries(question.seq, segments.head(question.seq).encode(), b"")
    return Records(question.first, question.offset, segments.chunk(question.first, question.offset))


def of_records(change):
    return lambda answer: replace(answer, data=change(answer.data)) if isinstance(answer, Records) else answer


OTHER = Written().until(12, b"other")
LIES = {
    "silence": lambda _: None,
    "nothing kept": lambda answer: Entries(answer.seq, b"", b""),
    "another history": lambda a: honest(
        OTHER, FetchEntries(a.seq, 0) if isinstance(a, Entries) else FetchRecords(a.first, a.offset)
    ),
    "a changed record": of_records(lambda data: data[:-1] + b"?"),
    "a byte at a time": of_records(lambda data: data[:1]),
    "too much": of_records(lambda data: data + b"?"),
    "another offset": lambda answer: replace(answer, offset=1) if isinstance(answer, Records) else answer,
}


def fetched(source: Written, *, lie=lambda answer: answer, kept: KeptJournal | None = None, took_ns=lambda *_: 1):
    """Fetch the source's journal while peer 0 applies `lie`. Return the journal, and the queries with their times."""
    kept = kept or KeptJournal(MemoryJournal(), interval=INTERVAL, bytes_max=1 << 30)
    kept.on_certified(source.kept.certified)
    asked, now_ns = [], 0
    fetch = JournalFetch(kept, lambda: [0, 2], lambda peer, question: asked.append((now_ns, peer, question)))
    while (now_ns := fetch.due_ns) < 100 * SECOND:
        before = len(asked)
        fetch.run(now_ns)
        for _, peer, question in asked[before:]:
            answer = honest(source, question) if peer else lie(honest(source, question))
            if answer and (delay_ns := took_ns(peer, now_ns)) < ANSWER_NS:
                fetch.on_answer(peer, answer, now_ns + delay_ns)
    return kept, asked


def test_a_replica_fetches_the_whole_journal_starting_with_the_newest_segment():
    source = Written().until(12, b"x" * 60_000)
    kept, asked = fetched(source)
    assert kept.files.sealed == source.files.sealed
    assert [question.seq for _, _, question in asked if isinstance(question, FetchEntries)] == [9, 5, 1]


@pytest.mark.parametrize("lie", LIES)
def test_a_lying_peer_is_tried_once_and_cannot_corrupt_the_journal(lie):
    source = Written().until(12)
    kept, asked = fetched(source, lie=LIES[lie])
    assert kept.files.sealed == source.files.sealed
    assert sum([peer == 0 for _, peer, _ in asked]) <= 2


def test_a_slow_peer_cannot_monopolise_the_fetch_after_another_peer_times_out():
    source = Written().until(80)
    kept, _ = fetched(
        source, took_ns=lambda peer, now_ns: 4900 * MS if not peer else 1 + ANSWER_NS * (now_ns < 20 * SECOND)
    )
    assert kept.files.sealed == source.files.sealed


@pytest.mark.parametrize("answers_ns", [{0: 4900 * MS, 2: 1}, {0: SECOND, 2: SECOND}])
def test_a_slow_peer_is_skipped_mid_segment_unless_all_peers_are_slow(answers_ns):
    source = Written()
    for _ in range(3):
        source.execute(source.request(*[b"emit topic=" + b"x" * 60_000] * 10))
    kept, _ = fetched(source, took_ns=lambda peer, _: answers_ns[peer])
    assert kept.files.sealed == source.files.sealed


def test_segments_are_fetched_from_the_peers_in_turn():
    _, asked = fetched(Written().until(16))
    assert [peer for _, peer, question in asked if isinstance(question, FetchEntries)] == [0, 2, 0, 2]


def test_fetching_backs_off_when_a_segment_cannot_be_written_to_disk():
    class Failing(MemoryJournal):
        def seal(self, first):
            raise OSError(errno.EIO, "broken")

    _, asked = fetched(Written().until(4), kept=KeptJournal(Failing(), interval=INTERVAL, bytes_max=1 << 30))
    assert sum([isinstance(question, FetchRecords) for _, _, question in asked]) < 10


def test_fetching_is_limited_to_ten_megabytes_per_second():
    _, asked = fetched(Written().until(4, b"x" * 60_000))
    assert CHUNK_BYTES / (asked[2][0] - asked[1][0]) * SECOND <= 10**7


def test_records_beyond_the_journal_size_limit_are_not_fetched():
    kept, asked = fetched(Written().until(40), kept=KeptJournal(MemoryJournal(), interval=INTERVAL, bytes_max=10_000))
    assert kept.files.firsts == [33, 37]
    assert [question.first for _, _, question in asked if isinstance(question, FetchRecords)] == [37, 33]


def test_batches_executed_before_a_state_transfer_are_not_fetched_again():
    own, source = Written(), Written().until(12)
    own.is_stable = False
    kept, asked = fetched(source, kept=own.until(4).kept)
    assert kept.files.sealed == source.files.sealed
    assert [question.seq for _, _, question in asked if isinstance(question, FetchEntries)] == [9, 5]


def test_batches_executed_before_a_state_transfer_survive_a_restart(tmp_path):
    own, source = Written(files=JournalWriter(tmp_path, sync=False)), Written().until(16)
    own.is_stable = False
    own.until(9).kept.on_certified(source.kept.certified)
    own.files.close()
    files = JournalWriter(tmp_path, sync=False)
    kept, asked = fetched(source, kept=KeptJournal(files, interval=INTERVAL, bytes_max=1 << 30))
    assert {int(path.name): path.read_bytes() for path in files.path.glob("0*")} == source.files.sealed
    assert [question.seq for _, _, question in asked if isinstance(question, FetchEntries)] == [13, 9]
    assert kept.bytes == source.kept.bytes


def test_a_partly_fetched_segment_is_discarded_in_the_next_epoch():
    source, files, sealed = Written().until(4), MemoryJournal(), []
    KeptJournal(files, interval=INTERVAL, bytes_max=1 << 30).append(1, source.files.sealed[1][:100])
    files.on_sealed = lambda first: sealed.append(files.sealed[first])
    fetched(source, kept=KeptJournal(files, interval=INTERVAL, bytes_max=1 << 30))
    assert sealed == [source.files.sealed[1]]


def test_out_of_range_journal_requests_return_empty_answers():
    machine = at_checkpoint()
    machine.inbound[3].say(FetchEntries(1, 1), FetchRecords(2, 0), FetchRecords(1, 1 << 63), FetchEntries(0, 1 << 63))
    machine.run(SECOND)
    assert [each.head for each in machine.outbound[3].heard(Entries)] == [b"", b""]
    assert [each.data for each in machine.outbound[3].heard(Records)] == [b"", b""]
