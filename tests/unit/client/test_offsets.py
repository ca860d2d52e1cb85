"""Offsets and revisions are separate counters, and the SDK does not confuse them."""

import json
import pickle

import pytest

import bft
from bft import kv
from bft.testing import ServiceHarness
from tests.helpers.services.emitter import Emitter
from tests.unit.client.scripted_sdk import Sdk

OFFSET = bft.Offset(15)


def test_an_offset_keeps_its_type_when_shifted_and_serialises_as_a_number():
    moved = [OFFSET + 1, 1 + OFFSET, OFFSET - 1, pickle.loads(pickle.dumps(OFFSET))]  # noqa: S301 (our own)
    assert (moved, {type(each) for each in moved}) == ([16, 16, 14, 15], {bft.Offset})
    assert [type(other) for other in (OFFSET - OFFSET, OFFSET + 0.5, int(OFFSET))] == [int, float, int]
    assert f"{OFFSET}" == json.dumps(OFFSET) == "15"


def test_a_subscriber_can_resume_from_an_offset_or_a_plain_integer():
    harness = ServiceHarness(Emitter())
    harness.call(b"emit a b")
    first, second = harness.subscribe()
    assert type(first.offset) is bft.Offset
    assert harness.subscribe(offset=first.offset + 1) == harness.subscribe(offset=2) == [second]


@pytest.mark.parametrize(
    "use",
    [
        lambda sdk: sdk.range(revision=OFFSET),
        lambda sdk: anext(sdk.scan(revision=OFFSET - 1)),
        lambda sdk: sdk.compact(OFFSET),
        lambda sdk: sdk.txn([kv.Compare.mod_revision(b"k", "<", OFFSET)]),
        lambda sdk: sdk.txn(then=[kv.Range(revision=OFFSET)]),
    ],
)
async def test_an_offset_passed_as_a_revision_is_rejected_before_sending(use):
    with pytest.raises(TypeError, match=r"offset.*`subscribe`"):
        await use(sdk := Sdk())
    assert sdk.calls == 0
