"""Expressions that the depot evaluates inside an operation.  Each is one way of using or misusing the framework.

The recordings contain the value or the exception of each expression, its work, and how deep the service may already be
when it evaluates the expression.  They are strings so that a line of a recording shows what was done.
"""

from .samples import SAMPLES

WRITES = [
    # --- tables
    "self.notes.put(ctx, 'short', '')",
    "self.notes.put(ctx, 'long', 'x' * 600)",
    "[self.notes.put(ctx, 'edge', 'x' * size) for size in (46, 47, 254, 255, 510, 511)]",
    "self.notes.put(ctx, 'bad', '\\ud800')",
    "self.notes.put(ctx, 'bad', 1)",
    "self.notes.put(ctx, 'bytes', b'abc')",
    "self.notes.put(ctx, 'k' * 5000, '')",
    "self.notes.delete(ctx, 'edge')",
    "self.notes.delete(ctx, 'missing')",
    "self.rows_int.put(ctx, 9, 10**300)",
    "self.rows_list.put(ctx, 9, (1, 2))",
    "self.rows_dataclass.put(ctx, 9, {'y': 1})",
    "self.rows_date.put(ctx, 9, NOON)",
    "self.rows_datetime.put(ctx, 9, datetime(2027, 1, 1))",
    "self.rows_datetime.put(ctx, 9, datetime.fromisoformat('0001-01-01T00:00+01:00'))",
    "self.rows_decimal.put(ctx, 9, Decimal('0.001'))",
    "self.rows_decimal.put(ctx, 9, Decimal('1E36'))",
    "self.rows_decimal.put(ctx, 9, Decimal('NaN'))",
    "self.rows_whole_decimal.put(ctx, 9, Decimal(-1))",
    "self.rows_record.put(ctx, 9, {'printedText': '', 'fee': 1})",
    "self.rows_record.put(ctx, 9, [])",
    "self.rows_tuple.put(ctx, 9, ('a',))",
    # --- indexes
    "[self.crates.put(ctx, ('ab'[at % 2], at), Crate(f'c{at}', at // 2 or None)) for at in range(8)]",
    "self.crates.put(ctx, ('a', 2), Crate('c2', 1))",
    "self.crates.put(ctx, ('a', 4), Crate('moved', 5))",
    "self.crates.put(ctx, ('a', 9), Crate('c2', 1))",
    "self.crates.put(ctx, ('a', 9), Crate('c' * 5000, 1))",
    "self.crates.put(ctx, ('a0', 0), Crate('next to a', 7)), ctx.store.put(b'fees0', b'')",
    "self.crates.put(ctx, ('a.', 0), Crate('before a', 8))",
    "self.crates.delete(ctx, ('b', 7))",
    "self.crates.delete(ctx, ('b', 6))",
    "undone(ctx, lambda: (ctx.store.delete(b'crates/a/%020d' % 2), self.by_code.get(ctx, 'c2')))",
    # --- events and timers
    "self.news.emit(ctx, 'k' * 300, '')",
    "ctx.emit(b'raw', b'\\xff')",
    "ctx.emit(b'raw', b'', tenant='')",
    "ctx.emit('raw', b'')",
    "self.ring.schedule(ctx, ctx.time_ns + 2 * 10**9, 'by the clock')",
    "self.ring.schedule(ctx, -1)",
    "self.ring.schedule(ctx, 1 << 70, text='never')",
    "self.ring.schedule(ctx, ctx.now + timedelta(seconds=1), 'by the date')",
    "self.ring.schedule(ctx, ctx.now, 'overdue')",
    "self.ring.schedule(ctx, NOON.replace(year=9000), 'never')",
    "self.ring.schedule(ctx, datetime(2027, 1, 1))",
    "self.ring.schedule(ctx, DAY)",
    # --- savepoints
    "self.put(ctx, 'inner', 'kept')",
    "self.put(ctx=ctx, key='inner', value='named')",
    "self.spoil(ctx, 'inner')",
    "undone(ctx, lambda: None)",
    "undone(ctx, lambda: (self.put(ctx, 'inner', 'undone'), self.values.count(ctx)))",
    "ctx.store.put(b'raw/d', b'1'), undone(ctx, lambda: ctx.store.put(b'raw/d', b'2'))",
    'self.apply(ctx, b\'["get",{"key":"inner"}]\')',
    "type(self).put('a', 'b')",
    # --- the store and the context
    "ctx.store.put(b'raw/a', bytes(8192), counts_as=7)",
    "ctx.store.put(b'raw/b', b'', -1)",
    "ctx.store.put(b'raw/b', b'1'), ctx.store.put(b'raw/c', b'2'), list(ctx.store.range(b'raw/b', b'raw0'))",
    "ctx.store.delete(b'raw/c'), ctx.store.count(b'raw/', b'raw0')",
    "ctx.store.defer('note', 100), list(ctx.store.deferred)",
    "ctx.store.keeping_work",
    "ctx.offset",
    "ctx.grants_of('eve') is None",
    "ctx.read_only().seq",
]

READS = [
    "None",
    # --- tables
    "self.notes.get(ctx, 'short')",
    "self.notes.get(ctx, 'long')",
    "self.notes.get(ctx, 'missing', default=7)",
    "self.notes.require(ctx, 'long')",
    "self.notes.require(ctx, 'missing')",
    "self.notes.has(ctx, 'short')",
    "self.notes.count(ctx)",
    "self.notes.count(ctx, 'short')",
    "list(self.notes.items(ctx))",
    "self.notes.page(ctx)",
    "self.keys_int.get(ctx, 10**30)",
    "self.keys_int.get(ctx, True)",
    "next(self.keys_str.items(ctx, after='a'), None), self.keys_str.page(ctx, cursor='61', limit=1).cursor",
    "self.keys_uuid.get(ctx, 'text')",
    "self.crates.get(ctx, 'a')",
    "self.crates.get(ctx, ('a', 2))",
    "self.crates.count(ctx, 'a')",
    "list(self.crates.items(ctx, 'a', after=('a', 0), limit=2))",
    "list(self.crates.items(ctx, after=('b', 3), reverse=True))",
    "self.crates.page(ctx, 'b', limit=0)",
    "self.crates.page(ctx, cursor=self.crates.page(ctx, limit=2).cursor).items[0].key",
    "self.crates.page(ctx, cursor='62', limit=2, reverse=True).items[0].row",
    "self.crates.page(ctx, cursor='6A')",
    "self.crates.page(ctx, 'nobody')",
    # --- indexes
    "self.by_code.get(ctx, 'c2')",
    "self.by_code.get(ctx, 'c')",
    "self.by_code.get(ctx, 1.5)",
    "self.by_code.get(ctx, Decimal('Infinity'))",
    "self.by_code.count(ctx)",
    "self.by_code.name, self.by_code.unique, self.by_code.since, self.by_code.retired, self.by_code.table.retired",
    "self.by_shelf.get(ctx, 1)",
    "self.by_shelf.count(ctx, Decimal('1.0'))",
    "self.by_shelf.count(ctx, start=2, stop=5)",
    "self.by_shelf.count(ctx, start='a')",
    "list(self.by_shelf.items(ctx, 99))",
    "list(self.by_place.items(ctx))",
    "list(self.by_place.items(ctx, start=1))",
    "list(self.by_place.items(ctx, 1, start='c', stop='d', limit=1, reverse=True))",
    "self.by_place.get(ctx, (None, 'c0'))",
    "self.by_place.page(ctx, 99)",
    "self.by_place.page(ctx, 1, limit=1)",
    "self.by_place.page(ctx, start=1, stop=9, cursor='ff', limit=2, reverse=True)",
    # --- sealed values
    "PRICE.reveal(ctx, *SEALED['\"70.00\"'], PLACE)",
    "PRICE.reveal(ctx, *SEALED['\"70.00\"'], ('vase', 8))",
    "PRICE.reveal(ctx, *SEALED['\"70.00\"'], ['vase'])",
    "PRICE.reveal(ctx, *SEALED['70'], PLACE)",
    "PRICE.reveal(ctx, *SEALED['{'], PLACE)",
    # --- the store
    "ctx.store.get(b'raw/a')",
    "ctx.store.peek(b'raw/a')",
    "ctx.store.count()",
    "list(ctx.store.range(start=b'notes/', end=b'notes0', limit=1, reverse=True))",
    "ctx.store.charge(1)",
    "ctx.store.charge(OPERATION_WORK_MAX)",
    "ctx.store.surcharge(1)",
    "ctx.store.work",
    "ctx.store.rules is None",
    # --- the context
    "ctx.time_ns, ctx.now_ns, ctx.seq, ctx.version, ctx.is_full, ctx.lost_offsets, sorted(ctx.suspended)",
    "ctx.client_name, ctx.user, ctx.client",
    "ctx.now",
    "ctx.tenant",
    "ctx.member",
    "tenant_of('north/ada')",
    "ctx.require('clerk')",
    "ctx.require(ROOT)",
    "ctx.grants.holds(ACT_FOR_USERS), ctx.grants.name",
    "ctx.grants.writes",
    "ctx.grants.may('read', b'a', b'b')",
    "ctx.grants.around('write', b'a1')",
    "ctx.grants.alike('read', b'a1'), ctx.grants.alike('read', b'x'), ctx.grants.alike('read', b'')",
    "ctx.grants.permit('read', b'x', b'x\\0')",
    "ctx.grants.permit('read', b'', None)",
    "Grants('eve', frozenset([ROOT]), ()).writes",
    # --- the rest
    "self.get(ctx, 'inner')",
    'self.query(ctx, b\'["get",{"key":"inner"}]\')',
    "self.news.prefix(), self.news.prefix('a/b')",
    "self.news.decode(ServiceEvent(Offset(1), b'news/a%2Fb/', b'\"c\"'))",
    "Offset(5) + 1, Offset(5) - 1, Offset(5) - Offset(2)",
    "isinstance(self.by_code, Index), isinstance(self.ring, Timer), ReadStore in ReadWriteStore.__mro__",
    "StateMachine.event_retention(self, ctx.version)",
    "self.provable(b'raw/a')",
    "self.due_ns(ctx.store)",
    "self.due_ns_by_clock(ctx.store, ctx.version)",
    "[(e.code, e.message, e.executed, int(e.exit_code)) for e in [ApplicationError(DENIED, 'no')]]",
    "self.ring.has_callers, self.ring.exists_in(1)",
    "CLOCK_ERROR_NS, Access.__args__, self.due_calls_max, EventRetention(), DueTimes()",
    "Decimal(2) / 3, round(Decimal('0.125'), 2)",
]

# These depend on the version of the service, and on the progress of the migration.
OF_PARCELS = [
    "self.parcels.get(ctx, 3).tons",
    "self.parcels.get(ctx, 290).tons",
    "self.parcels.put(ctx, 291, self.parcels.require(ctx, 291))",
    "self.parcels.delete(ctx, 292)",
    "[parcel.tons for _, parcel in self.parcels.items(ctx, limit=2, reverse=True)]",
    "self.by_owner.page(ctx, 'ada', limit=1, reverse=True).cursor",
    "self.by_note.count(ctx)",
    "self.drafts.put(ctx, 'a', 'draft')",
    "self.drafts.get(ctx, 'a')",
    "self.rumours.emit(ctx, 'a', 1)",
    "self.fees.get(ctx, 'old')",
    "self.fees.put(ctx, 'new', 5)",
]
OF_SECOND_RELEASE = ["self.by_tons.count(ctx)", "self.by_tons.get(ctx, 6)", "self.by_tons.get(ctx, 14)"]


def _of_types() -> list[str]:
    probes = []
    for name, sample in SAMPLES.items():
        value = f"VALUES['{name}']"
        probes += [f"self.rows_{name}.put(ctx, 0, {value})", f"self.by_{name}.count(ctx, {value})"]
        if sample.is_key:
            probes += [f"self.keys_{name}.put(ctx, {value}, 0)", f"next(self.keys_{name}.items(ctx))"]
    for name in ("int", "str", "record", "checked_record"):
        value = f"VALUES['{name}']"
        probes += [
            f"self.rows_{name}.get(ctx, 0)",
            f"self.events_{name}.emit(ctx, '', {value})",
            f"self.repeat_{name}.schedule(ctx, 1 << 62, {value})",
        ]
    return probes


OF_TYPES = _of_types()
ALL = frozenset([*WRITES, *READS, *OF_PARCELS, *OF_SECOND_RELEASE, *OF_TYPES])
