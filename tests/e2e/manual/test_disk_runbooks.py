"""Four members with the default policy follow the runbooks about disks in troubleshooting.md as written."""

import contextlib
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

import bft
from bft.errors import ApplicationError
from bft.ops.directory import ClusterDirectory
from bft.ops.machines import launcher
from bft.ops.status.health import cluster_status
from bft.ops.status.observation import observe
from tests.e2e.each_member import blocks_of, by_each, restore_together
from tests.helpers.processes.cluster import ProcessCluster, wait_until
from tests.helpers.processes.full_disks import fill
from tests.helpers.processes.transcript import Transcript
from tests.helpers.repository import ROOT

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

MEMBERS = ("east", "north", "south", "west")
WAIT_S = 60.0
PAGES = ROOT / "docs" / "operating"


@pytest.fixture
def page(tmp_path: Path) -> Iterator[Transcript]:
    """The cluster has been founded but not started."""
    with contextlib.closing(Transcript(PAGES / "troubleshooting.md", tmp_path)) as page:
        founding = page.sections_of(PAGES / "consortium.md")["Found the cluster"].partition("**3. Start")[0]
        page.sections["founding"] = founding.replace(" --policy ../public/policy.toml", "")
        page.follow("founding")
        yield page


def start(page: Transcript) -> None:
    page.run("".join(f"{member}$ bft cluster up {member}\n" for member in MEMBERS))


def data_of(page: Transcript, member: str) -> Path:
    return next((page.root / member / member).glob("replica-*/data"))


def test_two_surviving_replicas_suffice_to_restore_every_acknowledged_write(page: Transcript) -> None:
    start(page)
    with bft.sync.connect(page.root / "west" / "west", timeout=WAIT_S) as client:
        for number in range(140):  # beyond a checkpoint
            client.put(b"west/%d" % number, b"precious")
    page.run(
        "north$ bft ca issue north alice\n"
        "north$ bft ca revoke north alice\n"
        "north$ bft kv put north/last word --receipt last.receipt --cluster north\n"
        "north$ bft backup north --out own.backup\n"
        "...the right to read all keys; backing up from the files of replica 1...\n"
    )
    for member in ("east", "west"):
        page.run(f"{member}$ bft cluster down {member} --grace 0\n")
        shutil.rmtree(data_of(page, member))

    stop, back_up, verify = blocks_of(page.sections["More than f disks are lost"])
    page.run(by_each(stop, MEMBERS) + back_up + verify + "a backup cannot prove that it is the latest: ...\n")
    restore_together(page, {"north": 7100, "south": 7101, "east": 7102, "west": 7103})
    page.run("west$ bft audit --cluster west-2\n... restore the state of trade-... after batch ...\n")

    restores = "".join(typed.output for typed in page.typed if typed.command.startswith("bft restore"))
    first, *others = re.findall(r"^fingerprint: (.+)$", restores, re.MULTILINE)
    assert others == [first] * 3
    with bft.sync.connect(page.root / "west" / "west-2", timeout=WAIT_S) as client:
        assert len(client.range(b"west/", b"west0").items) == 140
    page.run(
        "north$ bft kv get north/last --cluster north-2\nword\n"
        "north$ bft kv put south/price 1 --cluster north-2\nerror: permission_denied: ...\n"
        "north$ bft kv get north/last --cluster north-2 --as alice\nerror: ... revoked...\n"
        "north$ bft receipt verify last.receipt --cluster north/cluster.toml\n"
    )


@pytest.fixture
def small(page: Transcript) -> Iterator[Transcript]:
    """A running cluster in which each replica has a 60 MB disk."""
    with contextlib.ExitStack() as mounted:
        for member in MEMBERS:
            command = ["mount", "-t", "tmpfs", "-o", "size=60m", "none", str(data_of(page, member))]
            done = subprocess.run(command, capture_output=True, check=False)
            if done.returncode:
                pytest.skip(f"mount is not allowed here: {done.stderr.decode().strip()}")
            mounted.callback(subprocess.check_call, ["umount", "--lazy", data_of(page, member)])
        start(page)
        yield page


def blocks_under(page: Transcript, heading: str) -> list[str]:
    part = page.sections["A full disk"].partition(f"### {heading}\n")[2].partition("\n### ")[0]
    return blocks_of(part)


def all_refuse_writes(directory: Path) -> bool:
    return all(each.status.disk.writes_refused for each in observe(ClusterDirectory.open(directory)))


def test_a_member_frees_full_disks_by_deleting_its_own_keys(small: Transcript) -> None:
    north, value = ProcessCluster(small.root / "north" / "north"), os.urandom(900_000)
    (small.root / "north" / "report.pdf").write_bytes(value)
    with bft.sync.connect(north.directory, timeout=WAIT_S) as client:
        with pytest.raises(ApplicationError, match="disk"):  # noqa: PT012 (any of the writes may be the last)
            for number in range(60):
                client.put(b"north/old/%d" % number, value)
        for member in MEMBERS:  # so that the next checkpoint does not end the shortage
            fill(data_of(small, member), but=2 << 20)
    wait_until(lambda: all_refuse_writes(north.directory))  # a checkpoint may have ended the shortage before the fill
    (remedy,) = blocks_under(small, "The cluster refuses writes")
    write = "north$ cat report.pdf | bft kv put north/report - --cluster north\n"
    small.run(
        f"{write}error: disk_full: ...\n"
        "north$ bft cluster status north\ncluster trade-... makes progress, but refuses writes that add data...\n"
    )
    deleting, compacting = remedy.split("revision 57\n")
    small.run(deleting + "revision ...\n")
    small.run(compacting.replace("57", small.typed[-1].output.split()[-1]))
    wait_until(lambda: "refuses" not in north.bft("cluster", "status", north.directory))
    small.run(f"{write}revision ...\n")


def test_a_replica_stopped_by_a_full_disk_recovers_on_a_larger_one(small: Transcript) -> None:
    north = ClusterDirectory.open(small.root / "north" / "north")
    for member in MEMBERS[:3]:
        subprocess.check_call(["mount", "-o", "remount,size=1g", data_of(small, member)])
    log = data_of(small, "west").with_name("replica.log")
    with bft.sync.connect(north.directory, timeout=WAIT_S) as client:
        for number in range(100):
            client.put(b"north/%d" % number, os.urandom(900_000))
    wait_until(lambda: re.search(r"^error: .*(full|space)", log.read_text(), re.MULTILINE) is not None)
    wait_until(lambda: launcher.find(log.parent) is None)  # `bft cluster up` leaves a running process alone
    subprocess.check_call(["mount", "-o", "remount,size=1g", data_of(small, "west")])
    (remedy,) = blocks_under(small, "A replica has stopped")
    small.run(remedy)
    wait_until(lambda: len({row["last_executed"] for row in cluster_status(north)["replicas"]}) == 1)
    assert cluster_status(north)["tolerates"] == 1
