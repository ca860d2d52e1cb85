"""Encodes, checks and charges a value in one pass.

An encoder is built from the declaration of the version in force and from nothing else.  A release and its successor
have the same declaration for that version, so they accept the same values, and stop at the same place in the others.

Each part of a value is charged before the parts inside it are visited, so the pass ends when the budget is spent.
"""

import re
from collections.abc import Callable
from dataclasses import fields, is_dataclass
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from itertools import repeat
from math import inf
from typing import Any, Final

from msgspec import Struct

from bft.protocol.contract.canonical import dumps_in_order, work_of
from bft.protocol.contract.stores import ReadStore
from bft.protocol.rules.limits import DIGITS_MAX, LONG_JSON_BYTES, SHORT_NUMBER_END, UNPAID_WORK_MAX
from bft.protocol.rules.refusals import TYPE_WORDS, TypedRefusal, quoted_name
from bft.protocol.rules.versions import Rules
from bft.protocol.values import scalars
from bft.protocol.values.base_types import as_base
from bft.protocol.values.marks import NAMES
from bft.protocol.values.python_values import predicate_for
from bft.protocol.values.schema import Schema, alternatives

_NUMBER_END: Final = 10**DIGITS_MAX
_MISSING: Final = object()
_ORDERED: Final = list, tuple
_UNORDERED: Final = set, frozenset
_TOTALLY_ORDERED: Final = str, int, bytes, *[each for each in scalars.SCALARS if each is not Decimal]  # which has NaN
_CLASSES: Final[dict[str, tuple[type, ...]]] = {  # by the type in JSON Schema; anything else may be a record
    "null": (type(None),),
    "boolean": (bool,),
    "integer": (int,),
    "string": (str, bytes, bytearray, memoryview, *scalars.SCALARS),
    "array": (*_ORDERED, *_UNORDERED),
}
_JSON_TYPES: Final = {each: name for name, classes in _CLASSES.items() for each in classes}


class _Meter(Struct, gc=False):
    """The work of one pass so far.  It is charged in instalments, and never exceeds the price of the finished value."""

    charge: Callable[[int], None]
    work: int = 0
    paid: int = 0
    scalars: int = 0

    def add(self, work: int) -> None:
        self.work += work
        due = self.work - self.paid
        if due > UNPAID_WORK_MAX:
            self.paid = self.work
            self.charge(due)


type _Writer = Callable[[Any, _Meter], bytes]


class Encoder:
    """Encodes the values of one declaration (see `Codec.declaration`).  `where` names it in error messages.

    A tuple or a set of simple values is accepted in place of a list, a dict or another record in place of a record, and
    an Enum's value in place of its member.  Fields that the declaration does not have are left out.
    """

    def __init__(self, declaration: Schema, rules: Rules, where: str) -> None:
        self.rules: Final = rules
        prices = rules.prices
        self.prices: Final = prices
        self._where: Final = where
        self._byte_work: Final = prices.encoding_factor
        self._item_work: Final = prices.encoding_factor * prices.json_item
        self._write: Final = self._writer(declaration)

    def encode(self, store: ReadStore | None, value: object) -> bytes:
        """Return canonical JSON, and charge `store` for it unless that is None.

        Raises TypeError if the value does not match the declaration, and ApplicationError `bad_value` or
        `too_much_work`.
        """
        prices = self.prices
        meter = _Meter(_free if store is None else store.surcharge)
        data = None
        try:
            data = self._write(value, meter)
        except TypeError as error:
            raise TypeError(f"{self._where} has another type than declared: {error}") from None
        except ValueError:
            raise TypedRefusal.VALUE_NOT_ENCODABLE.error(digits_max=DIGITS_MAX) from None
        finally:
            price = meter.work + prices.failed_encoding if data is None else self._price_of(data, meter)
            if price > meter.paid:
                meter.charge(price - meter.paid)
        return data

    def _price_of(self, data: bytes, meter: _Meter) -> int:
        prices = self.prices
        price = prices.scalar * meter.scalars
        if len(data) > prices.free_json_bytes:
            price += prices.encoding + prices.encoding_factor * work_of(data, prices)
        if len(data) > LONG_JSON_BYTES:
            price += prices.long_json_byte * (len(data) - LONG_JSON_BYTES)
        return price

    def _plain(self, value: object) -> Any:
        return value._value_ if isinstance(value, Enum) else self._base(value)

    def _base(self, value: object) -> Any:
        return as_base(value) if self.rules.accepts_subclasses else value

    def _writer(self, schema: Schema) -> _Writer:  # noqa: PLR0911 - one case for each type
        match schema:
            case {"anyOf": _}:
                return self._of_union(alternatives(schema))
            case {"enum": choices}:
                return self._of_choices(choices)
            case {"type": "null"}:
                return self._of_choices([None])
            case {"type": "boolean"}:
                return self._of_choices([False, True])
            case {"type": "integer"}:
                return self._of_integer(schema)
            case {"contentEncoding": _}:
                return self._of_bytes(schema)
            case {"format": _}:
                return self._of_scalar(schema)
            case {"type": "string"}:
                return self._of_string(schema)
            case {"type": "array"}:
                return self._of_array(schema)
            case {"properties": _}:
                return self._of_record(schema)
        return self._of_dict(schema)

    # --- single values

    def _of_choices(self, choices: list[Any]) -> _Writer:
        expected = type(choices[0])
        texts = {choice: dumps_in_order(choice) for choice in choices}
        works = {choice: self._byte_work * work_of(text, self.prices) for choice, text in texts.items()}
        wanted = " or ".join(map(quoted_name, choices))

        def write(value: Any, meter: _Meter) -> bytes:
            choice = value if type(value) is expected else self._plain(value)
            if type(choice) is not expected or choice not in texts:
                raise _unexpected(value, wanted)
            if expected is str:
                meter.add(works[choice])
            return texts[choice]

        return write

    def _of_integer(self, schema: Schema) -> _Writer:
        least = max(schema.get("minimum", -inf), schema.get("exclusiveMinimum", -inf) + 1)
        most = min(schema.get("maximum", inf), schema.get("exclusiveMaximum", inf) - 1)
        factor = schema.get("multipleOf")
        low = max(least, 1 - SHORT_NUMBER_END)
        end = min(most + 1, SHORT_NUMBER_END)

        def write(value: Any, meter: _Meter) -> bytes:
            number = value if type(value) is int else self._plain(value)
            if type(number) is not int:
                raise _unexpected(value, "an int")
            if not low <= number < end:
                if not -_NUMBER_END < number < _NUMBER_END:
                    raise ValueError("the number is too long")
                if not least <= number <= most:
                    raise TypeError(f"expected an int from {least} to {most}")
                meter.add(self._byte_work * (number.bit_length() // 4))
            if factor and number % factor:
                raise TypeError(f"expected a multiple of {factor}")
            return dumps_in_order(number)

        return write

    def _of_string(self, schema: Schema) -> _Writer:
        least = schema.get("minLength", 0)
        most = schema.get("maxLength", inf)
        pattern = re.compile(schema["pattern"]) if "pattern" in schema else None
        quotes_work = 2 * self._item_work
        byte_work = self._byte_work

        def write(value: Any, meter: _Meter) -> bytes:
            text = value if type(value) is str else self._plain(value)
            if type(text) is not str:
                raise _unexpected(value, "a str")
            length = len(text)
            if not least <= length <= most:
                raise TypeError(f"expected {least} to {most} characters, got {length}")
            meter.add(quotes_work + byte_work * length)
            if pattern is not None and not pattern.search(text):
                raise TypeError(f"expected a str that matches {pattern.pattern}")
            data = dumps_in_order(text)
            meter.work += byte_work * (len(data) - length)  # an escaped character takes up to six bytes
            return data

        return write

    def _of_bytes(self, schema: Schema) -> _Writer:
        least = schema.get("x-minBytes", 0)
        most = schema.get("x-maxBytes", inf)

        def write(value: Any, meter: _Meter) -> bytes:
            if type(value) is not bytes:
                value = self._base(value)
            if type(value) not in (bytes, bytearray, memoryview):
                raise _unexpected(value, "bytes")
            length = value.nbytes if type(value) is memoryview else len(value)
            if not least <= length <= most:
                raise TypeError(f"expected {least} to {most} bytes, got {length}")
            meter.add(2 * self._item_work + self._byte_work * length)
            return dumps_in_order(value)

        return write

    def _of_scalar(self, schema: Schema) -> _Writer:
        text_of = scalars.scalar_writer(schema)
        usual_type = scalars.TYPE_OF_FORMAT[schema["format"]] if self.rules.recognises_canonical else None
        correct = scalars.corrector(schema)
        work = self.prices.scalar

        def write(value: Any, meter: _Meter) -> bytes:
            meter.scalars += 1
            meter.add(work)
            if type(value) is usual_type:
                return dumps_in_order(value if correct is None else correct(value))
            return dumps_in_order(text_of(value if type(value) in _JSON_TYPES else self._base(value)))

        return write

    # --- values with parts

    def _of_array(self, schema: Schema) -> _Writer:
        least = schema.get("minItems", 0)
        most = schema.get("maxItems", inf)
        write_item = self._writer(schema["items"]) if "items" in schema else None
        places = [self._writer(place) for place in schema.get("prefixItems", ())]
        item_work = self._item_work

        def write(value: Any, meter: _Meter) -> bytes:
            is_ordered = isinstance(value, _ORDERED)
            if not is_ordered and not isinstance(value, _UNORDERED):
                raise _unexpected(value, "a list or a tuple")
            length = len(value)
            if not least <= length <= most:
                raise TypeError(f"expected {least} to {most} items, got {length}")
            meter.add(item_work * (length or 1))
            if not length:
                return b"[]"
            parts: list[bytes] = []
            items = value if is_ordered else _sorted_items(value)
            for item in items:
                write_next = write_item or places[len(parts)]
                parts.append(write_next(item, meter))
            return b"[%s]" % b",".join(parts)

        return write

    def _of_dict(self, schema: Schema) -> _Writer:
        least = schema.get("minProperties", 0)
        most = schema.get("maxProperties", inf)
        write_key = self._writer(schema["propertyNames"])
        write_item = self._writer(schema["additionalProperties"])

        def write(value: Any, meter: _Meter) -> bytes:
            if not isinstance(value, dict):
                raise _unexpected(value, "a dict")
            if not least <= len(value) <= most:
                raise TypeError(f"expected {least} to {most} keys, got {len(value)}")
            meter.add(self._item_work * (len(value) or 1))
            if not value:
                return b"{}"
            # The dict's own order may be that of a set, so it must not decide which mistake is found first.
            if not all(map(isinstance, value, repeat(str))):
                raise TypeError("expected a dict whose keys are strings")
            pairs = [b"%s:%s" % (write_key(key, meter), write_item(value[key], meter)) for key in sorted(value)]
            return b"{%s}" % b",".join(pairs)

        return write

    def _of_record(self, schema: Schema) -> _Writer:
        properties: dict[str, Schema] = schema["properties"]
        defaults = {
            name: dumps_in_order(field["default"])
            for name, field in properties.items()
            if "default" in field and predicate_for(field)(field["default"])
        }
        if "x-tag" in schema:
            defaults[next(iter(properties))] = dumps_in_order(schema["x-tag"])
        heads = [dumps_in_order(name) + b":" for name in properties]
        template = b"{%s}" % b",".join([head.replace(b"%", b"%%") + b"%s" for head in heads])
        work = sum([3 * self._item_work + self._byte_work * len(head) for head in heads]) or self._item_work
        writers = {name: self._writer(field) for name, field in properties.items()}
        later_names = {name: field[NAMES][1:] for name, field in properties.items() if NAMES in field}

        @lru_cache(maxsize=16)
        def plan_for(found: _Fields) -> list[tuple[str, str | None, object, _Writer]]:
            """Prepare what `found.get` does for each field, because calling it would take as long as a writer."""
            attributes = {name: name for name in writers} if found.attributes is None else found.attributes
            return [(name, attributes.get(name), found.tag.get(name, _MISSING), each) for name, each in writers.items()]

        def write(value: Any, meter: _Meter) -> bytes:
            meter.add(work)
            found = _fields_of(value.__class__)
            read = found.read
            parts = []
            for name, attribute, constant, write_field in plan_for(found):
                item = constant if attribute is None else read(value, attribute, constant)
                if item is _MISSING:  # a dict or another record may use the new name
                    for later in later_names.get(name, ()):
                        item = found.get(value, later, item)
                try:
                    if item is not _MISSING:
                        parts.append(write_field(item, meter))
                    elif name in defaults:
                        parts.append(defaults[name])
                        meter.add(self._byte_work * len(defaults[name]))
                    else:
                        raise TypeError("the value is missing")
                except TypeError as error:
                    raise TypeError(f"in {name}, {error}") from None
            return template % tuple(parts)

        return write

    def _of_union(self, members: list[Schema]) -> _Writer:
        """The members differ in their JSON type, except for records, which differ in their tag."""
        records = [member for member in members if member["type"] == "object"]
        writers = {member["type"]: self._writer(member) for member in members if member["type"] != "object"}
        if records:
            writers["object"] = self._of_tagged(records) if len(records) > 1 else self._writer(records[0])
        wanted = " or ".join([TYPE_WORDS[name] for name in writers])

        def write(value: Any, meter: _Meter) -> bytes:
            if value is None and "null" in writers:
                return b"null"
            if type(value) not in _JSON_TYPES:
                value = self._plain(value)
            write_member = writers.get(_JSON_TYPES.get(type(value)) or _json_type_of(value.__class__))
            if write_member is None:
                raise _unexpected(value, wanted)
            return write_member(value, meter)

        return write

    def _of_tagged(self, records: list[Schema]) -> _Writer:
        name = next(iter(records[0]["properties"]))
        writers = {record["x-tag"]: self._writer(record) for record in records}
        wanted = f"a record with the tag {' or '.join(map(quoted_name, writers))}"

        def write(value: Any, meter: _Meter) -> bytes:
            tag = _fields_of(value.__class__).get(value, name, None)
            if type(tag) not in (str, int) or tag not in writers:
                raise _unexpected(value, wanted)
            return writers[tag](value, meter)

        return write


def _free(_work: int) -> None:
    pass


def _sorted_items(items: set[Any]) -> list[Any]:
    """Sort a set.  Raises TypeError for items such as sets, which `sorted` would leave in the order of their hashes."""
    classes = set(map(type, items))
    if len(classes) > 1 or not issubclass(classes.pop(), _TOTALLY_ORDERED):
        raise TypeError("expected a list, got a set whose items have no fixed order")
    return sorted(items)


def _unexpected(value: object, wanted: str) -> TypeError:
    return TypeError(f"expected {wanted}, got {type(value).__name__}")


@lru_cache(maxsize=1024)
def _json_type_of(cls: type) -> str:
    return next((name for name, classes in _CLASSES.items() if issubclass(cls, classes)), "object")


class _Fields(Struct, eq=False):
    """How to read the fields of one class by their names in JSON."""

    read: Callable[[Any, str, object], Any]  # like `getattr`
    attributes: dict[str, str] | None = None  # None for a dict
    tag: dict[str | None, object] = {}

    def get(self, record: Any, name: str, default: object) -> Any:
        attribute = name if self.attributes is None else self.attributes.get(name)
        return self.tag.get(name, default) if attribute is None else self.read(record, attribute, default)


@lru_cache(maxsize=1024)
def _fields_of(cls: Any) -> _Fields:
    """Raises TypeError unless the class is a record or a dict."""
    if issubclass(cls, dict):
        return _Fields(dict.get)
    if issubclass(cls, Struct):
        attributes = dict(zip(cls.__struct_encode_fields__, cls.__struct_fields__, strict=True))
        return _Fields(getattr, attributes, {cls.__struct_config__.tag_field: cls.__struct_config__.tag})
    if is_dataclass(cls):
        return _Fields(getattr, {field.name: field.name for field in fields(cls)})
    raise TypeError(f"expected a record, got {cls.__name__}")
