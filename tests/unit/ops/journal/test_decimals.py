"""Finding the decimals in a value by the service's declarations."""

from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any

import msgspec.json
import pytest

from bft.execution.own_release import encode_declarations
from bft.ops.journal.archive.files import PRIVATE, keep_declarations, load_declarations
from bft.ops.journal.decimals import Decimals, text_with_numbers
from bft.protocol.values.declarations import declarations_of
from bft.service import Context, Record, Service, operation, places

Money = Annotated[Decimal, places(2)]


class Cash(Record, tag=True):
    value: Money


class Voucher(Record, tag=True):
    value: str


class Till(Service):
    version = 2

    @operation
    def pay(
        self, ctx: Context, means: list[Cash | Voucher], pair: tuple[str, Money | None], by: dict[str, Money]
    ) -> None:
        pass

    @operation(retired=2)
    def tip(self, ctx: Context, amount: Money) -> None:
        pass


def declared(version: int) -> bytes:
    return encode_declarations(declarations_of(Till, version))


def shown(decimals: Decimals, name: str, text: str) -> str:
    return text_with_numbers(text, decimals.of("arguments").get(name))


@pytest.mark.parametrize(
    "marked",
    [
        '{"means":[{"value":<1.10>,"type":"Cash"},{"type":"Voucher","value":"1.10"}]}',
        '{"pair":["1.10",<-0.10>],"by":{"1.10":<123456789012345678901234567890.10>,"converted":2.50}}',
        '{"means":[{"type":[],"value":"1.10"},"1.10",null],"pair":["1.10",null,"1.10"],"other":"1.10"}',
        '{"by":{"a":"1e9","b":"1,\\"c\\":2","d":"","e":["1.10"],"f":<1>},"means":{"value":"1.10"}}',
        "not JSON",
    ],
)
def test_only_the_declared_places_change(marked: str):
    sent = marked.replace("<", '"').replace(">", '"')
    assert shown(Decimals([declared(1)]), "pay", sent) == marked.replace("<", "").replace(">", "")


def test_a_retired_operation_keeps_its_types(tmp_path: Path):
    (tmp_path / PRIVATE).mkdir()
    for version in (1, 2, 2):
        keep_declarations(tmp_path, declared(version))
    kept = load_declarations(tmp_path)
    assert kept == [declared(2), declared(1)]
    assert shown(Decimals(kept), "tip", '{"amount":"1.10"}') == '{"amount":1.10}'


@pytest.mark.parametrize(
    "schema",
    [None, [], {"anyOf": 1}, {"properties": [1]}, {"x-tag": [], "properties": {"a": {"format": "decimal"}}}],
)
def test_malformed_declarations_are_skipped(schema: Any):
    malformed = msgspec.json.encode({"operations": {"other": {"arguments": schema}}})
    decimals = Decimals([malformed, b"\xff", b"[]", b"[" * 100_000, declared(1)])
    assert shown(decimals, "tip", '{"amount":"1.10"}') == '{"amount":1.10}'
