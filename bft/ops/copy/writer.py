"""Moves a database from one certified state to the next, in a single transaction."""

import json
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final, NamedTuple

from bft.errors import ConfigurationError
from bft.execution.position import position_in
from bft.ops.copy.comparison import differences_in, id_ranges, range_from
from bft.ops.copy.tables import SET_ASIDE, SourceTable, id_of, rows_of
from bft.ops.progress import Report, ignore
from bft.ops.sql.database import ColumnType, Database, DatabaseUnavailable, Format, Row, SqlTable
from bft.protocol.contract.units import moment_at
from bft.state.snapshot import Snapshot
from bft.state.system_records import SystemRecord

_HEAD: Final = SqlTable(
    "bft_copy",
    {
        "time": ColumnType.TIMESTAMP,
        "cluster": ColumnType.TEXT,
        "service": ColumnType.TEXT,
        "version": ColumnType.BIGINT,
        "seq": ColumnType.BIGINT,
        "time_ns": ColumnType.BIGINT,
        "next_offset": ColumnType.BIGINT,
        "root": ColumnType.TEXT,
    },
    ("cluster",),
)
_TABLES: Final = SqlTable("bft_tables", dict.fromkeys(("name", "columns", "layout"), ColumnType.TEXT), ("name",))
FORMAT: Final = Format("bftc", 1, "a copy", _HEAD.name)
_CHUNK_ROWS: Final = 2000


class Head(NamedTuple):
    """Identifies the state that a copy contains."""

    cluster: str
    service: str
    version: int  # the version of the service
    seq: int  # the last batch
    time_ns: int  # the time of that batch, since 1970
    next_offset: int  # the offset of the first event that the state does not reflect
    root: str

    @classmethod
    def of(cls, state: Snapshot, *, cluster: str, service: str) -> Head:
        position, versions = position_in(state)
        return cls(
            cluster=cluster,
            service=service,
            version=versions.service,
            seq=position.seq,
            time_ns=int.from_bytes(state.get(SystemRecord.WALL_CLOCK.tree_key()) or b""),
            next_offset=position.next_offset,
            root=state.root.hex(),
        )


class Copied(NamedTuple):
    """The latest write of a `CopyWriter`."""

    head: Head
    tables: Sequence[SourceTable]
    state: Snapshot
    loaded: set[str]  # the tables whose rows it has all replaced


def stored_head(database: Database) -> Head | None:
    """Return the head of a copy, or None if it has no usable one.  Call this within a transaction."""
    rows = database.select(_HEAD, *Head._fields) if database.is_initialised(FORMAT) else []
    if len(rows) != 1:
        return None
    head = Head(*rows[0])
    has_types = all(isinstance(value, kind) for value, kind in zip(head, Head.__annotations__.values(), strict=True))
    if not (has_types and re.fullmatch("([0-9a-f]{2})*", head.root)):
        return None
    statement = f"SELECT 1 FROM {database.qualified(_HEAD.name)} WHERE time = ?"
    return head if database.execute(statement, _time_of(head)) else None


def stored_layouts(database: Database) -> dict[str, str]:
    """Return the `SourceTable.layout` with which each table was written.  Call this within a transaction."""
    return dict(database.select(_TABLES, "name", "layout"))


class CopyWriter:
    """Writes the copy in one database.  The constructor and all methods may raise BftError."""

    def __init__(self, database: Database, progress: Report = ignore, report: Report = ignore) -> None:
        self.copied: Copied | None = None
        self._report = report
        self._database = database
        self._progress = progress
        with database.transaction():
            self.head = stored_head(self._database)  #: None before the first load
            self.set_aside = self._count_set_aside() if self.head else 0

    def check(self) -> None:
        """Raise DatabaseUnavailable unless the database is reachable and still contains `head`."""
        with self._database.transaction():
            self._require_own_head()

    def write(self, head: Head, tables: Sequence[SourceTable], new: Snapshot, old: Snapshot | None) -> None:
        """Make the database contain `new`, whose `head` and `tables` are given.

        `old` is the state of the current `head`.  If it is None, all rows are replaced.  May also raise StateDamage.
        """
        database = self._database
        with database.transaction():
            self._require_own_head()
            if not database.is_initialised(FORMAT):
                database.initialise(FORMAT, (_HEAD, _TABLES, SET_ASIDE))
            self._follow_renames(tables)
            self._require_no_foreign_keys(tables)
            kept = self._prepare_tables(tables, keep_rows=old is not None)
            for table in tables:
                if old is not None and table.sql.name in kept:
                    self._update(table, new, old)
                else:
                    self._load(table, new)
                database.index_key(table.sql)
            database.replace_rows(_HEAD, [(_time_of(head), *head)])
            set_aside = self._count_set_aside()
        self.head = head
        self.set_aside = set_aside
        self.copied = Copied(head, tables, new, {table.sql.name for table in tables} - kept)

    def repair(self, copied: Copied, table: SourceTable, start: bytes) -> tuple[bytes | None, Counter[str]]:
        """Make the table's next range of keys equal the latest write.  Return its end, and the rows that differed."""
        database = self._database
        state = copied.state
        with database.transaction():
            self._require_own_head()
            if database.has_columns_of(table.sql):
                keys = range_from(table, state, start)
                counts = differences_in(database, table, state, keys)
                if counts:
                    self._require_no_foreign_keys([table])
                    for sql, first, end in id_ranges(table, keys):
                        database.delete_between(sql, first, end)
                    self._insert(table, state, keys.keys)
                    self.set_aside = self._count_set_aside()
                return keys.end, counts
        self.write(copied.head, copied.tables, state, state)
        return None, Counter()

    def _require_own_head(self) -> None:
        if stored_head(self._database) != self.head:
            raise DatabaseUnavailable(f"{self._database.name} was changed by another program")

    def _count_set_aside(self) -> int:
        count: int = self._database.execute(f"SELECT count(*) FROM {self._database.qualified(SET_ASIDE.name)}")[0][0]
        return count

    def _require_no_foreign_keys(self, tables: Sequence[SourceTable]) -> None:
        """A changed row is deleted and inserted again, which a foreign key would refuse or pass on to other rows."""
        for table in tables:
            foreign_keys = self._database.foreign_keys_to(table.sql.name)
            if foreign_keys:
                raise self._obstacle(f"foreign key {foreign_keys[0]}", f"the rows of {table.sql.name} get replaced")

    def _obstacle(self, what: str, why: str, remedy: str = "drop it") -> ConfigurationError:
        return ConfigurationError(
            f"{self._database.name}: the {what} is in the way, because {why}; {remedy}, and try again"
        )

    # --- tables and columns

    def _own_columns(self) -> dict[str, list[str]]:
        """Return the columns with which each table was written."""
        own_columns = {}
        for name, columns in self._database.select(_TABLES, "name", "columns"):
            with suppress(TypeError, ValueError):  # another program has changed the row
                own_columns[name] = list(json.loads(columns))
        return own_columns

    def _follow_renames(self, tables: Sequence[SourceTable]) -> None:
        """Rename tables and columns in place, so that the users' views, indexes and privileges remain."""
        database = self._database
        renamed = [table for table in tables if table.former_names or table.former_columns]
        own_columns = self._own_columns() if renamed else {}
        for table in renamed:
            name = table.sql.name
            found = next((each for each in (name, *table.former_names) if each in own_columns), None)
            if found is None:
                continue
            existing = database.columns(found)
            outdated = [each for each in existing if each in table.former_columns and each not in table.sql.columns]
            if not existing or (found == name and not outdated):
                continue
            database.lock_tables([found])
            if found != name:
                self._rename_table(table.sql._replace(name=found), name)
            for column in outdated:
                database.rename_column(name, column, table.former_columns[column])
            columns = [table.former_columns[each] if each in outdated else each for each in own_columns[found]]
            statement = f"UPDATE {database.qualified(_TABLES.name)} SET name = ?, columns = ? WHERE name = ?"
            database.execute(statement, name, json.dumps(columns), found)

    def _rename_table(self, table: SqlTable, name: str) -> None:
        database = self._database
        if name.lower() != table.name.lower() and database.columns(name):
            raise self._obstacle(f"table or view {name}", "the service now has a table with that name", "rename it")
        database.drop_key_index(table)
        database.rename_table(table.name, name)
        statement = f"UPDATE {database.qualified(SET_ASIDE.name)} SET table_name = ? WHERE table_name = ?"
        database.execute(statement, name, table.name)

    def _prepare_tables(self, tables: Sequence[SourceTable], *, keep_rows: bool) -> set[str]:
        """Create, alter and drop tables as necessary.  Return the names of those that have kept their rows."""
        database = self._database
        layouts = stored_layouts(database)
        own_columns = self._own_columns()
        altered = {table.sql.name for table in tables if not database.has_columns_of(table.sql)}
        unchanged = {table.sql.name for table in tables if keep_rows and layouts.get(table.sql.name) == table.layout}
        kept = unchanged - altered
        if len(kept) == len(tables) == len(layouts):
            return kept
        dropped = layouts.keys() - {table.sql.name for table in tables}
        database.lock_tables(altered | dropped)  # before any row is deleted, so that a failed attempt costs nothing
        for name in sorted(unchanged & altered):
            self._report(f"loading {name} again, because the table is missing or has other columns")
        additions = database.additions()
        for name in (dropped | {table.sql.name for table in tables}) - kept:
            database.execute(f"DELETE FROM {database.qualified(SET_ASIDE.name)} WHERE table_name = ?", name)
        for name in dropped:
            database.execute(f"DROP TABLE IF EXISTS {database.qualified(name)}")
        for table in tables:
            if table.sql.name not in kept:
                self._make_empty(table.sql, own_columns.get(table.sql.name, []))
        lost = additions - database.additions()
        if lost:
            raise self._obstacle(min(lost), "it uses a table or a column that the service no longer has")
        database.replace_rows(
            _TABLES, [(each.sql.name, json.dumps([*each.sql.columns]), each.layout) for each in tables]
        )
        return kept

    def _make_empty(self, table: SqlTable, own_columns: list[str]) -> None:
        """Provide the table without rows.  An existing one is altered, so that its views and indexes remain."""
        database = self._database
        existing = database.columns(table.name)
        if not existing:
            database.create(table)
            return
        if database.has_columns_of(table):
            database.clear(table)
            return
        if not own_columns:
            raise self._obstacle(
                f"table or view {table.name}", "the service now has a table with that name", "rename it"
            )
        database.drop_key_index(table)
        database.clear(table)
        for name in existing:
            if name not in own_columns:
                raise self._obstacle(
                    f"column {name} of {table.name}",
                    "its values would be lost when a row changes",
                    "move it to a table of your own",
                )
            if name not in table.columns:
                database.drop_column(table.name, name)
        for name, kind in table.columns.items():
            if name not in existing:
                database.add_column(table.name, name, kind)
            elif not database.is_type_for(existing[name], kind):
                database.change_type(table.name, name, kind)

    # --- rows

    def _load(self, table: SourceTable, state: Snapshot) -> None:
        end = table.end
        total = state.usage(table.prefix, end).keys
        done = 0
        keys = (leaf.keys[at] for leaf, places in state.runs(table.prefix, end) for at in places)
        for chunk in _chunks(keys, state):
            self._insert(table, state, chunk)
            done += len(chunk)
            self._progress(f"loading {table.sql.name}: {done:,} of {total:,} rows")

    def _update(self, table: SourceTable, new: Snapshot, old: Snapshot) -> None:
        """Replace the rows that differ.  All deletions come first, so two rows can swap a value in a unique index."""
        end = table.end
        for chunk in _chunks(old.keys_differing_in(new, table.prefix, end), old):
            self._database.delete(table.sql, [id_of(key.removeprefix(table.prefix)) for key in chunk])
            if self.set_aside:
                self._database.delete(SET_ASIDE, [id_of(key) for key in chunk])
        done = 0
        for chunk in _chunks(new.keys_differing_in(old, table.prefix, end), new):
            # Another program may have inserted a row with the id of a new one.
            self._database.delete(table.sql, [id_of(key.removeprefix(table.prefix)) for key in chunk])
            self._insert(table, new, chunk)
            done += len(chunk)
            self._progress(f"updating {table.sql.name}: {done:,} rows")

    def _insert(self, table: SourceTable, state: Snapshot, tree_keys: list[bytes]) -> None:
        set_aside: list[Row] = []
        self._database.insert(table.sql, rows_of(table, state, tree_keys, set_aside))
        if set_aside:
            self._database.insert(SET_ASIDE, set_aside)


def _time_of(head: Head) -> str:
    return moment_at(head.time_ns).isoformat(" ", "microseconds").removesuffix("+00:00")


def _chunks(keys: Iterable[bytes], state: Snapshot) -> Iterator[list[bytes]]:
    """Group a state's keys.  The nodes that were read for one group are not needed again, so they are forgotten."""
    remaining = iter(keys)
    while chunk := list(islice(remaining, _CHUNK_ROWS)):
        yield chunk
        state.blocks.clear_cache()
