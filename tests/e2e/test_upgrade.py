"""Replicas under version 1 of execution get version 2 of a service one at a time, and all switch at the same batch."""

import io
import subprocess
import sys
from unittest import mock

import pytest

from bft.errors import ExitCode
from bft.ops.machines import launcher
from tests.e2e.harness import ProcessCluster, wait_until
from tests.e2e.shop import SERVICE, ShopCode, call
from tests.helpers.releases import code_digest

pytestmark = pytest.mark.e2e


@pytest.mark.slow
def test_an_outdated_replica_stops_executing_until_the_new_version_is_installed(
    shop: ProcessCluster, code: ShopCode
) -> None:
    upgrade = ("cluster", "upgrade", shop.directory)
    shop.up()
    code.install(version=2)
    shop.bft("cluster", "restart", shop.directory, "--replica", "0")
    assert "run different code" in shop.bft(*upgrade, code=ExitCode.UNAVAILABLE)  # one replica's claim is not enough
    for replica in ("1", "2", "3"):
        assert "warning" not in shop.bft("cluster", "restart", shop.directory, "--replica", replica)
    assert f"upgrade {shop.directory}` to switch" in shop.bft("doctor", shop.directory)
    digest = code_digest(SERVICE)
    code.install(version=1)  # a rollback is possible until the upgrade
    shop.bft("cluster", "restart", shop.directory, "--replica", "3")
    assert "unknown to replica 3" in shop.bft(*upgrade, code=ExitCode.UNAVAILABLE)
    assert call(shop, "rules") == "1"

    assert f"version 2.2, with the code {digest}" in shop.bft(*upgrade, "--without", "3")
    assert call(shop, "rules") == "2"
    wait_until(lambda: "at replica 3, nothing is executed" in "".join(shop.status()["findings"]))

    code.install(version=2)
    shop.bft("cluster", "restart", shop.directory, "--replica", "3")
    shop.bft("cluster", "down", shop.directory, "--replica", "1")  # now every quorum needs replica 3
    assert call(shop, "rules") == "2"

    code.install(version=1)  # the command asks the new replica itself, so the machine makes no difference
    replace = ("cluster", "reconfigure", shop.directory, "--replace", "1")
    assert "version 2.2, but the new replica at" in shop.bft(*replace, code=ExitCode.OUTDATED)
    assert shop.status()["epoch"] == 0
    assert launcher.find(shop.directory / "replica-1-new") is None


def approve(member: ProcessCluster) -> str:
    with mock.patch("sys.stdin", io.StringIO("y\n")):
        return member.bft("approve", "--cluster", member.directory)


@pytest.mark.slow
def test_approvers_see_code_mismatches_and_unapproved_code_is_later_refused(
    members: list[ProcessCluster], code: ShopCode
) -> None:
    east, north, south, west = members
    for member in members:
        member.up()
    approved = code_digest(SERVICE)
    command = (sys.executable, "-m", "bft.cli.main", "cluster", "upgrade", east.directory)
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as proposing:
        try:
            assert any(line.startswith("waiting for the approvals") for line in proposing.stdout or ())
            assert f"code:      the same as {SERVICE} on this machine" in approve(north)
            code.install(refund="pass  # a patch")
            told = approve(south)
            assert f"use execution version 2.1 from now on, with the code {approved}" in told
            assert f"NOT THE SAME as {SERVICE} on this machine, {code_digest(SERVICE)}" in told
            assert proposing.wait() == 0
        finally:
            proposing.kill()
    assert "is not approved" in west.bft("cluster", "restart", west.directory, code=ExitCode.SERVICE)


@pytest.mark.slow
def test_a_same_version_patch_is_rolled_out_and_then_approved(shop: ProcessCluster, code: ShopCode) -> None:
    shop.up()
    code.install(refund="pass  # a patch")
    assert shop.bft("cluster", "restart", shop.directory).count("warning: the service's code has changed") == 1
    assert f"version 2.1, with the code {code_digest(SERVICE)}" in shop.bft("cluster", "upgrade", shop.directory)
    assert "have not approved" not in shop.bft("doctor", shop.directory)
