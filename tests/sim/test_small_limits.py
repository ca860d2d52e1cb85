"""Dense runs scale down every limit, and compare the state tree with a dictionary."""

import ast
import tomllib
from collections.abc import Iterator
from dataclasses import fields
from fnmatch import fnmatchcase
from importlib import import_module
from pathlib import Path

import pytest

import bft
from bft.protocol.parameters import Parameters
from bft.replica.rounds.saves import Saves
from bft.sim.dense import draw_dense
from bft.sim.scheduler import SECOND
from bft.sim.simulation import scenario
from bft.sim.small_limits import SIMULATED_CODE, TREE_SHAPE, replaced
from bft.sim.violation import Violation
from bft.state import working_tree
from bft.state.blocks import Blocks
from bft.state.garbage import GarbageCollector
from bft.state.scrub import Scrub
from bft.state.working_tree import WorkingTree

_PACKAGE = Path(bft.__file__).parent
_EXEMPTIONS = Path(__file__).with_name("unscaled_limits.toml")


def _is_numeric(value: object) -> bool:
    if isinstance(value, dict):
        value = tuple(value.values())
    if isinstance(value, tuple):
        return bool(value) and all(map(_is_numeric, value))
    return type(value) in (int, float)


def _names_in(file: Path) -> Iterator[tuple[str, str]]:
    """Yield the module and name of each constant that a file defines, or imports from the limits of execution."""
    module = ".".join(file.relative_to(_PACKAGE).with_suffix("").parts)
    for statement in ast.parse(file.read_text()).body:
        match statement:
            case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)):
                yield module, name
            case ast.ImportFrom("bft.protocol.rules.limits", aliases):
                yield from [("protocol.rules.limits", alias.name) for alias in aliases]


def _fields_of(parameters: Parameters) -> dict[str, object]:
    parts = parameters, parameters.thresholds
    return {f"{type(part).__name__}.{each.name}": getattr(part, each.name) for part in parts for each in fields(part)}


def _files_of(name: str) -> list[Path]:
    """Return the source files of a package or a module below `bft`."""
    path = _PACKAGE.joinpath(*name.split("."))
    return [*path.rglob("*.py"), *path.parent.glob(f"{path.name}.py")]


def _production_values() -> dict[str, object]:
    values = _fields_of(Parameters(n=4))
    for package in SIMULATED_CODE:
        for file in _files_of(package):
            for module, name in _names_in(file):
                values[f"{module}.{name}"] = getattr(import_module(f"bft.{module}"), name)
    return {name: value for name, value in values.items() if _is_numeric(value) and not name.lower().endswith("_ns")}


@pytest.mark.parametrize("name", SIMULATED_CODE)
def test_the_simulated_code_exists(name):
    assert _files_of(name)


def test_every_limit_is_either_scaled_down_in_dense_runs_or_explicitly_exempt():
    production = _production_values()
    unscaled = set(production)
    for seed in range(200):
        options = draw_dense(seed, 4)
        assert dict(options.constants).keys() <= production.keys()
        drawn = _fields_of(options.parameters) | dict(options.constants)
        unscaled -= {name for name, value in drawn.items() if value != production.get(name)}
    patterns = [name for group in tomllib.loads(_EXEMPTIONS.read_text())["exempt"] for name in group["names"]]
    missing = [name for name in unscaled if not any(fnmatchcase(name, pattern) for pattern in patterns)]
    outdated = [pattern for pattern in patterns if not any(fnmatchcase(name, pattern) for name in unscaled)]
    assert not missing, f"add {missing} to bft/sim/small_limits.py, or with a reason to {_EXEMPTIONS.name}"
    assert not outdated, f"remove {outdated} from {_EXEMPTIONS.name}"


def test_a_limit_is_replaced_where_it_was_imported_and_is_restored_afterwards():
    before = dict(vars(working_tree))
    with replaced({"protocol.rules.limits.NODE_BYTES_MAX": 7}):
        assert vars(working_tree)["NODE_BYTES_MAX"] == 7
    assert vars(working_tree) == before


def _run_with_a_small_tree() -> None:
    constants = {path: values[0] for path, values in TREE_SHAPE.items()} | {"state.blocks.CACHE_BYTES_MAX": 8000}
    scenario(clients=1, requests=20, fault_phase_ns=SECOND, constants=tuple(constants.items()), churn_seed=1)


def test_a_correct_tree_passes_its_checks():
    _run_with_a_small_tree()


def _write_node_without_hot_values(tree, node, write_node=WorkingTree._write_node):
    tree._hot.clear()
    return write_node(tree, node)


def _insert_uncounted_key(tree, *arguments, insert=WorkingTree._insert):
    insert(tree, *arguments)
    tree.long_keys = 0


def _delete_at_once(collector, name, _generation):
    collector._blocks.delete(name)


@pytest.mark.parametrize(
    ("owner", "method", "wrong", "violation"),
    [
        (WorkingTree, "delete", lambda *_: None, "a read differs|a range has the wrong keys"),
        (WorkingTree, "_write_node", _write_node_without_hot_values, "a checkpoint differs from the writes"),
        (
            WorkingTree,
            "_sum_up",
            lambda tree, node: tree._unsummed.remove(node),
            "the usage of a range|the wrong totals",
        ),
        (WorkingTree, "_grow", lambda *_: None, "the memory of the changed nodes is miscounted"),
        (WorkingTree, "_insert", _insert_uncounted_key, "the long keys are miscounted"),
        (Blocks, "_evict", lambda *_: None, "the cached nodes exceed their memory"),
        (GarbageCollector, "on_drop", _delete_at_once, "a block of a kept snapshot was deleted"),
    ],
)
def test_a_tree_bug_is_detected_even_when_all_replicas_share_it(monkeypatch, owner, method, wrong, violation):
    monkeypatch.setattr(Scrub, "advance", lambda *_: None)  # the scrub would detect some of these bugs by chance
    monkeypatch.setattr(owner, method, wrong)
    with pytest.raises(Violation, match=violation):
        _run_with_a_small_tree()


def test_a_small_lag_limit_makes_a_replica_wait_for_a_slow_save(monkeypatch):
    answers = set()
    lags = vars(Saves)["lags"].fget

    def noted(saves):
        answers.add(lags(saves))
        return lags(saves)

    monkeypatch.setattr(Saves, "lags", property(noted))
    scenario(
        clients=1, fault_phase_ns=SECOND, snapshot_ns=SECOND, constants=(("replica.rounds.saves.LAG_BYTES_MAX", 0),)
    )
    assert answers == {False, True}
