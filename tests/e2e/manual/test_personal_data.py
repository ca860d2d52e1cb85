"""docs/coding/examples.md#personal-data: no file has the person's data, although the search finds others'."""

from base64 import b64decode, b64encode
from pathlib import Path
from typing import NamedTuple

import pytest
from club import Club

import bft.sync
from bft.service import Sealed
from tests.e2e.file_search import files_with
from tests.helpers.processes.transcript import example

pytestmark = pytest.mark.e2e

PERSON = (b"Quillfeather", b"alice@home")
# The control values are sent unprotected.  The value is repetitive, so that compression hides it.
CARELESS_NAME = b"bob.thistlewood"
CARELESS_VALUE = b"Thistlewood " * 30
REFUSED_NAME = b"carol@work.example"
# The commands that copy data out of the cluster, by what they write.
COPIES = {
    "archive": "bft journal sync archive",
    "demo.bft": "bft backup demo --out demo.bft",
    "copy.sqlite": "bft copy --to copy.sqlite --once",
}


class Erased(NamedTuple):
    folder: Path
    key: bytes
    files_with_key: set[Path]  # before the erasure


@pytest.fixture(scope="module")
def erased(tmp_path_factory: pytest.TempPathFactory) -> Erased:
    """The example's files after the erasure.  The copies were made before it."""
    with example("Personal data", "personal", tmp_path_factory.mktemp("personal")) as page:
        folder = page.root / "owner"
        assert all(each.decode() in page.typed[-1].output for each in PERSON)
        with bft.sync.connect(folder / "demo") as client:
            client.service(Club, user=CARELESS_NAME.decode(), roles=["desk"]).store(
                Sealed(bytes(32), {"desk": b"x" + CARELESS_VALUE})
            )
            with pytest.raises(bft.ApplicationError):
                client.service(Club, user=REFUSED_NAME.decode(), roles=[]).remove()
        for command in COPIES.values():
            page.run(f"owner$ {command}\n")
        (key_file,) = (folder / "keys").iterdir()
        key = b64decode(key_file.read_text().splitlines()[1])[-32:]
        files_with_key = files_with(folder / "keys", key)
        page.follow("Erase the person")
    return Erased(folder, key, files_with_key)


def test_no_file_contains_the_persons_data(erased):
    assert files_with(erased.folder, *PERSON) == set()


def test_no_file_contains_the_key_after_the_erasure(erased):
    assert erased.files_with_key
    assert files_with(erased.folder, erased.key) == set()


@pytest.mark.parametrize("control", [CARELESS_NAME, CARELESS_VALUE], ids=["name", "encoded value"])
def test_the_search_finds_unsealed_data_in_the_replicas_and_every_copy(erased, control):
    found = files_with(erased.folder, control)
    assert {path.parts[0] for path in found} >= {"demo", *COPIES}
    assert {path.parts[3] for path in found if "data" in path.parts} >= {"journal", "state"}


def test_the_search_finds_data_that_is_both_encoded_and_compressed(erased):
    blocks = [erased.folder / path for path in files_with(erased.folder, CARELESS_VALUE) if path.name == "blocks"]
    assert blocks
    assert b64encode(CARELESS_VALUE[2:-1]) not in blocks[0].read_bytes()


def test_the_archive_keeps_the_user_of_a_refused_call(erased):
    assert files_with(erased.folder / "archive", REFUSED_NAME)
