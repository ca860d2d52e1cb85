"""Every feature appears in a recording, so that a new one cannot be released without being pinned."""

import ast
import inspect
from datetime import time
from fractions import Fraction
from typing import Any, NamedTuple, TypedDict

import msgspec
import pytest
from msgspec import inspect as kinds

from bft.governance import policy
from bft.kv import Opcode
from bft.protocol.messages import RequestKind
from bft.protocol.rules.limits import KEY_VALUE_SETTINGS, TIMEOUTS
from bft.protocol.rules.prices import Prices
from bft.protocol.rules.versions import NEWEST, RULES, Rules
from bft.protocol.values.codec import Codec
from bft.protocol.values.keys import key_part
from bft.protocol.values.marks import leaves_of
from bft.protocol.values.scalars import SCALARS
from bft.service import Index
from tests.golden import interface
from tests.golden.promises import unrecorded
from tests.golden.usage import Usage, subjects_of_services, watch_histories
from tests.helpers.services.depot.samples import SAMPLES

ADVICE = "add a history that uses this to tests/golden/executions: see docs/internals/changing.md"


@pytest.fixture(scope="module")
def usage() -> Usage:
    return watch_histories()


# --- names, commands and options


@pytest.mark.parametrize("name", interface.LISTS)
def test_every_public_name_command_and_option_is_listed_in_a_golden_file(name: str) -> None:
    assert unrecorded(name, interface.FILES[name]()) == [], "run `make golden`"


def test_the_recorded_histories_cover_the_whole_service_api(usage: Usage) -> None:
    assert [subject for subject in subjects_of_services() if not usage.includes(subject)] == [], ADVICE


def test_api_coverage_distinguishes_methods_with_the_same_name_in_different_classes(usage: Usage, monkeypatch) -> None:
    monkeypatch.setattr(Index, "has", lambda self: None, raising=False)
    assert "bft.service.Index.has" in subjects_of_services()
    assert not usage.includes("bft.service.Index.has")


def test_a_recorded_history_reads_every_price_and_every_rule(usage: Usage) -> None:
    unread = {*Prices.__struct_fields__, *Rules.__struct_fields__} - usage.fields
    not_read_by_execution = {"alters_declarations", "confines_releases", "own_service_prices", "pads_ahead"}
    assert unread == not_read_by_execution, ADVICE


def test_a_recorded_history_executes_every_operation_of_the_store(usage: Usage) -> None:
    assert set(Opcode) - usage.opcodes == set(), ADVICE


def test_a_recorded_history_contains_every_kind_of_request(usage: Usage) -> None:
    assert set(RequestKind) - usage.requests == set(), ADVICE


def test_a_recorded_history_applies_every_admin_command(usage: Usage) -> None:
    assert RULES[NEWEST].proposed_commands - usage.commands == set(), ADVICE


def test_a_recorded_history_changes_every_setting(usage: Usage) -> None:
    assert {*KEY_VALUE_SETTINGS, *TIMEOUTS} - usage.settings == set(), ADVICE


def test_a_recorded_history_has_every_kind_of_rule_in_its_policy(usage: Usage) -> None:
    matched = set()
    for node in ast.walk(ast.parse(inspect.getsource(policy))):
        match node:
            case ast.MatchSequence(patterns=[ast.MatchValue(value=ast.Constant(value=str(kind))), *_]):
                matched.add(kind)
    assert matched == usage.rules, ADVICE


# --- types


class _Named(NamedTuple):
    number: int


class _Typed(TypedDict):
    number: int


REFUSED = [
    *(Any, float, bytearray, memoryview, time, Fraction, set[int], frozenset[int], dict[int, int], _Named, _Typed),
    *(msgspec.Raw, msgspec.msgpack.Ext),
]


def test_every_kind_of_type_that_msgspec_knows_is_either_recorded_or_refused() -> None:
    known = {each for each in vars(kinds).values() if inspect.isclass(each) and issubclass(each, kinds.Type)}
    wrappers = {kinds.Type, kinds.CollectionType, kinds.Metadata, kinds.UnionType}
    known.discard(kinds.FrozenDictType)  # no supported Python has `frozendict`
    declared = [*REFUSED, *[sample.declared for sample in SAMPLES.values()]]
    tried = {type(leaf) for each in declared for leaf in leaves_of(kinds.type_info(each))}
    assert known - wrappers - tried == set()


def test_every_scalar_is_recorded() -> None:
    assert set(SCALARS) <= {type(sample.values[0]) for sample in SAMPLES.values()}, ADVICE


@pytest.mark.parametrize("declared", REFUSED, ids=str)
def test_an_unrecorded_row_type_cannot_be_declared(declared: object) -> None:
    with pytest.raises(TypeError):
        Codec(declared, "a row")


def test_an_unrecorded_key_type_cannot_be_declared() -> None:
    for declared in (*REFUSED, *[sample.declared for sample in SAMPLES.values() if not sample.is_key]):
        with pytest.raises(TypeError):
            key_part(declared, "a table", is_last=True)
