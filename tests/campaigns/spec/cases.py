"""What `make spec` checks: the instances, the rules that are dropped from them, and the mutants of the product."""

from dataclasses import dataclass

from tests.campaigns.spec.tlc import tla_set


@dataclass(frozen=True, slots=True, kw_only=True)
class Instance:
    """Four replicas and two batches; the other constants of the module Instance."""

    name: str
    faulty: int
    views: int = 1
    seqs: int = 2  # the batches compete for the last one
    checkpoint_interval: int = 3
    restarting: tuple[int, ...] = ()
    truncating: tuple[int, ...] = ()

    def config(self, replacement: str = "") -> str:
        return (
            f"CONSTANTS N = 4 Faulty = {{{self.faulty}}} K = {self.checkpoint_interval} L = {self.seqs}\n"
            f"  Views = {tla_set(range(self.views))} Seqs = {tla_set(range(1, self.seqs + 1))}\n"
            f"  Batches = {{1, 2}} Contested = {{{self.seqs}}}\n"
            f"  Restarting = {tla_set(self.restarting)} Truncating = {tla_set(self.truncating)} {replacement}\n"
            "INIT Begin NEXT Next VIEW Essence INVARIANTS Agreement OneVote Durability\n"
        )


@dataclass(frozen=True, slots=True)
class DroppedRule:
    """Without the rule, TLC has to find that the invariant fails in the instance."""

    name: str
    replacement: str  # a definition of the module Consensus, and the weaker one of the module Instance
    instance: Instance
    invariant: str


_BACKUP = Instance(name="a backup restarts", faulty=0, restarting=(1,))
_PRIMARY = Instance(name="the primary restarts", faulty=3, restarting=(0,))
_CHECKPOINTS = Instance(name="truncation", faulty=3, checkpoint_interval=1, restarting=(0,), truncating=(0,))
_VIEWS = Instance(name="three views", faulty=1, views=3, seqs=1)
_STABLE = Instance(name="two views", faulty=0, views=2, seqs=1, checkpoint_interval=1, truncating=(1, 2, 3))
INSTANCES = (_BACKUP, _PRIMARY, _CHECKPOINTS, _STABLE, _VIEWS)

DROPPED_RULES = (
    DroppedRule("a vote is late only after the COMMIT before it", "MayBeLate <- Always2", _BACKUP, "OneVote"),
    DroppedRule("no vote is late right after a checkpoint", "SurvivesTruncation <- Always1", _CHECKPOINTS, "OneVote"),
    DroppedRule("a backup in doubt abstains", "Abstains <- OnlyPrimaryAbstains", _BACKUP, "OneVote"),
    DroppedRule("a primary in doubt proposes nothing", "Abstains <- OnlyBackupsAbstain", _PRIMARY, "OneVote"),
    DroppedRule("a second restart keeps the doubt", "Doubts <- NewDoubtsOnly", _BACKUP, "OneVote"),
    DroppedRule("a COMMIT does not end the doubt", "Doubts <- DoubtsWithoutCommit", _BACKUP, "OneVote"),
    DroppedRule("an orderly stop keeps older doubts", "NotVoted <- NotVotedDespiteDoubt", _BACKUP, "OneVote"),
    DroppedRule("an orderly stop counts only until the next vote", "MaySign <- Always1", _BACKUP, "OneVote"),
    DroppedRule("a COMMIT waits for its record", "WithCertificate <- WithoutCertificate", _VIEWS, "Durability"),
    DroppedRule("an early reply needs a prepared batch", "MayForetell <- HasVoted", _VIEWS, "Durability"),
    DroppedRule("an early reply waits for the disk", "MayForetell <- HasPreparedInMemory", _VIEWS, "Durability"),
    DroppedRule("an early reply names the COMMIT's view", "MayForetell <- HasPreparedInAnyView", _VIEWS, "Durability"),
    DroppedRule("an early reply needs all earlier batches", "IsNext <- Always1", _PRIMARY, "Durability"),
    DroppedRule("a client needs a quorum of early replies", "IsForetold <- ForetoldByWeakQuorum", _VIEWS, "Durability"),
    DroppedRule("early replies add up in one view only", "IsForetold <- ForetoldInAnyViews", _VIEWS, "Durability"),
)

# From tests/campaigns/mutants/catalogue.py.  The specification must reject a run of each.
MUTANT_NAMES = (
    "prepared needs no other backup",
    "committed at f + 1",
    "stable at f + 1 checkpoints",
    "the new view ignores prepared certificates",
    "the VIEW-CHANGE is not persisted",
    "early replies: the prepared certificate is a late record",
    "early replies: before the batch is prepared",
    "early replies: always name view 0",
    "early replies: f + 1 are enough",
    "late votes: behind any COMMIT",
    "late votes: right after a checkpoint",
    "late votes: a backup in doubt votes",
)
