"""Open, fill, save and damage the files of a state."""

import random
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from bft.common.codec import Limits
from bft.common.codec.signer import KeySigner
from bft.protocol import messages as m
from bft.protocol.parameters import Parameters
from bft.state.blocks import Blocks
from bft.state.snapshot import Snapshot
from bft.storage.block_file import BlockFile
from bft.storage.snapshot import SnapshotStore
from bft.storage.wal_format import Identity
from bft_crypto.keys import PrivateKey
from bft_crypto.signatures import Domain
from tests.helpers.execution.restored import snapshot_of

FIRST = {b"k%d" % i: random.Random(i).randbytes(5 * (i % 100)) for i in range(500)}
SECOND = FIRST | {b"k1": b"changed", b"new": b""}
LIMITS = Limits.of(Parameters(n=4))
SIGNER = KeySigner(PrivateKey(bytes(31) + b"\1"), Domain("c", 0))


def certificate(seq: int, content: dict[bytes, bytes]) -> m.CheckpointCertificate:
    root = snapshot_of(content).root
    return m.CheckpointCertificate(tuple(SIGNER.sign(m.Checkpoint(seq, root, i)) for i in range(3)))


def opened(path, replica: int = 0) -> SnapshotStore:
    return SnapshotStore(path, Identity("c", replica), LIMITS)


def write(store: SnapshotStore, certified: m.CheckpointCertificate, content: dict[bytes, bytes]) -> None:
    store.save(certified, snapshot_of(content, Blocks(store.blocks)).name)


def save(store: SnapshotStore, seq: int, content: dict[bytes, bytes]) -> None:
    write(store, certificate(seq, content), content)
    store.blocks.flush()
    store.on_durable()


def snapshot_in(store: SnapshotStore) -> tuple[int, Snapshot]:
    saved = store.load()
    assert saved is not None
    return saved.certificate.seq, Snapshot(Blocks(store.blocks), saved.name)


def content(store: SnapshotStore) -> tuple[int, dict[bytes, bytes]]:
    seq, held = snapshot_in(store)
    return seq, dict(held.items())


def flip_last_byte_of(path: Path, text: bytes) -> None:
    """Corrupt every uncompressed occurrence of `text`, because gaps still contain the bytes of deleted blocks."""
    with (path / "state" / "blocks").open("r+b") as file:
        ends = [found.end() for found in re.finditer(re.escape(text), file.read())]
        assert ends
        for end in ends:
            file.seek(end - 1)
            file.write(bytes([text[-1] ^ 1]))


def before_each_commit(monkeypatch: pytest.MonkeyPatch, disk: Callable[[], object]) -> None:
    """Call `disk` in the thread that commits; the commit waits for `disk`, and fails if `disk` raises."""
    make_durable = BlockFile._make_durable

    def after_the_disk(file: BlockFile, transaction, runs) -> None:
        try:
            disk()
        except BaseException:
            transaction.abort()
            raise
        make_durable(file, transaction, runs)

    monkeypatch.setattr(BlockFile, "_make_durable", after_the_disk)
