"""A receipt from the journal reveals only the client's own request, or an event that the client may see."""

from hashlib import sha256
from typing import Any

import pytest

from bft.common.codec import (
    AskEventReceipt,
    AskReceipt,
    AskUserReceipt,
    JournalSignature,
    ReceiptAnswer,
    Unproven,
    encode_payload,
)
from bft.common.proofs.event_receipt import EventReceipt
from bft.common.proofs.receipt import Receipt
from bft.journal.entries import JournalEntry
from bft.journal.notes import JournalCheckpoint
from bft.journal.records import JournalEvent, decode_record
from bft.protocol.messages import Authenticated, Checkpoint, Request
from bft.service import ReadContext
from bft.sim.machine.journal import MemoryJournal, journal_ports
from bft.sim.signatures.symbolic import symbolic_certificate
from tests.helpers.services.emitter import Emitter
from tests.unit.replica.rounds.machine import Machine

INTERVAL = 4


class Private(Emitter):
    """Lets a client subscribe only to `NAME/`, until it is banned. The check raises for the client `broken`."""

    def may_subscribe(self, ctx: ReadContext, topic_prefix: bytes) -> bool:
        if ctx.client_name == "broken":
            raise KeyError(topic_prefix)
        return topic_prefix == f"{ctx.client_name}/".encode() and ctx.store.get(b"timer") is None


class Scene:
    """A replica on which ada and bob have opened sessions in batches 1 and 2."""

    def __init__(self, *, first_number: int = 1) -> None:
        service: Any = Private()
        self.machine = machine = Machine(service=service, checkpoint_interval=INTERVAL, window=16)
        self._pipes = {name: machine.client(name) for name in ("ada", "bob")}
        self._sessions = {}
        for name, pipe in self._pipes.items():
            key, kind = pipe.remote.key, machine.request(pipe).message.kind
            number = first_number if name == "bob" else 1
            machine.order(machine.registry.mint(Request(key, 0, number, 0, kind, (symbolic_certificate(key),))))
            self._sessions[name] = int.from_bytes(pipe.sent[-1].replies[0].outcome.results[0])

    def request(self, name: str, *operations: bytes) -> Authenticated[Request]:
        return self.machine.request(self._pipes[name], *operations, session=self._sessions[name])

    def sign(self) -> None:
        """Advance to the next checkpoint, which the peers certify and sign."""
        machine = self.machine
        while machine.core.last_executed % INTERVAL:
            machine.order(self.request("bob", b"emit"))
        seq, root = machine.core.last_executed, machine.executor.journal.edge.root
        for peer, pipe in machine.inbound.items():
            ports = journal_ports(MemoryJournal(), peer, 4)
            pipe.say(machine.registry.mint(Checkpoint(seq, machine.core.state_root, peer)))
            pipe.say(JournalSignature(seq, root, ports.sign(JournalCheckpoint(ports.origin, seq, root).text)))
        machine.run()
        machine.rounds.saves.on_committed()

    def ask(self, name: str, question: AskReceipt | AskEventReceipt, *, key: str = "") -> bytes | Unproven:
        (pipe := self.machine.client(name, key=key)).say(question)
        self.machine.run()
        [answer] = pipe.heard(ReceiptAnswer)
        assert bool(answer.refusal) != bool(answer.receipt)
        return bytes(answer.receipt) or Unproven(answer.refusal)

    def call(self, name: str, seq: int, *known: Authenticated[Request], key: str = "") -> Any:
        return self.ask(name, AskReceipt(1, seq, b"".join([each.digest for each in known])), key=key)

    def event(self, name: str, offset: int, prefix: bytes = b"") -> Any:
        return self.ask(name, AskEventReceipt(1, offset, prefix))


@pytest.fixture(autouse=True)
def _lifelike(monkeypatch) -> None:
    """Name each session after its connection, and encode requests as the journal's reader expects."""
    monkeypatch.setattr("bft.sim.signatures.symbolic._request_payload", encode_payload)
    monkeypatch.setattr("bft.common.proofs.journal.SIGNATURE_BYTES", 8)
    monkeypatch.setattr("bft.common.proofs.receipt.SIGNATURE_BYTES", 8)
    names = {sha256(name.encode()).digest(): name for name in ("ada", "bob")}
    monkeypatch.setattr("bft.sim.signatures.symbolic.symbolic_name", lambda key, _member: names[key])


@pytest.fixture
def scene() -> Scene:
    return Scene()


@pytest.fixture
def paid(scene: Scene) -> Scene:
    """A scene in which batch 3 contains ada's event at offset 1 and bob's at offset 2."""
    scene.machine.order(
        scene.request("ada", b"emit ada/=minus-30 bob/=plus-30"), scene.request("bob", b"emit x=secret")
    )
    scene.sign()
    return scene


# --- calls


def test_a_call_receipt_reveals_nothing_about_requests_from_other_clients(paid):
    file = paid.call("ada", 3)
    assert b"minus-30" in Receipt.decode(file).request
    assert [part for part in (b"secret", paid.machine.client("bob").remote.key) if part in file] == []


def test_access_to_a_receipt_depends_on_the_client_name_not_the_key(paid):
    assert paid.call("ada", 3, key="a new key") == paid.call("ada", 3)
    assert paid.call("eve", 3, key="ada") is Unproven.DENIED


def test_a_registration_has_no_receipt(paid):
    assert paid.call("ada", 1) is Unproven.DENIED


def test_a_receipt_query_skips_requests_that_the_client_already_has_receipts_for(scene):
    scene.machine.order(first := scene.request("ada", b"emit"), second := scene.request("ada", b"emit"))
    scene.sign()
    assert Receipt.decode(scene.call("ada", 3, first)).request == second.payload
    assert scene.call("ada", 3, second, first) is Unproven.DENIED


def test_a_request_ordered_twice_has_a_receipt_only_where_it_was_executed(scene):
    request = scene.request("ada", b"emit")
    scene.machine.order(request)
    scene.machine.order(request)
    scene.sign()
    assert (Receipt.decode(scene.call("ada", 3)).seq, scene.call("ada", 4)) == (3, Unproven.DENIED)


# --- events


def test_an_event_receipt_reveals_nothing_about_other_events_or_requests(paid):
    file = paid.event("bob", 2)
    assert JournalEvent.of_leaf(EventReceipt.decode(file).leaf)[-2:] == (b"bob/", b"plus-30")
    events = decode_record(paid.machine.rounds.journal.kept.segments.record(3)[1]).events
    others = (b"ada", b"minus", b"secret", b"emit", events[0].salt, events[2].salt)
    assert [part for part in others if part in file] == []


def test_forbidden_and_nonexistent_events_are_denied_in_the_same_way(paid):
    assert [paid.event("bob", offset) for offset in (1, 3, 4)] == [Unproven.DENIED] * 3


def test_a_prefix_grants_access_only_to_topics_that_start_with_it(paid):
    assert paid.event("bob", 1, b"bob/") is Unproven.DENIED


def test_the_access_check_receives_the_prefix_that_the_client_supplied(scene):
    scene.machine.order(scene.request("ada", b"emit bob/orders/7=paid"))
    scene.sign()
    assert scene.event("bob", 1) is Unproven.DENIED
    assert b"paid" in scene.event("bob", 1, b"bob/")


def test_access_to_an_event_receipt_depends_on_current_permissions(paid):
    paid.machine.order(paid.request("ada", b"remind 1000"))
    assert paid.event("bob", 2) is Unproven.DENIED


def test_an_exception_in_the_access_check_denies_the_receipt(paid):
    assert paid.event("broken", 2) is Unproven.DENIED


def test_every_event_is_found_by_its_offset_across_segments(scene):
    for number in range(10):
        scene.machine.order(scene.request("ada", b"emit" + b" ada/=x" * (number % 3 + 1)))
        if not scene.machine.core.last_executed % INTERVAL:
            scene.sign()
    offsets = range(1, scene.machine.state.position.next_offset)
    assert [JournalEvent.of_leaf(EventReceipt.decode(scene.event("ada", at)).leaf).offset for at in offsets] == [
        *offsets
    ]


# --- the salt


def confirms(receipt: EventReceipt, salt: bytes) -> bool:
    """Return whether a correct guess of ada's event, hashed with this salt, matches the sibling in bob's receipt."""
    return sha256(b"\0" + JournalEvent(salt, 1, 0, 0, b"ada/", b"minus-30").leaf).digest() == receipt.journal.path[:32]


def test_a_receipt_does_not_leak_the_salt_of_a_sibling_event(paid):
    receipt = EventReceipt.decode(file := paid.event("bob", 2))
    assert confirms(receipt, JournalEvent.of_leaf(EventReceipt.decode(paid.event("ada", 1)).leaf).salt)
    pieces = [bytes(32), *[file[at : at + size] for at in range(len(file)) for size in (16, 32)]]
    derived = [sha256(b"bft-salt-v1\0" + piece + (1).to_bytes(8)).digest() for piece in pieces]
    assert not any(confirms(receipt, salt[:16]) for salt in (*pieces, *derived))


def test_the_salt_depends_on_an_earlier_request_of_another_client():
    """Even a client that caused both events and knows the whole batch therefore cannot compute the salt."""
    receipts = []
    for scene in (Scene(first_number=7), Scene(first_number=8)):
        scene.machine.order(scene.request("ada", b"emit ada/=minus-30 bob/=plus-30"))
        scene.sign()
        receipts.append(EventReceipt.decode(scene.event("ada", 1)))
    assert len({JournalEntry.decode(each.journal.entry).batch for each in receipts}) == 1
    assert len({each.journal.path for each in receipts}) == 2


# --- when there is no receipt


def test_a_batch_beyond_the_last_checkpoint_is_reported_as_not_yet_signed(paid):
    paid.machine.order(paid.request("ada", b"emit ada/=new"))
    answers = [(paid.call(name, 5), paid.event(name, 5)) for name in ("ada", "eve")]
    assert answers == [(Unproven.NOT_SIGNED, Unproven.NOT_SIGNED)] * 2


def test_a_future_batch_is_reported_as_not_happened_until_it_is_prepared(paid):
    assert (paid.call("ada", 5), paid.event("ada", 5)) == (Unproven.NOT_HAPPENED, Unproven.NOT_HAPPENED)
    paid.machine.prepare(paid.machine.propose(paid.request("ada", b"emit ada/=new")))
    paid.machine.run()
    assert (paid.call("ada", 5), paid.event("ada", 5)) == (Unproven.NOT_SIGNED, Unproven.NOT_SIGNED)


def test_removing_a_segment_makes_only_its_own_receipts_unavailable(paid):
    paid.machine.order(paid.request("ada", b"emit ada/=new"))
    paid.sign()
    paid.machine.journal.remove(1)
    assert (paid.call("ada", 3), paid.event("ada", 1)) == (Unproven.NOT_KEPT, Unproven.NOT_KEPT)
    assert b"new" in paid.event("ada", 5)
    assert paid.event("bob", 5) is Unproven.NOT_KEPT  # a denial would reveal that the event exists


def test_a_replica_without_a_journal_distinguishes_discarded_events_from_unsigned_ones(paid):
    paid.machine.order(paid.request("ada", b"emit ada/=new"))
    paid.machine.journal.remove(1)
    assert (paid.event("ada", 1), paid.event("ada", 5)) == (Unproven.NOT_KEPT, Unproven.NOT_SIGNED)


def test_a_record_that_cannot_be_read_does_not_stop_the_replica(paid, monkeypatch):
    monkeypatch.setattr("bft.common.proofs.journal.SIGNATURE_BYTES", 9)
    assert paid.call("ada", 3) is Unproven.NOT_KEPT


def test_an_offset_lost_in_a_restore_is_reported_as_not_kept(paid, monkeypatch):
    monkeypatch.setattr(paid.machine.state.position, "lost_offsets", range(1, 2))
    assert paid.event("ada", 1) is Unproven.NOT_KEPT
    assert b"plus-30" in paid.event("bob", 2)


def test_a_recovering_replica_issues_no_event_receipts(paid, monkeypatch):
    monkeypatch.setattr(type(paid.machine.core), "readable", False)
    assert paid.event("bob", 2) is Unproven.RECOVERING


@pytest.mark.parametrize("user", [b'"alice"', b"", b"\xff"])
def test_a_user_who_is_malformed_or_named_without_the_right_does_not_get_the_clients_receipt(paid, user):
    assert isinstance(paid.event("ada", 1), bytes)
    assert paid.ask("ada", AskUserReceipt(1, 1, b"", user)) is Unproven.DENIED
