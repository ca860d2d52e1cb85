"""`bft cluster addresses` changes what this machine dials and listens on, and nothing that the members agree on."""

from dataclasses import replace
from pathlib import Path

import pytest

from bft.common.config import Address, ClusterConfig, load_cluster
from bft.common.config.cards import Card, CardReplica
from bft.common.config.first_values import first_values
from bft.common.config.replica import load_replica
from bft.common.proofs.changes import MemberChange
from bft.common.proofs.epochs import Epochs
from bft.errors import ExitCode, InvalidArgument
from bft.governance.pending_commands import CommandKind, PendingCommand
from bft.governance.roll_call import RollCall
from bft.ops.founding.provisioning import addresses_from
from bft.ops.moved_replicas import address_notes, check_destination, keep_listen_addresses, proposed_peer, with_moves
from bft.replica.identity import OwnIdentity
from bft.replica.roll_call import RollCaller
from bft_crypto.keys import PrivateKey
from tests.helpers.proofs.epochs import ClusterWithKeys

MOVE = "127.0.0.1=127.0.0.2"


def dialled(config: ClusterConfig) -> list[str]:
    return [str(entry.peer) for entry in config.located]


def listening(replica: Path, **environment: str) -> list[str]:
    config = load_replica(replica, environment)
    return [str(config.listen_peer), str(config.listen_client), str(config.listen_admin)]


def move_of_first(cluster: Path, peer: str) -> MemberChange:
    config = load_cluster(cluster)
    moved = CardReplica(config.replica_keys[0], *addresses_from(Address.parse(peer)))
    replicas = [moved, *map(CardReplica.of, config.replicas[1:])]
    key = PrivateKey.load(cluster / "administrator.key")
    return MemberChange(1, card=Card.signed(config.members[0], replicas, key, made_ns=1))


@pytest.fixture
def replaced(tmp_path: Path) -> Path:
    """A cluster whose replica 3 was replaced by one at 10.0.0.9, which only replica 0 has recorded."""
    world = ClusterWithKeys(tmp_path)
    staying = map(CardReplica.of, world.config.replicas[:3])
    change = MemberChange(1, card=world.card(world.config.members[0], *staying, world.newcomer("owner")))
    data = tmp_path / "replica-0" / "data"
    data.mkdir(exist_ok=True)
    world.after(Epochs((world.config,)), change).save(data / "cluster.epochs")
    return tmp_path


def test_two_destinations_for_one_address_are_refused(cluster):
    with pytest.raises(InvalidArgument, match="two destinations"):
        with_moves(load_cluster(cluster), ["127.0.0.1:1=second", "127.0.0.1:1=third"])


def test_an_override_changes_nothing_that_is_compared_hashed_or_agreed(bft, cluster):
    before = load_cluster(cluster)
    bft("cluster", "addresses", cluster, MOVE)
    after = load_cluster(cluster)
    assert dialled(after) == [f"127.0.0.2:{port}" for port in (1, 2, 3, 4)]
    assert after == before
    assert (after.dump(), after.fingerprint) == (before.dump(), before.fingerprint)
    assert first_values(after) == first_values(before)


@pytest.mark.parametrize("directory", [".", "replica-0"])
def test_a_replica_that_is_not_in_the_founders_file_can_be_overridden(bft, replaced, directory):
    bft("cluster", "addresses", replaced / directory, "10.0.0.9=fd00::9")
    assert "replica 3 is dialled at [fd00::9]:1 instead" in bft("cluster", "addresses", replaced / "replica-0").out


def test_a_replica_listens_on_its_new_address_without_exposing_its_admin_port(bft, cluster):
    bft("cluster", "addresses", cluster, "127.0.0.1:2=10.1.0.1:7100")
    replica = cluster / "replica-1"
    expected = ["10.1.0.1:7100", "10.1.0.1:7200", "127.0.0.1:202"]
    assert listening(replica) == expected
    assert listening(replica, BFT_LISTEN_PEER="[::]:2")[0] == "[::]:2"
    keep_listen_addresses(replica)
    (replica / "addresses.toml").unlink()
    assert listening(replica) == expected


def test_two_replicas_can_swap_addresses_and_stay_there_once_a_move_is_agreed(cluster):
    swapped = with_moves(load_cluster(cluster), ["127.0.0.1:1=127.0.0.1:2", "127.0.0.1:2=127.0.0.1:1"])
    assert dialled(swapped)[:2] == ["127.0.0.1:2", "127.0.0.1:1"]
    assert dialled(move_of_first(cluster, "127.0.0.1:2").apply(swapped)) == dialled(swapped)


def test_a_forgotten_override_gives_way_to_a_later_agreement_and_is_reported(cluster):
    later = move_of_first(cluster, "third:1").apply(with_moves(load_cluster(cluster), ["127.0.0.1:1=second"]))
    assert dialled(later)[0] == "third:1"
    (note,) = address_notes(cluster, later)
    assert "second:1 in addresses.toml is not used" in note


@pytest.mark.parametrize("host", ["third", "127.0.0.1"])
def test_after_a_second_move_the_file_also_serves_a_client_that_missed_the_first(cluster, host):
    founded = load_cluster(cluster)
    agreed = move_of_first(cluster, "second:1").apply(with_moves(founded, ["127.0.0.1:1=second"]))
    assert address_notes(cluster, agreed) == []
    again = with_moves(agreed, [f"second={host}"], anyway=True)
    assert dialled(again)[0] == dialled(replace(founded, overrides=again.overrides))[0] == f"{host}:1"


def test_repeating_the_command_corrects_a_mistyped_host(bft, cluster):
    bft("cluster", "addresses", cluster, "127.0.0.1=mistake")
    bft("cluster", "addresses", MOVE, "--cluster", cluster)
    assert dialled(load_cluster(cluster))[0] == "127.0.0.2:1"


@pytest.mark.parametrize(
    "move", ["other=new", "127.0.0.1", "127.0.0.1=a b", "127.0.0.1=new:1", "127.0.0.1:1=new:0", "127.0.0.1:1=new:65535"]
)
def test_a_move_that_cannot_work_is_refused_in_one_line_and_writes_nothing(bft, cluster, move):
    result = bft("cluster", "addresses", cluster, move)
    assert (result.code, result.err.count("\n")) == (InvalidArgument.exit_code, 1)
    assert not list(cluster.rglob("addresses.toml"))


def test_a_misspelled_override_is_an_error(bft, cluster):
    (cluster / "addresses.toml").write_text('[[replica]]\nnew_pear = "new:1"\n')
    assert 'did you mean "new_peer"' in bft("kv", "get", "key", "--cluster", cluster).err


def test_a_card_gets_neither_an_overridden_default_nor_an_address_that_an_override_hides(cluster):
    config = with_moves(load_cluster(cluster), [MOVE])
    first = config.replicas[0]
    assert proposed_peer(config, first, "new", None) == Address("new", 1)
    with pytest.raises(InvalidArgument, match="specify --host"):
        proposed_peer(config, first, None, 9)
    with pytest.raises(InvalidArgument, match="remove the override"):
        check_destination(config, first, first.peer)


@pytest.mark.parametrize(("peer", "is_ready"), [("127.0.0.2:1", True), ("127.0.0.3:1", False)])
def test_a_replica_that_listens_everywhere_is_ready_only_for_the_move_that_it_has_made(bft, cluster, peer, is_ready):
    bft("cluster", "addresses", cluster, MOVE)
    config = load_replica(cluster / "replica-0", {"BFT_LISTEN_PEER": "[::]:1"})
    call = RollCall(config.cluster.replica_keys, 3, (), 0, 0)
    proposal = PendingCommand("owner", 1, 2, CommandKind.MEMBERS, move_of_first(cluster, peer).encode(), roll_call=call)
    statement = RollCaller(config, OwnIdentity(config), lambda _: None).say_ready(proposal)
    assert (statement is not None) == is_ready


def test_an_edit_of_the_founders_file_is_reported_only_when_it_is_superseded(cluster):
    change = move_of_first(cluster, "127.0.0.1:9")
    assert address_notes(cluster, change.apply(load_cluster(cluster))) == []
    file = cluster / "cluster.toml"
    file.write_text(file.read_text().replace("127.0.0.1", "127.0.0.2"))
    assert address_notes(cluster, load_cluster(cluster)) == []
    (note,) = address_notes(cluster, change.apply(load_cluster(cluster)))
    assert "cluster.toml was edited, but its address 127.0.0.2:1 is superseded" in note


def test_a_clients_error_names_the_addresses_that_it_dialled_and_an_edit_that_it_ignored(bft, cluster):
    file = cluster / "cluster.toml"
    file.write_text(file.read_text().replace("127.0.0.1", "127.0.0.3"))
    bft("cluster", "addresses", cluster, "127.0.0.3=127.0.0.2")
    result = bft("kv", "put", "key", "value", "--cluster", cluster, "--timeout", "0.1")
    assert result.code == ExitCode.UNAVAILABLE
    assert "(dialled 127.0.0.2:101, 127.0.0.2:102, 127.0.0.2:103, 127.0.0.2:104); cluster.toml was edited" in result.err
