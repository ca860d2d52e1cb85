"""Checkpoint votes, the stable certificate, and when the WAL may be truncated (OSDI'99 §4.3)."""

from __future__ import annotations

from collections.abc import Iterable

from bft.core import effects
from bft.core.context import ReplicaContext
from bft.core.effects import Rejection
from bft.core.evidence import evidence_of
from bft.protocol.messages import (
    Authenticated,
    Checkpoint,
    CheckpointCertificate,
    Digest,
    ReplicaId,
    Seq,
)


class Checkpoints:
    """Collects CHECKPOINTs into certificates; knows the highest stable checkpoint, even before executing that far."""

    def __init__(self, context: ReplicaContext) -> None:
        self._context = context
        self._votes: dict[ReplicaId, dict[Seq, Authenticated[Checkpoint]]] = {}  # see _slots_max
        self._roots: dict[Seq, Digest] = {}  # of the local state, at and above the stable checkpoint
        self._saved: set[Seq] = set()  # snapshots that are durable, above `_truncated`
        self._certified: set[Seq] = set()  # checkpoints with a certificate in the WAL, above `_truncated`
        self._truncated: Seq = 0
        self._withdrawn: set[Seq] = set()  # own votes that may be for a wrong state: not repeated
        self._fetched: Seq = 0  # the local state there came from peers and is not on disk yet; 0: no such state
        self._released: tuple[Seq, Digest] | None = None  # see `release`
        self.stable = CheckpointCertificate((), context.parameters.begins)  # the highest proven

    @property
    def _slots_max(self) -> int:
        """Votes kept for each sender: a vote for each checkpoint of a window, plus a vote for a sender far ahead."""
        return self._context.parameters.window // self._context.parameters.checkpoint_interval + 1

    def take(self, seq: Seq, root: Digest) -> None:
        """Vote for ``root``, the local state after ``seq``, unless ``seq`` lies behind the stable checkpoint.

        If the replica voted for another root before, the state was wrong then or is now.  The replica does not vote
        again, because two different votes are evidence against their signer.
        """
        if seq < self.stable.seq:
            return
        self._roots[seq] = root
        self._context.note(effects.SaveSnapshot(seq, root))
        signed = self._votes.get(self._context.id, {}).get(seq)
        if signed is not None and signed.message.root != root:
            self._withdrawn.add(seq)
        elif self._may_vote(seq):
            self._withdrawn.discard(seq)
            if not self._context.recovering:
                self._vote(seq, root)

    def resume_signing(self) -> list[Seq]:
        """The replica may vote again: vote for the local states above the stable checkpoint, and return where."""
        own = self._votes.get(self._context.id, {})
        unvoted = [seq for seq in sorted(self._roots) if self._may_vote(seq) and seq not in own]
        for seq in unvoted:
            self._vote(seq, self._roots[seq])
        return unvoted

    def _may_vote(self, seq: Seq) -> bool:
        is_reserved = seq == self._high_watermark and (seq, self._roots[seq]) != self._released
        return not (self._fetched or is_reserved) and seq > self.stable.seq

    @property
    def _high_watermark(self) -> Seq:
        return self.stable.seq + self._context.parameters.window

    def release(self, root: Digest) -> None:
        """Allow the vote at the high watermark, if the local state there has this root.

        Deviation (§4.3): that vote waits until an earlier checkpoint is stable, which with at most f faults always
        happens.  If the service is not deterministic, none becomes stable, and the cluster halts at the watermark with
        one checkpoint that no replica has voted on.  Once the corrected code gives a quorum one state there, the
        operators release the vote.  So the window never grows, and the amnesia guard's bound holds as it is.
        """
        self._released = self._high_watermark, root

    def fetched(self, seq: Seq) -> None:
        """The state at ``seq`` came from peers: vote for no later checkpoint before that state is on disk.

        A checkpoint is stable because f + 1 correct replicas can restore its state from their own disks after a crash.
        A WAL that continues from a lost state restores nothing.
        """
        self._fetched = seq

    @property
    def waits_for_disk(self) -> bool:
        """Whether the replica casts no checkpoint vote, because a fetched state is not on disk yet."""
        return self._fetched > 0

    def highest_of(self, replica: ReplicaId) -> Seq:
        """The highest checkpoint with a known vote of ``replica``; 0 if none."""
        return max(self._votes.get(replica, {}), default=0)

    def _vote(self, seq: Seq, root: Digest) -> None:
        vote = self._context.sign(Checkpoint(seq, root, self._context.id))
        self._keep(vote)
        self._context.persist(effects.CheckpointTaken(vote))
        self._context.broadcast(vote)

    def diverged(self) -> tuple[Digest, Digest] | None:
        """(local root, certified root) if the local state at the stable checkpoint differs from the quorum's."""
        ours = self._roots.get(self.stable.seq)
        return None if ours is None or ours == self.stable.root else (ours, self.stable.root)

    def differs(self, checkpoint: Checkpoint) -> bool:
        """Whether the vote differs from the local root or the stable root: a lie, or two histories."""
        stable = self.stable.root if checkpoint.seq == self.stable.seq else checkpoint.root
        return checkpoint.root != self._roots.get(checkpoint.seq, checkpoint.root) or checkpoint.root != stable

    def withdraw_votes(self) -> None:
        """The local state is wrong: send no more votes about earlier states."""
        self._roots = {}
        self._withdrawn.update(self._votes.get(self._context.id, {}))

    def on_checkpoint(self, sender: ReplicaId, vote: Authenticated[Checkpoint]) -> bool:
        """Handle a replica's CHECKPOINT; True if the vote counts."""
        checkpoint = vote.message
        seen = self._votes.get(checkpoint.replica, {}).get(checkpoint.seq)
        if checkpoint.seq <= self.stable.seq:
            self._context.reject(sender, vote, Rejection.STALE)
        elif checkpoint.seq % self._context.parameters.checkpoint_interval:
            self._context.reject(sender, vote, Rejection.OUTSIDE_WATERMARKS)
        elif seen is not None and (proof := evidence_of(seen, vote)):
            self._context.accuse(sender, vote, proof)
        elif seen is not None:
            self._context.reject(sender, vote, Rejection.DUPLICATE)
        else:
            self._keep(vote)
            return True
        return False

    def newly_stable(self, seq: Seq) -> CheckpointCertificate | None:
        """The certificate for ``seq`` if the votes for ``seq`` just became a quorum."""
        if seq <= self.stable.seq:
            return None
        by_root: dict[Digest, list[Authenticated[Checkpoint]]] = {}
        for _, votes in sorted(self._votes.items()):
            vote = votes.get(seq)
            if vote is not None:
                by_root.setdefault(vote.message.root, []).append(vote)
        quorum = self._context.quorums.quorum
        for votes_for_root in by_root.values():
            if len(votes_for_root) >= quorum:
                return CheckpointCertificate(tuple(votes_for_root[:quorum]))
        return None

    def adopt(self, certificate: CheckpointCertificate) -> bool:
        """Keep a proven certificate that is higher than the stable checkpoint."""
        if certificate.seq <= self.stable.seq:
            return False
        self.stable = certificate
        self._certified.add(certificate.seq)
        for votes in self._votes.values():
            for seq in [seq for seq in votes if seq <= certificate.seq]:
                del votes[seq]
        self._roots = {seq: root for seq, root in self._roots.items() if seq >= certificate.seq}
        self._withdrawn = {seq for seq in self._withdrawn if seq > certificate.seq}
        self._context.persist(effects.Stable(certificate))
        self._context.note(effects.BecameStable(certificate.seq, certificate.root))
        return True

    def own_unstable(self) -> list[Authenticated[Checkpoint]]:
        """The replica's own votes above the stable checkpoint, for retransmission."""
        own = self._votes.get(self._context.id, {})
        return [v for seq, v in sorted(own.items()) if seq > self.stable.seq and seq not in self._withdrawn]

    def restore(self, stable: CheckpointCertificate, own: Iterable[Authenticated[Checkpoint]] = ()) -> None:
        """After a restart: the snapshot's certificate or a later certificate, and the replica's own votes since."""
        self.stable = stable
        for vote in own:
            if vote.message.seq > stable.seq:
                self._keep(vote)
                self._roots[vote.message.seq] = vote.message.root

    def saved(self, seq: Seq) -> None:
        """The snapshot of checkpoint ``seq`` is durable."""
        self._saved.add(seq)
        if seq >= self._fetched:
            self._fetched = 0

    def truncatable(self) -> Seq | None:
        """A checkpoint newly covered by certificate *and* durable snapshot: only then may the WAL be truncated.

        Both must belong to the same checkpoint: recovery accepts no snapshot without the matching certificate.
        """
        covered = max(self._saved & self._certified, default=0)
        if covered <= self._truncated:
            return None
        self._truncated = covered
        self._saved = {seq for seq in self._saved if seq > covered}
        self._certified = {seq for seq in self._certified if seq > covered}
        return covered

    def _keep(self, vote: Authenticated[Checkpoint]) -> None:
        votes = self._votes.setdefault(vote.message.replica, {})
        votes[vote.message.seq] = vote
        while len(votes) > self._slots_max and vote.message.replica != self._context.id:
            # A correct sender's votes lie in one window, so only old votes are evicted; a liar evicts only its own.
            del votes[min(votes)]
