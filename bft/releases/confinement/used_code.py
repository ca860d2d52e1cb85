"""Finds the code that a service uses, and the violations of the rules that can be seen in it without running it.

The rest of a file, such as a client or a main block, may do anything.  A method counts as used if used code mentions
its name.  Code that is reached in another way, for example through `globals`, is left to the guards.
"""

import ast
from collections import defaultdict
from collections.abc import Collection, Iterator
from functools import cache
from logging import Logger
from typing import Final, NamedTuple

from bft.protocol.contract.state_machine import StateMachine
from bft.releases.confinement import names
from bft.releases.confinement.sources import FUNCTIONS, SourceFile, Sources, deep_recursion, defined_by, in_scope
from bft.releases.search_path import is_loose_source

_DECORATORS: Final = frozenset(["operation", "query", "timer"])
_TYPE_FIELDS: Final = frozenset(["annotation", "returns", "type", "type_params"])


class _Part(NamedTuple):
    """A top-level statement, or a method."""

    file: SourceFile
    node: ast.stmt


class UsedCode:
    """The code that the class with this qualified name uses.  Raises SyntaxError."""

    @deep_recursion()
    def __init__(self, sources: Sources, module: str, qualified_name: str) -> None:
        self.sources: Final = sources
        self._references: Final = cache(lambda file: file.references(file.tree))
        self._changes: Final[dict[str, list[str]]] = {}  # see `_changed_by`
        self.modules: Final[set[str]] = set()  # those that are imported with it
        self.late_imports: Final[list[str]] = []  # those that its functions import, or that are imported lazily
        self._lines: Final[set[tuple[str, int]]] = set()  # by module
        self._violations: Final[list[tuple[str, int, str]]] = []  # the path, the line and the text
        self._foreign: Final[dict[str, str]] = {}  # the first place at which each other top-level module is used
        self._mentions: Final[dict[str, str]] = {}  # the first place at which a function mentions each name
        # A part waits under the dotted name of each global that it affects.  A method waits under its name.
        self._waiting: Final[defaultdict[str, list[_Part]]] = defaultdict(list)
        self._needed: Final[set[str]] = set(dir(StateMachine))
        self._used: Final[list[_Part]] = []
        self._import(module)
        if file := sources.file(module):
            name = qualified_name.rpartition(".")[2]
            self._need(sources.origin_of(f"{module}.{name}"))
            if name != qualified_name:  # a class in a test's function
                self._used.extend([_Part(file, node) for node in _classes_at(file.tree, qualified_name)])
        seen = set()
        for part in self._used:  # the list grows meanwhile
            if part not in seen:
                seen.add(part)
                self._scan(part.file, part.node, function=None)

    def defects(
        self, early_inputs: Collection[tuple[str, str, int]] = (), advancing: Collection[str] = ()
    ) -> list[str]:
        """Return a line for each violation.  The arguments are `guards.EARLY_INPUTS` and `Lasting.advancing`."""
        lines = [f"{path}:{line}: {text}" for path, line, text in sorted(set(self._violations))]
        lines += [
            f"{place}: `{module}` is not part of the release, so an upgrade would ignore edits to it; put the service "
            "and that code into one package, or install it as a library"
            for module, place in self._foreign.items()
            if is_loose_source(module)
        ]
        lines += [text for text, module, line in sorted(early_inputs) if not module or (module, line) in self._lines]
        lines += [
            f"{place}: `{name}` would advance separately on each replica; create it inside the call, keep a counter in "
            "a Table, or use a tuple"
            for name in sorted(advancing)
            if (place := self._mentions.get(name.rpartition(".")[2]))
        ]
        return list(dict.fromkeys(lines))

    @property
    def names(self) -> set[str]:
        """The globals and attributes that the code mentions, without their owners."""
        return {name.rpartition(".")[2] for name in self._needed}

    def _need(self, name: str) -> None:
        self._needed.add(name)
        self._used.extend(self._waiting.pop(name, ()))

    def _wait(self, part: _Part, *keys: str) -> None:
        if self._needed.isdisjoint(keys):
            for key in keys:
                self._waiting[key].append(part)
        else:
            self._used.append(part)

    def _import(self, name: str) -> None:
        """Add the module that contains a dotted name, and the packages above it."""
        file, _ = self.sources.split(name)
        if file is None or file.module in self.modules:
            return
        self.modules.add(file.module)
        self._import(file.module.rpartition(".")[0])
        for statement in file.tree.body:
            if isinstance(statement, ast.If) and _is_never_true(statement.test):
                continue
            nodes: list[ast.AST] = [statement] if _is_definition(statement) else [statement, *in_scope(statement)]
            for node in nodes:
                if isinstance(node, ast.Import | ast.ImportFrom):
                    self._follow(
                        file, node, is_late=getattr(node, "is_lazy", False) or "__lazy_modules__" in file.names
                    )
            handles = {node.optional_vars for node in nodes if isinstance(node, ast.withitem)}  # every file is `f`
            defined = [f"{file.module}.{name}" for name in defined_by([each for each in nodes if each not in handles])]
            affected = [each for node in nodes for each in self._affected_by(file, node)]
            self._wait(_Part(file, statement), *defined, *affected)

    def _follow(self, file: SourceFile, node: ast.Import | ast.ImportFrom, *, is_late: bool) -> None:
        for _, imported in file.imported_by(node):
            self._import(imported)
            if is_late and (module := self.sources.split(imported)[0]):
                self.late_imports.append(module.module)

    def _affected_by(self, file: SourceFile, node: ast.AST) -> list[str]:
        """Return the globals that a node may change when it runs, such as the registry that a decorator fills."""
        match node:
            case ast.FunctionDef(decorator_list=calls) | ast.ClassDef(decorator_list=calls):
                return [each for call in calls for each in self._changed_by(file, getattr(call, "func", call))]
            case ast.Expr(value=ast.Call(func=function, args=arguments)):
                passed = [self._global(file, each) for each in arguments if self._global(file, function)]
                return passed + self._changed_by(file, function)
            case ast.Attribute(value=owner, ctx=ast.Store()) | ast.Subscript(value=owner, ctx=ast.Store()):
                return [self._global(file, owner)]
            case ast.Global():
                return [f"{file.module}.{name}" for name in node.names]
        return []

    def _changed_by(self, file: SourceFile, function: ast.expr) -> list[str]:
        """Return the owner of a method, or the globals that a function of the service changes."""
        name = self._global(file, function)
        owner, rest = self.sources.split(name)
        if owner is None or rest not in owner.functions:
            return [] if hasattr(Logger, getattr(function, "attr", "")) else [name]  # a log affects no call
        if name not in self._changes:
            self._changes[name] = []  # it may be recursive
            nodes = ast.walk(owner.functions[rest])
            self._changes[name] = [*{each for node in nodes for each in self._affected_by(owner, node)}]
        return self._changes[name]

    def _global(self, file: SourceFile, node: ast.AST) -> str:
        """Return the dotted name of the service's global with which an expression begins, or ""."""
        while node not in self._references(file) and isinstance(node, ast.Attribute | ast.Subscript):
            node = node.value
        owner, rest = self.sources.split(self._references(file).get(node, ("",))[0])
        return f"{owner.module}.{rest.partition('.')[0]}" if owner else ""

    def _scan(self, file: SourceFile, node: ast.AST, function: ast.AST | None, *, is_type: bool = False) -> None:
        line = getattr(node, "lineno", 0)
        place = f"{file.path}:{line}"
        self._lines.add((file.module, line))
        if reference := self._references(file).get(node):
            if own := self._global(file, node):
                self._need(own)
            else:
                self._foreign.setdefault(reference.name.partition(".")[0], place)
            if reference.objection and not is_type:
                self._violations.append((file.path, line, reference.objection))
        if function is not None:
            self._scan_in_function(file, node, function, place)
        if isinstance(node, ast.Attribute):
            self._need(node.attr)
        has_spare_methods = isinstance(node, ast.ClassDef) and not any(map(_is_dispatch, ast.walk(node)))
        for field, value in ast.iter_fields(node):
            for child in value if isinstance(value, list) else [value]:
                if has_spare_methods and _is_plain_method(child):
                    self._wait(_Part(file, child), child.name)
                elif isinstance(child, ast.AST):
                    inner = node if field == "body" and isinstance(node, FUNCTIONS) else function
                    self._scan(file, child, inner, is_type=is_type or field in _TYPE_FIELDS)

    def _scan_in_function(self, file: SourceFile, node: ast.AST, function: ast.AST, place: str) -> None:
        match node:
            case ast.Import() | ast.ImportFrom():
                self._follow(file, node, is_late=True)
            case ast.Name(id=name, ctx=ast.Load()) | ast.Attribute(attr=name, ctx=ast.Load()):
                if getattr(function, "name", "") != "__init__" and (self._global(file, node) or _is_self(node)):
                    self._mentions.setdefault(name, place)
            case ast.Attribute() | ast.Subscript() if not isinstance(node.ctx, ast.Load) and _is_call(function):
                if _is_self(node) or self._global(file, node.value):
                    changed = node if isinstance(node, ast.Attribute) else node.value
                    self._violations.append((file.path, node.lineno, names.read_only(ast.unparse(changed))))


def _classes_at(scope: ast.AST, qualified_name: str) -> Iterator[ast.ClassDef]:
    name, _, rest = qualified_name.replace(".<locals>", "").partition(".")
    for node in in_scope(scope):
        if getattr(node, "name", "") == name and rest:
            yield from _classes_at(node, rest)
        elif isinstance(node, ast.ClassDef) and node.name == name:
            yield node


def _is_never_true(test: ast.expr) -> bool:
    return ast.unparse(test) in ("__name__ == '__main__'", "TYPE_CHECKING", "typing.TYPE_CHECKING")


def _is_definition(node: ast.AST) -> bool:
    return isinstance(node, (*FUNCTIONS, ast.ClassDef))


def _is_self(node: ast.AST) -> bool:
    while isinstance(node, ast.Attribute | ast.Subscript):
        node = node.value
    return isinstance(node, ast.Name) and node.id in ("self", "cls")


def _is_call(function: ast.AST) -> bool:
    """Return whether bft calls this function for a client or a timer."""
    if not isinstance(function, ast.FunctionDef):
        return False
    decorators = {ast.unparse(each).partition("(")[0].rpartition(".")[2] for each in function.decorator_list}
    return not _DECORATORS.isdisjoint(decorators)


def _is_dispatch(node: ast.AST) -> bool:
    """Return whether this builds the name of a method, as `getattr(self, f"on_{kind}")` does."""
    match node:
        case ast.Call(func=ast.Name(id="getattr"), args=[ast.Name(id="self"), ast.JoinedStr() | ast.BinOp(), *_]):
            return True
    return False


def _is_plain_method(node: object) -> bool:
    is_method = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    return is_method and not node.name.endswith("__") and not _is_call(node)  # type: ignore[attr-defined,arg-type]
