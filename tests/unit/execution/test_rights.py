"""A replica distinguishes clients that have some right from clients whose requests can only be refused."""

import pytest

from bft.execution import rights
from bft.governance.policy import Policy
from bft.kv.encoding import encode_status
from bft.service import Context, ReadContext, Service, operation, query
from tests.helpers.execution.consortium import GovernedCluster, code
from tests.helpers.execution.journaled import typed

ON = ("access-control",)
ROLE = ON, ("role", "teller"), ("grant", "north/*", "teller")
ADA = "north/ada"


class Vault(Service):
    @operation(role="teller")
    def unlock(self, ctx: Context) -> None: ...

    @operation
    def knock(self, ctx: Context) -> None: ...

    @query
    def look(self, ctx: ReadContext) -> None: ...


@pytest.fixture
def vault() -> GovernedCluster:
    cluster = GovernedCluster(service=Vault)
    cluster.state.in_force.set_policy(Policy([ON]))
    return cluster


@pytest.mark.parametrize(
    ("rules", "has_right"),
    [
        ([], True),
        ([ON], False),
        (ROLE, False),
        ([*ROLE, ("permit", "teller", "read", b"a", b"b")], True),
        ([ON, ("grant", ADA, "root")], True),
        ([ON, ("read-journal", ADA)], True),
    ],
)
def test_key_value_store_rights_come_only_from_the_policy(rules, has_right):
    cluster = GovernedCluster()
    cluster.state.in_force.set_policy(Policy(rules))
    assert code(cluster.call(ADA, encode_status())) == ""
    assert cluster.executor.has_any_right(ADA) == has_right


def test_any_role_counts_as_a_right_in_a_custom_service(vault):
    vault.state.in_force.set_policy(Policy(ROLE))
    assert vault.executor.has_any_right(ADA)


@pytest.mark.parametrize("name", ["unlock", "knock", "look", "unknown"])
def test_only_a_successful_operation_proves_that_a_client_has_a_right(vault, name):
    vault.call(ADA, typed(name))
    assert vault.executor.has_any_right(ADA) == (name == "knock")


def test_a_success_under_an_earlier_policy_does_not_prove_a_right(vault):
    vault.call(ADA, typed("knock"))
    vault.state.in_force.set_policy(Policy([ON], revision=1))
    assert not vault.executor.has_any_right(ADA)


def test_the_list_of_served_clients_evicts_its_oldest_name_when_full(vault, monkeypatch):
    monkeypatch.setattr(rights, "_SERVED_MAX", 2)
    names = [ADA, "north/bob", "north/eve"]
    for name in names:
        vault.call(name, typed("knock"))
    assert [vault.executor.has_any_right(name) for name in names] == [False, True, True]
