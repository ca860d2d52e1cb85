"""Members create their keys, found a cluster from cards, and join a cluster, with no replica running."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from bft.common.config import Address, load_cluster
from bft.common.config.cards import Card
from bft.common.config.replica import load_replica
from bft.errors import ConfigurationError, ExitCode
from bft.ops.founding.certificates import CertificateRegistry
from bft_crypto.ca import read_public
from bft_crypto.certificates import Certificate, verify_issued
from bft_crypto.key_files import open_key
from tests.unit.cli.members import found, refused

SOFTHSM = "/usr/lib/softhsm/libsofthsm2.so"


# --- member init


@pytest.mark.parametrize(
    ("arguments", "code", "reason"),
    [
        (["Upland"], ExitCode.USAGE, "a-z 0-9 -"),
        (["owner"], ExitCode.USAGE, "a different --name"),
        (["north"], ExitCode.ENVIRONMENT, "will not be overwritten"),
        (["upland", "--host", "a", "--host", "b"], ExitCode.USAGE, "--host must be given once"),
        (["upland", "--host", "a:1"], ExitCode.USAGE, "--host"),
        (["upland", "--keep", "north"], ExitCode.USAGE, "the keys of north"),
        (["upland", "--keep", "nowhere"], ExitCode.ENVIRONMENT, "nowhere"),
        (["upland", "--token", "nonsense"], ExitCode.CONFIGURATION, "pkcs11"),
        (["upland", "--token", "pkcs11:token=t?module-path=/m", "--passphrase"], ExitCode.CONFIGURATION, "not both"),
        (["again", "--name", "north", "--keep", "north", "--passphrase"], ExitCode.USAGE, "bft member passphrase"),
    ],
)
def test_invalid_member_init_arguments_are_rejected_without_leaving_files(bft, cards, arguments, code, reason):
    before = sorted(Path().rglob("*"))
    assert reason in refused(bft("member", "init", *arguments), code)
    assert sorted(Path().rglob("*")) == before


def test_only_a_member_on_loopback_gets_free_ports(bft, cards):
    def port(name: str, *options: str) -> int:
        assert bft("member", "init", name, *options).code == ExitCode.OK
        return Card.load(Path(name, f"{name}.card")).replicas[0].peer.port

    assert port("upland") != port("lowland")
    assert port("inland", "--host", "10.0.0.1") == port("midland", "--listen", "0.0.0.0") == 7100  # noqa: S104
    assert port("island", "--base-port", "7100") == 7100


# --- cluster found


def test_founding_produces_the_same_cluster_file_regardless_of_card_order(bft, cards):
    for place, directory in enumerate(("north", "south", "east", "west", "auditor")):
        said = found(bft, directory, *cards[place:], *cards[:place])
        assert load_cluster(Path("north")).fingerprint in said
    copies = list(Path().rglob("cluster.toml"))
    assert len(copies) == 5 + 4
    assert len({path.read_bytes() for path in copies}) == 1
    assert not list(Path("auditor").rglob("*.key"))


def test_a_different_threshold_changes_the_cluster_id_and_fingerprint(bft, cards):
    found(bft, "north", *cards)
    found(bft, "south", *cards, "--threshold", "4")
    north, south = load_cluster(Path("north")), load_cluster(Path("south"))
    assert (north.threshold, south.threshold) == (3, 4)
    assert north.cluster != south.cluster
    assert north.fingerprint != south.fingerprint


@pytest.mark.parametrize(
    ("founders", "options", "risk"),
    [
        (3, [], "east alone can give clients false answers"),
        (4, ["--threshold", "1"], "each member alone can change the policy"),
        (4, ["--policy", "open.toml"], "can change and delete everything"),
    ],
)
def test_founding_with_risky_terms_explains_the_risk_and_requires_confirmation(bft, cards, founders, options, risk):
    Path("open.toml").write_text("access_control = false\n")
    said = refused(bft("cluster", "found", "north", *cards[:founders], *options), ExitCode.CONFIGURATION)
    assert risk in said
    assert "--anyway" in said
    assert not Path("north/cluster.toml").exists()
    found(bft, "north", *cards[:founders], *options, "--anyway")


def test_a_card_altered_in_transit_is_rejected(bft, cards):
    Path(cards[1]).write_text(Path(cards[1]).read_text().replace("127.0.0.1", "127.0.0.6"))
    assert "ask south" in refused(bft("cluster", "found", "north", *cards), ExitCode.CONFIGURATION)


def test_a_validly_signed_card_impersonating_a_member_is_detected(bft, cards):
    bft("member", "init", "impostor", "--name", "north", "--base-port", "1")
    result = bft("cluster", "found", "north", "impostor/north.card", *cards[1:])
    assert "or was modified" in refused(result, ExitCode.CONFIGURATION)
    result = bft("cluster", "found", "south", "impostor/north.card", *cards)
    assert "the same name" in refused(result, ExitCode.CONFIGURATION)


def test_a_card_claiming_the_replica_of_another_member_is_rejected(bft, cards):
    fifth, stolen = Card.load(Path("fifth/fifth.card")), Card.load(Path(cards[3])).replicas
    key = open_key(Path("fifth/administrator.key"))
    Path("stolen.card").write_text(Card.signed(fifth.member, stolen, key, made_ns=1).dump())
    result = bft("cluster", "found", "north", *cards[:3], "stolen.card")
    assert "the card of fifth does not prove" in refused(result, ExitCode.CONFIGURATION)


def test_two_replicas_at_one_address_are_refused(bft, cards):
    bft("member", "init", "upland", "--base-port", "1")
    result = bft("cluster", "found", "north", *cards, "upland/upland.card")
    assert "two replicas have the address 127.0.0.1:1" in refused(result, ExitCode.CONFIGURATION)


def test_founding_can_be_repeated_until_the_replica_has_run(bft, cards):
    """Afterwards the replica could contradict its earlier votes."""
    found(bft, "north", *cards)
    found(bft, "north", *cards, "fifth/fifth.card")
    (replica,) = Path("north").glob("replica-*")
    assert (replica.name, load_replica(replica, {}).id) == ("replica-2", 2)
    (replica / "first-start").unlink()
    before = Path("north/cluster.toml").read_bytes()
    assert "has already run" in refused(bft("cluster", "found", "north", *cards), ExitCode.ENVIRONMENT)
    assert Path("north/cluster.toml").read_bytes() == before


# --- member join


def test_joining_copies_the_cluster_file_and_configures_a_joining_replica(bft, cards):
    found(bft, "north", *cards)
    assert load_cluster(Path("north")).fingerprint in bft("member", "join", "fifth", "north/cluster.toml").out
    assert Path("fifth/cluster.toml").read_bytes() == Path("north/cluster.toml").read_bytes()
    replica = load_replica(Path("fifth/replica-4"), {})
    assert (replica.joins, replica.listen_peer) == (True, Address("127.0.0.1", 5))


def test_joining_requires_a_member_directory_and_a_cluster_file(bft, cards):
    assert "no such file" in refused(bft("member", "join", "fifth", "north/cluster.toml"), ExitCode.ENVIRONMENT)
    found(bft, "north", *cards)
    assert "bft member init" in refused(bft("member", "join", "nobody", "north"), ExitCode.ENVIRONMENT)


def test_a_founder_does_not_join_its_own_cluster(bft, cards):
    found(bft, "north", *cards)
    assert "bft cluster found" in refused(bft("member", "join", "south", "north"), ExitCode.CONFIGURATION)


# --- a member's CA


def test_a_member_ca_accepts_client_names_with_or_without_its_prefix(bft, cards):
    for given, name in (("alice", "alice"), ("north/bob", "bob")):
        assert f"client north/{name}:" in bft("ca", "issue", "north", given).out
        issued = Certificate.from_pem(Path(f"north/clients/{name}/client.crt").read_bytes())
        assert verify_issued(issued.der, [read_public(Path("north/ca"))]).subject_identity.name == f"north/{name}"


@pytest.mark.parametrize("command", ["issue", "renew", "revoke"])
def test_a_member_ca_rejects_names_belonging_to_another_member(bft, cards, command):
    found(bft, "north", *cards)
    assert "only certifies names of north" in refused(bft("ca", command, "north", "south/default"), ExitCode.USAGE)


def test_a_member_sees_all_cas_and_only_its_own_certificates(bft, cards):
    found(bft, "north", *cards)
    assert {each["identity"] for each in json.loads(bft("ca", "show", "north", "--json").out)} == {
        *(f"CA of {name}" for name in ("north", "south", "east", "west")),
        *("admin north/admin", "client north/default", "replica 1"),
    }


# --- keys at rest


def test_encrypted_keys_require_their_passphrase_until_it_is_removed(bft, tmp_path, monkeypatch):
    north = tmp_path / "north"
    monkeypatch.setenv("BFT_PASSPHRASE", "right")
    assert bft("member", "init", north, "--passphrase").code == ExitCode.OK
    assert all(b"ENCRYPTED" in (north / name).read_bytes() for name in ("administrator.key", "ca/ca.key"))
    monkeypatch.setenv("BFT_PASSPHRASE", "wrong")
    assert "could not decrypt" in refused(bft("ca", "issue", north, "alice"), ExitCode.CONFIGURATION)
    assert not (north / "clients" / "alice").exists()
    monkeypatch.setenv("BFT_PASSPHRASE", "right")
    assert bft("member", "passphrase", north, "--remove").code == ExitCode.OK
    monkeypatch.delenv("BFT_PASSPHRASE")
    assert bft("ca", "issue", north, "alice").code == ExitCode.OK


@pytest.mark.needs("softhsm2-util", SOFTHSM)
def test_pkcs11_keys_stay_in_the_token_and_require_the_pin(tmp_path):
    """Uses separate processes, because a process reads the token's configuration only once."""
    (tmp_path / "conf").write_text(f"directories.tokendir = {tmp_path}\nlog.level = ERROR\n")

    def run(*command: str, pin: str = "1234") -> subprocess.CompletedProcess[str]:
        environment = os.environ | {"SOFTHSM2_CONF": str(tmp_path / "conf"), "BFT_PIN": pin}
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    bft = (sys.executable, "-m", "bft.cli.main")
    run("softhsm2-util", "--init-token", "--free", "--label", "t", "--pin", "1234", "--so-pin", "0000")
    assert run(*bft, "member", "init", "north", "--token", f"pkcs11:token=t?module-path={SOFTHSM}").stderr == ""
    assert not any("PRIVATE" in (tmp_path / "north" / name).read_text() for name in ("administrator.key", "ca/ca.key"))
    wrong = run(*bft, "ca", "issue", "north", "alice", pin="4321")
    assert (wrong.returncode, wrong.stderr.count("\n")) == (ExitCode.CONFIGURATION, 1)
    assert run(*bft, "ca", "issue", "north", "alice").returncode == ExitCode.OK


def test_status_and_doctor_show_which_member_owns_an_unresponsive_replica(bft, cards):
    found(bft, "north", *cards)
    assert re.search(r"2 +south +127.0.0.1:2 .* no answer", bft("cluster", "status", "north").out)
    assert json.loads(bft("cluster", "status", "north", "--json").out)["replicas"][2]["member"] == "south"
    assert "0 east, 1 north, 2 south, 3 west" in bft("doctor", "north").out


# --- a CA that has already revoked certificates


def test_a_member_cannot_found_a_cluster_without_its_revocation_list(bft, cards):
    signed = CertificateRegistry(Path("north")).revoke([77]).der
    refused = bft("cluster", "found", "north", *cards)
    assert refused.code == ExitCode.CONFIGURATION
    assert "north/ca/revoked.crl next to north.card, as north.crl" in refused.err
    Path("north/north.crl").write_bytes(signed)
    for member in ("north", "south"):
        bft("cluster", "found", member, *cards)
        assert load_cluster(Path(member)).revocations == (("north", signed),)


def test_a_revocation_list_signed_by_another_member_is_rejected(bft, cards):
    Path("north/north.crl").write_bytes(CertificateRegistry(Path("west")).revoke([77]).der)
    assert "not issued by this CA" in bft("cluster", "found", "south", *cards).err


def test_a_cluster_file_with_a_damaged_revocation_list_is_refused(bft, cards):
    bft("cluster", "found", "north", *cards)
    with Path("north/cluster.toml").open("a") as file:
        file.write('[revocations]\nnorth = "AAAA"\n')
    with pytest.raises(ConfigurationError, match="not issued by this CA"):
        load_cluster(Path("north"))
