"""Extracts the signed statements, including nested ones, from a message or a WAL record."""

from collections.abc import Iterable, Sequence
from typing import Any

from bft.consensus import effects
from bft.consensus.effects import Record
from bft.protocol.messages import (
    Authenticated,
    Batches,
    Bodies,
    CertifiedBatch,
    Checkpoint,
    Commit,
    Evidence,
    NewView,
    PeerMessage,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    Proposal,
    ReplyStable,
    StableCheckpoint,
    Status,
    ViewChange,
)

type _Statements = Sequence[Authenticated[Any]]


def statements_in(container: PeerMessage | Record) -> _Statements:  # noqa: PLR0911 - one case per type
    """Return every PRE-PREPARE, PREPARE, COMMIT, CHECKPOINT and VIEW-CHANGE in a message or a WAL record."""
    if type(container) is Authenticated:
        return _with_nested(container)
    match container:
        case Proposal(header, batch):
            return [header, *_in_evidence(batch.evidence)]
        case Status():
            return ()
        case Batches(batches):
            return [statement for certified in batches for statement in _in_certified(certified)]
        case Bodies(batches):
            return [statement for batch in batches for statement in _in_evidence(batch.evidence)]
        case StableCheckpoint(certificate) | effects.Stable(certificate):
            return certificate.checkpoints
        case Evidence() as evidence:
            return _in_evidence((evidence,))
        case ReplyStable(stable=certificate):  # the other statements are the receiver's own
            return certificate.checkpoints
    return _in_record(container)


def _in_record(record: object) -> _Statements:  # noqa: PLR0911 - one case per record type
    match record:
        case effects.Accepted(Proposal(header, batch), prepare):
            return [header, *_in_evidence(batch.evidence), *([] if prepare is None else [prepare])]
        case effects.AcceptedAgain(header, prepare):
            return [header, *([] if prepare is None else [prepare])]
        case effects.FetchedBody(_, batch):
            return _in_evidence(batch.evidence)
        case effects.Prepared(certificate, commit):
            return [*_in_prepared(certificate), commit]
        case effects.Committed(commits):
            return commits
        case effects.Fetched(certified):
            return _in_certified(certified)
        case effects.CheckpointTaken(signed) | effects.LeftView(signed) | effects.EnteredView(signed):
            return _with_nested(signed)
        case effects.Proven(evidence):
            return _in_evidence((evidence,))
    return ()


def _with_nested(statement: Authenticated[Any]) -> _Statements:
    message = statement.message
    if type(message) is Prepare:
        return [message.header, statement]
    if type(message) in (Commit, Checkpoint, PrePrepare):
        return [statement]
    match message:
        case ViewChange(stable=stable, prepared=certificates):
            prepared = [found for certificate in certificates for found in _in_prepared(certificate)]
            return [*stable.checkpoints, *prepared, statement]
        case NewView() as new_view:  # two NEW-VIEWs for one view are not a proof, but their headers may be
            return [*new_view.pre_prepares, *_all_nested(new_view.view_changes)]
    return ()


def _all_nested(statements: Iterable[Authenticated[Any]]) -> _Statements:
    return [found for statement in statements for found in _with_nested(statement)]


def _in_prepared(certificate: PreparedCertificate) -> _Statements:
    header = certificate.header
    others = [vote.message.header for vote in certificate.prepares if vote.message.header is not header]
    return [header, *others, *certificate.prepares]


def _in_certified(certified: CertifiedBatch) -> _Statements:
    return [*certified.commits, *_in_evidence(certified.batch.evidence)]


def _in_evidence(proofs: Iterable[Evidence]) -> _Statements:
    return [found for proof in proofs for found in _all_nested((proof.first, proof.second))]
