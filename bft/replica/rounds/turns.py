"""The reading phase of a round: first the peers and then the tenants take turns, each group for a bounded time.

All work for a party, starting with decryption, is done in its turns and charged to it.  A turn is short: it either
reads until a frame is complete and handles one frame, or it answers one waiting question.  Taking turns would not be
fair on its own, because answering an 8-byte question can take as long as handling hundreds of votes.  A party that has
used more than its share of the time is therefore throttled.
"""

from collections import deque
from enum import Enum, auto
from typing import Final, Protocol

from bft.common.net.clock import Clock
from bft.consensus.replica import Replica
from bft.protocol.parameters import MS, SECOND
from bft.replica.rounds.accounts import OUTGOING, WAITING, Account, AccountedConnection, Accounts, Frame
from bft.replica.rounds.fair_share import FairShare
from bft.replica.rounds.outgoing import Outgoing

PEER_NS: Final = 2 * MS  # a peer's budget in a round; the last turn may exceed a budget
TENANTS_NS: Final = 10 * MS  # for all tenants together: long enough for a burst of requests to become one batch
ANSWERING_NS: Final = 2 * MS  # the part of that for turns without a new request, which gain nothing from a long round
LONGER_ALONE: Final = 4  # a lone tenant's budget is this many times larger, so that its requests fill a batch
READING_NS: Final = MS // 4  # the limit on reading in one turn
PEERS_PART: Final = 4  # all peers together get a quarter of the time for work that does not advance the protocol
UNWRITABLE_BYTES: Final = 256 << 10  # a client's connection is not served while it has more unsent bytes than this
_USEFUL_READING_NS: Final = MS // 10  # this much time for reading a useful frame is not charged to the peer
_SENDING_NS: Final = 5  # per byte of an answer, for encrypting and copying it after the turn
_IDLE_NS: Final = 2 * SECOND


class Work(Enum):
    """The kind of work that was done in a turn."""

    USEFUL = auto()  # accepted a new request, or handled a peer's message that advanced the protocol
    ASKED = auto()  # anything else that the party asked for just now
    WATCHED = auto()  # polled a watch, or reported the watches' progress


USEFUL, ASKED, WATCHED = Work


class Handler(Protocol):
    """The callbacks that do the actual work of a turn."""

    def on_frame(self, connection: AccountedConnection, frame: Frame) -> Work: ...

    def answer_waiting(self, connection: AccountedConnection) -> Work | None:
        """Answer one waiting question.  Returns None if no question is due."""
        ...


class Turns:
    """Decides the order and the length of the turns, and charges each party for its own."""

    def __init__(
        self, core: Replica, accounts: Accounts, shares: FairShare, outgoing: Outgoing, clock: Clock, handler: Handler
    ) -> None:
        self._core = core
        self._accounts = accounts
        self._shares = shares
        self._outgoing = outgoing
        self._clock = clock
        self._handler = handler
        self._now_ns = 0  # the latest reading of the monotonic clock
        self._tenants_served_ns = 0  # when the tenants' last turn ended
        self._tenants_active_ns = -_IDLE_NS  # when their last turn that handled more than a HEARTBEAT ended

    def serve(self, now_ns: int) -> None:
        """Run the turns of one round."""
        self._now_ns = now_ns
        if self._accounts.ready_peers:
            self._serve_peers()
        if self._accounts.ready_tenants:
            self._serve_tenants()

    @property
    def due_ns(self) -> int | None:
        """The monotonic time at which the next turn is due, or None if no party has work."""
        ready = (*self._accounts.ready_peers, *self._accounts.ready_tenants)
        return min(map(self._throttled_until_ns, ready)) if ready else None

    def backlog_ns(self, peers: int, now_ns: int) -> int:
        """Return how long input from at least `peers` peers has been waiting, excluding delays that they caused."""
        waits_ns = sorted(
            max(now_ns - _waits_since_ns(connection) for connection in account.ready)
            for account in self._accounts.ready_peers
        )
        return max(0, waits_ns[-peers]) if len(waits_ns) >= peers else 0

    def _throttled_until_ns(self, account: Account) -> int:
        if account.replica is None:
            return self._shares.throttled_until_ns(account.name)
        return account.allowance.allowed_from_ns

    # --- peers

    def _serve_peers(self) -> None:
        """Serve the peers.  Once served, a peer may use its whole budget, since a round per frame would cost more."""
        budgets: deque[tuple[Account, int]] = deque()
        for account in self._accounts.ready_peers:
            if account.allowance.allowed_from_ns <= self._now_ns:
                budgets.append((account, PEER_NS))
        while budgets:
            account, left_ns = budgets.popleft()
            began_ns = self._now_ns
            if wasted_ns := self._peer_turn(_next_connection(account)):
                self._charge_peer(account, wasted_ns)
            left_ns -= self._now_ns - began_ns
            if account.ready and left_ns > 0:
                budgets.append((account, left_ns))

    def _charge_peer(self, account: Account, wasted_ns: int) -> None:
        """Charge a peer for time that did not advance the protocol.

        The primary is never throttled, because that would delay the whole cluster, which a faulty primary can do
        anyway.  The shares exist to protect the tenants.  While the replica serves no tenant, each peer may use a
        quarter of the time, so that lagging replicas catch up sooner.
        """
        core = self._core
        account.charged_ns += wasted_ns
        if account.replica != core.primary:
            has_tenants = self._now_ns < self._tenants_active_ns + _IDLE_NS and core.last_executed >= core.stable.seq
            part = PEERS_PART * (len(self._accounts.peers) if has_tenants else 1)
            account.allowance.charge(wasted_ns, part=part, now_ns=self._now_ns)

    def _peer_turn(self, connection: AccountedConnection) -> int:
        """Run a peer's turn and return the time to charge.  It reads ahead, so that arrival times are accurate."""
        began_ns = self._now_ns
        encoded_bytes = self._outgoing.encoded_bytes
        has_room = self._read(connection)
        reading_ns = self._now_ns - began_ns
        if not connection.frames:
            self._set_aside(connection, has_room=has_room)
            return reading_ns
        work = self._handler.on_frame(connection, connection.pop_frame())
        self._set_aside(connection, has_room=True)
        self._now_ns = self._clock.monotonic_ns()
        if work is USEFUL:
            return max(0, reading_ns - _USEFUL_READING_NS)
        return self._now_ns - began_ns + _SENDING_NS * (self._outgoing.encoded_bytes - encoded_bytes)

    # --- tenants

    def _serve_tenants(self) -> None:
        """Serve the tenants, charging CPU time.  With elapsed time, any process could make a light tenant look heavy.

        The tenants get at least as much time as other work has kept them waiting.  Otherwise a faulty primary with
        expensive batches could make a correct client's frame wait one long round for each hostile tenant.
        """
        ready = self._accounts.ready_tenants
        shares = self._shares
        clock = self._clock
        began_ns = self._now_ns
        since_ns = {each: max(each.ready_ns, self._throttled_until_ns(each)) for each in ready}
        runnable = deque([each for each in ready if since_ns[each] <= began_ns])
        if not runnable:
            return
        owed_ns = began_ns - max(min(since_ns.values()), self._tenants_served_ns)
        times = 1 if len(ready) > 1 or shares.is_contended else LONGER_ALONE
        until_ns = began_ns + max(times * TENANTS_NS, owed_ns)
        answering_ns = max(ANSWERING_NS, owed_ns)
        began_cpu_ns = cpu_ns = clock.thread_time_ns()
        while runnable and self._now_ns < until_ns and answering_ns > 0:
            account = runnable.popleft()
            if not account.ready:  # another tenant's turn has evicted the connection
                continue
            ready.move_to_end(account)
            encoded_bytes = self._outgoing.encoded_bytes
            work = self._tenant_turn(_next_connection(account))
            before_ns = cpu_ns
            cpu_ns = clock.thread_time_ns()
            self._now_ns = clock.monotonic_ns()
            took_ns = cpu_ns - before_ns + _SENDING_NS * (self._outgoing.encoded_bytes - encoded_bytes)
            account.charged_ns += took_ns
            shares.charge(account.name, took_ns, now_ns=self._now_ns, asked=work in (USEFUL, ASKED))
            if work is not None:
                self._tenants_active_ns = self._now_ns
            if work is not USEFUL:
                answering_ns -= took_ns
            if account.ready and shares.throttled_until_ns(account.name) <= self._now_ns:
                runnable.append(account)
        self._tenants_served_ns = self._now_ns
        shares.on_work(self._now_ns - began_ns, cpu_ns - began_cpu_ns)

    def _tenant_turn(self, connection: AccountedConnection) -> Work | None:
        """Run a tenant's turn.  Frames and waiting questions alternate, so that neither starves the other."""
        accounts = self._accounts
        if connection.used[OUTGOING] > UNWRITABLE_BYTES or not accounts.has_room(connection.account, OUTGOING):
            accounts.block(connection)
            return None
        has_room = bool(connection.frames) or self._read(connection)
        is_due = not (connection.frames and connection.is_answering)
        work = self._handler.answer_waiting(connection) if is_due else None
        connection.is_answering = work is not None
        if work is None and connection.frames:
            work = self._handler.on_frame(connection, connection.pop_frame())
        if work is None or not connection.used[WAITING]:
            self._set_aside(connection, has_room=has_room)
        return work

    # --- shared by peers and tenants

    def _read(self, connection: AccountedConnection) -> bool:
        """Read until a frame is complete or `READING_NS` has passed.  Returns False if the account has no room."""
        transport = connection.transport
        until_ns = self._now_ns + READING_NS
        while transport.is_readable and self._now_ns < until_ns:
            if not connection.reserve():
                return False
            has_new_frames = connection.read()
            self._now_ns = connection.readable_ns
            if has_new_frames:
                break
        return True

    def _set_aside(self, connection: AccountedConnection, *, has_room: bool) -> None:
        """Stop giving turns to a connection, unless it has input that can be handled or read."""
        if connection.frames:
            return
        if not has_room:
            self._accounts.block(connection)
        elif not connection.transport.is_readable:
            self._accounts.rest(connection)


def _next_connection(account: Account) -> AccountedConnection:
    connection = next(iter(account.ready))
    account.ready.move_to_end(connection)
    return connection


def _waits_since_ns(connection: AccountedConnection) -> int:
    frames = connection.frames
    return frames[0].arrived_ns + connection.account.charged_ns if frames else connection.readable_ns
