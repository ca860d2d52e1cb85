"""The keys of an epoch prove nothing outside that epoch, and a verifier is warned of keys that were retired since."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from bft.cli.main import run
from bft.common.codec import encode_body
from bft.common.codec.signer import KeySigner
from bft.common.proofs.epochs import Epochs, load_epochs
from bft.common.proofs.receipt import make_receipt
from bft.common.proofs.state_proof import StateProof
from bft.errors import ExitCode
from bft.execution.replicated_state import ReplicatedState
from bft.governance.audit_trail import AuditTrail
from bft.governance.pending_commands import CommandKind
from bft.kv import KeyValue
from bft.ops.evidence_file import EvidenceFile
from bft.protocol.contract.results import encode_ok
from bft.protocol.messages import (
    BatchResult,
    Commit,
    Evidence,
    Request,
    RequestKind,
    StableCheckpoint,
)
from bft.protocol.rules.versions import NEWEST, RULES
from bft.storage import backup
from bft_crypto import merkle
from tests.helpers.execution.consortium import FOUR, RESTORE, founded
from tests.helpers.execution.retired_keys import KEYS, STATE, certified, replaced
from tests.unit.client.world import KEY, SESSION, outcome_of


class Forger:
    """Has all keys of a cluster: epoch 0 ended at 128 and retired replica 1, epoch 1 at 256 and retired replica 0."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.file = directory, directory / "forged"
        (directory / "cluster.toml").write_text(founded(*FOUR, threshold=3).dump())
        self.first = load_epochs(directory)
        self.epochs = replaced(replaced(self.first, 1), 0, end=256)
        self.epochs.save(directory / "cluster.epochs")

    def receipt(self, epoch: int, seq: int, kind=RequestKind.APPLICATION, result: bytes = b"") -> list[str]:
        config = self.epochs.configs[epoch]
        request = KeySigner(KEY, config.domain).sign(Request(KEY.public.raw, SESSION, 1, 0, kind, (bytes(8),)))
        outcome = outcome_of(request, results=(encode_ok(result),), seq=seq)
        root = merkle.root([outcome.leaf])
        signers = [KeySigner(KEYS[key], config.domain) for key in config.replica_keys[:2]]
        vouched = [(signer.sign(BatchResult(0, seq, root, i)), 0, 1, b"") for i, signer in enumerate(signers)]
        receipt = make_receipt(
            Epochs(self.epochs.configs[: epoch + 1], self.epochs.proofs[:epoch]),
            request,
            outcome,
            position=0,
            vouched=vouched,
        )
        assert receipt is not None
        receipt.save(self.file)
        return ["receipt", "verify"]

    def audit(self, epoch: int, seq: int) -> list[str]:
        trail = AuditTrail(ReplicatedState(KeyValue()).records)
        trail.add(CommandKind.UPGRADE, b"1.2", by="admin", time_ns=1, rules=RULES[NEWEST])
        self.receipt(epoch, seq, RequestKind.AUDIT, trail.after(0, time_ns=1))
        return ["audit", "--check"]

    def proof(self, epoch: int, seq: int) -> list[str]:
        config = self.epochs.configs[epoch]
        proof = StateProof.of(config, certified(config, STATE.root, 3, seq), STATE, b"k")
        replace(proof, provenance=self.epochs.provenance(epoch)).save(self.file)
        return ["receipt", "verify"]

    def evidence(self, epoch: int, seq: int) -> list[str]:
        config = self.epochs.configs[epoch]
        signer = KeySigner(KEYS[config.replica_keys[0]], config.domain)
        first, second = (signer.sign(Commit(0, seq, digest * 32, 0)) for digest in (b"a", b"b"))
        EvidenceFile.of(self.epochs.provenance(epoch), Evidence(first, second)).save(self.file)
        return ["evidence", "verify"]

    def backup(self, epoch: int, seq: int) -> list[str]:
        certificate = certified(self.epochs.configs[epoch], STATE.root, 3, seq)
        backup.write(
            self.file, self.epochs.provenance(epoch), encode_body(StableCheckpoint(certificate))[1], STATE.export()
        )
        return ["backup", "verify"]

    def restore(self, epoch: int, seq: int) -> list[str]:
        self.backup(epoch, seq)
        return [*RESTORE, "--out", str(self.directory / "restored")]

    def verdict(self, kind: str, epoch: int, seq: int, *options: str) -> int:
        """The exit code of the command that verifies such a file."""
        return run([*getattr(self, kind)(epoch, seq), str(self.file), "--cluster", str(self.directory), *options])


KINDS = ["receipt", "audit", "proof", "backup", "restore"]


@pytest.fixture
def forger(tmp_path: Path) -> Forger:
    return Forger(tmp_path)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("epoch", "end"), [(0, 128), (1, 256)])
def test_signatures_are_invalid_beyond_the_end_of_their_epoch(forger, capsys, kind, epoch, end):
    assert forger.verdict(kind, epoch, end + 1) == ExitCode(8)
    assert f"that epoch ended at {end}" in capsys.readouterr().err


@pytest.mark.parametrize("kind", ["proof", "backup"])
def test_keys_cannot_certify_a_checkpoint_from_before_their_epoch(forger, capsys, kind):
    assert forger.verdict(kind, 2, 128) == ExitCode(8)
    assert "that epoch began at 256" in capsys.readouterr().err


def test_a_receipt_may_cover_a_cached_result_from_an_earlier_epoch(forger):
    assert forger.verdict("receipt", 2, 5) == ExitCode.OK


@pytest.mark.parametrize("kind", [*KINDS, "evidence"])
def test_signatures_at_the_epoch_end_verify_with_a_retired_key_warning(forger, capsys, kind):
    assert forger.verdict(kind, 1, 256) == ExitCode.OK
    assert "retired keys (replicas 0):" in capsys.readouterr().err


@pytest.mark.parametrize("kind", KINDS)
def test_current_keys_verify_without_a_warning(forger, capsys, kind):
    assert forger.verdict(kind, 2, 1024) == ExitCode.OK
    assert not capsys.readouterr().err


@pytest.mark.parametrize("kind", ["receipt", "proof", "backup"])
def test_json_output_lists_the_retired_signers(forger, capsys, kind):
    forger.verdict(kind, 0, 128, "--json")
    assert json.loads(capsys.readouterr().out)["retired"] == [0, 1]


@pytest.mark.parametrize("kind", [*KINDS, "evidence"])
def test_a_signed_file_includes_the_epoch_proofs_needed_to_verify_it(forger, kind):
    (forger.directory / "cluster.epochs").unlink()
    assert forger.verdict(kind, 2, 1024) == ExitCode.OK


def test_a_file_whose_epochs_conflict_with_the_known_epochs_is_refused(forger, capsys):
    forger.epochs = replaced(forger.first, 3)
    assert forger.verdict("receipt", 1, 200) == ExitCode(8)
    assert "conflicts with the known epoch 1" in capsys.readouterr().err


def test_epoch_proofs_of_the_same_change_by_different_quorums_do_not_conflict(forger):
    known = forger.epochs
    forger.epochs = replaced(forger.first, 1, signers=4)
    assert forger.epochs.proofs[0] != known.proofs[0]
    assert forger.verdict("receipt", 1, 200) == ExitCode.OK
