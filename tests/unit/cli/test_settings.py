"""Initial settings are options of `init` and `found`; nothing else affects the founders' cluster file."""

import sys
from pathlib import Path

import pytest

from bft.common.config import load_cluster
from bft.common.config.replica import load_replica
from bft.errors import ConfigurationError, ExitCode
from bft.governance.versions import Versions
from bft.protocol.parameters import SECOND
from bft.protocol.rules.versions import NEWEST
from tests.unit.cli.members import found, refused

ORDERS = """\
from bft.service import StateMachine

class Orders(StateMachine):
    version = 2

    def __init__(self, *, currency):
        pass

    def apply(self, ctx, operation):
        return b""
"""
OF_ORDERS = ("--service", "orders_of_founders:Orders", "--service-option", "currency=EUR")


def install_orders(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (directory / "orders_of_founders.py").write_text(ORDERS)
    monkeypatch.syspath_prepend(directory)


@pytest.fixture(autouse=True)
def _forget_orders():
    yield
    sys.modules.pop("orders_of_founders", None)


def test_init_writes_the_initial_settings_to_every_cluster_file(bft, tmp_path):
    options = ("--protocol", "request_timeout_ms=4000", "--protocol", "window=512")
    assert bft("cluster", "init", tmp_path / "c", *options, "--service-option", "history_seconds=60").code == 0
    for config in (load_cluster(tmp_path / "c"), load_replica(tmp_path / "c" / "replica-3", {}).cluster):
        assert (config.parameters.request_timeout_ns, config.parameters.window) == (4 * SECOND, 512)
        assert config.service_options == {"history_seconds": 60}


@pytest.mark.parametrize(
    ("options", "code", "reason"),
    [
        ("--protocol request_timeout_ms=1", ExitCode.CONFIGURATION, "from 500 to 60000"),
        ("--protocol window=true", ExitCode.CONFIGURATION, "from 4 to 2048"),
        ("--protocol window=300", ExitCode.CONFIGURATION, "multiple of checkpoint_interval"),
        ("--protocol request_timeout=4000", ExitCode.CONFIGURATION, 'did you mean "request_timeout_ms"'),
        ("--protocol pipeline_depth=2", ExitCode.CONFIGURATION, 'unknown key "pipeline_depth"'),
        ("--protocol window", ExitCode.USAGE, "KEY=VALUE"),
        ("--protocol window=512 --protocol window=1024", ExitCode.USAGE, "more than once"),
        ("--service-option history_bytes=1", ExitCode.CONFIGURATION, "from 1048576 to"),
        ("--service-option history=1", ExitCode.CONFIGURATION, "unexpected keyword argument 'history'"),
    ],
)
def test_init_creates_nothing_if_an_initial_setting_is_invalid(bft, tmp_path, options, code, reason):
    assert reason in refused(bft("cluster", "init", tmp_path / "c", *options.split()), code)
    assert not list(tmp_path.iterdir())


def test_the_cluster_id_depends_on_the_initial_settings_but_not_their_order(bft, cards):
    words = ["--protocol=window=512", "--protocol=sessions_max=999"]
    words += ["--service-option=history_seconds=60", "--service-option=leases_per_tenant=500"]
    for member, options in {"north": words, "south": words[::-1], "east": words[1:], "west": words[:-1]}.items():
        found(bft, member, *cards, *options)
    north, south, east, west = [load_cluster(Path(member)).cluster for member in ("north", "south", "east", "west")]
    assert north == south
    assert len({north, east, west}) == 3


@pytest.mark.parametrize("execution", [(), ("--execution", f"{NEWEST}.2")])
def test_a_founder_without_the_service_code_can_use_its_release_digest_instead(
    bft, cards, tmp_path, monkeypatch, execution
):
    with monkeypatch.context() as installed:
        install_orders(tmp_path, installed)
        told = found(bft, "north", *cards, *OF_ORDERS, *execution)
    assert "@DIGEST" in bft("cluster", "found", "south", *cards, *OF_ORDERS).err
    service = load_cluster(Path("north")).service_with_release
    found(bft, "south", *cards, "--service", service, *OF_ORDERS[2:], *execution)
    assert Path("north/cluster.toml").read_bytes() == Path("south/cluster.toml").read_bytes()
    assert load_cluster(Path("north")).versions == Versions(NEWEST, 2 if execution else 1)
    assert (f"run the command again with --execution {NEWEST}.2" in told) == (not execution)


def test_explicit_versions_let_founders_on_different_releases_produce_the_same_file(bft, cards, monkeypatch):
    with monkeypatch.context() as older:
        older.setattr("bft.ops.founding.new_cluster.NEWEST", 3)
        found(bft, "south", *cards, "--execution", "3.1")
    assert f"--execution {NEWEST}.1" in found(bft, "north", *cards, "--execution", "3.1")
    assert Path("north/cluster.toml").read_bytes() == Path("south/cluster.toml").read_bytes()


def test_init_selects_the_newest_version_of_a_service_with_required_options(bft, tmp_path, monkeypatch):
    install_orders(tmp_path, monkeypatch)
    assert bft("cluster", "init", tmp_path / "c", *OF_ORDERS).code == 0
    assert load_cluster(tmp_path / "c").versions == Versions(NEWEST, 2)


@pytest.mark.parametrize("word", ["request_timeout_ms=4MiB", "history_seconds=-1", "history_seconds=true", "window"])
def test_settings_set_rejects_invalid_numbers_without_contacting_the_cluster(bft, cluster, word):
    refused(bft("settings", "set", word, "--cluster", cluster), ExitCode.USAGE)


def test_the_local_timeout_override_is_bounded_and_leaves_cluster_settings_unchanged(cluster):
    config = load_replica(cluster / "replica-0", {"BFT_TIMEOUT_MIN_MS": "30000"})
    assert (config.timeout_min_ms, config.cluster) == (30_000, load_cluster(cluster))
    with pytest.raises(ConfigurationError, match="at most 3600000"):
        load_replica(cluster / "replica-0", {"BFT_TIMEOUT_MIN_MS": "3600001"})
