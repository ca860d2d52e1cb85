"""Simulate a whole cluster of real cores in virtual time: inject faults, heal them, and then require progress."""

import gc
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

from bft.client.protocol.collector import AcceptedOutcome
from bft.common.codec import WatchAnswer, WatchProgress
from bft.consensus.replica import Replica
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
from bft.protocol.quorum import Quorums
from bft.protocol.rules.limits import TIMEOUTS
from bft.replica.rounds.epoch_end import Succession
from bft.sim.adversary import Adversary, Saboteur
from bft.sim.behaviours.base import Behaviour
from bft.sim.behaviours.combinators import OnSignal, Together, pull_trigger
from bft.sim.behaviours.conspiracy import Conspiracy
from bft.sim.behaviours.custom import BehaviourFailed
from bft.sim.byzantine import parse
from bft.sim.byzantine_clients import parse as parse_client
from bft.sim.checkers.accountability import AccountabilityChecker
from bft.sim.checkers.harm import HarmChecker
from bft.sim.checkers.invariants import Checker
from bft.sim.clients.correct import ByzantineClient, SimulatedClient
from bft.sim.clients.watchers import Watchers
from bft.sim.coverage import Occasion
from bft.sim.epoch import Epoch
from bft.sim.faults import Faults
from bft.sim.first_starts import FirstStarts
from bft.sim.linearizability.checks import check, check_by_witness
from bft.sim.linearizability.history import RecordedCall
from bft.sim.machine.checked_tree import CheckedTree
from bft.sim.machine.hosts import Host
from bft.sim.machine.network import FIRST_CLIENT, Address, SimulatedNetwork
from bft.sim.machine.observed_state import UPGRADE_PATH, UPGRADED
from bft.sim.machine.recording import Milestone, Recording
from bft.sim.members import HOSTILE, Members
from bft.sim.operator import Operator
from bft.sim.options import SimOptions, draw_previous, following
from bft.sim.rollout import Rollout
from bft.sim.scheduler import MS, SECOND, Scheduler
from bft.sim.signatures.keyed import KeyedRegistry
from bft.sim.signatures.symbolic import Registry, Sealed, symbolic_change
from bft.sim.small_limits import replaced
from bft.sim.trace import Trace
from bft.sim.violation import Violation
from bft.state.blocks import StateDamage

_JOURNAL_TIMEOUT_NS = 200 * SECOND  # two passes of the scrub, and the longest pause of the fetch
_SETTLED_EVERY_NS = 100 * MS
_JOURNAL_EVERY = 8  # one dense run in this many also waits until every replica has the whole journal
_OPERATOR = 999  # the number of a key that no client has
_DECISION_ATTEMPTS = 5  # with small tables, a client may lose the answer that contains the policy


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """The results of a run in which every property held."""

    options: SimOptions
    trace_hash: str
    events: int  # steps of replicas
    virtual_ns: int
    done_ns: int  # when a client accepted the last result
    last_executed: int
    state_root: str
    accepted: int  # requests whose results the clients accepted
    reads: int  # fast reads that had a result
    latencies_ns: tuple[int, ...]
    view_changes: int  # started, over all correct replicas
    transfers: int  # state transfers to lagging replicas
    view: int  # the highest at the end
    accused: tuple[int, ...]  # replicas against which a correct replica has evidence
    convicted: tuple[int, ...]  # replicas that the replicated state records as faulty
    lies: dict[ReplicaId, int]  # for each replica that began with a behaviour
    rejections: Counter[str]
    coverage: dict[str, int]  # how often each bucket of `bft.sim.coverage` was seen


class Simulation:
    """One simulated cluster with its clients and network.  Call `run` only once.

    The attributes `options`, `hosts` and `checker` refer to the latest epoch.
    """

    def __init__(
        self, options: SimOptions, show: Callable[[str], None] | None = None, recording: Recording | None = None
    ) -> None:
        self._first_options = options
        self.scheduler = scheduler = Scheduler(options.seed)
        self.network = SimulatedNetwork(scheduler, options)
        self.recording = recording
        if recording is not None:
            recording.scheduler = scheduler
            self.network.tap = recording.tap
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
        with self._scaled_down():
            self._add_epoch(options, registry, range(options.n + len(options.twins)))
        self.heard: deque[Authenticated[Request]] = deque(maxlen=100)  # correct clients' requests, overheard
        self.clients = self._new_clients()
        self._epoch_of = dict.fromkeys(self.clients, self.epochs[0])
        operator_key = registry.client_key(_OPERATOR)
        self.members.enrol(operator_key, self.members.of_clients[0])
        self._operator = Operator(operator_key, registry)
        self._first_starts = FirstStarts(self.epochs, scheduler, operator_key, self._note)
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
        self._connect_faults_to_checker()
        self._rollout = Rollout(options, scheduler, self._faults, self.clients[0])
        self._target: tuple[Seq, Seq] | None = None  # a batch and a checkpoint that all correct replicas have to reach
        self._acknowledged: Seq = 0
        self._done_ns = 0
        self._restarted = 0

    def _add_epoch(self, options: SimOptions, registry: Registry, addresses: Sequence[Address]) -> Epoch:
        checker_class = Checker if options.within_f else AccountabilityChecker
        if options.only_harm:
            checker_class = HarmChecker
        self.options = options
        self.checker = checker_class(options, registry, self.scheduler, self._trace, self.members)
        self.epochs.append(Epoch(self, options, registry, self.checker, addresses))
        self.hosts = self.epochs[-1].hosts
        return self.epochs[-1]

    def _connect_faults_to_checker(self) -> None:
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

    def run(self) -> Run:
        """Run the simulation to completion and return its results.  Raises `Violation` if a property does not hold."""
        try:
            with self._scaled_down():
                return self._run()
        except Violation as violation:
            violation.event = self._events
            raise
        except BehaviourFailed:
            raise
        except (Exception, StateDamage) as error:  # an exception out of a core is a finding like any other
            raise self._violation(f"{type(error).__name__}: {error}") from error

    def _scaled_down(self) -> AbstractContextManager[None]:
        """Put the run's small limits in force.  A run that has any also checks the state tree."""
        names: dict[str, object] = dict(self._first_options.constants)
        if names:
            names["state.working_tree.WorkingTree"] = CheckedTree
        return replaced(names)

    def _violation(self, what: str) -> Violation:
        return Violation(what, event=self._events, now_ns=self.scheduler.now_ns)

    @property
    def _events(self) -> int:
        return sum(epoch.checker.events for epoch in self.epochs)

    def _begin(self) -> None:
        options = self.options
        scheduler = self.scheduler
        chance = scheduler.random
        for host in self.hosts:
            scheduler.after(chance.randrange(options.beat_ns or 100 * MS), host.start)
        for client in self.clients:
            scheduler.at(chance.randrange(3 * options.beat_ns or 200 * MS), client.start)
        if options.quiet_start_ns:
            scheduler.at(options.quiet_start_ns - 1, self._begin_misbehaving)
        self._first_starts.start()
        self._faults.keep_back_latecomers()
        self._watchers.start()
        self._plan_change(0 if options.prologue else options.fault_phase_ns // 3)
        if options.typed:
            self._rollout.advance()
        if options.prologue:
            self._run_prologue()
        self._faults.schedule()
        self._adversary.start()
        if options.old_code:
            scheduler.at(chance.randrange(options.fault_phase_ns), self._upgrade_if_known, 1)
        for _ in range(options.new_settings):
            scheduler.after(chance.randrange(options.fault_phase_ns), self._change_settings)
        if options.beat_ns:
            self._look_around()

    def _begin_misbehaving(self) -> None:
        for host in self.hosts:
            if host.behaviour is not None:
                pull_trigger(host.behaviour)

    def _run_prologue(self) -> None:
        """Run without faults until the cluster is working.  A short run often gets nowhere if faults start earlier."""
        options = self.options
        scheduler = self.scheduler
        while not self._acknowledged or (options.changes and not self._is_approved(self.epochs[0])):
            if scheduler.now_ns >= options.liveness_timeout_ns:
                raise self._violation(self._why_stuck("the cluster did not start working"))
            scheduler.run_until(scheduler.now_ns + options.delay_ns)

    def _look_around(self) -> None:
        """Check fast reads and let the operator end a halt.  This repeats once per status interval."""
        self._check_readers()
        if self.options.halts and self._operator.resume(self.hosts):
            self._note("the operator resumes")
            self.checker.coverage.note("halt ended")
        self.scheduler.after(self._pause_ns, self._look_around)

    def _change_settings(self) -> None:
        """Propose new settings.  All proposals set the same keys, so the stored settings equal the latest command."""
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
        if options.typed:
            self._finish_rollout()
        if self.members.are_several and options.byzantine_clients:
            self._change_policy()
        if options.only_harm:
            self._check_history()
            return self._report()
        self._check_convictions(self.epochs[-1], max(self._cores, key=lambda core: core.last_executed))
        self._check_errors()
        self._check_history()
        run = self._report()
        if not options.beat_ns or options.seed % _JOURNAL_EVERY == 0:
            self._check_journal()
        self.checker.journal.check_results()
        return run

    def _check_journal(self) -> None:
        """Check that all correct replicas eventually have the whole journal, including every acknowledged result."""
        journal = self.checker.journal
        files = [host.disk.journal for host in self.correct]
        journal.may_have_gaps |= any(each.has_lost for each in files)
        journal.may_have_gaps |= bool(self._first_options.crash_stop or self._faults.outsiders)
        interval = self.options.parameters.checkpoint_interval
        size = self._certified_size
        if self.options.parameters.journal_interval_ns < _JOURNAL_TIMEOUT_NS // 4 and self._is_calm:
            size = -(-journal.acknowledged_until // interval) * interval
        no_checkpoint = f"the idle cluster did not reach a checkpoint at seq {size}"
        self._await(lambda: no_checkpoint if self._certified_size < size else "")
        self._await(lambda: journal.lacking(files, size))

    def _await(self, trouble: Callable[[], str]) -> None:
        """Run until `trouble` reports nothing.  Each problem has its own deadline, since long journals take longer."""
        deadlines_ns: dict[str, int] = {}
        while self.options.checks_rules and (found := trouble()):
            if self.scheduler.now_ns >= deadlines_ns.setdefault(found, self.scheduler.now_ns + _JOURNAL_TIMEOUT_NS):
                raise self._violation(found)
            self.scheduler.run_until(self.scheduler.now_ns + self._pause_ns)

    @property
    def _certified_size(self) -> int:
        return min(host.rounds.journal.kept.certified.size for host in self.correct)

    @property
    def _is_calm(self) -> bool:
        """Whether an idle cluster must reach a checkpoint.  A faulty primary may refuse to order the empty batches."""
        is_whole = all(host.correct for host in self.hosts) and not self._faults.outsiders
        return is_whole and not (self.options.byzantine_clients or self.options.tenants)

    def _settle(self) -> None:
        """Run until the correct replicas have finished all pending work.  Each epoch gets a full liveness timeout."""
        scheduler = self.scheduler
        self._target = None
        deadline_ns = scheduler.now_ns + self.options.liveness_timeout_ns * (1 + self.options.changes)
        while lacking := self._lacking():
            if scheduler.now_ns >= deadline_ns:
                raise self._violation(self._why_stuck(lacking))
            scheduler.run_until(scheduler.now_ns + self._pause_ns)

    def _upgrade_if_known(self, step: int) -> None:
        """Propose the versions of `UPGRADE_PATH` from `step` on, each when the previous one is in force.

        Like `bft cluster upgrade`, this waits until a quorum reports the new version.  Liars always report it.
        """
        knowing = sum(not host.old_code for host in self.hosts[: self.options.n])
        is_next = any(host.state.in_force.versions.includes(UPGRADE_PATH[step - 1]) for host in self.correct)
        if is_next and knowing >= Quorums.of(self.options.n).quorum:
            self.clients[0].propose(CommandKind.UPGRADE, str(UPGRADE_PATH[step]).encode())
            step += 1
        if step < len(UPGRADE_PATH):
            self.scheduler.after(_SETTLED_EVERY_NS, self._upgrade_if_known, step)

    def _upgrade(self) -> None:
        """Upgrade the cluster once all replicas have the new code, and check that none is left behind."""
        for wanted in UPGRADE_PATH[1:]:
            self.clients[0].propose(CommandKind.UPGRADE, str(wanted).encode())
            self._settle()
        versions = {host.state.in_force.versions for host in self.correct if host.core is not None}
        if versions != {UPGRADED}:
            found = ", ".join(map(str, versions))
            raise self._violation(
                f"after the upgrade, all replicas should use versions {UPGRADED}, but they use {found}"
            )

    def _finish_rollout(self) -> None:
        """Run until the successor is in force at all correct replicas, and its migration and timers have finished."""
        scheduler = self.scheduler
        deadline_ns = scheduler.now_ns + self.options.liveness_timeout_ns
        while lacking := self._rollout.lacking(self.correct):
            if scheduler.now_ns >= deadline_ns:
                raise self._violation(self._why_stuck(lacking))
            if not self._has_correct_primary:  # a faulty one may withhold empty batches
                self.clients[0].request_batch()
            scheduler.run_until(scheduler.now_ns + self._pause_ns)
            self._settle()

    def _change_policy(self) -> None:
        """Check that the correct members can still change the policy, regardless of what the hostile member does."""
        revision = self.members.policy.revision
        for _ in range(_DECISION_ATTEMPTS):
            self.clients[0].change_policy()
            self._settle()
            if self.members.policy.revision > revision:
                return
        raise self._violation("the correct members can no longer change the policy")

    def _on_proposed(self, proposer: SimulatedClient, digest: Digest) -> None:
        """Have the other correct members approve a new proposal."""
        if not self.members.are_several:
            return
        for client in self.clients[: self.options.clients]:
            if client is not proposer:
                client.approve(digest)

    def _check_convictions(self, epoch: Epoch, core: Replica) -> None:
        """Check that convictions follow renumbered replicas, and that no replica is newly convicted without proof."""
        before = self.epochs[epoch.number - 1].convicted if epoch.number else set()
        kept = {new for new, old in enumerate(epoch.options.parameters.begins.previous) if old in before}
        epoch.convicted = set(core.convictions)
        if epoch.options.checks_rules and not kept <= epoch.convicted <= kept | epoch.checker.accused:
            raise self._violation(
                f"the convicted replicas {sorted(epoch.convicted)} do not match the evidence "
                f"and the convictions carried over from the previous epoch, {sorted(kept)}"
            )

    # --- epochs

    def _plan_change(self, within_ns: int) -> None:
        if self.options.changes:
            self.scheduler.after(self.scheduler.random.randint(0, within_ns), self._propose_change, self.epochs[-1])

    @staticmethod
    def _is_approved(epoch: Epoch) -> bool:
        """Return whether a reconfiguration has been applied, so that the epoch ends at the next checkpoint."""
        return epoch.end is not None or any(host.up and host.executor.epoch_end for host in epoch.hosts if host.correct)

    def _propose_change(self, epoch: Epoch) -> None:
        """Propose a reconfiguration while faults and requests continue, and repeat it until the epoch ends."""
        if epoch.end is not None:
            return
        if not self._is_approved(epoch) and not any(host.has_wrong_code for host in self._faults.machines):
            self._faults.changing_until = epoch.number + 1
            self.clients[0].propose(CommandKind.MEMBERS, symbolic_change(self.members.begun))
        self.scheduler.after(epoch.options.scaled_ns(4 * SECOND), self._propose_change, epoch)

    def leave(self, epoch: Epoch, host: Host, succession: Succession, until: int) -> None:
        """Move the replica from its current epoch to epoch number `until`, unless it is removed along the way."""
        if epoch.end is None and host.core is not None:
            self._begin_next_epoch(epoch, host.core)
            self._faults.on_occasion(Occasion.EPOCH, host)
        if epoch.end is not None:
            epoch.checker.on_left_epoch(host, succession, epoch.end.seq)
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
            self.epochs[until].checker.amnesia.strike(later, is_aware=True)
        self.scheduler.after(0, partial(later.arrive, is_first=succession.is_first))

    def _check_last_state(self, epoch: Epoch, core: Replica) -> None:
        if epoch.end is not None and (core.last_executed, core.state_root) != (epoch.end.seq, epoch.end.root):
            raise self._violation(
                f"the epoch ended at seq {epoch.end.seq}, but a replica left it "
                f"with a different state at seq {core.last_executed}"
            )

    def _begin_next_epoch(self, epoch: Epoch, core: Replica) -> None:
        """Create the next epoch when the first replica reaches the end of this one.

        The other replicas stay in their epoch until they reach its end or learn about it.
        """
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
        if epoch.options.changes == 1:  # the last change also removes the hostile member, whose clients keep trying
            self.members.present.discard(HOSTILE)
        options = following(epoch.options, begins, chance)
        later = self._add_epoch(
            options,
            epoch.registry.for_epoch(options.parameters),
            [epoch.next_address if old is None else epoch.hosts[old].address for old in previous],
        )
        later.checker.begin_epoch(epoch.checker, begins)
        self._connect_faults_to_checker()
        later.readers.history = epoch.readers.history
        later.checker.coverage.note("epoch began")
        for host, old in zip(later.hosts, previous, strict=True):
            if old is None:
                self._join(host, epoch)
            else:
                epoch.hosts[old].successor = host
        self._plan_change(self.options.fault_phase_ns // 3)

    def _join(self, newcomer: Host, before: Epoch) -> None:
        """Have a new replica dial the members until one of them sends it the proof of its epoch."""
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
            client.enter_epoch(epoch.options, epoch.registry)
            if epoch.options.beat_ns and not self._faults.is_healed:
                client.request_once_more()

    def watch(self, after_ns: int) -> None:
        """Run the fault phase, heal the network, and run for another `after_ns` without requiring progress."""
        with self._scaled_down():
            self._begin()
            self.scheduler.run_until(self.scheduler.now_ns + self.options.fault_phase_ns)
            self._faults.heal()
            self.scheduler.run_until(self.scheduler.now_ns + after_ns)

    # --- progress

    @property
    def correct(self) -> list[Host]:
        """The replicas in the latest epoch that are required to make progress."""
        excused = {*self._first_options.crash_stop, *self._faults.outsiders}
        return [host for host in self.hosts if host.correct and host.address not in excused]

    @property
    def _cores(self) -> list[Replica]:
        return [host.core for host in self.correct if host.core is not None]

    def _lacking(self) -> str:  # noqa: PLR0911 (one requirement after the other)
        """Describe the first progress requirement that is not met yet, or return "" if all are met."""
        options = self.options
        hosts = self.correct
        cores = self._cores
        if not all(client.done for client in self.clients):
            return "a client is still waiting for a result"
        if options.changes:
            return "the epoch has not ended"
        if len(cores) < len(hosts):
            return "a replica has not reached the latest epoch"
        if any(core.recovery_state or core.repairing for core in cores):
            return "a replica has not finished recovering"
        executed = [core.last_executed for core in cores]
        if self._target is None:  # attackers never stop, so fix a target
            self._target = max(*executed, self.checker.early.highest_seq), max(core.stable.seq for core in cores)
        is_attacked = options.byzantine_clients or options.tenants or options.sabotage or options.liars
        if min(executed) < self._target[0] or (len(set(executed)) > 1 and not is_attacked):
            return "a replica has not caught up"
        if not all(self.checker.has_freed_disk(host, self._target[1]) for host in hosts):
            return "a replica has not saved its state or has not truncated its WAL"
        if options.watched and self._watchers.lagging(hosts, self._history):
            return "a watch has not reported a write"
        if self._has_leases():
            return "a lease has not expired"
        return ""

    def _has_leases(self) -> bool:
        """Return whether a key has yet to expire under a correct primary.  A faulty one may withhold empty batches."""
        time = self.checker.time
        hosts = self.correct
        if not (time.has_leases and self.options.checks_rules):
            return False
        time.check_leases(max(hosts, key=lambda host: host.executor.last_executed), is_news=False)
        return time.has_leases and self._has_correct_primary

    @property
    def _has_correct_primary(self) -> bool:
        """Whether all correct replicas are active in one view, whose primary is one of them."""
        cores = self._cores
        is_led = all(core.active and core.view == cores[0].view for core in cores)
        return is_led and self.hosts[cores[0].primary] in self.correct

    def _why_stuck(self, lacking: str) -> str:
        replicas = [_position(host, host.core) for host in self._faults.machines if host.core is not None]
        clients = [f"client {c.index}: {c.accepted}/{c.wanted}, waiting {c.waiting}" for c in self.clients]
        within_s = self.options.liveness_timeout_ns / SECOND
        return "; ".join([f"no progress within {within_s:.0f} s of healing: {lacking}", *replicas, *clients])

    def _check_readers(self) -> None:
        """Check that no quorum in any epoch could answer a fast read from a state without an acknowledged write."""
        for epoch in self.epochs:
            stale = epoch.stale_readers(self._acknowledged)
            if len(stale) >= epoch.quorums.quorum and self.options.checks_rules:
                raise self._violation(
                    f"replicas {stale} could answer a fast read from a state "
                    f"that is missing acknowledged batch {self._acknowledged}"
                )

    @property
    def _history(self) -> list[RecordedCall]:
        return [operation for client in self.clients[: self.options.clients] for operation in client.history]

    def _check_errors(self) -> None:
        """Check what the SDK's errors said about their operations, now that no request is outstanding."""
        for client in self.clients:
            if claim := client.false_claim(self.checker.was_executed):
                raise self._violation(claim)
            for bucket in client.errors:
                self.checker.coverage.note(bucket)

    def _check_history(self) -> None:
        """Check that the correct clients' history is linearizable, both in the order of the replies and by search.

        Fast reads have no position in the order of the replies, so only the search covers them.
        """
        history = self._history
        for verdict in (check_by_witness(history), check(history + self.epochs[0].readers.history)):
            if not verdict:  # an inconclusive search also counts as a failure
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
            raise self._violation(f"the correct replicas have different states after batch {last_executed}")
        return Run(
            options=self.options,
            trace_hash=self._trace.digest,
            events=self._events,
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
            lies={replica: self._lies_of(replica) for replica, _ in self._first_options.byzantine},
            rejections=sum([checker.rejections for checker in checkers], Counter()),
            coverage=dict(coverage),
        )

    def _lies_of(self, address: Address) -> int:
        return sum(host.lies.total for epoch in self.epochs for host in epoch.hosts if host.address == address)

    # --- the clients' connections

    def connect_clients(self, host: Host) -> None:
        for client in self.clients:
            host.connect_client(client.key)

    def to_client(self, epoch: Epoch, host: Host, client: ClientKey, frame: Sealed) -> None:
        if isinstance(frame.message, WatchAnswer | WatchProgress):
            self._watchers.on_answer(host, frame.message)
        elif client in self._tenant_addresses:
            if host.correct:
                for reply in self._registry.open_replies(host.id, frame):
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
        """Send a request to one replica, and make sure that the client is connected to all of them."""
        frame = self._registry.seal(request)
        for host in epoch.hosts:
            host.connect_client(client)
        for host in epoch.instances[replica]:
            self.network.transmit(source, host.address, host.receive_from_client, client, frame, size=len(frame))

    # --- helpers

    def behaviour_of(self, text: str) -> Behaviour:
        """Parse a behaviour, and chain it after the run's sabotage if there is any."""
        sabotage = self.options.sabotage
        if sabotage is not None:
            return Together(Saboteur(sabotage, self._adversary, self.scheduler), parse(text))
        return OnSignal(parse(text)) if self.options.quiet_start_ns else parse(text)

    def _on_accepted(self, client: SimulatedClient, request: Request, accepted: AcceptedOutcome) -> None:
        what = f"client {request.client[:4].hex()} has the outcome of {request.session}/{request.number}"
        self._note(what, is_told=False)
        if self.recording is not None:
            self.recording.mark(
                FIRST_CLIENT + client.index, Milestone.ACCEPTED, "accepted a result of", seq=accepted.outcome.seq
            )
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

    def _note(self, what: str, *, is_told: bool = True) -> None:
        """Add a line to the trace.  Unless the messages already show it, a story tells it as a fault."""
        self._trace.note(self.scheduler.now_ns, what)
        if self.recording is not None and is_told:
            self.recording.mark(None, Milestone.FAULT, what)


def _position(host: Host, core: Replica) -> str:
    view = f"view {core.view}" if core.active else f"view {core.view} (changing)"
    progress = f"executed {core.last_executed} stable {core.stable.seq} {core.recovery_state}"
    return f"{host.id} in epoch {host.parameters.begins.epoch}: {view} {progress}".rstrip()


def simulate(options: SimOptions, show: Callable[[str], None] | None = None, recording: Recording | None = None) -> Run:
    """Run a simulation and return its results.  If `show` is given, it is called with one line for each event.

    Raises `Violation` if a property does not hold, and `BehaviourFailed` if a user's own behaviour fails.
    """
    with gc_disabled():
        return Simulation(options, show, recording).run()


@contextmanager
def gc_disabled() -> Iterator[None]:
    """Defer garbage collection until the end.  It took a seventh of the time, and a run keeps nearly all objects."""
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
    """Run a simulation with explicit options instead of drawing them from the seed."""
    return simulate(SimOptions(seed=seed, **settings))
