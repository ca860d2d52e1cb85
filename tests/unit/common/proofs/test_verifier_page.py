"""verify.html gives the verdicts that `bft` gives, and explains them: under Node, and in a browser."""

import json
import re
import socket
from collections.abc import Iterator
from typing import Any

import msgpack
import pytest

from bft.cli.main import run
from bft.common.config.cluster import KEY_VALUE
from bft.errors import ExitCode
from bft.kv.types import Opcode
from bft.protocol.contract.canonical import dumps_in_order
from bft.protocol.contract.results import encode_ok
from bft.protocol.parameters import Parameters
from bft_crypto.digests import sha256
from tests.helpers.programs import need
from tests.helpers.proofs.chromium import Tab, chromium
from tests.helpers.proofs.vectors import PAID, Consortium, Vector, make_vectors, mended
from tests.helpers.proofs.verifiers import PAGE, Verdict, by_bft, by_page, in_node, verify, write


def is_expected(vector: Vector, verdict: Verdict) -> bool:
    if vector.refusal is None:
        return verdict.facts is not None
    return verdict.facts is None and re.search(vector.refusal, verdict.text) is not None


@pytest.fixture(scope="module")
def vectors(tmp_path_factory) -> dict[str, Vector]:
    return make_vectors(tmp_path_factory.mktemp("members"))


@pytest.fixture(scope="module")
def of_bft(vectors, tmp_path_factory) -> dict[str, Verdict]:
    directory = tmp_path_factory.mktemp("vectors")
    return {name: by_bft(vector, directory / str(at)) for at, (name, vector) in enumerate(vectors.items())}


@pytest.fixture(scope="module")
def of_page(vectors) -> dict[str, Verdict]:
    return dict(zip(vectors, by_page(vectors.values()), strict=True))


def test_the_page_names_every_operation_of_the_store():
    listed = PAGE.read_text().partition("const OPERATIONS = [")[2].partition("]")[0]
    names = re.findall(r'"(\w+)"', listed)
    assert dict(enumerate(names, 1)) == {opcode.value: opcode.name.lower() for opcode in Opcode}


# --- the commands


def test_bft_accepts_genuine_files_and_rejects_forgeries_with_the_expected_reason(vectors, of_bft):
    assert {name: verdict.text for name, verdict in of_bft.items() if not is_expected(vectors[name], verdict)} == {}


@pytest.mark.parametrize(
    ("name", "members"),
    [
        ("after three changes", "vouched for by +north, centre"),
        ("a value after three changes", "vouched for by +north, centre, east"),
        ("two commits after three changes", "member +centre"),
    ],
)
def test_bft_prints_the_signing_members_and_the_original_cluster_fingerprint(vectors, tmp_path, name, members):
    _, text = verify(vectors[name], tmp_path / "files")
    assert re.search(f"{members}\n +fingerprint +{sha256(vectors[name].cluster)[:20].hex(' ', 2)}\n", text)


def test_the_receipt_page_command_writes_the_verifier_page(tmp_path):
    assert run(["receipt", "page", "--out", str(tmp_path / "page.html")]) == ExitCode.OK
    assert (tmp_path / "page.html").read_bytes() == PAGE.read_bytes()


# --- the page's scripts


@pytest.mark.needs("node")
def test_the_page_and_the_cli_agree_on_every_test_vector(vectors, of_bft, of_page):
    assert {name: verdict.text for name, verdict in of_page.items() if not is_expected(vectors[name], verdict)} == {}
    assert {name: each.facts for name, each in of_page.items()} == {name: each.facts for name, each in of_bft.items()}


@pytest.mark.needs("node")
def test_the_page_explains_what_each_file_proves(vectors, of_page):
    texts = {name: verdict.text for name, verdict in of_page.items()}
    assert {name: text for name, text in texts.items() if not all(part in text for part in vectors[name].says)} == {}


TYPED_CALLS: dict[str, dict[str, Any]] = {
    "pay(to='south', amount=30)": {"to": "south", "amount": 30},
    "pay()": {},
    "pay(amount=-9007199254740993)": {"amount": -(2**53) - 1},
    "pay(to=[True, None, {'a': False, 'b': 'null'}], a={})": {"to": [True, None, {"a": False, "b": "null"}], "a": {}},
    """pay(to="a', amount=30, x='", amount=1)""": {"to": "a', amount=30, x='", "amount": 1},
    r"""pay(to='\'":{\\', a=1)""": {"to": "'\":{\\", "a": 1},
    r"pay(to='s\u043euth\u034f\u202e\xe9\U0001f600')": {"to": "s\u043euth\u034f\u202e\xe9\U0001f600"},
    r"pay(to='\x1b[2J\x08\n\x7f\\n')": {"to": "\x1b[2J\b\n\x7f\\n"},
}


@pytest.mark.needs("node")
def test_the_cli_and_the_page_display_typed_calls_and_results_consistently(tmp_path):
    world = Consortium(tmp_path)
    cluster = world.toml.replace(KEY_VALUE.encode(), b"ledger:Ledger")
    vectors = [
        world.true(world.receipt(0, world.request(dumps_in_order(["pay", each])), results=(result,)), cluster=cluster)
        for each in TYPED_CALLS.values()
        for result in [encode_ok(dumps_in_order(each))]
    ]
    for at, ((call, arguments), verdict) in enumerate(zip(TYPED_CALLS.items(), by_page(vectors), strict=True)):
        told = verify(vectors[at], tmp_path / str(at))[1]
        assert (f" {call}\n" in told, f" {call}\n" in verdict.text) == (True, True)
        assert f" {json.dumps(arguments, separators=(',', ':'))}\n" in told
        for name, value in arguments.items():  # shown once for the call and once for the result
            assert verdict.text.count(f"· {name}: {json.dumps(value, separators=(',', ':'))}\n") == 2


@pytest.mark.needs("node")
@pytest.mark.parametrize("selection", [b"", b',["treasury"]'])
def test_the_cli_and_the_page_show_which_user_made_a_call(tmp_path, selection):
    world = Consortium(tmp_path)
    cluster = world.toml.replace(KEY_VALUE.encode(), b"ledger:Ledger")
    vector = world.true(
        world.receipt(0, world.request(b'["pay",{},"alice"%s]' % selection), results=(encode_ok(b"1"),)),
        cluster=cluster,
    )
    for text in (verify(vector, tmp_path / "files")[1], by_page([vector])[0].text):
        assert "for its user alice" in text.replace(":", "")
        assert ("with at most the roles" in text and "treasury" in text) == bool(selection)


@pytest.mark.needs("node")
@pytest.mark.parametrize(
    ("data", "shown"),
    [('{"to":"s\u043euth\u202e"}', r'{"to":"s\u043euth\u202e"}'), ("s\u043euth\x1b[2J\n", r"'s\u043euth\x1b[2J\n'")],
)
def test_the_cli_and_the_page_display_events_identically_in_escaped_ascii(tmp_path, data, shown):
    world = Consortium(tmp_path)
    vector = world.true(world.event(PAID._replace(topic="s\u043euth/".encode(), data=data.encode()).leaf))
    for text in (verify(vector, tmp_path / "files")[1], by_page([vector])[0].text):
        assert f" {shown}\n" in text
        assert r" 's\u043euth/'" in text


@pytest.mark.needs("node")
def test_the_page_gives_no_verdict_for_an_invalid_cluster_file(vectors):
    true = vectors["after three known changes"]
    hidden = true.cluster + b'[service_options]\nnote = """\n[[replica]]\n"""\n'  # a string that looks like a table
    keys = re.findall(rb'public_key = "(\w+)"', true.cluster)
    edits = [(keys[0], keys[1]), (keys[0], b"0" * 64), (b"id = 1", b"id = 0"), (b'member = "west"', b'member = "x"')]
    clusters = [b"\xff", b"cluster = 1", b"threshold = 1\n" + true.cluster, hidden]
    clusters += [true.cluster.replace(*edit) for edit in edits]
    bad = [true._replace(cluster=cluster) for cluster in clusters] + [true._replace(epochs=true.epochs[:-1])]
    headlines = [verdict.text.split()[:3] for verdict in by_page(bad)]
    assert headlines == [["No", "verdict:", name] for name in ["cluster.toml"] * len(clusters) + ["cluster.epochs"]]


@pytest.mark.needs("node")
def test_the_page_uses_the_same_protocol_defaults_as_bft():
    default = Parameters(n=4)
    assert in_node([])["defaults"] == {"checkpoint_interval": default.checkpoint_interval, "window": default.window}


@pytest.mark.needs("node")
@pytest.mark.slow
@pytest.mark.parametrize(
    "name", ["after a member joined", "a long value", "a hidden commit", "a put afterwards", "an event"]
)
def test_both_verifiers_reject_a_file_with_a_tampered_byte(vectors, tmp_path, name):
    true = vectors[name]
    content = msgpack.unpackb(true.proof)[2]
    contents = [content[:at] + bytes([byte ^ 0x80 >> at % 8]) + content[at + 1 :] for at, byte in enumerate(content)][
        ::3
    ]
    changed = [true._replace(proof=mended(true.proof, each)) for each in contents]
    assert not any(by_bft(vector, tmp_path / str(at)).facts for at, vector in enumerate(changed))
    assert not any(verdict.facts for verdict in by_page(changed))


# --- in a browser


@pytest.fixture(scope="module")
def browser(tmp_path_factory) -> Iterator[Tab]:
    need("chromium")
    with chromium(tmp_path_factory.mktemp("profile")) as tab:
        yield tab


@pytest.fixture
def tab(browser: Tab) -> Tab:
    browser.open(PAGE)
    return browser


def shown(tab: Tab) -> tuple[str, str]:
    """The tone and the text of the verdict, once there is one."""
    tone, text = tab.evaluate("""(async () => {
        const verdict = document.getElementById("verdict");
        while (!verdict.className) await new Promise((resolve) => setTimeout(resolve, 5));
        const parts = [...verdict.querySelectorAll("h2, p, dt, dd")];
        const lines = parts.map((part) => part.innerText + (part.tagName === "DT" ? ": " : "\\n"));
        return [verdict.className, lines.join("")];
    })()""")
    return tone, text


@pytest.mark.slow
def test_the_browser_agrees_with_the_cli_on_every_dropped_file(vectors, of_bft, tab, tmp_path):
    for at, (name, vector) in enumerate(vectors.items()):
        tab.click("#clear")
        tab.drop("header", *write(vector, tmp_path / str(at)))
        tone, text = shown(tab)
        facts = of_bft[name].facts
        refused = "unusable" if "has format version" in of_bft[name].text else "invalid"
        assert tone == (refused if facts is None else "valid"), (name, text)
        assert is_expected(vector, Verdict(text, facts)), (name, text)
        proven = () if facts is None else (facts["fingerprint"], *[f"{member} (" for member in facts["members"]])
        assert [part for part in (*vector.says, *proven) if part not in text] == [], (name, text)


@pytest.mark.slow
def test_choosing_an_additional_file_updates_the_verdict(vectors, tab, tmp_path):
    epochs, cluster, proof = write(vectors["retired keys beyond their epoch"], tmp_path / "files")
    tab.choose("#choose", proof)
    tab.choose("#choose", cluster)
    assert shown(tab)[0] == "valid"
    tab.choose("#choose", epochs)
    tab.evaluate("reading")
    assert shown(tab)[0] == "invalid"


@pytest.mark.slow
def test_dropping_two_proofs_together_gives_no_verdict(vectors, tab, tmp_path):
    _, forged = write(vectors["another name"], tmp_path / "forged")
    tab.drop("header", forged, *write(vectors["a put"], tmp_path / "true"))
    assert shown(tab)[1].startswith("No verdict: too many files")


@pytest.mark.slow
def test_hostile_text_is_never_rendered_as_html(vectors, tab, tmp_path):
    cluster, proof = write(vectors["hostile text"], tmp_path / "files")
    tab.drop("header", cluster, proof.rename(proof.with_name("<img src=x>")))
    assert "<img src=x" in shown(tab)[1]
    assert tab.evaluate("document.images.length") == 0


@pytest.mark.slow
def test_the_page_cannot_reach_the_network(tab):
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"http://127.0.0.1:{server.getsockname()[1]}/"
        tab.evaluate(f"fetch('{url}', {{mode: 'no-cors', signal: AbortSignal.timeout(2000)}}).catch(() => null)")
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()
