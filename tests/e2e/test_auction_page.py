"""docs/coding/auction.md on real processes; the slow test adds a real OpenID Connect provider and Chromium."""

import contextlib
import shutil
import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from uuid import UUID

import pytest
from auction import BID, Auction

import bft.sync
from bft.ops.free_addresses import free_base_port
from bft.sealing import SealingKey, unseal
from tests.e2e.harness import ENVIRONMENT, ROOT, Cluster, wait_until
from tests.e2e.transcript import Transcript
from tests.unit.proofs.chromium import Tab, chromium

pytestmark = pytest.mark.e2e

PROVIDER = "oidc-provider@9.16.1"


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The example's copy, with a running cluster `market`."""
    monkeypatch.setitem(ENVIRONMENT, "PATH", f"{Path(sys.executable).parent}:{ENVIRONMENT['PATH']}")
    with contextlib.closing(Transcript(ROOT / "docs" / "coding" / "auction.md", tmp_path)) as page:
        shutil.copytree(ROOT / "docs" / "examples" / "auction", tmp_path / "owner")
        page.follow("Run it")
        yield tmp_path / "owner"
        page.follow("Stop")


def test_the_page_is_true_and_the_status_counts_each_operation(folder: Path) -> None:
    market = Cluster(folder / "market")
    market.bft(
        "call",
        "reveal",
        f"id={UUID(int=1)}",
        "bidder=x",
        f'opening={{"salt":"{"A" * 43}=","json":""}}',
        "--cluster",
        market.directory,
        code=1,
    )
    expected = {"offer": {"calls": 1, "refusals": 0}, "reveal": {"calls": 1, "refusals": 1}}
    wait_until(lambda: expected.items() <= market.status()["service"]["operations"].items())
    assert market.status()["service"]["version"] == 2


@contextlib.contextmanager
def serving(folder: Path, *command: str) -> Iterator[None]:
    """Run a server, which prints a line once it listens."""
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        try:
            assert process.stdout
            assert any(b"serving" in line.lower() for line in process.stdout)
            yield
        finally:
            process.terminate()


def await_text(tab: Tab, text: str) -> None:
    def is_shown() -> bool:
        with contextlib.suppress(AssertionError):  # between two pages
            return text in tab.evaluate("document.body.innerText")
        return False

    wait_until(is_shown)


@pytest.mark.slow
@pytest.mark.needs("chromium", "node", "npm")
def test_a_person_logs_in_seals_a_bid_in_the_browser_that_the_notary_can_open_and_reveals_it(folder: Path) -> None:
    subprocess.run(["npm", "install", "--silent", "--prefix", folder, PROVIDER], check=True)
    port = free_base_port(3)
    gateway, issuer, origin = [f"http://127.0.0.1:{port + each}" for each in range(3)]
    settings = folder / "page" / "settings.js"
    settings.write_text(
        settings.read_text().replace("http://127.0.0.1:8080", gateway).replace("http://127.0.0.1:8081", issuer)
    )
    options = (
        "--listen",
        f"127.0.0.1:{port}",
        "--oidc-issuer",
        issuer,
        "--oidc-audience",
        "auction",
        "--allow-origin",
        origin,
    )
    lot = UUID(int=7)
    with (
        serving(folder, "node", "provider.mjs", str(port + 1), f"{origin}/"),
        serving(folder, sys.executable, "-m", "bft.cli.main", "http", "market", "--as", "portal", *options),
        serving(folder / "page", sys.executable, "-um", "http.server", str(port + 2), "--bind", "127.0.0.1"),
        chromium(folder / "profile") as tab,
        bft.sync.connect(folder / "market") as client,
    ):
        tab.call("Page.navigate", url=origin)
        await_text(tab, "Sign-in")
        tab.evaluate("const form = document.forms[0]; form.login.value = form.password.value = 'alice'; form.submit()")
        await_text(tab, "Authorize")
        tab.evaluate("document.forms[0].submit()")
        await_text(tab, "You are user owner/alice.")

        auction = client.service(Auction)
        auction.offer(lot, "Clock", "owner", Decimal(50), datetime.now(UTC) + timedelta(seconds=20), timedelta(hours=1))
        await_text(tab, "Clock")
        tab.evaluate(f"document.querySelector('[id=\"{lot}\"] input').value = '70.5'")
        tab.click(f'[id="{lot}"] button')
        await_text(tab, "Your bid of 70.5 is sealed.")
        (item,) = auction.sealed_bids(lot).items
        key = SealingKey.load(next((folder / "market").glob("sealing-*.key")))
        assert unseal(BID, item.row, (str(lot), "user owner/alice"), key)[0].price == Decimal("70.50")

        await_text(tab, "Reveal")
        tab.click(f'[id="{lot}"] button')
        await_text(tab, "70.50 of user owner/alice")
        told = subprocess.check_output([sys.executable, "notary.py", "market", str(lot)], cwd=folder, text=True)
        assert told == "user owner/alice has bid 70.50\n"
