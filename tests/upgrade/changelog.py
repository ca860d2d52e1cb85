"""Four members follow the changelog's upgrade under load.  Each has its own installations, made by pip."""

import re
import sys
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final

from bft.common.config import load_cluster
from bft.protocol.rules.versions import NEWEST
from tests.helpers.processes.cluster import ENVIRONMENT, wait_until
from tests.helpers.processes.old_releases import NEW, SWITCHED_EXECUTION, Release, set_execution, unpack_old_sources
from tests.helpers.processes.transcript import Transcript
from tests.helpers.repository import ROOT
from tests.upgrade.depot_copy import copy_depot
from tests.upgrade.load import Load
from tests.upgrade.mixed_cluster import Status, status_at
from tests.upgrade.workloads import Workload

_PAGE: Final = ROOT / "docs" / "CHANGELOG.md"
_MEMBERS: Final = ("north", "south", "east", "west")
_POLICIES: Final = {
    # As under a consortium's default policy, no administrator may read all keys, which matters for the backups.
    "store": """
        access_control = true
        roles.user = {readwrite = ["*"]}
        grants."north/default" = ["user"]
    """,
    "typed": "access_control = false",  # the depot would not let the clients subscribe
}


def follow(old: Release, workload: Workload, folder: Path) -> None:
    section = _PAGE.read_text().partition("### Upgrading from 0.6\n")[2].partition("\n##")[0]
    blocks = re.findall(r"^```\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
    code = folder / "code"
    copy_depot(code)
    (folder / "bft").symlink_to(ROOT)
    north = folder / "north" / "north"
    with closing(Transcript(_PAGE, folder)) as page, closing(Load(workload, folder, pause_s=0.5)) as load:
        _install_old_release(page, code)
        _found(page, workload)
        load.start(old.with_service(code), north)
        _wait_under(load, lambda: all(status["stable_checkpoint"]["seq"] for status in _statuses(north)))
        assert _versions_of_execution(north) == {str(SWITCHED_EXECUTION)}

        for block in blocks:
            for member in _MEMBERS if "cluster restart" in block else ["north"]:  # the others repeat that step
                page.run(block.replace("north", member).replace("python3.14", sys.executable))
        assert {status["version"] for status in _statuses(north)} == {NEW.version}
        load.start(NEW.with_service(code), north)  # the old clients keep running, as if they had been forgotten
        wait_until(lambda: _versions_of_execution(north) == {str(NEWEST)})

        since_ns = time.monotonic_ns()
        _wait_under(load, lambda: load.has_every_client_worked(since_ns))
        load.finish()
        load.assert_linearizable()
        load.assert_events_agree()


def _wait_under(load: Load, condition: Callable[[], bool]) -> None:
    def holds() -> bool:
        load.assert_running()
        load.hurry()
        return condition()

    wait_until(holds)


def _install_old_release(page: Transcript, code: Path) -> None:
    unpack_old_sources(page.root / "old")
    path = ENVIRONMENT["PATH"]
    for member in _MEMBERS:
        page.run(
            f"{member}$ {sys.executable} -m venv --without-pip venv\n"
            f"{member}$ export PATH=$PWD/venv/bin:{path} PYTHONPATH={code}\n"
            f"{member}$ {sys.executable} -m pip --python venv install --no-compile ../old\n"
        )


def _found(page: Transcript, workload: Workload) -> None:
    (page.public / "policy.toml").write_text(_POLICIES[workload.name])
    for number, member in enumerate(_MEMBERS):
        page.run(page.with_own_ports(f"{member}$ bft member init {member} --base-port 710{number}\n"))
        page.run(f"{member}$ cp {member}/{member}.card ../public\n")
    options = f"--name trade --service {workload.implementation} --policy ../public/policy.toml --anyway"
    for member in _MEMBERS:
        page.run(f"{member}$ bft cluster found {member} ../public/*.card {options}\n")
        set_execution(page.root / member / member, SWITCHED_EXECUTION)
        page.run(f"{member}$ bft cluster up {member} --timeout 120\n")


def _statuses(directory: Path) -> list[Status]:
    statuses = []
    for replica in load_cluster(directory).replicas:
        status = status_at(replica.admin)
        assert status is not None
        statuses.append(status)
    return statuses


def _versions_of_execution(directory: Path) -> set[str]:
    return {status["execution"]["active"].partition(".")[0] for status in _statuses(directory)}
