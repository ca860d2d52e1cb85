"""The replicated state as the harness and `bft dev` run it: with checks for mistakes that a replica has to accept."""

from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.state_machine import StateMachine
from bft.testing.mistakes.watcher import MistakeWatcher
from bft.testing.nondeterminism.watch import DeterminismWatch


class CheckedState(ReplicatedState):
    """Treats an author's mistake like an exception of the service: the call is undone, and `calls.on_bug` is told."""

    def __init__(self, service: StateMachine, *, checks_determinism: bool = True) -> None:
        super().__init__(service)
        self.checks_determinism = checks_determinism
        DeterminismWatch(self.calls, lambda: self.checks_determinism).install()
        MistakeWatcher(self._workspace).install()  # last, so that no other check watches its work
