"""Find dense Python in the product: `python -m tests.project.style.plain_python [PATH ...]`, which `make check` runs.

Each rule reports a construct that hides a decision or a second statement inside an expression.
"""

import ast
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

ROOT: Final = Path(__file__).resolve().parents[3]
FOLDERS: Final = ("bft", "crypto", "bench", "deploy")

_PREDICATES: Final = ("is_", "has_", "was_", "may_", "can_")


class Finding(NamedTuple):
    """A dense construct, and how to write it out."""

    line: int
    advice: str


def findings(source: str) -> list[Finding]:
    """Return the dense constructs in a module, ordered by line."""
    tree = ast.parse(source)
    return sorted([*_hidden_conditions(tree), *_parallel_assignments(tree), *_buried_assignments(tree)])


def _hidden_conditions(tree: ast.Module) -> Iterator[Finding]:
    for node in ast.walk(tree):
        match node:
            case ast.BinOp(op=ast.Mult(), left=left, right=right) if _is_condition(left) or _is_condition(right):
                yield Finding(node.lineno, "a value is multiplied by a condition: write an `if`")
            case ast.For(iter=ast.IfExp() as choice) | ast.comprehension(iter=ast.IfExp() as choice):
                yield Finding(choice.lineno, "a condition is hidden in the head of a loop: put an `if` around the loop")
            case ast.Call(func=ast.IfExp() | ast.Attribute(value=ast.IfExp())):
                yield Finding(node.lineno, "a condition chooses what is called: write `if` and `else`")
            case ast.IfExp(body=ast.IfExp()) | ast.IfExp(orelse=ast.IfExp()):
                yield Finding(node.lineno, "conditional expressions are nested: write `if` and `elif`")


def _is_condition(node: ast.expr) -> bool:
    match node:
        case ast.Compare() | ast.UnaryOp(op=ast.Not()) | ast.Call(func=ast.Name(id="bool" | "any" | "isinstance")):
            return True
        case ast.BoolOp(values=values):
            return any(_is_condition(value) for value in values)
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return name.lstrip("_").startswith(_PREDICATES)
        case ast.Call(func=function):
            return _is_condition(function)
    return False


def _parallel_assignments(tree: ast.Module) -> Iterator[Finding]:
    """Report `a, b = x, y`, unless it exchanges values, as `batch, self._queue = self._queue, []` does."""
    for node in ast.walk(tree):
        match node:
            case ast.Assign(targets=[ast.Tuple(elts=targets)], value=ast.Tuple(elts=values)):
                assigned = {ast.unparse(target) for target in targets}
                is_exchange = len(targets) == 2 and any(ast.unparse(value) in assigned for value in values)
                if not is_exchange:
                    yield Finding(node.lineno, "several assignments share a line: write one on each line")


def _buried_assignments(tree: ast.Module) -> Iterator[Finding]:
    """Report each `:=` that is neither the whole condition of an `if` nor in the head of a `while`."""
    allowed: set[ast.AST] = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.If):
            allowed.add(node.test)
        elif isinstance(node, ast.While):
            allowed.update(ast.walk(node.test))
    for node in ast.walk(tree):
        if isinstance(node, ast.NamedExpr) and node not in allowed:
            yield Finding(node.lineno, "`:=` is buried in an expression: assign on a line of its own")


def main(arguments: list[str]) -> int:
    """Print the findings in the given files and folders, or in the whole product.  Return the exit code."""
    count = 0
    for path in map(Path, arguments or [str(ROOT / folder) for folder in FOLDERS]):
        files = [path] if path.is_file() else sorted(path.rglob("*.py"))
        for file in files:
            for finding in findings(file.read_text()):
                print(f"{file}:{finding.line}: {finding.advice}")  # noqa: T201
                count += 1
    return 1 if count else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
