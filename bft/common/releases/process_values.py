"""Finds values in a service's module that differ between processes, although watching a call cannot reveal that.

These are values that are computed once, on import or in the constructor, and the order of a set.  Only the usual
spellings are recognised, so `bft.testing.check_determinism` is still needed.
"""

import ast
import inspect
import re
import sys
from collections.abc import Iterator
from functools import lru_cache
from typing import Final

_HIDDEN_INPUT: Final = re.compile(
    r"(uuid\.)?uuid[1467]|(datetime\.|dt\.)?(datetime|date)\.(now|utcnow|today)|(time\.)?time_ns|time\.(time|monotonic)"
    r"|(random|secrets)\.(?!seed)[a-z_]+|randint|token_hex|(os\.)?(getenv|getpid|urandom|environ(\.get)?)"
    r"|(socket\.)?gethostname"
)
_KEEPS_ORDER: Final = re.compile(r"list|tuple|iter|enumerate|.*\.join")


def process_value_warnings(service: type) -> list[str]:
    """Return a line for each such value that the class uses.  There are none if its source is not available."""
    try:
        definitions = _definitions_in(inspect.getsource(sys.modules[service.__module__]))
    except (KeyError, OSError, SyntaxError, TypeError):
        return []
    lines = []
    for statement in _used_by(service.__qualname__, definitions):
        lines += [
            f"{service.__name__} is not deterministic if it depends on `{ast.unparse(node)}`, which each "
            "replica computes once at its start; use `ctx.now`, `ctx.offset`, an argument or a service option"
            for node in _evaluated_once(statement)
            if _HIDDEN_INPUT.fullmatch(_called_name(node))
        ]
        lines += [
            f"{service.__name__} is not deterministic if it depends on the order in `{ast.unparse(node)}`, because a "
            "set has a different order on each replica; use `sorted`"
            for node in ast.walk(statement)
            if _orders_a_set(node)
        ]
    return lines


@lru_cache(maxsize=1)  # a module of tests may define many services
def _definitions_in(source: str) -> dict[str, ast.stmt]:
    definitions: dict[str, ast.stmt] = {}
    for statement in ast.parse(source).body:
        match statement:
            case ast.ClassDef(name=name) | ast.FunctionDef(name=name):
                definitions[name] = statement
            case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
                definitions[name] = statement
    return definitions


def _used_by(name: str, definitions: dict[str, ast.stmt]) -> Iterator[ast.stmt]:
    """Yield a definition, and those that it mentions directly or indirectly."""
    unused = dict(definitions)
    waiting = [name]
    while waiting:
        statement = unused.pop(waiting.pop(), None)
        if statement is not None:
            yield statement
            waiting += [node.id for node in ast.walk(statement) if isinstance(node, ast.Name)]


def _evaluated_once(node: ast.AST) -> Iterator[ast.AST]:
    yield node
    runs_later = isinstance(node, ast.Lambda) or (isinstance(node, ast.FunctionDef) and node.name != "__init__")
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.arguments) or not runs_later:
            yield from _evaluated_once(child)


def _called_name(node: ast.AST) -> str:
    match node:
        case ast.Call(func=used) | ast.Subscript(value=used):
            return ast.unparse(used)
    return ""


def _orders_a_set(node: ast.AST) -> bool:
    match node:
        case ast.Call(args=[argument]):
            return _is_set(argument) and _KEEPS_ORDER.fullmatch(_called_name(node)) is not None
        case ast.Call(func=ast.Attribute(value=owner, attr="pop")):
            return _is_set(owner)
    return False


def _is_set(node: ast.AST) -> bool:
    if isinstance(node, ast.BinOp):
        return _is_set(node.left)
    return isinstance(node, ast.Set | ast.SetComp) or _called_name(node) in ("set", "frozenset")
