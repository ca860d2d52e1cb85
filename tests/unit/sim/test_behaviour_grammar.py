"""The syntax of behaviours: combinators, settings, and error messages."""

import random

import pytest

from bft.core.effects import Broadcast, Effect, Send, SendReply
from bft.protocol.messages import FetchBatches, Refusal
from bft.sim.byzantine import Behaviour, BehaviourContext, parse, pull_trigger
from bft.sim.signatures.symbolic import Registry, SymbolicSigner

SECOND = 1_000_000_000
SAID: list[Effect] = [Broadcast(FetchBatches(0))]
TO_EACH: list[Effect] = [Send(replica, FetchBatches(0)) for replica in (1, 2, 3)]


def context(now_s: float = 0, view: int = 0, n: int = 4):
    signer = SymbolicSigner(Registry(n), 0)
    return BehaviourContext(0, n, signer, random.Random(0), int(now_s * SECOND), view=view)


def said(behaviour, **where):
    return behaviour.transform(SAID, context(**where))


class DropMessages(Behaviour):
    """Drops every message, except those to the first `spared` peers."""

    def __init__(self, spared: int = 0) -> None:
        self._spared = spared

    def alter(self, effect: Send | Broadcast, context: BehaviourContext) -> list[Effect]:
        return [Send(target, effect.message) for target in context.others[: self._spared]]


def test_a_custom_behaviour_is_named_by_its_class():
    assert said(parse(f"{__name__}:DropMessages")) == []
    assert said(parse(f"until(2s, {__name__}:DropMessages(spared=1)) + no_replies")) == TO_EACH[:1]


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("no_such_module:DropMessages", "to PYTHONPATH"),
        (f"{__name__}:Loud", "no attribute 'Loud'"),
        (f"{__name__}:DropMessages(loud=1)", "loud"),
        ("collections:OrderedDict", "not a subclass of bft.sim.byzantine.Behaviour"),
    ],
)
def test_an_invalid_custom_behaviour_is_refused_with_the_reason(text, says):
    with pytest.raises(ValueError, match=says):
        parse(text)


def test_after_a_time_the_replica_is_faulty():
    behaviour = parse("after(2s, silent)")
    assert said(behaviour, now_s=1) == SAID
    assert behaviour.wake_ns == 3 * SECOND
    assert said(behaviour, now_s=2.9) == SAID
    assert said(behaviour, now_s=3) == []


def test_until_a_time_the_replica_is_faulty():
    behaviour = parse("until(500ms, silent)")
    assert said(behaviour, now_s=1) == []
    assert said(behaviour, now_s=1.5) == SAID


def test_then_one_behaviour_follows_the_other():
    behaviour = parse("then(silent, 2s, drop_to(targets=2))")
    assert said(behaviour) == []
    assert said(behaviour, now_s=2) == TO_EACH[:1]


@pytest.mark.parametrize(("views", "faulty_in"), [("1", {1}), ("0|2..3", {0, 2, 3}), ("2..", {2, 3, 4})])
def test_in_some_views_the_replica_is_faulty(views, faulty_in):
    behaviour = parse(f"in_view({views}, silent)")
    assert {view for view in range(5) if said(behaviour, view=view) == []} == faulty_in


@pytest.mark.parametrize(
    ("targets", "reached"), [("1|2", [3]), ("f", [1, 2]), ("half", [1, 2]), ("clients", [1, 2, 3]), ("1|f", [2])]
)
def test_towards_some_the_replica_is_faulty(targets, reached):
    assert [effect.to for effect in said(parse(f"only_to({targets}, silent)"))] == reached


@pytest.mark.parametrize(("targets", "answered"), [("1", True), ("1|clients", False)])
def test_clients_are_lied_to_only_where_it_says_so(targets, answered):
    reply = SendReply(b"c" * 32, Refusal(1, 1, "no"))
    sent = parse(f"only_to({targets}, silent)").transform([reply], context())
    assert (sent == [reply]) is answered


def test_with_some_probability_the_replica_is_faulty():
    behaviour = parse("with_probability(0.5, silent)")
    one = context()
    outcomes = [bool(behaviour.transform(SAID, one)) for _ in range(100)]
    assert 20 < sum(outcomes) < 80


def test_on_a_signal_the_replica_becomes_faulty_and_on_the_next_correct_again():
    behaviour = parse("only_to(1|2|3, on_signal(silent))")
    assert said(behaviour) == TO_EACH
    pull_trigger(behaviour)
    assert said(behaviour) == []
    pull_trigger(behaviour)
    assert said(behaviour) == TO_EACH


@pytest.mark.parametrize(
    ("text", "faulty_at_s"),
    [("silent@signal", []), ("silent@after=1.5", [2, 3]), ("silent@2s", [2, 3]), ("silent + silent@1s..3s", [1, 2])],
)
def test_the_short_forms_say_when(text, faulty_at_s):
    behaviour = parse(text)
    assert [now_s for now_s in range(4) if said(behaviour, now_s=now_s) == []] == faulty_at_s


@pytest.mark.parametrize("text", ["drop_to(targets=2)", "drop_to:targets=2", " only_to( 2|3 ,silent ) "])
def test_settings_are_written_either_way(text):
    assert [effect.to for effect in said(parse(text))] == [1]


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("", "expected the name of a behaviour; run `bft sim --list-behaviours`"),
        ("nonsense", "unknown name 'nonsense'; run `bft sim --list-behaviours`"),
        ("silent+", "expected the name of a behaviour"),
        ("silent)", "use A + B"),
        ("silent silent", "use A + B"),
        ("delay:ms", "key=integer"),
        ("delay(ms)", "key=integer"),
        ("delay:ms=-1", "syntax error"),
        ("delay:ms=x", "ms=x: expected key=integer"),
        ("delay(hours=3)", "use delay(ms=300)"),
        ("silent(ms=3)", "use silent"),
        ("after(silent)", "use after(TIME, BEHAVIOUR)"),
        ("after(2s)", "use after(TIME, BEHAVIOUR)"),
        ("after(2s, silent", "use after(TIME, BEHAVIOUR)"),
        ("after 2s silent", "use after(TIME, BEHAVIOUR)"),
        ("with_probability(0, silent)", "use with_probability(0..1, BEHAVIOUR)"),
        ("with_probability(1.5, silent)", "probability must be"),
        ("only_to(all, silent)", "use only_to(REPLICA|f|half|clients, BEHAVIOUR)"),
        ("in_view(x, silent)", "use in_view(VIEW|FROM..TO, BEHAVIOUR)"),
        ("silent@soon", "use @signal, @after=SECONDS, @8s or @8s..12s"),
        ("silent@after=x", "use @signal"),
        ("silent@9s..3s", "later than the start time"),
        ("silent@signal@signal", "unexpected '@'"),
        ("after(1s," * 30 + "silent" + ")" * 30, "nested at most 20"),
    ],
)
def test_a_syntax_error_is_one_line_that_shows_the_valid_form(text, says):
    with pytest.raises(ValueError, match=r"^invalid behaviour ") as refused:
        parse(text)
    assert says in str(refused.value)
    assert "\n" not in str(refused.value)


def test_a_context_without_parameters_has_those_of_four_replicas():
    assert context().parameters.n == 4
