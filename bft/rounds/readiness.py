"""Makes the replica answer the roll call of an approved change of members, or of an approved release.

See `bft.governance.roll_call` and `bft.governance.releases`.

A statement goes to all backups, and each waits for it as for a client's request.  Otherwise a faulty primary could
leave out one replica's statement, lose only that replica's trust, and so prevent its own removal.
"""

from collections.abc import Callable

from bft.core.events import ClientRequest, Event, Instant
from bft.core.replica import Replica
from bft.execution.executor import BatchExecutor
from bft.governance.roll_call import Spans
from bft.protocol.messages import Authenticated, Digest, ReplicaId, Request
from bft.rounds.outgoing import Outgoing
from bft.rounds.ports import Process


class Readiness:
    """Does nothing while no change waits."""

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
        self._release_due: tuple[bytes, int] | None = None  # the latest statement's subject, and when to repeat it
        self._paused_until_ns: dict[tuple[ReplicaId, Digest], int] = {}  # for each peer and change, after a READY

    def answer_if_due(self, now_ns: int) -> int | None:
        """Returns when to call again; times are monotonic."""
        due = [self._answer_roll_calls(now_ns), self._state_release(now_ns)]
        return min([due_ns for due_ns in due if due_ns is not None], default=None)

    def _state_release(self, now_ns: int) -> int | None:
        """Say which release the replica runs, for as long as the state lacks that statement."""
        subject = self._executor.state.in_force.statement_due(self._process.key)
        if subject is None or not self._core.readable:
            self._release_due = None
            return None
        if self._release_due is None or self._release_due[0] != subject or self._release_due[1] <= now_ns:
            self._release_due = subject, now_ns + self._repeat_ns
            self._spread(self._process.sign_statement(subject))
        return self._release_due[1]

    def _spread(self, own: Authenticated[Request]) -> None:
        core = self._core
        self.submit(core.id, own)
        self._outgoing.send([peer for peer in range(core.quorums.n) if peer not in (core.id, core.primary)], own)

    def _answer_roll_calls(self, now_ns: int) -> int | None:
        if not (self._proposals.waiting or self._due_ns):
            return None
        core, earlier, self._due_ns = self._core, self._due_ns, {}
        for proposal, call in self._proposals.roll_calls(self._executor.time_ns):
            name = proposal.digest, call.clock_ns
            self._due_ns[name] = earlier.get(name, now_ns)
            if self._due_ns[name] > now_ns:
                continue
            self._due_ns[name] = now_ns + self._repeat_ns
            if not core.readable:  # the state may be of an earlier epoch, whose changes do not fit the present members
                continue
            self._process.ask_newcomers(proposal)
            if not core.recovery_state and (own := self._process.say_ready(proposal)):
                self._spread(own)
        return min(self._due_ns.values(), default=None)

    def on_statement(self, sender: ReplicaId, statement: Authenticated[Request], now: Instant) -> None:
        """As a backup, take a peer's READY if it would count.  A correct primary orders it, whatever it says."""
        message, now_ns = statement.message, now.monotonic_ns
        self._paused_until_ns = {name: until for name, until in self._paused_until_ns.items() if until > now_ns}
        spans = Spans.of(self._executor.parameters)
        proposal = self._proposals.waiting.get(message.operations[0])
        if proposal is None:
            name = sender, b""  # one pause for all subjects, because a peer can make up any number of overrides
            is_wanted = self._executor.admin_commands.is_news_of_release(message, now.wall_ns, spans)
        else:
            name = sender, proposal.digest
            call = proposal.roll_call if proposal.is_open(self._executor.time_ns) else None
            is_wanted = call is not None and call.counts(message, now.wall_ns, spans)
        if is_wanted and name not in self._paused_until_ns:
            self._paused_until_ns[name] = now_ns + self._repeat_ns // 2
            self.submit(sender, statement)

    def submit(self, source: ReplicaId, statement: Authenticated[Request]) -> None:
        """Have a verified READY ordered.  Each source is a tenant of its own, with a name that no client has."""
        self._post(ClientRequest(statement, f"replica {source}"))
