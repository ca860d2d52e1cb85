"""Configuration: a written file reads back, and each error is a single line that names the setting."""

from base64 import b64encode
from hashlib import sha256
from pathlib import Path

import pytest

from bft.common.config import Address, ClusterConfig, Member, ReplicaEntry, load_cluster
from bft.common.config.replica import Durability, dump_replica, load_replica
from bft.common.config.table import parse_toml
from bft.errors import ConfigurationError, EnvironmentFailure
from bft.governance.policy import Policy
from bft.journal.sizes import UNLIMITED_BYTES
from bft.protocol.parameters import MS, Parameters
from bft_crypto.ca import CertificateAuthority
from bft_crypto.certificates import Certificate, Role, Subject
from bft_crypto.keys import PrivateKey, PublicKey

NAMES = ("north", "south")
POLICY = Policy([("access-control",), ("store-limit", 1 << 33)])


def key_of(number: int) -> bytes:
    return PrivateKey(bytes([number + 1]) * 32).public.raw


def entry(replica: int) -> ReplicaEntry:
    addresses = Address("10.0.0.1", 7100 + replica), Address("::1", 7200 + replica), Address("localhost", 7300)
    return ReplicaEntry(replica, key_of(replica), *addresses, NAMES[replica % 2])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory) -> ClusterConfig:
    members = tuple(
        Member(name, key_of(10 + place), (CertificateAuthority.create(tmp_path_factory.mktemp(name), name).public,))
        for place, name in enumerate(NAMES)
    )
    parameters = Parameters(n=4, request_timeout_ns=1500 * MS, window=512)
    replicas = tuple(entry(i) for i in range(4))
    return ClusterConfig(
        cluster="c-1",
        epoch=0,
        service="a.b:C",
        members=members,
        replicas=replicas,
        parameters=parameters,
        service_options={"history_seconds": 7},
        threshold=2,
        policy=POLICY,
    )


@pytest.fixture
def home(tmp_path, cluster):
    """A directory with a valid cluster.toml and replica.toml."""
    (tmp_path / "cluster.toml").write_text(cluster.dump())
    (tmp_path / "replica.toml").write_text(dump_replica(1, listen_peer="10.9.9.9:9"))
    return tmp_path


def replace_in(path, old, new):
    text = path.read_text()
    assert old in text
    path.write_text(text.replace(old, new, 1))


def test_a_cluster_configuration_round_trips_through_its_file(home, cluster):
    assert load_cluster(home) == load_cluster(home / "cluster.toml") == cluster


def test_the_fingerprint_is_a_prefix_of_the_cluster_file_sha256(home):
    digits = "".join(filter(str.isalnum, load_cluster(home).fingerprint))
    assert len(digits) >= 32
    assert sha256((home / "cluster.toml").read_bytes()).hexdigest().startswith(digits)


@pytest.mark.parametrize(
    ("role", "name", "key", "number"),
    [
        (Role.REPLICA, "south/a", 1, 1),
        (Role.REPLICA, "south/a", 5, None),
        (Role.REPLICA, "north/a", 1, None),
        (Role.REPLICA, "a", 1, None),
        (Role.CLIENT, "south/a", 1, None),
        (Role.ADMIN, "south/a", 1, None),
    ],
)
def test_a_replica_certificate_must_match_in_role_key_and_member(cluster, role, name, key, number):
    assert cluster.replica_of(Certificate(Subject(role, name), PublicKey(key_of(key)), 0, 0, 1, b"")) == number


def test_a_member_cannot_use_the_ca_of_another_member(home, cluster):
    north, south = (b64encode(authority.der).decode() for authority in cluster.authorities)
    replace_in(home / "cluster.toml", north, south)
    with pytest.raises(ConfigurationError, match="north must have one or two CAs"):
        load_cluster(home)


@pytest.mark.parametrize("name", ["cluster.toml", "replica.toml"])
def test_a_newer_file_format_is_reported_instead_of_its_unknown_keys(home, name):
    (home / name).write_text("format = 2\nnovelty = true\n" + (home / name).read_text())
    with pytest.raises(ConfigurationError, match=f"{name} has format version 2, and this bft reads 1: install a newer"):
        load_replica(home)


def test_times_are_in_milliseconds_in_the_file(home):
    assert "request_timeout_ms = 1500" in (home / "cluster.toml").read_text()


def test_a_replica_listens_on_its_advertised_address_by_default(home):
    config = load_replica(home, {})
    assert config.listen_peer == Address("10.9.9.9", 9)
    assert config.listen_client == entry(1).client
    assert config.durability is Durability.FSYNC


@pytest.mark.parametrize(
    ("settings", "size", "bytes_per_s"),
    [
        ({}, UNLIMITED_BYTES, (4 << 30) // 900),
        ({"journal_rate": "20 MiB/s"}, UNLIMITED_BYTES, 20 << 20),
        ({"journal_rate": "0 B/s"}, UNLIMITED_BYTES, 0),
        ({"journal_rate": "20 MiB/s", "journal_size": "1 MiB"}, 1 << 20, 20 << 20),
        ({"journal_size": "900 MiB"}, 900 << 20, 1 << 20),
        ({"journal_size": "900 MiB", "journal_minutes": "1"}, 900 << 20, 5 << 20),
        ({"journal_minutes": "10"}, UNLIMITED_BYTES, (4 << 30) // 1800),
        ({"journal_minutes": "0"}, UNLIMITED_BYTES, 0),
        ({"journal_size": "0 B"}, 0, 0),
        ({"durability": "memory"}, 0, 0),
    ],
)
def test_the_journal_has_no_default_size_and_earlier_settings_keep_their_rate(home, settings, size, bytes_per_s):
    config = load_replica(home, {f"BFT_{key.upper()}": value for key, value in settings.items()})
    burst_bytes, refill_s = config.throttle
    assert (config.journal_bytes_max, refill_s and burst_bytes // refill_s) == (size, bytes_per_s)


@pytest.mark.parametrize(
    ("environment", "error"),
    [
        ({"BFT_JOURNAL_RATE": "20 MiB"}, 'such as "100 MiB/s"'),
        ({"BFT_JOURNAL_RATE": "20 MiB/s", "BFT_JOURNAL_MINUTES": "0"}, "cannot be combined with journal_rate"),
    ],
)
def test_an_unclear_journal_rate_is_refused(home, environment, error):
    with pytest.raises(ConfigurationError, match=error):
        load_replica(home, environment)


def test_environment_variables_override_the_file(home):
    environment = {"BFT_LISTEN_PEER": "[::]:1", "BFT_ID": "2", "BFT_DURABILITY": "memory", "BFT_PORT": "x"}
    config = load_replica(home, environment)
    assert config.listen_peer == Address("::", 1)
    assert (config.id, config.durability) == (2, Durability.MEMORY)


@pytest.mark.parametrize(
    ("file", "old", "new", "says"),
    [
        ("replica.toml", "listen_peer", "listen_per", 'unknown key "listen_per"; did you mean "listen_peer"?'),
        ("replica.toml", "id = 1", "id = 7", '"id" is 7, but the cluster only has replicas 0 to 3'),
        ("replica.toml", "10.9.9.9:9", "10.9.9.9", '"listen_peer" could not be parsed: invalid address "10.9.9.9"'),
        ("replica.toml", "id = 1", 'id = 1\ndurability = "maybe"', "must be one of fsync, os, memory"),
        ("replica.toml", "id = 1", "id = true", '"id" must be an integer'),
        ("cluster.toml", "request_timeout_ms", "request_timeout_m", 'did you mean "request_timeout_ms"?'),
        ("cluster.toml", "window = 512", "window = 5", "window must be at least twice"),
        ("cluster.toml", "id = 2", "id = 5", "replicas are numbered in order"),
        ("cluster.toml", entry(2).public_key.hex(), entry(1).public_key.hex(), "a key is there twice"),
        ("cluster.toml", entry(2).public_key.hex(), "00" * 32, '"public_key" is invalid'),
        ("cluster.toml", 'cluster = "c-1"', "", '"cluster" is missing'),
        ("cluster.toml", "history_seconds = 7", "size = 1.5", "size must be an integer, a string or"),
        ("cluster.toml", "service = ", "service = = ", "not valid TOML"),
        ("cluster.toml", "threshold = 2", "threshold = 3", "the threshold is from 1 to the number of members, 2"),
        ("cluster.toml", "threshold = 2", "threshold = 0", "the threshold is from 1"),
        ("cluster.toml", key_of(10).hex(), key_of(11).hex(), "a key is there twice"),
        ("cluster.toml", key_of(10).hex(), key_of(0).hex(), "a key is there twice"),
        ("cluster.toml", key_of(10).hex(), "00" * 32, "invalid member"),
        ("cluster.toml", key_of(10).hex(), "xyz", '"administrator"'),
        ("cluster.toml", 'name = "north"', 'name = "North"', "a member's name must"),
        ("cluster.toml", '"MII', '"AII', "malformed certificate of a CA"),
        ("cluster.toml", '"MII', '"II', "invalid member"),
        ("cluster.toml", 'member = "south"', 'member = "west"', "replica 1 is of no member"),
        ("cluster.toml", "access_control", "acces_control", 'did you mean "access_control"?'),
        ("cluster.toml", "threshold = 2", "", '"threshold" is missing'),
    ],
)
def test_an_invalid_setting_is_identified_in_a_one_line_error(home, file, old, new, says):
    replace_in(home / file, old, new)
    with pytest.raises(ConfigurationError) as caught:
        load_replica(home, {})
    assert says in str(caught.value)
    assert file in str(caught.value)
    assert "\n" not in str(caught.value)


def test_a_replica_ignores_the_bft_cluster_environment_variable(home):
    """BFT_CLUSTER names the cluster that `bft kv` talks to."""
    assert load_replica(home, {"BFT_CLUSTER": "elsewhere"}).cluster == load_replica(home, {}).cluster


def test_an_invalid_environment_variable_is_reported_by_name(home):
    with pytest.raises(ConfigurationError, match="environment variable BFT_ID: must be an integer"):
        load_replica(home, {"BFT_ID": "-1"})


def test_a_missing_file_raises_an_environment_failure(home):
    (home / "cluster.toml").unlink()
    with pytest.raises(EnvironmentFailure, match=r"cluster\.toml: no such file"):
        load_cluster(home)
    with pytest.raises(EnvironmentFailure, match=r"replica\.toml: No such file"):
        load_replica(home / "nowhere", {})


@pytest.mark.parametrize("text", ["host", "host:", ":1", "host:65536", "a b:1", "::1:80", "[::1]", "host:1:2"])
def test_an_invalid_address_is_rejected(text):
    with pytest.raises(ValueError, match="invalid address"):
        Address.parse(text)


@pytest.mark.parametrize("text", ["example.org:443", "[::1]:80", "127.0.0.1:0"])
def test_an_address_round_trips_through_parsing(text):
    assert str(Address.parse(text)) == text


@pytest.mark.parametrize("line", ["format = 0x" + "f" * 5000, "format" + ".a" * 3000 + " = 1"], ids=["long", "deep"])
def test_a_value_that_has_no_repr_is_still_reported_as_invalid(line: str) -> None:
    with pytest.raises(ConfigurationError, match=r"must be an integer|more than 8 parts"):
        parse_toml(line, Path("north.card"))
