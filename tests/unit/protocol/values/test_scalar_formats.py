"""Every format in the table of scalars works in each module that has a case for each format."""

import re
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any, NamedTuple
from uuid import UUID

import pytest
from msgspec.inspect import type_info

from bft.client.typed.spellings import respelled
from bft.client.typed.tables import as_part
from bft.errors import ApplicationError
from bft.gateways.http.openapi import _spelled
from bft.ops.copy.columns import key_column, value_column
from bft.protocol.rules.refusals import FORMAT_WORDS
from bft.protocol.values.keys import key_part, sortable
from bft.protocol.values.scalars import TYPE_OF_FORMAT, places, schema_of, value_in
from bft.service.table_selection import _meanings


class Example(NamedTuple):
    declared: Any
    smaller: Any
    value: Any
    text: str
    foreign_text: str  # as another language may write it
    openapi_keyword: str  # "x-format" if the standard format would mislead a generator of clients

    @property
    def schema(self) -> Any:
        return schema_of(type_info(self.declared), "an example")


NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)
HOUR = timedelta(hours=1)
EXAMPLES = {
    "date-time": Example(datetime, NOON - HOUR, NOON, "2026-03-01T12:00:00Z", "2026-03-01 13:00+01", "format"),
    "date": Example(date, date(999, 1, 1), NOON.date(), "2026-03-01", "2026-03-01", "format"),
    "duration": Example(timedelta, -HOUR, HOUR / 2, "PT1800S", "PT0.5H", "x-format"),
    "uuid": Example(UUID, UUID(int=9), UUID("a" * 32), "aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa", "A" * 32, "format"),
    "decimal": Example(Annotated[Decimal, places(2)], Decimal(9), Decimal("10.50"), "10.50", "1.05E1", "x-format"),
}


@pytest.fixture(params=TYPE_OF_FORMAT)
def example(request) -> Example:
    return EXAMPLES[request.param]


def test_a_key_of_each_format_is_read_back_and_sorts_by_value(example):
    part = key_part(example.declared, "a table", is_last=True)
    assert part.decode(part.encode(example.value)) == example.value
    assert part.encode(example.smaller) < part.encode(example.value)
    assert sortable(example.smaller) < sortable(example.value)


def test_a_client_can_select_each_format_in_an_index(example):
    assert as_part(example.value) == example.text
    assert sortable(example.value) in _meanings(example.text)


def test_a_text_has_only_one_format(example):
    for other in TYPE_OF_FORMAT.keys() - {example.schema["format"]}:
        with pytest.raises(ValueError, match="expected format"):
            value_in(example.text, other)


def test_each_format_has_the_same_sql_value_as_a_key_and_as_a_field(example):
    part = key_part(example.declared, "a table", is_last=True)
    key = key_column(part.type, is_last=True)
    field = value_column(example.schema, has_scalar_types=True)
    assert field.convert is not None
    assert key.type == field.type
    assert key.convert(part.encode(example.value)) == field.convert(example.text)


def test_each_format_is_respelled_or_refused_in_its_own_words(example):
    arguments = {"properties": {"value": example.schema}}
    assert respelled({"value": example.foreign_text}, arguments, "call") == {"value": example.text}
    with pytest.raises(ApplicationError, match=FORMAT_WORDS[example.schema["format"]].partition("{")[0]):
        respelled({"value": "nonsense"}, arguments, "call")


def test_the_openapi_document_names_each_format_and_allows_its_text(example):
    documented = _spelled(example.schema)
    assert documented[example.openapi_keyword] == example.schema["format"]
    if "format" not in documented:
        assert re.search(documented["pattern"], example.text)
