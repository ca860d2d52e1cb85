"""The example in docs/reference/files.md is the file that the code writes."""

from bft import kv
from bft.common.proofs.envelope import FILE_BYTES_MAX
from bft.common.proofs.receipt import Receipt
from bft.protocol.contract.results import Ok, encode_ok
from tests.helpers.repository import ROOT
from tests.unit.client.world import signed_request
from tests.unit.common.proofs.receipts import CLUSTER, receipt_of

DOCUMENT = (ROOT / "docs" / "reference" / "files.md").read_text()


def example() -> bytes:
    """The bytes in the document's only code block, without its comments."""
    block = DOCUMENT.rsplit("```\n", 2)[1]
    return bytes.fromhex("".join(line.split("#")[0] for line in block.splitlines()))


def test_the_documented_example_matches_the_actual_receipt_encoding():
    put = signed_request(kv.encode_put(b"greeting", b"hello"))
    assert example() == receipt_of(put, results=(encode_ok(b"\xce\x00\x05\x00\x00"),), others=1).encode()


def test_the_example_verifies():
    proven = Receipt.decode(example()).verify(CLUSTER)
    assert isinstance(proven.result, Ok)
    assert kv.decode_put(proven.result.value) == 327_680


def test_the_documented_maximum_file_size_matches_the_code():
    assert f"at most {FILE_BYTES_MAX >> 20} MiB" in DOCUMENT
