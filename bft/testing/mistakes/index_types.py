"""Notices a search that can match nothing in an index.  An index declares no type, so it is learnt from the entries."""

from collections import defaultdict
from typing import Any, Final

from bft.protocol.values.keys import sortable
from bft.service import Index
from bft.testing.mistakes.arguments import shown


class IndexTypes:
    """The types of the values that each index has stored."""

    def __init__(self) -> None:
        # By index and by position in the value: the name of a type for each first byte of an encoding.
        self._seen: Final[dict[str, dict[int, dict[int, str]]]] = defaultdict(dict)

    def note(self, index: Index[Any, Any, Any], value: object) -> None:
        for position, part in enumerate(parts_of(value)):
            types = self._seen[index.name].setdefault(position, {})
            if part is not None:
                types[sortable(part)[0]] = type(part).__name__

    def mismatch(self, index: Index[Any, Any, Any], parts: tuple[object, ...], *, is_whole: bool) -> str:
        """Return why no entry can have these parts, or "".  Raises TypeError for a part that no index supports."""
        seen = self._seen[index.name]
        text = ""
        for position, part in enumerate(parts):
            types = seen.get(position)
            if types and part is not None and sortable(part)[0] not in types:
                expected = " or ".join(types.values())
                text = f"the index {index.name} contains {expected} values, got {shown(part)}: convert the value"
        if seen and (len(parts) > len(seen) or (is_whole and len(parts) < len(seen))):
            text = (
                f"a value of the index {index.name} has {len(seen)} part(s), got {len(parts)}: pass a whole value to "
                "`get`, or its first parts to `items`, with start= and stop= for a range"
            )
        return text if text and not _may_vary(index) else ""


def parts_of(value: object) -> tuple[object, ...]:
    """Return the parts of an index's value."""
    return value if isinstance(value, tuple) else (value,)


def _may_vary(index: Index[Any, Any, Any]) -> bool:
    """Return whether the fields that an index reads allow other types or lengths than it has seen so far."""
    rows = index.table.rows
    schema = rows.schema(rows.newest)
    code = getattr(index._value_of, "__code__", None)
    fields = [each for name, each in schema.get("properties", {}).items() if code and name in code.co_names]
    return any(map(_has_alternatives, fields or [schema]))


def _has_alternatives(schema: dict[str, Any]) -> bool:
    members = [each for each in schema.get("anyOf", ()) if each.get("type") != "null"]
    kinds = {(each.get("type"), each.get("format"), str(each.get("properties"))) for each in members}
    inner = [*members, *schema.get("properties", {}).values(), *schema.get("prefixItems", ())]
    return len(kinds) > 1 or "items" in schema or any(map(_has_alternatives, inner))
