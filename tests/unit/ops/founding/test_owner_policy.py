"""A new cluster serves the identities that its founding creates, and no other name."""

import pytest

from bft.errors import ApplicationError, ConfigurationError
from bft.governance.policy import Policy
from bft.ops.founding.first_policy import first_policy
from bft.ops.founding.new_cluster import Terms, create_cluster
from bft.ops.founding.provisioning import MemberPlan
from bft.service import Context, ReadContext, Service, StateMachine, Topic, operation, query
from bft.testing import ServiceHarness

KEY_VALUE = "bft.kv:KeyValue"
DESK = """
from bft.service import Context, Service, operation

class Desk(Service):
    @operation(role="clerk")
    def file(self, ctx: Context) -> None:
        ctx.require("notary")
"""


class Board(Service):
    notes = Topic[str]()

    @operation
    def pin(self, ctx: Context) -> None:
        self.notes.emit(ctx, "all", "hello")

    @operation(role="janitor")
    def clear(self, ctx: Context) -> None:
        pass

    @query
    def who(self, ctx: ReadContext) -> str:
        return ctx.client_name


class Echo(StateMachine):
    def apply(self, ctx, operation):
        return operation

    def query(self, ctx, operation):
        return operation

    def may_subscribe(self, ctx, topic_prefix):
        return True


def under(policy: Policy, service: StateMachine) -> ServiceHarness:
    harness = ServiceHarness(service)
    harness._state.set_policy(policy)
    return harness


@pytest.mark.parametrize("service", [KEY_VALUE, "board:Board"])
@pytest.mark.parametrize("members", [["owner"], ["north"], ["north", "south"]])
def test_a_new_name_has_no_right(members, service):
    policy = first_policy(members, service, None)
    prefix = "" if members == ["owner"] else "north/"
    assert policy.enabled
    assert [name for name in ("default", "admin", "eve") if policy.roles_of(prefix + name)] == ["default", "admin"]
    assert not policy.may_read_journal(f"{prefix}eve")


@pytest.mark.parametrize("service", [KEY_VALUE, "board:Board"])
def test_the_owners_administrator_may_take_backups_and_read_the_journal(service):
    policy = first_policy(["owner"], service, None)
    grants = policy.of("admin")
    assert grants is not None
    assert grants.may("read", b"", None)
    assert [policy.may_read_journal(name) for name in ("admin", "default")] == [True, False]


def test_only_the_administrator_may_read_the_tables():
    policy = first_policy(["owner"], "board:Board", None)
    assert [any(policy.readable_tables(name)) for name in ("admin", "default")] == [True, False]


def test_default_may_call_and_subscribe_but_has_no_role_of_the_service():
    harness = under(first_policy(["owner"], "board:Board", None), Board())
    board = harness.service(Board, client="default")
    board.pin()
    assert (board.who(), len(list(harness.subscribe(b"", client="default")))) == ("default", 1)
    with pytest.raises(ApplicationError, match="`bft policy grant default janitor`"):
        board.clear()


def test_a_name_without_a_role_is_told_the_role_that_it_needs():
    board = under(first_policy(["owner"], "board:Board", None), Board()).service(Board, client="eve")
    for call, role in ((board.pin, "use-service"), (board.who, "use-service"), (board.clear, "janitor")):
        with pytest.raises(ApplicationError, match=f"`bft policy grant eve {role}`"):
            call()


@pytest.mark.parametrize("right", [("read-table", "janitor", "*"), ("permit", "janitor", "read", b"", None)])
def test_a_role_that_only_reads_permits_only_the_calls_that_require_it(right):
    rules = [("access-control",), ("role", "use-service"), ("role", "janitor"), right, ("grant", "eve", "janitor")]
    board = under(Policy(rules), Board()).service(Board, client="eve")
    board.clear()
    for call in (board.pin, board.who):
        with pytest.raises(ApplicationError, match="`bft policy grant eve use-service`"):
            call()


def test_a_name_without_a_role_does_not_reach_an_untyped_service():
    harness = under(first_policy(["owner"], "echo:Echo", Policy([("access-control",)])), Echo())
    for send in (harness.call, harness.query, harness.subscribe):
        with pytest.raises(ApplicationError, match="eve does not have the role use-service"):
            list(send(b"x", client="eve"))


def test_a_stored_policy_without_the_role_keeps_serving_every_name():
    assert under(Policy([("access-control",)]), Echo()).call(b"x", client="eve") == b"x"


@pytest.fixture
def found(tmp_path, monkeypatch):
    (tmp_path / "desk.py").write_text(DESK)
    monkeypatch.setenv("BFT_RELEASE_PATH", str(tmp_path))

    def found(name: str, role: str, *, anyway: bool = False) -> list[str]:
        policy = Policy([("access-control",), ("role", role), ("grant", name, role)])
        warnings: list[str] = []
        terms = Terms(service="desk:Desk", policy=policy, anyway=anyway)
        create_cluster(tmp_path / "c", MemberPlan(), terms, warnings.append)
        return warnings

    return found


@pytest.mark.parametrize("role", ["clerk", "notary", "act-for-users"])
def test_the_founding_accepts_a_role_that_the_service_requires(found, role):
    assert found("ada", role) == []


@pytest.mark.parametrize(("name", "role", "meant"), [("ada", "clerks", "clerk"), ("ownr/ada", "clerk", "owner")])
def test_the_founding_refuses_a_misspelt_role_or_member(found, tmp_path, name, role, meant):
    with pytest.raises(ConfigurationError, match=f'did you mean "{meant}"'):
        found(name, role)
    assert not (tmp_path / "c").exists()


def test_the_founders_can_insist_on_a_role_of_a_coming_release(found):
    (warning,) = found("ada", "archivist", anyway=True)
    assert "archivist" in warning
