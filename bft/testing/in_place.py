"""Confines a service that the test has already imported, so that its classes and `monkeypatch` keep working.

During each call, the service's functions have the code that a replica would compile, and its sets are ordered.
Outside the calls, the test sees its modules as Python imported them.
"""

import inspect
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import cache, partial
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final

from bft.protocol.contract.confined_call import GUARDS, Confinement, path_of
from bft.protocol.contract.state_machine import StateMachine
from bft.releases.confinement import guards
from bft.releases.confinement.lasting import Lasting
from bft.releases.confinement.rewriting import compile_confined
from bft.releases.confinement.sets import ordered
from bft.releases.confinement.sources import SourceFile, Sources
from bft.releases.confinement.used_code import UsedCode
from bft.releases.confinement.utc import in_utc
from bft.service.refusal_codes import with_nested_code


class _InPlace(Confinement):
    def __init__(self, service: StateMachine, used: UsedCode) -> None:
        self._changes: list[tuple[object, str, object, object]] = []  # the owner, an attribute, and its two values
        lasting = Lasting(service, used.modules)
        for function in lasting.functions:
            if code := _confined_code(function, used.sources):
                function.__globals__[GUARDS] = guards
                self._changes.append((function, "__code__", function.__code__, code))
        for owner in lasting.namespaces:
            for name, value in vars(owner).items():
                if not name.startswith("__") and (copy := _with_ordered_sets(value)) is not value:
                    self._changes.append((owner, name, value, copy))
        with self._changed():
            lasting = Lasting(service, used.modules)
        self.advancing: Final = lasting.advancing
        names = used.names  # the other caches may belong to the test
        super().__init__(lasting.objects, [reset for name, reset in lasting.resets if name in names])

    def _changed(self) -> ExitStack:
        undo = ExitStack()
        for owner, name, original, substitute in self._changes:
            assign = type.__setattr__ if isinstance(owner, type) else object.__setattr__  # also if it is frozen
            if getattr(owner, name, None) is original:  # otherwise the test has replaced it since
                assign(owner, name, substitute)
                undo.callback(assign, owner, name, original)
        return undo

    def run[T](self, function: Callable[..., T], *arguments: object) -> T:
        with self._changed(), in_utc():
            return super().run(function, *arguments)


def confined(service: StateMachine) -> Confinement | None:
    """Return the confinement of a service, or None if it is part of bft.  Raises TypeError for a violation."""
    used = _code_used_by(type(service))
    if not used.modules:
        return None
    for module in used.late_imports:
        import_module(module)
    confinement = _InPlace(service, used)
    if defects := used.defects(advancing=confinement.advancing):
        raise TypeError(defects[0])
    return confinement


@cache  # every test creates a harness
def _code_used_by(service: type) -> UsedCode:
    packages = {base.__module__.partition(".")[0] for base in service.__mro__} - {"bft", *sys.stdlib_module_names}
    modules = tuple([sys.modules.get(name) for name in sorted(packages)])
    return UsedCode(_sources_of(modules, sys.modules.get(service.__module__)), service.__module__, service.__qualname__)


@cache
def _sources_of(packages: tuple[ModuleType | None, ...], _module: object) -> Sources:
    """Return the sources of these packages.  A module that a test has imported again gets new ones."""
    for package in packages:
        guards.FOLDERS.extend([Path(folder).resolve() for folder in getattr(package, "__path__", ())])
    return Sources(partial(_read, {package.__name__ for package in packages if package}))


def _read(packages: set[str], name: str) -> tuple[str, str] | None:
    if name.partition(".")[0] not in packages:
        return None
    with suppress(ImportError, OSError, TypeError):  # no such module, or one that was typed at a prompt
        if module := sys.modules.get(name):
            if getattr(module, "__path__", None) and not getattr(module, "__file__", None):
                return f"{name}/__init__.py", ""
            return path_of(inspect.getfile(module), module.__package__), "".join(inspect.findsource(module)[0])
        if spec := find_spec(name):
            source = spec.loader.get_source(name) if spec.origin else ""  # type: ignore[union-attr]
            return path_of(spec.origin or "/__init__.py", spec.parent), source
    return None


def _confined_code(function: FunctionType, sources: Sources) -> CodeType | None:
    """Return the rewritten form of a function's code, or None if it was generated, as those of a dataclass are."""
    code = function.__code__
    file = sources.file(function.__globals__["__name__"])
    if file is None or not code.co_filename.endswith(file.path):
        return None
    candidates = _codes_in(file, code.co_filename).get((code.co_qualname, code.co_firstlineno, code.co_freevars), [])
    if len(candidates) == 1:
        return candidates[0]
    positions = set(code.co_positions())  # a line may have several lambdas
    return max(candidates, key=lambda each: len(positions.intersection(each.co_positions())), default=None)


@cache
def _codes_in(file: SourceFile, filename: str) -> dict[object, list[CodeType]]:
    codes: dict[object, list[CodeType]] = {}
    for code in with_nested_code(compile_confined(file, filename)):
        codes.setdefault((code.co_qualname, code.co_firstlineno, code.co_freevars), []).append(code)
    return codes


def _with_ordered_sets(value: Any, depth: int = 3) -> Any:
    """Return a constant as a replica would have built it: the same object, unless it contains a set."""
    kind = type(value)
    if kind not in (dict, list, tuple) or not depth:
        return ordered(value)
    parts = list(value.values() if kind is dict else value)
    copies = [_with_ordered_sets(each, depth - 1) for each in parts]
    if all(copy is part for copy, part in zip(copies, parts, strict=True)):
        return value
    return dict(zip(value, copies, strict=True)) if kind is dict else kind(copies)
