"""`bft receipt verify` works offline, from files alone."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from bft import kv
from bft.common.codec.signer import KeySigner
from bft.common.config import load_cluster
from bft.common.proofs.epochs import Epochs
from bft.common.proofs.receipt import Receipt, make_receipt
from bft.common.proofs.state_proof import StateProof
from bft.errors import ExitCode
from bft.kv.records import next_entry, value_key
from bft.kv.types import first_position
from bft.protocol.contract.results import encode_error, encode_ok
from bft.protocol.messages import BatchResult, Checkpoint, CheckpointCertificate
from bft.state.tree_keys import application_key, system_key
from bft_crypto import merkle
from bft_crypto.keys import PrivateKey
from tests.helpers.execution.restored import snapshot_of
from tests.unit.client.world import KEY, NAME, TIME_NS, outcome_of, signed_request


def write(cluster: Path, operation: bytes = b"", result: bytes = encode_ok(b"\x05")) -> Path:
    """Write a receipt for a single put, signed by replicas 0 and 1."""
    config = load_cluster(cluster)
    request = signed_request(operation or kv.encode_put(b"greeting", b"hello"))
    request = KeySigner(KEY, config.domain).sign(request.message)
    outcome = outcome_of(request, results=(result,))
    root = merkle.root([outcome.leaf])
    vouched = []
    for replica in (0, 1):
        key = PrivateKey.load(cluster / f"replica-{replica}" / "replica.key")
        vouched.append((KeySigner(key, config.domain).sign(BatchResult(0, outcome.seq, root, replica)), 0, 1, b""))
    receipt = make_receipt(Epochs((config,)), request, outcome, position=0, vouched=vouched)
    assert receipt is not None
    receipt.save(cluster / "r")
    return cluster / "r"


def test_a_receipt_is_verified_with_cluster_toml_alone(bft, cluster, tmp_path):
    file = write(cluster)
    alone = tmp_path / "cluster.toml"
    alone.write_bytes((cluster / "cluster.toml").read_bytes())
    result = bft("receipt", "verify", file, "--cluster", alone)
    assert (result.code, result.err) == (ExitCode.OK, "")
    assert "valid: replicas 0, 1 of" in result.out
    assert f"client           'north/alice', with key {KEY.public.hex()}\n" in result.out
    assert "at               2027-01-15 08:00:00 UTC by the cluster's clock\n" in result.out
    assert "asked            put(key='greeting', value='hello')\n" in result.out
    assert "and was told     5\n" in result.out


def test_receipt_verify_supports_json_output(bft, cluster):
    found = json.loads(bft("receipt", "verify", write(cluster), "--cluster", cluster, "--json").out)
    assert (found["valid"], found["client"], found["seq"], found["signers"]) == (True, KEY.public.hex(), 5, [0, 1])
    assert (found["result_base64"], found["error"]) == ("BQ==", None)
    assert (found["name"], found["time_ns"]) == (NAME, TIME_NS)


def test_a_receipt_for_a_failed_operation_shows_the_error(bft, cluster):
    file = write(cluster, result=encode_error("bad_key", "too\nlong"))
    assert "told     error bad_key: 'too\\nlong'\n" in bft("receipt", "verify", file, "--cluster", cluster).out
    error = json.loads(bft("receipt", "verify", file, "--cluster", cluster, "--json").out)["error"]
    assert error == {"code": "bad_key", "message": "too\nlong"}


@pytest.mark.parametrize(
    "operation", [b"\x1b[31mred", b"\x91" * 900 + b"\x00", b"\x95\x01\xc0\xc2\xa1\x1b\x90", b"x" * 10_000]
)
def test_a_malformed_operation_is_escaped_and_truncated_in_the_output(bft, cluster, operation):
    result = bft("receipt", "verify", write(cluster, operation), "--cluster", cluster)
    assert result.code == ExitCode.OK
    assert "\x1b" not in result.out
    assert len(result.out) < 2000


def refused(bft, file: Path, cluster: Path) -> str:
    result = bft("receipt", "verify", file, "--cluster", cluster)
    assert result.code == ExitCode.VERIFICATION
    assert result.err.startswith(f"error: {file} proves nothing: ")
    assert result.err.count("\n") == 1
    assert result.out == ""
    return str(result.err)


@pytest.mark.parametrize("damage", [lambda f: f[:-1], lambda f: f + b"x", lambda _: b"", lambda _: b"\xff" * 40])
def test_a_damaged_receipt_file_is_rejected(bft, cluster, damage):
    file = write(cluster)
    file.write_bytes(damage(file.read_bytes()))
    refused(bft, file, cluster)


def test_a_receipt_from_another_cluster_is_rejected(bft, cluster, tmp_path):
    other = tmp_path / "other"
    assert bft("cluster", "init", other, "--replicas", "4", "--base-port", "1").code == ExitCode.OK
    assert "a receipt of cluster" in refused(bft, write(cluster), other)


def test_a_forged_receipt_is_rejected(bft, cluster):
    file = write(cluster)
    receipt = Receipt.load(file)
    replace(receipt, seq=receipt.seq + 1).save(file, overwrite=True)
    assert "signed no batch" in refused(bft, file, cluster)


def test_a_missing_receipt_file_produces_a_one_line_error(bft, cluster, tmp_path):
    result = bft("receipt", "verify", tmp_path / "none", "--cluster", cluster)
    assert result.code == ExitCode.ENVIRONMENT
    assert result.err == f"error: {tmp_path / 'none'}: No such file or directory\n"


def write_proof(cluster: Path, key: bytes, *, signers: tuple[int, ...] = (0, 1, 2), value: bytes = b"hello") -> Path:
    """Write a proof for a state in which `greeting` is set to `value`."""
    config = load_cluster(cluster)
    stored = next_entry(None, first_position(2), value, 0, b"")
    held = {application_key(kv.stored_key(b"greeting")): stored, system_key(b"clock"): (10**18).to_bytes(8, "big")}
    if (place := value_key(stored)) is not None:
        held[application_key(place)] = value
    state = snapshot_of(held)
    keys = [PrivateKey.load(cluster / f"replica-{replica}" / "replica.key") for replica in signers]
    checkpoints = [
        KeySigner(key, config.domain).sign(Checkpoint(128, state.root, replica))
        for replica, key in zip(signers, keys, strict=True)
    ]
    certificate = CheckpointCertificate(tuple(checkpoints))
    StateProof.of(config, certificate, state, kv.stored_key(key), kv.KeyValue().referred_key).save(
        cluster / "p", overwrite=True
    )
    return cluster / "p"


def test_receipt_verify_also_accepts_state_proofs(bft, cluster):
    result = bft("receipt", "verify", write_proof(cluster, b"greeting"), "--cluster", cluster)
    assert (result.code, result.err) == (ExitCode.OK, "")
    assert "replicas 0, 1, 2 of" in result.out
    assert "key             'greeting'\n  held            'hello'\n" in result.out
    assert "checkpoint      128, at 2001-09-09 01:46:40 UTC" in result.out
    result = bft("receipt", "verify", write_proof(cluster, b"farewell"), "--cluster", cluster)
    assert "held            nothing\n" in result.out
    found = json.loads(bft("receipt", "verify", write_proof(cluster, b"greeting"), "--cluster", cluster, "--json").out)
    assert (found["valid"], found["seq"], found["value_base64"]) == (True, 128, "aGVsbG8=")


def test_a_proof_of_a_long_value_must_include_the_value_record(bft, cluster):
    path = write_proof(cluster, b"greeting", value=b"abc" * 200)
    assert (
        json.loads(bft("receipt", "verify", path, "--cluster", cluster, "--json").out)["value_base64"] == "YWJj" * 200
    )
    replace(StateProof.load(path), referred_key=b"", referred_nodes=()).save(path, overwrite=True)
    assert bft("receipt", "verify", path, "--cluster", cluster).code == ExitCode.VERIFICATION


def test_a_proof_with_too_few_signers_exits_with_8(bft, cluster):
    result = bft("receipt", "verify", write_proof(cluster, b"greeting", signers=(0, 1)), "--cluster", cluster)
    assert result.code == ExitCode.VERIFICATION
    assert "proves nothing: 2 replicas signed the checkpoint, expected between 3 and 4" in result.err
