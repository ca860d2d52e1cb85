"""Compares each batch of the reference replica with the model: results, events, timers and store contents."""

import json
from collections import Counter
from typing import Any, NamedTuple
from unittest.mock import patch

import msgspec
from msgpack import unpackb

from bft.contract.events import EventPage, Subscription, decode_answer
from bft.contract.results import NotOk, decode_result
from bft.core.ports import BatchOutcomes
from bft.errors import ApplicationError
from bft.protocol.messages import Batch, Request, RequestKind
from bft.rules.limits import EVENT_OVERHEAD_BYTES, STORE_KEY_OVERHEAD_BYTES
from bft.rules.versions import NEWEST
from bft.service.migration_progress import progress_of
from tests.fuzz.model import SECOND, Call, Model, Refused, Row, as_json, require, tenant_of
from tests.fuzz.replicas import Replicas
from tests.fuzz.services import Plan, TablePlan

QUERIES = ("copies", "scan", "pages", "find")


class Event(NamedTuple):
    offset: int
    topic: bytes
    data: bytes
    tenant: str
    until_ns: int
    is_of_timer: bool

    @property
    def size(self) -> int:
        """Slightly less than the size that counts towards the tenant's limit."""
        return EVENT_OVERHEAD_BYTES + len(self.topic) + len(self.data)


class Oracle:
    def __init__(self, plan: Plan, replicas: Replicas, seen: Counter[str]) -> None:
        self.model = Model(plan)
        self.sent: dict[bytes, Call] = {}  # by their encoding
        self._plan = plan
        self._replicas = replicas
        self._seen = seen
        self._events: list[Event] = []  # those that the replicas still keep
        self._last_offset = 0
        self._excused: set[tuple[str, bytes]] = set()  # the rows that some version could not convert
        self._contested: list[Row] = []  # were set aside, and another row has taken their unique value
        self._places: dict[tuple[str, bytes], bytes] = {}
        self._usage: dict[bytes, tuple[int, int]] = {}  # bytes and keys under each limited prefix, after the timers

    # --- a batch

    def execute(self, batch: Batch) -> BatchOutcomes:
        """Execute a batch on the reference, and check it."""
        state = self._replicas.state
        model = self.model
        model.version = state.in_force.versions.service
        model.is_newest_execution = state.in_force.versions.bft == NEWEST
        model.time_ns = batch.clock_ns
        model.now_ns = max(model.now_ns, batch.time_ns)
        take_events = state.take_events
        emitted = []
        bugs: list[BaseException] = []

        def on_step(request: int) -> Any:
            events = take_events(request)
            if request < 0:
                self._after_due_work(events, bugs)
            emitted.extend(events)
            return events

        state.calls.on_bug = bugs.append
        with patch.object(state, "take_events", on_step):
            executed = self._replicas.executor.execute(batch)
        queries = []
        for signed, outcome in zip(executed.requests, executed.outcomes, strict=True):
            request = signed.message
            place = batch.requests.index(signed)
            if request.id in executed.answers:
                queries.append((request, executed.answers[request.id]))
            else:
                self._check_request(request, outcome, [event for event in emitted if event[1] == place])
        for request, answer in queries:  # these see the state after the batch
            if answer is not None:
                self._check_request(request, answer, [])
        self._check_limits()
        return executed

    def _check_request(self, request: Request, outcome: Any, events: list[Any]) -> None:
        if request.kind not in (RequestKind.APPLICATION, RequestKind.QUERY):
            return
        require(outcome.results, "progress", "a request has no result:", outcome)
        require(all(event[2] < len(outcome.results) for event in events), "events", "of an operation without a result")
        client = outcome.name
        for number, (operation, result) in enumerate(zip(request.operations, outcome.results, strict=False)):
            call = self.sent[operation]
            self.model.events = []
            if request.kind is RequestKind.QUERY and call.action not in QUERIES:
                require(_code_of(result) == "bad_operation", "a query cannot write", call, result)
            else:
                self.check_call(call, client, result)
            own = [event for event in events if event[2] == number]
            require([event[3:] for event in own] == self.model.events, "events", call, own, self.model.events)
            for event in own:
                self._keep(event, client, is_of_timer=False)
                require(self._held(client) <= self._plan.event_bytes_max, "limit on events", call)

    def check_call(self, call: Call, client: str, result: bytes) -> None:
        model = self.model
        code = _code_of(result)
        self._seen[f"result {code or 'ok'}"] += 1
        if call.action == "misfit" and not model.is_newest_execution:
            return
        before = {name: len(rows) for name, rows in model.rows.items()}
        try:
            with model.atomic():
                if self._may_hit_limit(call, client, code):
                    raise Refused(code)
                expected = model.execute(call, client)
                for _, prefix, _, keys_max in self._rules("quota"):
                    table = prefix.decode().removesuffix("/")
                    if keys_max is not None and len(model.rows[table]) > max(keys_max, before[table]):
                        raise Refused("quota_exceeded")
        except Refused as refusal:
            require(code in refusal.args, f"refusal of {call.action}", call, "expected", refusal, "got", result)
        else:
            require(result[1:] == as_json(expected), f"result of {call.action}", call, as_json(expected), result)

    def _may_hit_limit(self, call: Call, client: str, code: str) -> bool:
        """The model does not count bytes exactly, so it only checks that such a refusal has a cause."""
        may_grow = call.action in ("put", "grow", "each", "fill", "later")
        match code:
            case "events_full":
                return (
                    may_grow and 1.1 * self._held(client) + 3 * len(call.encode()) + 3000 > self._plan.event_bytes_max
                )
            case "quota_exceeded":
                return may_grow and any(
                    rule[1] == f"{call.table}/".encode() and rule[2] for rule in self._rules("quota")
                )
            case "no_space":
                return may_grow and bool(self._rules("store-limit"))
            case "too_much_work":
                return call.action == "fill"
        return False

    def _rules(self, kind: str) -> list[Any]:
        return [rule for rule in self.model.rules if rule[0] == kind]

    # --- timers and migrations

    def _after_due_work(self, events: list[Any], bugs: list[BaseException]) -> None:
        self._forget_expired_events()
        for event in events:
            self._on_timer(event)
        for bug in bugs:
            self._on_failure(bug)
        for table in self._plan.tables.values():
            self._follow_migration(table)
        self._usage = {prefix: self._used_under(prefix) for prefix in self._limits()}

    def _on_timer(self, event: Any) -> None:
        model = self.model
        number, client, is_clerk, outcome = json.loads(event[4])
        pending = min([each for each in model.timers if each.number == number], default=None)
        require(pending, "a timer runs once", event)
        assert pending is not None
        model.timers.remove(pending)
        self._seen["timers"] += 1
        clock_ns = model.now_ns if pending.by_date else model.time_ns
        require(pending.at_ns <= clock_ns or self._replicas.is_restored, "no timer runs early", pending, clock_ns)
        require(("suspend", f"ring_{pending.table}") not in model.rules, "suspension", pending)
        require((client, is_clerk) == (pending.client, model.has_role(client, "clerk")), "a timer's client", event)
        require(outcome in ("", "duplicate", "migrating", "bad_key", "internal"), "a timer's writes", outcome)
        if not outcome:
            model.store(self._plan.tables[pending.table], pending.key, pending.row)
        self._keep(event, client, is_of_timer=True)
        require(self._held(client) <= 2 * self._plan.event_bytes_max, "limit on events", "of timers")

    def _on_failure(self, bug: BaseException) -> None:
        code = bug.code if isinstance(bug, ApplicationError) else str(bug)
        is_retry = code == "duplicate" and bool(self._excused)
        require(is_retry or code in ("events_full", "bad_key", "the service's own bug"), "due work fails", repr(bug))
        if code == "events_full" and self.model.is_newest_execution:
            of_timers = sum([event.size for event in self._events if event.is_of_timer])
            require(of_timers > self._plan.event_bytes_max // 2, "calls leave room for timers", bug)

    def _follow_migration(self, table: TablePlan) -> None:
        """The model does not know where a slice ends, so it looks at the rows' generations."""
        model = self.model
        keys = self._keys()
        newest = table.generation(model.version)
        complete = model.complete[table.name] = progress_of(keys, table.name).complete
        for name, row in model.rows[table.name].items():
            if row.generation == newest:
                continue
            is_convertible = model.is_convertible(table, row)
            if (self._keys().get(self._place(table, row)) or b"").startswith(b"%d:" % newest):
                require(is_convertible, "migration", "converted", row)
                model.store(table, row.key, model.current(table, row))
                self._seen["migrated rows"] += 1
            elif not is_convertible:
                self._excused.add((table.name, name))
            elif row.generation < table.generation(complete):
                require((table.name, name) in self._excused, "migration", "skipped", row)
        for name, row in model.rows[table.name].items():
            is_retried = (table.name, name) in self._excused and model.is_convertible(table, row)
            if is_retried and model.is_contested(table, row):
                self._contested.append(row)

    def is_settled(self) -> bool:
        return not self.model.timers and all(each.is_complete for each in self._replicas.state.reads.migrations())

    def check_settled(self) -> None:
        """Enough time has passed for all timers and migrations."""
        model = self.model
        if not model.is_newest_execution:
            return
        require(not model.timers, "every timer runs", model.timers)
        for report in self._replicas.state.reads.migrations():
            table = self._plan.tables[report.table]
            left = [row for row in model.rows[table.name].values() if row.generation < table.generation(model.version)]
            require(report.is_complete, "every migration finishes", report)
            sound = [row for row in left if model.is_convertible(table, row) and row not in self._contested]
            require(not sound, "only failing rows are set aside", sound)
            self._seen["rows set aside"] += len(left)

    # --- events

    def _keep(self, event: Any, client: str, *, is_of_timer: bool) -> None:
        offset, _, _, topic, data = event
        require(offset > self._last_offset, "offsets increase", event)
        self._last_offset = offset
        until_ns = self.model.time_ns + self._plan.event_seconds * SECOND
        self._events.append(Event(offset, topic, data, tenant_of(client), until_ns, is_of_timer))

    def _held(self, client: str) -> int:
        return sum([event.size for event in self._events if event.tenant == tenant_of(client)])

    def _forget_expired_events(self) -> None:
        floor = int.from_bytes(self._replicas.state._store.events.get(b"f") or b"")
        gone = [event for event in self._events if event.offset < floor]
        self._events = self._events[len(gone) :]
        time_ns = self.model.time_ns
        require(all(event.until_ns <= time_ns for event in gone), "no event is removed early", gone)
        is_overdue = self._events and self._events[0].until_ns + 6 * SECOND < time_ns
        require(gone or not is_overdue, "events expire", self._events[:1])

    def _check_events(self) -> None:
        state = self._replicas.state
        stored = Counter[bytes]()
        for _, record in state._store.events.range(b"l", b"m"):
            stored[b"t" + unpackb(record)[1].encode()] += len(record) + EVENT_OVERHEAD_BYTES
        accounts = {key: int.from_bytes(value) for key, value in state._store.events.range(b"t")}
        require(accounts == stored, "accounts of events", accounts, stored)
        if not self._events:
            return
        first = self._events[0].offset
        question = Subscription(first, first, b"news_t/").encode()
        answer = state.reads.poll_events(question, client=bytes(32), client_name="north/ada").answer
        require(bool(_code_of(answer)) != self.model.has_role("north/ada", "clerk"), "right to subscribe", answer)
        if not _code_of(answer):
            page = decode_answer(answer[1:])
            require(isinstance(page, EventPage), "subscription", "the events are gone before", page)
            assert isinstance(page, EventPage)
            wanted = [
                each[:3] for each in self._events if each.offset < page.next and each.topic.startswith(b"news_t/")
            ]
            require(list(page.events) == wanted and page.next > first, "subscription", page, wanted)

    # --- the store

    def _keys(self) -> Any:
        store = self._replicas.state._store
        store.begin_query()
        return store.application

    def _place(self, table: TablePlan, row: Row) -> bytes:
        name = table.name, as_json(row.key)
        if name not in self._places:
            declared = getattr(self._replicas.state.calls.service, table.name)
            key = msgspec.json.decode(name[1], type=declared.__orig_class__.__args__[0])
            self._places[name] = declared._key(None, key)
        return self._places[name]

    def _under(self, prefix: bytes) -> list[tuple[bytes, bytes]]:
        return list(self._keys().range(prefix, prefix[:-1] + b"0" if prefix else None))

    def _used_under(self, prefix: bytes) -> tuple[int, int]:
        items = self._under(prefix)
        return sum([1 + len(key) + len(value) + STORE_KEY_OVERHEAD_BYTES for key, value in items]), len(items)

    def _limits(self) -> dict[bytes, int]:
        limits = {prefix: size for _, prefix, size, _ in self._rules("quota") if size is not None}
        for _, size in self._rules("store-limit"):
            limits[b""] = size
        return limits

    def _check_limits(self) -> None:
        for prefix, limit in self._limits().items():
            used = self._used_under(prefix)[0]
            require(used <= max(limit, self._usage[prefix][0]), "quotas hold", prefix, used, limit)

    def check_store(self) -> None:
        """The store holds exactly the model's rows, entries and timers, so no refusal has left anything behind."""
        model = self.model
        for table in self._plan.tables.values():
            prefix = f"{table.name}/".encode()
            stored = self._under(prefix)
            rows = model.in_order(table)
            require([key for key, _ in stored] == [self._place(table, row) for row in rows], "rows", stored, rows)
            for (_, data), row in zip(stored, rows, strict=True):
                stamp = b"" if row.generation == 1 else b"%d:" % row.generation
                require(data == stamp + as_json(row.value), "rows", data, row)
            for index in table.indexes:
                entries = [prefix + key for _, key in self._under(f"$indexes/{index.name}/".encode())]
                implied = [self._place(table, row) for _, row in model.in_index(table, index)]
                require(entries == implied, "an index equals what its table implies", index, entries, implied)
        reads = self._replicas.state.reads
        require(reads.store_bytes == self._used_under(b"")[0], "size of the store", reads.store_bytes)
        for prefix, usage, _ in reads.quotas:
            require(tuple(usage) == self._used_under(prefix), "usage of a quota", prefix, usage)
        self._check_timers()
        self._check_events()

    def _check_timers(self) -> None:
        calls = 0
        for clock in (b"$", b"$date-"):
            queued = [key.split(b"/")[1:3] for key, _ in self._under(clock + b"timers/")]
            turns = dict([key.split(b"/")[:0:-1] for key, _ in self._under(clock + b"turns/")])
            require(turns.keys() == dict(queued).keys(), "each tenant with timers has a turn", turns, queued)
            reached_ns = max(self.model.time_ns, self.model.now_ns if clock != b"$" else 0)
            is_in_time = all(int(turns[tenant]) <= max(int(time), reached_ns) for tenant, time in queued)
            require(is_in_time or self._replicas.is_restored, "no timer runs late", turns, queued)
            calls += len(queued)
        if self.model.is_newest_execution:
            require(calls == len(self.model.timers), "no timer is lost", calls, self.model.timers)


def _code_of(result: bytes) -> str:
    decoded = decode_result(result)
    return decoded.code if isinstance(decoded, NotOk) else ""
