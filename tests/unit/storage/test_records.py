"""Records: the WAL returns the records that the core asked to persist."""

import pytest

from bft.common.codec import Limits
from bft.consensus import effects as fx
from bft.errors import DataDirectoryError, ForeignDataError
from bft.protocol import messages as m
from bft.protocol.messagepack import pack
from bft.protocol.parameters import Parameters
from bft.storage.records import RecordType, WalEntry, decode_record, decode_records, encode_record
from tests.unit.storage.wal_records import CLIENT, SIGNERS, N, accepted_in

LIMITS = Limits.of(Parameters(n=N))


def prepared(seq: int) -> tuple[m.Proposal, m.PreparedCertificate]:
    request = SIGNERS[N].sign(m.Request(CLIENT, 1, seq, 0, m.RequestKind.APPLICATION, (b"op", b"")))
    batch = m.Batch(17, (request,))
    header = SIGNERS[0].sign(m.PrePrepare(0, seq, batch.digest, 0))
    votes = tuple(SIGNERS[i].sign(m.Prepare(header, i)) for i in (1, 2))
    return m.Proposal(header, batch), m.PreparedCertificate(header, votes)


PROPOSAL, CERTIFICATE = prepared(9)
COMMITS = tuple(SIGNERS[i].sign(m.Commit(0, 9, PROPOSAL.batch.digest, i)) for i in range(3))
CHECKPOINTS = tuple(SIGNERS[i].sign(m.Checkpoint(128, bytes(32), i)) for i in range(3))
STABLE = m.CheckpointCertificate(CHECKPOINTS)
VIEW_CHANGES = tuple(SIGNERS[i].sign(m.ViewChange(5, m.GENESIS, (CERTIFICATE,), i)) for i in range(3))
NEW_VIEW = SIGNERS[1].sign(m.NewView(5, VIEW_CHANGES, (SIGNERS[1].sign(m.PrePrepare(5, 9, bytes(32), 1)),), 1))
EVIDENCE = m.Evidence(COMMITS[0], SIGNERS[0].sign(m.Commit(0, 9, bytes(32), 0)))


@pytest.mark.parametrize(
    ("record", "seq"),
    [
        (fx.Accepted(PROPOSAL, CERTIFICATE.prepares[0]), 9),
        (fx.Accepted(PROPOSAL, None), 9),
        (fx.AcceptedAgain(PROPOSAL.header, CERTIFICATE.prepares[0]), 9),
        (fx.AcceptedAgain(PROPOSAL.header, None), 9),
        (fx.FetchedBody(9, PROPOSAL.batch), 9),
        (fx.Prepared(CERTIFICATE, COMMITS[1]), 9),
        (fx.Committed(COMMITS), 9),
        (fx.Fetched(m.CertifiedBatch(PROPOSAL.batch, COMMITS)), 9),
        (fx.CheckpointTaken(CHECKPOINTS[0]), 128),
        (fx.Stable(STABLE), 128),
        (fx.LeftView(VIEW_CHANGES[0]), 5),
        (fx.EnteredView(NEW_VIEW), 5),
        (fx.Proven(EVIDENCE), 0),
        (fx.Amnesia(640, 9), 0),
        (fx.Asked(5, 128, 192, frozenset(), frozenset({129, 131}), frozenset({129})), 0),
        (fx.SigningResumed(), 0),
        (fx.Stopped(0, frozenset()), 0),
        (fx.Stopped(3, frozenset({129, 131})), 0),
    ],
    ids=lambda value: type(value).__name__,
)
def test_every_record_type_round_trips_through_its_encoding(record, seq):
    entry = encode_record(record)
    assert entry.seq == seq
    assert decode_record(entry, LIMITS) == record


def test_a_vote_can_refer_to_an_accepted_or_fetched_batch():
    accepted, again = accepted_in(0, 1)
    _, batch = fx.batch_in(accepted) or (0, m.NULL_BATCH)
    for first in (accepted, fx.Fetched(m.CertifiedBatch(batch, COMMITS)), fx.FetchedBody(9, batch)):
        assert [*decode_records(map(encode_record, (first, again)), LIMITS, truncated=0)] == [first, again]


def test_a_vote_without_its_batch_is_an_error_unless_truncated():
    """A replica that forgot a later vote could contradict the vote."""
    _, second = map(encode_record, accepted_in(0, 1))
    assert [*decode_records([second, encode_record(fx.SigningResumed())], LIMITS, truncated=9)] == [fx.SigningResumed()]
    with pytest.raises(DataDirectoryError, match="batch 9 is missing"):
        list(decode_records([second], LIMITS, truncated=8))


def test_an_unknown_record_type_is_refused():
    with pytest.raises(ForeignDataError, match="unknown type 99"):
        decode_record(WalEntry(99, 0, b""), LIMITS)


def test_a_record_that_cannot_be_read_is_refused():
    with pytest.raises(ForeignDataError, match=r"could not decode.*that wrote it"):
        decode_record(WalEntry(RecordType.PREPARED, 0, b"\x90"), LIMITS)


@pytest.mark.parametrize(
    ("type_", "payload"), [(RecordType.FETCHED, pack(((),))), (RecordType.FETCHED_BODY, pack((1, pack(((),)))))]
)
def test_a_fetched_record_that_contains_no_batch_is_rejected(type_, payload):
    with pytest.raises(ForeignDataError, match="one batch, got 0"):
        decode_record(WalEntry(type_, 1, payload), LIMITS)
