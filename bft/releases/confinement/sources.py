"""The source of a service, and the dotted name that each of its expressions refers to, such as `time.time`."""

import ast
import builtins
import importlib
import sys
from collections import ChainMap
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from importlib.util import resolve_name
from typing import Final, NamedTuple

from bft.releases.confinement.names import objection_to

FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)
_COMPREHENSIONS: Final = (ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)
_SCOPES: Final = (*FUNCTIONS, *_COMPREHENSIONS, ast.ClassDef)
type _Names = ChainMap[str, str]  # the dotted name of each name in a scope, or "" for a local variable


class Reference(NamedTuple):
    """The meaning of a whole chain of names, such as `os.path.join`."""

    name: str
    objection: str  # why a call may not evaluate it, or ""


@contextmanager
def deep_recursion() -> Iterator[None]:
    """Allow a walk through the deepest tree that Python compiles.  Each `elif` and each `+` adds a level."""
    limit = sys.getrecursionlimit()
    sys.setrecursionlimit(limit + 30_000)
    try:
        yield
    finally:
        sys.setrecursionlimit(limit)


def in_scope(node: ast.AST) -> list[ast.AST]:
    """Return the nodes below this one in the order of the source, without entering functions and classes."""
    nodes = []
    for child in ast.iter_child_nodes(node):
        nodes.append(child)
        if not isinstance(child, _SCOPES):
            nodes += in_scope(child)
    return nodes


def defined_by(nodes: list[ast.AST]) -> Iterator[str]:
    """Yield the names that these nodes bind, other than by an import."""
    for node in nodes:
        if isinstance(node, ast.Name) and not isinstance(node.ctx, ast.Load):
            yield node.id
        elif isinstance(node, ast.Global):
            yield from node.names
        elif isinstance(node, ast.arg):
            yield node.arg
        elif isinstance(name := getattr(node, "name", None), str) and not isinstance(node, ast.alias):  # `def`, `as`
            yield name


class Sources:
    """The modules of a service.  `read` returns the path and the source of one, or None if it is not the service's."""

    def __init__(self, read: Callable[[str], tuple[str, str | bytes] | None]) -> None:
        self._read: Final = read
        self.file: Final = cache(self._file)

    def _file(self, module: str) -> SourceFile | None:
        found = self._read(module)
        return None if found is None else SourceFile(self, module, *found)

    def split(self, name: str) -> tuple[SourceFile | None, str]:
        """Return the module that contains a dotted name, if it is the service's, and the rest of the name."""
        module, _, rest = name.partition(".")
        file = self.file(module)
        while file is not None and rest:
            first, _, later = rest.partition(".")
            inner = f"{file.module}.{first}"
            if file.names.get(first, inner) != inner or self.file(inner) is None:
                break
            file = self.file(inner)
            rest = later
        return file, rest

    def origin_of(self, name: str, seen: tuple[str, ...] = ()) -> str:
        """Follow the imports of the service's own modules, so that `shop.util.uuid4` becomes `uuid.uuid4`."""
        file, rest = self.split(name)
        first, dot, later = rest.partition(".")
        if file is None or first not in file.names or name in seen:
            return name
        return self.origin_of(file.names[first] + dot + later, (*seen, name))


class SourceFile:
    """One module, parsed.  Raises SyntaxError."""

    def __init__(self, sources: Sources, module: str, path: str, source: str | bytes) -> None:
        self.sources: Final = sources
        self.module: Final = module
        self.path: Final = path  # as in "shop/orders.py"
        self.source: Final = source
        self.tree: Final = ast.parse(source, path)
        self.functions: Final = {node.name: node for node in self.tree.body if isinstance(node, ast.FunctionDef)}
        self._names: dict[str, str] | None = None

    @property
    def names(self) -> dict[str, str]:
        """The dotted name of each global."""
        if self._names is None:
            self._names = {}  # modules may import each other
            declared = [node for node in ast.walk(self.tree) if isinstance(node, ast.Global)]
            self._names = self._bindings([*in_scope(self.tree), *declared], f"{self.module}.")
        return self._names

    def imported_by(self, node: ast.Import | ast.ImportFrom) -> list[tuple[ast.alias, str]]:
        """Return the dotted name of everything that a statement imports."""
        if isinstance(node, ast.Import):
            return [(alias, alias.name) for alias in node.names]
        package = self.module if self.path.endswith("/__init__.py") else self.module.rpartition(".")[0]
        if node.level > len(package.split(".")) or (node.level and not package):  # Python will report it
            return []
        module = resolve_name("." * node.level + (node.module or ""), package)
        return [(alias, f"{module}.{alias.name}") for alias in node.names]

    def _bindings(self, nodes: list[ast.AST], prefix: str) -> dict[str, str]:
        """Return the names that these nodes bind.  An import wins, as in `try: import a / except: a = None`."""
        bound = {name: prefix and prefix + name for name in defined_by(nodes)}
        for node in nodes:
            if isinstance(node, ast.Import | ast.ImportFrom):
                for alias, name in self.imported_by(node):
                    bound |= self._import(alias, name)
        return bound

    def _import(self, alias: ast.alias, name: str) -> dict[str, str]:
        if alias.name != "*":
            top = alias.name.partition(".")[0]
            return {alias.asname or top: name if alias.asname or top == alias.name else top}
        module = name.removesuffix(".*")
        exported: list[str] = []
        if own := self.sources.file(module):
            exported = [*own.names]
        elif module in sys.stdlib_module_names:
            with suppress(ImportError):  # it belongs to another platform
                library = importlib.import_module(module)
                exported = getattr(library, "__all__", None) or dir(library)
        return {each: f"{module}.{each}" for each in exported if not each.startswith("_")}

    def references(self, tree: ast.AST) -> dict[ast.AST, Reference]:
        """Return the meaning of each chain of names in a tree of this source that begins outside all functions."""
        found: dict[ast.AST, Reference] = {}

        def visit(node: ast.AST, names: _Names, outside_class: _Names, function: str, call: ast.Call | None) -> None:
            if name := _dotted(node, names):
                name = self.sources.origin_of(name)
                found[node] = Reference(name, objection_to(name, call, function))
                return
            inner = names
            if isinstance(node, ast.ClassDef):
                inner = outside_class.new_child()
            elif isinstance(node, _SCOPES):
                inner = outside_class = outside_class.new_child(self._locals_of(node))
            for field, value in ast.iter_fields(node):
                is_body = field == "body" and isinstance(node, (*FUNCTIONS, ast.ClassDef))
                for child in value if isinstance(value, list) else [value]:
                    if isinstance(child, ast.AST):
                        scope = inner if is_body or isinstance(node, _COMPREHENSIONS) else names
                        called = node if field == "func" and isinstance(node, ast.Call) else None
                        visit(child, scope, outside_class, getattr(node, "name", "") if is_body else function, called)
                    if is_body and isinstance(node, ast.ClassDef):  # a class's names hide others only from then on
                        inner.update(self._bindings(in_scope(ast.Module([child], [])), ""))

        visit(tree, ChainMap(self.names), ChainMap(self.names), "", None)
        return found

    def _locals_of(self, scope: ast.AST) -> dict[str, str]:
        nodes = in_scope(scope)
        shared = {name for node in nodes if isinstance(node, ast.Global | ast.Nonlocal) for name in node.names}
        return {name: meaning for name, meaning in self._bindings(nodes, "").items() if name not in shared}


def _dotted(node: ast.AST, names: _Names) -> str:
    match node:
        case ast.Name(id=name, ctx=ast.Load()):
            return names.get(name, f"builtins.{name}" if hasattr(builtins, name) else "")
        case ast.Attribute(value=owner, attr=name, ctx=ast.Load()) if prefix := _dotted(owner, names):
            return f"{prefix}.{name}"
    return ""
