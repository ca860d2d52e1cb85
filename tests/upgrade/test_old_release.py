"""The real release 0.6.0 and today's code in one cluster under load; tests/upgrade/scenario.py has the steps."""

import itertools
import os
from pathlib import Path
from typing import Final

import pytest

from bft.ops.directory import ClusterDirectory
from bft.ops.free_addresses import free_base_port
from bft.ops.status.observation import observe
from tests.helpers.processes.cluster import ProcessCluster, stop, wait_until
from tests.helpers.processes.old_releases import NEW, MissingHistory, Release, old_release
from tests.helpers.processes.shop import SERVICE, ShopCode
from tests.helpers.programs import skip_unless_required
from tests.upgrade import changelog, scenario
from tests.upgrade.mixed_cluster import PATIENT
from tests.upgrade.workloads import STORE, TYPED, Workload

pytestmark = pytest.mark.e2e

ROUNDS: Final = int(os.environ.get("UPGRADE_ROUNDS", "3"))  # of the slow test


@pytest.fixture(scope="module")
def old() -> Release:
    try:
        return old_release()
    except MissingHistory as error:
        skip_unless_required(str(error))


@pytest.mark.parametrize("workload", [STORE, pytest.param(TYPED, marks=pytest.mark.slow)], ids=lambda each: each.name)
@pytest.mark.timeout(1800)
def test_upgrading_from_the_old_release_under_load_fails_no_call(
    old: Release, workload: Workload, tmp_path: Path
) -> None:
    """The load is light, checkpoints are frequent and the replicas keep few batches, so that each step is short."""
    protocol = {"checkpoint_interval": 8, "window": 32, "archive_batches_max": 16}
    form = scenario.Form(protocol, pause_s=2, first_upgraded=[(1, 3)])
    scenario.run(old, workload, form, tmp_path)


@pytest.mark.parametrize("workload", [STORE, TYPED], ids=lambda each: each.name)
@pytest.mark.slow
@pytest.mark.timeout(600 + 600 * ROUNDS)
def test_a_cluster_with_the_default_parameters_survives_several_upgrades_and_rollbacks(
    old: Release, workload: Workload, tmp_path: Path
) -> None:
    pairs = itertools.cycle([(0, 1), (2, 0), (3, 2), (1, 3), (0, 3), (2, 1)])
    form = scenario.Form(protocol={}, pause_s=0.02, first_upgraded=list(itertools.islice(pairs, ROUNDS)))
    scenario.run(old, workload, form, tmp_path)


@pytest.mark.parametrize("workload", [STORE, TYPED], ids=lambda each: each.name)
@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_a_consortium_follows_the_changelog_word_by_word_and_no_call_fails(
    old: Release, workload: Workload, tmp_path: Path
) -> None:
    changelog.follow(old, workload, tmp_path)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_a_service_release_that_is_waiting_during_the_upgrade_takes_effect_afterwards(
    old: Release, tmp_path: Path
) -> None:
    code = ShopCode(tmp_path / "code")
    old = old.with_service(code.directory)
    new = NEW.with_service(code.directory)
    shop = ProcessCluster(tmp_path / "c")
    upgrade = ("cluster", "upgrade", shop.directory, *PATIENT)
    try:
        old.bft("cluster", "init", shop.directory, "--service", SERVICE, "--base-port", str(free_base_port(4)))
        old.bft("cluster", "up", shop.directory, *PATIENT)
        code.install(version=2)
        old.bft("cluster", "down", shop.directory, "--replica", "3")  # so that the next command restarts nobody
        assert "takes effect once" in old.bft(*upgrade)

        old.bft("cluster", "down", shop.directory)
        new.bft("cluster", "up", shop.directory, *PATIENT)
        cluster = ClusterDirectory.open(shop.directory)
        wait_until(lambda: all(each.status.execution.active.endswith(".2") for each in observe(cluster)))

        old.bft("cluster", "restart", shop.directory, *PATIENT)  # a rollback reads what today's code has written
        assert {each.status.version for each in observe(cluster)} == {old.version}
    finally:
        stop(shop)
