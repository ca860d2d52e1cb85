"""The node waits for the disk wherever the core says so, and notes an orderly stop."""

import pytest

import bft
from bft.node.outgoing import Outgoing, Round
from bft.storage.records import RecordType
from tests.integration.harness import make_cluster, running_cluster


async def test_a_round_with_a_commit_waits_for_the_disk_and_a_round_with_a_late_vote_does_not(tmp_path, monkeypatch):
    rounds: list[Round] = []
    submit = Outgoing.submit

    def note(outgoing, round_, **options):
        rounds.append(round_)
        submit(outgoing, round_, **options)

    monkeypatch.setattr(Outgoing, "submit", note)
    make_cluster(tmp_path, durability="memory")
    async with running_cluster(tmp_path), bft.connect(tmp_path, identity="test", timeout=60) as client:
        await client.put(b"key", b"value")
    kinds = [({entry.type for entry in round_.entries}, round_.is_urgent) for round_ in rounds]
    assert {is_urgent for types, is_urgent in kinds if RecordType.PREPARED in types} == {True}
    assert False in {is_urgent for types, is_urgent in kinds if RecordType.ACCEPTED in types}


@pytest.mark.parametrize(("is_orderly", "view"), [(True, 0), (False, 1)])
async def test_a_primary_keeps_its_view_only_over_an_orderly_stop(tmp_path, is_orderly, view):
    make_cluster(tmp_path, n=1, durability="os")
    views = []
    for _ in range(2):
        async with running_cluster(tmp_path, 1) as (node,), bft.connect(tmp_path, identity="test") as client:
            await client.put(b"key", b"value")
            views.append(node.core.view)
            if not is_orderly:
                node._outgoing.submit = lambda *_, **__: None  # type: ignore[method-assign]
    assert views == [0, view]
