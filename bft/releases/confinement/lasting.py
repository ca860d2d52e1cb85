"""Finds the objects that outlive a call: whatever the service and its modules refer to after the constructor."""

import builtins
import gc
import sys
import types
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterator
from functools import cache, cached_property, partial
from io import BytesIO, IOBase, StringIO
from queue import Queue
from random import Random
from types import CellType, FunctionType, MappingProxyType, ModuleType, SimpleNamespace
from typing import Any, Final, NamedTuple

from bft.protocol.contract.confined_call import CALL, SCALARS
from bft.releases.confinement.guards import is_container, refuse_in_call
from bft.releases.confinement.names import CHANGING_METHODS, read_only

_CACHE: Final = type(cache(len))
_MAPPINGS: Final = (dict, getattr(builtins, "frozendict", dict), MappingProxyType)  # Python 3.15 adds `frozendict`
_TRANSPARENT: Final = (*_MAPPINGS, list, tuple, set, frozenset, deque, CellType, SimpleNamespace)
_METHODS: Final = (types.BuiltinMethodType, types.MethodType, types.MethodWrapperType)
_LIBRARY_DEPTH_MAX: Final = 2  # of a library's objects inside each other; a logger would lead to the whole process


class _Found(NamedTuple):
    name: str  # of the variable through which the service reaches the value
    value: Any
    library_depth: int = 0


class _Factory(NamedTuple):
    """The `default_factory` of a lasting `defaultdict`."""

    name: str
    original: Callable[[], object]

    def __call__(self) -> object:
        refuse_in_call(f"a missing key would be added, so read it with `get`: {read_only(self.name)}")
        return self.original()

    def __deepcopy__(self, _: object) -> Callable[[], object]:
        return self.original


class Lasting:
    """The objects that a service reaches, where `modules` are the names of its own modules.

    This asks no object for its `__class__`, because that would evaluate a library's lazy proxy.
    """

    def __init__(self, service: object, modules: Collection[str]) -> None:
        self._modules: Final = modules
        self.objects: Final[dict[int, tuple[str, Any]]] = {}  # by `id`, each with a name
        self.resets: Final[list[tuple[str, Callable[[], object]]]] = []  # the name of each cache, and how to empty it
        self.advancing: Final[set[str]] = set()  # the names of objects whose changes no guard could see
        self.functions: Final[list[FunctionType]] = []  # the service's own
        self.namespaces: Final[list[Any]] = []  # its modules and classes, and their instances
        waiting = deque([_Found("self", service), *[_Found(name, sys.modules.get(name)) for name in sorted(modules)]])
        while waiting:
            name, value, depth = waiting.popleft()
            if issubclass(type(value), type):
                name = value.__name__
            if not depth and _advances(value):
                self.advancing.add(name)
            if type(value) not in SCALARS and id(value) not in self.objects:
                self.objects[id(value)] = name, value
                waiting += self._own_parts(name, value) if self._is_own(value) else _other_parts(name, value, depth)
                self._prepare(name, value, depth)

    def _is_own(self, value: Any) -> bool:
        kind = type(value)
        if kind is ModuleType:
            return value.__name__ in self._modules
        if kind is FunctionType:
            return value.__globals__.get("__name__") in self._modules
        return getattr(value if issubclass(kind, type) else kind, "__module__", "") in self._modules

    def _prepare(self, name: str, value: Any, depth: int) -> None:
        """Deal with what Python would do without the service's code.  Outside a call, the value behaves as before."""
        kind = type(value)
        if kind is _CACHE and value.__module__ in self._modules:
            self.resets.append((value.__name__, value.cache_clear))
        elif issubclass(kind, defaultdict) and value.default_factory and not depth:
            if type(value.default_factory) is not _Factory:
                value.default_factory = _Factory(name, value.default_factory)
        elif issubclass(kind, type):
            if self._is_own(value) and value.__repr__ is object.__repr__:
                _hide_addresses(value)
        elif self._is_own(value):
            members = [each for base in kind.__mro__ for each in vars(base).values() if type(each) is cached_property]
            self.resets.extend(
                [(str(each.attrname), partial(vars(value).pop, each.attrname, None)) for each in members]
            )

    def _own_parts(self, name: str, value: Any) -> list[_Found]:
        kind = type(value)
        if kind is FunctionType:
            self.functions.append(value)
            return _parts_of_function(value, 0)
        attributes = {}
        if kind.__dictoffset__:
            self.namespaces.append(value)
            attributes = vars(value)
            self.objects[id(attributes)] = name, attributes
        if kind is ModuleType:
            return [_Found(key, each) for key, each in attributes.items() if not key.endswith("__")]
        named = [_Found(f"{name}.{key}", each) for key, each in attributes.items()]
        return named + [_Found(name, each) for each in gc.get_referents(value)]  # slots, items, and the class


def _hide_addresses(kind: type[Any]) -> None:
    def __repr__(self: object) -> str:  # noqa: N807 (it becomes a method)
        text: str = super(kind, self).__repr__()
        return text.replace(f" at {id(self):#x}", "") if CALL.lasting else text

    type.__setattr__(kind, "__repr__", __repr__)


def _parts_of_function(function: FunctionType, depth: int) -> list[_Found]:
    cells = zip(function.__code__.co_freevars, function.__closure__ or (), strict=True)
    others = (function.__defaults__, function.__kwdefaults__, vars(function))
    name = f"a default or an attribute of {function.__name__}"
    return [_Found(variable, cell, depth) for variable, cell in cells] + [_Found(name, each, depth) for each in others]


def _other_parts(name: str, value: Any, depth: int) -> list[_Found]:
    kind = type(value)
    if kind is FunctionType:  # it may be the wrapper of a library's decorator
        return _parts_of_function(value, depth or 1)
    depth += not issubclass(kind, _TRANSPARENT)
    if depth > _LIBRARY_DEPTH_MAX or issubclass(kind, ModuleType | type):
        return []
    return [_Found(name, each, depth) for each in gc.get_referents(value) if type(each) not in SCALARS]


def _advances(value: Any) -> bool:
    kind = type(value)
    if kind is partial:
        return any(map(_advances, (value.func, *value.args)))
    if kind in _METHODS:
        is_changing = getattr(value, "__name__", "") in CHANGING_METHODS and is_container(value.__self__)
        return is_changing or _advances(value.__self__)
    if issubclass(kind, IOBase):
        return issubclass(kind, StringIO | BytesIO)
    return issubclass(kind, Iterator | Random | Queue)
