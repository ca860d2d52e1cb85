"""Finds and undoes the changes that a call makes to objects that outlive it, which a restarted replica would lack.

Each object gets a shallow copy.  An attribute or a global is followed only when a function that mentions its name
starts, so a call pays nothing for data that it does not use.  The objects of libraries, such as loggers and
`functools.cache`, are opaque.
"""

import gc
from array import array
from collections import ChainMap, UserDict, UserList, deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property
from itertools import count
from operator import is_, length_hint
from queue import Queue
from threading import local
from types import CellType, CodeType, FunctionType, MemberDescriptorType, ModuleType, SimpleNamespace
from typing import Any, Final, NamedTuple

from bft.protocol.contract.authorship import Origin
from bft.service.calls import Method
from bft.testing.nondeterminism.origins import Origins

_MISSING: Final = object()
_IMMUTABLE: Final = frozenset([type(None), bool, int, float, str, bytes, Decimal, date, datetime, timedelta])
_HOLDERS: Final = (SimpleNamespace, UserDict, UserList, ChainMap, Queue, local)


class _Copy(NamedTuple):
    path: str  # as the author would write it, such as "self.totals"
    original: Any
    content: Any


class Memory:
    """The long-lived objects that one call can reach, as they were before it could change them."""

    def __init__(self, service: object, origins: Origins) -> None:
        self._origins: Final = origins
        self._seen: Final[dict[int, object]] = {}
        self._namespaces: Final[list[_Copy]] = []
        self._containers: Final[dict[int, _Copy]] = {}
        self._iterators: Final[list[_Copy]] = []
        self._names: Final[set[str]] = set()  # mentioned by the functions so far
        self._follow([("self", service)])

    def on_function(self, code: CodeType, module: dict[str, Any]) -> None:
        """Copy everything that a function, which is about to start, can reach."""
        strings = [each for each in code.co_consts if isinstance(each, str)]  # for `getattr`
        names = {*code.co_names, *strings, *code.co_qualname.split(".")} - self._names
        self._names.update(names)
        found = [member for each in self._namespaces for member in _members(each, names)]
        if id(module) not in self._seen:
            self._seen[id(module)] = module
            found += self._copy_namespace("", module)
        self._follow(found)

    def undo(self) -> list[str]:
        """Restore the objects, except for iterators, and return the paths of those that had changed."""
        changed = [each.path for each in self._iterators if _position(each.original) != each.content]
        for path, original, content in self._containers.values():
            if not _is_same(original, content):
                changed.append(path)
                _refill(original, content)
        for path, original, content in self._namespaces:
            attributes = _attributes(original)
            if _is_same(attributes, content):
                continue
            for name in content | attributes:
                before = content.get(name, _MISSING)
                after = attributes.get(name, _MISSING)
                if after is not before and not _is_kept_by_python(original, name, after):
                    changed.append(path if isinstance(original, CellType) else _joined(path, name))
                    _assign(original, name, before)
        return changed

    def _follow(self, found: list[tuple[str, Any]]) -> None:
        while found:
            path, value = found.pop()
            if type(value) not in _IMMUTABLE and id(value) not in self._seen:
                self._seen[id(value)] = value
                items = self._copy_items(path, value)
                found += [(path, each) for each in items if type(each) not in _IMMUTABLE]
                found += self._copy_attributes(path, value)

    def _copy_items(self, path: str, value: Any) -> Iterable[object]:
        """Copy a container, and return the objects in it."""
        cls = type(value)  # `isinstance` would evaluate a lazy proxy
        if issubclass(cls, dict):
            self._containers[id(value)] = _Copy(path, value, dict(value))
            return list(value.values())
        if issubclass(cls, list | set | deque | bytearray | array):
            self._containers[id(value)] = _Copy(path, value, list(value))
            return list(value)
        if issubclass(cls, tuple | frozenset):
            return list(value)
        if issubclass(cls, Iterator) and cls.__module__ in ("builtins", "itertools"):
            self._iterators.append(_Copy(path, value, _position(value)))
            return gc.get_referents(value)
        if issubclass(cls, staticmethod | classmethod):
            return [value.__func__]
        return [value.function] if issubclass(cls, Method) else []

    def _copy_attributes(self, path: str, value: Any) -> list[tuple[str, Any]]:
        """Copy the attributes of one of the author's objects, and return the objects to follow from there."""
        cls = type(value)
        if cls is ModuleType:
            if not self._is_authors(value.__name__) or id(vars(value)) in self._seen:
                return []
            self._seen[id(vars(value))] = value
            return self._copy_namespace(path, vars(value))
        if cls is FunctionType and self._is_authors(value.__globals__.get("__name__", "")):
            return [*self._copy_namespace(path, value), *_captured_by(value)]
        if issubclass(cls, type):
            if not self._is_authors(value.__module__):
                return []
            return [*self._copy_namespace(value.__name__, value), *[(path, base) for base in value.__bases__]]
        if cls is CellType or issubclass(cls, _HOLDERS):  # Python's code changes these without the author naming them
            self._copy_namespace(path, value)
            return [(path, each) for each in _attributes(value).values()]
        if self._is_authors(cls.__module__) and not issubclass(cls, Enum):
            return [*self._copy_namespace(path, value), (path, cls)]
        return []

    def _copy_namespace(self, path: str, owner: object) -> list[tuple[str, Any]]:
        copy = _Copy(path, owner, dict(_attributes(owner)))
        self._namespaces.append(copy)
        return _members(copy, self._names)

    def _is_authors(self, module: str) -> bool:
        return self._origins[module] is Origin.AUTHOR


def _members(namespace: _Copy, names: set[str]) -> list[tuple[str, Any]]:
    mentioned = sorted(namespace.content.keys() & names)
    return [(_joined(namespace.path, name), namespace.content[name]) for name in mentioned]


def _joined(path: str, name: str) -> str:
    return f"{path}.{name}" if path else name


def _captured_by(function: FunctionType) -> list[tuple[str, Any]]:
    code = function.__code__
    parameters = code.co_varnames[: code.co_argcount]
    return [
        *zip(code.co_freevars, function.__closure__ or (), strict=True),
        *zip(reversed(parameters), reversed(function.__defaults__ or ()), strict=False),
        *(function.__kwdefaults__ or {}).items(),
    ]


def _attributes(owner: Any) -> dict[str, Any]:
    """Return the attributes of an object or a class.  A module is represented by the dictionary of its globals."""
    if type(owner) is dict:
        return owner
    attributes: dict[str, Any] = {}
    with suppress(TypeError):
        attributes.update(vars(owner))
    if isinstance(owner, CellType):
        with suppress(ValueError):
            attributes["cell_contents"] = owner.cell_contents
    for cls in type(owner).__mro__:
        if vars(cls).get("__slots__"):
            for name, slot in vars(cls).items():
                if isinstance(slot, MemberDescriptorType):
                    with suppress(AttributeError):
                        attributes[name] = slot.__get__(owner)
    return attributes


def _assign(owner: Any, name: str, value: object) -> None:
    if type(owner) is dict:
        owner[name] = value
        if value is _MISSING:
            del owner[name]
        return
    with suppress(AttributeError):  # a frozen object that was changed by force stays changed
        if value is _MISSING:
            delattr(owner, name)
        else:
            setattr(owner, name, value)


def _is_kept_by_python(owner: object, name: str, value: object) -> bool:
    """Return whether an attribute is a lazy import, a `cached_property` or a note such as `__warningregistry__`."""
    is_cached = isinstance(getattr(type(owner), name, None), cached_property)
    return is_cached or isinstance(value, ModuleType) or (name.startswith("__") and name.endswith("__"))


def _position(iterator: Any) -> object:
    if isinstance(iterator, count):
        return repr(iterator)
    frame = getattr(iterator, "gi_frame", None)
    if frame is None:
        return length_hint(iterator)
    return frame.f_lasti, dict(frame.f_locals)


def _is_same(container: Any, content: Any) -> bool:
    if isinstance(container, array):
        return bool(container.tolist() == content)
    if len(container) != len(content) or not all(map(is_, container, content)):
        return False
    return not isinstance(container, dict) or all(map(is_, container.values(), content.values()))


def _refill(container: Any, content: Any) -> None:
    if isinstance(container, array):
        del container[:]
    else:
        container.clear()
    if isinstance(container, dict | set):
        container.update(content)
    else:
        container.extend(content)
