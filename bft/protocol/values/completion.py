"""Brings decoded JSON that an earlier version of a service wrote up to a later declaration, without the service's code.

A later version can only add fields with defaults, add places to decimals, and allow more values.
"""

from collections.abc import Callable
from typing import Any

from bft.protocol.values import scalars
from bft.protocol.values.scalars import Writer
from bft.protocol.values.schema import JSON_TYPES, Schema

type _LeafWriters = Callable[[Schema], Writer | None]


def completer(declaration: Schema, of_leaf: _LeafWriters = scalars.padder) -> Writer | None:
    """Return a function that adds the missing defaults to a value, or None if the declaration has nothing to complete.

    `of_leaf` returns the conversion, if any, for a part that is neither an array nor an object.  The function raises
    LookupError, TypeError or ValueError if it notices that the value does not have the declared shape.
    """
    match declaration:
        case {"anyOf": _}:
            return _of_union(declaration, of_leaf)
        case {"properties": properties}:
            return _of_record(properties, of_leaf)
        case {"additionalProperties": item} | {"items": item}:
            return _of_items(item, of_leaf, is_list="items" in declaration)
        case {"type": "array"}:
            return _of_tuple(declaration.get("prefixItems", []), of_leaf)
    return of_leaf(declaration)


def checking(of_scalar: Callable[[Schema], Writer]) -> _LeafWriters:
    """Return an `of_leaf` that checks the type of every leaf, and converts the text of each scalar."""

    def of_leaf(schema: Schema) -> Writer:
        convert = of_scalar(schema) if scalars.is_scalar(schema) else None

        def write(value: Any) -> Any:
            if JSON_TYPES.get(type(value)) != schema["type"]:
                raise TypeError(f"expected the type {schema['type']}, got {type(value).__name__}")
            return value if convert is None else convert(value)

        return write

    return of_leaf


def _require(kind: type, value: Any) -> Any:
    if type(value) is not kind:
        raise TypeError(f"expected a {kind.__name__}, got {type(value).__name__}")
    return value


def _of_record(properties: dict[str, Schema], of_leaf: _LeafWriters) -> Writer | None:
    defaults = {name: field["default"] for name, field in properties.items() if "default" in field}
    parts = [(name, complete) for name, field in properties.items() if (complete := completer(field, of_leaf))]

    def complete_record(value: Any) -> Any:
        given = defaults | value
        record = {name: given[name] for name in properties}
        for name, complete in parts:
            record[name] = complete(record[name])
        return record

    return complete_record if defaults or parts else None


def _of_items(item: Schema, of_leaf: _LeafWriters, *, is_list: bool) -> Writer | None:
    complete = completer(item, of_leaf)
    if complete is None:
        return None
    if is_list:
        return lambda value: list(map(complete, _require(list, value)))
    return lambda value: {key: complete(each) for key, each in _require(dict, value).items()}


def _of_tuple(places: list[Schema], of_leaf: _LeafWriters) -> Writer | None:
    parts = [completer(place, of_leaf) for place in places]

    def complete_tuple(value: Any) -> Any:
        pairs = zip(parts, _require(list, value), strict=True)
        return [item if complete is None else complete(item) for complete, item in pairs]

    return complete_tuple if any(parts) else None


def _of_union(union: Schema, of_leaf: _LeafWriters) -> Writer | None:
    """The members differ in their JSON type, except for records, which differ in their first field."""
    members = union["anyOf"]
    records = [member for member in members if member["type"] == "object"]
    tag = next(iter(records[0]["properties"])) if len(records) > 1 else None
    parts = {}
    for member in members:
        is_tagged = tag is not None and member["type"] == "object"
        parts[member["type"], member["properties"][tag]["enum"][0] if is_tagged else None] = completer(member, of_leaf)

    def complete_member(value: Any) -> Any:
        kind = JSON_TYPES[type(value)]
        complete = parts[kind, value[tag] if tag is not None and kind == "object" else None]
        return value if complete is None else complete(value)

    return complete_member if any(parts.values()) else None
