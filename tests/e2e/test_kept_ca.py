"""A member brings a CA that has revoked a client in an earlier cluster."""

from pathlib import Path

import pytest

from bft.errors import ExitCode
from bft.governance.versions import Versions
from bft.ops.founding.new_cluster import Terms, create_cluster
from bft.ops.founding.provisioning import MemberPlan
from bft.ops.free_addresses import free_base_port
from tests.helpers.nodes.revocation_lists import sign
from tests.helpers.processes.cluster import ProcessCluster, make_patient, stop

pytestmark = pytest.mark.slow


def with_kept_ca(parent: Path, replicas: int) -> ProcessCluster:
    north = ProcessCluster(parent / "north")
    pilot = parent / "pilot"
    north.bft("member", "init", pilot, "--name", "north")
    sign(pilot, "default")
    port = str(free_base_port(4))
    north.bft("member", "init", north.directory, "--keep", pilot, "-n", str(replicas), "--base-port", port)
    return north


def is_refused(member: ProcessCluster) -> bool:
    return "revoked" in member.bft("kv", "put", "k", "v", "--cluster", member.directory, code=ExitCode.CONFIGURATION)


def test_a_founders_revocation_list_applies_from_the_start_and_in_replays(tmp_path):
    north = with_kept_ca(tmp_path, 4)
    home = north.directory
    north.bft("cluster", "found", home, home / "north.card")
    make_patient(north)
    try:
        north.up()
        assert is_refused(north)
        north.bft("kv", "put", "k", "v", "--cluster", home, "--as", "admin")
        north.bft("cluster", "down", home, "--grace", "0")
        north.up()
        assert is_refused(north)
        north.bft("journal", "sync", tmp_path / "archive", "--cluster", home, "--as", "admin", "--fresh")
        north.bft("journal", "replay", tmp_path / "archive", "--cluster", home)
    finally:
        stop(north)


def test_a_restart_in_a_later_epoch_does_not_reload_the_founding_revocations(tmp_path):
    north = with_kept_ca(tmp_path, 4)
    home = north.directory
    north.bft("cluster", "found", home, home / "north.card")
    make_patient(north)
    try:
        north.up()
        north.bft("ca", "issue", home, "eve")
        north.bft("ca", "revoke", home, "eve")
        north.bft("member", "rotate", "ca", "--cluster", home)
        north.bft("cluster", "down", home, "--grace", "0")
        north.bft("replica", "repair", north.replica(3), "--force")
        north.up()
        assert "revoked" in north.bft("kv", "get", "k", "--cluster", home, "--as", "eve", code=ExitCode.CONFIGURATION)
        north.bft("journal", "sync", tmp_path / "archive", "--cluster", home, "--as", "admin", "--fresh")
        north.bft("journal", "replay", tmp_path / "archive", "--cluster", home)
    finally:
        stop(north)


def test_a_member_joins_with_the_revocations_on_its_card(running: ProcessCluster, tmp_path):
    north = with_kept_ca(tmp_path, 0)
    home = north.directory
    north.bft("member", "join", home, running.directory)
    (home / "north.crl").unlink()
    running.bft("member", "admit", home / "north.card", "--cluster", running.directory, "--anyway")
    assert is_refused(north)


def test_a_cluster_that_would_drop_the_revocations_on_a_card_does_not_admit_it(tmp_path):
    card = with_kept_ca(tmp_path, 0).directory / "north.card"
    old = ProcessCluster(tmp_path / "old")
    create_cluster(old.directory, MemberPlan(base_port=free_base_port(4)), Terms(versions=Versions(5, 1)))
    make_patient(old)
    try:
        old.up()
        said = old.bft("member", "admit", card, "--cluster", old.directory, "--anyway", code=ExitCode.CONFIGURATION)
        assert "bft cluster upgrade" in said
    finally:
        stop(old)
