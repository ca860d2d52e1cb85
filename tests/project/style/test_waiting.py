"""A test of real processes waits for a condition, because no duration is long enough on a busy machine."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[2]


def fixed_waits(node: ast.AST) -> Iterator[int]:
    """Yield the line of each `sleep` outside a `while` loop, unless its duration is drawn at random to time a fault."""
    if isinstance(node, ast.While):
        return
    if isinstance(node, ast.Call) and ast.unparse(node.func).endswith("sleep") and "chance." not in ast.unparse(node):
        yield node.lineno
    for child in ast.iter_child_nodes(node):
        yield from fixed_waits(child)


@pytest.mark.essential
def test_no_test_of_real_processes_sleeps_for_a_fixed_time():
    found = []
    for folder in ("e2e", "golden", "outside/kubelet", "upgrade"):
        assert (TESTS / folder).is_dir()
        for path in (TESTS / folder).glob("*.py"):
            source = path.read_text()
            if "sleep(" in source:
                lines = [
                    line for line in fixed_waits(ast.parse(source)) if "# pace" not in source.splitlines()[line - 1]
                ]
                found += [f"{path.relative_to(TESTS)}:{line}" for line in lines]
    assert found == [], "use `wait_until`; if the sleep only paces a load or a fault, say so with `# paces ...`"


def test_a_fixed_sleep_is_reported_but_polling_is_not():
    assert list(fixed_waits(ast.parse("while not done(): time.sleep(1)\ntime.sleep(1)"))) == [2]
