"""The SDK, `bft table` and the HTTP gateway read tables from real nodes."""

import json
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager

import aiohttp
import pytest
import tomli_w

import bft
from bft.common.config.policy import policy_document
from bft.gateways.http.roles import RoleMapping
from bft.gateways.http.run import listening
from bft.gateways.http.users import Provider
from bft.gateways.listener import GatewayListener
from bft.governance.policy import Policy
from bft.governance.versions import Versions
from bft.ops.free_addresses import free_base_port
from tests.helpers.nodes.cluster import PATIENT, add_client, make_cluster, running_cluster
from tests.helpers.nodes.identity_provider import AUDIENCE
from tests.helpers.processes.cluster import ProcessCluster, stop
from tests.helpers.releases import LENDING_FOLDER
from tests.helpers.services.yard import POLICY, SCALARS, Yard

pytestmark = pytest.mark.e2e

SERVICE = "lent:Yard"
HOSTILE = "\x1b[2J\x9b\u202e[/b]"


@pytest.fixture(scope="module")
def yard(tmp_path_factory) -> Iterator[ProcessCluster]:
    cluster = ProcessCluster(tmp_path_factory.mktemp("yard"))
    make_cluster(cluster.directory, service=SERVICE, policy=Policy(POLICY), versions=Versions(3, 1), **PATIENT)
    add_client(cluster.directory, "ada")
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PYTHONPATH", str(LENDING_FOLDER), prepend=":")
            cluster.up()
        with bft.sync.connect(cluster.directory, identity="ada") as client:
            for owner in ("east", "north", "south", "west", "a/b", "7"):
                client.service(Yard).stock(owner, 200, HOSTILE)
        yield cluster
    finally:
        stop(cluster)


def table(cluster: ProcessCluster, words: str, code: int = 0) -> str:
    identity = () if "--as" in words else ("--as", "ada")
    return cluster.bft("table", "--cluster", cluster.directory, *identity, *words.split(), code=code)


@asynccontextmanager
async def gateway(cluster: ProcessCluster, provider: Provider | None = None) -> AsyncIterator[aiohttp.ClientSession]:
    address = f"127.0.0.1:{free_base_port(1)}"
    async with (
        bft.connect(cluster.directory, identity="ada") as client,
        listening(client, GatewayListener(address, None), provider=provider),
        aiohttp.ClientSession(f"http://{address}") as session,
    ):
        yield session


def test_the_sdk_and_the_command_read_each_row_of_all_pages_once(yard):
    with bft.sync.connect(yard.directory, identity="ada") as client:
        keys = [each.key for each in client.table_rows("crates")]
    assert len(keys) == len(set(map(tuple, keys))) == 1200
    assert [json.loads(line)["key"] for line in table(yard, "crates --json").splitlines()] == keys
    assert table(yard, "crates 7") == table(yard, "crates 7 --all")


def test_the_sdk_gets_a_row_by_a_key_of_python_values(yard):
    with bft.sync.connect(yard.directory, identity="ada") as client:
        assert client.table_row("oddities", SCALARS) is not None
        assert client.table_row("crates", ("north", -1)) is None


def test_the_command_continues_at_the_cursor_that_it_printed(yard):
    cursor = table(yard, "crates a/b --limit 199").split()[-1]
    assert json.loads(table(yard, f"crates a/b {cursor} --json"))["key"] == ["a/b", 199]


@pytest.mark.parametrize("form", ["", "--json"])
def test_a_row_cannot_inject_terminal_control_characters(yard, form):
    printed = table(yard, f"crates 7 7 {form}")
    assert "[/b]" in printed
    assert printed.replace("\n", "").isprintable()


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("crates north -1", "no row with this key"),
        ("crates north x", "must be an integer"),
        ("barrels", "no table 'barrels'"),
        ("crates --as admin", "a role with read_tables"),
    ],
)
def test_the_command_explains_a_refusal_in_one_line(yard, words, reason):
    (line,) = table(yard, words, code=1).splitlines()
    assert reason in line


def test_a_policy_with_a_misspelt_table_is_not_proposed(yard, tmp_path):
    path = tmp_path / "policy.toml"
    path.write_text(tomli_w.dumps(policy_document(Policy([*POLICY, ("read-table", "clerk", "crate")]))))
    assert "no table 'crate'" in yard.bft("policy", "apply", path, "--cluster", yard.directory, code=3)


async def test_the_gateway_and_its_client_warn_about_an_undeclared_topic(tmp_path, caplog):
    make_cluster(tmp_path, service=SERVICE, **PATIENT)
    add_client(tmp_path, "ada")
    async with (
        running_cluster(tmp_path),
        gateway(ProcessCluster(tmp_path)) as http,
        http.get("/subscribe?prefix=crates/") as stream,
    ):
        await stream.content.readuntil(b"\n\n")
        assert (await stream.content.readline()).startswith(b": warning: no declared topic matches 'crates/'")
    assert "no declared topic matches 'crates/'" in caplog.text


async def test_an_operation_named_tables_does_not_hide_the_table_endpoints(yard):
    async with gateway(yard) as http:
        built_in = await http.post("/tables/page", json={"limit": 2, "table": "crates"})
        declared = await http.post("/tables", json={"limit": 2})
        assert (await built_in.json())["items"] == (await declared.json())["items"]


@pytest.mark.parametrize(
    ("is_mapped", "group", "status"), [(True, "finance", 200), (True, "staff", 403), (False, "finance", 403)]
)
async def test_a_user_reads_only_through_a_role_that_the_token_selects(yard, issuer, is_mapped, group, status):
    roles = RoleMapping.parse("groups", ["finance=analyst"] if is_mapped else [])
    async with gateway(yard, Provider(issuer.url, AUDIENCE, roles=roles)) as http:
        assert (await http.post("/tables/list", headers=issuer.bearer(groups=[group]))).status == status


async def test_a_gateway_with_users_does_not_recommend_its_disabled_paths(yard, issuer):
    async with gateway(yard, Provider(issuer.url, AUDIENCE)) as http:
        for path in ("/missing", "/no/such/path"):
            response = await http.post(path, headers=issuer.bearer())
            assert response.status == 404
            assert "/call" not in await response.text()
