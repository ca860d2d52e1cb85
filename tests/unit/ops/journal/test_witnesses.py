"""An archive has its checkpoints cosigned, trusts no witness, and creates receipts without the cluster."""

import threading
from base64 import b64decode
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from bft.common.proofs.cosignatures import NoteKey, split_note
from bft.common.proofs.journal_roots import TwoHistories
from bft.errors import VerificationFailed
from bft.ops.journal.verification import verify_archive
from bft.ops.journal.witnesses import Witness
from bft_crypto import merkle
from tests.helpers.execution.archives import History, make_world, sync
from tests.helpers.execution.consortium import key_of
from tests.helpers.execution.journaled import bft, putting

KEY = NoteKey("witness.example", key_of("witness").public.raw, is_witness=True)
Answer = tuple[int, bytes]


class Honest:
    """`tlog-witness` for one log and any key.  tests/e2e/test_witness.py uses a third-party witness."""

    def __init__(self) -> None:
        self.size = 0
        self.root = b""
        self.answer: Callable[[bytes], Answer] = self._cosign

    def _cosign(self, body: bytes) -> Answer:
        head, _, note = body.partition(b"\n\n")
        old, *proof = head.splitlines()
        text, _ = split_note(note)
        size, root = int(text.splitlines()[1]), b64decode(text.splitlines()[2])
        if old != b"old %d" % self.size:
            return 409, b"%d\n" % self.size
        hashes = b"".join(map(b64decode, proof))
        if self.size and not merkle.verify_consistency(self.size, self.root, size, root, hashes):
            return 422, b""
        self.size, self.root = size, root
        return 200, KEY.line((7).to_bytes(8) + key_of("witness").sign(b"cosignature/v1\ntime 7\n" + text))


@pytest.fixture
def honest() -> Honest:
    return Honest()


@pytest.fixture
def witness(honest: Honest) -> Iterator[Witness]:
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            status, answer = honest.answer(self.rfile.read(int(self.headers["Content-Length"])))
            self.send_response_only(status)
            self.end_headers()
            self.wfile.write(answer)

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        (thread := threading.Thread(target=server.serve_forever, args=(0.01,))).start()
        yield Witness(KEY, f"http://127.0.0.1:{server.server_port}")
        server.shutdown()
        thread.join()


@pytest.fixture(scope="module")
def history(tmp_path_factory):
    return History(make_world(tmp_path_factory.mktemp("cluster")), 192)


@pytest.fixture(scope="module")
def other(history):
    return History(history.world, 192, value=lambda seq: b"value %d" % (seq + (seq == 41)))


def test_a_cosignature_can_be_required_when_verifying_a_public_mirror(history, witness, tmp_path):
    sync(tmp_path, history.replicas(last=64))
    with pytest.raises(VerificationFailed, match=r"witness\.example has not cosigned"):
        verify_archive(tmp_path, history.epochs, witnesses=[KEY])
    for last in (64, 192):
        assert sync(tmp_path, history.replicas(last=last), witnesses=[witness]).not_cosigned == ()
        verify_archive(tmp_path / "public", history.epochs, witnesses=[KEY])


def test_all_replicas_together_cannot_show_two_histories_to_two_auditors(history, other, witness, tmp_path, lies):
    sync(tmp_path / "one", history.replicas(last=64), witnesses=[witness])
    (error,) = sync(tmp_path / "other", other.replicas(), witnesses=[witness]).not_cosigned
    assert isinstance(error, VerificationFailed)
    assert lies() == {"witness: the witness witness.example"}
    with pytest.raises(VerificationFailed, match="has not cosigned"):
        verify_archive(tmp_path / "other", history.epochs, witnesses=[KEY])
    with pytest.raises(TwoHistories, match="first 64 batches"):
        verify_archive(tmp_path / "other", history.epochs, checkpoints=[tmp_path / "one/public/checkpoint"])


@pytest.mark.parametrize("answer", [(503, b""), (409, b"999999\n")], ids=["down", "ahead"])
def test_a_witness_that_is_down_or_ahead_reports_no_fork(history, honest, witness, tmp_path, answer, lies):
    honest.answer = lambda _: answer
    assert sync(tmp_path, history.replicas(last=32), witnesses=[witness]).not_cosigned
    assert not lies()


def test_a_repair_keeps_the_cosignatures(history, witness, tmp_path):
    sync(tmp_path, history.replicas(), witnesses=[witness])
    sync(tmp_path, history.replicas(), repair=True)
    verify_archive(tmp_path, history.epochs, witnesses=[KEY])


@pytest.mark.parametrize("old", [["checkpoint"], ["checkpoint", "ranges"]])
def test_an_old_cosignature_does_not_vouch_for_later_batches(history, witness, tmp_path, old):
    sync(tmp_path, history.replicas(last=32), witnesses=[witness])
    cosigned = {name: (tmp_path / "public" / name).read_bytes() for name in old}
    sync(tmp_path, history.replicas())
    for name, content in cosigned.items():
        (tmp_path / "public" / name).write_bytes(content)
    with pytest.raises(VerificationFailed, match="contains batches 33 to 192"):
        verify_archive(tmp_path, history.epochs, witnesses=[KEY])


def test_a_partial_archive_can_extend_a_checkpoint_cosigned_for_another_archive(history, witness, tmp_path):
    sync(tmp_path / "early", history.replicas(last=32), witnesses=[witness])
    assert sync(tmp_path / "late", history.replicas(129), witnesses=[witness]).not_cosigned == ()
    verify_archive(tmp_path / "late", history.epochs, checkpoints=[tmp_path / "early/public/checkpoint"])


@pytest.mark.parametrize(
    "answer",
    [
        (200, KEY.line(bytes(72))),
        (200, b"\xff" * 200_000),
        (409, b"999999\n"),
        (409, b"-1\n"),
        (403, b""),
        (500, b"\x1b[2J"),
    ],
    ids=["forged", "endless", "ahead", "no size", "unknown key", "broken"],
)
def test_a_hostile_witness_adds_nothing_and_does_not_stop_the_archive(history, honest, witness, tmp_path, answer):
    honest.answer = lambda _: answer
    (error,) = sync(tmp_path, history.replicas(), witnesses=[witness]).not_cosigned
    assert str(error).isprintable()
    assert KEY.name.encode() not in (tmp_path / "public/checkpoint").read_bytes()
    assert verify_archive(tmp_path, history.epochs).coverage.batches == 192


def test_a_receipt_and_a_tlog_proof_come_from_the_archive_alone(tmp_path: Path):
    archive = putting().archive(tmp_path / "archive")
    receipt = tmp_path / "receipt"
    proof = tmp_path / "proof"
    bft("receipt", "make", archive, "--seq", 11, "--out", receipt, "--tlog-proof", proof)
    assert "put(key='k', value='11'" in bft("receipt", "verify", receipt, "--cluster", archive)
    head, _, note = proof.read_bytes().partition(b"\n\n")
    header, extra, index, *hashes = head.splitlines()
    assert (header, index) == (b"c2sp.org/tlog-proof@v1", b"index 10")
    assert note == (archive / "public/checkpoint").read_bytes()
    entry, root = b64decode(extra.removeprefix(b"extra ")), b64decode(note.splitlines()[2])
    assert merkle.verify_inclusion(root, entry, 10, 24, b"".join(map(b64decode, hashes)))


def test_a_batch_missing_from_the_archive_has_no_receipt(tmp_path: Path):
    archive = putting().archive(tmp_path / "archive", without=[9])
    assert "is missing batch 11" in bft("receipt", "make", archive, "--seq", 11, "--out", tmp_path / "receipt", code=13)
