"""`ServiceHarness` executes a service as a replica does, and shows its author more than a client would see."""

import doctest

import pytest

import bft
from bft.service import ApplicationError, Context, ReadContext, ReadStore, Service, StateMachine, operation, timer
from bft.testing import ServiceHarness
from bft.testing import harness as harness_module


class Halves(StateMachine):
    """Writes, and then fails unless the operation is an even number."""

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        ctx.store.put(b"last", operation)
        if int(operation) % 2:
            raise ApplicationError("odd", "no half")
        return b"%d" % (int(operation) // 2)

    def query(self, ctx: ReadContext, operation: bytes) -> bytes:
        return ctx.store.get(operation) or b"nothing"


def test_the_example_in_the_docstring_does_what_it_says():
    ran = doctest.testmod(harness_module)
    assert ran.attempted > 0
    assert ran.failed == 0


def test_a_refusal_comes_as_to_a_client_and_undoes_what_was_written():
    table = ServiceHarness(Halves())
    assert table.call(b"8") == b"4"
    with pytest.raises(bft.ApplicationError, match="no half\ncode: odd"):
        table.call(b"7")
    assert table.query(b"last") == b"8"


def test_a_bug_of_the_service_is_the_cause_of_the_internal_error():
    with pytest.raises(bft.ApplicationError, match="ValueError\ncode: internal") as caught:
        ServiceHarness(Halves()).call(b"seven")
    assert "seven" in str(caught.value.__cause__)


def test_an_earlier_bug_is_not_the_cause_of_a_later_error():
    table = ServiceHarness(Halves())
    with pytest.raises(bft.ApplicationError):
        table.call(b"seven")
    with pytest.raises(bft.ApplicationError) as caught:
        table.call(b"7")
    assert (caught.value.code, caught.value.__cause__) == ("odd", None)


def test_the_work_that_is_due_is_done_before_an_operation_and_a_bug_in_that_work_is_shown():
    class Overdue(Halves):
        def due_ns(self, store: ReadStore) -> int | None:
            return 0

        def on_due(self, ctx: Context) -> None:
            raise KeyError

    with pytest.raises(bft.ApplicationError, match="KeyError\ncode: internal"):
        ServiceHarness(Overdue()).call(b"8")


def test_ctrl_c_ends_a_test_and_is_no_bug_of_the_service():
    class Interrupted(StateMachine):
        def apply(self, ctx: Context, operation: bytes) -> bytes:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        ServiceHarness(Interrupted()).call(b"")


class Vault(StateMachine):
    def apply(self, ctx: Context, operation: bytes) -> bytes:
        ctx.require("teller")
        return b"open"


def test_a_role_opens_what_a_service_protects_by_it():
    harness = ServiceHarness(Vault())
    harness.grant("alice", "teller")
    assert harness.call(b"open", client="alice") == b"open"
    with pytest.raises(bft.ApplicationError, match="bob does not have the role teller"):
        harness.call(b"open", client="bob")


def test_the_class_in_place_of_an_instance_is_a_type_error():
    with pytest.raises(TypeError, match="expected an instance"):
        ServiceHarness(Halves)  # type: ignore[arg-type]


def test_a_name_that_no_client_can_call_is_answered_with_the_names_that_it_can():
    class Auction(Service):
        @operation
        def bid(self, ctx: Context) -> None: ...

        @timer
        def close(self, ctx: Context) -> None: ...

    with pytest.raises(AttributeError, match=r"no operation or topic 'close' for clients: expected one of bid$"):
        _ = ServiceHarness(Auction()).service(Auction).close
