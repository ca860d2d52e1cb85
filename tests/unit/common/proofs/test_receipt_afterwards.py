"""Which requests of a batch are a client's calls."""

from bft.common.proofs.journal import JournalBatch
from bft.common.proofs.receipt import calls_of
from bft.journal.entries import JournalEntry
from bft.protocol.messages import Batch, Outcome, ReplyStatus, RequestKind
from tests.helpers.proofs.vectors import PUT, STORED, Consortium


def test_only_executed_calls_and_queries_from_the_given_client_are_selected(tmp_path):
    def outcome(name: str, status: ReplyStatus = ReplyStatus.EXECUTED) -> Outcome:
        return Outcome(
            client=b"",
            session=7,
            number=1,
            request_digest=b"",
            seq=1,
            status=status,
            results=(STORED,),
            name=name,
            time_ns=1,
        )

    world = Consortium(tmp_path)
    call, query, audit = (world.request(PUT, kind=RequestKind[kind]) for kind in ("APPLICATION", "QUERY", "AUDIT"))
    batch = Batch(1, (call, query, audit, call, call, call, call))
    outcomes = (*[outcome("ada")] * 3, outcome("bob"), outcome("ada", ReplyStatus.REFUSED), outcome("ada").leaf, None)
    entry = JournalEntry(
        epoch=0,
        seq=1,
        time_ns=1,
        clock_ns=1,
        next_offset=1,
        record_bytes=1,
        record=b"",
        batch=b"",
        outcomes=b"",
        events=b"",
    )
    assert list(calls_of(JournalBatch(entry, batch, outcomes, ()), "ada")) == [0, 1]
