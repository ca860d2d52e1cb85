"""The operations that become part of a history, and their outcomes."""

import asyncio
from itertools import count

import pytest

from bft.client import ClientClosed, Result
from bft.errors import ApplicationError, BftError, NoQuorum, Overloaded, SessionLost, Timeout
from bft.sim.linearizability.history import GetAction, PutAction, RecordedCall, Witness
from tests.helpers.recorder import Recorder

PUT = PutAction(b"k", b"v")


class Scripted:
    """A fake client that returns or raises a preset answer."""

    def __init__(self, answer: Result | BaseException) -> None:
        self.answer = answer

    async def call(self, operation: bytes, *, timeout: float | None = None) -> Result:
        if isinstance(self.answer, BaseException):
            raise self.answer
        return self.answer


def recorder():
    return Recorder(count().__next__)


async def test_a_result_is_recorded_with_its_place_in_the_order():
    record = recorder()
    await record.perform("c", Scripted(Result(b"\x07", 3)), PUT)
    assert await record.perform("c", Scripted(Result(b"\xc0", 4)), GetAction(b"k")) is None
    assert record.history == [
        RecordedCall("c", PUT, 0, 1, None, Witness(3, 7)),
        RecordedCall("c", GetAction(b"k"), 2, 3, None, Witness(4)),
    ]


@pytest.mark.parametrize(
    "error",
    [Timeout("", ambiguous=True), ClientClosed("", ambiguous=True), SessionLost(""), asyncio.CancelledError()],
    ids=lambda error: type(error).__name__,
)
async def test_an_ambiguous_failure_is_recorded_with_unknown_outcome(error):
    record = recorder()
    with pytest.raises(type(error)):
        await record.perform("c", Scripted(error), PUT)
    assert record.history == [RecordedCall("c", PUT, 0)]


@pytest.mark.parametrize(
    "error",
    [Timeout("", ambiguous=False), ClientClosed(""), Overloaded(""), NoQuorum(""), ApplicationError("bad_key", "")],
    ids=lambda error: type(error).__name__,
)
async def test_an_operation_that_certainly_changed_nothing_is_not_recorded(error: BftError):
    record = recorder()
    with pytest.raises(type(error)):
        await record.perform("c", Scripted(error), PUT)
    assert record.history == []
