"""Converts a typed service's declared types to JSON Schema, and validates values against those schemas.

We write the schemas and the validation messages ourselves because they are returned to clients as results, so replicas
must agree on them regardless of their versions of msgspec and Python.
"""

import dataclasses
import operator
import re
from base64 import b64decode, b64encode
from collections.abc import Callable
from enum import Enum
from functools import lru_cache
from inspect import cleandoc, getattr_static
from typing import Any, Final, get_args, get_origin

import msgspec.json
from msgspec import NODEFAULT, Struct
from msgspec import inspect as kinds

from bft.protocol.contract.canonical import NAME, dumps, dumps_in_order
from bft.protocol.rules.limits import DIGITS_MAX, JSON_DEPTH_MAX
from bft.protocol.rules.refusals import KEY_PLACE, LENGTH_UNITS, TYPE_WORDS, TypedRefusal, quoted_name
from bft.protocol.values import scalars
from bft.protocol.values.marks import (
    Mark,
    Names,
    marks_of,
    renames_of,
    require_choice,
    require_distinct,
    with_bounds,
    without_choice,
    without_marks,
)

type Schema = dict[str, Any]

_EMPTY_CONTAINERS: Final = (list, dict, tuple)  # the only default factories allowed; msgspec turns `= []` into one
_LEVELS_MAX: Final = JSON_DEPTH_MAX - 2  # a call and its arguments add two more levels
_NUMBER_END: Final = 10**DIGITS_MAX
_UNICODE_SYNTAX: Final = re.compile(r"\\[wdsb]|\(\?[a-z-]", re.IGNORECASE)  # classes and flags that depend on Unicode
_BOUNDS: Final = {"gt": "exclusiveMinimum", "ge": "minimum", "lt": "exclusiveMaximum", "le": "maximum"}
_RELATIONS: Final[dict[str, tuple[Callable[[int, int], bool], TypedRefusal]]] = {
    "exclusiveMinimum": (operator.gt, TypedRefusal.NOT_GREATER),
    "minimum": (operator.ge, TypedRefusal.BELOW_MINIMUM),
    "exclusiveMaximum": (operator.lt, TypedRefusal.NOT_LESS),
    "maximum": (operator.le, TypedRefusal.ABOVE_MAXIMUM),
    "multipleOf": (lambda value, factor: value % factor == 0, TypedRefusal.NOT_MULTIPLE),
}
_LENGTH_BOUNDS: Final = {
    "Items": ("minItems", "maxItems"),
    "Properties": ("minProperties", "maxProperties"),
    "Length": ("minLength", "maxLength"),
    "Bytes": ("x-minBytes", "x-maxBytes"),  # JSON Schema has no keyword for the length of decoded bytes
}
JSON_TYPES: Final[dict[type, str]] = {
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
    kinds.AnyType: "Any, or a container without an item type, whose depth is unbounded: specify the type",
}
_SUPPORTED: Final = (
    "None, bool, int, str, bytes, Decimal, datetime, date, timedelta, UUID, Literal, Enum, list, tuple, "
    "dict[str, ...], a union, Record or dataclass"
)


class Record(Struct):
    """The base class for values with named fields, such as arguments, results, table rows and events.

    It is a `msgspec.Struct`.  You can also use any other Struct, or a dataclass with ``slots=True``.
    """


class Mismatch(ValueError):
    """A value does not match its schema.  The message says where and why, and is identical on every replica."""

    def __init__(self, kind: TypedRefusal, **fields: int | str) -> None:
        self.refusal: Final = kind.error(**fields)
        super().__init__(self.refusal.message)


# --- from a type to its schema


class SchemaWriter:
    """Generates the schemas for one version of a service.

    Class names, docstrings and defaults are included only if `documented` is true.  If `with_defaults` is true, the
    schema includes every default but no other documentation.  If `from_callers` is true, it excludes anything that is
    retired.  Raises TypeError for a type that a service may not declare.
    """

    def __init__(
        self, version: int, *, documented: bool = False, with_defaults: bool = False, from_callers: bool = False
    ) -> None:
        self._version = version
        self._is_documented = documented
        self._has_defaults = with_defaults
        self._is_from_callers = from_callers
        self.newest = 1  # the latest version that any mark refers to
        self.has_later_choices = False  # some version adds a value or a member, or widens a bound
        self.has_retired = False
        self.has_post_init = False  # decoding runs code of the service
        self.reorders_fields = False  # the canonical order of some fields is not the one in which msgspec writes them
        self.computed_defaults: list[str] = []  # the fields whose default each replica would compute separately

    def of(self, declared: object, where: str) -> Schema:
        try:
            kind = kinds.type_info(declared)
        except NameError as error:
            raise TypeError(f"{where}: {error}: define the type before the service") from None
        except (TypeError, ValueError) as error:
            advice = (
                ": specify the bounds of a Decimal in `places`, as in places(2, ge=0)"
                if "Decimal" in str(error)
                else ""
            )
            raise TypeError(f"{where}: {error}{advice}") from None
        schema = self._of(kind, where, 0)
        _require_values(schema, where)
        return schema

    def _of(self, kind: kinds.Type, where: str, level: int) -> Schema:  # noqa: PLR0911 - one case for each type
        if level > _LEVELS_MAX:
            raise TypeError(
                f"{where} is recursive or nested more than {_LEVELS_MAX} levels deep: store a tree in a Table instead"
            )
        match kind:
            case kinds.Metadata():
                _require_no_rename(kind, where)
                if any(mark.is_whole for mark in marks_of(kind)):
                    raise TypeError(
                        f"{where}: without further arguments, `since` and `retired` can only mark a whole field or a "
                        "member of a union, as in Annotated[str | None, since(2)]"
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
        """Return whether the marked item is absent from this version."""
        self.newest = max(self.newest, mark.version)
        if mark.is_retirement:
            self.has_retired = True
            return self._is_from_callers and self._version >= mark.version
        return self._version < mark.version

    def _of_marked(self, kind: kinds.Type, where: str, level: int) -> Schema:
        """Return the schema with this version's choices and bounds.  The caller handles marks on the whole type."""
        present = without_marks(kind)
        # This also validates the parts that exist only in other versions.
        schema = scalars.schema_of(kind, where) or self._of(present, where, level)
        marks = marks_of(kind)
        if isinstance(present, kinds.DecimalType):
            schema = self._of_decimal(schema, marks, where)
            marks = [mark for mark in marks if mark.before is None]
        for mark in marks:
            if mark.is_whole:
                continue
            if not mark.is_retirement:
                self.has_later_choices = True
            without = present
            for choice in mark.choices:
                require_choice(without_marks(kind), choice, where)
                without = without_choice(without, choice)  # a later version may have retired it already
            if mark.before is not None:
                without = with_bounds(without, mark.before, where)
            if self._is_absent(mark):
                present = without
                schema = self._of(present, where, level)
        return schema | self._notes(kind)

    def _of_decimal(self, newest: Schema, marks: list[Mark], where: str) -> Schema:
        """Return the schema with this version's places and bounds."""
        schemas = [newest]  # the newest first
        later = 0
        for mark in marks:
            if mark.before is not None:
                self.has_later_choices = True
                schemas.append(scalars.decimal_before(schemas[-1], mark.before, where))
                later += self._is_absent(mark)
        return scalars.with_earlier_places(schemas[later], schemas[later + 1 :])

    def _of_member(self, kind: kinds.Type, where: str, level: int) -> Schema:
        """Return the schema of a union's member.  It has no alternatives if the member is absent from this version."""
        _require_no_rename(kind, where)
        schema = self._of_marked(kind, where, level)
        whole = [mark for mark in marks_of(kind) if mark.is_whole]
        if any(not mark.is_retirement for mark in whole):
            self.has_later_choices = True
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
            case kinds.DictType():
                keys = self._of(kind.key_type, where, level)
                if _is_str(kind.key_type, keys):
                    lengths = {"minProperties": kind.min_length, "maxProperties": kind.max_length}
                    values = self._of(kind.value_type, where, level)
                    return _given(type="object", propertyNames=keys, additionalProperties=values, **lengths)
            case kinds.DataclassType() | kinds.StructType(array_like=False):
                return self._of_record(kind, where, level)
        if type(kind) in _ADVICE:
            raise TypeError(f"{where} is {_ADVICE[type(kind)]}")
        raise TypeError(f"{where} has an unsupported type: expected {_SUPPORTED}")

    def _of_record(self, kind: kinds.StructType | kinds.DataclassType, where: str, level: int) -> Schema:
        _require_one_encoding(kind, where)
        self.has_post_init |= hasattr(get_origin(kind.cls) or kind.cls, "__post_init__")
        if isinstance(kind, kinds.DataclassType):  # its required fields come first, however they were declared
            declared = [field.name for field in dataclasses.fields(get_origin(kind.cls) or kind.cls)]
            self.reorders_fields |= declared != [field.name for field in kind.fields]
        properties: Schema = {}
        if isinstance(kind, kinds.StructType) and kind.tag_field is not None:
            properties[kind.tag_field] = _choice(kind.tag)
        required = list(properties)
        names = {field.name: _names_of(field, f"{where}.{field.name}") for field in kind.fields}
        require_distinct({f"the tag {tag}": Names(tag, None, where) for tag in properties} | names, where)
        for field in kind.fields:
            self.newest = max(self.newest, names[field.name].newest)
            schema = self._of_field(field, f"{where}.{field.name}", level)
            if schema is None:
                continue
            properties[field.encode_name] = schema | names[field.name].declaration(self._version)
            if field.required:
                required.append(field.encode_name)
        notes = _given(title=_title_of(kind.cls), description=summary_of(kind.cls)) if self._is_documented else {}
        if self._has_defaults and isinstance(kind, kinds.StructType) and kind.tag_field is not None:
            notes["x-tag"] = kind.tag
        return {"type": "object", **notes, "properties": properties, "required": required}

    def _of_field(self, field: kinds.Field, place: str, level: int) -> Schema | None:
        """Return the schema of a field, or None if the field is added in a later version."""
        schema = self._of_marked(field.type, place, level)
        whole = [mark for mark in marks_of(field.type) if mark.is_whole]
        for mark in whole:
            if field.required and mark.is_retirement:
                raise TypeError(f"{place} has no default, so it cannot be retired: retire the operation instead")
            if field.required and mark.version > 1:
                raise TypeError(
                    f"{place} is new in version {mark.version}, so it needs a default for older callers and stored data"
                )
        if not NAME.fullmatch(field.encode_name):
            raise TypeError(f"{place} has an invalid name: it must be at most 64 characters from A-Z a-z 0-9 _")
        if field.default_factory not in (NODEFAULT, *_EMPTY_CONTAINERS):
            self.computed_defaults.append(place)
        absences = [mark for mark in whole if self._is_absent(mark)]
        if any(not mark.is_retirement for mark in absences):
            return None
        if self._is_documented and field.default is not NODEFAULT:
            schema["default"] = self._default_of(field, schema)
        if self._has_defaults and not field.required:
            schema["default"] = self._default_of(field, schema)
        if absences:
            schema["const"] = self._default_of(field, schema)
        return schema

    def _default_of(self, field: kinds.Field, schema: Schema) -> Any:
        """Return the field's default as decoded JSON, or None if the default is computed."""
        if field.default_factory in _EMPTY_CONTAINERS:
            return {} if field.default_factory is dict else []
        if field.default is NODEFAULT:
            return None
        write = scalars.writer_for(schema)
        try:
            encoded = dumps_in_order(write(scalars.with_scalars(field.default))) if write else dumps(field.default)
        except TypeError:
            if self._version >= self.newest:
                raise
            encoded = dumps(field.default)  # the row of a new table may need the decimal places of a later version
        return without_later_fields(msgspec.json.decode(encoded), schema)

    def _notes(self, kind: kinds.Type) -> Schema:
        notes = (getattr(kind, "extra_json_schema", None) or {}) if self._is_documented else {}
        kept = {keyword: notes[keyword] for keyword in ("description", "examples") if keyword in notes}
        bare = without_marks(kind)
        if self._is_documented and isinstance(bare, kinds.EnumType):
            return kept | {"title": bare.cls.__name__}
        return kept


def _names_of(field: kinds.Field, place: str) -> Names:
    """Return a field's names.  Raises TypeError unless msgspec encodes the field under the first of them."""
    renames = renames_of(field.type)
    names = Names(field.name if renames else field.encode_name, renames, place)
    if names.first != field.encode_name:
        default = "" if field.required else ", default=..."
        raise TypeError(
            f"{place} is stored under its first name, so it must be a field of a Record that ends with "
            f'`= msgspec.field(name="{names.first}"{default})`'
        )
    return names


def _require_no_rename(kind: kinds.Type, where: str) -> None:
    if renames_of(kind):
        raise TypeError(
            f"{where}: `renamed_from` can only mark a whole field or argument, as in Annotated[str | None, "
            'renamed_from(2, "reader")]'
        )


def _title_of(record: Any) -> str:
    """Return `PageOfLot` for `Page[int, Lot]`, so that code generators can distinguish the uses of a generic record."""
    last = get_args(record)[-1] if get_origin(record) else None
    return (
        f"{record.__name__}Of{last.__name__.capitalize()[:1]}{last.__name__[1:]}"
        if isinstance(last, type)
        else record.__name__
    )


def _require_values(schema: Any, where: str) -> None:
    """Raise TypeError if the schema, or a part of it, allows no value at all."""
    if schema.get("anyOf") == []:
        raise TypeError(f"{where} must have at least one value of type str or int in every version")
    parts = [schema[keyword] for keyword in ("items", "additionalProperties", "propertyNames") if keyword in schema]
    for part in (*parts, *schema.get("anyOf", ()), *schema.get("prefixItems", ())):
        _require_values(part, where)
    for name, part in schema.get("properties", {}).items():
        _require_values(part, f"{where}.{name}")


def _checked_pattern(pattern: str | None, where: str) -> str | None:
    """Return the pattern, or raise TypeError if it is not safe to use.

    msgspec also applies the pattern, using the Unicode tables of the running Python, which differ between versions.
    An unanchored search can take quadratic time.
    """
    if pattern is not None and (pattern[:1] != "^" or _UNICODE_SYNTAX.search(pattern.replace("\\\\", ""))):
        raise TypeError(
            rf"{where}: a pattern must begin with ^ and must not contain flags, \d, \w, \s or \b: for example, write "
            r"[0-9] instead of \d"
        )
    return pattern


def _values_of(choices: type[Enum], where: str) -> list[object]:
    if getattr_static(choices, "_missing_") is not getattr_static(Enum, "_missing_"):
        raise TypeError(f"{where} is a Flag or defines `_missing_`, so it accepts values that it does not declare")
    return [member.value for member in choices]


def _is_str(kind: kinds.Type, schema: Schema) -> bool:
    """Return whether the values are instances of str, which are the only keys that msgspec can sort."""
    kind = without_marks(kind)
    if isinstance(kind, kinds.EnumType):
        return issubclass(kind.cls, str)
    return schema.get("type") == "string" and "format" not in schema


def _require_one_encoding(kind: kinds.StructType | kinds.DataclassType, where: str) -> None:
    """Reject a record type for which msgspec includes or omits a default depending on how the record was created."""
    cls: Any = get_origin(kind.cls) or kind.cls
    if isinstance(kind, kinds.StructType):
        if cls.__struct_config__.omit_defaults:
            raise TypeError(f"{where} must not use `omit_defaults`, because equal records could be encoded differently")
    elif cls.__dictoffset__ and any(field.default is not NODEFAULT for field in kind.fields):
        # msgspec 0.23 does not set a default when it decodes, and encodes only what is in the instance's `__dict__`.
        raise TypeError(f"{where} is a dataclass with a default: declare it with `slots=True`, or use a Record")


def summary_of(documented: object) -> str | None:
    """Return the docstring of a class or function with its indentation removed, or None if it has none."""
    return cleandoc(documented.__doc__) if documented.__doc__ else None


def _given(**keywords: object) -> Schema:
    return {keyword: value for keyword, value in keywords.items() if value is not None}


def _choice(value: object) -> Schema:
    return {"type": "null"} if value is None else {"type": JSON_TYPES.get(type(value)), "enum": [value]}


def _union(members: list[Schema], where: str) -> Schema:
    """Return the schema of a union, with one member for each JSON type or for each tag.

    We sort the members because Python caches unions: `str | int` may come back as `int | str` if another module used
    that form first.
    """
    leaves = [leaf for each in members for leaf in alternatives(each)]
    merged: list[Schema] = []
    for name in JSON_TYPES.values():
        same = [each for each in leaves if each["type"] == name]
        if same and all("enum" in each for each in same):
            values = sorted({value for each in same for value in each["enum"]})
            merged.append(_given(type=name, enum=values, title=same[0].get("title") if len(same) == 1 else None))
        elif len(same) <= 1 or name == "null":
            merged += same[:1]
        elif name == "object":  # msgspec has already checked that they have tags
            merged += sorted(same, key=_tag)
        else:
            raise TypeError(f"{where} is an ambiguous union: two of its members are encoded as {TYPE_WORDS[name]}")
    return merged[0] if len(merged) == 1 else {"anyOf": merged}


def _tag(record: Schema) -> Any:
    return next(iter(record["properties"].values()))["enum"][0]


# --- checking a value


def conform(value: Any, schema: Schema, where: str) -> Any:
    """Validate decoded JSON against a schema and return it in canonical form.  Raises Mismatch.

    The canonical form fixes the order of every object's keys and the text of every date, UUID and decimal, except that
    a decimal may keep the places of an earlier version.  An unknown field is a mismatch, because otherwise a receipt
    could show an argument that the service never saw.
    """
    if "const" in schema and value != schema["const"] and value not in _earlier_texts_of_const(schema):
        raise Mismatch(TypedRefusal.FIELD_RETIRED, where=where)
    schema = alternative_for(value, schema, where)
    if type(value) is list:
        _check_length(len(value), schema, "Items", where)
        return [conform(item, _item(schema, at), f"{where}[{at}]") for at, item in enumerate(value)]
    if type(value) is dict:
        return {key: conform(value[key], part, place) for key, part, place in _fields(value, schema, where)}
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
    """Return `value`, which matches a later version of the schema, without the fields that later versions added.

    Nothing is validated, because the code of the earlier version would not have validated it either.
    """
    if type(value) not in (list, dict):
        return value
    schema = alternative_for(value, schema, "a value")
    if type(value) is list:
        return [without_later_fields(item, _item(schema, at)) for at, item in enumerate(value)]
    known: Schema = (
        schema["properties"] if "properties" in schema else dict.fromkeys(value, schema["additionalProperties"])
    )
    return {key: without_later_fields(item, known[key]) for key, item in value.items() if key in known}


def alternatives(schema: Schema) -> list[Schema]:
    """Return the schemas of a union's members, or a list of just the schema if it is not a union."""
    members: list[Schema] = schema.get("anyOf", [schema])
    return members


def _item(schema: Schema, at: int) -> Schema:
    item: Schema = schema["prefixItems"][at] if "prefixItems" in schema else schema["items"]
    return item


def alternative_for(value: Any, schema: Schema, where: str) -> Schema:
    """Return the member of a union that applies to `value`.

    Members differ in their JSON type or, if they are records, in their first field, which is the tag.
    """
    kind = JSON_TYPES.get(type(value))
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


def _fields(value: dict[str, Any], schema: Schema, where: str) -> list[tuple[str, Schema, str]]:
    """Return each key of an object with its schema and its path, in canonical order."""
    if "properties" not in schema:
        _check_length(len(value), schema, "Properties", where)
        place = KEY_PLACE.format(where=where)
        keys = [conform(key, schema["propertyNames"], place) for key in sorted(value)]
        return [(key, schema["additionalProperties"], f"{where}[{quoted_name(key)}]") for key in keys]
    properties = schema["properties"]
    if unknown := [key for key in value if key not in properties]:
        if not properties:
            raise Mismatch(TypedRefusal.FIELD_OF_EMPTY_RECORD, where=where, field=quoted_name(unknown[0]))
        raise Mismatch(
            TypedRefusal.FIELD_UNKNOWN, where=where, field=quoted_name(unknown[0]), fields=", ".join(properties)
        )
    if missing := [key for key in schema["required"] if key not in value]:
        raise Mismatch(TypedRefusal.FIELDS_MISSING, where=where, fields=", ".join(missing))
    return [(key, part, f"{where}.{key}") for key, part in properties.items() if key in value]


def _check_integer(value: int, schema: Schema, where: str) -> None:
    if not -_NUMBER_END < value < _NUMBER_END:
        raise Mismatch(TypedRefusal.TOO_MANY_DIGITS, where=where, digits_max=DIGITS_MAX)
    for keyword, bound in schema.items():
        if keyword in _RELATIONS and not _RELATIONS[keyword][0](value, bound):
            raise Mismatch(_RELATIONS[keyword][1], where=where, bound=bound)


def _canonical_text(value: str, schema: Schema, where: str) -> str:
    try:
        canonical = scalars.canonical_text(value, schema)
    except ValueError:
        raise Mismatch(TypedRefusal.WRONG_TYPE, where=where, types=scalars.expectation_of(schema)) from None
    return value if value != canonical and value in scalars.earlier_texts(canonical, schema) else canonical


def _earlier_texts_of_const(schema: Schema) -> list[str]:
    if type(schema["const"]) is not str:
        return []
    return [text for member in alternatives(schema) for text in scalars.earlier_texts(schema["const"], member)]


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
        if b64encode(decoded) != encoded:  # Pythons differ in what they make of odd padding
            raise Mismatch(TypedRefusal.NOT_BASE64, where=where)
        _check_length(len(decoded), schema, "Bytes", where)
    _check_length(len(value), schema, "Length", where)
    if "pattern" in schema and not _compiled(schema["pattern"]).search(value):
        raise Mismatch(TypedRefusal.PATTERN_MISMATCH, where=where, pattern=schema["pattern"])


def _check_length(length: int, schema: Schema, keyword: str, where: str) -> None:
    minimum, maximum = _LENGTH_BOUNDS[keyword]
    least = schema.get(minimum, 0)
    if length < least:
        raise Mismatch(TypedRefusal.TOO_SHORT, where=where, bound=least, unit=LENGTH_UNITS[keyword])
    most = schema.get(maximum, length)
    if length > most:
        raise Mismatch(TypedRefusal.TOO_LONG, where=where, bound=most, unit=LENGTH_UNITS[keyword])


@lru_cache(maxsize=256)
def _compiled(pattern: str) -> re.Pattern[str]:
    """Compile a pattern with the semantics of JSON Schema, where `$` does not match before a trailing newline."""
    strict = re.sub(r"\\.|\[\^?\]?(?:\\.|[^\]\\])*\]|\$", lambda part: r"\Z" if part[0] == "$" else part[0], pattern)
    return re.compile(strict)
