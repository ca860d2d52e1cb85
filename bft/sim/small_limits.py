"""Small values for the limits that are constants of the code, so that a short run reaches them.

A run replaces the constants while it lasts, at all replicas alike.  Production code thus pays nothing for it, but only
one simulation can run in a process at a time.  `tests/sim/test_small_limits.py` fails if a constant is neither listed
here nor exempted with a reason.
"""

import random
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import cache
from importlib import import_module
from types import ModuleType
from typing import Final

from bft.replica.rounds.accounts import ResourceLimits
from bft.sim.options import SimOptions

#: The packages and modules below `bft` that the simulator runs.
SIMULATED_CODE: Final = (
    "common.net.allowance",
    "common.net.clock",
    "common.net.greeting",
    "common.net.in_transit",
    "common.net.remote",
    "common.net.strangers",
    "consensus",
    "execution",
    "governance",
    "journal",
    "protocol.cost",
    "protocol.pace",
    "protocol.ration",
    "replica.rounds",
    "state",
)
_KIB: Final = 1 << 10
_SCALED: Final = 0.4  # the fraction of dense runs with small capacities
_SMALL_NODES: Final = 0.3  # the fraction of those that also have small nodes, and churn

#: A key is a constant's path below `bft`.  These limits multiply the blocks of a state, so few runs use them.
TREE_SHAPE: Final[dict[str, tuple[int, ...]]] = {
    "protocol.rules.limits.NODE_BYTES_MAX": (150, 150, 400),
    "protocol.rules.limits.PART_ENTRIES_MIN": (2, 2, 3),
    "protocol.rules.limits.INLINE_VALUE_BYTES_MAX": (40, 200),
    "protocol.rules.limits.LONG_KEY_BYTES": (100,),  # the key of a system record must never be long
    "protocol.rules.limits.EVEN_LONG_KEYS_MAX": (1, 64),
    "protocol.rules.limits.EVEN_HEIGHT_MAX": (1, 3),
    "protocol.rules.limits.PAID_NODES_MAX": (2, 16),
}

#: An account's value limits the bytes of each of its resources.
CAPACITIES: Final[dict[str, tuple[int, ...]]] = {
    "consensus.early_replies._BATCH_BYTES_MAX": (300,),
    "consensus.equivocation.NEW_VIEWS_MAX": (1, 2),
    "consensus.liveness.terms._CREDIBLE_WAITS": (1, 2),
    "consensus.liveness.terms._TENANTS_MEASURED": (1, 2),
    "consensus.liveness.terms._LONGEST_TERM": (1, 2),
    "consensus.recovery.retransmission._COPIES_REMEMBERED": (1, 4),
    "consensus.recovery.retransmission._DOUBLINGS": (1, 2),
    "execution.query_answers._COUNTED_MAX": (1,),
    "execution.query_answers._REPEATS_MAX": (1, 2),
    "journal.sizes.RUN_HASHES_MAX": (3,),  # the checker reads the hashes of a segment as one run
    "execution.kept_journal._REMOVED_AT_ONCE": (1,),
    "execution.kept_journal._UNPROVEN_MAX": (1, 2),
    "journal.sizes.CHUNK_BYTES": (300, 1000),
    "journal.segments._HEADS_CACHED": (1,),
    "journal.segments._SUBTREES_CACHED": (1,),
    "replica.rounds.accounts.PEER_MAX": (2 * _KIB, 16 * _KIB),
    "replica.rounds.accounts.TENANTS_MAX": (4 * _KIB, 16 * _KIB),
    "replica.rounds.accounts.TENANT_MAX": (2 * _KIB, 8 * _KIB),
    "replica.rounds.accounts._NOTICED_BYTES": (100,),
    "replica.rounds.connections._SESSIONS_PER_CLIENT_MAX": (1,),
    "replica.rounds.gate._LARGE_BYTES": (100,),
    "replica.rounds.hash_fetch._SEGMENTS_PER_STEP": (1, 2),
    "replica.rounds.hash_fetch._RANGES_MAX": (1, 2),
    "common.net.in_transit.LARGE_BYTES": (400,),
    "common.net.in_transit.REMEMBERED_MAX": (1,),
    "replica.rounds.journal_signatures._KEPT": (2,),
    "replica.rounds.outgoing.LATE_BYTES_MAX": (0, 40 * _KIB),
    "replica.rounds.outgoing.SYNCS_MAX": (0, 1),
    "replica.rounds.outgoing._LARGE_BYTES": (8,),
    "replica.rounds.outgoing._REPLIES_BYTES_MAX": (200,),
    "replica.rounds.saves.LAG_BYTES_MAX": (_KIB, 8 * _KIB),
    "replica.rounds.saves._MEASURED_EVERY_BYTES": (2 * _KIB,),
    "replica.rounds.turns.UNWRITABLE_BYTES": (100,),
    "replica.rounds.watches.RECHECKED_MAX": (1,),
    "protocol.rules.limits.DUE_WORK_MAX": (1,),
    "protocol.rules.limits.RECORDED_BYTES_MAX": (0, 2 * _KIB),
    "consensus.scheduling.disk_guard.TRANSIENT_BYTES": (8 * _KIB,),
    "consensus.scheduling.disk_guard._ALL_TENANTS_BYTES": (400,),
    "consensus.scheduling.disk_guard._FREE_RESULT_BYTES": (200,),
    "consensus.scheduling.disk_guard._SMALL_WRITE_BYTES": (200,),
    "consensus.scheduling.disk_guard._TENANT_BYTES": (300,),
    "consensus.scheduling.disk_guard._UNDERESTIMATED_BYTES": (50,),
    "state.blocks.CACHE_BYTES_MAX": (12 * _KIB, 32 * _KIB),
    "state.garbage.WAITING_BYTES_MAX": (80, 400),
    "state.garbage._BACKLOG_SHARE": (2,),
    "state.garbage._NAMES_MIN": (1,),
    "state.keyspace._REMEMBERED_BYTES_MAX": (4,),
    "state.remnants._CACHED_NODES_MAX": (1, 4),
    "state.remnants._SWEPT_BYTES_MIN": (1, 8 * _KIB),
    "state.remnants._UNFINISHED_MAX": (1, 2),
    "state.scrub._NAMES_AT_A_TIME": (1, 3),
    "state.store._HASHED_A_BATCH": (1, 3),
    "state.transfer._SEARCHED_BYTES_MAX": (1, 16 * _KIB),
    "state.working_tree.CHANGED_BYTES_MAX": (6 * _KIB, 12 * _KIB),
    "state.working_tree.CHANGED_NODES_MAX": (2, 4, 8),
    "state.working_tree._ADMITTED_ONE_IN": (2, 3),
    "state.working_tree._BORROWED_AHEAD_BYTES": (0, 2 * _KIB),
    "state.working_tree._HOT_KEYS_MAX": (1, 3),
}


#: The fields of `Parameters` that a dense run does not already scale with its window and its timeouts.
_PARAMETERS: Final = {
    "batch_bytes_max": (200, 600),
    "pending_bytes_max": (24 * _KIB, 48 * _KIB),
    "pending_bytes_per_tenant_max": (8 * _KIB, 16 * _KIB),
}


def with_small_limits(options: SimOptions) -> SimOptions:
    """Return the options of a dense run, with small limits if its seed draws them."""
    chance = random.Random(f"small limits {options.seed}")
    if chance.random() >= _SCALED:
        return options
    has_small_nodes = chance.random() < _SMALL_NODES and not options.ballast
    limits = {} if options.ballast else _draw_half(chance, _PARAMETERS)  # long values would never fit in the pool
    return replace(
        options,
        limits=(*options.limits, *limits.items()),
        constants=tuple(_draw_constants(chance, has_small_nodes=has_small_nodes).items()),
        churn_seed=chance.randint(1, 10**6) if has_small_nodes else 0,
    )


def _draw_half(chance: random.Random, limits: Mapping[str, tuple[int, ...]]) -> dict[str, int]:
    """Draw values for about half of the limits, because one small limit often keeps a run from reaching another."""
    return {name: chance.choice(values) for name, values in limits.items() if chance.random() < 0.5}


def _draw_constants(chance: random.Random, *, has_small_nodes: bool) -> dict[str, int]:
    drawn = _draw_half(chance, CAPACITIES)
    if has_small_nodes:
        drawn |= {path: chance.choice(values) for path, values in TREE_SHAPE.items()}
    if "state.blocks.CACHE_BYTES_MAX" in drawn:  # otherwise the changed nodes would always borrow the whole cache
        drawn.setdefault("state.working_tree._BORROWED_AHEAD_BYTES", 0)
    return drawn


@contextmanager
def replaced(values: Mapping[str, object]) -> Iterator[None]:
    """Replace the given names of modules temporarily, including where the simulated code has imported them."""
    originals: list[tuple[ModuleType, str, object]] = []
    try:
        for path, value in values.items():
            name = path.rpartition(".")[2]
            for module in _modules_with(path):
                original = getattr(module, name)
                originals.append((module, name, original))
                setattr(module, name, _in_place_of(original, value))
        yield
    finally:
        for module, name, original in reversed(originals):
            setattr(module, name, original)


def _in_place_of(original: object, value: object) -> object:
    if isinstance(original, ResourceLimits) and isinstance(value, int):
        return original._replace(incoming=value, waiting=min(original.waiting, value), outgoing=value)
    return value


@cache
def _modules_with(path: str) -> list[ModuleType]:
    """Return the modules of the simulated code that define or import a name."""
    module_name, _, name = path.rpartition(".")
    home = import_module(f"bft.{module_name}")
    if name.startswith("_"):
        return [home]
    value = getattr(home, name)
    prefixes = tuple([f"bft.{package}." for package in (*SIMULATED_CODE, "sim")])
    modules = [module for loaded, module in sys.modules.items() if f"{loaded}.".startswith(prefixes)]
    return [module for module in modules if vars(module).get(name) is value]
