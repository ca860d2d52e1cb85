from collections.abc import Iterator
from pathlib import Path

import pytest

from bft.ops.free_addresses import free_base_port
from tests.helpers.processes.cluster import ProcessCluster, stop
from tests.helpers.processes.fixtures import cluster, cluster_size, code, running, shared
from tests.helpers.processes.shop import SERVICE, Found, FoundMembers, ShopCode, make_shop

__all__ = ["cluster", "cluster_size", "code", "running", "shared"]


@pytest.fixture(scope="module")
def small_reserve() -> None:
    """Here the reserve has its real size."""


@pytest.fixture
def found(tmp_path: Path, code: ShopCode, cluster_size: int) -> Iterator[Found]:
    """Founds a cluster with the release of `Shop` that is installed by then."""
    yield lambda: make_shop(tmp_path / "c", n=cluster_size)
    stop(ProcessCluster(tmp_path / "c"))


@pytest.fixture
def shop(found: Found) -> ProcessCluster:
    """Like `cluster`, but with the unchanged `Shop` as its release."""
    return found()


@pytest.fixture
def found_members(tmp_path: Path, code: ShopCode) -> Iterator[FoundMembers]:
    """Like `found`, but for four members with one replica each.  East may read everything."""
    base = free_base_port(4)
    members = [ProcessCluster(tmp_path / name) for name in ("east", "north", "south", "west")]
    for port, member in enumerate(members, base):
        member.bft("member", "init", member.directory, "--base-port", str(port))
    cards = [member.directory / f"{member.directory.name}.card" for member in members]
    (policy := tmp_path / "policy.toml").write_text(
        'access_control = true\n[roles]\nauditor = {read = ["*"]}\nuse-service = {}\n'
        '[grants]\n"east/admin" = ["auditor"]\n'
        + "".join([f'"{member.directory.name}/default" = ["use-service"]\n' for member in members])
    )

    def found() -> list[ProcessCluster]:
        options = ("--name", "trade", "--service", SERVICE, "--policy", policy, "--anyway")
        for member in members:
            member.bft("cluster", "found", member.directory, *cards, *options)
        return members

    yield found
    for member in members:
        stop(member)
