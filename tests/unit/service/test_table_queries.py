"""The built-in queries that read any table, and the right that they require."""

import json
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bft.client import Client
from bft.client.typed.tables import as_part, encode_query
from bft.common.config.policy import policy_document, read_policy
from bft.errors import ApplicationError, ConfigurationError
from bft.governance.pending_commands import CommandKind
from bft.governance.policy import Policy
from bft.governance.releases import ReleaseCommand, digest_of, encode_files
from bft.governance.versions import Versions
from bft.ops.descriptions.policy_effects import policy_effects
from bft.protocol.contract.results import NotOk, decode_result
from bft.protocol.contract.users import for_user
from bft.protocol.values.table_calls import ARGUMENTS, GET, LIST, PAGE
from bft.service import Context, Service, StateMachine, Table, operation, table_queries
from bft.testing.harness import set_version
from tests.helpers.execution.transcript import Transcript
from tests.helpers.services.yard import DAMAGED, POLICY, SCALARS, Yard

CRATES = encode_query(PAGE, table="crates")


def stocked(service: StateMachine | None = None, *, count: int = 5) -> Transcript:
    script = Transcript(service or Yard(), 3, digest_of({b"": b"first"}))
    script.step("", *map(script.register, ("admin", "north/admin", "ada")))
    script.step("", *script.policy(*POLICY))
    script.send("", Yard.stock.encode("north", count))
    return script


def answer(script: Transcript, query: bytes, by: str = "ada") -> bytes:
    result = decode_result(script.state.reads.query(query, client=b"", client_name=by))
    if isinstance(result, NotOk):
        raise ApplicationError(result.code, result.message)
    return result.value


def ask(script: Transcript, query: bytes, by: str = "ada") -> Any:
    """Return the decoded answer, or the code of the refusal."""
    try:
        return json.loads(answer(script, query, by))
    except ApplicationError as refusal:
        return refusal.code


def numbers(script: Transcript, **selection: object) -> list[int]:
    return [item["key"][1] for item in ask(script, encode_query(PAGE, table="crates", **selection))["items"]]


def client_of(script: Transcript) -> Any:
    async def query(operation: bytes, **_: object) -> object:
        return SimpleNamespace(value=answer(script, operation))

    return SimpleNamespace(query=query, cluster=SimpleNamespace(service="yard:Yard"))


@pytest.fixture(scope="module")
def yard() -> Transcript:
    return stocked()


# --- the right


@pytest.mark.parametrize(
    ("by", "user", "roles"),
    [
        ("bob", None, None),
        ("stranger", None, None),
        ("bob", "alice", ("analyst",)),
        ("ada", "alice", None),
        ("ada", "alice", ("clerk", "root")),
        ("eve", "alice", ("clerk",)),
    ],
    ids=["root", "no role", "root selects", "no selection", "not the gateway's roles", "not a gateway"],
)
def test_reading_a_table_requires_an_explicit_grant(yard, by, user, roles):
    assert ask(yard, for_user(CRATES, user, roles), by) == "permission_denied"


def test_table_queries_are_denied_while_access_control_is_disabled():
    script = stocked()
    script.step("", *script.policy(*POLICY[1:]))
    assert ask(script, CRATES) == "permission_denied"


def test_access_to_one_table_reveals_nothing_about_other_tables(yard):
    assert [each["name"] for each in ask(yard, encode_query(LIST), "eve")] == ["crates"]
    assert ask(yard, encode_query(PAGE, table="oddities"), "eve") == "permission_denied"
    assert ask(yard, encode_query(PAGE, table="crates", index="by_all"), "eve") == "bad_argument"


def test_table_read_rules_round_trip_through_the_policy_file():
    assert read_policy(policy_document(Policy(POLICY)), "policy") == Policy(POLICY)


@pytest.mark.parametrize("tables", ["*", ["crates*"], [7]], ids=str)
def test_a_policy_file_must_list_names_of_tables(tables):
    with pytest.raises(ConfigurationError):
        read_policy({"roles": {"clerk": {"read_tables": tables}}}, "policy")


@pytest.mark.parametrize(
    ("toggled", "line"),
    [
        ({("read-table", "clerk", "unused")}, "eve MAY READ EVERY ROW OF unused"),
        (
            {("grant", "dan", "root"), ("grant", "dan", "analyst")},
            "dan MAY READ EVERY ROW OF all tables, including future ones",
        ),
        ({("grant", "eve", "clerk")}, "eve loses the right to read every row of crates"),
        ({("grant", "ada", "analyst"), ("grant", "ada", "clerk")}, "ada keeps the right to read every row of crates"),
    ],
)
def test_approvers_see_who_gains_or_loses_access_to_a_table(toggled, line):
    now = Policy(POLICY)
    assert line in policy_effects(now, now.change_to(Policy(set(POLICY) ^ toggled)), ["owner"])


# --- rows


def test_a_built_in_page_matches_a_declared_query_in_bytes_and_cost():
    script = stocked(count=101)
    declared = answer(script, Yard.tables.encode())
    work = script.state.reads._workspace.keys.work
    assert answer(script, CRATES) == declared
    assert script.state.reads._workspace.keys.work == pytest.approx(work, rel=0.15)


def test_get_by_a_scalar_key_finds_a_row_with_a_null_value(yard):
    key = [as_part(each) for each in SCALARS]
    assert ask(yard, encode_query(GET, table="oddities", key=key)) == {"key": key, "row": None}


@pytest.mark.parametrize("rest", [(b"\xff", True, None, "7"), ("/w==", "true", "null", "7")], ids=["values", "words"])
def test_an_index_can_be_queried_with_values_of_every_type(yard, rest):
    leading = [as_part(each) for each in (*SCALARS, *rest)]
    assert len(ask(yard, encode_query(PAGE, table="oddities", index="by_all", leading=leading))["items"]) == 1


@pytest.mark.parametrize(
    ("selection", "expected"),
    [
        ({"leading": ["nort"]}, []),
        ({"leading": ["north", "2"]}, [2]),
        ({"limit": 2, "reverse": True}, [4, 3]),
        ({"index": "by_due", "start": "2020-01-01", "stop": "2026-03-03"}, [0, 1]),
        ({"index": "by_due", "leading": ["2026-03-02"], "start": "0.25"}, [1]),
        ({"index": "by_due", "leading": ["2020-01-01", "1"]}, []),
    ],
    ids=str,
)
def test_key_prefixes_and_bounds_select_the_expected_rows(yard, selection, expected):
    assert numbers(yard, **selection) == expected


def test_oversized_key_parts_are_rejected(yard):
    leading = ["2020-01-01", "a" * 3000, "a" * 3000]
    assert ask(yard, encode_query(PAGE, table="crates", index="by_due", leading=leading)) == "bad_key"


EXTREMES = ["0001-01-01T00:00:00+23:00", "P99999999999999D", "P999999999D", "9" * 64, "/" * 8192, "2026-02-30", "ff"]
PARTS = st.sampled_from(EXTREMES) | st.none() | st.integers() | st.text()


@given(st.integers(0, 5), PARTS, st.sampled_from([None, "by_all"]), st.none() | st.binary().map(bytes.hex))
def test_arbitrary_key_parts_and_cursors_never_cause_an_internal_error(yard, valid, part, index, cursor):
    leading = [*map(as_part, SCALARS[:valid]), part]
    assert ask(yard, encode_query(PAGE, table="oddities", index=index, leading=leading, cursor=cursor)) != "internal"


# --- migrations and releases


def test_a_page_converts_rows_on_read_and_flags_unconvertible_rows():
    script = stocked()
    set_version(script.state, 2)
    items = ask(script, CRATES)["items"]
    assert [item["row"]["label"] for item in items] == ["TEA", "TEA", "TEA", "tea", "TEA"]
    assert [item["key"][1] for item in items if item.get("unconverted")] == [DAMAGED]


def test_querying_a_new_index_is_refused_until_it_is_built():
    script = stocked()
    set_version(script.state, 2)
    assert ask(script, encode_query(PAGE, table="crates", index="by_label")) == "migrating"
    for _ in range(40):
        script.step("")
    assert numbers(script, index="by_label") == [0, 1, 2, 4]
    assert ask(script, encode_query(LIST))[0]["set_aside"] == 1


def test_a_pending_release_does_not_change_which_tables_are_listed():
    files = {b"": b"second"}
    approval = ReleaseCommand(Versions(3, 1), digest_of(files), bytes(32), b"for approvers")
    script = stocked(count=0)
    before = ask(script, encode_query(LIST))
    script.step("", script.decide("admin", "publish", encode_files(files)))
    script.step("", *script.agreed(CommandKind.RELEASE, approval.encode()))
    assert ask(script, encode_query(LIST)) == before


class Inflating(Service):
    version = 2
    crates = Table[int, str]()
    inflate = crates.migration(lambda *_: "x" * 100_000, since=2)

    @operation
    def stock(self, ctx: Context, owner: str, count: int) -> None:
        for number in range(count):
            self.crates.put(ctx, number, owner)


async def test_the_sdk_shortens_a_page_that_a_migration_makes_too_large():
    script = stocked(Inflating(), count=100)
    set_version(script.state, 2)
    assert ask(script, CRATES) == "too_much_work"
    page = await Client.table_page(client_of(script), "crates")
    assert {len(item.row) for item in page.items} == {100_000}


class Echo(StateMachine):
    def apply(self, ctx, operation):
        return operation

    query = apply


async def test_the_sdk_says_that_an_untyped_service_has_no_tables_to_read():
    with pytest.raises(ApplicationError, match="not typed"):
        await Client.table_page(client_of(stocked(Echo())), "crates")


def test_clients_and_replicas_agree_on_the_arguments_and_their_order():
    methods = (table_queries.LIST, table_queries.GET, table_queries.PAGE)
    assert json.dumps(ARGUMENTS) == json.dumps({each.name: each.arguments.schema(1) for each in methods})
