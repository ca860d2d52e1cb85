"""Commands that query all replicas still work when one replica reports an arbitrary status."""

import json
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Thread
from typing import Any

import pytest

from bft.common.config import Address, load_cluster
from bft.errors import ExitCode
from bft.ops.status import observation
from bft.ops.status.observation import fetch_json
from bft.ops.status.replica_status import read_status
from tests.unit.ops.journal.test_reach import WHOLE

STEERS = "\x1b]0;owned\x07[/red]\ud800"
PEERS = [{"id": peer, "connected": True, "error": ""} for peer in range(3)]
LIES: dict[str, Any] = {
    "pid": STEERS,
    "time": 1e300,
    "view": [1],
    "primary": STEERS,
    "active": "yes",
    "last_executed": None,
    "stable_checkpoint": {"seq": "x"},
    "state_root": {},
    "store": {"bytes": 1},
    "transfer": {},
    "recovery_state": STEERS,
    "rejections": {STEERS: 1e300},
    "refused_connections": 5,
    "evidence": [{}],
    "convictions": {"x": 1},
    "queues": [1],
    "waits_ms": {STEERS: 1 << 63},
    "peers": PEERS * 50_000,
}


def status(replica: int, cluster: str) -> dict[str, Any]:
    return {
        "id": replica, "cluster": cluster, "epoch": 0, "pid": 1, "view": 0, "primary": 0, "active": True,
        "last_executed": 8, "obstacle": None, "settings": {},
        "stable_checkpoint": {"seq": 0, "root": ""}, "state_root": "aa", "peers": PEERS,
    }  # fmt: skip


@pytest.mark.parametrize("command", [("cluster", "status"), ("doctor",), ("evidence", "list")], ids=" ".join)
@pytest.mark.parametrize("lie", LIES)
def test_a_malformed_status_cannot_break_commands_or_inject_terminal_codes(bft, cluster, monkeypatch, command, lie):
    config = load_cluster(cluster)
    admins = {entry.admin: entry.id for entry in config.replicas}

    def answer(address: Address, _: str) -> dict[str, Any]:
        replica = admins[address]
        return status(replica, config.cluster) | ({lie: LIES[lie]} if replica == 3 else {})

    monkeypatch.setattr(observation, "fetch_json", answer)
    monkeypatch.setattr("time.sleep", lambda _: None)
    result = bft(*command, cluster)
    assert result.code == 0
    assert (result.out + result.err).replace("\n", "").isprintable()
    assert len(result.out) < 10_000


def test_one_replica_cannot_vouch_that_there_is_no_evidence(bft, cluster, monkeypatch):
    config = load_cluster(cluster)

    def answer(address: Address, _: str) -> dict[str, Any]:
        if address != config.replicas[3].admin:
            raise TimeoutError
        return status(3, config.cluster)

    monkeypatch.setattr(observation, "fetch_json", answer)
    result = bft("evidence", "list", cluster)
    assert (result.code, "only 1 of 4" in result.err) == (ExitCode.UNAVAILABLE, True)


@pytest.mark.parametrize("archives", [[], [{"name": "auditor", "size": 0, "time": 0, "lag_bytes": 800}]])
@pytest.mark.parametrize(("filling", "code"), [(1, ExitCode.OK), (2, ExitCode.GAP)])
def test_the_doctor_fails_if_two_replicas_will_soon_drop_history(bft, cluster, monkeypatch, archives, filling, code):
    config = load_cluster(cluster)
    admins = {entry.admin: entry.id for entry in config.replicas}

    def answer(address: Address, _: str) -> dict[str, Any]:
        journal = WHOLE | {"bytes": 800, "bytes_allowed": 1000 if admins[address] < filling else 2000}
        risks = {"archives": archives, "throttled": [], "has_all_hashes": True}
        return status(admins[address], config.cluster) | {"journal": journal, "journal_risks": risks}

    monkeypatch.setattr(observation, "fetch_json", answer)
    monkeypatch.setattr("time.sleep", lambda _: None)
    assert bft("doctor", cluster).code == code


def test_the_doctor_fails_if_it_cannot_compare_the_results(bft, cluster, monkeypatch):
    config = load_cluster(cluster)
    admins = {entry.admin: entry.id for entry in config.replicas}
    monkeypatch.setattr(observation, "fetch_json", lambda address, _: status(admins[address], config.cluster))
    monkeypatch.setattr("time.sleep", lambda _: None)
    (cluster / "clients").rename(cluster / "elsewhere")
    result = bft("doctor", cluster)
    assert (result.code, "could not be compared" in result.out) == (ExitCode.CONFIGURATION, True)


@pytest.mark.parametrize("command", [("cluster", "status"), ("doctor",), ("evidence", "list")], ids=" ".join)
def test_invalid_evidence_is_blamed_on_the_replica_that_presents_it(bft, cluster, monkeypatch, command):
    config = load_cluster(cluster)
    admins = {entry.admin: entry.id for entry in config.replicas}

    def answer(address: Address, _: str) -> dict[str, Any]:
        lies = {"evidence": [{"accused": 0, "frame": "00"}], "convictions": {"0": 5}} if admins[address] == 3 else {}
        return status(admins[address], config.cluster) | lies

    monkeypatch.setattr(observation, "fetch_json", answer)
    monkeypatch.setattr("time.sleep", lambda _: None)
    result = bft(*command, cluster)
    assert "replica 3 presented invalid evidence" in result.out + result.err
    assert "replica 0 is proven faulty" not in result.out
    if command != ("doctor",):
        document = json.loads(bft(*command, cluster, "--json").out)
        assert not (document["replicas"][3]["evidence"] if "replicas" in document else document)


@pytest.mark.parametrize("full", [1, 2])
def test_doctor_reports_a_nearly_full_store_only_if_two_replicas_agree(bft, cluster, monkeypatch, full):
    config = load_cluster(cluster)
    admins = {entry.admin: entry.id for entry in config.replicas}

    def answer(address: Address, _: str) -> dict[str, Any]:
        store = {"bytes": 95 if admins[address] < full else 5, "bytes_max": 100}
        return status(admins[address], config.cluster) | {"store": store}

    monkeypatch.setattr(observation, "fetch_json", answer)
    monkeypatch.setattr("time.sleep", lambda _: None)
    assert ("the store is nearly full" in bft("doctor", cluster).out) == (full == 2)


@pytest.mark.parametrize(
    ("reported", "finding"),
    [
        ({"clients": 1843, "clients_max": 2048}, None),
        ({"clients": 1844, "clients_max": 2048}, "1,844 client connections, of at most 2,048"),
    ],
)
def test_doctor_reports_a_replica_above_nine_tenths_of_its_connections(bft, cluster, monkeypatch, reported, finding):
    config = load_cluster(cluster)
    admins = {entry.admin: entry.id for entry in config.replicas}
    monkeypatch.setattr(observation, "fetch_json", lambda at, _: status(admins[at], config.cluster) | reported)
    monkeypatch.setattr("time.sleep", lambda _: None)
    told = bft("doctor", cluster).out
    assert finding in told if finding else "client connections" not in told


@pytest.mark.parametrize("full", [1, 2])
def test_doctor_reports_a_crowded_identity_only_if_two_replicas_agree(bft, cluster, monkeypatch, full):
    config = load_cluster(cluster)
    admins = {entry.admin: entry.id for entry in config.replicas}

    def answer(address: Address, _: str) -> dict[str, Any]:
        crowded = {"north/web": 60} if admins[address] < full else {}
        return status(admins[address], config.cluster) | {"crowded_identities": crowded}

    monkeypatch.setattr(observation, "fetch_json", answer)
    monkeypatch.setattr("time.sleep", lambda _: None)
    assert ("north/web uses more than 90 % of its 64 connections" in bft("doctor", cluster).out) == (full == 2)


@pytest.mark.parametrize("full", [1, 2])
def test_doctor_reports_a_nearly_exhausted_quota_only_if_two_replicas_agree(bft, cluster, monkeypatch, full):
    config = load_cluster(cluster)
    admins = {entry.admin: entry.id for entry in config.replicas}

    def answer(address: Address, _: str) -> dict[str, Any]:
        used = 95 if admins[address] < full else 5
        quota = {"scope": "north/", "unit": "keys", "used": used, "limit": 100}
        leases = {"scope": "south", "unit": "leases", "used": used, "limit": 100}
        return status(admins[address], config.cluster) | {"quotas": [quota, quota, leases]}

    monkeypatch.setattr(observation, "fetch_json", answer)
    monkeypatch.setattr("time.sleep", lambda _: None)
    told = bft("doctor", cluster).out
    assert ("the quota of keys under 'north/' is nearly used up" in told) == (full == 2)
    assert ("south has nearly reached its limit of leases" in told) == (full == 2)


@pytest.mark.parametrize("command", [("cluster", "status"), ("doctor",)], ids=" ".join)
def test_overdue_tenants_are_listed_unless_only_a_faulty_replica_reports_them(bft, cluster, monkeypatch, command):
    config = load_cluster(cluster)
    admins = {entry.admin: entry.id for entry in config.replicas}

    def answer(address: Address, _: str) -> dict[str, Any]:
        waits_ms = {STEERS: 1 << 63} if admins[address] == 0 else {"alice": 92_000}
        return status(admins[address], config.cluster) | {"waits_ms": waits_ms}

    monkeypatch.setattr(observation, "fetch_json", answer)
    monkeypatch.setattr("time.sleep", lambda _: None)
    result = bft(*command, cluster)
    assert result.code == 0
    assert "request timeout of 2 s: alice for 92 s\n" in result.out
    document = json.loads(bft(*command, cluster, "--json").out)
    assert document["overdue"] == {"longest_ms": 92_000, "tenants_ms": {"alice": 92_000}}


def test_a_replica_cannot_appear_as_primary_by_lying_about_its_view(bft, cluster, monkeypatch):
    config = load_cluster(cluster)
    admins = {entry.admin: entry.id for entry in config.replicas}

    def answer(address: Address, _: str) -> dict[str, Any]:
        replica = admins[address]
        return status(replica, config.cluster) | ({"view": 3} if replica == 3 else {})

    monkeypatch.setattr(observation, "fetch_json", answer)
    rows = [line.split() for line in bft("cluster", "status", cluster).out.splitlines()]
    assert [row[0] for row in rows if row and row[-1] == "primary"] == ["0"]


def test_a_status_listing_too_many_peers_is_rejected():
    with pytest.raises(ValueError, match="peers"):
        read_status(status(3, "c") | {"peers": PEERS * 2}, n=4)


@contextmanager
def answering(*pieces: bytes, then: bytes = b"") -> Iterator[Address]:
    """A server at an admin port that sends `pieces`, and then repeats `then` for ever."""
    listening = socket.create_server(("127.0.0.1", 0))

    def serve() -> None:
        connection, _ = listening.accept()
        with connection:
            try:
                connection.recv(4096)
                for piece in pieces:
                    connection.sendall(piece)
                while then:
                    connection.sendall(then)
            except OSError:
                return

    thread = Thread(target=serve)
    thread.start()
    try:
        yield Address("127.0.0.1", listening.getsockname()[1])
    finally:
        thread.join()
        listening.close()


def test_fetch_json_parses_a_response_that_arrives_in_pieces():
    with answering(b"HTTP/1.1 200 OK\r\nX: y\r\n", b"\r\n{", b'"a": 1}') as address:
        assert fetch_json(address, "/status") == {"a": 1}


def test_fetch_json_aborts_an_endless_response():
    with (
        answering(b"HTTP/1.1 200 OK\r\n\r\n", then=b" ") as address,
        pytest.raises((TimeoutError, ValueError)),
    ):
        fetch_json(address, "/status", timeout_s=0.3)


@pytest.mark.parametrize(
    "answer",
    [b"", b"\x1b[31m", b"HTTP/1.1 100 Continue\r\n\r\n", b"HTTP/1.1 200 OK\r\n\r\n" + b"[" * 100_000],
    ids=["nothing", "no HTTP", "no document", "nested"],
)
def test_a_malformed_response_raises_a_value_error(answer):
    with answering(answer) as address, pytest.raises(ValueError, match=r"."):
        fetch_json(address, "/status")
