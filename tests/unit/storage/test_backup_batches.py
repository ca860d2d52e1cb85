"""The creator of a backup can omit later batches, but cannot add or change any."""

from dataclasses import replace
from pathlib import Path

import pytest
from msgspec.structs import replace as changed

from bft.common.codec import encode_body
from bft.errors import VerificationFailed
from bft.protocol import messages as m
from bft.storage import backup
from bft.storage.backup import LaterBatch, PreparedBatch
from tests.helpers.execution.certified_batches import CONFIG, EPOCHS, committed, prepared


def verified(path: Path, batch: LaterBatch) -> backup.Backup:
    backup.write(path, EPOCHS.provenance(0), encode_body(m.StableCheckpoint(m.GENESIS))[1], (), [batch])
    return backup.verify(path, EPOCHS)


FORGERIES = {
    "too few commits": committed(1, 10, votes=2),
    "too few prepares": prepared(1, 10, backups=[2]),
    "one prepare twice": prepared(1, 10, backups=[2, 2]),
    "the primary's prepare": prepared(1, 10, backups=[0, 2]),
    "a prepare in another's name": prepared(1, 10, by=3),
    "another batch than was prepared": LaterBatch(0, PreparedBatch(m.Batch(11, ()), prepared(1, 10).proven[1])),  # type: ignore[index]
    "another batch than committed": LaterBatch(0, changed(committed(1, 10).proven, batch=m.Batch(11, ()))),  # type: ignore[type-var]
    "another cluster's": committed(1, 10, config=replace(CONFIG, cluster="other")),
    "an epoch without a proof": committed(1, 10, config=replace(CONFIG, epoch=1)),
}


@pytest.mark.parametrize("batch", [committed(1, 10), prepared(1, 10)])
def test_a_batch_that_a_quorum_signed_is_read_back(tmp_path, batch):
    assert [each.load() for each in verified(tmp_path / "b", batch).batches] == [batch.proven.batch]


@pytest.mark.parametrize("forgery", FORGERIES)
def test_an_uncertified_batch_is_rejected_with_the_backup_file_name(tmp_path, forgery):
    with pytest.raises(VerificationFailed, match=f"^{tmp_path}/b: "):
        verified(tmp_path / "b", FORGERIES[forgery])


def test_a_changed_byte_in_a_batch_is_either_rejected_or_harmless(tmp_path, monkeypatch):
    """The checksum is right, as a Byzantine survivor would write it."""
    sound = prepared(1, 10)
    entry = sound.encode()
    for at in range(0, len(entry), 3):
        forged = entry[:at] + bytes([entry[at] ^ 0x81]) + entry[at + 1 :]
        monkeypatch.setattr(LaterBatch, "encode", lambda _, forged=forged: forged)
        try:
            (found,) = verified(tmp_path / str(at), sound).batches
        except VerificationFailed:
            continue
        assert (found.seq, found.view, found.load()) == (1, 0, sound.proven.batch)
