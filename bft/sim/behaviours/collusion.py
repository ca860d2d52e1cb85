"""Coordinated attacks by several faulty replicas.  Each colluder runs a behaviour, and all share a `Conspiracy`.

Up to f colluders achieve nothing.  With f + 1 colluders, correct replicas do execute different histories.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from bft.consensus.effects import Broadcast, Effect, Send
from bft.consensus.new_view import headers
from bft.protocol.messages import (
    NULL_DIGEST,
    Authenticated,
    Batch,
    Batches,
    CertifiedBatch,
    Checkpoint,
    CheckpointCertificate,
    Commit,
    Evidence,
    NewView,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    Proposal,
    ReplicaId,
    StableCheckpoint,
    StateChunk,
    Status,
    ViewChange,
)
from bft.protocol.quorum import Quorums
from bft.sim.behaviours.base import MS, Behaviour, own_statement, receivers, send_each
from bft.sim.behaviours.conspiracy import Conspiracy
from bft.sim.behaviours.context import BehaviourContext
from bft.sim.behaviours.primary import other_proposal, own_proposal
from bft.sim.behaviours.view_change import wrong

_LOOK_EVERY_NS = 10 * MS

type Header = Authenticated[PrePrepare]


def _conspiracy(context: BehaviourContext) -> Conspiracy:
    """Return the run's conspiracy, or a private one if the replica has no colluders."""
    conspiracy = context.conspiracy or Conspiracy()
    conspiracy.join(context.id, context.signer)
    return conspiracy


def _victims(context: BehaviourContext) -> tuple[list[ReplicaId], list[ReplicaId]]:
    """Return the replicas that do not collude, split into two halves."""
    colluders = _conspiracy(context).replicas
    victims = [replica for replica in range(context.n) if replica not in colluders]
    half = (len(victims) + 1) // 2
    return victims[:half], victims[half:]


class ForkTogether(Behaviour):
    """Forks the history by voting for one batch towards half of the peers and for another towards the rest.

    The colluding primary invents the second batch.  The colluders send nothing else about that sequence number.
    """

    hides_evidence = False

    def __init__(self) -> None:
        self._voted: set[tuple[int, int]] = set()

    def transform(self, effects: list[Effect], context: BehaviourContext) -> list[Effect]:
        out = super().transform(effects, context)
        for (view, seq), stories in _conspiracy(context).stories.items():
            if (view, seq) not in self._voted:
                self._voted.add((view, seq))
                for half, story in zip(_victims(context), stories, strict=True):
                    out += [Send(victim, vote) for victim in half for vote in _votes(story.header, context)]
        self.wake_ns = context.now_ns + _LOOK_EVERY_NS
        return out

    def alter(self, effect: Send | Broadcast, context: BehaviourContext) -> Iterable[Effect]:
        message = effect.message
        conspiracy = _conspiracy(context)
        if proposal := own_proposal(effect, context):
            return self._tell_both(proposal, context)
        vote = own_statement(message, context, Prepare) or own_statement(message, context, Commit)
        # The core notices the attack, but must not send evidence or leave the view in which it just committed.
        incriminates = isinstance(message, Evidence) or own_statement(message, context, ViewChange) is not None
        silent = incriminates or (vote is not None and (vote.view, vote.seq) in conspiracy.stories)
        return () if silent else (effect,)

    def _tell_both(self, proposal: Proposal, context: BehaviourContext) -> list[Effect]:
        other = other_proposal(proposal, Batch(proposal.batch.time_ns + 1, proposal.batch.requests), context)
        _conspiracy(context).tell(proposal, other)
        colluders: list[Effect] = [Send(r, proposal) for r in _conspiracy(context).replicas if r != context.id]
        first, second = _victims(context)
        return [*colluders, *(Send(v, proposal) for v in first), *(Send(v, other) for v in second)]


class ForgetTogether(Behaviour):
    """Commits a batch with half of the peers, then denies the commit to the other half in a later view.

    No message about the batch reaches the second half before that view.  The colluders' VIEW-CHANGEs contain only the
    last prepared certificate, so the NEW-VIEW assigns null to every lower sequence number, and the colluders vote for
    those nulls.
    """

    hides_evidence = False

    def __init__(self) -> None:
        self._voted: set[int] = set()  # identities of headers; the conspiracy keeps the headers alive

    def transform(self, effects: list[Effect], context: BehaviourContext) -> list[Effect]:
        out = super().transform(effects, context)
        for header in _conspiracy(context).denials:
            if id(header) not in self._voted:
                self._voted.add(id(header))
                out += [Send(victim, vote) for victim in _victims(context)[1] for vote in _votes(header, context)]
        self.wake_ns = context.now_ns + _LOOK_EVERY_NS
        return out

    def alter(self, effect: Send | Broadcast, context: BehaviourContext) -> Iterable[Effect]:
        message = effect.message
        view_change = own_statement(message, context, ViewChange)
        if view_change is not None:
            lie = context.signer.sign(replace(view_change, prepared=view_change.prepared[-1:]))
            return send_each(effect, lambda _: lie, context)
        new_view = own_statement(message, context, NewView)
        if new_view is not None:
            return send_each(effect, lambda _: self._forged(new_view, context), context)
        kept_from = _victims(context)[1] if _reveals_commit(message) else []
        return [Send(target, message) for target in receivers(effect, context) if target not in kept_from]

    def _forged(self, new_view: NewView, context: BehaviourContext) -> Authenticated[NewView]:
        sign = context.signer.sign
        colluders = _conspiracy(context).signers
        changes = tuple(
            colluders[c.message.replica].sign(replace(c.message, prepared=c.message.prepared[-1:]))
            if c.message.replica in colluders
            else c
            for c in new_view.view_changes
        )
        quorums = Quorums.of(context.n)
        pre_prepares = tuple(sign(h) for h in headers(new_view.view, [c.message for c in changes], quorums))
        _conspiracy(context).deny(pre_prepares)
        return sign(replace(new_view, view_changes=changes, pre_prepares=pre_prepares))


class CertifyTogether(Behaviour):
    """Forges certificates signed only by the colluders, and sends a different one to each half of the peers.

    This covers prepared certificates in VIEW-CHANGEs, stable checkpoints and committed batches.  A correct replica must
    never accept a certificate with only f signatures.
    """

    _last_seq = 0

    def alter(self, effect: Send | Broadcast, context: BehaviourContext) -> Iterable[Effect]:
        message = effect.message
        second_half = _victims(context)[1]
        view_change = own_statement(message, context, ViewChange)
        if view_change is not None:
            lies = [
                context.signer.sign(replace(view_change, prepared=self._prepared(view_change, context, spin=spin)))
                for spin in (0, 1)
            ]
            return send_each(effect, lambda target: lies[target in second_half], context)
        if isinstance(message, Status):
            stable = [StableCheckpoint(self._stable(message.stable, context, spin=spin)) for spin in (0, 1)]
            return (effect, *send_each(effect, lambda target: stable[target in second_half], context))
        if isinstance(message, Batches):
            after = message.batches[-1].seq if message.batches else self._last_seq
            forged = [*message.batches, self._committed(after + 1, context)]
            return (replace(effect, message=Batches(tuple(forged))),)
        commit = own_statement(message, context, Commit)
        if commit is not None:
            self._last_seq = commit.seq
        return (effect,)

    @staticmethod
    def _prepared(view_change: ViewChange, context: BehaviourContext, *, spin: int) -> tuple[PreparedCertificate, ...]:
        """Forge certificates for the same sequence numbers, from the highest earlier view with a colluding primary."""
        signers = _conspiracy(context).signers
        view = next((v for v in range(view_change.view - 1, -1, -1) if v % context.n in signers), None)
        if view is None:
            return view_change.prepared
        forged = []
        for honest in view_change.prepared:
            digest = wrong(honest.digest + bytes(spin))
            header = signers[view % context.n].sign(PrePrepare(view, honest.seq, digest, view % context.n))
            votes = [s.sign(Prepare(header, r)) for r, s in sorted(signers.items()) if r != view % context.n]
            padded = (votes * context.n)[: len(honest.prepares)] if votes else []
            forged.append(PreparedCertificate(header, tuple(padded)))
        return tuple(forged)

    @staticmethod
    def _stable(above: int, context: BehaviourContext, *, spin: int) -> CheckpointCertificate:
        # 16 is a multiple of every checkpoint interval that the simulator uses
        seq = (above // 16 + 1) * 16
        root = wrong(NULL_DIGEST + bytes(spin))
        votes = [s.sign(Checkpoint(seq, root, r)) for r, s in sorted(_conspiracy(context).signers.items())]
        return CheckpointCertificate(tuple((votes * context.n)[: context.n]))

    @staticmethod
    def _committed(seq: int, context: BehaviourContext) -> CertifiedBatch:
        batch = Batch(1, ())
        votes = [s.sign(Commit(0, seq, batch.digest, r)) for r, s in sorted(_conspiracy(context).signers.items())]
        return CertifiedBatch(batch, tuple((votes * context.n)[: context.n]))


class Launder(Behaviour):
    """Passes on the forged requests of a colluding client: in batches as the primary, or by relay as a backup."""

    def alter(self, effect: Send | Broadcast, context: BehaviourContext) -> Iterable[Effect]:
        forged = _conspiracy(context).forged
        if not forged:
            return (effect,)
        message = effect.message
        if isinstance(message, Status):
            return (effect, Broadcast(forged[-1]))
        if not isinstance(message, Proposal) or message.header.message.replica != context.id:
            return (effect,)
        batch = Batch(message.batch.time_ns, (*message.batch.requests, forged[-1]))
        return (replace(effect, message=other_proposal(message, batch, context)),)


def _votes(header: Header, context: BehaviourContext) -> list[Authenticated[Prepare] | Authenticated[Commit]]:
    sign = context.signer.sign
    pre_prepare = header.message
    votes: list[Authenticated[Prepare] | Authenticated[Commit]] = []
    if pre_prepare.replica != context.id:
        votes.append(sign(Prepare(header, context.id)))
    return [*votes, sign(Commit(pre_prepare.view, pre_prepare.seq, pre_prepare.digest, context.id))]


def _reveals_commit(message: object) -> bool:
    """Return whether the message would reveal to the second half that the first half committed a batch."""
    if isinstance(message, Authenticated):
        said = message.message
        return isinstance(said, Checkpoint | Prepare | Commit)
    return isinstance(message, Proposal | Batches | StableCheckpoint | StateChunk | Evidence)
