"""docs/reference/protocol.md matches the code.

Run `python tests/unit/common/codec/test_document.py` to regenerate the example.
"""

import pytest

from bft.common.codec import WIRE_VERSIONS, Limits, MessageType, encode_frame
from bft.common.codec.signer import KeySigner
from bft.protocol.messages import NULL_DIGEST, Batch, Commit, ReplyStatus, Request, RequestKind
from bft.protocol.parameters import Parameters
from bft_crypto.keys import PrivateKey
from bft_crypto.signatures import Domain
from tests.helpers.repository import ROOT

DOCUMENT = ROOT / "docs" / "reference" / "protocol.md"


def worked_example():
    """One COMMIT of replica 2, and the digest of a batch of one request, from fixed seeds."""
    domain = Domain("demo-00000000", 1)
    key, client = PrivateKey(bytes([2]) * 32), PrivateKey(bytes([0xC1]) * 32)
    message = Request(client.public.raw, 1, 1, 0, RequestKind.APPLICATION, (b"hello",))
    request = KeySigner(client, domain).sign(message)
    batch = Batch(1_700_000_000_000_000_000, (request,))
    commit = KeySigner(key, domain).sign(Commit(view=4, seq=300, digest=batch.digest, replica=2))
    lines = {
        "client seed": bytes([0xC1]) * 32,
        "client key": client.public.raw,
        "REQUEST payload": request.payload,
        "REQUEST signature": request.signature,
        "request digest": request.digest,
        "batch digest": batch.digest,
        "null batch digest": NULL_DIGEST,
        "replica seed": bytes([2]) * 32,
        "replica key": key.public.raw,
        "COMMIT payload": commit.payload,
        "signing input": domain.signing_input(MessageType.COMMIT, commit.payload),
        "COMMIT signature": commit.signature,
        "frame": encode_frame(commit),
    }
    return "\n".join(f"{name + ':':<19}{value.hex()}" for name, value in lines.items())


def test_the_documented_example_matches_the_actual_encoding():
    assert f"```\n{worked_example()}\n```" in DOCUMENT.read_text()


@pytest.mark.parametrize("kind", MessageType)
def test_every_message_type_is_documented_with_its_number(kind):
    assert f"\n| {kind.value} | {kind.name} |" in DOCUMENT.read_text()


@pytest.mark.parametrize("version", WIRE_VERSIONS)
def test_every_wire_version_is_documented_with_its_alpn_name(version):
    assert f"\n| {version} |" in DOCUMENT.read_text()
    assert f"`bft/{version}`" in DOCUMENT.read_text()


@pytest.mark.parametrize("n", [4, 7, 13])
def test_the_documented_maximum_frame_size_matches_the_code(n):
    longest = max(Limits.of(Parameters(n=n)).peer.values())
    assert f"\n| {n} | {longest} |" in DOCUMENT.read_text()


@pytest.mark.parametrize("status", ReplyStatus)
def test_every_reply_status_is_documented(status):
    words = status.name.lower().replace("_", " ").replace("outside window", "outside the window")
    assert f"{status.value} {words}" in " ".join(DOCUMENT.read_text().split())


if __name__ == "__main__":
    print(worked_example())  # noqa: T201 - the script exists to print the example
