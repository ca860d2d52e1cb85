"""The options that fully determine a simulated run, and how they are drawn from a seed."""

import random
from collections.abc import Sequence
from dataclasses import dataclass, fields, is_dataclass, replace
from enum import StrEnum
from typing import Any

import msgspec

from bft.governance.versions import Versions
from bft.protocol.messages import ReplicaId
from bft.protocol.parameters import Beginning, Parameters, Thresholds
from bft.protocol.rules.limits import STORE_BYTES_MAX
from bft.protocol.rules.versions import NEWEST, OLDEST
from bft.sim.attacks import RequestStream, Sabotage, draw_sabotage, draw_tenants
from bft.sim.byzantine import draw
from bft.sim.byzantine_clients import SWARM as CLIENT_SWARM
from bft.sim.scheduler import MS, SECOND
from bft.sim.twins import Round, draw_rounds

_REPLICAS_MIN = 4  # after a change of members
_REPLICAS_MAX = 10


class Family(StrEnum):
    """Kinds of faults that a seed switches on and off (swarm testing)."""

    LOSS = "loss"
    DELAY = "delay"
    REORDER = "reorder"
    DUPLICATE = "duplicate"
    PARTITION = "partition"
    ASYMMETRIC = "asymmetric"
    CRASH = "crash"
    PAUSE = "pause"
    CLOCK = "clock"
    CRASH_STOP = "crash-stop"
    BYZANTINE = "byzantine"
    BYZANTINE_CLIENT = "byzantine-client"
    TWINS = "twins"
    LOST_DISK = "lost-disk"
    ROLLBACK = "rollback"
    DAMAGE = "damage"
    LOW_DISK = "low-disk"
    PLANNED_STOP = "planned-stop"
    POWER_LOSS = "power-loss"
    RECONFIGURATION = "reconfiguration"


class RunKind(StrEnum):
    """The kinds of runs that can be drawn from a seed."""

    FAULTS = "faults"  # any faults, small tables and short timeouts; progress is required after the faults end
    TIMELY = "timely"  # only attackers, with production parameters; the delay bound must hold throughout
    DENSE = "dense"  # short runs with overlapping faults; one quorum must make progress (see `bft.sim.dense`)

    @classmethod
    def of(cls, seed: int) -> RunKind:
        """Return the kind of run for `seed`, for campaigns that do not specify a kind."""
        return cls.TIMELY if seed % _TIMELY_EVERY == _TIMELY_EVERY - 1 else cls.FAULTS


ALL_FAMILIES = tuple(Family)
_TIMELY_EVERY = 3  # one seed in this many is a timely run, unless a kind is specified
_KEYED_EVERY = 100  # one seed in this many uses real signatures and real bytes
_DELAYS_PER_REQUEST = 10  # five from client to result, and as many again for view changes and retransmission
_MESSAGES_PER_STATUS = 10  # from a replica to a peer in a nearly idle cluster: STATUS, and the messages it triggers
STANDARD_REQUESTS = 200  # the total for all clients of a drawn seed
_DISK_FAMILIES = (Family.LOST_DISK, Family.ROLLBACK)
_DRAWN_SEPARATELY = (
    Family.BYZANTINE_CLIENT,
    Family.TWINS,
    *_DISK_FAMILIES,
    Family.DAMAGE,
    Family.LOW_DISK,
    Family.PLANNED_STOP,
    Family.POWER_LOSS,
    Family.RECONFIGURATION,
)  # with separate random generators, so that the other families' draws stay the same
# limits that Byzantine clients of a simulated cluster can reach
_TIGHT: dict[str, Any] = {
    "pending_bytes_max": 1 << 20,
    "pending_bytes_per_tenant_max": 1 << 18,
    "session_window": 16,
    "sessions_max": 48,
    "sessions_per_client_max": 6,
}
_JOURNAL_INTERVALS_NS = (*[3600 * SECOND] * 6, 2 * SECOND)
_BATCH_MEMORY = (32 << 20, 32 << 10, 0)  # by seed: all batches stay in memory, a few, or none
LONG_TERMS = (("thresholds", Thresholds(term_timeouts=1000)),)  # `limits` under which no run has a planned view change
QUICK_NS = 1 * MS  # mean message delay when the delay fault is switched off


@dataclass(frozen=True, slots=True, kw_only=True)
class SimOptions:
    """The options of one run.  Equal options produce identical runs, event for event.

    All times are in nanoseconds of virtual time.
    """

    seed: int
    n: int = 4
    families: tuple[Family, ...] = ()  # as drawn; the fields below follow from the families

    clients: int = 3
    requests: int = 12  # per client
    operations: int = 2  # the maximum per request
    only_puts: bool = False
    in_flight: int = 4  # concurrent requests per client
    think_ns: int = 300 * MS  # mean pause of a client before the next request
    queries: bool = False  # after each result a client also reads without ordering
    leases: float = 0.0  # the fraction of a client's turns in which it also takes or renews a lease
    watched: int = 0  # the number of correct replicas that are watched
    session_requests: int = 0  # a client opens a new session after this many requests; 0 means never
    client_faults: float = 0.0  # how often a request meets a deadline, lost replies or the eviction of its session

    checkpoint_interval: int = 4
    window: int = 16
    pipeline_depth: int = 4
    batch_requests_max: int = 8
    request_timeout_ns: int = 800 * MS
    view_change_timeout_ns: int = 800 * MS
    limits: tuple[tuple[str, Any], ...] = ()  # other fields of `Parameters`
    constants: tuple[tuple[str, int], ...] = ()  # small values for constants of the code: see `bft.sim.small_limits`
    churn_seed: int = 0  # unless 0, each batch also overwrites and deletes short keys: see `bft.sim.machine.ballast`
    store_bytes_max: int = STORE_BYTES_MAX
    ballast: bool = False  # a tree of several levels, long values and a short history: see `bft.sim.machine.ballast`
    changes: int = 0  # successive reconfigurations while the clients are active; each begins a new epoch
    access_control: bool = False  # clients change the policy, causing each other's requests to be refused
    old_code: tuple[int, ...] = ()  # replicas that initially know only the oldest version; the cluster later upgrades
    unapproved: tuple[int, ...] = ()  # replicas that are restarted with a release that is not approved, until healing
    typed: bool = False  # a typed service replaces the key-value store, and is upgraded: see `bft.sim.rollout`
    threshold: int = 1  # above 1, each correct client is a member, and the attackers one more: see `bft.sim.members`

    prologue: bool = False  # the faults begin only when there is a session, and the first change has been approved
    quiet_start_ns: int = 0  # until then the clients only open their sessions, and no behaviour acts
    fault_phase_ns: int = 6 * SECOND
    liveness_bound_ns: int = 240 * SECOND  # from healing to the last result, excluding message delays
    events_max: int = 3_000_000  # besides `events_per_second`
    delay_ns: int = QUICK_NS  # mean, one way
    has_jitter: bool = True  # otherwise every message and every sync takes exactly its mean
    beat_ns: int = 0  # in a dense run all messages arrive, and all replicas run, at multiples of this; 0: not dense
    loss: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    sync_ns: int = 500_000  # mean of one fsync
    snapshot_ns: int = 5 * MS  # mean time to save a snapshot
    round_events_max: int = 1  # events that a replica absorbs before settling; with 1, each event is a round
    round_ns: int = MS  # a round that is not full ends this long after its first event
    partitions: int = 0
    asymmetric_cuts: int = 0
    holds: int = 0  # faults that hold back some kinds of messages in some directions
    stalls: int = 0  # faults that hold back one phase of a batch until the view ends
    blind_spots: int = 0  # faults that hold back messages to one replica until the fault phase ends
    extra_requests: int = 0  # requests that are scheduled like faults
    lies: int = 0  # bursts of moves by the liar during the fault phase
    volleys: int = 0  # the maximum number of times the liar makes all its moves in one beat, after a rare event
    standing_lie: str = ""  # a move that all liars repeat together, in the same way, for the whole run
    halts: int = 0  # faults in which some replicas run nondeterministic code until their operators fix it
    questions: int = 0  # administrative queries
    crashes: int = 0  # each followed by a restart
    restarts: int = 0  # spread evenly over the clients' requests, so that some meet full tables
    pauses: int = 0
    slowdowns: int = 0  # faults in which a replica takes long for each frame, and is often paused inside a round
    interruptions: int = 0  # restarts that are followed by another stop, clean or not, during the recovery
    handovers: int = 0  # some replicas pause their execution and resume it in a new process, as at a switch of releases
    checkpoint_requests: int = 0  # a client asks for padding
    planned_stops: int = 0  # the replica transfers leadership first, and is started again
    power_losses: int = 0  # affect some or all replicas at once; half of them occur right after a late vote
    clock_offset_ns: int = 0  # wall clocks differ by up to twice this
    clock_drift_ppm: int = 0
    clock_steps: int = 0
    wrong_clocks: int = 0  # for a while, a wall clock is so far off that no peer accepts it
    lost_disks: int = 0  # each strikes only while fewer than f replicas are faulty otherwise
    rollbacks: int = 0  # an older copy of the disk is restored, under the same condition as `lost_disks`
    damages: int = 0  # wrong values, and blocks lost on disk; at one replica at a time, once per incarnation
    low_disks: int = 0  # some replicas report little free space, so that requests are judged by dry runs
    new_settings: int = 0  # proposals for new timeouts and limits, at random times in the fault phase
    crash_stop: tuple[int, ...] = ()  # replicas that stop permanently at a random time in the fault phase
    latecomers: tuple[int, ...] = ()  # replicas that start at some time of the fault phase, or with the next epoch
    blank: tuple[int, ...] = ()  # founders that start on a blank volume; requires `prologue` and a dense run
    begun_late: tuple[int, ...] = ()  # those of them whose BEGIN may come too late; see `bft.sim.first_starts`
    transfer_delay_ns: int = 0  # each part of a state takes this much longer, as a large one would
    cut_off: tuple[tuple[int, int, int], ...] = ()  # (replica, from, until): isolated in both directions
    byzantine: tuple[tuple[int, str], ...] = ()  # (replica, behaviour), active to the end
    liars: tuple[int, ...] = ()  # the replicas of the generic liar (`bft.sim.liar`), active to the end
    wrong_readings: float = 0.0  # the fraction of their proposals with a wrong reading of the agreed clock
    byzantine_clients: tuple[str, ...] = ()  # any number of behaviours, active to the end
    twins: tuple[int, ...] = ()  # replicas that run twice: two correct cores, two disks, one key
    rounds: tuple[Round, ...] = ()  # the successive partitions of a Twins scenario; see `bft.sim.twins`
    omitted: tuple[
        str, ...
    ] = ()  # faults, by kind and index as "crash 2", that do not strike; see `bft.sim.search.shrinking`
    outsiders: int = 0  # the number of replicas, including faulty ones, that are not healed after the fault phase
    liars_stop: bool = False  # the liars stop after the fault phase, so the correct replicas lose their votes
    timely: bool = False  # use production parameters, and check the guarantees in `bft.sim.checkers.delay`
    link_mbit_per_s: int = 0  # per link and direction; with 0, sending takes no time
    shared_uplink: bool = False  # all links from one machine share that rate
    measured_costs: bool = False  # messages and signatures take CPU time: see `bft.sim.machine.processor`
    execution_ns_per_byte: int = 0  # per byte of requests and of work; with 0, execution takes no time
    tenants: tuple[tuple[RequestStream, ...], ...] = ()  # hostile, active to the end
    sabotage: Sabotage | None = None  # by the Byzantine replicas, active to the end
    keyed: bool = False  # real Ed25519 and the real codec; otherwise signatures are symbolic
    within_f: bool = True  # if False, more than f replicas may be faulty and safety is not checked
    only_harm: bool = False  # check no single rule, and allow any number of faulty replicas: see `checkers.harm`

    def __post_init__(self) -> None:
        faulty = self.faulty | set(self.crash_stop)
        f = (self.n - 1) // 3
        if self.checks_rules and len(faulty) > f:
            raise ValueError(
                f"too many faulty replicas: a cluster of {self.n} tolerates at most {f}, got {len(faulty)}"
            )
        if not 1 <= self.threshold <= max(1, self.clients):
            raise ValueError(
                f"the threshold must be between 1 and the number of correct members ({self.clients}), "
                f"got {self.threshold}"
            )

    @classmethod
    def draw(cls, seed: int, n: int, families: Sequence[Family] = ALL_FAMILIES) -> SimOptions:
        """Draw the options of a run with faults from `seed`.  Each family is enabled in about half of the seeds."""
        chance = random.Random(f"options {seed} {n}")  # hashed with SHA-512: the same in every process
        on = {family for family in Family if family not in _DRAWN_SEPARATELY and chance.random() < 0.5} & set(families)
        f = (n - 1) // 3
        count = chance.randint(1, f) if f and Family.BYZANTINE in on else 0
        texts = [draw(chance) for _ in range(count)]
        byzantine = chance.sample(range(n), count)
        # the first primary is the most interesting one to corrupt; a liar about new views should lead the second view
        target = int(any("new_view" in text for text in texts))
        if byzantine and target not in byzantine and chance.random() < 0.6:
            byzantine[0] = target
        others = [replica for replica in range(n) if replica not in byzantine]
        spare = f - len(byzantine)
        stopped = chance.sample(others, chance.randint(1, spare)) if spare and Family.CRASH_STOP in on else []
        apart = random.Random(f"twins and clients {seed} {n}")
        twins = apart.random() < 0.1 and f > len(byzantine) + len(stopped) and Family.TWINS in families
        hostile = apart.random() < 0.25 and Family.BYZANTINE_CLIENT in families
        if twins:
            on.add(Family.TWINS)
        if hostile:
            on.add(Family.BYZANTINE_CLIENT)
        twin = apart.choice([replica for replica in others if replica not in stopped])
        disks = random.Random(f"disks {seed} {n}")
        spare -= len(stopped) + twins
        on |= {family for family in _DISK_FAMILIES if disks.random() < 0.5 and spare and family in families}
        lost_disks = disks.randint(1, 4) if Family.LOST_DISK in on else 0
        rollbacks = disks.randint(1, 4) if Family.ROLLBACK in on else 0
        damage = random.Random(f"damage {seed} {n}")
        if damage.random() < 0.3 and n > 1 and Family.DAMAGE in families:
            on.add(Family.DAMAGE)
        space = random.Random(f"low disks {seed} {n}")
        planned = random.Random(f"planned stops {seed} {n}")
        power = random.Random(f"power losses {seed} {n}")
        odds = ((Family.LOW_DISK, space, 0.25), (Family.PLANNED_STOP, planned, 0.3), (Family.POWER_LOSS, power, 0.4))
        on |= {family for family, own, likelihood in odds if own.random() < likelihood and family in families}
        store = random.Random(f"store {seed} {n}")
        round_ = random.Random(f"round {seed} {n}")
        batches = random.Random(f"batches {seed} {n}")
        large = batches.random() < 0.2  # a proposal then waits until the batch is large enough to be worth voting on
        interval = chance.choice((2, 4, 8))
        clients = chance.choice((1, 2, 4))
        access_control = random.Random(f"rights {seed} {n}").random() < 0.3
        old = random.Random(f"old code {seed} {n}")
        begins_old = [replica for replica in others if not (twins and replica == twin) and old.random() < 0.7]
        old_code = tuple(begins_old) if not access_control and old.random() < 0.4 else ()
        other = random.Random(f"other replicas {seed} {n}")
        is_on = other.random() < 0.15 and 4 <= n <= 7 and not (twins or old_code) and seed % _KEYED_EVERY
        changes = other.randint(1, 3) if is_on and Family.RECONFIGURATION in families else 0
        if changes:
            on.add(Family.RECONFIGURATION)
        tables = random.Random(f"tables {seed} {n}")
        requests = STANDARD_REQUESTS // clients
        timeout = chance.randint(400, 1200) * MS
        hostile_clients = tuple(apart.choices(CLIENT_SWARM, k=apart.randint(1, 3)) if hostile else ())
        threshold = _draw_threshold(f"{seed} {n}", clients)
        if threshold > 1 and Family.BYZANTINE_CLIENT in families:
            hostile_clients += ("seize",)
        if hostile_clients:
            on.add(Family.BYZANTINE_CLIENT)
        return cls(
            seed=seed,
            n=n,
            families=tuple(family for family in Family if family in on),
            clients=clients,
            requests=requests,
            operations=chance.randint(1, 3),
            in_flight=_either(chance.randint(1, 6), batches.choice((8, 16)) if large else 0),
            think_ns=chance.choice((6 * SECOND, 3 * SECOND)) // requests,
            checkpoint_interval=interval,
            window=interval * chance.choice((2, 3, 4)),
            pipeline_depth=chance.randint(1, 2 * interval),
            batch_requests_max=_either(chance.choice((1, 2, 8)), batches.choice((16, 64, 256)) if large else 0),
            request_timeout_ns=timeout,
            view_change_timeout_ns=timeout,
            delay_ns=chance.choice((20, 100, 300)) * MS if Family.DELAY in on else QUICK_NS,
            loss=chance.choice((0.02, 0.1, 0.25)) if Family.LOSS in on else 0.0,
            duplicate=chance.choice((0.02, 0.2)) if Family.DUPLICATE in on else 0.0,
            reorder=chance.choice((0.05, 0.3)) if Family.REORDER in on else 0.0,
            sync_ns=chance.choice((100_000, 500_000, 20 * MS)),
            snapshot_ns=chance.choice((1 * MS, 20 * MS, SECOND)),
            round_events_max=round_.choice((1, 4, 16, 64)),
            round_ns=round_.choice((100_000, MS, 5 * MS)),
            partitions=chance.randint(1, 4) if Family.PARTITION in on else 0,
            asymmetric_cuts=chance.randint(1, 4) if Family.ASYMMETRIC in on else 0,
            crashes=chance.randint(1, 2 * n) if Family.CRASH in on else 0,
            pauses=chance.randint(1, 4) if Family.PAUSE in on else 0,
            planned_stops=planned.randint(1, 2 * n) if Family.PLANNED_STOP in on else 0,
            power_losses=power.randint(1, 4) if Family.POWER_LOSS in on else 0,
            clock_offset_ns=chance.randint(0, 5 * SECOND) if Family.CLOCK in on else 0,
            clock_drift_ppm=chance.randint(0, 500) if Family.CLOCK in on else 0,
            clock_steps=chance.randint(0, 3) if Family.CLOCK in on else 0,
            lost_disks=lost_disks,
            rollbacks=rollbacks,
            damages=damage.randint(1, 4) if Family.DAMAGE in on else 0,
            low_disks=space.randint(1, 4) if Family.LOW_DISK in on else 0,
            crash_stop=tuple(sorted(stopped)),
            byzantine=tuple(sorted(zip(byzantine, texts, strict=True))),
            keyed=seed % _KEYED_EVERY == 0,
            queries=True,
            byzantine_clients=hostile_clients,
            restarts=tables.choice((2, 4, 8)),
            changes=changes,
            new_settings=_draw_new_settings(f"{seed} {n}") if Family.RECONFIGURATION in families else 0,
            access_control=access_control or (threshold > 1 and not old_code),
            old_code=old_code,
            threshold=threshold,
            session_requests=tables.choice((3, 10, 30)),
            limits=draw_limits(tables, clients + len(hostile_clients)) if tables.random() < 0.7 else (),
            store_bytes_max=store.choice((600, 1700, 2300)) if store.random() < 0.3 else STORE_BYTES_MAX,
            ballast=store.random() < 0.4,
            twins=(twin,) if twins else (),
            rounds=draw_rounds(apart, instances=n + 1, phase_ns=6 * SECOND) if twins else (),
        )

    @classmethod
    def draw_timely(cls, seed: int, n: int) -> SimOptions:
        """Draw the options of a timely run, in which only attackers are faulty and all I/O and execution take time."""
        chance = random.Random(f"timely {seed} {n}")
        production = Parameters(n=n)
        f = (n - 1) // 3
        first = chance.choice((0, 0, 0, 1, chance.randrange(n)))  # faulty replicas in a row lead views in a row
        count = chance.choice((0, f, f, f, chance.randint(0, f)))
        # A failed view doubles the timeouts for the next faulty primary.
        texts = [chance.choices(("no_replies", "withhold_new_view", draw(chance)), (6, 1, 3))[0] for _ in range(count)]
        byzantine = [((first + place) % n, text) for place, text in enumerate(texts)]
        sabotage = draw_sabotage(chance) if byzantine and chance.random() < 0.9 else None
        phase_ns = (2**f + 3) * production.request_timeout_ns
        if sabotage is not None and sabotage.claims == "straggler" and first == 1:
            phase_ns += production.straggler_wait_ns
        return cls(
            seed=seed,
            n=n,
            timely=True,
            clients=2,
            requests=20,
            think_ns=phase_ns // 20,
            queries=True,
            session_requests=chance.choice((0, 7)),
            request_timeout_ns=production.request_timeout_ns,
            threshold=chance.choice((1, 2)),
            fault_phase_ns=phase_ns,
            delay_ns=chance.choice((200_000, MS, 10 * MS)),
            link_mbit_per_s=chance.choice((100, 300, 1000)),
            sync_ns=chance.choice((500_000, 2 * MS, 10 * MS)),
            execution_ns_per_byte=chance.choice((2, 5)),  # the bound assumes no slower execution
            round_events_max=128,
            byzantine=tuple(sorted(byzantine)),
            sabotage=sabotage,
            tenants=draw_tenants(chance),
        )

    @classmethod
    def without_faults(cls, seed: int, n: int) -> SimOptions:
        """Return the options of a textbook run: one client, and a network on which every message takes 1 ms."""
        timeout_ns = Parameters(n=n).request_timeout_ns
        return cls(
            seed=seed,
            n=n,
            clients=1,
            operations=1,
            only_puts=True,
            in_flight=1,
            think_ns=50 * MS,
            request_timeout_ns=timeout_ns,
            view_change_timeout_ns=timeout_ns,
            quiet_start_ns=3 * SECOND,
            fault_phase_ns=0,
            has_jitter=False,
        )

    @property
    def checks_rules(self) -> bool:
        return self.within_f and not self.only_harm

    @property
    def versions(self) -> Versions:
        """The initial execution versions: the oldest ones in a run with an upgrade, and otherwise bft's newest.

        In every other run of the typed service, the successor also raises bft's version.
        """
        if self.typed and self.seed % 2:
            return Versions(NEWEST - 1, 1)
        return Versions(OLDEST if self.old_code else NEWEST, 1)

    @property
    def liveness_timeout_ns(self) -> int:
        """The time allowed from healing to the last result, assuming that each request waits for the previous one.

        Between two turns of a correct client, a Byzantine client has a turn on its own link and, by relay, on every
        backup's link.
        """
        turns = self.clients
        if self.byzantine_clients:
            turns += len(self.byzantine_clients) + self.n - 1
        return self.liveness_bound_ns + _DELAYS_PER_REQUEST * turns * self.requests * self.delay_ns

    @property
    def events_per_second(self) -> int:
        """The number of events allowed per second in addition to requests, since replicas keep sending STATUS.

        On a slow network a run may last all of `liveness_timeout_ns`, with few requests per second.
        """
        return _MESSAGES_PER_STATUS * self.n**2 * SECOND // self.parameters.status_interval_ns

    @property
    def delay_bound_ns(self) -> int:
        """The delay bound from docs/consensus.md for up to twelve tenants.  It is 4.5 request timeouts for n = 4."""
        f = max(1, (self.n - 1) // 3)
        return ((2 << f) - 2 + f) * self.request_timeout_ns + 3 * self.request_timeout_ns // 2

    def sending_ns(self, size: int) -> int:
        """Return how long a link takes to send `size` bytes."""
        return size * 8000 // self.link_mbit_per_s if self.link_mbit_per_s else 0

    @property
    def faulty(self) -> set[int]:
        """The replicas that may lie."""
        return {*dict(self.byzantine), *self.liars, *self.twins}

    def scaled_ns(self, span_ns: int) -> int:
        """Scale a duration chosen for a request timeout of 800 ms to the timeout of a dense run."""
        return span_ns * self.request_timeout_ns // (800 * MS) if self.beat_ns else span_ns

    @property
    def behaviours(self) -> list[str]:
        """A description of every Byzantine behaviour in the run, such as "silent as backup"."""
        parts = [("primary of view 0" if replica == 0 else "backup", text) for replica, text in self.byzantine]
        parts += [("primary of view 0" if replica == 0 else "backup", "generic liar") for replica in self.liars]
        parts += [("client", text) for text in self.byzantine_clients]
        return [f"{name} as {part}" for part, text in parts for name in text.split("+")]

    @property
    def parameters(self) -> Parameters:
        """The replicas' parameters.  Unless the run is timely, windows and timeouts are small, to hit edge cases."""
        if self.timely:
            return Parameters(n=self.n, request_timeout_ns=self.request_timeout_ns, **dict(self.limits))
        small: dict[str, Any] = {
            "checkpoint_interval": self.checkpoint_interval,
            "window": self.window,
            "pipeline_depth": min(self.pipeline_depth, self.window),
            "batch_requests_max": self.batch_requests_max,
            "request_timeout_ns": self.request_timeout_ns,
            "view_change_timeout_ns": self.view_change_timeout_ns,
            "timeout_doublings_max": 4,
            "archive_batches_max": 3 * self.window,
            "batch_memory_bytes_max": _BATCH_MEMORY[self.seed % len(_BATCH_MEMORY)],
            "transfer_nodes_max": 16,
            "transfer_timeout_ns": 300 * MS,
            "held_messages_max": 128,
            "rejoin_interval_ns": 10 * SECOND,
            "straggler_wait_ns": 3 * SECOND,
            "straggler_doublings_max": 4,
            "journal_interval_ns": _JOURNAL_INTERVALS_NS[self.seed % len(_JOURNAL_INTERVALS_NS)],
            "session_window": 16,
        }
        if self.byzantine_clients:
            small |= _TIGHT
        return Parameters(n=self.n, **(small | dict(self.limits)))

    def describe(self) -> str:
        """Format the options that differ from the defaults as a single line of Python source."""
        return _written(self)

    def encode(self) -> bytes:
        """Return the options that differ from the defaults as JSON."""
        return msgspec.json.format(msgspec.json.encode(_given(self))) + b"\n"

    @classmethod
    def decode(cls, encoded: bytes) -> SimOptions:
        """Read what `encode` has written.  Raises ValueError if it is invalid."""
        try:
            unknown = msgspec.json.decode(encoded, type=dict).keys() - {field.name for field in fields(cls)}
            if unknown:
                raise ValueError(f"unknown option {min(unknown)}")
            options = msgspec.json.decode(encoded, type=cls)
            typed = msgspec.convert({"n": options.n, **dict(options.limits)}, Parameters)
            return replace(options, limits=tuple([(name, getattr(typed, name)) for name, _ in options.limits]))
        except (msgspec.MsgspecError, AttributeError) as error:
            raise ValueError(str(error)) from error


def draw_limits(chance: random.Random, clients: int) -> tuple[tuple[str, int], ...]:
    """Draw limits small enough for tables to overflow.  Every replica must evict the same entries, even on restart."""
    drawn = {
        "session_window": chance.choice((2, 4, 16)),
        "sessions_per_client_max": chance.choice((1, 3, 8)),
        # A client with a changed key has a session under each key.  With a spare slot no session in use is evicted.
        "sessions_max": 2 * clients + chance.randint(1, 3),
        "session_reply_bytes_max": chance.choice((3000, 7000, 1 << 20)),
        "reply_bytes_max": chance.choice((4500, 14_000, 1 << 20)),
        "result_bytes_max": chance.choice((60, 1 << 20)),
        "batch_cost_max": chance.choice((1 << 18, 12 << 20)),
        "tenant_reply_bytes_max": chance.choice((3500, 11_000, 1 << 20)),
    }
    return tuple(drawn.items())


def draw_previous(n: int, faulty: set[ReplicaId], chance: random.Random) -> tuple[ReplicaId | None, ...]:
    """Draw a change that adds, replaces or removes one replica.  The last replica takes over a number that is freed.

    Returns `Beginning.previous`.  The next epoch is always large enough to tolerate the `faulty` replicas that remain.
    """
    leaves = chance.randrange(n)
    sizes = [n, n]
    if n < _REPLICAS_MAX:
        sizes.append(n + 1)
    if n > _REPLICAS_MIN and len(faulty - {leaves}) <= (n - 2) // 3:
        sizes.append(n - 1)
    size = chance.choice(sizes)
    if size > n:
        return (*range(n), None)
    successor = None if size == n else n - 1
    return tuple([successor if replica == leaves else replica for replica in range(size)])


def following(options: SimOptions, begins: Beginning, chance: random.Random) -> SimOptions:
    """Return the options of the next epoch.  Faulty replicas stay faulty, and their replacements may be faulty too."""
    numbers = {old: new for new, old in enumerate(begins.previous) if old is not None}
    if len(begins.previous) == options.n and None in begins.previous and chance.random() < 0.5:
        newcomer = begins.previous.index(None)
        numbers[newcomer] = newcomer
    return replace(
        options,
        n=len(begins.previous),
        changes=options.changes - 1,
        byzantine=tuple(sorted((numbers[old], text) for old, text in options.byzantine if old in numbers)),
        liars=tuple(sorted(numbers[old] for old in options.liars if old in numbers)),
        crash_stop=(),
        latecomers=(),
        limits=(*[limit for limit in options.limits if limit[0] != "begins"], ("begins", begins)),
    )


def _draw_new_settings(run: str) -> int:
    return random.Random(f"settings {run}").choices((0, 1, 3), (17, 1, 2))[0]


def _draw_threshold(seed: str, clients: int) -> int:
    """Draw a threshold that the correct members can reach but the hostile member cannot."""
    return min(clients, 3) if random.Random(f"members {seed}").random() < 0.25 else 1


def _either(drawn: int, instead: int) -> int:
    """Return `instead`, or `drawn` if `instead` is 0.  The caller draws both, so that later draws stay the same."""
    return instead or drawn


def _given(value: Any) -> dict[str, Any]:
    """Return the fields of a dataclass that differ from their defaults."""
    return {each.name: getattr(value, each.name) for each in fields(value) if getattr(value, each.name) != each.default}


def _written(value: object) -> str:
    """Format the value as Python source, using only double quotes."""
    if isinstance(value, tuple):
        return "(" + "".join(f"{_written(item)}, " for item in value) + ")"
    if is_dataclass(value):
        given = [f"{name}={_written(held)}" for name, held in _given(value).items()]
        return f"{type(value).__name__}({', '.join(given)})"
    return f'"{value}"' if isinstance(value, str) else repr(value)
