"""Inject the faults of a run, as drawn from its seed, until `Faults.heal` ends them."""

import random
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from itertools import product
from typing import ClassVar

from bft.common.codec import MessageType
from bft.consensus.scheduling.disk_guard import RESERVE_BYTES, DiskUse
from bft.sim.clients.correct import SimulatedClient
from bft.sim.coverage import ActiveFaults, Occasion
from bft.sim.epoch import Epoch
from bft.sim.liar import MOVES
from bft.sim.machine.disk import DiskCopy
from bft.sim.machine.hosts import AMPLE_DISK, Host
from bft.sim.machine.network import Address, Hold, SimulatedNetwork
from bft.sim.operator import Operator
from bft.sim.options import SimOptions
from bft.sim.scheduler import MS, SECOND, Scheduler
from bft.sim.twins import Groups
from bft.sim.typed_service import SUCCESSOR

_TRANSFER_POLL_NS = 10 * MS
_AT_THE_START = 0.15  # the fraction of a dense run's faults that strike before the first batch
_AT_AN_OCCASION = 0.35
_RARE = (Occasion.CATCH_UP, Occasion.RESTART)  # in most runs these provoke a volley from the liar
_UNTIL_AN_OCCASION = 0.25  # the fraction of faults that last until an occasion
_WITH_THE_MACHINE = 0.5  # the fraction of crashes after which the port does not even refuse connections
_NEW_VIEWS = (MessageType.NEW_VIEW, MessageType.SHORT_NEW_VIEW)
_KINDS = (  # for each part of the protocol, the groups of messages that are held back together
    ((MessageType.REQUEST,), (MessageType.PROPOSAL,), (MessageType.PROPOSAL, MessageType.PREPARE)),
    ((MessageType.PREPARE,), (MessageType.PREPARE, MessageType.COMMIT)),
    ((MessageType.COMMIT,), (MessageType.COMMIT, MessageType.BATCHES)),
    ((MessageType.CHECKPOINT,), (MessageType.CHECKPOINT, MessageType.STABLE_CHECKPOINT)),
    ((MessageType.VIEW_CHANGE,), (MessageType.VIEW_CHANGE_ACK,), _NEW_VIEWS, (MessageType.VIEW_CHANGE, *_NEW_VIEWS)),
    (_NEW_VIEWS, (MessageType.VIEW_CHANGE, *_NEW_VIEWS, MessageType.EVIDENCE)),
    (
        (MessageType.BATCHES, MessageType.BODIES, MessageType.STATE_CHUNK),
        (MessageType.FETCH_BATCHES, MessageType.FETCH_BODIES, MessageType.FETCH_STATE),
        (MessageType.STATUS, MessageType.COMPLAINT),
        (MessageType.QUERY_STABLE, MessageType.REPLY_STABLE),
    ),
)
_SHORT_DISKS = (DiskUse(0, 1 << 30, 0, 0), DiskUse(0, 0, 0, 0), DiskUse(-RESERVE_BYTES, 0, 0, 0))  # tight, low, none
_ALL_KINDS = frozenset([kind for groups in _KINDS for group in groups for kind in group])

type Note = Callable[..., None]


class Faults:
    """Schedules the faults of the fault phase.  A fault affects a machine regardless of its current epoch."""

    def __init__(
        self,
        options: SimOptions,
        scheduler: Scheduler,
        network: SimulatedNetwork,
        epochs: Sequence[Epoch],
        *,
        clients: Sequence[SimulatedClient],
        operator: Operator,
        note: Note,
    ) -> None:
        """Create the fault injector.  The caller appends to `epochs` as the run progresses."""
        self._options = options
        self._scheduler = scheduler
        self._random = random.Random(f"faults {options.seed}")  # belongs to the current fault; see `_strike`
        self._kind = ""
        self._network = network
        self._epochs = epochs
        self._clients = clients
        self._operator = operator
        self._note = note
        self.is_healed = False
        self.outsiders: set[Address] = set()  # machines whose faults persist after `heal`
        self.changing_until = 0  # the epoch that the latest proposed reconfiguration leads to
        self.active_faults = ActiveFaults()
        swarm = random.Random(f"moves {options.seed}")
        self._moves = swarm.sample(MOVES, swarm.choice((3, 5, 8, len(MOVES))))  # the liar's moves
        self._kinds = [swarm.choice(groups) for groups in swarm.sample(_KINDS, swarm.choice((2, 2, 3, 5)))]
        self._scapegoat = swarm.choice([host.address for host in epochs[0].hosts if host.correct] or [0])
        self._occasions = [each for each in Occasion if each is not Occasion.EPOCH or options.changes]
        self._provoking = [each for each in Occasion if swarm.random() < (0.8 if each in _RARE else 0.1)]
        self._interruptions_left = options.interruptions
        self._interruption_random = random.Random(f"interruptions {options.seed}")
        self._outliving: dict[Address, Hold] = {}  # frames from before a machine lost its disk, until it signs again
        self._weakest = epochs[0].hosts[self._scapegoat]
        self._volleys_left = options.volleys
        self._volley_random = random.Random(f"volleys {options.seed}")
        self._waiting: defaultdict[Occasion, list[Callable[[], None]]] = defaultdict(list)

    @property
    def machines(self) -> list[Host]:
        """The current host of each machine that is a replica or is about to become one."""
        hosts = {host.address: host for epoch in reversed(self._epochs) for host in epoch.hosts}  # the first of each
        return [host.current for _, host in sorted(hosts.items()) if not host.current.has_left]

    @property
    def _replicas(self) -> list[Host]:
        """The machines, excluding the second instance of each twin."""
        twins = self._epochs[0].hosts[self._options.n :]
        return [host for host in self.machines if host not in twins]

    def _epoch_of(self, host: Host) -> Epoch:
        return self._epochs[host.parameters.begins.epoch]

    def faulty(self) -> set[Address]:
        """Return the machines that count against f: liars, outsiders, permanently stopped replicas and amnesiacs.

        An amnesiac that has left its epoch is included until it has the next epoch's initial state, which it may have
        lost.
        """
        found = {*self._options.crash_stop, *self.outsiders}
        for epoch in self._epochs:
            found.update(host.address for host in epoch.hosts if not host.correct)
            for replica in epoch.checker.amnesia.victims(epoch.hosts):
                current = epoch.hosts[replica].current
                if current.parameters is epoch.hosts[replica].parameters or not current.has_initial_state:
                    found.add(current.address)
        return found

    def _may_fail(self, host: Host) -> bool:
        """Return whether `host` can fail without exceeding f faulty machines in its epoch or any later one."""
        faulty = self.faulty() | {host.address}
        first = min(machine.parameters.begins.epoch for machine in self.machines)
        return all(
            sum(each.address in faulty for each in epoch.hosts[: epoch.options.n]) <= epoch.quorums.f
            for epoch in self._epochs[first:]
        )

    def keep_back_latecomers(self) -> None:
        """Delay the start of the latecomers.  Call this before the replicas start."""
        for replica in self._options.latecomers:
            chance = random.Random(f"latecomer {replica} of {self._options.seed}")
            self._strike("late", chance, partial(self._be_late, self._epochs[0].hosts[replica]))

    def schedule(self) -> None:
        """Begin the fault phase."""
        options = self._options
        self._network.begin_faults()
        self._epochs[-1].liar.is_active = True
        for kind, (option, inject) in self.counted.items():
            strike = partial(inject, self)
            for index in range(getattr(options, option)):
                name = f"{kind} {index}"
                if name not in options.omitted:
                    chance = random.Random(f"{name} of {options.seed}")
                    is_standing = kind == "blind-spot" and chance.random() < 0.7
                    if is_standing:
                        self._strike(kind, chance, strike)
                    else:
                        self._plan(chance, partial(self._strike, kind, chance, strike))
        if options.standing_lie:
            self._repeat_lie()
        hosts = self._epochs[0].hosts
        begins_ns = 0
        for length_ns, groups in options.rounds:
            self._scheduler.at(
                begins_ns, self._strike, "twins", self._random, partial(self._begin_twins_partition, groups, length_ns)
            )
            begins_ns += length_ns
        for replica, begin_ns, end_ns in options.cut_off:
            cut = [link for other in range(len(hosts)) for link in ((replica, other), (other, replica))]
            self._scheduler.at(begin_ns, self._network.cut, cut)
            self._scheduler.at(end_ns, self._network.restore_links, cut)
        for replica in options.old_code:
            self._scheduler.at(self._some_time(), self._install, hosts[replica])
        for replica in options.unapproved:
            self._scheduler.after(self._some_time(), self._install_unapproved, hosts[replica])
        for replica in options.crash_stop:
            at_ns = self._some_time() // 3 if options.beat_ns else self._some_time()
            self._scheduler.after(at_ns, self._stop_for_good, hosts[replica])

    def _plan(self, chance: random.Random, strike: Callable[[], None]) -> None:
        """Schedule `strike` at a random time.  A dense run may instead use the very start, or an `Occasion`."""
        at_ns = chance.randrange(self._options.fault_phase_ns)
        luck = chance.random() if self._options.beat_ns else 1
        if luck < _AT_THE_START:
            self._scheduler.after(2 * self._options.beat_ns, strike)
        elif luck < _AT_THE_START + _AT_AN_OCCASION:
            occasion = chance.choice(self._occasions)
            self._scheduler.after(0 if occasion is Occasion.EPOCH else at_ns // 2, self._await, occasion, strike)
        else:
            self._scheduler.after(at_ns, strike)

    def _await(self, occasion: Occasion, call: Callable[[], None]) -> None:
        self._waiting[occasion].append(call)

    def on_occasion(self, occasion: Occasion, host: Host) -> None:
        """Start or end, within the next few beats, the faults that are waiting for `occasion`."""
        if occasion in self._provoking and host.address == self._scapegoat:
            self._volley(host.address)
        if occasion in _RARE:
            self._weakest = host
        if occasion is Occasion.RESTART:
            self._plan_interruption(host)
        elif occasion is Occasion.REJOINED and host.address in self._outliving:
            self._note(f"the delayed messages of {host.id} arrive")
            self._network.deliver(self._outliving.pop(host.address).frames)
        for call in self._waiting.pop(occasion, ()):
            if not self.is_healed:
                self._scheduler.after(self._scheduler.random.randrange(3 * self._options.beat_ns), call)

    def heal(self) -> None:
        """End all faults except those of the outsiders, so the other replicas run correct code and can communicate.

        This corresponds to the liveness mode of TigerBeetle's simulator.  An outsider that is down stays down, and one
        that receives only some messages continues to miss the rest.  If there are no outsiders, all faults end.
        """
        self._choose_outsiders()
        self.is_healed = True
        self._volley(self._scapegoat)
        self._network.heal(self.outsiders)
        self.active_faults.clear()
        self._note(f"heal, except {sorted(self.outsiders)}" if self.outsiders else "heal")
        for host in self.machines:
            self._install(host)
            self._correct_code(host)
            self._mend_clock(host)
            if self._options.liars_stop and not host.correct:
                host.stop()
            if host.address not in self.outsiders:
                host.disk_use = AMPLE_DISK
                host.slowness_ns = 0
                host.resume()
                host.restart()
        if self._options.lies or self._options.volleys:
            self._lie_for_ever(random.Random(f"later lies {self._options.seed}"))

    def _choose_outsiders(self) -> None:
        """Choose the outsiders, preferring replicas that already count against f, then replicas that are down."""
        chance = random.Random(f"outsiders {self._options.seed}")
        faulty = self.faulty()
        candidates = self._replicas
        chance.shuffle(candidates)
        candidates.sort(key=lambda host: (host.address not in faulty, host.up))
        for host in candidates:
            if len(self.outsiders) < self._options.outsiders and self._may_fail(host):
                self.outsiders.add(host.address)

    def _some_time(self) -> int:
        return self._random.randrange(self._options.fault_phase_ns)

    def _strike(self, kind: str, chance: random.Random, strike: Callable[[], None]) -> None:
        """Inject a fault using its own random generator, so that omitting one fault does not change any other."""
        self._random = chance
        self._kind = kind
        strike()

    def _some_span(self, least_ns: int, most_ns: int) -> int:
        """Draw a fault's length.  In a dense run, a few beats, a few timeouts and the whole run are equally likely."""
        options = self._options
        chance = self._random
        if not options.beat_ns:
            return chance.randrange(least_ns, most_ns)
        timeout_ns = options.request_timeout_ns
        return chance.randrange(
            chance.choice((4 * options.beat_ns, timeout_ns, 3 * timeout_ns, options.fault_phase_ns))
        )

    def _while_faulty(self, delay_ns: int, call: Callable[..., None], *args: object) -> None:
        chance = self._random
        kind = self._kind
        self.active_faults.begin(kind)

        def unless_healed() -> None:
            if not self.is_healed:
                self.active_faults.end(kind)
                self._random = chance
                self._kind = kind
                call(*args)

        if self._options.beat_ns and chance.random() < _UNTIL_AN_OCCASION:
            self._await(chance.choice(self._occasions), unless_healed)
        else:
            self._scheduler.after(delay_ns, unless_healed)

    def _victim(self) -> Host:
        """Choose a replica at random, or the primary of the highest current view.

        A dense run often chooses the replica that has last restarted or caught up instead, so that faults pile up.
        """
        replicas = self._replicas
        if self._options.beat_ns and self._weakest in replicas and self._random.random() < 0.35:
            return self._weakest
        if self._random.random() < 0.5:
            return self._random.choice(replicas)
        views = [(host.parameters.begins.epoch, host.core.view) for host in self.machines if host.core is not None]
        if not views:
            return replicas[0]
        number, view = max(views)
        address = self._epochs[number].hosts[view % self._epochs[number].options.n].address
        return next((host for host in replicas if host.address == address), replicas[0])

    def _partition(self) -> None:
        if self.is_healed:
            return
        addresses = [host.address for host in self._replicas]
        one = {self._victim().address}
        one.update(self._random.sample(addresses, self._random.randrange(len(addresses) // 2 + 1)))
        links: list[tuple[Address, Address]] = []
        for a in one:
            for b in set(addresses) - one:
                links += [(a, b), (b, a)]
        self._cut(sorted(links), f"partition {sorted(one)} from the rest")

    def _cut_one_way(self) -> None:
        if self.is_healed or len(self._replicas) == 1:
            return
        victim = self._victim().address
        others = [host.address for host in self._replicas if host.address != victim]
        reached = sorted(self._random.sample(others, self._random.randint(1, len(others))))
        if self._random.random() < 0.5:
            self._cut([(victim, other) for other in reached], f"nothing from {victim} reaches {reached}")
        else:
            self._cut([(other, victim) for other in reached], f"nothing of {reached} reaches {victim}")

    def _hold(self) -> None:
        """Hold back or drop some kinds of messages on their way to some replicas, or from them."""
        if self.is_healed:
            return
        chance = self._random
        replicas = self._replicas
        everybody = [*[host.address for host in replicas], self._epochs[-1].next_address]
        some = {self._scapegoat if chance.random() < 0.5 else self._victim().address}
        if chance.random() < 0.4:
            some = set(chance.choice((everybody, chance.sample(everybody, chance.randint(1, len(everybody))))))
        correct = [host.address for host in replicas if host.correct]
        others = chance.choice((everybody, everybody, correct, chance.sample(everybody, len(everybody) * 2 // 3)))
        sources, targets = (some, others) if chance.random() < 0.2 else (others, some)
        kinds = frozenset(chance.choice(self._kinds)) if chance.random() < 0.8 else _ALL_KINDS
        verb = chance.choice(("drop", "drop", "hold", "hold", "delay"))
        delay_ns = chance.randint(1, self._options.request_timeout_ns) if verb == "delay" else 0
        hold = Hold(frozenset(product(sources, targets)), kinds, drops=verb == "drop", delay_ns=delay_ns)
        names = "everything" if kinds is _ALL_KINDS else ", ".join(sorted(kind.name for kind in kinds))
        what = f"{names} from {sorted(sources)} to {sorted(targets)}"
        self._note(f"{verb} {what}")
        self._network.hold(hold)
        self._while_faulty(self._some_span(MS, 4 * SECOND), self._release, hold, what)

    def _stall(self) -> None:
        """Block one phase of the next batch from reaching most replicas, until some replica leaves the view."""
        if self.is_healed:
            return
        chance = self._random
        everybody = [host.address for host in self._replicas]
        kind = chance.choice((MessageType.PROPOSAL, MessageType.PREPARE, MessageType.PREPARE, MessageType.COMMIT))
        spared = chance.choice((0, chance.randint(0, self._epochs[-1].quorums.f)))
        targets = sorted(chance.sample(everybody, len(everybody) - spared))
        hold = Hold(frozenset(product(everybody, targets)), frozenset({kind}), drops=chance.random() < 0.7)
        what = f"{kind.name} to {targets}"
        verb = "drop" if hold.drops else "hold"
        self._note(f"{verb} {what}")
        self._network.hold(hold)
        self._request()
        self._await(Occasion.VIEW_LEFT, partial(self._release, hold, what))
        self._await(Occasion.VIEW_ENTERED, self._request)

    def _blind(self) -> None:
        """Block some kinds of messages from all correct replicas to one replica, until the fault phase ends."""
        if self.is_healed:
            return
        kinds = frozenset(self._random.choice(self._random.choice(_KINDS)))
        sources = [host.address for host in self._replicas if host.correct or self._random.random() < 0.8]
        self._note(f"hold {', '.join(sorted(kind.name for kind in kinds))} from {sources} to [{self._scapegoat}]")
        self._network.hold(Hold(frozenset(product(sources, [self._scapegoat])), kinds, drops=False))

    def _release(self, hold: Hold, what: str) -> None:
        if not self.is_healed:
            self._note(f"let pass {what}")
            targets = {target for (_, target), _, _ in hold.frames}
            if len(targets) == 1:
                self._volley(targets.pop())
            self._network.release(hold)

    def _lie(self) -> None:
        """Have the liar make a few kinds of moves against some replicas for a while."""
        chance = self._random
        moves = chance.sample(self._moves, 2)
        addresses = [host.address for host in self._replicas]
        some = chance.sample(addresses, chance.choice((1, chance.randint(1, len(addresses)))))
        audience = chance.choice(([self._scapegoat], some, [*addresses, self._epochs[-1].next_address]))
        pause_ns = self._options.delay_ns * chance.choice((0, 1, 3, 6, 12))
        is_direct = chance.random() < 0.5
        for step in range(chance.choice((2, 4, 8))):
            self._scheduler.after(step * pause_ns, partial(self._move, chance, moves, audience, is_direct=is_direct))

    def _volley(self, address: Address) -> None:
        """Have the liar make one move of each kind against a replica, which reads them first in its next round.

        A volley is sent just after the replica has done something rare, or just before it reads a backlog.
        """
        if not self._volleys_left or not self._epochs[-1].liar.is_active:
            return
        self._volleys_left -= 1
        chance = self._volley_random
        beat_ns = self._options.beat_ns
        for name in chance.sample(MOVES, len(MOVES)):
            move = partial(self._move, chance, [name], [address], is_direct=True)
            self._scheduler.after(beat_ns - self._scheduler.now_ns % beat_ns, move)

    def _move(
        self, chance: random.Random, moves: Sequence[str], audience: Sequence[Address], *, is_direct: bool
    ) -> None:
        moves = chance.sample(moves, len(moves))
        for epoch in self._epochs:
            hosts = [host for host in epoch.hosts if host.address in audience and host.correct and host.is_serving]
            if move := epoch.liar.strike(chance, moves, hosts, is_direct=is_direct):
                self._note(f"the liar's move against {[host.id for host in hosts]}: {move}", is_told=False)

    def _repeat_lie(self) -> None:
        """Have the liar make its standing move.  Its random choices are the same each time, and so is the lie."""
        options = self._options
        chance = random.Random(f"standing lie {options.seed}")
        audience = chance.choice(([self._scapegoat], [host.address for host in self.machines]))
        story = chance.random()
        for address in audience:
            self._move(random.Random(story), [options.standing_lie], [address], is_direct=True)
        pause_ns = options.parameters.status_interval_ns // (1 if len(audience) > 1 else 4)
        self._scheduler.after(pause_ns, self._repeat_lie)

    def _lie_for_ever(self, chance: random.Random) -> None:
        self._strike("lie", random.Random(chance.random()), self._lie)
        self._scheduler.after(self._options.request_timeout_ns, self._lie_for_ever, chance)

    def _install_wrong_code(self) -> None:
        """Install nondeterministic code on some replicas.

        This is skipped during a reconfiguration, because an epoch cannot end once the replicas have voted for different
        states at its last checkpoint.
        """
        machines = [host for host in self.machines if host.correct and host.has_arrived]
        if self.is_healed or any(host.parameters.begins.epoch < self.changing_until for host in self.machines):
            return
        victims = self._random.sample(machines, self._random.choice((1, len(machines) // 2 + 1, len(machines))))
        span_ns = self._some_span(MS, 4 * SECOND)
        for host in victims:
            self._note(f"{host.id} has code that is not deterministic")
            host.install_wrong_code()
            self._while_faulty(span_ns + self._random.randrange(self._options.delay_ns * 4), self._correct_code, host)

    def _correct_code(self, host: Host) -> None:
        if host.has_wrong_code:
            self._note(f"{host.id} has corrected code")
            host.has_wrong_code = False
            host.shut_down()
            host.restart()

    def _request(self) -> None:
        """Submit an extra request.  It is scheduled like a fault, so that the cluster has work at the worst moments."""
        if not self.is_healed:
            self._random.choice(self._clients).request_once_more()

    def _request_checkpoint(self) -> None:
        if not self.is_healed:
            self._random.choice(self._clients).request_checkpoint()

    def _ask(self) -> None:
        self._operator.ask(self._victim(), self._random)

    def _cut(self, links: list[tuple[Address, Address]], what: str) -> None:
        self._note(what)
        self._network.cut(links)
        self._while_faulty(self._some_span(100 * MS, 4 * SECOND), self._restore_links, links)

    def _begin_twins_partition(self, groups: Groups, length_ns: int) -> None:
        instances = sorted({instance for group in groups for instance in group})
        links = [(a, b) for a in instances for b in instances if not any(a in g and b in g for g in groups)]
        self._note(f"round: {' | '.join(str(list(group)) for group in groups)}")
        self._network.cut(links)
        self._while_faulty(length_ns, self._restore_links, links)

    def _restore_links(self, links: list[tuple[Address, Address]]) -> None:
        self._note(f"mend {len(links)} links")
        self._network.restore_links(links)

    def _crash(self) -> None:
        host = self._victim()
        if self.is_healed or not host.up:
            return
        self._note(f"crash {host.id}")
        host.crash(loses_machine=self._loses_machine(host))
        self._while_faulty(self._some_span(1 * MS, 3 * SECOND), self._restart, host)

    def _loses_machine(self, host: Host) -> bool:
        """Draw whether a crash takes the whole machine down, so that only a timeout can reveal it."""
        chance = random.Random(f"machine {host.address} in life {host.incarnation} of {self._options.seed}")
        return chance.random() < _WITH_THE_MACHINE

    def _plan_interruption(self, host: Host) -> None:
        chance = self._interruption_random
        if self._interruptions_left and not self.is_healed and chance.random() < 0.5:
            self._interruptions_left -= 1
            span_ns = chance.choice((3 * self._options.delay_ns, self._options.request_timeout_ns))
            self._scheduler.after(chance.randrange(span_ns), self._interrupt, host)

    def _interrupt(self, host: Host) -> None:
        """Stop a replica again soon after its restart, usually cleanly, and start it once more."""
        if self.is_healed or not host.is_serving:
            return
        if self._interruption_random.random() < 0.7:
            self._note(f"{host.id} is shut down again")
            host.shut_down()
        else:
            self._note(f"crash {host.id} again")
            host.crash()
        self._restart(host)

    def _be_late(self, host: Host) -> None:
        """Start the replica only after the others have been running for a while, or have begun the next epoch."""
        self._note(f"{host.id} is not started yet")
        host.crash()
        if self._options.changes:
            self._await(Occasion.EPOCH, partial(self._restart, host))
        else:
            self._while_faulty(self._some_time(), self._restart, host)

    def _plan_power_loss(self) -> None:
        """Cut power to some or all replicas at once, either now or right after one of them sends a late vote."""
        chance = self._random
        hosts = self.machines
        victims = hosts if chance.random() < 0.4 else chance.sample(hosts, chance.randint(1, len(hosts)))
        if self._options.beat_ns and chance.random() < 0.6:  # one more than the cluster can tolerate
            running = [host for host in hosts if host.up]
            victims = chance.sample(running, min(len(running), self._epochs[-1].quorums.weak)) or victims
        if chance.random() < 0.5:
            self._lose_power(victims)
        else:
            strike = partial(self._strike, self._kind, chance, partial(self._lose_power, victims))
            chance.choice(victims).after_late_vote.append(strike)

    def _lose_power(self, victims: Sequence[Host]) -> None:
        running = [] if self.is_healed else [host.current for host in victims if host.current.up]
        is_brief = self._options.beat_ns and self._random.random() < 0.6
        for host in running:
            self._note(f"{host.id} loses power")
            host.crash(loses_machine=True)
            if is_brief:
                self._scheduler.after(self._random.randrange(2 * self._options.beat_ns), self._restart, host)
            else:
                self._while_faulty(self._some_span(1 * MS, SECOND), self._restart, host)

    def _hand_over(self) -> None:
        """Replace the process of one replica or of all.  Any batch can be the last before a switch of releases."""
        victims = self.machines if self._random.random() < 0.3 else [self._victim()]
        for host in victims:
            if not self.is_healed and host.is_serving and host.core is not None and not host.core.repairing:
                self._note(f"{host.id} hands over to a new process")
                host.replace_process()

    def _stop_as_planned(self) -> None:
        """Have a replica transfer leadership, stop and restart.  This completes even if the fault phase ends first."""
        host = self._victim()
        if not self.is_healed and host.is_serving:
            self._note(f"{host.id} is about to stop")
            host.transfer_leadership()
            until_ns = self._scheduler.now_ns + host.parameters.thresholds.handover_ns * 8 // 5  # as in `bft.replica`
            self._stop_when_allowed(host, host.incarnation, until_ns)

    def _stop_when_allowed(self, host: Host, incarnation: int, until_ns: int) -> None:
        if host.core is None or host.incarnation != incarnation:
            return
        if host.rounds.blocks_shutdown and self._scheduler.now_ns < until_ns:
            self._scheduler.after(
                self._options.beat_ns or _TRANSFER_POLL_NS, self._stop_when_allowed, host, incarnation, until_ns
            )
        else:
            self._note(f"{host.id} stops as planned")
            host.shut_down()
            self._scheduler.after(self._options.beat_ns or _TRANSFER_POLL_NS, self._restart, host)

    def _install(self, host: Host) -> None:
        """Install the newest code.  A running replica is restarted; a stopped one uses the code when it next starts."""
        if host.old_code or host.is_unapproved:
            host.old_code = host.is_unapproved = False
            self._note(f"{host.id} has new code")
            self.restart(host)

    def install_successor(self, host: Host) -> None:
        """Install the typed service's second release, and restart the replica if it is running."""
        host.release = SUCCESSOR
        self._note(f"{host.id} has the successor")
        self.restart(host)

    def _install_unapproved(self, host: Host) -> None:
        if not self.is_healed:
            host.current.is_unapproved = True
            self._note(f"{host.id} has a release that is not approved")
            self.restart(host)

    def _restart(self, host: Host) -> None:
        self._note(f"restart {host.id}")
        host.restart()

    def restart(self, host: Host) -> None:
        """Kill the process and immediately restart it.  This works even after `heal`."""
        host = host.current
        if host.up:
            self._note(f"{host.id} is restarted")
            host.crash()
            host.restart()

    def _may_lose_disk(self, host: Host) -> bool:
        """Return whether the replica is correct and can lose its disk without exceeding f faulty replicas."""
        is_sound = host.correct and host.up and host.address not in self.faulty()
        return not self.is_healed and is_sound and self._may_fail(host)

    def _plan_disk_loss(self) -> None:
        """Lose a replica's disk.  Often its last messages reach some peers only after it has resumed signing."""
        host = self._victim()
        chance = self._random
        if not self._options.beat_ns or chance.random() < 0.5 or not self._may_lose_disk(host):
            self._lose_disk(host)
            return
        peers = [peer.address for peer in self._replicas if peer is not host and chance.random() < 0.8]
        hold = Hold(frozenset(product([host.address], peers)), _ALL_KINDS, drops=False)
        self._note(f"hold everything from {host.id} to {peers} beyond the loss of its disk")
        self._network.hold(hold)
        self._request()
        self._while_faulty(chance.randrange(2 * self._options.request_timeout_ns), self._outlive_disk, host, hold)

    def _outlive_disk(self, host: Host, hold: Hold) -> None:
        self._network.end_hold(hold)
        self._outliving[host.address] = hold
        self._lose_disk(host)

    def _lose_disk(self, host: Host) -> None:
        if not self._may_lose_disk(host):
            return
        self._note(f"disk of {host.id} is lost")
        host.crash(loses_machine=self._loses_machine(host))
        host.disk.lose()
        self._epoch_of(host).checker.amnesia.strike(host, is_aware=True)
        self._while_faulty(self._some_span(1 * MS, 2 * SECOND), self._restart, host)

    def _copy_disk(self) -> None:
        host = self._victim()
        self._while_faulty(
            self._some_span(1 * MS, 3 * SECOND),
            self._roll_back,
            host,
            host.disk.copy(),
            self._epoch_of(host).checker.amnesia.written(host),
        )

    def _roll_back(self, host: Host, copy: DiskCopy, written: frozenset[bytes]) -> None:
        if not self._may_lose_disk(host):
            return
        self._note(f"disk of {host.id} is rolled back")
        host.crash()
        if host.disk.roll_back(copy):
            self._epoch_of(host).checker.amnesia.strike(host, is_aware=False, kept=written)
        else:
            self._epoch_of(host).checker.amnesia.set_back(host)
        self._while_faulty(self._some_span(1 * MS, 2 * SECOND), self._restart, host)

    def _damage_state(self) -> None:
        """Damage one replica's state, unless another is damaged or a reconfiguration could leave it the only copy."""
        host = self._victim()
        others = [other for other in self.machines if other.correct]
        is_calm = all(other.has_initial_state and not other.lacks_sound_state for other in others)
        is_changing = any(other.parameters.begins.epoch < self.changing_until for other in others)
        if not self.is_healed and host.correct and is_calm and not is_changing and host.can_repair:
            self._note(f"the state of {host.id} is damaged")
            host.damage(self._random)

    def _fill_disks(self) -> None:
        victims = self._random.sample(self.machines, self._random.randint(1, len(self.machines)))
        if self.is_healed:
            return
        for host in victims:
            self._note(f"the disk of {host.id} is nearly full")
            host.disk_use = self._random.choice(_SHORT_DISKS)
            self._while_faulty(self._some_span(100 * MS, 5 * SECOND), self._free_disk, host)

    def _free_disk(self, host: Host) -> None:
        self._note(f"the disk of {host.id} has space")
        host.current.disk_use = AMPLE_DISK

    def _stop_for_good(self, host: Host) -> None:
        self._note(f"{host.id} stops for good")
        host.current.stop(loses_machine=self._loses_machine(host))

    def _pause(self) -> None:
        host = self._victim()
        if self.is_healed or not host.up:
            return
        self._note(f"pause {host.id}")
        host.pause(inside_round=self._random.random() < 0.5)
        self._volley(host.address)
        if self._options.beat_ns and self._random.random() < 0.5:  # the others continue without it
            self._request()
            self._await(
                Occasion.VIEW_ENTERED, partial(self._while_faulty, 2 * self._options.beat_ns, self._resume, host)
            )
            return
        self._while_faulty(self._some_span(50 * MS, 5 * SECOND), self._resume, host)

    def _slow_down(self) -> None:
        """Starve a replica of CPU time for a while, so that time passes inside its rounds."""
        host = self._victim()
        if self.is_healed:
            return
        self._note(f"{host.id} is slow")
        host.slowness_ns = self._random.randint(1, self._options.delay_ns // 4)
        self._stutter(host, random.Random(self._random.random()))
        self._while_faulty(self._some_span(50 * MS, 5 * SECOND), self._speed_up, host)

    def _stutter(self, host: Host, chance: random.Random) -> None:
        if self.is_healed or not host.slowness_ns:
            return
        pause_ns = chance.randrange(self._options.parameters.status_interval_ns)
        if not host.paused:
            host.pause(inside_round=True)
            self._scheduler.after(pause_ns, host.resume)
        self._scheduler.after(2 * pause_ns + self._options.delay_ns, self._stutter, host, chance)

    def _speed_up(self, host: Host) -> None:
        self._note(f"{host.id} is fast again")
        host.slowness_ns = 0

    def _resume(self, host: Host) -> None:
        self._note(f"resume {host.id}")
        host.resume()

    def _step_clock(self) -> None:
        host = self._victim()
        bound_ns = self._options.request_timeout_ns // 2 if self._options.beat_ns else 3 * SECOND
        step = self._random.randrange(-bound_ns, bound_ns)
        if not host.up:
            return
        self._note(f"clock of {host.id} steps by {step}")
        host.clock.wall_offset_ns += step

    def _break_clock(self) -> None:
        host = self._victim()
        if self.is_healed or not host.up:
            return
        host.clock.error_ns = self._random.choice((-4, 4)) * host.parameters.clock_bound_ns
        self._note(f"clock of {host.id} is off by {host.clock.error_ns}")
        self._while_faulty(self._some_span(SECOND, 30 * SECOND), self._mend_clock, host)

    def _mend_clock(self, host: Host) -> None:
        if host.up and host.clock.error_ns:
            self._note(f"clock of {host.id} is right again")
            host.clock.error_ns = 0

    #: For each kind of fault, the field of `SimOptions` that counts them, and the method that injects one.
    counted: ClassVar[dict[str, tuple[str, Callable[[Faults], None]]]] = {
        "partition": ("partitions", _partition),
        "asymmetric": ("asymmetric_cuts", _cut_one_way),
        "crash": ("crashes", _crash),
        "power-loss": ("power_losses", _plan_power_loss),
        "pause": ("pauses", _pause),
        "slowdown": ("slowdowns", _slow_down),
        "planned-stop": ("planned_stops", _stop_as_planned),
        "handover": ("handovers", _hand_over),
        "clock": ("clock_steps", _step_clock),
        "wrong-clock": ("wrong_clocks", _break_clock),
        "lost-disk": ("lost_disks", _plan_disk_loss),
        "rollback": ("rollbacks", _copy_disk),
        "damage": ("damages", _damage_state),
        "low-disk": ("low_disks", _fill_disks),
        "hold": ("holds", _hold),
        "blind-spot": ("blind_spots", _blind),
        "stall": ("stalls", _stall),
        "lie": ("lies", _lie),
        "halt": ("halts", _install_wrong_code),
        "question": ("questions", _ask),
        "request": ("extra_requests", _request),
        "checkpoint-request": ("checkpoint_requests", _request_checkpoint),
    }
