"""How connections are greeted, admitted and replaced, and which one receives a reply."""

from unittest.mock import Mock

import pytest

from bft.common.codec import EpochProofs, Hello, Query, Replies, Watch
from bft.common.net.greeting import ConnectionRefused, Greeting, Stage, client_refusal, peer_refusal
from bft.consensus.events import ClientGone, ClientRequest, Connected, Unreachable
from bft.kv import encode_events, encode_get, encode_put
from bft.protocol.messages import Batches, FetchBatches, Refusal, RequestKind
from bft.protocol.rejections import Rejection
from bft.replica.rounds import accounts
from bft.replica.rounds.accounts import CONNECTIONS, TENANTS_MAX
from bft.replica.rounds.connections import CONNECTIONS_PER_CLIENT_MAX, EVICTED, REPLACED
from bft.sim.signatures.symbolic import symbolic_client, symbolic_replica, symbolic_revocations
from bft_crypto.certificates import Role
from tests.helpers.consensus.requests import operation
from tests.unit.replica.rounds.machine import Machine, Pipe

QUERY = Query(1, (encode_get(b"key"),))


def hello(replica: int, epoch: int = 1, cluster: str = "c") -> Hello:
    return Hello(cluster, epoch, Role.REPLICA, str(replica))


# --- the greeting


def test_a_dialler_sends_its_hello_as_soon_as_the_certificate_matches():
    greeting = Greeting(hello(0), 3, lambda _: b"")
    assert greeting.on_certificate(symbolic_replica(3), "") == [hello(0)]
    assert (greeting.on_hello(hello(3)), greeting.stage) == ([], Stage.OPEN)


@pytest.mark.parametrize(("remote", "refusal"), [(symbolic_replica(2), ""), (None, "no member's CA")])
@pytest.mark.parametrize("epoch", [0, 1])
def test_a_dialler_sends_no_hello_to_a_listener_with_the_wrong_certificate(remote, refusal, epoch):
    greeting = Greeting(hello(0), 3, lambda _: b"proofs")
    assert greeting.on_certificate(remote, refusal) == []
    with pytest.raises(ConnectionRefused, match=refusal or "not the one pinned for replica 3"):
        greeting.on_hello(hello(2, epoch))


def test_an_unknown_listener_in_a_later_epoch_is_asked_for_epoch_proofs():
    dialler, listener = Greeting(hello(0), 3, lambda _: b""), Greeting(hello(2, 2), None, lambda _: b"proofs")
    dialler.on_certificate(None, "no member's CA")
    assert listener.on_certificate(None, "no member's CA") == [hello(2, 2)]
    assert dialler.on_hello(hello(2, 2)) == [hello(0)]
    assert listener.on_hello(hello(0)) == [EpochProofs(b"proofs")]
    assert (dialler.stage, listener.stage) == (Stage.BEHIND, Stage.AHEAD)


@pytest.mark.parametrize("said", [hello(0, 2), hello(0, cluster="other"), hello(3), Hello("c", 1, Role.ADMIN, "0")])
def test_a_hello_must_match_the_cluster_the_epoch_and_the_certificate(said):
    greeting = Greeting(hello(1), None, lambda _: b"proofs")
    greeting.on_certificate(symbolic_replica(0), "")
    with pytest.raises(ConnectionRefused):
        greeting.on_hello(said)


def test_a_valid_hello_does_not_override_a_rejected_certificate():
    greeting = Greeting(hello(1), None, lambda _: b"proofs")
    greeting.on_certificate(symbolic_replica(0), "the wrong port")
    with pytest.raises(ConnectionRefused, match="the wrong port"):
        greeting.on_hello(hello(0))


def test_the_peer_port_accepts_only_peers_and_the_client_port_only_clients():
    remotes = symbolic_client(bytes(32)), symbolic_replica(0), symbolic_replica(1)
    assert [not peer_refusal(1, remote) for remote in remotes] == [False, True, False]
    assert [not client_refusal(remote) for remote in remotes] == [True, False, False]


# --- peers


def test_a_new_outbound_connection_replaces_the_old_one():
    machine = Machine()
    machine.connect(symbolic_replica(2), 2)
    assert machine.outbound[2].reason == REPLACED
    assert machine.rounds.connections.is_connected(2)


def test_the_core_is_notified_once_a_peer_is_connected_in_both_directions():
    assert [event for event in Machine().events if isinstance(event, Connected)] == [Connected(p) for p in (0, 2, 3)]


def test_receiving_a_frame_on_a_send_only_connection_closes_it():
    machine = Machine()
    machine.outbound[2].say(FetchBatches(0))
    machine.run()
    assert "send-only" in str(machine.outbound[2].reason)


def test_an_unsolicited_answer_is_dropped_without_decoding(monkeypatch):
    machine = Machine()
    monkeypatch.setattr(machine.registry, "open_peer", Mock(side_effect=KeyError))
    machine.inbound[2].say(Batches(()))
    machine.run()
    assert (machine.rounds.gate.redundant, machine.inbound[2].reason) == (1, None)


# --- clients


def test_a_forged_frame_is_counted_and_closes_its_connection_immediately():
    machine = Machine()
    (mallory := machine.client("mallory")).say(machine.registry.forge(operation(1).message), QUERY)
    machine.run()
    assert (mallory.reason, mallory.sent) == ("REQUEST: not authentic", [])
    assert machine.rounds.gate.invalid == {"REQUEST": 1}


def test_an_unexpected_exception_while_decoding_a_frame_closes_only_the_connection(monkeypatch):
    machine = Machine()
    monkeypatch.setattr(machine.registry, "open_question", Mock(side_effect=KeyError(1)))
    (ada := machine.client()).say(QUERY)
    machine.run()
    assert ada.reason == "QUERY: unexpected KeyError(1)"


def test_a_retransmitted_large_request_is_not_decoded_again_while_pending(monkeypatch):
    machine = Machine()
    ada = machine.client()
    request = machine.request(ada, bytes(20_000), session=machine.session(ada))
    monkeypatch.setattr(machine.registry, "open_request", opened := Mock(return_value=request))
    ada.say(request, request)
    machine.run()
    assert (opened.call_count, sum(isinstance(event, ClientRequest) for event in machine.events)) == (1, 2)


def test_the_number_of_connections_per_client_key_is_limited():
    machine = Machine()
    *kept, last = [machine.client() for _ in range(CONNECTIONS_PER_CLIENT_MAX + 1)]
    assert {pipe.reason for pipe in kept} == {None}
    assert last.sent == [Refusal(0, 0, Rejection.CLIENT_CONNECTIONS)]


def test_a_full_port_evicts_the_oldest_connection_of_the_greediest_client():
    machine = Machine()
    modest = machine.client("north/modest")
    greedy = [machine.client("north/greedy", key=str(key)) for key in range(TENANTS_MAX[CONNECTIONS])]
    assert greedy[-1].sent == [Refusal(0, 0, Rejection.ALL_CONNECTIONS)]
    south = machine.client("south/one")
    assert [pipe.reason for pipe in (modest, *greedy[:2], south)] == [None, EVICTED, None, None]


def fill(machine: Machine, name: str, count: int, role: Role = Role.CLIENT) -> list[Pipe]:
    return [machine.client(name.format(key), key=f"{name} {key}", role=role) for key in range(count)]


@pytest.fixture
def four_connections(monkeypatch):
    monkeypatch.setattr(accounts, "TENANTS_MAX", TENANTS_MAX._replace(connections=4))


@pytest.mark.usefixtures("four_connections")
def test_an_administrator_of_a_full_replica_displaces_the_newest_client_of_its_own_tenant():
    machine = Machine()
    pipes = [*fill(machine, "north/worker", 2), *fill(machine, "south/worker", 2)]
    admin = machine.client("north/admin", role=Role.ADMIN)
    assert [pipe.reason for pipe in (*pipes, admin)] == [None, EVICTED, None, None, None]


@pytest.mark.usefixtures("four_connections")
def test_an_administrator_gets_in_when_every_connection_belongs_to_another_tenant():
    machine = Machine()
    fill(machine, "worker{}", 4)
    assert machine.client("admin", role=Role.ADMIN).reason is None
    assert machine.rounds.accounts.total[CONNECTIONS] == 4


@pytest.mark.usefixtures("four_connections")
def test_a_members_administrators_cannot_take_more_than_its_share_of_the_connections():
    machine = Machine()
    north = fill(machine, "north/worker", 2)
    south = fill(machine, "south/admin{}", 3, Role.ADMIN)
    assert [pipe.reason for pipe in (*north, *south)] == [None, None, None, None, Rejection.ALL_CONNECTIONS]


def test_an_identity_is_reported_as_crowded_above_nine_tenths_of_its_connections():
    machine = Machine()
    for name in ["ada"] * 57 + ["bob"] * 58:
        machine.client(name)
    assert machine.rounds.connections.crowded_identities() == {"bob": 58}


def test_the_core_is_notified_when_a_client_closes_its_last_connection():
    machine = Machine()
    gone = []
    for pipe in (machine.client(), machine.client()):
        machine.rounds.connections.on_closed(pipe)
        machine.run()
        gone.append(ClientGone(pipe.remote.key, "ada") in machine.events)
    assert gone == [False, True]


def test_replies_go_to_the_connection_that_the_client_used_last():
    machine = Machine()
    first, second = machine.client(), machine.client()
    first.say(registration := machine.request(first))
    machine.run()
    machine.order(registration)
    machine.order(machine.request(first, b"", session=1 << 16))
    second.say(request := machine.request(first, b"", session=1 << 16))
    machine.run()
    machine.order(request)
    assert [len(pipe.heard(Replies)) for pipe in (first, second)] == [2, 1]


@pytest.mark.parametrize("waits", [False, True], ids=["a new question", "a question that waited"])
def test_a_revoked_client_cannot_read_writes_executed_in_the_same_round(waits):
    machine = Machine()
    admin, ada = machine.client("admin"), machine.client()
    session = machine.session(admin)
    revocations = symbolic_revocations(1, [ada.remote.key])
    revoke = operation(50, revocations, kind=RequestKind.REVOKE, client=admin.remote.key, session=session)
    if waits:
        ada.say(Watch(1, 1, encode_events(1)))
        machine.run()
    secret = machine.request(admin, encode_put(b"key", b"secret"), session=session)
    machine.prepare(proposal := machine.propose(machine.registry.mint(revoke.message), secret))
    machine.finish(proposal)
    ada.say() if waits else ada.say(QUERY)
    machine.run()
    assert ada.sent == machine.client().sent == [Refusal(0, 0, Rejection.REVOKED)]


# --- a dead peer


@pytest.mark.parametrize(("closed", "reports"), [("outbound", 1), ("inbound", 0)])
def test_a_refused_dial_is_reported_once_and_only_after_a_dialled_connection_was_lost(closed, reports):
    machine = Machine()
    connections = machine.rounds.connections
    connections.close(getattr(connections, closed)[0])
    connections.on_dial_refused(0)
    connections.on_dial_refused(0)
    machine.run()
    assert machine.events.count(Unreachable(0)) == reports
