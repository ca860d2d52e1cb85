"""Copies states without a network, and compares the result with the rows that the service's own code reads."""

import json
import re
from contextlib import closing
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

from bft.execution.replicated_state import ReplicatedState
from bft.ops.copy.scrub import Scrub
from bft.ops.copy.tables import id_of, typed_tables
from bft.ops.copy.writer import CopyWriter, Head
from bft.ops.progress import ignore
from bft.protocol.values.names import CURRENT, current_schema, with_names
from bft.protocol.values.scalars import is_scalar, value_in
from bft.protocol.values.schema import alternative_for, alternatives, without_later_fields
from bft.service import Context, Service, Table, operation
from bft.service.typed import tables_of
from bft.state.blocks import Blocks
from bft.state.snapshot import Snapshot
from bft.testing import ServiceHarness
from tests.helpers.sql.databases import Reports, exact_json


class DirectCopy:
    def __init__(self, reports: Reports) -> None:
        self.reports = reports
        self.reported: list[str] = []
        self._copied: Snapshot | None = None

    def update(self, state: ReplicatedState, seq: int, *, scrubs: bool = True) -> None:
        """Copy the checkpoint that was just taken, and by default compare and repair all rows afterwards."""
        held = state.checkpoints.snapshot_at(seq)
        assert held is not None
        snapshot = Snapshot.from_export(Blocks(), held.export())
        head = Head.of(snapshot, cluster="test", service="test:Test")
        declarations = json.loads(state.release.encoded_declarations(head.version))
        tables = typed_tables(snapshot, declarations, has_scalar_types=self.reports.is_postgres)
        with closing(self.reports.open()) as database:
            writer = CopyWriter(database, report=self.reported.append)
            writer.write(head, tables, snapshot, self._copied)
            if scrubs:
                assert writer.copied is not None
                writer.copied.loaded.clear()
                Scrub(60, self.reported.append, ignore).run_if_due(writer)
        self._copied = snapshot

    def compare(self, state: ReplicatedState) -> int:
        """Assert that each row is either copied exactly or listed with good reason.  Return how many were copied."""
        assert not [line for line in self.reported if line.startswith("repaired")]
        listed = self.reports.rows("SELECT table_name, key FROM bft_set_aside")
        compared = 0
        for table in tables_of(type(state.calls.service)):
            copied = {row["bft_id"]: row for row in self.reports.records(table.name)}
            for key, data in list(table._stored(state.reads._begin(b"", "").store, b"")):
                ctx = state.reads._begin(b"", "")
                if id_of(key) in copied:
                    self._compare_row(table, ctx.version, copied.pop(id_of(key)), *table._decoded(ctx, key, data))
                    compared += 1
                else:
                    assert table._is_behind(ctx.store, key, ctx.version)
                    listed.remove((table.name, self._escaped(key.decode())))
            assert not copied
        assert not listed
        return compared

    def _compare_row(self, table: Table[Any, Any], version: int, found: dict[str, Any], key: Any, row: Any) -> None:
        overflow = found.pop("bft_overflow", None) or {}
        for name, digits in (json.loads(overflow) if isinstance(overflow, str) else overflow).items():
            if not self.reports.is_postgres:
                assert found[name] == float(digits)
                found[name] = int(digits)
        for name in [name for name in found if f"{name}_exact" in found]:
            digits = found.pop(f"{name}_exact")
            assert found[name] == (digits and float(digits))
            found[name] = digits and Decimal(digits)
        parts = key if isinstance(key, tuple) else (key,)
        for at, part in enumerate(parts, 1):
            assert found.pop("key" if len(parts) == 1 else f"key_{at}") == self._scalar(part)
        schema = table.rows.declaration(version)
        as_json = without_later_fields(json.loads(table.rows.dumps(row)), schema)
        as_json = with_names(as_json, schema, CURRENT)
        schema = current_schema(schema)
        if "properties" in schema:
            for name, field in schema["properties"].items():
                self._compare_value(found.pop(name), field, getattr(row, name, as_json[name]), as_json[name])
        else:
            self._compare_value(found.pop("value"), schema, row, as_json)
        assert found.keys() == {"bft_id"}

    def _compare_value(self, found: Any, schema: dict[str, Any], value: Any, as_json: Any) -> None:
        types = {each["type"] for each in alternatives(schema)} - {"null"}
        kinds = {each.get("format", each["type"]) for each in alternatives(schema)} - {"null"}
        if value is None or types in ({"string"}, {"integer"}, {"boolean"}) or kinds == {"integer", "decimal"}:
            assert found == self._scalar(value)
        else:
            decoded = found if self.reports.is_postgres else exact_json(found)
            assert decoded == self._escaped(self._nested(as_json, schema))

    def _nested(self, value: Any, declared: dict[str, Any]) -> Any:
        """Return a part of a JSON column as the manual says that it is stored."""
        schema = alternative_for(value, declared, "a value")
        if isinstance(value, list):
            places = schema["prefixItems"] if "prefixItems" in schema else [schema.get("items", {})] * len(value)
            return list(map(self._nested, value, places, strict=True))
        if isinstance(value, dict):
            fields: dict[str, Any] = (
                schema["properties"] if "properties" in schema else dict.fromkeys(value, schema["additionalProperties"])
            )
            return {name: self._nested(value[name], field) for name, field in fields.items()}
        if not is_scalar(schema):
            return value
        if schema["format"] == "decimal":
            return Decimal(value)
        return value if self.reports.is_postgres else _in_sqlite(value_in(value, schema["format"]))

    def _scalar(self, value: Any) -> Any:
        """Return a value as the manual says that it is stored."""
        if isinstance(value, Enum):
            value = value.value
        return self._escaped(value) if self.reports.is_postgres else _in_sqlite(value)

    def _escaped(self, value: Any) -> Any:
        match value:
            case str() if self.reports.is_postgres:
                return re.sub("[\0␀]", lambda found: "␀0" if found[0] == "\0" else "␀␀", value)
            case list():
                return [self._escaped(item) for item in value]
            case dict():
                return {self._escaped(key): self._escaped(item) for key, item in value.items()}
        return value


def _in_sqlite(value: Any) -> Any:
    match value:
        case timedelta():
            return _in_sqlite(value // timedelta(microseconds=1))
        case datetime():
            moment = value.astimezone(UTC)
            return f"{moment.date()} {moment:%H:%M:%S.%f}".removesuffix(".000000")
        case date() | UUID():
            return str(value)
    return value


class Copied:
    """A service under version 1, and its copy."""

    def __init__(self, service: type[Service], reports: Reports) -> None:
        self.harness = ServiceHarness(service())
        self.harness.version = 1
        self.calls: Any = self.harness.service(service)
        self._copy = DirectCopy(reports)
        self.reported = self._copy.reported
        self._seq = 0

    def update(self, *, scrubs: bool = True) -> None:
        self._seq += 1
        self.harness._state.checkpoints.take(self._seq)
        self._copy.update(self.harness._state, self._seq, scrubs=scrubs)

    def equal_rows(self) -> int:
        self.update()
        return self._copy.compare(self.harness._state)

    def upgrade(self, version: int) -> None:
        self.harness.version = version
        self.harness.wait(10)


def one_table(key_type: Any, row_type: Any, name: str = "rows", **options: Any) -> type[Service]:
    table = Table[key_type, row_type](**options)

    def put(_: Service, ctx: Context, key: key_type, row: row_type) -> None:
        table.put(ctx, key, row)

    def store(_: Service, ctx: Context, key: bytes, value: bytes) -> None:
        ctx.store.put(key, value)

    return type("OneTable", (Service,), {name: table, "put": operation(put), "store": operation(store), "version": 2})
