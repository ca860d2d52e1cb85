"""The types that a typed service may declare, as JSON Schema, and the check of a value against such a schema.

The schemas and the texts of the check are our own, because they reach clients as results: replicas have to agree on
them under every version of msgspec and of Python.
"""

import operator
import re
from base64 import b64decode, b64encode
from collections.abc import Callable
from enum import Enum
from functools import lru_cache
from inspect import cleandoc, getattr_static
from typing import Any, Final, TypeAlias, get_args, get_origin

import msgspec.json
from msgspec import NODEFAULT, Struct
from msgspec import inspect as kinds

from bft.rules.limits import DIGITS_MAX, JSON_DEPTH_MAX
from bft.rules.refusals import KEY_PLACE, LENGTH_UNITS, TYPE_WORDS, TypedRefusal, quoted_name
from bft.service import scalars
from bft.service.canonical import NAME, dumps, dumps_in_order
from bft.service.marks import Mark, marks_of, with_bounds, without_choice, without_marks

Schema: TypeAlias = dict[str, Any]

_EMPTY_CONTAINERS: Final = (list, dict, tuple)  # the only factories of defaults; msgspec turns `= []` into one
_LEVELS_MAX: Final = JSON_DEPTH_MAX - 2  # a call and its arguments are two more
_NUMBER_END: Final = 10**DIGITS_MAX
_UNICODE_SYNTAX: Final = re.compile(r"\\[wdsb]|\(\?[a-z-]", re.IGNORECASE)  # in a pattern; a flag may be one too
_BOUNDS: Final = {"gt": "exclusiveMinimum", "ge": "minimum", "lt": "exclusiveMaximum", "le": "maximum"}
_RELATIONS: Final[dict[str, tuple[Callable[[int, int], bool], TypedRefusal]]] = {
    "exclusiveMinimum": (operator.gt, TypedRefusal.NOT_GREATER),
    "minimum": (operator.ge, TypedRefusal.BELOW_MINIMUM),
    "exclusiveMaximum": (operator.lt, TypedRefusal.NOT_LESS),
    "maximum": (operator.le, TypedRefusal.ABOVE_MAXIMUM),
    "multipleOf": (lambda value, factor: value % factor == 0, TypedRefusal.NOT_MULTIPLE),
}
_JSON_TYPES: Final[dict[type, str]] = {
    bool: "boolean",
    int: "integer",
    str: "string",
    list: "array",
    dict: "object",
    type(None): "null",
}
_ADVICE: Final[dict[type, str]] = {
    kinds.FloatType: "a float, whose arithmetic differs between machines: use Annotated[Decimal, places(2)], or an int",
    kinds.SetType: "a set, whose order differs between processes: use a list or a dict",
    kinds.FrozenSetType: "a set, whose order differs between processes: use a list or a dict",
    kinds.AnyType: "Any, or a container without the type of its items, which has no bounded depth: name the type",
}
_SUPPORTED: Final = (
    "None, bool, int, str, bytes, Decimal, datetime, date, timedelta, UUID, Literal, Enum, list, tuple, "
    "dict[str, ...], a union, Record or dataclass"
)


class Record(Struct):
    """The base class for a value with named fields: an argument, a result, a row of a table, or an event.

    It is a `msgspec.Struct`.  Any other Struct serves as well, and so does a dataclass with ``slots=True``.
    """


class Mismatch(ValueError):
    """A value does not fit its schema.  The text says where and why, and is the same at every replica."""

    def __init__(self, kind: TypedRefusal, **fields: int | str) -> None:
        self.refusal: Final = kind.error(**fields)
        super().__init__(self.refusal.message)


# --- from a type to its schema


class SchemaWriter:
    """Writes the schemas of one version of a service.

    Names of classes, docstrings and defaults are only in a `documented` schema.  With `with_defaults` a schema has
    every default, and no other notes.  With `from_callers` it lacks what is retired.  Raises TypeError for a type that
    a service may not declare.
    """

    def __init__(
        self, version: int, *, documented: bool = False, with_defaults: bool = False, from_callers: bool = False
    ) -> None:
        self._version = version
        self._is_documented = documented
        self._has_defaults = with_defaults
        self._is_from_callers = from_callers
        self.newest = 1  # the latest version that a mark names
        self.has_later_choices = False  # some version adds a value or a member, or widens a bound
        self.has_retired = False
        self.computed_defaults: list[str] = []  # the fields whose default each replica would compute for itself

    def of(self, declared: object, where: str) -> Schema:
        try:
            kind = kinds.type_info(declared)
        except NameError as error:
            raise TypeError(f"{where}: {error}: define the type before the service") from None
        except (TypeError, ValueError) as error:
            advice = ": bound a Decimal as in places(2, ge=0)" if "Decimal" in str(error) else ""
            raise TypeError(f"{where}: {error}{advice}") from None
        schema = self._of(kind, where, 0)
        _require_values(schema, where)
        return schema

    def _of(self, kind: kinds.Type, where: str, level: int) -> Schema:  # noqa: PLR0911 - one case a type
        if level > _LEVELS_MAX:
            raise TypeError(f"{where} is recursive, or has more than {_LEVELS_MAX} levels: keep a tree in a Table")
        match kind:
            case kinds.Metadata():
                if any(mark.is_whole for mark in marks_of(kind)):
                    raise TypeError(
                        f"{where}: without further arguments, `since` or `retired` marks a whole field or a member of "
                        "a union, as in Annotated[str | None, since(2)]"
                    )
                return self._of_marked(kind, where, level)
            case kinds.NoneType():
                return {"type": "null"}
            case kinds.BoolType():
                return {"type": "boolean"}
            case kinds.IntType():
                bounds = {key: getattr(kind, name) for name, key in _BOUNDS.items()}
                return _given(type="integer", **bounds, multipleOf=kind.multiple_of)
            case kinds.StrType():
                pattern = _checked_pattern(kind.pattern, where)
                return _given(type="string", minLength=kind.min_length, maxLength=kind.max_length, pattern=pattern)
            case kinds.BytesType():
                lengths = {"x-minBytes": kind.min_length, "x-maxBytes": kind.max_length}
                return _given(type="string", format="byte", contentEncoding="base64", **lengths)
            case kinds.LiteralType():
                return _union([_choice(value) for value in kind.values], where)
            case kinds.EnumType():
                return _union([_choice(value) for value in _values_of(kind.cls, where)], where) | self._notes(kind)
            case kinds.UnionType():
                return _union([self._of_member(each, where, level) for each in kind.types], where)
        return scalars.schema_of(kind, where) or self._of_container(kind, where, level + 1)

    def _is_absent(self, mark: Mark) -> bool:
        """Whether this version lacks what is marked."""
        self.newest = max(self.newest, mark.version)
        if mark.is_retirement:
            self.has_retired = True
            return self._is_from_callers and self._version >= mark.version
        return self._version < mark.version

    def _of_marked(self, kind: kinds.Type, where: str, level: int) -> Schema:
        """The schema with the choices and bounds of this version.  The caller handles marks on the whole."""
        present = without_marks(kind)
        # This also checks the parts that only other versions have.
        schema = scalars.schema_of(kind, where) or self._of(present, where, level)
        for mark in marks_of(kind):
            if mark.is_whole:
                continue
            self.has_later_choices |= not mark.is_retirement
            without = present
            for choice in mark.choices:
                without = without_choice(without, choice, where)
            if mark.before is not None:
                without = with_bounds(without, mark.before, where)
            if self._is_absent(mark):
                present = without
                schema = self._of(present, where, level)
        return schema | self._notes(kind)

    def _of_member(self, kind: kinds.Type, where: str, level: int) -> Schema:
        """The schema of a union's member, which has no alternatives if this version lacks the member."""
        schema = self._of_marked(kind, where, level)
        whole = [mark for mark in marks_of(kind) if mark.is_whole]
        self.has_later_choices |= any(not mark.is_retirement for mark in whole)
        absences = [self._is_absent(mark) for mark in whole]
        return {"anyOf": []} if any(absences) else schema

    def _of_container(self, kind: kinds.Type, where: str, level: int) -> Schema:
        match kind:
            case kinds.ListType() | kinds.VarTupleType():
                items = self._of(kind.item_type, where, level)
                return _given(type="array", items=items, minItems=kind.min_length, maxItems=kind.max_length)
            case kinds.TupleType():
                places = [self._of(each, where, level) for each in kind.item_types]
                return _given(type="array", prefixItems=places or None, minItems=len(places), maxItems=len(places))
            case kinds.DictType() if _is_str(kind.key_type, keys := self._of(kind.key_type, where, level)):
                lengths = {"minProperties": kind.min_length, "maxProperties": kind.max_length}
                values = self._of(kind.value_type, where, level)
                return _given(type="object", propertyNames=keys, additionalProperties=values, **lengths)
            case kinds.DataclassType() | kinds.StructType(array_like=False):
                return self._of_record(kind, where, level)
        raise TypeError(f"{where} is {_ADVICE.get(type(kind), f'none of {_SUPPORTED}')}")

    def _of_record(self, kind: kinds.StructType | kinds.DataclassType, where: str, level: int) -> Schema:
        _require_one_encoding(kind, where)
        properties: Schema = {}
        if isinstance(kind, kinds.StructType) and kind.tag_field is not None:
            properties[kind.tag_field] = _choice(kind.tag)
        required = list(properties)
        for field in kind.fields:
            schema = self._of_field(field, f"{where}.{field.name}", level)
            if schema is None:
                continue
            properties[field.encode_name] = schema
            if field.required:
                required.append(field.encode_name)
        notes = _given(title=_title_of(kind.cls), description=summary_of(kind.cls)) if self._is_documented else {}
        if self._has_defaults and isinstance(kind, kinds.StructType) and kind.tag_field is not None:
            notes["x-tag"] = kind.tag
        return {"type": "object", **notes, "properties": properties, "required": required}

    def _of_field(self, field: kinds.Field, place: str, level: int) -> Schema | None:
        """None if a later version adds the field."""
        schema = self._of_marked(field.type, place, level)
        whole = [mark for mark in marks_of(field.type) if mark.is_whole]
        for mark in whole:
            if field.required and mark.is_retirement:
                raise TypeError(f"{place} has no default, so it cannot be retired: retire the operation instead")
            if field.required and mark.version > 1:
                raise TypeError(
                    f"{place} is new in version {mark.version}: give it a default, for older callers and records"
                )
        if not NAME.fullmatch(field.encode_name):
            raise TypeError(f"{place}: a name has up to 64 of A-Z a-z 0-9 _")
        if field.default_factory not in (NODEFAULT, *_EMPTY_CONTAINERS):
            self.computed_defaults.append(place)
        absences = [mark for mark in whole if self._is_absent(mark)]
        if any(not mark.is_retirement for mark in absences):
            return None
        if self._is_documented and field.default is not NODEFAULT:
            schema["default"] = _default_of(field, schema)
        if self._has_defaults and not field.required:
            schema["default"] = _default_of(field, schema)
        if absences:
            schema["const"] = _default_of(field, schema)
        return schema

    def _notes(self, kind: kinds.Type) -> Schema:
        notes = (getattr(kind, "extra_json_schema", None) or {}) if self._is_documented else {}
        kept = {keyword: notes[keyword] for keyword in ("description", "examples") if keyword in notes}
        bare = without_marks(kind)
        return kept | {"title": bare.cls.__name__} if self._is_documented and isinstance(bare, kinds.EnumType) else kept


def _title_of(record: Any) -> str:
    """`PageOfLot` for `Page[int, Lot]`, so that generators can tell a generic record's uses apart."""
    last = get_args(record)[-1] if get_origin(record) else None
    return (
        f"{record.__name__}Of{last.__name__.capitalize()[:1]}{last.__name__[1:]}"
        if isinstance(last, type)
        else record.__name__
    )


def _default_of(field: kinds.Field, schema: Schema) -> Any:
    """The default as decoded JSON; None if it is computed."""
    if field.default_factory in _EMPTY_CONTAINERS:
        return {} if field.default_factory is dict else []
    if field.default is NODEFAULT:
        return None
    write = scalars.writer_for(schema)
    encoded = dumps(field.default) if write is None else dumps_in_order(write(scalars.with_scalars(field.default)))
    return without_later_fields(msgspec.json.decode(encoded), schema)


def _require_values(schema: Any, where: str) -> None:
    """Raise TypeError if the schema, or a part of it, allows no value at all."""
    if schema.get("anyOf") == []:
        raise TypeError(f"{where} has no values that are a str or an int, or none in some version")
    parts = [schema[keyword] for keyword in ("items", "additionalProperties", "propertyNames") if keyword in schema]
    for part in (*parts, *schema.get("anyOf", ()), *schema.get("prefixItems", ())):
        _require_values(part, where)
    for name, part in schema.get("properties", {}).items():
        _require_values(part, f"{where}.{name}")


def _checked_pattern(pattern: str | None, where: str) -> str | None:
    """Msgspec applies a pattern too, with the Unicode tables of its Python.  A search takes quadratic time."""
    if pattern is not None and (pattern[:1] != "^" or _UNICODE_SYNTAX.search(pattern.replace("\\\\", ""))):
        raise TypeError(rf"{where}: a pattern begins with ^, and has no flags, \d, \w, \s or \b: write [0-9] for \d")
    return pattern


def _values_of(choices: type[Enum], where: str) -> list[object]:
    if getattr_static(choices, "_missing_") is not getattr_static(Enum, "_missing_"):
        raise TypeError(f"{where} is a Flag or has `_missing_`, so it has values that it does not declare")
    return [member.value for member in choices]


def _is_str(kind: kinds.Type, schema: Schema) -> bool:
    """Whether the values are instances of str, which alone msgspec can sort as keys."""
    kind = without_marks(kind)
    if isinstance(kind, kinds.EnumType):
        return issubclass(kind.cls, str)
    return schema.get("type") == "string" and "format" not in schema


def _require_one_encoding(kind: kinds.StructType | kinds.DataclassType, where: str) -> None:
    """Refuse a record in which msgspec writes a default or leaves it out, depending on how the record was made."""
    made: Any = get_origin(kind.cls) or kind.cls
    if isinstance(kind, kinds.StructType):
        if made.__struct_config__.omit_defaults:
            raise TypeError(f"{where} has `omit_defaults`, which gives equal records different bytes")
    elif made.__dictoffset__ and any(field.default is not NODEFAULT for field in kind.fields):
        raise TypeError(f"{where} is a dataclass with a default: give it `slots=True`, or make it a Record")


def summary_of(documented: object) -> str | None:
    """The docstring of a class or function, without indentation."""
    return cleandoc(documented.__doc__) if documented.__doc__ else None


def _given(**keywords: object) -> Schema:
    return {keyword: value for keyword, value in keywords.items() if value is not None}


def _choice(value: object) -> Schema:
    return {"type": "null"} if value is None else {"type": _JSON_TYPES.get(type(value)), "enum": [value]}


def _union(members: list[Schema], where: str) -> Schema:
    """One member for each JSON type, or one for each tag.

    The order is ours: Python caches unions, and may give `int | str` for `str | int` if another module came first.
    """
    leaves = [leaf for each in members for leaf in alternatives(each)]
    merged: list[Schema] = []
    for name in _JSON_TYPES.values():
        same = [each for each in leaves if each["type"] == name]
        if same and all("enum" in each for each in same):
            values = sorted({value for each in same for value in each["enum"]})
            merged.append(_given(type=name, enum=values, title=same[0].get("title") if len(same) == 1 else None))
        elif len(same) <= 1 or name == "null":
            merged += same[:1]
        elif name == "object":  # msgspec has made sure that they have tags
            merged += sorted(same, key=_tag)
        else:
            raise TypeError(f"{where} is a union in which two members are {TYPE_WORDS[name]}")
    return merged[0] if len(merged) == 1 else {"anyOf": merged}


def _tag(record: Schema) -> Any:
    return next(iter(record["properties"].values()))["enum"][0]


# --- checking a value


def conform(value: Any, schema: Schema, where: str) -> Any:
    """`value`, which is decoded JSON, in its canonical form.  Raises Mismatch.

    That is the order of every object's keys, and the text of every date, UUID and decimal.  An unknown field is a
    mismatch: otherwise a receipt could show an argument that the service never saw.
    """
    if "const" in schema and value != schema["const"]:
        raise Mismatch(TypedRefusal.FIELD_RETIRED, where=where)
    schema = _alternative(value, schema, where)
    if type(value) is list:
        _check_length(len(value), schema, "Items", where)
        return [conform(item, _item(schema, at), f"{where}[{at}]") for at, item in enumerate(value)]
    if type(value) is dict:
        return {key: conform(value[key], *part) for key, part in _fields(value, schema, where).items()}
    if "enum" in schema and value not in schema["enum"]:
        raise Mismatch(TypedRefusal.WRONG_CHOICE, where=where, choices=", ".join(map(quoted_name, schema["enum"])))
    if type(value) is int:
        _check_integer(value, schema, where)
    elif scalars.is_scalar(schema):
        return _canonical_text(value, schema, where)
    elif type(value) is str:
        _check_string(value, schema, where)
    return value


def without_later_fields(value: Any, schema: Schema) -> Any:
    """`value`, which fits a later version of the schema, without the fields that were added since.

    Nothing is checked, because the code of the earlier version would not have checked it either.
    """
    if type(value) not in (list, dict):
        return value
    schema = _alternative(value, schema, "a value")
    if type(value) is list:
        return [without_later_fields(item, _item(schema, at)) for at, item in enumerate(value)]
    known: Schema = (
        schema["properties"] if "properties" in schema else dict.fromkeys(value, schema["additionalProperties"])
    )
    return {key: without_later_fields(item, known[key]) for key, item in value.items() if key in known}


def alternatives(schema: Schema) -> list[Schema]:
    """The schemas of a union's members, or the schema itself."""
    members: list[Schema] = schema.get("anyOf", [schema])
    return members


def _item(schema: Schema, at: int) -> Schema:
    item: Schema = schema["prefixItems"][at] if "prefixItems" in schema else schema["items"]
    return item


def _alternative(value: Any, schema: Schema, where: str) -> Schema:
    """The members of a union differ in their JSON type or, if they are records, in their first field: the tag."""
    kind = _JSON_TYPES.get(type(value))
    if kind is not None and schema.get("type") == kind:
        return schema
    fitting = [each for each in alternatives(schema) if each["type"] == kind]
    if not fitting:
        expected = dict.fromkeys([TYPE_WORDS[each["type"]] for each in alternatives(schema)])
        raise Mismatch(TypedRefusal.WRONG_TYPE, where=where, types=" or ".join(expected))
    if len(fitting) == 1:
        return fitting[0]
    field = next(iter(fitting[0]["properties"]))
    tags = [_tag(each) for each in fitting]
    if value.get(field) not in tags:
        raise Mismatch(TypedRefusal.WRONG_CHOICE, where=f"{where}.{field}", choices=", ".join(map(quoted_name, tags)))
    return fitting[tags.index(value[field])]


def _fields(value: dict[str, Any], schema: Schema, where: str) -> dict[str, tuple[Schema, str]]:
    """The schema and the place of each key of an object, in the canonical order."""
    if "properties" not in schema:
        _check_length(len(value), schema, "Properties", where)
        place = KEY_PLACE.format(where=where)
        keys = [conform(key, schema["propertyNames"], place) for key in sorted(value)]
        return {key: (schema["additionalProperties"], f"{where}[{quoted_name(key)}]") for key in keys}
    properties = schema["properties"]
    if unknown := [key for key in value if key not in properties]:
        if not properties:
            raise Mismatch(TypedRefusal.FIELD_OF_EMPTY_RECORD, where=where, field=quoted_name(unknown[0]))
        raise Mismatch(
            TypedRefusal.FIELD_UNKNOWN, where=where, field=quoted_name(unknown[0]), fields=", ".join(properties)
        )
    if missing := [key for key in schema["required"] if key not in value]:
        raise Mismatch(TypedRefusal.FIELDS_MISSING, where=where, fields=", ".join(missing))
    return {key: (part, f"{where}.{key}") for key, part in properties.items() if key in value}


def _check_integer(value: int, schema: Schema, where: str) -> None:
    if not -_NUMBER_END < value < _NUMBER_END:
        raise Mismatch(TypedRefusal.TOO_MANY_DIGITS, where=where, digits_max=DIGITS_MAX)
    for keyword, bound in schema.items():
        if keyword in _RELATIONS and not _RELATIONS[keyword][0](value, bound):
            raise Mismatch(_RELATIONS[keyword][1], where=where, bound=bound)


def _canonical_text(value: str, schema: Schema, where: str) -> str:
    try:
        return scalars.canonical_text(value, schema)
    except ValueError:
        raise Mismatch(TypedRefusal.WRONG_TYPE, where=where, types=scalars.expectation_of(schema)) from None


def _check_string(value: str, schema: Schema, where: str) -> None:
    try:
        encoded = value.encode()
    except UnicodeEncodeError:
        raise Mismatch(TypedRefusal.NOT_UNICODE, where=where) from None
    if "contentEncoding" in schema:
        try:
            decoded = b64decode(encoded)
        except ValueError:
            decoded = b""
        if b64encode(decoded) != encoded:
            raise Mismatch(TypedRefusal.NOT_BASE64, where=where)
        _check_length(len(decoded), schema, "Bytes", where)
    _check_length(len(value), schema, "Length", where)
    if "pattern" in schema and not _compiled(schema["pattern"]).search(value):
        raise Mismatch(TypedRefusal.PATTERN_MISMATCH, where=where, pattern=schema["pattern"])


def _check_length(length: int, schema: Schema, keyword: str, where: str) -> None:
    own = "x-" * (keyword == "Bytes")  # JSON Schema has no keyword for the length of decoded bytes
    if length < (least := schema.get(f"{own}min{keyword}", 0)):
        raise Mismatch(TypedRefusal.TOO_SHORT, where=where, bound=least, unit=LENGTH_UNITS[keyword])
    if length > (most := schema.get(f"{own}max{keyword}", length)):
        raise Mismatch(TypedRefusal.TOO_LONG, where=where, bound=most, unit=LENGTH_UNITS[keyword])


@lru_cache(maxsize=256)
def _compiled(pattern: str) -> re.Pattern[str]:
    """A pattern as JSON Schema reads it: `$` does not match before a last line feed."""
    strict = re.sub(r"\\.|\[\^?\]?(?:\\.|[^\]\\])*\]|\$", lambda part: r"\Z" if part[0] == "$" else part[0], pattern)
    return re.compile(strict)
