"""Deciding when a replica leaves its epoch, and what it may assume in the next one.

See "Another replica" in docs/consensus.md.
"""

from collections.abc import Callable
from dataclasses import dataclass

from bft.consensus.events import Event, Received, Start
from bft.consensus.replica import Replica
from bft.protocol.messages import CheckpointCertificate, StableCheckpoint
from bft.replica.rounds.saves import Saves


@dataclass(frozen=True, slots=True)
class Succession:
    """A description of how the process continues in a later epoch."""

    keeps_state: bool  # the state in memory is the next epoch's initial state; otherwise the data is opened again
    is_first: bool  # no earlier process of this replica can have signed anything in the next epoch
    is_amnesiac: bool  # the replica may have lost votes of the later epoch, too


class EpochEnd:
    """Detects the end of an epoch by observing the core and the saved checkpoints."""

    def __init__(self, core: Replica, saves: Saves, post: Callable[[Event], None]) -> None:
        self._core = core
        self._saves = saves
        self._post = post
        self._is_first = False  # no earlier process of this replica can have signed anything in this epoch

    def on_start(self, start: Start) -> None:
        self._is_first = start.nonce is None

    @property
    def is_reached(self) -> bool:
        """Whether the next epoch may begin, which requires this epoch's last checkpoint to be certified and on disk."""
        core = self._core
        if self._saves.durable < core.last_executed:  # the usual case, and this is asked after every round
            return False
        return core.is_over and not core.repairing and self._saves.durable >= core.stable.seq >= core.last_executed

    def advance(self) -> Succession:
        """Leave the epoch.  Call this only once `is_reached` is true.

        Files from an earlier epoch say nothing about votes in later epochs.  The replica therefore asks its peers for
        its own votes in the next epoch, unless it knows that the next epoch had not begun when the process started.
        """
        core = self._core
        if core.is_amnesiac:
            return Succession(keeps_state=False, is_first=False, is_amnesiac=True)
        is_first = self._is_first or core.asked_before(core.stable.seq)
        return Succession(keeps_state=True, is_first=is_first, is_amnesiac=False)

    def follow(self, certificate: CheckpointCertificate) -> Succession | None:
        """Handle a peer's proof that the epoch ended at this checkpoint.  Returns None if the replica stays for now.

        The next epoch may need this replica's copy of the final state, so that state is written to disk first.  The
        certificate comes from the proof, because the peers have left the epoch and no longer announce the checkpoint.
        """
        core = self._core
        if not core.is_over or core.is_amnesiac or core.repairing:
            return Succession(keeps_state=False, is_first=False, is_amnesiac=core.is_amnesiac)
        others = [vote.message.replica for vote in certificate.checkpoints if vote.message.replica != core.id]
        self._post(Received(others[0], StableCheckpoint(certificate)))
        return None
