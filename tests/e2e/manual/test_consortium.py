"""Four companies follow docs/operating/consortium.md as written, and no company alone can harm the others."""

import base64
import contextlib
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from bft.common.config import load_cluster
from bft.ops.directory import ClusterDirectory
from bft.ops.status.health import cluster_status
from tests.e2e.each_member import restore_together
from tests.e2e.hostile_member import HostileMember
from tests.e2e.writer import writing
from tests.helpers.processes.cluster import wait_until
from tests.helpers.processes.transcript import Transcript
from tests.helpers.repository import ROOT

pytestmark = pytest.mark.e2e

MEMBERS = ("east", "north", "south", "west")
#: The sections of the page and of `consortium_life.md`, in the order in which the members follow them.
CHANGES = (
    "Clients",
    "Change the policy",
    "Apply a policy file",
    "A member joins",
    "Look at the newcomer",
    "A member leaves",
    "Replace or move your replica",
    "Change your keys",
    "A member has lost everything",
    "Keys at rest",
)


@contextlib.contextmanager
def founded(root: Path) -> Iterator[Transcript]:
    with contextlib.closing(Transcript(ROOT / "docs" / "operating" / "consortium.md", root)) as page:
        page.follow("Found the cluster")
        yield page


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Transcript]:
    with founded(tmp_path_factory.mktemp("consortium")) as page:
        yield page


def home(page: Transcript, member: str) -> Path:
    return page.root / member / member


def fingerprints(page: Transcript, command: str) -> list[str]:
    outputs = [typed.output for typed in page.typed if typed.command.startswith(command)]
    return re.findall(r"^fingerprint: (.+)$", "".join(outputs), re.MULTILINE)


def leaked_keys(page: Transcript) -> list[Path]:
    """Find private keys that appear in a shared file, in any common encoding, or that two parties hold."""
    travelled = b"".join(page.travelled)
    assert b"The card of west" in travelled
    assert b"PRIVATE KEY" not in travelled
    holders: dict[bytes, str] = {}
    leaked = []
    for path in page.root.rglob("*.key"):
        text, party = path.read_bytes().splitlines()[1], path.relative_to(page.root).parts[0]
        seed = base64.b64decode(text)[-32:]
        forms = seed, seed.hex().encode(), base64.b64encode(seed), text
        if holders.setdefault(seed, party) != party or any(form in travelled for form in forms):
            leaked.append(path)
    assert len(holders) >= 5 * len(MEMBERS)  # CA, administrator, replica and two clients
    return leaked


def wait_until_all_vote(page: Transcript) -> None:
    wait_until(lambda: cluster_status(ClusterDirectory.open(home(page, "east")))["tolerates"] == 1)


def test_each_company_needs_five_commands_and_shares_only_its_card(page: Transcript) -> None:
    assert max(Counter(typed.party for typed in page.typed if typed.command.startswith("bft ")).values()) <= 5
    others = sorted(typed.command for typed in page.typed if not typed.command.startswith("bft "))
    assert others == [f"cp {member}/{member}.card ../public" for member in MEMBERS]


def test_all_companies_generate_the_same_cluster_file_and_see_its_fingerprint(page: Transcript) -> None:
    assert len({(home(page, member) / "cluster.toml").read_bytes() for member in MEMBERS}) == 1
    assert fingerprints(page, "bft cluster found") == [load_cluster(home(page, "east")).fingerprint] * 4


def test_no_private_key_is_shared_between_companies(page: Transcript) -> None:
    assert leaked_keys(page) == []


def test_a_member_cannot_gain_extra_privileges_with_its_own_keys(page: Transcript, tmp_path: Path) -> None:
    west = HostileMember(home(page, "west"), (), home(page, "north"), tmp_path)
    west.exceeds_its_rights()
    west.revokes_anothers_client()
    west.passes_as_another()
    west.forges_a_receipt()


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_members_perform_every_reconfiguration_under_load_and_then_restore_together(tmp_path: Path) -> None:
    with founded(tmp_path) as page:
        page.sections |= page.sections_of(Path(__file__).with_name("consortium_life.md"))
        with writing(home(page, "east")):
            for heading in CHANGES:
                wait_until_all_vote(page)
                page.follow(heading)
        page.run("south$ mkdir ../public/new\nsouth$ bft backup south --out ../public/new/trade.backup\n")
        restore_together(page, {"north": 7100, "south": 7101, "east": 7102, "centre": 7104})
        page.run(
            "south$ bft kv get north/price --cluster south-2\n100\n"
            "north$ bft kv put south/price 1 --cluster north-2\n"
            "error: permission_denied: north/default is not allowed to write 'south/price'; ... [not executed]\n"
        )
        first, *others = fingerprints(page, "bft restore")
        assert others == [first] * 3
        assert leaked_keys(page) == []


@pytest.mark.slow
def test_repeating_a_ca_rotation_does_not_undo_a_revocation(
    tmp_path: Path,
) -> None:
    with founded(tmp_path) as page:
        page.run(
            "north$ bft member rotate ca --cluster north\nwaiting for the approvals of ...\n"
            + approvals("east", "west")
        )
        page.run(
            "north$ bft ca revoke north default\n"
            "north$ bft member rotate ca --cluster north\n"
            "north$ bft kv get north/price --cluster north\nerror: ... revoked...\n"
        )


def approvals(*members: str) -> str:
    return "".join([f"{member}$ bft approve --cluster {member}\napprove it? [y/N]: y\n" for member in members])


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("member", MEMBERS)
def test_a_hostile_member_cannot_harm_others_with_current_or_retired_keys(member: str, tmp_path: Path) -> None:
    victim, *others = [each for each in MEMBERS if each != member]
    with founded(tmp_path) as page:
        port = next(entry.peer.port for entry in load_cluster(home(page, member)).replicas if entry.member == member)
        page.run(
            f"{member}$ bft cluster down {member}\n"
            f"{member}$ mv {member} retired\n"
            f"{member}$ bft member init {member} --base-port {port}\n"
            f"{member}$ bft member join {member} retired/cluster.toml\n"
            f"{member}$ bft cluster up {member}\n"
            f"{victim}$ bft member admit ../{member}/{member}/{member}.card --cluster {victim}\n" + approvals(*others)
        )
        wait_until_all_vote(page)
        hostile = HostileMember(home(page, member), (tmp_path / member / "retired",), home(page, victim), page.public)
        with writing(home(page, others[0])):
            hostile.exceeds_its_rights()
            hostile.revokes_anothers_client()
            hostile.passes_as_another()
            hostile.forges_a_receipt()
            hostile.locks_another_out()
            hostile.stops_the_cluster()
            hostile.misleads_a_new_client()
