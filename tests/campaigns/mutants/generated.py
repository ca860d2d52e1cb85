"""Automatically generated mutants: a changed comparison or threshold, or a dropped statement or condition.

cosmic-ray and mutmut cannot drop a statement or one part of a condition, and they know nothing about quorums.
"""

import ast
from collections import Counter
from collections.abc import Iterator
from copy import deepcopy
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Final

_FILES: Final = (
    "bft/consensus/**/*.py",
    "bft/replica/rounds/**/*.py",
    *[f"bft/protocol/{name}.py" for name in ("cost", "pace", "quorum", "ration")],
    *[f"bft/common/net/{name}.py" for name in ("allowance", "greeting", "in_transit", "strangers")],
)
_OTHER_COMPARISONS: Final[dict[type[ast.cmpop], tuple[type[ast.cmpop], ...]]] = {
    ast.Lt: (ast.LtE,),
    ast.LtE: (ast.Lt,),
    ast.Gt: (ast.GtE,),
    ast.GtE: (ast.Gt,),
    ast.Eq: (ast.LtE, ast.GtE),
    ast.NotEq: (ast.Lt, ast.Gt),
}
_THRESHOLDS: Final = ("quorum", "weak", "f")
_CONSTRUCTORS: Final = ("__init__", "__post_init__")

_Edit = tuple[ast.expr | ast.stmt, str]  # a node, and the code that replaces it


@dataclass(frozen=True, slots=True, kw_only=True)
class GeneratedMutant:
    """One edit of one function."""

    id: str  # stays the same when other code changes
    path: str
    function: str
    old: ast.expr | ast.stmt
    new: str

    @property
    def name(self) -> str:
        return f"{self.id} {self.path}:{self.old.lineno} {self.function}: {ast.unparse(self.old)} -> {self.new}"

    def applied_to(self, source: str) -> str:
        """Return the file's source with the edit."""
        old = self.old
        assert old.end_lineno is not None
        lines = source.encode().splitlines(keepends=True)  # a node's columns count bytes
        before = [*lines[: old.lineno - 1], lines[old.lineno - 1][: old.col_offset]]
        after = [lines[old.end_lineno - 1][old.end_col_offset :], *lines[old.end_lineno :]]
        new = f"({self.new})" if isinstance(old, ast.expr) else self.new
        return b"".join([*before, new.encode(), *after]).decode()


def generate(root: Path) -> list[GeneratedMutant]:
    """Return all mutants of the core and the rounds in the tree at `root`."""
    files = [file for pattern in _FILES for file in sorted(root.glob(pattern))]
    return [mutant for file in files for mutant in mutants_of(str(file.relative_to(root)), file.read_text())]


def draw(mutants: list[GeneratedMutant], count: int, seed: int) -> list[GeneratedMutant]:
    """Sample uniformly.  Each mutant has its own random rank, so a small code change barely affects the sample."""
    return sorted(mutants, key=lambda mutant: sha256(f"{seed} {mutant.id}".encode()).digest())[:count]


def mutants_of(path: str, source: str) -> Iterator[GeneratedMutant]:
    """Yield the mutants of one file."""
    occurrences: Counter[str] = Counter()
    for name, function in _functions(ast.parse(source)):
        for old, new in _edits(function):
            edit = f"{path} {name} {ast.unparse(old)} {new}"
            occurrences[edit] += 1
            digest = sha256(f"{edit} {occurrences[edit]}".encode()).hexdigest()
            yield GeneratedMutant(id=digest[:8], path=path, function=name, old=old, new=new)


def _functions(scope: ast.Module | ast.ClassDef, prefix: str = "") -> Iterator[tuple[str, ast.FunctionDef]]:
    for node in scope.body:
        if isinstance(node, ast.FunctionDef):
            yield prefix + node.name, node
        elif isinstance(node, ast.ClassDef):
            yield from _functions(node, f"{prefix}{node.name}.")


def _edits(function: ast.FunctionDef) -> Iterator[_Edit]:
    nodes = [node for statement in function.body for node in _nodes(statement)]
    dereferenced = {ast.unparse(node.value) for node in nodes if isinstance(node, ast.Attribute | ast.Subscript)}
    for node in nodes:
        yield from _changed_comparisons(node)
        yield from _changed_thresholds(node)
        yield from _dropped_conditions(node, dereferenced)
        if isinstance(node, ast.stmt) and _can_drop(node, function):
            yield node, "pass"


def _nodes(node: ast.AST) -> Iterator[ast.AST]:
    """Yield a node and its descendants, except for internal consistency checks and message texts."""
    match node:
        case ast.Expr(ast.Call(ast.Name("invariant" | "assert_never"))) | ast.Assert() | ast.JoinedStr():
            return
    yield node
    for child in ast.iter_child_nodes(node):
        yield from _nodes(child)


def _changed_comparisons(node: ast.AST) -> Iterator[_Edit]:
    if not isinstance(node, ast.Compare):
        return
    for index, operator in enumerate(node.ops):
        for other in _OTHER_COMPARISONS.get(type(operator), ()):
            changed = deepcopy(node)
            changed.ops[index] = other()
            yield node, ast.unparse(changed)


def _changed_thresholds(node: ast.AST) -> Iterator[_Edit]:
    match node:
        case ast.Attribute(attr=name, ctx=ast.Load()) if name in _THRESHOLDS:
            yield node, f"{ast.unparse(node)} - 1"
            yield node, f"{ast.unparse(node)} + 1"
        case ast.BinOp(left, ast.Add() | ast.Sub(), ast.Constant(1)):
            yield node, ast.unparse(left)


def _dropped_conditions(node: ast.AST, dereferenced: set[str]) -> Iterator[_Edit]:
    """Drop one part of an `and` or an `or`, a guard that leaves early, or the condition of an action."""
    match node:
        case ast.BoolOp(operator, parts):
            for part in parts:
                if not _binds(part) and not _protects(part, dereferenced):
                    yield node, ast.unparse(ast.BoolOp(operator, [other for other in parts if other is not part]))
        case ast.If(test, body) if not _protects(test, dereferenced):
            if isinstance(body[-1], ast.Return | ast.Raise | ast.Continue | ast.Break):
                yield test, f"({ast.unparse(test)}) and False" if _binds(test) else "False"
            elif not _binds(test):
                yield test, "True"
        case ast.comprehension(ifs=tests):
            yield from [(test, "True") for test in tests if not _binds(test) and not _protects(test, dereferenced)]


def _binds(node: ast.AST) -> bool:
    return any(isinstance(each, ast.Name) and isinstance(each.ctx, ast.Store) for each in _outside_loops(node))


def _outside_loops(node: ast.AST) -> Iterator[ast.AST]:
    yield node
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, ast.comprehension):
            yield from _outside_loops(child)


def _protects(condition: ast.expr, dereferenced: set[str]) -> bool:
    """Whether the condition tests the type of a value whose attributes are used.  The type checker requires that."""
    match condition:
        case ast.Compare(value, [ast.Is() | ast.IsNot()], [ast.Constant(None)]):
            return ast.unparse(value.target if isinstance(value, ast.NamedExpr) else value) in dereferenced
        case ast.Call(ast.Name("isinstance"), [value, _]):
            return ast.unparse(value) in dereferenced
        case ast.UnaryOp(ast.Not(), operand):
            return _protects(operand, dereferenced)
        case ast.BoolOp(_, parts):
            return any(_protects(part, dereferenced) for part in parts)
    return False


def _can_drop(statement: ast.stmt, function: ast.FunctionDef) -> bool:
    """Whether the statement has an effect, and every name and attribute still exists without it."""
    if function.name in _CONSTRUCTORS:
        return False
    match statement:
        case ast.AugAssign() | ast.Delete():
            return True
        case ast.Assign() | ast.Expr(ast.Call()):
            return not _binds(statement)
    return False
