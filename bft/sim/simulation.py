"""Whole clusters of real cores in virtual time: a phase of faults, then healing and the demand for progress."""

from __future__ import annotations

import gc
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

from bft.client.protocol.collector import AcceptedOutcome
from bft.codec import WatchAnswer, WatchProgress
from bft.core.quorum import Quorums
from bft.core.replica import Replica
from bft.governance.pending_commands import CommandKind
from bft.governance.settings import encode_settings
from bft.protocol.messages import (
    Authenticated,
    ClientKey,
    Digest,
    ReplicaId,
    Request,
    Seq,
)
from bft.protocol.parameters import Beginning
from bft.rounds.epoch_end import Succession
from bft.rules.limits import TIMEOUTS
from bft.sim.adversary import Adversary, Saboteur
from bft.sim.behaviours.base import Behaviour
from bft.sim.behaviours.combinators import Together
from bft.sim.behaviours.conspiracy import Conspiracy
from bft.sim.byzantine import parse
from bft.sim.byzantine_clients import parse as parse_client
from bft.sim.checkers.accountability import AccountabilityChecker
from bft.sim.checkers.invariants import Checker
from bft.sim.clients import ByzantineClient, SimulatedClient
from bft.sim.coverage import Occasion
from bft.sim.epoch import Epoch
from bft.sim.faults import Faults
from bft.sim.linearizability.checks import check, check_by_witness
from bft.sim.linearizability.history import RecordedCall
from bft.sim.machine.hosts import Host
from bft.sim.machine.network import FIRST_CLIENT, Address, SimulatedNetwork
from bft.sim.machine.observed_state import UPGRADED
from bft.sim.members import HOSTILE, Members
from bft.sim.operator import Operator
from bft.sim.options import SimOptions
from bft.sim.reconfiguration import draw_previous, following
from bft.sim.replay import replay_command
from bft.sim.scheduler import MS, SECOND, Scheduler
from bft.sim.signatures.keyed import KeyedRegistry
from bft.sim.signatures.symbolic import Registry, Sealed, symbolic_change
from bft.sim.trace import Trace
from bft.sim.violation import Violation
from bft.sim.watchers import Watchers
from bft.state.blocks import StateDamage

_JOURNAL_TIMEOUT_NS = 200 * SECOND  # two passes of the scrub, and the longest pause of the fetch
_SETTLED_EVERY_NS = 100 * MS
_JOURNAL_EVERY = 8  # one dense run in so many also waits until every replica has the whole journal
_OPERATOR = 999  # the number of a key that no client has
_DECISION_ATTEMPTS = 5  # a client of a small table may lose the answer that holds the policy


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """A run in which everything held."""

    options: SimOptions
    trace_hash: str
    events: int  # steps of replicas
    messages: int  # handed to the network
    virtual_ns: int
    done_ns: int  # when a client accepted the last result
    last_executed: int
    state_root: str
    accepted: int  # requests, by clients
    reads: int  # without ordering, that had a result
    latencies_ns: tuple[int, ...]
    view_changes: int  # started, over all correct replicas
    transfers: int  # of state, to replicas that were behind
    view: int  # the highest at the end
    accused: tuple[int, ...]  # replicas against which a correct replica has evidence
    convicted: tuple[int, ...]  # replicas that the replicated state records as faulty
    rejections: Counter[str]
    coverage: dict[str, int]  # how often each bucket of `bft.sim.coverage` was seen


class Simulation:
    """One world.  `run` once.  The attributes `options`, `hosts` and `checker` are those of the latest epoch."""

    def __init__(self, options: SimOptions, show: Callable[[str], None] | None = None) -> None:
        self._first_options = options
        self.scheduler = scheduler = Scheduler(options.seed)
        self.network = SimulatedNetwork(scheduler, options)
        self.members = Members(
            clients=options.clients, threshold=options.threshold, store_bytes_max=options.store_bytes_max
        )
        self.conspiracy = Conspiracy()
        self._trace = Trace(show)
        self._pause_ns = options.parameters.status_interval_ns if options.beat_ns else _SETTLED_EVERY_NS
        if options.keyed:
            registry: Registry = KeyedRegistry(options.parameters)
        else:
            registry = Registry(options.n, counts_bytes=bool(options.link_mbit_per_s))
        self._registry = registry
        clients = options.clients + len(options.byzantine_clients)
        keys = [registry.client_key(index) for index in range(clients + len(options.tenants))]
        self._tenant_addresses = {key: FIRST_CLIENT + keys.index(key) for key in keys[clients:]}
        self._adversary = Adversary(
            options,
            scheduler,
            registry,
            members=self.members,
            keys=keys[clients:],
            primary=lambda: max(host.core.view for host in self.correct if host.core is not None) % options.n,
            transmit=self._from_tenant,
        )
        self.epochs: list[Epoch] = []
        self._add_epoch(options, registry, range(options.n + len(options.twins)))
        self.heard: deque[Authenticated[Request]] = deque(maxlen=100)  # correct clients' requests, overheard
        self.clients = self._new_clients()
        self._epoch_of = dict.fromkeys(self.clients, self.epochs[0])
        operator_key = registry.client_key(_OPERATOR)
        self.members.enrol(operator_key, self.members.of_clients[0])
        self._operator = Operator(operator_key, registry)
        watched = [host for host in self.hosts if host.correct][: options.watched]
        self._watchers = Watchers(watched, operator_key, scheduler, registry, self._pause_ns)
        self._faults = Faults(
            options,
            scheduler,
            self.network,
            self.epochs,
            clients=self.clients,
            operator=self._operator,
            note=self._note,
        )
        self._tell_faults()
        self._target: tuple[Seq, Seq] | None = None  # a batch and a checkpoint that all correct replicas have to reach
        self._acknowledged: Seq = 0
        self._done_ns = 0
        self._restarted = 0

    def _add_epoch(self, options: SimOptions, registry: Registry, addresses: Sequence[Address]) -> Epoch:
        checker_class = Checker if options.within_f else AccountabilityChecker
        self.options = options
        self.checker = checker_class(options, registry, self.scheduler, self._trace, self.members)
        self.epochs.append(Epoch(self, options, registry, self.checker, addresses))
        self.hosts = self.epochs[-1].hosts
        return self.epochs[-1]

    def _tell_faults(self) -> None:
        self.checker.active_faults = self._faults.active_faults
        self.checker.on_occasion = self._faults.on_occasion

    def _new_clients(self) -> list[SimulatedClient]:
        options = self.options
        world: dict[str, Any] = {
            "options": options,
            "scheduler": self.scheduler,
            "registry": self._registry,
            "members": self.members,
            "transmit": self._from_client,
        }
        on_lease = self.checker.time.on_lease
        correct = [
            SimulatedClient(
                index, on_accepted=self._on_accepted, on_proposed=self._on_proposed, on_lease=on_lease, **world
            )
            for index in range(options.clients)
        ]
        byzantine = [
            ByzantineClient(index, behaviour=parse_client(text), heard=self.heard, conspiracy=self.conspiracy, **world)
            for index, text in enumerate(options.byzantine_clients, options.clients)
        ]
        return [*correct, *byzantine]

    @property
    def shared_parts(self) -> tuple[Scheduler, Registry, Trace]:
        """The parts that all epochs of a simulation share."""
        return self.scheduler, self._registry, self._trace

    def run(self) -> Run:
        """Raises `Violation`."""
        try:
            return self._run()
        except Violation as violation:
            raise self._labelled(violation) from violation.__cause__
        except (Exception, StateDamage) as error:  # an exception out of a core is a finding like any other
            raise self._labelled(self._violation(f"{type(error).__name__}: {error}")) from error

    def _violation(self, what: str) -> Violation:
        return Violation(what, event=self._events, now_ns=self.scheduler.now_ns)

    @property
    def _events(self) -> int:
        return sum(epoch.checker.events for epoch in self.epochs)

    def _labelled(self, violation: Violation) -> Violation:
        violation.event = self._events
        violation.options = self._first_options.describe()
        violation.replay = replay_command(self._first_options)
        return violation

    def _begin(self) -> None:
        options = self.options
        scheduler = self.scheduler
        chance = scheduler.random
        for host in self.hosts:
            scheduler.after(chance.randrange(options.beat_ns or 100 * MS), host.start)
        for client in self.clients:
            scheduler.at(chance.randrange(3 * options.beat_ns or 200 * MS), client.start)
        self._faults.keep_back_latecomers()
        self._watchers.start()
        self._plan_change(0 if options.prologue else options.fault_phase_ns // 3)
        if options.prologue:
            self._run_prologue()
        self._faults.schedule()
        self._adversary.start()
        if options.old_code:
            scheduler.at(chance.randrange(options.fault_phase_ns), self._upgrade_if_known)
        for _ in range(options.new_settings):
            scheduler.after(chance.randrange(options.fault_phase_ns), self._change_settings)
        if options.beat_ns:
            self._look_around()

    def _run_prologue(self) -> None:
        """Faults from the very start often keep a short run from getting anywhere."""
        options = self.options
        scheduler = self.scheduler
        while not self._acknowledged or (options.changes and not self._is_approved(self.epochs[0])):
            if scheduler.now_ns >= options.liveness_timeout_ns:
                raise self._violation(self._why_stuck("the cluster does not begin to work"))
            scheduler.run_until(scheduler.now_ns + options.delay_ns)

    def _look_around(self) -> None:
        """Once in a status interval: check the fast reads, and let the operator end a halt."""
        self._check_readers()
        if self.options.halts and self._operator.resume(self.hosts):
            self._note("the operator resumes")
            self.checker.coverage.note("halt ended")
        self.scheduler.after(self._pause_ns, self._look_around)

    def _change_settings(self) -> None:
        """Every proposal has the same keys, so the record of the state is the latest command."""
        chance = self.scheduler.random
        values = {key: chance.randint(bounds.floor, 2 * bounds.floor) for key, bounds in TIMEOUTS.items()}
        self.clients[0].propose(CommandKind.SETTINGS, encode_settings(values | {"leases_per_tenant": 50_000}))

    def _run(self) -> Run:
        options = self.options
        scheduler = self.scheduler
        self._begin()
        scheduler.run_until(scheduler.now_ns + options.fault_phase_ns)
        self._faults.heal()
        if options.beat_ns:
            for client in self.clients:
                client.hurry()
        self._settle()
        if options.old_code:
            self._upgrade()
        if self.members.are_several and options.byzantine_clients:
            self._change_policy()
        self._check_convictions(self.epochs[-1], max(self._cores, key=lambda core: core.last_executed))
        self._check_history()
        run = self._report()
        if not options.beat_ns or options.seed % _JOURNAL_EVERY == 0:
            self._check_journal()
        self.checker.journal.check_results()
        return run

    def _check_journal(self) -> None:
        """All correct replicas come to have the whole journal, with every acknowledged result."""
        journal = self.checker.journal
        files = [host.disk.journal for host in self.correct]
        journal.may_have_gaps |= any(each.has_lost for each in files)
        journal.may_have_gaps |= bool(self._first_options.crash_stop or self._faults.outsiders)
        interval = self.options.parameters.checkpoint_interval
        size = self._certified_size
        if self.options.parameters.journal_interval_ns < _JOURNAL_TIMEOUT_NS // 4 and self._is_calm:
            size = -(-journal.acknowledged_until // interval) * interval
        self._await(lambda: f"an idle cluster reaches no checkpoint at {size}" if self._certified_size < size else "")
        self._await(lambda: journal.lacking(files, size))

    def _await(self, trouble: Callable[[], str]) -> None:
        """Each trouble has a deadline of its own, because a longer journal takes longer to fetch."""
        deadlines_ns: dict[str, int] = {}
        while self.options.within_f and (found := trouble()):
            if self.scheduler.now_ns >= deadlines_ns.setdefault(found, self.scheduler.now_ns + _JOURNAL_TIMEOUT_NS):
                raise self._violation(found)
            self.scheduler.run_until(self.scheduler.now_ns + self._pause_ns)

    @property
    def _certified_size(self) -> int:
        return min(host.rounds.journal.kept.certified.size for host in self.correct)

    @property
    def _is_calm(self) -> bool:
        """Whether an idle cluster has to reach a checkpoint: a faulty primary need not order the empty batches."""
        is_whole = all(host.correct for host in self.hosts) and not self._faults.outsiders
        return is_whole and not (self.options.byzantine_clients or self.options.tenants)

    def _settle(self) -> None:
        """Run until the correct replicas have done all that is due; each epoch has the whole time for that."""
        scheduler = self.scheduler
        self._target = None
        deadline_ns = scheduler.now_ns + self.options.liveness_timeout_ns * (1 + self.options.changes)
        while lacking := self._lacking():
            if scheduler.now_ns >= deadline_ns:
                raise self._violation(self._why_stuck(lacking))
            scheduler.run_until(scheduler.now_ns + self._pause_ns)

    def _upgrade_if_known(self) -> None:
        """Upgrade once a quorum reports the next version, as `bft cluster upgrade` does.  Liars always report it."""
        knowing = sum(not host.old_code for host in self.hosts[: self.options.n])
        if knowing >= Quorums.of(self.options.n).quorum:
            self.clients[0].propose(CommandKind.UPGRADE, str(UPGRADED).encode())
        else:
            self.scheduler.after(_SETTLED_EVERY_NS, self._upgrade_if_known)

    def _upgrade(self) -> None:
        """All have the new code now, and nobody is left behind."""
        self.clients[0].propose(CommandKind.UPGRADE, str(UPGRADED).encode())
        self._settle()
        versions = {host.state.in_force.versions for host in self.correct if host.core is not None}
        if versions != {UPGRADED}:
            raise self._violation(f"after the upgrade replicas execute by {', '.join(map(str, versions))}")

    def _change_policy(self) -> None:
        """Whatever the hostile member has done and still does, the correct members can decide."""
        revision = self.members.policy.revision
        for _ in range(_DECISION_ATTEMPTS):
            self.clients[0].change_policy()
            self._settle()
            if self.members.policy.revision > revision:
                return
        raise self._violation("the correct members can no longer change the policy")

    def _on_proposed(self, proposer: SimulatedClient, digest: Digest) -> None:
        """The proposer tells the other correct members, who approve."""
        for client in self.clients[: self.options.clients] if self.members.are_several else ():
            if client is not proposer:
                client.approve(digest)

    def _check_convictions(self, epoch: Epoch, core: Replica) -> None:
        """A conviction follows its replica to a new number, and no other replica is convicted without evidence."""
        before = self.epochs[epoch.number - 1].convicted if epoch.number else set()
        kept = {new for new, old in enumerate(epoch.options.parameters.begins.previous) if old in before}
        epoch.convicted = set(core.convictions)
        if not kept <= epoch.convicted <= kept | epoch.checker.accused:
            raise self._violation(f"replicas {sorted(epoch.convicted)} are convicted; {sorted(kept)} were before")

    # --- epochs

    def _plan_change(self, within_ns: int) -> None:
        if self.options.changes:
            self.scheduler.after(self.scheduler.random.randint(0, within_ns), self._propose_change, self.epochs[-1])

    @staticmethod
    def _is_approved(epoch: Epoch) -> bool:
        """Whether a change of members has been applied, so that the epoch ends with the next checkpoint."""
        return epoch.end is not None or any(host.up and host.executor.epoch_end for host in epoch.hosts if host.correct)

    def _propose_change(self, epoch: Epoch) -> None:
        """Propose a change of members in the midst of faults and requests, again and again until the epoch ends."""
        if epoch.end is not None:
            return
        if not self._is_approved(epoch) and not any(host.has_wrong_code for host in self._faults.machines):
            self._faults.changing_until = epoch.number + 1
            self.clients[0].propose(CommandKind.MEMBERS, symbolic_change(self.members.begun))
        self.scheduler.after(epoch.options.scaled_ns(4 * SECOND), self._propose_change, epoch)

    def leave(self, epoch: Epoch, host: Host, succession: Succession, until: int) -> None:
        """The replica leaves its epoch for the epoch with the number `until`, or ceases to be a member on the way."""
        if epoch.end is None and host.core is not None:
            self._begin_next_epoch(epoch, host.core)
            self._faults.on_occasion(Occasion.EPOCH, host)
        if succession.keeps_state and host.core is not None and host.correct:
            self._check_last_state(epoch, host.core)
            for client in self.clients:
                self._show_epoch(host, client, until)
        self._note(f"{host.id} leaves epoch {epoch.number}")
        later: Host | None = host
        while later is not None and later.parameters.begins.epoch < until:
            later.leave(succession)
            later = later.successor
        if later is None:
            self.checker.journal.may_have_gaps |= host.correct
            return
        if succession.is_amnesiac and later.correct:
            self.epochs[until].checker.amnesia.strike(later, told=True)
        self.scheduler.after(0, partial(later.arrive, is_first=succession.is_first))

    def _check_last_state(self, epoch: Epoch, core: Replica) -> None:
        if epoch.end is not None and (core.last_executed, core.state_root) != (epoch.end.seq, epoch.end.root):
            raise self._violation(f"the epoch ended at {epoch.end.seq}, and at {core.last_executed} in another state")

    def _begin_next_epoch(self, epoch: Epoch, core: Replica) -> None:
        """The first replica has reached the end.  The others stay in their epoch until they reach it or learn of it."""
        chance = self.scheduler.random
        addresses = self._faults.faulty()
        epoch.end = core.stable
        self._check_convictions(epoch, core)
        previous = draw_previous(
            epoch.options.n, {host.id for host in epoch.hosts if host.address in addresses}, chance
        )
        staying = {new: epoch.hosts[old] for new, old in enumerate(previous) if old is not None}
        liars = [new for new, host in staying.items() if not host.correct]
        view = chance.choice(liars if liars and chance.random() < 0.7 else list(staying))
        begins = Beginning(epoch.end.seq, epoch.end.root, view, previous, epoch.number + 1)
        self.members.begun = begins.seq
        if epoch.options.changes == 1:  # the last change also removes the hostile member, whose clients go on trying
            self.members.present.discard(HOSTILE)
        later = self._add_epoch(
            following(epoch.options, begins, chance),
            epoch.registry.for_epoch(len(previous)),
            [epoch.next_address if old is None else epoch.hosts[old].address for old in previous],
        )
        later.checker.begin_epoch(epoch.checker, begins)
        self._tell_faults()
        later.readers.history = epoch.readers.history
        later.checker.coverage.note("epoch began")
        for host, old in zip(later.hosts, previous, strict=True):
            if old is None:
                self._join(host, epoch)
            else:
                epoch.hosts[old].successor = host
        self._plan_change(self.options.fault_phase_ns // 3)

    def _join(self, newcomer: Host, before: Epoch) -> None:
        """A new replica dials the members until one shows it the proof of its epoch."""
        reached = [host for host in before.hosts if self.network.connects(newcomer.address, host.address)]
        if any(host.shown_epoch is not None for host in reached):
            newcomer.arrive(is_first=False)
        else:
            self.scheduler.after(self._pause_ns, self._join, newcomer, before)

    def _show_epoch(self, host: Host, client: SimulatedClient, number: int) -> None:
        self.network.transmit(host.address, FIRST_CLIENT + client.index, self._move_client, client, self.epochs[number])

    def _move_client(self, client: SimulatedClient, epoch: Epoch) -> None:
        if epoch.number > self._epoch_of[client].number:
            self._epoch_of[client] = epoch
            client.enter_epoch(epoch.options)
            if epoch.options.beat_ns and not self._faults.is_healed:
                client.request_once_more()

    def watch(self, after_ns: int) -> None:
        """Run the fault phase and `after_ns` more in a network that delivers; demand nothing."""
        self._begin()
        self.scheduler.run_until(self.scheduler.now_ns + self.options.fault_phase_ns)
        self._faults.heal()
        self.scheduler.run_until(self.scheduler.now_ns + after_ns)

    # --- progress

    @property
    def correct(self) -> list[Host]:
        """The replicas of the latest epoch of which progress is demanded."""
        excused = {*self._first_options.crash_stop, *self._faults.outsiders}
        return [host for host in self.hosts if host.correct and host.address not in excused]

    @property
    def _cores(self) -> list[Replica]:
        return [host.core for host in self.correct if host.core is not None]

    def _lacking(self) -> str:  # noqa: PLR0911 (one demand after the other)
        """The first demand for progress that is not met yet; empty if all are."""
        options = self.options
        hosts = self.correct
        cores = self._cores
        if not all(client.done for client in self.clients):
            return "a client has no result"
        if options.changes:
            return "the epoch does not end"
        if len(cores) < len(hosts):
            return "a replica does not reach the epoch"
        if any(core.recovery_state or core.repairing for core in cores):
            return "a replica does not recover"
        executed = [core.last_executed for core in cores]
        if self._target is None:  # attackers never stop, so fix a target
            self._target = max(*executed, self.checker.early.highest_seq), max(core.stable.seq for core in cores)
        is_attacked = options.byzantine_clients or options.tenants or options.sabotage or options.liars
        if min(executed) < self._target[0] or (len(set(executed)) > 1 and not is_attacked):
            return "a replica does not catch up"
        if not all(self.checker.has_freed_disk(host, self._target[1]) for host in hosts):
            return "a replica does not save its state, or does not cut its WAL"
        if options.watched and self._watchers.lagging(hosts, self._history):
            return "a watch does not show a write"
        if self._has_leases():
            return "a lease does not end"
        return ""

    def _has_leases(self) -> bool:
        """Whether a key has yet to expire that nobody can keep: a faulty primary need not order the empty batch."""
        time = self.checker.time
        hosts = self.correct
        if not time.has_leases:
            return False
        time.check_leases(max(hosts, key=lambda host: host.executor.last_executed), is_news=False)
        cores = self._cores
        is_led = all(core.active and core.view == cores[0].view for core in cores)
        return time.has_leases and is_led and self.hosts[cores[0].primary] in hosts

    def _why_stuck(self, lacking: str) -> str:
        replicas = [_position(host, host.core) for host in self._faults.machines if host.core is not None]
        clients = [f"client {c.index}: {c.accepted}/{c.wanted}, waiting {c.waiting}" for c in self.clients]
        within_s = self.options.liveness_timeout_ns / SECOND
        return "; ".join([f"no progress within {within_s:.0f} s of healing: {lacking}", *replicas, *clients])

    def _check_readers(self) -> None:
        """No quorum could answer a fast read from a state that lacks an acknowledged write, in any epoch."""
        for epoch in self.epochs:
            stale = epoch.stale_readers(self._acknowledged)
            if len(stale) >= epoch.quorums.quorum and self.options.within_f:
                raise self._violation(f"replicas {stale} could answer a fast read without batch {self._acknowledged}")

    @property
    def _history(self) -> list[RecordedCall]:
        return [operation for client in self.clients[: self.options.clients] for operation in client.history]

    def _check_history(self) -> None:
        """The correct clients' history is linearizable: in the order that the replies claim, and by search.

        Reads without ordering have no place in the order of the replies, so only the search covers those reads.
        """
        history = self._history
        for verdict in (check_by_witness(history), check(history + self.epochs[0].readers.history)):
            if not verdict:  # no verdict is not enough
                raise self._violation(str(verdict))
        if trouble := self._watchers.trouble(history):
            raise self._violation(trouble)

    def _report(self) -> Run:
        cores = self._cores
        checkers = [epoch.checker for epoch in self.epochs]
        coverage = Counter(self._first_options.behaviours)
        for checker in checkers:
            coverage.update(checker.coverage.buckets)
        last_executed = max(core.last_executed for core in cores)
        roots = {core.state_root for core in cores if core.last_executed == last_executed}
        if len(roots) != 1:
            raise self._violation(f"after {last_executed} the correct replicas' states differ")
        return Run(
            options=self.options,
            trace_hash=self._trace.digest,
            events=self._events,
            messages=self.network.sent,
            virtual_ns=self.scheduler.now_ns,
            done_ns=self._done_ns,
            last_executed=last_executed,
            state_root=roots.pop().hex(),
            accepted=sum(client.accepted for client in self.clients[: self.options.clients]),
            reads=len(self.epochs[0].readers.history),
            latencies_ns=tuple(
                latency for client in self.clients[: self.options.clients] for latency in client.latencies_ns
            ),
            view_changes=sum(checker.view_changes for checker in checkers),
            transfers=sum(checker.transfers for checker in checkers),
            view=max(core.view for core in cores),
            convicted=tuple(cores[0].convictions),
            accused=tuple(sorted({evidence.accused for core in cores for evidence in core.evidence})),
            rejections=sum([checker.rejections for checker in checkers], Counter()),
            coverage=dict(coverage),
        )

    # --- the clients' connections

    def connect_clients(self, host: Host) -> None:
        for client in self.clients:
            host.connect_client(client.key)

    def to_client(self, epoch: Epoch, host: Host, client: ClientKey, frame: Sealed) -> None:
        if isinstance(frame.message, WatchAnswer | WatchProgress):
            self._watchers.on_answer(host, frame.message)
        elif client in self._tenant_addresses:
            for reply in self._registry.open_replies(host.id, frame) if host.correct else ():
                self._adversary.receive(client, reply)
        elif known := next((known for known in self.clients if client in known.keys), None):
            address = FIRST_CLIENT + known.index
            self.network.transmit(host.address, address, self._deliver, epoch, known, host.id, client, frame)

    def _deliver(self, epoch: Epoch, client: SimulatedClient, sender: ReplicaId, key: ClientKey, frame: Sealed) -> None:
        if self._epoch_of[client] is epoch:  # the connections to an earlier epoch are closed
            client.receive(sender, key, frame)

    def _from_client(self, index: int, replica: ReplicaId, request: Authenticated[Request]) -> None:
        sender = self.clients[index]
        epoch = self._epoch_of[sender]
        client = request.message.client if request.message.client in sender.keys else sender.key
        if index >= self.options.clients:
            epoch.checker.governance.on_attack(request)
        else:
            self.heard.append(request)
            epoch.checker.time.on_request(request.digest)
            if epoch.options.liars:
                epoch.liar.see(None, request)
            if epoch.checker.delays is not None:
                epoch.checker.delays.on_sent(request.message)
        later = epoch.hosts[replica].shown_epoch
        if later is not None:
            self._show_epoch(epoch.hosts[replica], sender, later)
        self._to_host(epoch, FIRST_CLIENT + index, client, replica, request)

    def _from_tenant(self, key: ClientKey, replica: ReplicaId, request: Authenticated[Request]) -> None:
        self._to_host(self.epochs[-1], self._tenant_addresses[key], key, replica, request)

    def _to_host(
        self, epoch: Epoch, source: Address, client: ClientKey, replica: ReplicaId, request: Authenticated[Request]
    ) -> None:
        """A client keeps a connection to every replica."""
        frame = self._registry.seal(request)
        for host in epoch.hosts:
            host.connect_client(client)
        for host in epoch.instances[replica]:
            self.network.transmit(source, host.address, host.receive_from_client, client, frame, size=len(frame))

    # --- helpers

    def behaviour_of(self, text: str) -> Behaviour:
        """The named behaviour, after the run's sabotage if there is any."""
        sabotage = self.options.sabotage
        if sabotage is not None:
            return Together(Saboteur(sabotage, self._adversary, self.scheduler), parse(text))
        return parse(text)

    def _on_accepted(self, client: SimulatedClient, request: Request, accepted: AcceptedOutcome) -> None:
        self._note(f"client {request.client[:4].hex()} has the outcome of {request.session}/{request.number}")
        epoch = self._epoch_of[client]
        options = self._first_options
        epoch.checker.on_accepted(request, accepted)
        self._done_ns = self.scheduler.now_ns
        if accepted.outcome.seq > self._acknowledged:
            self._acknowledged = accepted.outcome.seq
            self._check_readers()
        if options.queries:
            epoch.readers.after_result(request.client)
        done = sum(each.accepted for each in self.clients) + 1
        if (
            options.restarts
            and done * (options.restarts + 1) > (self._restarted + 1) * options.clients * options.requests
        ):
            self._restarted += 1
            self.scheduler.after(0, self._faults.restart, epoch.hosts[self._restarted % epoch.options.n])

    def _note(self, what: str) -> None:
        self._trace.note(self.scheduler.now_ns, what)


def _position(host: Host, core: Replica) -> str:
    view = f"view {core.view}" if core.active else f"view {core.view} (changing)"
    progress = f"executed {core.last_executed} stable {core.stable.seq} {core.recovery_state}"
    return f"{host.id} in epoch {host.parameters.begins.epoch}: {view} {progress}".rstrip()


def simulate(options: SimOptions, show: Callable[[str], None] | None = None) -> Run:
    """Run the simulation; `show` gets each event as a line.  Raises `Violation`, with options and replay command."""
    with _gc_disabled():
        return Simulation(options, show).run()


@contextmanager
def _gc_disabled() -> Iterator[None]:
    """Collect garbage once, at the end: the collector took a seventh of a run, and a run keeps nearly all objects."""
    if not gc.isenabled():
        yield
        return
    gc.disable()
    gc.freeze()
    try:
        yield
    finally:
        gc.collect()
        gc.unfreeze()
        gc.enable()


def scenario(seed: int = 0, **settings: Any) -> Run:
    """A run with chosen options instead of drawn options."""
    return simulate(SimOptions(seed=seed, **settings))
