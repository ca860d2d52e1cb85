"""The check of LMDB's file objects to damage only."""

import sys
from pathlib import Path

import lmdb

from bft.storage.damage import find_damage

VALUE = b"\xa5" * 5_000


def write_shrunk_value(directory: Path) -> None:
    """LMDB does the same to its list of free pages, in a young file after much was overwritten."""
    with lmdb.open(str(directory), lock=False) as environment, environment.begin(write=True) as transaction:
        transaction.put(b"key", bytes(20_000))
        transaction.put(b"key", VALUE)


def test_a_value_that_shrank_within_its_transaction_is_no_damage(tmp_path):
    write_shrunk_value(tmp_path)
    assert find_damage(tmp_path) is None


def test_a_value_whose_page_count_changed_on_disk_is_damage(tmp_path):
    write_shrunk_value(tmp_path)
    file = tmp_path / "data.mdb"
    content = bytearray(file.read_bytes())
    value_at = content.index(VALUE)
    pages = int.from_bytes(content[value_at - 4 : value_at], sys.byteorder)
    content[value_at - 4 : value_at] = (pages + 2).to_bytes(4, sys.byteorder)
    file.write_bytes(content)
    assert "mp_pages" in str(find_damage(tmp_path))
