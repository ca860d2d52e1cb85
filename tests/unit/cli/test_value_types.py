"""Every option reads a time, a duration, a size or a host with the one parser of that kind."""

import re

import click
import pytest
from msgspec.structs import replace

from bft.cli.value_types import BatchOrTime, Duration, Time, Whole
from bft.common.config import Address, load_cluster
from bft.common.config.addresses import parse_host
from bft.common.config.replica import load_replica
from bft.common.quantities import duration_text, size_text, time_text
from bft.errors import ConfigurationError, ExitCode
from bft.ops.founding.shared_hosts import require_dialable
from tests.helpers.commands import all_commands

PARAMETERS = {f"{name} {each.opts[0]}": each for name, command in all_commands() for each in command.params}
QUANTITY = re.compile(r"(?i)\b(seconds|days|ms|bytes|[KMG]iB)\b|^size\b|\b(this|at) time\b")
NAMES = re.compile(r"timeout|ttl|wait|grace|-age|every|days|duration|warmup|size|storage|mib|until|before")
MISTYPED_HOSTS = ["192.168.001.010", "10.0.1", "10.0.0.256", "0x7f.1", "0x7f000001", "2130706433", "10.0.0.1."]
OTHER_KINDS = {
    "--hex",
    "--disk",
    "--network",
    "--behaviour",
    "--time",
    "--storage",
    "--backup-storage",
}  # own types, same parsers


def convert(name, text):
    return PARAMETERS[name].type.convert(text, None, None)


def test_every_option_that_speaks_of_a_quantity_has_its_type():
    untyped = [
        name
        for name, each in PARAMETERS.items()
        if isinstance(each, click.Option) and not each.is_flag and each.opts[0] not in OTHER_KINDS
        if QUANTITY.search(each.help or "") or NAMES.search(each.opts[0])
        if not isinstance(each.type, Duration | Whole | Time | BatchOrTime)
    ]
    assert untyped == []


def test_every_option_reads_what_bft_prints_and_plain_numbers_in_its_own_unit():
    texts = {
        "s": duration_text,
        "ms": lambda count: duration_text(count / 1000),
        "days": lambda count: duration_text(count * 86_400),
        "B": size_text,
        "MiB": lambda count: size_text(count << 20),
    }
    for name, each in PARAMETERS.items():
        if isinstance(each.type, Duration | Whole):
            count = each.type.max or 120
            assert convert(name, texts[each.type.unit](count)) == convert(name, str(count)) == count, name
        elif isinstance(each.type, Time | BatchOrTime):
            assert convert(name, time_text(10**18)).timestamp() == 10**9, name


@pytest.mark.parametrize("host", MISTYPED_HOSTS)
def test_every_option_refuses_a_host_that_only_a_stored_card_may_have(host):
    assert Address.parse(f"{host}:1").host == host
    forms = {"host": host, "ADDRESS": f"{host}:1", "URL": f"http://{host}:1"}
    for name, each in PARAMETERS.items():
        if re.search(r" --(host|listen|listen-admin|advertise|member)$", name) and each.type.name != "choice":
            with pytest.raises(click.BadParameter, match="four numbers"):
                convert(name, forms[each.type.name])


def test_a_wildcard_is_only_for_listening():
    for host in ("0.0.0.0", "::"):  # noqa: S104
        assert parse_host(host, listens=True) == host
        with pytest.raises(ValueError, match="one machine"):
            parse_host(host)
    assert convert("bft ca gateway --host", "*.example.com") == "*.example.com"


def test_a_host_is_read_as_an_address_prints_it_but_without_the_port():
    assert [parse_host(host) for host in ("[::1]", "::1", "1.example", "db1")] == ["::1", "::1", "1.example", "db1"]
    with pytest.raises(ValueError, match="without a port"):
        parse_host("10.0.0.1:7100")


def test_a_mistyped_host_is_refused_in_a_move_a_variable_and_an_older_card(bft, cluster):
    result = bft("cluster", "addresses", cluster, "127.0.0.1=10.0.1")
    assert (result.code, "four numbers" in result.err) == (ExitCode.USAGE, True)
    with pytest.raises(ConfigurationError, match="four numbers"):
        load_replica(cluster / "replica-0", {"BFT_LISTEN_PEER": "10.0.1:1"})
    with pytest.raises(ConfigurationError, match="ask for a new card"):
        require_dialable([replace(load_cluster(cluster).replicas[0], peer=Address("10.0.1", 1))])


def test_settings_take_units_in_options_and_in_the_environment(bft, tmp_path):
    settings = [
        "--protocol",
        "request_timeout_ms=4s",
        "--service-option",
        "history_bytes=2 MiB",
        "--store-mib",
        "8 GiB",
    ]
    assert bft("cluster", "init", tmp_path / "c", *settings).code == 0
    replica = load_replica(tmp_path / "c/replica-0", {"BFT_TIMEOUT_MIN_MS": "1 min", "BFT_JOURNAL_SIZE": "1.5Gi"})
    assert (replica.timeout_min_ms, replica.journal_bytes_max) == (60_000, 3 << 29)
    assert replica.cluster.parameters.request_timeout_ns == 4 * 10**9
    assert replica.cluster.service_options == {"history_bytes": 2 << 20}
    assert replica.cluster.policy.store_bytes_max == 8 << 30


def test_the_size_of_a_volume_becomes_a_quantity_of_kubernetes():
    assert [convert("bft cluster kubernetes --storage", size) for size in ("2 GiB", "100G")] == ["2048Mi", "100G"]
