"""While version 1 is in force, code that knows version 2 does exactly what the old code does."""

from typing import Annotated

import pytest

from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.canonical import DESCRIBE
from bft.protocol.contract.state_machine import ReadContext
from bft.service import ApplicationError, Context, Meta, Record, Service, Table, Topic, operation, query, since, timer
from bft.testing import ServiceHarness

Word = Annotated[str, Meta(pattern="^[a-z]*$")]


class OldNote(Record):
    text: Word
    count: int = 0

    def __post_init__(self) -> None:
        if self.count < 0:
            raise LookupError("a bug")


class OldDraft(OldNote):
    secret: str = "not declared"


class Note(OldNote):
    author: Annotated[str, since(2)] = ""


class Draft(Note):
    secret: str = "not declared"


class Old(Service):
    notes = Table[int, dict[str, list[OldNote | None]]]()
    news = Topic[OldNote]()

    @operation
    def write(self, ctx: Context, note: OldNote, ending: str, numbers: list[int]) -> tuple[OldNote, int]:
        draft = OldDraft(note.text + ending, note.count * 10)
        self.notes.put(ctx, 1, {"a": [draft, None]})
        self.news.emit(ctx, "a", draft)
        self.remind.schedule(ctx, 0, draft)
        return draft, ctx.store.work

    @timer
    def remind(self, ctx: Context, note: OldNote) -> None:
        self.notes.put(ctx, 2, {str(ctx.store.work): [note]})


class New(Service):
    version = 2
    notes = Table[int, dict[str, list[Note | None]]]()
    news = Topic[Note]()

    @operation
    def write(
        self, ctx: Context, note: Note, ending: str, numbers: list[int], urgent: Annotated[bool, since(2)] = False
    ) -> tuple[Note, int]:
        draft = Draft(note.text + ending, note.count * 10, ctx.client_name)
        self.notes.put(ctx, 1, {"a": [draft, None]})
        self.news.emit(ctx, "a", draft)
        self.remind.schedule(ctx, 0, draft, ctx.client_name)
        return draft, ctx.store.work

    @query(since=2)
    def read(self, ctx: ReadContext) -> dict[str, list[Note | None]] | None:
        return self.notes.get(ctx, 1)

    @timer
    def remind(self, ctx: Context, note: Note, by: Annotated[str, since(2)] = "") -> None:
        self.notes.put(ctx, 2, {str(ctx.store.work): [note]})


def write(note: str = '"text":"a","count":1', ending: str = "", numbers: str = "", more: str = "") -> bytes:
    return f'["write",{{"note":{{{note}}},"ending":"{ending}","numbers":[{numbers}]{more}}}]'.encode()


def outcome(service: Service, call: bytes) -> tuple[list[bytes], bytes]:
    """The results of a call and of an ordered query, and the root after the timers."""
    state = ReplicatedState(service)
    state.in_force.versions = state.in_force.versions._replace(service=1)
    result = state.apply(call, client=bytes(32), client_name="alice", seq=1, time_ns=1)
    state.pass_time(seq=2, time_ns=2)
    read, _ = state.apply_all([call], client=bytes(32), client_name="alice", seq=2, time_ns=2, budget=1, is_query=True)
    state.finish_batch()
    return [result, *read], state.root()


CALLS = {
    "the usual call": write(),
    "a default": write('"text":"a"'),
    "a long call": write(f'"text":"{"a" * 300}","count":1'),
    "a short call with many items": write(numbers=",".join("0" * 60)),
    "a new argument": write(more=',"urgent":false'),
    "a new field": write('"text":"a","count":1,"author":""'),
    "a new argument and a new field": write('"text":"a","count":1,"author":""', more=',"urgent":false'),
    "a stored value that only msgspec's reading of a pattern allows": write(ending="\\n"),
    "a stored number with too many digits": write(f'"text":"a","count":{"9" * 256}'),
    "a bug in a record's check before an unknown argument": write('"text":"a","count":-1', more=',"x":1'),
    "a new operation": b'["read",{}]',
    "the description": DESCRIBE,
}


@pytest.mark.parametrize("name", CALLS)
def test_old_and_new_code_have_the_same_results_writes_and_work(name):
    assert outcome(New(), CALLS[name]) == outcome(Old(), CALLS[name])


@pytest.fixture
def harness() -> ServiceHarness:
    """New code before the upgrade."""
    made = ServiceHarness(New())
    made.version = 1
    return made


def test_a_client_with_the_new_class_can_call_before_the_upgrade(harness):
    assert harness.service(New).write(Note("a", 1), "", [])[0] == Note("a", 10)


def test_setting_a_new_field_before_the_upgrade_is_refused(harness):
    with pytest.raises(ApplicationError, match=r"write\.note has no 'author'"):
        harness.service(New).write(Note("a", 1, "bob"), "", [])


def test_a_new_field_has_its_default_only_in_old_rows(harness):
    service = harness.service(New)
    service.write(Note("a"), "", [])
    harness.version = 2
    assert service.read() == {"a": [Note("a"), None]}
    service.write(Note("a"), "", [], urgent=True)
    assert service.read() == {"a": [Note("a", 0, "alice"), None]}


def test_a_client_with_the_old_class_can_call_after_the_upgrade():
    assert ServiceHarness(New()).service(Old).write(OldNote("a", 1), "", [])[0] == OldNote("a", 10)
