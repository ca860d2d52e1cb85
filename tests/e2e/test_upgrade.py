"""Replicas without a release in force get version 2 of a service one at a time, and all switch at the same batch."""

import io
import subprocess
import sys
from unittest import mock

import pytest

from bft.errors import ExitCode
from bft.ops.machines import launcher
from bft.protocol.rules.versions import NEWEST
from tests.e2e.harness import ProcessCluster, wait_until
from tests.e2e.shop import SERVICE, FoundMembers, ShopCode, call, unbind
from tests.helpers.releases import code_digest

pytestmark = pytest.mark.e2e


@pytest.mark.slow
def test_an_outdated_replica_stops_executing_until_the_new_version_is_installed(
    unbound: ProcessCluster, code: ShopCode
) -> None:
    upgrade = ("cluster", "upgrade", unbound.directory)
    unbound.up()
    code.install(version=2)
    unbound.bft("cluster", "restart", unbound.directory, "--replica", "0")
    assert "run different code" in unbound.bft(*upgrade, code=ExitCode.UNAVAILABLE)  # one replica's claim is not enough
    for replica in ("1", "2", "3"):
        assert "warning" not in unbound.bft("cluster", "restart", unbound.directory, "--replica", replica)
    assert f"upgrade {unbound.directory}` to switch" in unbound.bft("doctor", unbound.directory)
    digest = code_digest(SERVICE)
    code.install(version=1)  # a rollback is possible until the upgrade
    unbound.bft("cluster", "restart", unbound.directory, "--replica", "3")
    assert "unknown to replica 3" in unbound.bft(*upgrade, code=ExitCode.UNAVAILABLE)
    assert call(unbound, "rules") == "1"

    assert f"version {NEWEST}.2, with the code {digest}" in unbound.bft(*upgrade, "--without", "3")
    assert call(unbound, "rules") == "2"
    wait_until(lambda: "at replica 3, nothing is executed" in "".join(unbound.status()["findings"]))

    code.install(version=2)
    unbound.bft("cluster", "restart", unbound.directory, "--replica", "3")
    unbound.bft("cluster", "down", unbound.directory, "--replica", "1")  # now every quorum needs replica 3
    assert call(unbound, "rules") == "2"

    code.install(version=1)  # the command asks the new replica itself, so the machine makes no difference
    replace = ("cluster", "reconfigure", unbound.directory, "--replace", "1")
    assert f"version {NEWEST}.2, but the new replica at" in unbound.bft(*replace, code=ExitCode.OUTDATED)
    assert unbound.status()["epoch"] == 0
    assert launcher.find(unbound.directory / "replica-1-new") is None


def approve(member: ProcessCluster) -> str:
    with mock.patch("sys.stdin", io.StringIO("y\n")):
        return member.bft("approve", "--cluster", member.directory)


@pytest.mark.slow
def test_approvers_see_code_mismatches_and_unapproved_code_is_later_refused(
    found_members: FoundMembers, code: ShopCode
) -> None:
    east, north, south, west = members = found_members()
    for member in members:
        unbind(member)
        member.up()
    approved = code_digest(SERVICE)
    command = (sys.executable, "-m", "bft.cli.main", "cluster", "upgrade", east.directory)
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as proposing:
        try:
            assert any(line.startswith("waiting for the approvals") for line in proposing.stdout or ())
            assert f"code:      the same as {SERVICE} on this machine" in approve(north)
            code.install(refund="pass  # a patch")
            told = approve(south)
            assert f"use execution version {NEWEST}.1 from now on, with the code {approved}" in told
            assert f"NOT THE SAME as {SERVICE} on this machine, {code_digest(SERVICE)}" in told
            assert proposing.wait() == 0
        finally:
            proposing.kill()
    assert "is not approved" in west.bft("cluster", "restart", west.directory, code=ExitCode.SERVICE)


@pytest.mark.slow
def test_a_same_version_patch_is_rolled_out_and_then_approved(unbound: ProcessCluster, code: ShopCode) -> None:
    unbound.up()
    code.install(refund="pass  # a patch")
    assert unbound.bft("cluster", "restart", unbound.directory).count("warning: the service's code has changed") == 1
    told = unbound.bft("cluster", "upgrade", unbound.directory)
    assert f"version {NEWEST}.1, with the code {code_digest(SERVICE)}" in told
    assert "not approved" not in unbound.bft("doctor", unbound.directory)
