"""An upgrade of a service, as an approver and a new replica with other code see it."""

import io
import subprocess
import sys
from unittest import mock

import pytest

from bft.errors import ExitCode
from bft.ops.machines import launcher
from bft.protocol.rules.versions import NEWEST
from tests.helpers.processes.cluster import ProcessCluster
from tests.helpers.processes.shop import SERVICE, FoundMembers, ShopCode, call
from tests.helpers.releases import code_digest

pytestmark = pytest.mark.e2e


@pytest.mark.slow
def test_a_new_replica_that_does_not_know_the_version_in_force_is_refused(shop: ProcessCluster, code: ShopCode) -> None:
    shop.up()
    code.install(version=2)
    shop.bft("cluster", "upgrade", shop.directory)
    assert call(shop, "rules") == "2"

    code.install(version=1)  # the command asks the new replica itself, so the machine makes no difference
    replace = ("cluster", "reconfigure", shop.directory, "--replace", "1")
    with mock.patch("bft.ops.governance.reconfiguration.prepare_start"):  # a host or a pod brings its own code
        assert f"version {NEWEST}.2, but the new replica at" in shop.bft(*replace, code=ExitCode.OUTDATED)
    assert shop.status()["epoch"] == 0
    assert launcher.find(shop.directory / "replica-1-new") is None


def approve(member: ProcessCluster, *options: str, code: int = 0) -> str:
    with mock.patch("sys.stdin", io.StringIO("y\n")):
        return member.bft("approve", "--cluster", member.directory, *options, code=code)


@pytest.mark.slow
def test_approvers_see_code_mismatches_and_unapproved_code_is_later_refused(
    found_members: FoundMembers, code: ShopCode
) -> None:
    east, north, south, west = members = found_members()
    for member in members:
        member.up()
    code.install(price=90)
    approved = code_digest(SERVICE)
    command = (sys.executable, "-m", "bft.cli.main", "cluster", "upgrade", east.directory)
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as proposing:
        try:
            assert any(line.startswith("waiting for the approvals") for line in proposing.stdout or ())
            assert f"code:      the same as {SERVICE} on this machine" in approve(north)
            code.install(refund="pass  # a patch")
            assert "--anyway" in approve(south, code=ExitCode.SERVICE)
            told = approve(south, "--anyway")
            assert approved in told
            assert f"NOT THE SAME as {SERVICE} on this machine, {code_digest(SERVICE)}" in told
            assert proposing.wait() == 0
        finally:
            proposing.kill()
    for member in (north, west):  # north has saved the code that it approved, and west does not have it
        assert "differs from the approved release" in member.bft("cluster", "restart", member.directory)
    installed = [each["release"]["code"] for each in east.status()["replicas"]]
    assert [code == approved for code in installed] == [False, True, False, False]
