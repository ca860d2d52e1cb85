"""Proofs that a replica is faulty: two statements that no correct replica signs both."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from bft.core.effects import Record
from bft.core.new_view import valid_view_change
from bft.core.quorum import Quorums
from bft.core.statements import statements_in
from bft.protocol.messages import (
    Authenticated,
    Checkpoint,
    Commit,
    Evidence,
    Prepare,
    PrePrepare,
    ReplicaId,
    Seq,
    Statement,
    ViewChange,
)
from bft.protocol.parameters import Parameters


def _position(statement: Statement) -> tuple[object, ...]:
    """A correct replica signs at most one statement at each position."""
    match statement:
        case PrePrepare() | Prepare() | Commit():
            return (type(statement), statement.replica, statement.view, statement.seq)
        case Checkpoint():
            return (type(statement), statement.replica, statement.seq)
        case ViewChange():
            return (type(statement), statement.replica, statement.view)


def _claim(statement: Statement) -> object:
    """The claim that the statement makes at its position."""
    match statement:
        case PrePrepare() | Prepare() | Commit():
            return statement.digest
        case Checkpoint():
            return statement.root
        case ViewChange():
            return statement


def _hides(left: ViewChange, committed: Commit) -> bool:
    """The VIEW-CHANGE leaves out the prepared certificate that its signer's COMMIT says it held."""
    if left.replica != committed.replica or left.view <= committed.view or left.stable.seq >= committed.seq:
        return False
    shown = next((c for c in left.prepared if c.seq == committed.seq), None)
    if shown is None or shown.view < committed.view:
        return True
    return shown.view == committed.view and shown.digest != committed.digest


def conflict(first: Statement, second: Statement) -> bool:
    """True iff no correct replica signs both.

    A correct replica fixes each claim on disk before it first sends it: a header with the slot that the header binds,
    a PREPARE with that header, a COMMIT with the prepared certificate, a CHECKPOINT by deterministic execution.  It
    keeps a VIEW-CHANGE and resends it unchanged.

    A COMMIT (first) also conflicts with a later VIEW-CHANGE (second) that hides it.  A correct replica keeps the
    prepared certificate behind its COMMIT, and its VIEW-CHANGE shows this one, one of a later view, or a stable
    checkpoint past it.  By hiding COMMITs, f + 1 faulty replicas could have another batch committed in a later view.
    All of them are then convicted, because they are in the quorum that committed and in the one that began the view.
    """
    if isinstance(first, Commit) and isinstance(second, ViewChange):
        return _hides(second, first)
    return _position(first) == _position(second) and _claim(first) != _claim(second)


def proves(evidence: Evidence, quorums: Quorums, parameters: Parameters) -> bool:
    """Whether the two statements conflict, and a VIEW-CHANGE among them is valid.

    A pure function of the evidence, so every replica comes to the same verdict.
    """
    statements = (evidence.first.message, evidence.second.message)
    return conflict(*statements) and all(
        not isinstance(s, ViewChange) or valid_view_change(s, quorums, parameters) for s in statements
    )


class EvidenceBook:
    """The replicas that are proven faulty, with at most one proof for each; the agreed history may convict more."""

    def __init__(self) -> None:
        self._by_replica: dict[ReplicaId, Evidence] = {}
        self.replicas: set[ReplicaId] = set()  # proven faulty, by a proof that we hold or by the agreed history

    def __contains__(self, replica: ReplicaId) -> bool:
        return replica in self.replicas

    def holds(self, replica: ReplicaId) -> bool:
        """We hold a proof."""
        return replica in self._by_replica

    def note_recorded(self, convictions: Mapping[ReplicaId, Seq]) -> None:
        """The state that we adopted convicts these replicas."""
        self.replicas.update(convictions)

    def __iter__(self) -> Iterator[Evidence]:
        return iter(self._by_replica.values())

    @property
    def accused(self) -> tuple[ReplicaId, ...]:
        """The replicas against which we hold a proof, ascending."""
        return tuple(sorted(self._by_replica))

    def first_besides(self, known: tuple[ReplicaId, ...]) -> Evidence | None:
        """A proof against a replica that is none of these."""
        return next((proof for accused, proof in self._by_replica.items() if accused not in known), None)

    def add(self, evidence: Evidence) -> bool:
        """Keep the proof if it is the first against this replica."""
        if evidence.accused in self._by_replica:
            return False
        self._by_replica[evidence.accused] = evidence
        self.replicas.add(evidence.accused)
        return True


def evidence_of(first: Authenticated[Any], second: Authenticated[Any]) -> Evidence | None:
    """Proof if the two verified statements conflict."""
    return Evidence(first, second) if conflict(first.message, second.message) else None


def proofs_in(
    logs: Iterable[Iterable[Record]], *, genuine: Callable[[Authenticated[Any]], bool] = lambda _: True
) -> list[Evidence]:
    """A proof against each replica that contradicts itself anywhere in the logs of several replicas, ascending.

    If two of the logs hold different committed batches at one sequence number, more than f replicas lied.  Their lies
    are in the certificates that convinced the two replicas, but neither may have seen those of the other.  Together
    the logs convict at least f + 1 replicas: two quorums share as many.

    Statements that are not ``genuine`` are left out, because the owner of a log may have written anything into it.
    """
    signed: dict[ReplicaId, dict[bytes, Authenticated[Any]]] = {}
    for log in logs:
        for record in log:
            for statement in statements_in(record):
                by_signature = signed.setdefault(statement.message.replica, {})
                if statement.signature not in by_signature and genuine(statement):
                    by_signature[statement.signature] = statement
    proofs = [_contradiction(list(statements.values())) for _, statements in sorted(signed.items())]
    return [proof for proof in proofs if proof is not None]


def _contradiction(statements: list[Authenticated[Any]]) -> Evidence | None:
    """Two conflicting ones among the statements of one replica."""
    firsts: dict[tuple[object, ...], Authenticated[Any]] = {}
    for statement in statements:
        first = firsts.setdefault(_position(statement.message), statement)
        if conflict(first.message, statement.message):
            return Evidence(first, statement)
    commits = [s for s in firsts.values() if isinstance(s.message, Commit)]
    left = [s for s in firsts.values() if isinstance(s.message, ViewChange)]
    for commit in commits:
        for view_change in left:
            if conflict(commit.message, view_change.message):
                return Evidence(commit, view_change)
    return None
