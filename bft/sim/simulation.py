"""Whole clusters of real cores in virtual time: a phase of faults, then healing and the demand for progress."""

from __future__ import annotations

import gc
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from bft.client.protocol.collector import AcceptedOutcome
from bft.codec import QueryAnswer
from bft.core.quorum import Quorums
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
from bft.rounds.in_transit import LARGE_BYTES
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
from bft.sim.faults import Faults
from bft.sim.linearizability.checks import check, check_by_witness
from bft.sim.machine.clock import SimulatedClock
from bft.sim.machine.dialling import Dialling
from bft.sim.machine.disk import Saved, SimulatedDisk
from bft.sim.machine.hosts import Carrier, Host
from bft.sim.machine.network import Address, SimulatedNetwork
from bft.sim.machine.observed_state import UPGRADED
from bft.sim.machine.transport import SimulatedTransport
from bft.sim.members import HOSTILE, Members
from bft.sim.options import SimOptions
from bft.sim.queries import Readers
from bft.sim.reconfiguration import draw_previous, following, inherited
from bft.sim.scheduler import MS, SECOND, Scheduler
from bft.sim.signatures.keyed import KeyedRegistry
from bft.sim.signatures.symbolic import Registry, Sealed, symbolic_change
from bft.sim.trace import Trace
from bft.sim.violation import Violation
from bft.state.blocks import StateDamage

_JOURNAL_TIMEOUT_NS = 200 * SECOND  # two passes of the scrub, and the longest pause of the fetch
_SETTLED_EVERY_NS = 100 * MS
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


class Simulation(Carrier):
    """One world.  `run` once."""

    def __init__(
        self, options: SimOptions, show: Callable[[str], None] | None = None, *, before: Simulation | None = None
    ) -> None:
        """`before`: the simulation of the previous epoch, whose clients go on here."""
        self.options = options
        self._before = before
        if before is None:
            self._scheduler = Scheduler(options.seed)
            self._registry = (
                KeyedRegistry(options.parameters)
                if options.keyed
                else Registry(options.n, counts_bytes=bool(options.link_mbit_per_s))
            )
            self._trace = Trace(show)
            self.members = Members(
                clients=options.clients, threshold=options.threshold, store_bytes_max=options.store_bytes_max
            )
        else:
            self.members = before.members
            self._scheduler, self._registry, self._trace = before.shared_parts
            self._registry.n = options.n
        self._network = SimulatedNetwork(self._scheduler, options)
        checker_class = Checker if options.within_f else AccountabilityChecker
        self.checker = checker_class(options, self._registry, self._scheduler, self._trace, self.members)
        self.conspiracy = Conspiracy()
        instances = (*range(options.n), *options.twins)
        clients = options.clients + len(options.byzantine_clients)
        keys = [self._registry.client_key(index) for index in range(clients + len(options.tenants))]
        self._tenant_addresses = {key: len(instances) + keys.index(key) for key in keys[clients:]}
        self._adversary = Adversary(
            options,
            self._scheduler,
            self._registry,
            members=self.members,
            keys=keys[clients:],
            primary=lambda: max(host.core.view for host in self.correct if host.core is not None) % options.n,
            transmit=lambda key, replica, request: self._to_host(self._tenant_addresses[key], key, replica, request),
        )
        self.hosts = [
            Host(
                replica,
                address=address,
                options=options,
                scheduler=self._scheduler,
                registry=self._registry,
                carrier=self,
                observer=self.checker,
                clock=self._new_clock,
                behaviour=self._behaviour(replica),
                conspiracy=self.conspiracy,
                members=self.members,
            )
            for address, replica in enumerate(instances)
        ]
        self._instances = [[host for host in self.hosts if host.id == replica] for replica in range(options.n)]
        self._dialling = Dialling(options, self._scheduler, self._network, self.hosts)
        self._target_seq = 0
        self._is_over = False
        self.convicted: set[ReplicaId] = set()  # at the end of the epoch
        self._client_address = len(instances)  # of the first
        self.clients: list[SimulatedClient] = [
            SimulatedClient(
                index,
                options=options,
                scheduler=self._scheduler,
                registry=self._registry,
                members=self.members,
                transmit=self._from_client,
                on_accepted=self._on_accepted,
                on_proposed=self._on_proposed,
            )
            for index in range(options.clients)
        ]
        self.heard: deque[Authenticated[Request]] = deque(maxlen=100)  # correct clients' requests, overheard
        self.clients += [
            ByzantineClient(
                options.clients + index,
                behaviour=parse_client(text),
                heard=self.heard,
                conspiracy=self.conspiracy,
                options=options,
                scheduler=self._scheduler,
                registry=self._registry,
                members=self.members,
                transmit=self._from_client,
            )
            for index, text in enumerate(options.byzantine_clients)
        ]
        self.readers = Readers(options, self._scheduler, self._registry, self.hosts)
        if before is not None:
            self.readers.history = before.readers.history
            self.clients, self.heard = before.clients, before.heard
            for client in self.clients:
                client.enter_epoch(options, self._from_client, self._on_accepted)
        self._done_ns = 0
        self._restarted = 0
        self._faults = Faults(options, self._scheduler, self._network, self.hosts, self.checker.amnesia, self._note)
        self.checker.active_faults = self._faults.active_faults

    @property
    def shared_parts(self) -> tuple[Scheduler, Registry, Trace]:
        """The parts that all epochs of a simulation share."""
        return self._scheduler, self._registry, self._trace

    def run(self) -> Run:
        """Raises `Violation`."""
        try:
            return self._run()
        except Violation as violation:
            raise self._labelled(violation) from violation.__cause__
        except (Exception, StateDamage) as error:  # an exception out of a core is a finding like any other
            raise self._labelled(self._violation(f"{type(error).__name__}: {error}")) from error

    def _violation(self, what: str) -> Violation:
        return Violation(what, event=self.checker.events, now_ns=self._scheduler.now_ns)

    def _labelled(self, violation: Violation) -> Violation:
        violation.options = self.options.describe()
        violation.replay = self.options.replay
        return violation

    def _begin(self) -> None:
        scheduler, chance = self._scheduler, self._scheduler.random
        for host in self.hosts:
            scheduler.after(chance.randrange(100 * MS), host.start if self._before is None else host.restart)
        for client in self.clients if self._before is None else ():
            scheduler.at(chance.randrange(200 * MS), client.start)
        self._faults.schedule()
        self._adversary.start()
        if self.options.old_code:
            scheduler.at(chance.randrange(self.options.fault_phase_ns), self._upgrade_if_known)
        for _ in range(self.options.new_settings):
            scheduler.after(chance.randrange(self.options.fault_phase_ns), self._change_settings)

    def _change_settings(self) -> None:
        """Every proposal has the same keys, so the record of the state is the latest command."""
        chance = self._scheduler.random
        values = {key: chance.randint(bounds.floor, 2 * bounds.floor) for key, bounds in TIMEOUTS.items()}
        self.clients[0].propose(CommandKind.SETTINGS, encode_settings(values | {"leases_per_tenant": 50_000}))

    def _run(self) -> Run:
        scheduler = self._scheduler
        self._begin()
        if self.options.changes:
            return self._change_replica()
        scheduler.run_until(scheduler.now_ns + self.options.fault_phase_ns)
        self._faults.heal()
        self._settle()
        if self.options.old_code:
            self._upgrade()
        if self.members.are_several and self.options.byzantine_clients:
            self._change_policy()
        self._check_convictions()
        self._check_history()
        run = self._report()
        self._check_journal()
        return run

    def _check_journal(self) -> None:
        """All correct replicas come to have the whole journal, with every acknowledged result."""
        journal, files = self.checker.journal, [host.disk.journal for host in self.correct]
        journal.may_have_gaps |= any(each.has_lost for each in files) or bool(self.options.crash_stop)
        interval, size = self.options.parameters.checkpoint_interval, self._certified_size
        if self.options.parameters.journal_interval_ns < _JOURNAL_TIMEOUT_NS // 4 and self._is_calm:
            size = -(-journal.acknowledged_until // interval) * interval
        self._await(lambda: f"an idle cluster reaches no checkpoint at {size}" * (self._certified_size < size))
        self._await(lambda: journal.lacking(files, size))
        journal.check_results()

    def _await(self, trouble: Callable[[], str]) -> None:
        """Each trouble has a deadline of its own, because a longer journal takes longer to fetch."""
        deadlines_ns: dict[str, int] = {}
        while self.options.within_f and (found := trouble()):
            if self._scheduler.now_ns >= deadlines_ns.setdefault(found, self._scheduler.now_ns + _JOURNAL_TIMEOUT_NS):
                raise self._violation(found)
            self._scheduler.run_until(self._scheduler.now_ns + _SETTLED_EVERY_NS)

    @property
    def _certified_size(self) -> int:
        return min(host.rounds.journal.kept.certified.size for host in self.correct)

    @property
    def _is_calm(self) -> bool:
        """Whether an idle cluster has to reach a checkpoint: a faulty primary need not order the empty batches."""
        return all(host.correct for host in self.hosts) and not (self.options.byzantine_clients or self.options.tenants)

    def _settle(self) -> None:
        scheduler, self._target_seq = self._scheduler, 0
        deadline_ns = scheduler.now_ns + self.options.liveness_timeout_ns
        while not self._settled():
            if scheduler.now_ns >= deadline_ns:
                raise self._violation(self._why_stuck())
            scheduler.run_until(scheduler.now_ns + _SETTLED_EVERY_NS)

    def _upgrade_if_known(self) -> None:
        """Upgrade once a quorum reports the next version, as `bft cluster upgrade` does.  Liars always report it."""
        knowing = sum(not host.old_code for host in self.hosts[: self.options.n])
        if knowing >= Quorums.of(self.options.n).quorum:
            self.clients[0].propose(CommandKind.UPGRADE, str(UPGRADED).encode())
        else:
            self._scheduler.after(_SETTLED_EVERY_NS, self._upgrade_if_known)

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

    def _check_convictions(self) -> None:
        """A conviction follows its replica to a new number, and no other replica is convicted without evidence."""
        before = set() if self._before is None else self._before.convicted
        kept = {new for new, old in enumerate(self.options.parameters.begins.previous) if old in before}
        cores = [host.core for host in self.correct if host.core is not None]
        self.convicted = set(max(cores, key=lambda core: core.last_executed).convictions)
        if not kept <= self.convicted <= kept | self.checker.accused:
            raise self._violation(f"replicas {sorted(self.convicted)} are convicted; {sorted(kept)} were before")

    def _change_replica(self) -> Run:
        """Change a replica in the midst of faults and requests.  Go on in the next epoch, and report the end."""
        scheduler, chance = self._scheduler, self._scheduler.random
        previous = draw_previous(self.options, chance)
        healed_ns = scheduler.now_ns + self.options.fault_phase_ns
        deadline_ns = healed_ns + self.options.liveness_timeout_ns
        scheduler.run_until(scheduler.now_ns + chance.randrange(self.options.fault_phase_ns // 2))
        while not all(host.up and host.rounds.epoch_end.is_reached for host in self.correct):
            if scheduler.now_ns >= deadline_ns:
                raise Violation(f"the epoch does not end; {self._why_stuck()}", event=self.checker.events, now_ns=0)
            self.clients[0].propose(CommandKind.MEMBERS, symbolic_change(self.members.begun))
            scheduler.run_until(scheduler.now_ns + 2 * _SETTLED_EVERY_NS)
            if scheduler.now_ns >= healed_ns and not self._faults.is_healed:
                self._faults.heal()
        last_seq, root = self._last_state()
        self._check_convictions()
        view = chance.choice([new for new, old in enumerate(previous) if old is not None])
        begins = Beginning(last_seq, root, view, previous, self.options.parameters.begins.epoch + 1)
        states = inherited(self.hosts, begins, chance)
        self._is_over = True
        for host in self.hosts:
            host.stop()
        self.members.begun = last_seq
        if self.options.changes == 1:  # the last change also removes the hostile member, whose clients go on trying
            self.members.present.discard(HOSTILE)
        return Simulation(following(self.options, begins, chance), before=self).advance_epoch(states)

    def _last_state(self) -> tuple[Seq, Digest]:
        """Where the epoch ended: the same place and state at every correct replica."""
        found = {(core.last_executed, core.state_root) for host in self.correct if (core := host.core) is not None}
        if len(found) != 1:
            raise self._violation(f"the epoch ended at {sorted(seq for seq, _ in found)}, or in different states")
        return found.pop()

    def advance_epoch(self, states: Sequence[Saved | None]) -> Run:
        """Run an epoch that follows another epoch, whose replicas left `states`."""
        begins = self.options.parameters.begins
        if self._before is not None:
            self.checker.begin_epoch(self._before.checker, begins)
        earlier = [] if self._before is None else self._before.hosts
        journals = [
            earlier[old].disk.journal if saved and old is not None else None
            for old, saved in zip(begins.previous, states, strict=True)
        ]
        for host in earlier:
            self.checker.journal.may_have_gaps |= host.correct and host.disk.journal not in journals
        for host, saved, journal in zip(self.hosts, states, journals, strict=True):
            host.begin_epoch(SimulatedDisk(saved, journal))
        return self._run()

    def watch(self, after_ns: int) -> None:
        """Run the fault phase and `after_ns` more in a network that delivers; demand nothing."""
        self._begin()
        self._scheduler.run_until(self.options.fault_phase_ns)
        self._faults.heal()
        self._scheduler.run_until(self._scheduler.now_ns + after_ns)

    # --- progress

    @property
    def correct(self) -> list[Host]:
        """The replicas of which progress is demanded."""
        return [host for host in self.hosts if host.correct and host.id not in self.options.crash_stop]

    def _settled(self) -> bool:
        if not all(client.done for client in self.clients):
            return False
        if any(host.core.recovery_state or host.core.repairing for host in self.correct if host.core is not None):
            return False
        executed = [host.core.last_executed for host in self.correct if host.core is not None]
        if min(executed) < self.checker.early.highest_seq:
            return False
        if not (self.options.byzantine_clients or self.options.tenants or self.options.sabotage):
            return len(set(executed)) == 1
        self._target_seq = self._target_seq or max(executed)  # attackers never stop, so fix a target
        return min(executed) >= self._target_seq

    def _why_stuck(self) -> str:
        replicas = [
            f"{host.id}: view {core.view}{'' if core.active else ' (changing)'} executed {core.last_executed} "
            f"stable {core.stable.seq} {core.sizes} {core.recovery_state}"
            for host in self.hosts
            if (core := host.core) is not None
        ]
        clients = [f"client {c.index}: {c.accepted}/{self.options.requests}, waiting {c.waiting}" for c in self.clients]
        return f"no progress within {self.options.liveness_timeout_ns / SECOND:.0f} s of healing; " + "; ".join(
            replicas + clients
        )

    def _check_history(self) -> None:
        """The correct clients' history is linearizable: in the order that the replies claim, and by search.

        Reads without ordering have no place in the order of the replies, so only the search covers those reads.
        """
        history = [operation for client in self.clients[: self.options.clients] for operation in client.history]
        for verdict in (check_by_witness(history), check(history + self.readers.history)):
            if not verdict:  # no verdict is not enough
                raise self._violation(str(verdict))

    def _report(self) -> Run:
        cores = [host.core for host in self.correct if host.core is not None]
        last_executed = max(core.last_executed for core in cores)
        roots = {core.state_root for core in cores if core.last_executed == last_executed}
        if len(roots) != 1:
            raise self._violation(f"after {last_executed} the correct replicas' states differ")
        return Run(
            options=self.options,
            trace_hash=self._trace.digest,
            events=self.checker.events,
            messages=self._network.sent,
            virtual_ns=self._scheduler.now_ns,
            done_ns=self._done_ns,
            last_executed=last_executed,
            state_root=roots.pop().hex(),
            accepted=sum(client.accepted for client in self.clients[: self.options.clients]),
            reads=len(self.readers.history),
            latencies_ns=tuple(
                latency for client in self.clients[: self.options.clients] for latency in client.latencies_ns
            ),
            view_changes=self.checker.view_changes,
            transfers=self.checker.transfers,
            view=max(core.view for core in cores),
            convicted=tuple(cores[0].convictions),
            accused=tuple(sorted({evidence.accused for core in cores for evidence in core.evidence})),
            rejections=self.checker.rejections,
            coverage=self.checker.coverage.buckets | dict.fromkeys(self.options.behaviours, 1),
        )

    # --- the carrier

    def on_started(self, host: Host) -> None:
        self._dialling.on_started(host)
        for client in self.clients:
            host.connect_client(client.key)

    def on_crashed(self, host: Host) -> None:
        self._dialling.on_crashed(host)

    def to_replica(self, host: Host, transport: SimulatedTransport, frame: Sealed) -> None:
        """A position on a connection is the time at which the link has sent everything before."""
        targets, size, now_ns = self._instances[transport.dialled or 0], len(frame), self._scheduler.now_ns
        if size >= LARGE_BYTES:
            sent_ns = self._network.sent_ns(host.address, targets[0].address, size)
            if not transport.in_transit.takes(frame, sent_ns, now_ns):
                return
            self._scheduler.at(sent_ns, transport.in_transit.arrived, sent_ns, sent_ns)
        for target in targets:
            self._network.transmit(host.address, target.address, target.receive, host, frame, size=size)

    def to_client(self, host: Host, client: ClientKey, frame: Sealed) -> None:
        if isinstance(frame.message, QueryAnswer):
            self.readers.on_sent(host.id, frame.message)
        elif client in self._tenant_addresses:
            for reply in self._registry.open_replies(host.id, frame) if host.correct else ():
                self._adversary.receive(client, reply)
        elif known := next((known for known in self.clients if client in known.keys), None):
            address = self._client_address + known.index
            self._network.transmit(host.address, address, self._deliver, known, host.id, client, frame)

    def _deliver(self, client: SimulatedClient, sender: ReplicaId, key: ClientKey, frame: Sealed) -> None:
        if not self._is_over:  # the connections ended with the epoch
            client.receive(sender, key, frame)

    def _from_client(self, index: int, replica: ReplicaId, request: Authenticated[Request]) -> None:
        sender = self.clients[index]
        client = request.message.client if request.message.client in sender.keys else sender.key
        if index >= self.options.clients:
            self.checker.governance.on_attack(request)
        else:
            self.heard.append(request)
            if self.checker.delays is not None:
                self.checker.delays.on_sent(request.message)
        self._to_host(self._client_address + index, client, replica, request)

    def _to_host(self, source: Address, client: ClientKey, replica: ReplicaId, request: Authenticated[Request]) -> None:
        """A client keeps a connection to every replica."""
        frame = self._registry.seal(request)
        for host in self.hosts:
            host.connect_client(client)
        for host in self._instances[replica]:
            self._network.transmit(source, host.address, host.receive_from_client, client, frame, size=len(frame))

    # --- helpers

    def _behaviour(self, replica: ReplicaId) -> Behaviour | None:
        """The replica's behaviour; None for a correct replica.  Each twin gets a behaviour that changes nothing."""
        texts = dict(self.options.byzantine)
        if replica in texts and self.options.sabotage is not None:
            return Together(Saboteur(self.options.sabotage, self._adversary, self._scheduler), parse(texts[replica]))
        if replica in texts:
            return parse(texts[replica])
        return Behaviour() if replica in self.options.twins else None

    def _on_accepted(self, request: Request, accepted: AcceptedOutcome) -> None:
        self._note(f"client {request.client[:4].hex()} has the outcome of {request.session}/{request.number}")
        self.checker.on_accepted(request, accepted)
        self._done_ns = self._scheduler.now_ns
        options = self.options
        if options.queries:
            self.readers.after_result(request.client)
        done = sum(client.accepted for client in self.clients) + 1
        if done * (options.restarts + 1) > (self._restarted + 1) * options.clients * options.requests:
            self._restarted += 1
            self._scheduler.after(0, self._faults.restart, self._restarted % options.n)

    def _note(self, what: str) -> None:
        self._trace.note(self._scheduler.now_ns, what)

    def _new_clock(self) -> SimulatedClock:
        chance, options = self._scheduler.random, self.options
        bound, drift = options.clock_offset_ns, options.clock_drift_ppm
        return SimulatedClock(
            chance,
            wall_offset_ns=chance.randint(-bound, bound),
            drift_ppm=chance.randint(-drift, drift),
        )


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
