"""Everything that affects a result is in `bft.protocol.rules`, and none of it changes after its release."""

import ast
import re
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from pathlib import Path
from string import Formatter

import pytest

import bft
from bft.protocol.rules.refusals import RefusalKind, TypedRefusal
from bft.protocol.rules.versions import RULES
from tests.golden import rules
from tests.golden.executions.compare import path_of
from tests.golden.promises import recorded_files

pytestmark = pytest.mark.essential

PRODUCT = Path(bft.__file__).parent
# The code that computes results.
PACKAGES = (
    "execution",
    "governance",
    "kv",
    "protocol/contract",
    "protocol/values",
    "service",
    "state",
)
MODULES = (
    "common/config/cards.py",
    "common/config/members.py",
    "common/proofs/member_keys.py",
    "common/proofs/changes.py",
)
EXECUTION = [
    *[path for package in PACKAGES for path in (PRODUCT / package).glob("*.py")],
    *[PRODUCT / name for name in MODULES],
]
# Constants in it that affect no result.  Add one only if replicas with different values would still agree.
NOT_RULES = {
    "common/config/cards.py": "_MADE_NS_END _FILE_BYTES_MAX",  # the range of a signed number; a file's size
    "execution/activity.py": "_SHOWN_MAX",
    "execution/event_log.py": "_MATCHED_BYTES",
    "execution/executor.py": "_REFUSAL_BYTES",
    "execution/kept_journal.py": (
        "HEADROOM_BYTES HEADROOM_FILES SEGMENTS_MAX _SPARED_PART _BUCKET_BATCHES _BLOCK_BYTES _UNPROVEN_MAX "
        "_REMOVED_AT_ONCE _YIELDED_AT_ONCE_BYTES"
    ),
    "execution/query_answers.py": "_SMALL_QUERY _REPEATS_MAX _COUNTED_MAX _COUNT_BYTES",
    "execution/reads.py": "_NEARLY_FULL_MAX DATE_AGE_MAX_NS",
    "execution/rights.py": "_SERVED_MAX",
    "execution/sessions.py": "_STORED_BYTES",
    "execution/trace.py": "OPERATION_BYTES _DIGEST_BYTES _LISTED_BYTES_MAX _KEY_OVERHEAD_BYTES _DELETED",
    "governance/policy.py": "_GRANTS_MAX",
    "governance/releases.py": "_DIGEST_BYTES",  # the size of SHA-256
    "kv/encoding.py": "_EVENTS_MAX",
    "protocol/contract/call_stack.py": "_FRAMEWORK_DEPTH _STORE_DEPTH",
    "protocol/contract/canonical.py": "BACKSLASH _QUOTE",
    "protocol/values/encoder.py": "_NUMBER_END",  # follows from a limit
    "protocol/values/keys.py": "_NUMBER_END _DECIMAL_END",  # these follow from limits
    "protocol/values/scalars.py": "_PLAIN_PLACES_MAX",  # a fact about `Decimal`
    "service/migrations.py": "_SHOWN_KEY_BYTES",
    "protocol/contract/results.py": "SHORT_RESULT_BYTES_MAX _UTF8_BYTES_MAX",
    "protocol/values/schema.py": "_LEVELS_MAX _NUMBER_END",  # these follow from limits, as the next one does
    "service/typed.py": "_HEAD_BYTES_MAX",
    "state/blocks.py": "CACHE_BYTES_MAX _OFFERED_PART",
    "state/garbage.py": "WAITING_BYTES_MAX _BACKLOG_SHARE _NAMES_MIN",
    "state/keyspace.py": "_KEY_CREDIT _PUT_DEBIT _REMEMBERED_BYTES_MAX",
    "state/merkle_proof.py": "_HEIGHT_MAX PROOF_PARTS_MAX",
    "state/nodes.py": ("HASH_BYTES GENERATION_BYTES NAME_BYTES NODE_MEMORY_BYTES ENTRY_MEMORY_BYTES _LENGTH_BYTES"),
    "state/remnants.py": "PAGE_BYTES _UNFINISHED_MAX _SWEPT_BYTES_MIN _CACHED_NODES_MAX",
    "state/scrub.py": "_NAMES_AT_A_TIME _VISIT_BYTES",
    "state/store.py": "_HASHED_A_BATCH",
    "state/transfer.py": "_SEARCHED_BYTES_MAX _VISIT_BYTES",
    "state/working_tree.py": (
        "CHANGED_BYTES_MAX CHANGED_NODES_MAX _USUAL_NODE_BYTES _BORROWED_AHEAD_BYTES _NEARLY_FULL "
        "_ADMITTED_ONE_IN _HOT_KEYS_MAX HOT_BYTES_MAX"
    ),
}
# No request reaches these refusals: an earlier check comes first, or only the SDK or a waiting watch meets them.
UNREACHED = {
    *(RefusalKind.MEMBER_TWICE, RefusalKind.REPLICA_WITHOUT_MEMBER, RefusalKind.TOO_MANY_WATCHES),
    *[kind for kind in RefusalKind if kind.name.startswith("RULE_")],
    TypedRefusal.ARGUMENT_NOT_ENCODABLE,
    *(TypedRefusal.TOO_MANY_DIGITS, TypedRefusal.NOT_UNICODE, TypedRefusal.ARGUMENT_OF_ANOTHER_TYPE),
}


@pytest.mark.parametrize("path", recorded_files(rules.NAME), ids=lambda path: path.parent.name)
def test_no_recorded_refusal_price_or_limit_has_changed(path: Path) -> None:
    today = set(rules.lines())
    changed = [line for line in path.read_text().splitlines() if line not in today and not rules.is_retired(line)]
    assert changed == [], "a released rule never changes: see docs/internals/changing.md"


def test_every_refusal_price_and_limit_is_recorded() -> None:
    assert rules.unrecorded() == [], "run `make golden ARGS=--overwrite`"


def test_a_recorded_request_provokes_every_refusal() -> None:
    names = (
        "refusals.txt",
        "depot.txt",
        "cutoffs.txt",
        "user_roles.txt",
        "table_reads.txt",
        "key_directory.txt",
        "upgrades.txt",
        "confined.txt",
        "repeated_calls.txt",
    )
    paths = [path_of(name, version) for name in names for version in RULES]
    recorded = "".join([path.read_text() for path in paths]).replace("\\'", "'")

    def is_provoked(kind: RefusalKind | TypedRefusal) -> bool:
        words = max([text for text, *_ in Formatter().parse(kind.template)], key=len)
        lines = [line for line in recorded.splitlines() if kind.code in line]
        return any(words in line or re.search(rf"bft:{kind.lower_name}\b", line) for line in lines)

    assert {kind for kind in (*RefusalKind, *TypedRefusal) if not is_provoked(kind)} - UNREACHED == set()


@pytest.mark.parametrize("name", [*PACKAGES, *MODULES, *NOT_RULES])
def test_the_code_that_these_tests_search_exists(name: str) -> None:
    path = PRODUCT / name
    assert path.is_file() or (path / "__init__.py").is_file()


@cache
def nodes_in(path: Path) -> list[ast.AST]:
    return list(ast.walk(ast.parse(path.read_text())))


def calls_in(path: Path, *names: str) -> Iterator[ast.Call]:
    for node in nodes_in(path):
        if isinstance(node, ast.Call) and ast.unparse(node.func).rpartition(".")[2] in names:
            yield node


def place(path: Path, node: ast.expr | ast.stmt) -> str:
    return f"{path.relative_to(PRODUCT)}:{node.lineno}"


def test_every_refusal_is_defined_in_the_rules_package() -> None:
    encoder = PRODUCT / "protocol" / "contract" / "results.py"
    made = [
        place(path, call)
        for path in EXECUTION
        for call in calls_in(path, "ApplicationError", "encode_error")
        if path != encoder
    ]
    assert made == [], "add the refusal to bft/protocol/rules/refusals.py"


def test_refusal_fields_contain_no_hard_coded_text() -> None:
    """Otherwise a part of the sentence would be frozen without the warning."""
    worded = [
        place(path, call)
        for path in EXECUTION
        for call in calls_in(path, "error", "Mismatch")
        for keyword in call.keywords
        for node in ast.walk(keyword.value)
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and len(node.value.split()) > 1
    ]
    assert worded == []


def test_every_price_is_defined_in_the_rules_package() -> None:
    def is_work(node: ast.AST) -> bool:
        return isinstance(node, ast.AugAssign) and ast.unparse(node.target).endswith("work")

    charged = []
    for path in EXECUTION:
        additions = [node for node in nodes_in(path) if is_work(node)]
        for charge in (*calls_in(path, "charge", "surcharge"), *additions):
            indexes = {node.slice for node in ast.walk(charge) if isinstance(node, ast.Subscript)}
            numbers = [node for node in ast.walk(charge) if isinstance(node, ast.Constant) and type(node.value) is int]
            charged += [place(path, number) for number in numbers if number not in indexes]
    assert charged == [], "add the price to bft/protocol/rules/prices.py"


def test_every_limit_is_defined_in_the_rules_package() -> None:
    defined = []
    for path in EXECUTION:
        relative = path.relative_to(PRODUCT)
        module = import_module(".".join(["bft", *relative.with_suffix("").parts]).removesuffix(".__init__"))
        for node in ast.parse(path.read_text()).body:
            targets = (
                node.targets
                if isinstance(node, ast.Assign)
                else [node.target]
                if isinstance(node, ast.AnnAssign)
                else []
            )
            names = [ast.unparse(target) for target in targets]
            numbers = [name for name in names if type(getattr(module, name, None)) in (int, float)]
            defined += [
                f"{relative}: {name}" for name in numbers if name not in NOT_RULES.get(str(relative), "").split()
            ]
    assert defined == [], "move the number to bft/protocol/rules, or to NOT_RULES if no result depends on it"
