"""Verify a proof with `bft`, and with the script of the verification page."""

import io
import json
import subprocess
from base64 import b64encode
from collections.abc import Iterable
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from typing import Any, NamedTuple

import bft.common.proofs
from bft.cli.main import run
from bft.errors import ExitCode
from tests.helpers.proofs.vectors import Vector

PAGE = Path(bft.common.proofs.__file__).with_name("verify.html")


class Verdict(NamedTuple):
    text: str
    facts: dict[str, Any] | None  # None: the file is refused


def write(vector: Vector, directory: Path) -> list[Path]:
    directory.mkdir()
    files = {"proof": vector.proof, "cluster.toml": vector.cluster, "cluster.epochs": vector.epochs}
    for name, content in files.items():
        if content is not None:
            (directory / name).write_bytes(content)
    return sorted(directory.iterdir())


def verify(vector: Vector, directory: Path, *options: str) -> tuple[int, str]:
    """The exit code and the output of the command that verifies such a file."""
    write(vector, directory)
    command = "evidence" if b"bft-evidence" in vector.proof[:14] else "receipt"
    printed = io.BytesIO()
    out = io.TextIOWrapper(printed, write_through=True)
    with redirect_stdout(out), redirect_stderr(io.StringIO()) as err:
        code = run([command, "verify", str(directory / "proof"), "--cluster", str(directory), *options])
    return code, printed.getvalue().decode() or err.getvalue()


def by_bft(vector: Vector, directory: Path) -> Verdict:
    code, text = verify(vector, directory, "--json")
    if code != ExitCode.OK:
        assert code == ExitCode.VERIFICATION, text
        return Verdict(json.loads(text)["message"], None)
    found = json.loads(text)
    if "accused" in found:
        found |= {"signers": [found["accused"]], "members": [found["member"]]}
    facts = {name: found.get(name) for name in ("fingerprint", "signers", "members", "retired", "name")}
    return Verdict(text, facts | {name: str(found.get(name, "")) for name in ("epoch", "time_ns", "offset")})


def in_node(vectors: Iterable[Vector]) -> dict[str, Any]:
    files = [[None if file is None else b64encode(file).decode() for file in vector[:3]] for vector in vectors]
    command = ["node", str(Path(__file__).with_name("page_in_node.js")), str(PAGE)]
    done = subprocess.run(command, input=json.dumps(files), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return dict(json.loads(done.stdout))


def by_page(vectors: Iterable[Vector]) -> list[Verdict]:
    return [Verdict(**verdict) for verdict in in_node(vectors)["verdicts"]]
