"""The reasons for branches that the simulator never takes must keep up with the code."""

import ast
from collections.abc import Iterator

from tests.campaigns.branches.run import ROOT, read_reasons


def functions_in(node: ast.AST, prefix: str = "") -> Iterator[tuple[str, ast.FunctionDef]]:
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.FunctionDef):
            yield prefix + child.name, child
        if isinstance(child, ast.ClassDef | ast.FunctionDef):
            yield from functions_in(child, f"{prefix}{child.name}.")


def exists(branch: str) -> bool:
    place, _, text = branch.partition(": ")
    path, name = place.split()
    source = (ROOT / "bft" / path).read_text()
    function = dict(functions_in(ast.parse(source))).get(name)
    if function is None:
        return False
    lines = source.splitlines()[function.lineno - 1 : function.end_lineno]
    return not text or text in [line.strip() for line in lines]


def test_every_reason_refers_to_code_that_still_exists() -> None:
    assert [branch for branch in read_reasons() if not exists(branch)] == []
