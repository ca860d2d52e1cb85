"""A NEW-VIEW is sent without the VIEW-CHANGEs that its receiver has acknowledged."""

from typing import Any

from bft.consensus.effects import Broadcast, Send
from bft.consensus.events import Connected
from bft.protocol.messages import NULL_DIGEST, Authenticated, NewView, Status, ViewChange, ViewChangeAck
from bft.protocol.parameters import MS, SECOND, Thresholds
from tests.helpers.consensus.stage import Stage, sent

Vote = Authenticated[ViewChange]
ALL_ARE_LARGE = Thresholds(large_batch_bytes=0)


class ViewChangeScene:
    """Replica `me` of seven has joined the change to view 1, and holds the VIEW-CHANGEs of replicas 1 to 5."""

    def __init__(self, me: int, *, absent: tuple[int, ...] = (), slots: int = 0, **settings: Any) -> None:
        self.stage = stage = Stage(n=7, me=me, checkpoint_interval=128, **settings)
        for peer in set(range(7)) - {me, *absent}:
            stage.step(Connected(peer))
        for seq in range(1, slots + 1):
            stage.commit_batch(seq)
        prepared = stage.replica._ordering.prepared_certificates()
        self.votes: dict[int, Vote] = {peer: stage.view_change(peer, view=1, prepared=prepared) for peer in range(7)}
        for peer in set(range(1, 6)) - {me}:
            stage.receive(peer, self.votes[peer])

    def digests(self, *of: int) -> frozenset[bytes]:
        return frozenset(self.votes[replica].digest for replica in of)

    def ack(self, sender: int, *of: int, view: int = 1) -> list[Any]:
        return self.stage.receive(sender, ViewChangeAck(view, tuple(sorted(self.digests(*of)))))

    def ack_all(self, *senders: int) -> list[Any]:
        return [effect for sender in senders for effect in self.ack(sender, 1, 2, 3, 4, 5)]

    def status(self, sender: int, *, view: int = 1, active: bool = False) -> list[Any]:
        return self.stage.receive(sender, Status(view, active, 0, 0, 1))


def new_views(happened: list[Any]) -> dict[int, frozenset[bytes]]:
    """Return the digests of the omitted VIEW-CHANGEs for each receiver of a NEW-VIEW."""
    assert not any(isinstance(effect, Broadcast) and sent([effect], NewView) for effect in happened)
    return {effect.to: effect.omitted for effect in happened if isinstance(effect, Send) and sent([effect], NewView)}


# --- acknowledging


def test_a_replica_acknowledges_the_view_changes_for_its_view() -> None:
    scene = ViewChangeScene(me=2)
    scene.stage.receive(6, scene.stage.view_change(6, view=2))
    latest = sent(scene.stage.effects, ViewChangeAck)[-1]
    assert (latest.view, frozenset(latest.digests)) == (1, scene.digests(1, 2, 3, 4, 5))


def test_an_acknowledgement_is_repeated_until_the_view_begins() -> None:
    scene = ViewChangeScene(me=2)
    stage = scene.stage
    assert sent(stage.wait(300 * MS), ViewChangeAck)
    stage.receive(1, stage.new_view(1, [scene.votes[peer] for peer in range(1, 6)]))
    assert not sent(stage.wait(2 * SECOND), ViewChangeAck)
    assert not stage.replica.acknowledged_view_changes


def test_a_later_view_change_does_not_displace_an_acknowledged_one() -> None:
    scene = ViewChangeScene(me=2)
    scene.stage.receive(5, scene.stage.view_change(5, view=9))
    assert scene.votes[5].digest in scene.stage.replica.acknowledged_view_changes


def test_no_acknowledgement_is_sent_to_a_peer_that_has_never_connected() -> None:
    effects = ViewChangeScene(me=2, absent=(3,)).stage.effects
    assert {effect.to for effect in effects if sent([effect], ViewChangeAck)} == {0, 1, 4, 5, 6}


def test_a_view_change_is_repeated_only_to_peers_that_have_not_acknowledged_it() -> None:
    scene = ViewChangeScene(me=2)
    scene.ack(3, 2, 3)
    scene.ack(4, 4)
    assert {effect.to for effect in scene.stage.wait(SECOND) if sent([effect], ViewChange)} == {0, 1, 4, 5, 6}


def test_a_large_view_change_is_not_repeated_while_it_may_be_in_transit() -> None:
    stage = ViewChangeScene(me=2, slots=120, view_change_timeout_ns=10 * SECOND).stage
    assert not sent(stage.wait(4 * SECOND), ViewChange)
    assert sent(stage.wait(2 * SECOND), ViewChange)


def test_a_large_view_change_is_resent_immediately_to_a_reconnected_peer() -> None:
    scene = ViewChangeScene(me=2, slots=120)
    scene.stage.wait(MS)
    scene.stage.step(Connected(1))
    assert sent(scene.status(1), ViewChange)


# --- the primary's choice


def test_the_primary_begins_the_view_once_a_quorum_holds_the_view_changes() -> None:
    scene = ViewChangeScene(me=1)
    scene.ack_all(2, 3, 4)
    assert not scene.stage.replica.active
    scene.ack_all(5)
    assert scene.stage.replica.active


def test_the_primary_omits_a_view_change_that_other_replicas_have_not_seen() -> None:
    scene = ViewChangeScene(me=1)
    scene.stage.receive(0, scene.votes[0])
    scene.ack(0, 0, 1, 2, 3, 4, 5)
    new_view = sent(scene.ack_all(2, 3, 4, 5), NewView)[0]
    assert [vote.message.replica for vote in new_view.view_changes] == [1, 2, 3, 4, 5]


def with_padded_vote() -> ViewChangeScene:
    """Return a scene in which a quorum holds five VIEW-CHANGEs: four empty ones, and one with 200 certificates."""
    scene = ViewChangeScene(me=1)
    stage = scene.stage
    padding = tuple(stage.prepared(view=0, seq=seq, digest=NULL_DIGEST) for seq in range(1, 201))
    scene.votes[0] = stage.view_change(0, view=1, prepared=padding)
    stage.receive(0, scene.votes[0])
    for sender in (0, 2, 3, 4):
        scene.ack(sender, 0, 1, 2, 3, 4)
    return scene


def test_the_primary_waits_briefly_for_an_alternative_to_an_oversized_view_change() -> None:
    scene = with_padded_vote()
    new_view = sent(scene.ack_all(2, 3, 4, 5), NewView)[0]
    assert [vote.message.replica for vote in new_view.view_changes] == [1, 2, 3, 4, 5]


def test_the_primary_uses_an_oversized_view_change_if_no_alternative_arrives_in_time() -> None:
    stage = with_padded_vote().stage
    assert not sent(stage.wait(249 * MS), NewView)
    assert sent(stage.wait(MS), NewView)


def test_an_acknowledgement_for_another_view_does_not_count() -> None:
    scene = ViewChangeScene(me=1)
    scene.ack_all(2, 3, 4)
    scene.ack(5, 1, 2, 3, 4, 5, view=8)
    assert not scene.stage.replica.active


def test_the_primary_does_not_wait_for_peers_that_have_never_connected() -> None:
    scene = ViewChangeScene(me=1, absent=(4, 5), slots=3, thresholds=ALL_ARE_LARGE)
    omitted = scene.digests(1, 2, 3, 4, 5)
    assert new_views(scene.ack_all(2, 3)) == {2: omitted, 3: omitted, 4: frozenset(), 5: frozenset()}


# --- sending the NEW-VIEW


def begun(**settings: Any) -> ViewChangeScene:
    """Return a scene in which view 1 has started, but replica 6 has acknowledged only two of the five VIEW-CHANGEs."""
    scene = ViewChangeScene(me=1, **settings)
    scene.ack(6, 1, 2)
    scene.ack_all(2, 3, 4, 5)
    return scene


def test_small_unacknowledged_view_changes_are_sent_along_with_the_new_view() -> None:
    scene = begun()
    assert new_views(scene.stage.effects)[6] == scene.digests(1, 2)


def test_the_primary_delays_a_new_view_until_large_view_changes_are_acknowledged() -> None:
    scene = begun(slots=120)
    assert set(new_views(scene.stage.effects)) == {2, 3, 4, 5}
    assert new_views(scene.ack_all(6)) == {6: scene.digests(1, 2, 3, 4, 5)}


def test_the_primary_forwards_missing_view_changes_after_a_short_wait() -> None:
    scene = begun(slots=120)
    assert not new_views(scene.stage.wait(200 * MS) + scene.status(6))
    assert new_views(scene.stage.wait(50 * MS)) == {6: scene.digests(1, 2)}


def test_a_peer_back_in_an_earlier_view_receives_the_full_new_view() -> None:
    """The peer has lost its disk, and with it the VIEW-CHANGEs that it acknowledged."""
    assert new_views(begun().status(2, view=0, active=True)) == {2: frozenset()}


def test_a_reconnected_peer_receives_the_full_new_view_message() -> None:
    scene = begun()
    scene.stage.step(Connected(2))
    assert new_views(scene.status(2)) == {2: frozenset()}


def test_a_flood_of_statuses_and_acknowledgements_triggers_only_one_new_view_message() -> None:
    scene = begun(slots=120)
    scene.status(6)
    happened = [effect for view in range(50) for effect in scene.status(6, view=view % 2) + scene.ack_all(6)]
    assert len(sent(happened, NewView)) == 1


def test_a_large_new_view_is_not_resent_while_still_in_transit() -> None:
    scene = begun(slots=120, absent=(0,))
    for view in range(3):
        scene.stage.wait(100 * MS)
        assert 0 not in new_views(scene.status(0, view=view % 2))


def test_an_undelivered_new_view_is_sent_once_the_peer_connects() -> None:
    scene = begun(slots=120, absent=(0,))
    scene.stage.step(Connected(0))
    scene.stage.wait(scene.stage.replica._view_changes.acks.wait_max_ns)
    assert 0 in new_views(scene.status(0))


def test_short_new_view_messages_are_sent_before_full_ones() -> None:
    scene = ViewChangeScene(me=1, absent=(0,), slots=120)
    assert list(new_views(scene.ack_all(2, 3, 4))) == [2, 3, 4, 0]


def test_backups_take_turns_to_send_a_large_new_view_to_a_lagging_peer() -> None:
    def first_copy_ms(me: int) -> int:
        scene = ViewChangeScene(me=me, slots=120)
        scene.stage.receive(1, scene.stage.new_view(1, [scene.votes[peer] for peer in range(1, 6)]))
        waited_ms = 0
        while not new_views(scene.status(6, view=0, active=True)):
            scene.stage.wait(200 * MS)
            waited_ms += 200
        return waited_ms

    assert 0 < first_copy_ms(2) < first_copy_ms(3) < first_copy_ms(4)
