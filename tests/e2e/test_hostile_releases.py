"""Real replicas and commands are given a release by a hostile member."""

import asyncio
import subprocess
import sys

import pytest

from bft.errors import ExitCode
from bft.governance.pending_commands import CommandKind
from bft.governance.versions import Versions
from bft.ops.governance.approvals import Administrator
from bft.protocol.rules.versions import NEWEST
from bft.releases.importer import loaded
from tests.helpers.processes.cluster import ProcessCluster, wait_until
from tests.helpers.processes.fixtures import one_replica
from tests.helpers.processes.shop import SERVICE, ShopCode, call
from tests.helpers.releases import command_for

pytestmark = pytest.mark.e2e


@one_replica
def test_a_release_that_was_approved_with_false_declarations_can_be_proposed_again(
    shop: ProcessCluster, code: ShopCode
):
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


@one_replica
def test_replicas_do_not_run_files_placed_next_to_the_release(shop: ProcessCluster, code: ShopCode):
    for name in ("sitecustomize.py", "uvloop.py"):
        (code.directory / name).write_text("import os; os._exit(99)")
    shop.up()
    assert call(shop, "sell", "item=vase") == "100"


def test_a_supervised_replica_refuses_to_start_after_python_has_run_other_code(shop: ProcessCluster, code: ShopCode):
    (code.directory / "sitecustomize.py").write_text("")
    command = [sys.executable, "-m", "bft.cli.main", "replica", "run", str(shop.directory / "replica-0")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == ExitCode.SERVICE
    assert "sitecustomize.py" in done.stderr
