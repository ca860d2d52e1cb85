"""Real replicas and commands are given a release by a hostile member."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from bft.config.release_import import loaded
from bft.governance.pending_commands import CommandKind
from bft.governance.versions import Versions
from bft.ops.governance.approvals import Administrator
from bft.ops.releases import command_for
from bft.rules.versions import NEWEST
from tests.e2e.harness import Cluster, stop, wait_until
from tests.e2e.shop import SERVICE, ShopCode, call, make_shop

pytestmark = pytest.mark.e2e


@pytest.fixture
def shop(tmp_path: Path, code: ShopCode) -> Iterator[Cluster]:
    cluster = make_shop(tmp_path / "c")
    yield cluster
    stop(cluster)


def test_a_release_that_was_approved_with_false_declarations_can_be_proposed_again(shop: Cluster, code: ShopCode):
    async def approve_falsely() -> None:
        with loaded(SERVICE) as new:
            assert new.release is not None
            command = command_for(new.release, new.cls, Versions(NEWEST, 2))._replace(declarations_digest=bytes(32))
        async with Administrator.open(shop.directory) as own:
            await own.admin.publish(new.release.encode())
            await own.admin.propose(CommandKind.RELEASE, command.encode(), own.key)

    shop.up()
    code.install(version=2)
    asyncio.run(approve_falsely())
    shop.bft("cluster", "restart", shop.directory, "--together")
    wait_until(lambda: "propose the release again" in str(shop.status()["findings"]))
    shop.bft("cluster", "upgrade", shop.directory)
    assert call(shop, "rules") == "2"
