"""Compiles a module of a confined release, with a call of a guard wherever it could break a rule."""

import ast
from collections.abc import Mapping
from types import CodeType
from typing import Any, Final

from bft.protocol.contract.confined_call import GUARDS
from bft.releases.confinement import names
from bft.releases.confinement.sources import Reference, SourceFile, deep_recursion, in_scope

_SETS: Final = {"builtins.set": "Set", "builtins.frozenset": "FrozenSet"}
_SET_OPERATORS: Final = (ast.Sub, ast.BitOr, ast.BitAnd, ast.BitXor)
_NEVER_SETS: Final = (ast.Constant, ast.GeneratorExp, ast.List, ast.ListComp, ast.Starred, ast.Tuple)
_STEP: Final = f"{GUARDS}.take({GUARDS}.CALL.steps)"


@deep_recursion()
def compile_confined(file: SourceFile, filename: str) -> CodeType:
    """Compile a module, whose globals must have the module `guards` under the name `GUARDS`."""
    tree = ast.parse(file.source, filename)
    tree = ast.fix_missing_locations(_Rewriter(file.references(tree)).visit(tree))
    return compile(tree, filename, "exec", dont_inherit=True, optimize=0)


def _at(place: ast.AST, source: str) -> Any:
    """Return a statement whose nodes all have the position of `place`."""
    (statement,) = ast.parse(source).body
    for node in ast.walk(statement):
        ast.copy_location(node, place)
    return statement


def _guard(name: str, first: ast.expr, *others: str) -> ast.expr:
    function = ast.Attribute(ast.Name(GUARDS, ast.Load()), name, ast.Load())
    return ast.copy_location(ast.Call(function, [first, *map(ast.Constant, others)], []), first)


class _Rewriter(ast.NodeTransformer):
    def __init__(self, references: Mapping[ast.AST, Reference]) -> None:
        self._references: Final = references
        self._unchanged: Final[set[ast.AST | None]] = set()  # for example types, whose meaning msgspec reads
        self._function: ast.FunctionDef | None = None  # the innermost one

    def visit(self, node: Any) -> Any:
        if node in self._unchanged or isinstance(node, ast.pattern):
            return node
        name, objection = self._references.get(node, ("", ""))
        if objection:
            return ast.BoolOp(ast.Or(), [_at(node, f"{GUARDS}.refuse_in_call({objection!r})").value, node])
        if substitute := _substitute_for(node, name):
            return substitute
        called = self._name_of(node.func) if isinstance(node, ast.Call) else ""
        self._spare_types(node)
        outer = self._function
        if isinstance(node, ast.FunctionDef):
            self._function = node
            self._unchanged.update(_methods_of_new_lists(node))
        self.generic_visit(node)
        self._function = outer
        return self._statement(node) if isinstance(node, ast.stmt) else _expression(node, called)

    def _name_of(self, node: ast.expr) -> str:
        if isinstance(node, ast.Subscript):  # as in `set[str]()`
            node = node.value
        return self._references.get(node, ("", ""))[0]

    def _spare_types(self, node: ast.AST) -> None:
        self._unchanged.update([getattr(node, "annotation", None), getattr(node, "returns", None)])
        if isinstance(node, ast.ExceptHandler):
            self._unchanged.add(node.type)
        if isinstance(node, ast.Subscript) and self._name_of(node) in _SETS:
            self._unchanged.add(node.value)

    def _statement(self, node: ast.stmt) -> ast.stmt | list[ast.stmt]:
        match node:
            case ast.For():
                node.iter = _guard("each", node.iter)
            case ast.While():
                node.body.insert(0, _at(node.test, _STEP))
            case ast.FunctionDef():
                node.body.insert(ast.get_docstring(node) is not None, _at(node.body[0], _STEP))
            case ast.Try() if self._function is not None:
                rows_held = f"__rows_at_line_{node.lineno}__"
                for handler in node.handlers:
                    handler.body.insert(0, _at(handler, f"{GUARDS}.caught({rows_held})"))
                return [_at(node, f"{rows_held} = {GUARDS}.CALL.rows.__len__()"), node]
            case ast.AugAssign() if self._function is not None and not _adds_a_number(node):
                return _in_place_operation(node)
            case ast.Global() | ast.Nonlocal() if self._function is not None:
                variables = [each for each in in_scope(self._function) if isinstance(each, ast.Name)]
                assigned = {each.id for each in variables if not isinstance(each.ctx, ast.Load)}
                return [node, *[_assignment_guard(node, name) for name in node.names if name in assigned]]
        return node


def _methods_of_new_lists(function: ast.FunctionDef) -> list[ast.AST]:
    """Return each `found.append` that needs no guard, because the variable only holds lists that the function made."""
    assignments = [node for node in in_scope(function) if isinstance(node, ast.Assign | ast.AnnAssign)]
    lists = [node for node in assignments if isinstance(node.value, ast.List | ast.ListComp)]
    targets = {node.targets[0] if isinstance(node, ast.Assign) else node.target for node in lists}
    variables = {target.id for target in targets if isinstance(target, ast.Name)}
    for node in ast.walk(function):
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store) and node not in targets:
            variables.discard(node.id)
        variables -= {getattr(node, field, None) for field in ("arg", "name", "asname")}  # other ways to bind a name
    attributes = [node for node in in_scope(function) if isinstance(node, ast.Attribute)]
    return [node for node in attributes if getattr(node.value, "id", "") in variables]


def _substitute_for(node: Any, name: str) -> ast.expr | None:
    kind, _, method = name.rpartition(".")
    source = ""
    if name in _SETS:
        source = _SETS[name]
    elif kind in _SETS:
        source = f"{_SETS[kind]}.{method}"
    elif name in ("builtins.open", "io.open"):
        source = "open_shipped"
    substitute = _at(node, f"{GUARDS}.{source}").value if source else None
    return _guard("changing_first", substitute or node) if name in names.CHANGING_FUNCTIONS else substitute


def _expression(node: Any, called: str) -> Any:
    """Guard a node whose children are guarded already.  `called` is the dotted name that it calls, if any."""
    match node:
        case ast.comprehension(is_async=0):
            node.iter = _guard("each", node.iter)
        case ast.Lambda():
            node.body = ast.BoolOp(ast.And(), [_at(node.body, _STEP).value, node.body])
        case ast.Starred(ctx=ast.Load()):
            node.value = _guard("in_order", node.value)
        case ast.Call() if _iterates(node, called):
            node.args = [each if isinstance(each, _NEVER_SETS) else _guard("in_order", each) for each in node.args]
        case ast.FormattedValue():
            node.value = _guard("shown", node.value)
        case ast.Call(args=[ast.expr() as first]) if not isinstance(first, ast.Starred):
            if guard := {"builtins.str": "shown", "builtins.repr": "shown", "random.Random": "seeded"}.get(called):
                node.args = [_guard(guard, first)]
        case ast.Attribute(ctx=ast.Store() | ast.Del()) | ast.Subscript(ctx=ast.Store() | ast.Del()):
            node.value = _guard("writable", node.value)
        case ast.Attribute(attr=name) if name in names.CHANGING_METHODS:
            node.value = _guard("changeable", node.value)
        case ast.Attribute(attr=name) if name in names.AMBIGUOUS_METHODS and getattr(node.value, "id", "") != "ctx":
            return _guard("attribute", node.value, name)
    return _guard("ordered", node) if _may_make_a_set(node, called) else node


def _iterates(call: ast.Call, called: str) -> bool:
    is_method = getattr(call.func, "attr", "") in names.ITERATING_METHODS
    return is_method or called.removeprefix("builtins.") in names.ITERATING_FUNCTIONS


def _may_make_a_set(node: ast.AST, called: str) -> bool:
    if isinstance(node, ast.BinOp):
        has_constant = isinstance(node.left, ast.Constant) or isinstance(node.right, ast.Constant)
        return isinstance(node.op, _SET_OPERATORS) and not has_constant
    if isinstance(node, ast.Call):
        return called.startswith("msgspec.") or (called in _SETS and isinstance(node.func, ast.Subscript))
    return isinstance(node, ast.Set | ast.SetComp)


def _assignment_guard(node: ast.Global | ast.Nonlocal, name: str) -> Any:
    if isinstance(node, ast.Global):
        return _at(node, f"{GUARDS}.refuse_in_call({names.read_only(name)!r})")
    return _at(node, f"{GUARDS}.writable((lambda: {name}).__closure__[0])")  # the cell may belong to this call


def _adds_a_number(node: ast.AugAssign) -> bool:
    is_number = isinstance(node.value, ast.Constant) and isinstance(node.value.value, int)
    return is_number and isinstance(node.op, ast.Add | ast.Sub)


def _in_place_operation(node: ast.AugAssign) -> list[ast.stmt]:
    """Split `a.b += c` into its steps, because it may change the list that `a.b` refers to, as well as `a`."""
    steps: list[ast.stmt] = []

    def saved(name: str, value: ast.expr) -> str:
        steps.append(ast.copy_location(ast.Assign([ast.Name(name, ast.Store())], value), node))
        return name

    match node.target:
        case ast.Attribute(value=owner, attr=name):
            target = f"{saved('__owner__', owner)}.{name}"
        case ast.Subscript(value=owner, slice=key) if not any(isinstance(each, ast.Slice) for each in ast.walk(key)):
            target = f"{saved('__owner__', owner)}[{saved('__key__', key)}]"
        case ast.Name(id=target):
            pass
        case _:  # a slice is a copy
            return [node]
    value = target if target.isidentifier() else saved("__value__", _at(node, target).value)
    steps.append(_at(node, f"{value}.__class__ in {GUARDS}.SCALARS or {GUARDS}.changeable({value})"))
    steps.append(ast.copy_location(ast.AugAssign(ast.Name(value, ast.Store()), node.op, node.value), node))
    if value != target:
        steps.append(_at(node, f"{target} = {value}"))
    return steps
