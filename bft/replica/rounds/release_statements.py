"""The replicas' statements about releases, each carried in a READY (`bft.governance.releases`).

A replica that has a successor installed, or whose operator has overridden the approval, keeps announcing this until the
state records it.
"""

from collections.abc import Callable
from typing import Final

from bft.consensus.events import Instant
from bft.consensus.replica import Replica
from bft.execution.executor import BatchExecutor
from bft.governance.roll_call import Spans
from bft.protocol.messages import Authenticated, ReplicaId, Request
from bft.replica.rounds.outgoing import Outgoing
from bft.replica.rounds.ports import Process


class ReleaseStatements:
    """Sends and handles statements about releases.  It is idle for the built-in service.

    `submit` is called to have a replica's statement ordered.
    """

    def __init__(
        self,
        core: Replica,
        executor: BatchExecutor,
        outgoing: Outgoing,
        process: Process,
        submit: Callable[[ReplicaId, Authenticated[Request]], None],
    ) -> None:
        self._core: Final = core
        self._executor: Final = executor
        self._release: Final = executor.state.release
        self._outgoing: Final = outgoing
        self._process: Final = process
        self._submit: Final = submit
        self._repeat_ns: Final = executor.parameters.thresholds.roll_call_repeat_ns
        self._said: tuple[bytes, int] | None = None  # the latest subject, and when to repeat it
        self._paused_until_ns: dict[ReplicaId, int] = {}

    def say_if_due(self, now_ns: int) -> int | None:
        """Send this replica's statement if one is due, and return when to call again.  Times are monotonic."""
        core = self._core
        # A lagging replica would date its override too early, before batches that the others executed without it.
        is_current = core.readable and core.last_executed >= core.stable.seq
        subject = self._release.statement_due(self._process.key) if self._release.code and is_current else None
        if subject is None:
            self._said = None
            return None
        if self._said is None or self._said[0] != subject or self._said[1] <= now_ns:
            self._said = subject, now_ns + self._repeat_ns
            statement = self._process.sign_statement(subject)
            peers = [peer for peer in range(core.quorums.n) if peer != core.id]
            self._outgoing.send(peers, statement)
            self._submit(core.id, statement)
        return self._said[1]

    def on_statement(self, sender: ReplicaId, statement: Authenticated[Request], now: Instant) -> None:
        """Handle a peer's READY about a release.

        If the statement would have an effect, a backup waits for it to be ordered, as it would for a client's request.
        """
        spans = Spans.of(self._executor.parameters)
        if not self._executor.admin_commands.is_news_of_release(statement.message, now.wall_ns, spans):
            return
        if now.monotonic_ns < self._paused_until_ns.get(sender, 0):  # a peer can make up any number of statements
            return
        self._paused_until_ns[sender] = now.monotonic_ns + self._repeat_ns // 2
        self._submit(sender, statement)
