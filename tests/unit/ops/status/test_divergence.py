"""The doctor finds the request and the keys at which replicas differ, whatever one replica says."""

import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from bft.common.codec import Examine
from bft.errors import NoQuorum
from bft.ops.status import divergence
from bft.protocol.parameters import Parameters
from tests.helpers.status.reports import ADDRESS
from tests.unit.replica.examined import Examined

Lie = Callable[[Any], Any]
Explain = Callable[..., Awaitable[Any]]
BLAMES = "the service is not deterministic"


@pytest.fixture
def explain(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Explain:
    """The findings about replicas that write these stamps; replica 0 passes its answers through `lie`."""

    async def explain(
        stamps: bytes, lie: Lie = lambda answer: answer, by: Explain = divergence.explain_divergence, **options: Any
    ) -> Any:
        replicas = [Examined(tmp_path / str(replica), bytes([stamp])) for replica, stamp in enumerate(stamps)]

        async def ask(_config: object, replica: int, _identity: object, question: Examine) -> Any:
            answer = json.loads(json.dumps(replicas[replica].ask(question.seq, question.key)))
            return answer if replica else lie(answer)

        monkeypatch.setattr(divergence, "ask_for_json", ask)
        anything: Any = SimpleNamespace(parameters=Parameters(n=4), located=[SimpleNamespace(client=ADDRESS)] * 4)
        return await by(anything, anything, [0, 1, 2, 3], **options)

    return explain


def invented_batches(answer: Any) -> Any:
    return {"batches": [[seq, "lie"] for seq in range(1, 99)]} if "batches" in answer else answer


def invented_steps(answer: Any) -> Any:
    step = {"client": "\x1b[2Jeve", "results": "lie", "keys": [[f"61{key:02x}", "lie"] for key in range(9)]}
    return {"steps": [step] * 9} if "steps" in answer else invented_batches(answer)


def silence(_: Any) -> Any:
    raise ConnectionResetError


LIES: list[Any] = [
    invented_batches,
    invented_steps,
    silence,
    lambda _: [],
    lambda _: {"batches": [[1, 2, 3]], "value": "x"},
]


async def test_replicas_that_agree_produce_no_finding(explain: Explain) -> None:
    assert await explain(b"aaaa") == []


async def test_the_first_diverging_request_and_the_differing_values_are_reported(explain: Explain) -> None:
    first, key = await explain(b"aabb")
    assert "batch 3: request 3 of " in first
    assert f"stamp(key='a') and 1 more operation, has different writes at replicas 0, 1 / 2, 3; {BLAMES}" in first
    assert key == "the key 'stamps/a' differs: 'a' at 0, 1; 'b' at 2, 3"


async def test_a_single_diverging_replica_is_blamed_instead_of_the_service(explain: Explain) -> None:
    first, _ = await explain(b"aaab")
    assert first.endswith("has different writes at replicas 0, 1, 2 / 3")


@pytest.mark.parametrize("lie", LIES)
async def test_a_liar_cannot_hide_the_diverging_request_or_key(explain: Explain, lie: Lie) -> None:
    first, key = await explain(b"abcd", lie)
    assert "stamp(key='a')" in first
    assert BLAMES in first
    assert key.startswith("the key 'stamps/a' differs: ")


@pytest.mark.parametrize("lie", LIES)
async def test_a_liar_cannot_frame_the_service_or_inject_terminal_output(explain: Explain, lie: Lie) -> None:
    told = "".join(await explain(b"aaaa", lie))
    assert BLAMES not in told
    assert told.isprintable()


async def test_a_differing_event_is_shown_as_just_its_topic_and_data(explain: Explain) -> None:
    _, event = await explain(b"XXYY")
    assert event == "an event differs: 'stamped X' at 0, 1; 'stamped YY' at 2, 3"


@pytest.mark.parametrize(
    ("stamps", "after", "differing"), [(b"aaab", 2, [3]), (b"aabb", 2, [2, 3]), (b"abaa", 2, None), (b"aaab", 3, None)]
)
async def test_divergence_since_the_last_checkpoint_is_detected_in_a_restarted_replica(
    explain: Explain, stamps: bytes, after: int, differing: list[int] | None
) -> None:
    found = await explain(stamps, by=divergence.find_dissent, suspects=[2, 3], after=after)
    assert (found and found[0]) == differing


@pytest.mark.parametrize("lie", LIES)
async def test_a_liar_cannot_make_a_restarted_replica_look_wrong(explain: Explain, lie: Lie) -> None:
    assert await explain(b"baaa", lie, by=divergence.find_dissent, suspects=[1, 2, 3], after=0) is None


async def test_a_restarted_replica_that_reports_no_results_has_not_passed(explain: Explain) -> None:
    with pytest.raises(NoQuorum, match="replica 0 did not report"):
        await explain(b"baaa", silence, by=divergence.find_dissent, suspects=[0], after=0)
