"""When backups stand by, and how long a faulty replica can make a client wait for that."""

import heapq
from collections.abc import Callable
from itertools import count
from statistics import mean
from typing import Any, TypeAlias

import pytest
from msgspec.structs import replace

from bft.core import effects as fx
from bft.core.events import ClientRequest, Event, Instant, Received, Tick
from bft.core.messages import Authenticated, Batches, Commit, FetchBatches, Prepare, Proposal, Reply, Status
from bft.core.parameters import MS, SECOND
from tests.paper.stage import Stage

K = 128
CLIENT = -1
HOP_NS = MS
# From a sender to a receiver: how much later than usual a message of this type arrives; None: it is lost.
Fault: TypeAlias = Callable[[int, int, type], int | None]


class Timed:
    """Replica cores, links that take time, and one caller.

    With `shared`, all replicas run on one processor, so each message delays all others.
    """

    def __init__(self, n: int = 4, *, shared: bool = True, **parameters: Any) -> None:
        self.stages = [Stage(n=n, me=replica, checkpoint_interval=K, **parameters) for replica in range(n)]
        self.cores = [stage.replica for stage in self.stages]
        self.fault: Fault = lambda *_: 0
        self.now_ns = 0
        self.value = b""  # of each call
        self.heard: list[list[type]] = [[] for _ in range(n)]
        self._work_ns = HOP_NS if shared else 0
        self._on_the_way: list[tuple[int, int, int, Any]] = []
        self._order = count()
        self._number = 0
        self._answered: set[int] = set()

    @property
    def without_standbys(self) -> int:
        return self.cores[0].batches_without_standbys

    def call(self, times: int = 1) -> list[int]:
        """Returns how long each call waited for f + 1 replies."""
        took = []
        for _ in range(times):
            began_ns = self.now_ns
            self.ask()
            while len(self._answered) < self.cores[0].quorums.weak:
                assert self.now_ns < began_ns + 60 * SECOND
                self._next()
            took.append(self.now_ns - began_ns)
        return took

    def ask(self) -> None:
        """Begin the next call."""
        self._number, self._answered = self._number + 1, set()
        self._step(self.cores[1].primary, self.request(self._number, self.value, session=1))

    def request(self, number: int, value: bytes, *, session: int) -> ClientRequest:
        request = self.stages[0].request(number, session=session)
        return ClientRequest(self.stages[0]._client.sign(replace(request.message, operations=(value,))))

    def wait(self, nanoseconds: int) -> None:
        end_ns = self.now_ns + nanoseconds
        heapq.heappush(self._on_the_way, (end_ns, next(self._order), CLIENT, None))
        while self.now_ns < end_ns:
            self._next()

    def _next(self) -> None:
        due_ns, replica = min((core.next_deadline_ns or 0, core.id) for core in self.cores)
        if not self._on_the_way or due_ns < self._on_the_way[0][0]:
            self.now_ns = max(self.now_ns, due_ns)
            self._step(replica, Tick())
            return
        at_ns, _, receiver, message = heapq.heappop(self._on_the_way)
        self.now_ns = max(self.now_ns, at_ns)
        if isinstance(message, Reply) and message.outcome.number == self._number:
            self._answered.add(message.result.message.replica)
        elif isinstance(message, Received):
            inner = _inner(message.message)
            self.heard[receiver].append(type(inner))
            self.now_ns += self._work_ns
            if not (isinstance(inner, Prepare | Commit) and self.cores[receiver].is_redundant(inner)):
                self._step(receiver, message)

    def _step(self, replica: int, event: Event) -> None:
        core, now = self.cores[replica], Instant(self.now_ns, 10**18 + self.now_ns)
        for effect in [*core.absorb(event, now), *core.settle(now)]:  # as a node does
            assert not isinstance(effect, fx.CatchingUp), "state transfer"
            if isinstance(effect, fx.SendReply):
                self._send(replica, CLIENT, type(effect.reply), effect.reply)
            elif isinstance(effect, fx.Send):
                self._send(replica, effect.to, type(_inner(effect.message)), Received(replica, effect.message))
            elif isinstance(effect, fx.Broadcast):
                for receiver in set(range(len(self.cores))) - {replica, *effect.left_out}:
                    self._send(replica, receiver, type(_inner(effect.message)), Received(replica, effect.message))

    def _send(self, sender: int, receiver: int, kind: type, message: Any) -> None:
        if (late_ns := self.fault(sender, receiver, kind)) is not None:
            heapq.heappush(self._on_the_way, (self.now_ns + HOP_NS + late_ns, next(self._order), receiver, message))


def _inner(message: Any) -> Any:
    return message.message if isinstance(message, Authenticated) else message


def standing_by(n: int = 4) -> Timed:
    cluster = Timed(n)
    cluster.call(32)
    assert cluster.without_standbys
    return cluster


@pytest.mark.parametrize("n", [4, 7])
def test_replicas_that_share_a_processor_answer_sooner_when_f_stand_by(n):
    with_all, without = Timed(n, standby=False), Timed(n)
    assert mean(without.call(2 * K)) < 0.75 * mean(with_all.call(2 * K))
    assert without.without_standbys > 1.75 * K
    assert with_all.without_standbys == 0


def test_a_standby_hears_neither_proposals_nor_votes():
    cluster = standing_by()
    cluster.heard[3].clear()
    cluster.call(32)
    assert not {Proposal, Prepare, Commit} & set(cluster.heard[3])


def test_a_standby_executes_the_last_batch_within_a_status_interval():
    cluster = standing_by()
    cluster.wait(5 * SECOND)
    cluster.call()
    assert cluster.cores[3].last_executed == 32
    cluster.wait(250 * MS)
    assert cluster.cores[3].last_executed == 33
    assert len({core.state_root for core in cluster.cores}) == 1


def test_a_standby_is_never_many_batches_behind_however_quick_they_are():
    cluster = Timed(status_interval_ns=10 * SECOND, idle_status_interval_ns=10 * SECOND)
    for _ in range(K):
        cluster.call()
        assert cluster.cores[0].last_executed - cluster.cores[3].last_executed < K // 3
    assert cluster.without_standbys > K // 2


def test_a_standby_votes_on_the_batch_of_a_checkpoint():
    cluster = standing_by()
    cluster.call(K - 33)
    cluster.wait(50 * MS)
    cluster.heard[3].clear()
    cluster.call()
    assert Proposal in cluster.heard[3]


def test_nobody_stands_by_on_a_cluster_with_fast_reads():
    cluster = Timed(fast_reads=True)
    cluster.call(32)
    assert cluster.without_standbys == 0


def test_a_standby_that_is_far_behind_is_not_left_out():
    cluster = Timed()
    cluster.fault = lambda _, receiver, __: None if receiver == 3 else 0
    cluster.call(K - 32)
    before = cluster.without_standbys
    cluster.call(16)
    assert cluster.without_standbys == before


def test_a_standby_whose_prepare_comes_after_the_commit_still_gets_the_votes():
    cluster = standing_by()
    cluster.call(K - 40)
    cluster.wait(SECOND)
    cluster.fault = lambda _, receiver, kind: 30 * MS if kind is Proposal and receiver == 3 else 0
    cluster.heard[3].clear()
    cluster.call()
    cluster.wait(50 * MS)
    assert cluster.heard[3].count(Commit) == 3


def test_one_call_waits_a_few_usual_times_when_a_needed_backup_dies():
    usual_ns = max(Timed(standby=False).call(32))
    cluster = standing_by()
    cluster.fault = lambda sender, *_: None if sender == 2 else 0
    first, *others = cluster.call(2 * K)
    assert usual_ns < first < 7 * usual_ns
    assert max(others) < 1.5 * usual_ns
    assert cluster.cores[1].view == 0


def test_the_view_changes_when_the_primary_dies_while_a_standby_lacks_batches():
    cluster = standing_by()
    cluster.call(3)
    assert cluster.cores[3].last_executed < 35
    cluster.fault = lambda sender, receiver, _: None if 0 in (sender, receiver) else 0
    for replica in (1, 2, 3):
        cluster._step(replica, ClientRequest(cluster.stages[0].request(1000, session=1)))
    cluster.wait(3 * SECOND)
    assert [(core.view, core.last_executed) for core in cluster.cores[1:]] == [(1, 36)] * 3


def test_standing_by_is_given_up_where_the_standby_is_nearer_than_another_backup():
    def far(sender: int, *_: object) -> int:
        return 5 * MS if sender == 2 else 0

    cluster = Timed(shared=False)
    cluster.fault = far
    cluster.call(K)
    assert cluster.without_standbys == 0


@pytest.mark.parametrize("late_ms", [1, 3, 10, 1000])
def test_a_backup_that_votes_late_whenever_it_is_needed_costs_little_in_the_long_run(late_ms):
    with_all, cluster = Timed(shared=False, standby=False), Timed(shared=False)

    def late(sender: int, _: int, kind: type) -> int:
        is_needed = cluster.cores[0]._standby_policy._without
        return late_ms * MS if sender == 2 and kind is Commit and is_needed else 0

    cluster.fault = late
    cluster.call(K)
    assert mean(cluster.call(8 * K)) < 1.05 * mean(with_all.call(K))


def test_a_backup_that_sends_its_commits_to_the_primary_alone_and_no_replies_delays_few_calls():
    with_all, cluster = Timed(shared=False, standby=False), Timed(shared=False)

    def partial(sender: int, receiver: int, kind: type) -> int | None:
        return None if sender == 2 and receiver != 0 and kind in (Commit, Reply, Status) else 0

    cluster.fault = partial
    usual_ns = max(with_all.call(K))
    slow = [took_ns for took_ns in cluster.call(8 * K) if took_ns > 2 * usual_ns]
    assert 0 < len(slow) <= 2
    assert max(slow) < 500 * MS


def test_a_backup_gains_nothing_by_sending_its_commits_just_before_the_next_status():
    with_all, cluster = Timed(shared=False, standby=False), Timed(shared=False)
    next_status_ns = [0]

    def just_in_time(sender: int, receiver: int, kind: type) -> int | None:
        if (sender, receiver, kind) == (1, 2, Status):
            next_status_ns[0] = cluster.now_ns + 200 * MS
        if (sender, receiver, kind) == (2, 1, Commit) and 16 < cluster.cores[0].last_executed % K < 100:
            return max(0, next_status_ns[0] - 10 * HOP_NS - cluster.now_ns)
        return None if (sender, kind) == (2, Reply) else 0

    cluster.fault = just_in_time
    assert mean(cluster.call(4 * K)) < 1.25 * mean(with_all.call(K))
    assert cluster.without_standbys


def test_slow_batches_before_a_checkpoint_do_not_let_a_backup_make_the_next_ones_as_slow():
    cluster = Timed(shared=False)

    def in_turn(sender: int, _: int, kind: type) -> int:
        place = -(cluster.cores[0].last_executed + 1) % K
        if kind is Proposal and place < 4:  # as if a faulty client made these dear
            return 100 * MS
        return 98 * MS if (sender, kind) == (2, Commit) and place >= 8 and cluster.cores[0].last_executed > 120 else 0

    cluster.fault = in_turn
    cluster.call(K)
    assert mean(cluster.call(100)) < 10 * MS


def test_a_cheap_batch_after_dear_ones_recalls_the_standbys_as_soon_as_its_own_time_is_over():
    cluster = Timed(shared=False)

    def in_turn(sender: int, _: int, kind: type) -> int | None:
        seq = cluster.cores[0].last_executed + 1
        if kind is Proposal and K - 4 < seq <= K:
            return 100 * MS
        return None if (sender, kind) == (2, Commit) and seq > K + 2 else 0

    cluster.fault = in_turn
    cluster.call(K)
    first_prepare_ns = 2 * HOP_NS
    assert max(cluster.call(8)) < 5 * 6 * first_prepare_ns + 5 * HOP_NS


def test_a_backup_that_brings_a_late_batch_instead_of_its_commit_is_reported_too():
    cluster = standing_by()
    cluster.fault = lambda *link: None if link in ((2, 1, Commit), (1, 2, FetchBatches)) else 0
    cluster.cores[1]._catch_up._ask_batches(2, after=32)  # replica 2 had claimed to be ahead, and keeps the question
    cluster.call()
    cluster.wait(20 * MS)
    assert cluster.cores[0]._standby_policy._stake
    cluster._step(1, Received(2, Batches(cluster.cores[2]._execution.archive_after(32, 0))))
    cluster.wait(10 * MS)
    assert cluster.cores[1].last_executed == 33
    assert not cluster.cores[0]._standby_policy._stake


def test_a_large_request_just_before_the_recall_does_not_win_the_stake_back():
    cluster = standing_by()
    policy = cluster.cores[0]._standby_policy
    cluster.fault = lambda sender, *_: None if sender == 2 else 0
    cluster.ask()
    cluster.wait(10 * MS)
    cluster.wait((policy.overdue_ns or 0) - MS - cluster.now_ns)
    policy._savings = 0
    cluster._step(0, cluster.request(1, bytes(100_000), session=2))
    assert policy.overdue_ns is None
    assert policy._savings < 0.5


def test_a_standby_whose_prepares_overtake_the_proposals_gets_the_votes():
    cluster = Timed(shared=False, batch_requests_max=1)
    cluster.fault = lambda *link: None if 2 in link else 10 * MS if link[:2] == (0, 1) else 0
    cluster.call(20)
    for _ in range(8):
        cluster.ask()
    cluster.wait(50 * MS)
    assert cluster.cores[1].last_executed == 28


def test_large_batches_go_to_all_replicas():
    cluster = Timed()
    cluster.value = bytes(100_000)
    cluster.call(32)
    assert cluster.without_standbys == 0


def test_a_distant_standby_gets_every_vote_at_once_while_nobody_is_left_out():
    cluster = Timed(shared=False)
    cluster.cores[0]._standbys.are_allowed = False
    cluster.fault = lambda sender, receiver, _: 20 * MS if 3 in (sender, receiver) else 0
    cluster.call(32)
    for _ in range(K):
        cluster.call()
        assert cluster.cores[0].last_executed - cluster.cores[3].last_executed <= 6


def test_a_standby_keeps_up_beside_a_backup_that_claims_to_be_ahead_and_serves_nothing():
    cluster = Timed(shared=False)
    honest = cluster.cores[2]._status
    cluster.cores[2]._status = lambda: replace(honest(), last_executed=10**6)  # type: ignore[method-assign]
    cluster.fault = lambda sender, _, kind: None if (sender, kind) == (2, Batches) else 0
    for _ in range(2 * K):
        cluster.call()
        assert cluster.cores[0].last_executed - cluster.cores[3].last_executed < K // 3


def test_a_flood_of_status_makes_a_standby_ask_once():
    cluster = standing_by()
    cluster.wait(SECOND)
    cluster.call()
    cluster.heard = [[] for _ in cluster.cores]
    for _ in range(100):
        cluster._step(3, Received(0, cluster.cores[0]._status()))
    cluster.wait(50 * MS)
    assert [heard.count(FetchBatches) for heard in cluster.heard] == [1, 0, 0, 0]
