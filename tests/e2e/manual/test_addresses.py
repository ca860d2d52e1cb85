"""Operators follow "Move the cluster" in docs/operating/operate.md after all machines have moved."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from bft.ops.directory import local_epochs
from bft.ops.machines.launcher import LOG_FILE
from tests.e2e.each_member import blocks_of, by_each
from tests.helpers.processes.cluster import ProcessCluster, wait_until
from tests.helpers.processes.transcript import Transcript
from tests.helpers.repository import ROOT

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]

PAGES = ROOT / "docs" / "operating"
MEMBERS = ("east", "north", "south", "west")


@pytest.fixture
def page(tmp_path: Path) -> Iterator[Transcript]:
    with contextlib.closing(Transcript(PAGES / "operate.md", tmp_path)) as page:
        yield page


def wait_until_all_vote(directory: Path) -> None:
    wait_until(lambda: ProcessCluster(directory).status()["tolerates"] == 1)


def moved_by_epoch(directory: Path) -> list[int]:
    """Count the replicas whose agreed host is the new one, in each epoch."""
    configs = local_epochs(directory).configs
    return [sum(entry.peer.host == "127.0.0.2" for entry in config.replicas) for config in configs]


def test_a_cluster_with_a_replaced_replica_follows_its_machines_and_then_needs_no_override(page: Transcript) -> None:
    prod = page.root / "owner" / "prod"
    page.run(
        page.with_own_ports(
            "owner$ bft cluster init prod --base-port 7100 --protocol request_timeout_ms=8000\n"
            "owner$ bft cluster up prod\n"
            "owner$ bft cluster reconfigure prod --replace 3 --anyway\n"
        )
    )
    override, restart, move = blocks_of(page.sections["Move the cluster"])
    dialled = page.with_own_ports("replica 0 is dialled at 127.0.0.2:7100")
    page.run(override + dialled + page.with_own_ports(" instead of the agreed 127.0.0.1:7100; ...\n"))
    page.run(restart + "owner$ bft kv put moved yes --cluster prod\n")
    for replica in range(4):
        page.run(move.replace("--move 0", f"--move {replica}"))
    page.run(f"owner$ bft cluster addresses prod\n{dialled}, as agreed\n")
    assert moved_by_epoch(prod) == [0, 0, 1, 2, 3, 4]
    wait_until_all_vote(prod)
    page.run(
        "owner$ for replica in prod/replica-*; do cp prod/cluster.epochs $replica; done\n"
        "owner$ rm prod/addresses.toml prod/replica-*/addresses.toml\n"
    )
    page.run("owner$ bft cluster down prod\nowner$ rm -r prod/replica-1/data\n")
    page.run("owner$ bft cluster up prod\nowner$ bft kv get moved --cluster prod\nyes\n")
    wait_until_all_vote(prod)


def test_three_members_agree_on_a_move_while_the_fourth_is_lost_and_then_replace_its_replica(page: Transcript) -> None:
    founding = page.sections_of(PAGES / "consortium.md")["Found the cluster"].partition("**3. Start")[0]
    page.sections["founding"] = founding
    page.follow("founding")
    override = (
        "north$ bft cluster addresses north 127.0.0.1=127.0.0.2\n"
        "north$ bft cluster down north\n"
        "north$ bft cluster up north\n"
    )
    page.run(by_each(override, MEMBERS[:3]))
    page.run(
        "north$ bft cluster reconfigure north --move 1 --host 127.0.0.2\nwaiting for the approvals of ...\n"
        "south$ bft approve --cluster south\n"
        "  effects:   replica 1 of north moves to 127.0.0.2:...\napprove it? [y/N]: y\n"
        "east$ bft approve --cluster east\napprove it? [y/N]: y\n"
    )

    page.run("west$ bft cluster addresses west 127.0.0.1=127.0.0.2\n")
    (page.root / "west" / "west" / "replica-3" / LOG_FILE).touch()  # so that the command starts the new replica here
    page.run("west$ bft cluster reconfigure west --replace 3\nerror: ... specify --host and --base-port\n")
    page.run(
        "west$ bft cluster reconfigure west --replace 3 --host 127.0.0.2\nwaiting for the approvals of ...\n"
        + "".join(f"{member}$ bft approve --cluster {member}\napprove it? [y/N]: y\n" for member in MEMBERS[:2])
    )
    wait_until_all_vote(page.root / "east" / "east")
    assert moved_by_epoch(page.root / "east" / "east") == [0, 1, 2]
