"""docs/coding/examples.md#an-auction on real processes; the slow test adds OpenID Connect, nginx and Chromium."""

import contextlib
import json
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from uuid import UUID

import jwt
import pytest
from auction import BID, Auction

import bft.sync
from bft.ops.free_addresses import free_base_port
from bft.sealing import SealingKey, unseal
from tests.helpers.processes.cluster import ProcessCluster, serving, wait_until
from tests.helpers.processes.transcript import Transcript, example
from tests.helpers.proofs.chromium import Tab, chromium
from tests.helpers.repository import ROOT

pytestmark = pytest.mark.e2e

PROVIDER = "oidc-provider@9.16.1"
GROUPS = {"alice": [str(UUID(int=number)) for number in range(200)], "bob": ["visitors"]}  # the claim of each user
GATEWAY_OPTIONS = ["--as", "portal", "--oidc-audience", "auction", "--oidc-client", "auction"]
GATEWAY_OPTIONS += ["--oidc-role", f"{UUID(int=199)}=trader"]
# Only the file locations differ from nginx's defaults.
NGINX = """
daemon off; master_process off; pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    server { %s }
}
"""


@pytest.fixture
def folder(page: Transcript) -> Path:
    """The example's copy, with a running cluster `market`."""
    return page.root / "owner"


@pytest.fixture
def page(tmp_path: Path) -> Iterator[Transcript]:
    with example("An auction", "auction", tmp_path) as page:
        yield page
        page.follow("Stop")


def test_the_auction_page_works_and_the_status_counts_each_operation(folder: Path) -> None:
    market = ProcessCluster(folder / "market")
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


@pytest.mark.needs("sqlite3")
def test_the_reporting_page_works_as_written(page: Transcript) -> None:
    page.sections |= page.sections_of(ROOT / "docs" / "coding" / "reporting.md")
    page.follow("Copy the auction")
    market = ProcessCluster(page.root / "owner" / "market")
    refusal = market.bft("copy", "--cluster", market.directory, "--to", page.root / "refused.db", "--once", code=3)
    assert "bft policy grant NAME --read '*'" in refusal


def await_text(tab: Tab, text: str) -> None:
    def is_shown() -> bool:
        with contextlib.suppress(AssertionError):  # between two pages
            return text in tab.evaluate("document.body.innerText")
        return False

    wait_until(is_shown)


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextlib.contextmanager
def nginx(folder: Path, port: int, gateway: str) -> Iterator[None]:
    """Run nginx in front of the gateway, with the lines from the manual."""
    (lines,) = re.findall(r"```nginx\n(.*?)```", (ROOT / "docs" / "coding" / "http.md").read_text(), re.DOTALL)
    lines = lines.replace("listen 443", f"listen 127.0.0.1:{port}").replace("127.0.0.1:8080", gateway)
    (folder / "nginx.conf").write_text(NGINX % lines)
    certify = ["openssl", "req", "-x509", "-noenc", "-subj", "/CN=shop", "-keyout", "shop.key", "-out", "shop.crt"]
    subprocess.run(certify, cwd=folder, check=True, capture_output=True)
    with subprocess.Popen(["nginx", "-p", folder, "-c", "nginx.conf", "-e", "stderr"]) as process:
        try:
            wait_until(lambda: is_listening(port))
            yield
        finally:
            process.terminate()


@pytest.fixture
def origin(folder: Path) -> Iterator[str]:
    """The URL of the page, whose provider is running and whose gateway is behind nginx."""
    subprocess.run(["npm", "install", "--silent", "--prefix", folder, PROVIDER], check=True)
    port = free_base_port(4)
    proxy = f"https://127.0.0.1:{port}"
    issuer, page = [f"http://127.0.0.1:{port + each}" for each in (1, 2)]
    gateway = f"127.0.0.1:{port + 3}"
    settings = folder / "page" / "settings.js"
    settings.write_text(
        settings.read_text().replace("http://127.0.0.1:8080", proxy).replace("http://127.0.0.1:8081", issuer)
    )
    options = ["--listen", gateway, "--oidc-issuer", issuer, "--allow-origin", page, *GATEWAY_OPTIONS]
    with (
        serving(folder, "node", "provider.mjs", str(port + 1), f"{page}/", json.dumps(GROUPS)),
        serving(folder, sys.executable, "-m", "bft.cli.main", "http", "market", *options),
        serving(folder / "page", sys.executable, "-um", "http.server", str(port + 2), "--bind", "127.0.0.1"),
        nginx(folder, port, gateway),
    ):
        yield page


# Adds a header to the page's calls, as a tracing library does, and remembers the token and the subscriptions.
TRACING = """
const plainFetch = fetch;
window.subscriptions = [];
window.fetch = (url, options) => {
  if (String(url).includes("news/&")) subscriptions.push(options.signal);
  if (options?.headers?.Authorization) {
    window.authorization = options.headers.Authorization;
    options.headers.traceparent = `00-${"1".repeat(32)}-${"2".repeat(16)}-01`;
  }
  return plainFetch(url, options);
};
"""


@contextlib.contextmanager
def logged_in(folder: Path, origin: str, user: str) -> Iterator[Tab]:
    """Open the page in the user's own browser, and log in."""
    with chromium(folder / f"profile-{user}") as tab:
        tab.call("Security.setIgnoreCertificateErrors", ignore=True)
        tab.call("Page.addScriptToEvaluateOnNewDocument", source=TRACING)
        tab.call("Page.navigate", url=origin)
        await_text(tab, "Sign-in")
        tab.evaluate(f"const form = document.forms[0]; form.login.value = form.password.value = {user!r}")
        tab.evaluate("document.forms[0].submit()")
        await_text(tab, "Authorize")
        tab.evaluate("document.forms[0].submit()")
        await_text(tab, f"You are user owner/{user}.")
        token = tab.evaluate("authorization").removeprefix("Bearer ")
        assert jwt.decode(token, options={"verify_signature": False}).get("groups") == GROUPS.get(user)
        yield tab


def press_button(tab: Tab, lot: UUID) -> None:
    tab.evaluate(f"document.querySelector('[id=\"{lot}\"] button').click()")


def bid(tab: Tab, lot: UUID, price: str) -> None:
    tab.evaluate(f"document.querySelector('[id=\"{lot}\"] input').value = {price!r}")
    press_button(tab, lot)


# Stands in for the provider and the gateway.  It holds back all lots but the open one until `loadTheRest` is called.
SLOW_GATEWAY = """
sessionStorage.state = "known";
const rest = new Promise((resolve) => (window.loadTheRest = resolve));
const lot = { title: "Clock", floor: "50.00", closes: "2999-01-01T00:00:00Z", status: "open", winner: null };
const sold = { ...lot, title: "A cabinet of walnut", status: "settled", price: "1200.00", winner: "user owner/alice" };
const lots = { open: [lot], closed: [], settled: Array(40).fill(sold) };
window.fetch = async (url, options) => {
  if (!url.includes("/find")) return Response.json({ token_endpoint: "token", id_token: "token" });
  const { status, cursor } = JSON.parse(options.body);
  if (status !== "open") await rest;
  if (status === "settled" && !cursor) return Response.json({ items: [], cursor: "second page" });
  return Response.json({ items: lots[status].map((row, number) => ({ key: status + number, row })) });
};
"""


@pytest.mark.slow
@pytest.mark.needs("chromium")
def test_the_button_stays_in_its_place_while_other_lots_load(tmp_path: Path) -> None:
    port = free_base_port(1)
    files = ROOT / "docs" / "examples" / "auction" / "page"
    place = "document.querySelector('button').getBoundingClientRect().toJSON()"
    with (
        serving(files, sys.executable, "-um", "http.server", str(port), "--bind", "127.0.0.1"),
        chromium(tmp_path / "profile") as tab,
    ):
        tab.call("Page.addScriptToEvaluateOnNewDocument", source=SLOW_GATEWAY)
        tab.call("Page.navigate", url=f"http://127.0.0.1:{port}/?state=known")
        await_text(tab, "Clock")
        before = tab.evaluate(place)
        tab.evaluate("loadTheRest()")
        await_text(tab, "walnut")
        assert tab.evaluate(place) == before


def refusal_of_a_huge_token(tab: Tab) -> object:
    """Return the error code that the page reads when it sends a token of 70 kB."""
    return tab.evaluate("""
        import("./settings.js")
          .then(({ GATEWAY }) => fetch(`${GATEWAY}/whoami`, { headers: { Authorization: "x".repeat(70000) } }))
          .then((response) => response.json())
          .then((failure) => failure.code)
    """)


# The answer to a call while six more subscriptions are open.
CROWDED_CALL = """
import("./settings.js").then(async ({ GATEWAY }) => {
  const options = () => ({ headers: { Authorization: authorization }, signal: AbortSignal.timeout(20000) });
  const subscribe = (key) => fetch(`${GATEWAY}/subscribe?prefix=news/${key}/`, options());
  window.streams = await Promise.all([..."123456"].map(subscribe));
  return (await fetch(`${GATEWAY}/whoami`, { ...options(), method: "POST" })).json();
})
"""
# The next bid reaches the gateway, but its response is replaced by a proxy's.
BAD_PROXY = """{
  const working = fetch;
  window.fetch = async (url, options) => {
    const response = await working(url, options);
    if (!url.endsWith("/bid")) return response;
    window.fetch = working;
    return new Response("<h1>Bad Gateway</h1>", { status: 502 });
  };
}"""


def set_hidden(tab: Tab, *, is_hidden: bool) -> None:
    tab.evaluate(f"""
        Object.defineProperty(document, "hidden", {{ value: {json.dumps(is_hidden)}, configurable: true }})
          .dispatchEvent(new Event("visibilitychange"))
    """)


@pytest.mark.slow
@pytest.mark.needs("chromium", "nginx", "node", "npm", "openssl")
def test_a_browser_user_can_log_in_and_seal_and_reveal_a_bid(folder: Path, origin: str) -> None:
    lot = UUID(int=7)
    with logged_in(folder, origin, "alice") as tab, bft.sync.connect(folder / "market") as client:
        assert refusal_of_a_huge_token(tab) == "too_large"
        assert tab.evaluate(CROWDED_CALL) == "user owner/alice"

        auction = client.service(Auction)
        set_hidden(tab, is_hidden=True)
        assert tab.evaluate("subscriptions.map((signal) => signal.aborted)") == [True]
        auction.offer(lot, "Clock", "owner", Decimal(50), datetime.now(UTC) + timedelta(seconds=20), timedelta(hours=1))
        set_hidden(tab, is_hidden=False)
        await_text(tab, "Clock")
        bid(tab, lot, "60")
        await_text(tab, "Your bid of 60 is sealed.")
        tab.evaluate(BAD_PROXY)
        bid(tab, lot, "70.5")
        await_text(tab, "the outcome is unknown")
        (item,) = auction.sealed_bids(lot).items
        key = SealingKey.load(next((folder / "market").glob("sealing-*.key")))
        assert unseal(BID, item.row, (str(lot), "user owner/alice"), key)[0].price == Decimal("70.50")

        await_text(tab, "Reveal")
        press_button(tab, lot)
        await_text(tab, "70.50 of user owner/alice")
        told = subprocess.check_output([sys.executable, "notary.py", "market", str(lot)], cwd=folder, text=True)
        assert told == "user owner/alice has bid 70.50\n"

        other = UUID(int=8)
        auction.offer(other, "Vase", "owner", Decimal(50), datetime.now(UTC) + timedelta(hours=1), timedelta(hours=1))
        with logged_in(folder, origin, "bob") as without_role:
            await_text(without_role, "Vase")
            bid(without_role, other, "60")
            await_text(without_role, "does not have the role trader")
        assert not auction.sealed_bids(other).items
