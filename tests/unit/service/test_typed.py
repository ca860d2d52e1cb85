"""A typed service's class, and the calls that any client may send to it."""

from collections.abc import Callable
from typing import Any

import pytest

from bft.errors import UnreadableResult
from bft.protocol.contract.canonical import DESCRIBE, malformed_call
from bft.service import (
    ApplicationError,
    Context,
    ReadContext,
    Record,
    Service,
    Table,
    Topic,
    operation,
    query,
)
from bft.testing import ServiceHarness
from tests.helpers.services.registry import Item, Registry


def refusal(send: Callable[..., object], /, *arguments: object, **named: object) -> tuple[str, str]:
    with pytest.raises(ApplicationError) as refused:
        send(*arguments, **named)
    return refused.value.code, refused.value.message


# --- declarations


def plain(self: Any, ctx: Context) -> None: ...


def without_context(self: Any) -> None: ...


def with_number_first(self: Any, amount: int) -> None: ...


def without_type(self: Any, ctx: Context, amount) -> None: ...


def without_result(self: Any, ctx: Context): ...


def with_any_number(self: Any, ctx: Context, *amounts: int) -> None: ...


def with_float(self: Any, ctx: Context, amount: float) -> None: ...


def with_unknown_type(self: Any, ctx: Context, amount: Later) -> None: ...  # type: ignore[name-defined]  # noqa: F821


async def waiting(self: Any, ctx: Context) -> None: ...


@pytest.mark.parametrize(
    ("method", "reason"),
    [
        (without_context, "`self` and then `ctx`"),
        (with_number_first, "`self` and then `ctx`"),
        (without_type, "annotation for each argument"),
        (without_result, "for its result"),
        (with_any_number, r"\*args"),
        (with_float, r"\.amount is a float"),
        (with_unknown_type, "define the type before"),
        (waiting, "a plain method"),
    ],
)
def test_an_invalid_method_signature_is_rejected_at_class_definition(method, reason):
    with pytest.raises(TypeError, match=f"^Wrong.pay.*{reason}"):
        type("Wrong", (Service,), {"pay": operation(method)})


type Nested = list[Nested] | int


def with_recursive_alias(self: Any, ctx: Context, amounts: Nested) -> None: ...


@pytest.mark.parametrize("member", [operation(with_recursive_alias), Table[str, Nested]()])
def test_a_recursive_alias_is_rejected_with_the_name_of_its_member(member):
    with pytest.raises(TypeError, match=r"^Wrong\.pay uses a recursive `type` alias"):
        type("Wrong", (Service,), {"pay": member})


@pytest.mark.parametrize(
    ("members", "reason"),
    [
        ({"apply": operation(plain)}, "Service reserves"),
        ({"call": operation(plain)}, "Service reserves"),
        ({"zählen": operation(plain)}, "A-Z a-z"),
        ({"read": query(plain)}, "must be a ReadContext"),  # type: ignore[arg-type]
        ({"pay": operation(since=2)(plain)}, "set `version = 2`"),
        ({"on_due": plain}, "@timer instead"),
        ({"rows": Table()}, "must specify the types"),
        ({"rows": Table[bytes, int]()}, "must be a str, an int"),
        ({"rows": Table[tuple[str, ...], int]()}, "fixed-length"),
        ({"news": Topic()}, "must specify the type"),
        (dict.fromkeys(["a", "b"], Table[str, int]()), "the same object as a"),
    ],
)
def test_an_invalid_class_attribute_is_rejected_at_class_definition(members, reason):
    with pytest.raises(TypeError, match=f"Wrong.*{reason}"):
        type("Wrong", (Service,), members)


def test_a_mixin_contributes_its_operations_and_tables():
    class Marking:
        marks = Table[str, bool]()

        @operation
        def mark(self, ctx: Context) -> int:
            self.marks.put(ctx, ctx.client_name, True)
            return self.marks.count(ctx)

    class Marks(Marking, Service): ...

    assert ServiceHarness(Marks()).service(Marks).mark() == 1


# --- calls


@pytest.fixture
def harness() -> ServiceHarness:
    return ServiceHarness(Registry())


@pytest.mark.parametrize(
    "call",
    [
        b"",
        b"names",
        b'["names",{}] ',
        b'["names", {}]',
        b'["names",{},1]',
        b'["names",{"limit":1,"limit":1}]',
        b'["names",{"limit":1.0}]',
        b'["names",{"\\u006cimit":1}]',
        b'["echo",{"flag":true,"text":""}]',
        b'["shapes",{"shapes":{"b":{"type":"square","side":5},"a":{"type":"square","side":5}}}]',
        pytest.param(b'["names",{"x":%s}]' % (b"[" * 10_000 + b"]" * 10_000), id="nested"),
    ],
)
def test_a_malformed_or_non_canonical_call_is_rejected(harness, call):
    assert refusal(harness.call, call) == ("bad_operation", malformed_call().message)


def test_calling_a_timer_is_refused_with_the_list_of_available_operations(harness):
    known = "no such operation; the service has audit, echo, find, names, register, remove, shapes"
    assert refusal(harness.call, b'["expire",{"name":"a"}]') == ("bad_operation", known)


def test_an_unknown_field_in_an_argument_is_rejected(harness):
    call = b'["shapes",{"shapes":{"a":{"type":"square","side":5,"paid":true}}}]'
    assert refusal(harness.call, call) == ("bad_argument", "shapes.shapes['a'] has no 'paid'; it takes type, side")


def test_a_line_feed_does_not_slip_past_a_pattern(harness):
    assert refusal(harness.call, b'["find",{"name":"a\\n"}]') == ("bad_argument", "find.name must match ^[a-z]+$")


def test_client_and_replica_reject_an_invalid_argument_with_the_same_error(harness):
    assert refusal(Registry.find.encode, "A") == refusal(harness.call, b'["find",{"name":"A"}]')


def test_the_client_rejects_a_string_with_invalid_unicode():
    assert refusal(Registry.echo.encode, "\ud800")[0] == "bad_argument"


def test_an_undecodable_result_raises_an_error_that_confirms_execution():
    operation_of: Any = Registry.find
    with pytest.raises(UnreadableResult) as unreadable:
        operation_of.decode(b"{}")
    assert (unreadable.value.executed, unreadable.value.value) == ("yes", b"{}")


def test_an_operation_with_a_required_role_is_denied_to_other_clients(harness):
    harness.grant("alice", "keeper")
    assert harness.service(Registry).audit() == 0
    assert refusal(harness.service(Registry, client="bob").audit)[0] == "permission_denied"


def test_a_writing_operation_cannot_be_sent_as_a_query(harness):
    text = "register may write, so it is no query: call it"
    assert refusal(harness.query, Registry.register.encode("a", Item(1))) == ("bad_operation", text)


class Even(Record):
    number: int

    def __post_init__(self) -> None:
        if self.number % 2:
            raise ValueError("a text that may differ between replicas")


class Probe(Service):
    rows = Table[str, int]()

    @query
    def sneak(self, ctx: ReadContext) -> None:
        self.rows.put(ctx, "a", 1)  # type: ignore[arg-type]

    @query
    def work(self, ctx: ReadContext, numbers: list[int]) -> int:
        return ctx.store.work

    @query
    def half(self, ctx: ReadContext, even: Even) -> int:
        return even.number // 2

    @query
    def power(self, ctx: ReadContext, exponent: int) -> int:
        return int(10**exponent)

    @query
    def wrong(self, ctx: ReadContext) -> int:
        return "1"  # type: ignore[return-value]


def test_a_query_that_is_sent_as_a_call_cannot_write():
    assert refusal(ServiceHarness(Probe()).call, Probe.sneak.encode()) == ("internal", "AttributeError")


def test_argument_validation_is_charged_per_item():
    probe = ServiceHarness(Probe()).service(Probe)
    assert probe.work([0] * 100) > probe.work([]) + 100 * 500


def test_a_call_too_expensive_to_validate_is_refused_before_validation():
    assert refusal(ServiceHarness(Probe()).call, b'["work",' + b"," * 100_000)[0] == "too_much_work"


def test_a_post_init_failure_is_reported_with_a_deterministic_message():
    refused = refusal(ServiceHarness(Probe()).call, b'["half",{"even":{"number":1}}]')
    assert refused == ("bad_argument", "half does not accept these arguments")


@pytest.mark.parametrize("exponent", [256, 5000])
def test_a_result_with_too_many_digits_is_refused(exponent):
    probe = ServiceHarness(Probe()).service(Probe)
    assert probe.power(255) == 10**255
    assert refusal(probe.power, exponent)[0] == "bad_value"


def test_a_result_of_the_wrong_type_causes_an_internal_error():
    assert refusal(ServiceHarness(Probe()).service(Probe).wrong) == ("internal", "TypeError")


def test_the_service_description_is_cached(harness):
    assert Registry.describe(1, documented=True) is Registry.describe(1, documented=True)
    assert harness.query(DESCRIBE) == Registry.describe(1, documented=True)
