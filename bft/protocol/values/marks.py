"""`since` and `retired`: the marks that tie a part of a declaration to versions of the service."""

from dataclasses import dataclass
from enum import Enum
from math import inf
from typing import Any, Final, get_origin

from msgspec import Meta
from msgspec import inspect as kinds
from msgspec.structs import replace

_KEY: Final = "bft.mark "  # msgspec merges the `extra` of several annotations, so each mark needs a unique key
_CONSTRAINTS: Final = ("gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length", "pattern")


@dataclass(frozen=True, slots=True)
class Mark:
    """The information that `since` or `retired` attaches to an annotated type."""

    version: int
    is_retirement: bool
    choices: tuple[object, ...]
    before: Meta | None = None

    @property
    def is_whole(self) -> bool:
        """Whether the mark applies to a whole field or a whole member of a union."""
        return not self.choices and self.before is None


def since(version: int, *choices: object, before: Meta | None = None) -> Meta:
    """Mark something as added in `version` of the service.  It does not exist until that version is in force.

    You can mark:

    - A field or an argument: ``Annotated[str, since(2)] = ""``.
    - Values of an Enum or a Literal: ``Annotated[Status, since(2, Status.PLEDGED)]``.
    - Members of a union: ``Annotated[Cash | Voucher, since(2, Voucher)]``, or ``Cash | Annotated[Voucher, since(2)]``.
    - A wider bound, with all bounds of the earlier versions in `before`:
      ``Annotated[int, Meta(gt=0, le=60), since(2, before=Meta(gt=0, le=30))]``.
    """
    return _annotation(Mark(version, is_retirement=False, choices=choices, before=before))


def retired(version: int, *choices: object) -> Meta:
    """Mark a field, an argument, enum values or union members that callers can no longer send from `version` on.

    Use it in the same places as `since`.  A retired field accepts only its default value.  Rows, results and events are
    not affected, because older rows may still contain what was retired.
    """
    return _annotation(Mark(version, is_retirement=True, choices=choices))


def _annotation(mark: Mark) -> Meta:
    require_version(mark.version, "`since` and `retired`")
    return Meta(extra={f"{_KEY}{mark!r}": mark})


def require_version(version: object, where: str) -> None:
    """Raise TypeError unless `version` is a valid version number for a service."""
    if type(version) is not int or version < 1:
        raise TypeError(f"{where}: expected a version of the service, such as 2, got {version!r}")


def marks_of(kind: kinds.Type) -> list[Mark]:
    """Return the marks on a type, newest first."""
    extra = kind.extra if isinstance(kind, kinds.Metadata) else None
    marks = [mark for mark in (extra or {}).values() if isinstance(mark, Mark)]
    return sorted(marks, key=lambda mark: mark.version, reverse=True)


def without_marks(kind: kinds.Type) -> kinds.Type:
    """Return the type inside any `Annotated`."""
    return kind.type if isinstance(kind, kinds.Metadata) else kind


def leaves_of(kind: kinds.Type) -> list[kinds.Type]:
    """Return the members of a union, flattening nested unions, or just the type itself.  Marks are removed."""
    kind = without_marks(kind)
    if isinstance(kind, kinds.UnionType):
        return [leaf for member in kind.types for leaf in leaves_of(member)]
    return [kind]


def require_choice(kind: kinds.Type, choice: object, where: str) -> None:
    """Raise TypeError unless the union, Enum or Literal has this member or value."""
    if without_choice(kind, choice) == kind:
        raise TypeError(f"{where}: {choice!r} is marked with a version, but is not a value or a member of the type")


def without_choice(kind: kinds.Type, choice: object) -> kinds.Type:
    """Return the union, Enum or Literal without one member or value."""
    match kind:
        case kinds.Metadata():
            return replace(kind, type=without_choice(kind.type, choice))
        case kinds.UnionType():
            return kinds.UnionType(tuple([without_choice(member, choice) for member in kind.types]))
        case kinds.EnumType() if any(choice in (member, member.value) for member in kind.cls):
            return kinds.LiteralType(tuple([each.value for each in kind.cls if choice not in (each, each.value)]))
        case kinds.LiteralType():
            value = choice.value if isinstance(choice, Enum) else choice
            return kinds.LiteralType(tuple([each for each in kind.values if each != value]))
    return kinds.UnionType(()) if _is_member(kind, choice) else kind


def _is_member(kind: kinds.Type, choice: Any) -> bool:
    if choice is not None and not isinstance(choice, type) and get_origin(choice) is None:
        return False
    named = without_marks(kinds.type_info(choice))
    return type(named) is type(kind) and getattr(named, "cls", None) == getattr(kind, "cls", None)


def with_bounds(kind: kinds.Type, before: Meta, where: str) -> kinds.Type:
    """Return the type with the bounds of an earlier version.  Raises TypeError if the current bounds are narrower."""
    if not all(hasattr(before, name) for name in _CONSTRAINTS):
        raise TypeError(f"{where}: `before` must be the earlier bounds, as in before=Meta(le=30), got {before!r}")
    names = [name for name in _CONSTRAINTS if name in kind.__struct_fields__]
    if not names or any(getattr(before, name) is not None for name in _CONSTRAINTS if name not in names):
        raise TypeError(f"{where}: the bounds in `before` do not apply to this type; in a union, mark the member")
    earlier = replace(kind, **{name: getattr(before, name) for name in names})
    if not _includes(kind, earlier):
        raise TypeError(
            f"{where}: the type is narrower than `before`, which must list all bounds of the earlier versions; bounds "
            "can only be widened, so enforce a narrower one in the operation"
        )
    return earlier


def _includes(wide: Any, narrow: Any) -> bool:
    """Return whether `wide` allows every value that `narrow` does.  Patterns cannot be compared and are trusted."""
    wide_low, wide_high = _interval(wide)
    narrow_low, narrow_high = _interval(narrow)
    if narrow_low < wide_low or narrow_high > wide_high:
        return False
    if isinstance(wide, kinds.IntType):
        return bool((narrow.multiple_of or 1) % (wide.multiple_of or 1) == 0)
    return getattr(wide, "pattern", None) is None or narrow.pattern is not None


def _interval(kind: Any) -> tuple[float, float]:
    """Return the minimum and maximum value of an integer type, or the minimum and maximum length of any other type."""
    if not isinstance(kind, kinds.IntType):
        return kind.min_length or 0, inf if kind.max_length is None else kind.max_length
    lows = [-inf if kind.ge is None else kind.ge, -inf if kind.gt is None else kind.gt + 1]
    highs = [inf if kind.le is None else kind.le, inf if kind.lt is None else kind.lt - 1]
    return max(lows), min(highs)
