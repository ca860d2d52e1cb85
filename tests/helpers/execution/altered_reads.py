"""A replicated state that executes correctly, and whose answers to reads a test may alter."""

from bft.execution.reads import Reads
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.store_hooks import PollResult
from bft.service import ReadContext, StateMachine


class AlteredReads(ReplicatedState):
    """The replica answers with these methods.  Unless a subclass overrides them, they give the true answers."""

    def __init__(self, service: StateMachine) -> None:
        super().__init__(service)
        self._true = Reads(self._workspace, self.release)
        vars(self.reads).update(answer=self._answer, poll=self.poll, poll_events=self.poll_events)

    def _answer(self, context: ReadContext, operation: bytes) -> bytes:
        return self.query(operation, client=context.client, client_name=context.client_name)

    def query(self, operation: bytes, *, client: bytes, client_name: str) -> bytes:
        return self._true.query(operation, client=client, client_name=client_name)

    def poll(self, operation: bytes, since: int = 0, *, client: bytes, client_name: str) -> PollResult:
        return self._true.poll(operation, since, client=client, client_name=client_name)

    def poll_events(self, question: bytes, since: int = 0, *, client: bytes, client_name: str) -> PollResult:
        return self._true.poll_events(question, since, client=client, client_name=client_name)
