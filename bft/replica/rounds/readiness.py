"""Answering the roll call for an approved membership change.  See `bft.governance.roll_call`.

A statement is sent to all backups, and each waits for it to be ordered as it would for a client's request.  Otherwise
a faulty primary could omit one replica's statement, lose only that replica's trust, and so prevent its own removal.
"""

from collections.abc import Callable

from bft.consensus.events import ClientRequest, Event, Instant
from bft.consensus.replica import Replica
from bft.execution.executor import BatchExecutor
from bft.governance.roll_call import Spans
from bft.protocol.messages import Authenticated, Digest, ReplicaId, Request
from bft.replica.rounds.outgoing import Outgoing
from bft.replica.rounds.ports import Process


class Readiness:
    """Sends this replica's READY statements and relays those of others.  It is idle while no change is pending."""

    def __init__(
        self,
        core: Replica,
        executor: BatchExecutor,
        outgoing: Outgoing,
        process: Process,
        post: Callable[[Event], None],
    ) -> None:
        self._core = core
        self._executor = executor
        self._proposals = executor.admin_commands.proposals
        self._outgoing = outgoing
        self._process = process
        self._post = post
        self._repeat_ns = executor.parameters.thresholds.roll_call_repeat_ns
        self._due_ns: dict[tuple[Digest, int], int] = {}  # by proposal, and the beginning of its call
        self._paused_until_ns: dict[ReplicaId, dict[Digest, int]] = {}  # for each peer and change, after a READY

    def answer_if_due(self, now_ns: int) -> int | None:
        """Answer the roll calls that are due, and return when to call again.  Times are monotonic."""
        if not (self._proposals.waiting or self._due_ns):
            return None
        core = self._core
        earlier = self._due_ns
        self._due_ns = {}
        for proposal, call in self._proposals.roll_calls(self._executor.time_ns):
            name = proposal.digest, call.clock_ns
            self._due_ns[name] = earlier.get(name, now_ns)
            if self._due_ns[name] > now_ns:
                continue
            self._due_ns[name] = now_ns + self._repeat_ns
            if not core.readable:  # the state may be from an earlier epoch, whose changes do not fit today's members
                continue
            self._process.ask_newcomers(proposal)
            if core.recovery_state:
                continue
            if own := self._process.say_ready(proposal):
                self.submit(core.id, own)
                backups = [peer for peer in range(core.quorums.n) if peer not in (core.id, core.primary)]
                self._outgoing.send(backups, own)
        return min(self._due_ns.values(), default=None)

    def on_statement(self, sender: ReplicaId, statement: Authenticated[Request], now: Instant) -> None:
        """Accept a peer's READY on a backup, if it would count towards the roll call.

        A correct primary orders the statement regardless of its content.
        """
        message = statement.message
        now_ns = now.monotonic_ns
        paused = {digest: until for digest, until in self._paused_until_ns.get(sender, {}).items() if until > now_ns}
        self._paused_until_ns[sender] = paused
        change = message.operations[0]
        proposal = self._proposals.waiting.get(change)
        call = proposal.roll_call if proposal and proposal.is_open(self._executor.time_ns) else None
        is_wanted = call is not None and call.counts(message, now.wall_ns, Spans.of(self._executor.parameters))
        if is_wanted and change not in paused:
            paused[change] = now_ns + self._repeat_ns // 2
            self.submit(sender, statement)

    def submit(self, source: ReplicaId, statement: Authenticated[Request]) -> None:
        """Submit a verified READY for ordering.  Each source is a separate tenant, with a name no client can have."""
        self._post(ClientRequest(statement, f"replica {source}"))
