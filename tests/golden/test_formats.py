"""No format changes by accident: today's code reads every released file, and writes the newest files again."""

import pkgutil
import re
from importlib import import_module
from itertools import zip_longest
from pathlib import Path

import pytest

from bft.common import proofs
from bft.common.codec import MessageType
from bft.common.proofs.envelope import ProofKind
from bft.errors import BftError
from bft.governance.pending_commands import CommandKind
from bft.protocol.messages import ReplyStatus, RequestKind
from bft.state.system_records import SystemRecord
from bft.storage.records import RecordType
from tests.golden.examples import examples
from tests.golden.files import GOLDEN, RELEASES, formats_in, newest
from tests.helpers.proofs.vectors import Vector
from tests.helpers.proofs.verifiers import by_page

pytestmark = pytest.mark.essential

RECORDED = newest(RELEASES)
ADVICE = (
    "If that is an accident, undo the change.  Otherwise raise the format's version, go on reading the old form "
    '(docs/consensus.md, "Versions of execution"), and let `make golden` record the new form beside the old files.  '
    "Never overwrite a file of a released version."
)


def difference(recorded: bytes, written: bytes) -> str:
    at = next(at for at, (old, new) in enumerate(zip_longest(recorded, written)) if old != new)
    old, new = (data[at : at + 24] for data in (recorded, written))
    return f"at byte {at}, {old!r} became {new!r} ({len(recorded)} bytes became {len(written)})"


@pytest.mark.parametrize(
    ("name", "path"),
    [
        pytest.param(*each, id=f"{release.name}/{each[0]}")
        for release in RELEASES
        for each in formats_in(release).items()
    ],
)
def test_a_recorded_file_keeps_its_meaning(name: str, path: Path) -> None:
    assert name in examples(), f"no example reads {name} any more.  {ADVICE}"
    example = examples()[name]
    assert example.read(path) == example.meaning, f"{name} has another meaning now.  {ADVICE}"


def test_the_same_input_gives_the_recorded_bytes() -> None:
    changed = [
        f"{path.relative_to(GOLDEN)}: {difference(path.read_bytes(), example.written)}"
        for name, example in examples().items()
        if (path := RECORDED.get(name)) and path.read_bytes() != example.written
    ]
    if changed:
        pytest.fail("\n".join(["Today's code writes other bytes:", *changed, ADVICE]), pytrace=False)


def test_every_example_is_recorded() -> None:
    assert examples().keys() - RECORDED.keys() == set(), "run `make golden`"


@pytest.mark.parametrize(
    ("kinds", "name"),
    [
        (MessageType, "wire/{}"),
        (RequestKind, "wire/requests/{}"),
        (ReplyStatus, "wire/replies/{}"),
        (RecordType, "wal/{}.txt"),
        (SystemRecord, "state/records/{}.txt"),
        (CommandKind, "admin/{}"),
    ],
)
def test_every_type_has_a_golden_file(kinds, name: str) -> None:
    missing = {name.format(kind.name) for kind in kinds} - RECORDED.keys()
    assert not missing, "add an example to tests/golden/examples.py, and run `make golden`"


def test_every_kind_of_proof_has_a_golden_file() -> None:
    modules = [import_module(each.name) for each in pkgutil.iter_modules(proofs.__path__, "bft.common.proofs.")]
    kinds = {value for module in modules for value in vars(module).values() if isinstance(value, ProofKind)}
    assert len(kinds) >= 4
    missing = {kind.magic for kind in kinds if not any(kind.begins(path.read_bytes()) for path in RECORDED.values())}
    assert not missing, "add an example to tests/golden/examples.py, and run `make golden`"


@pytest.mark.parametrize(
    "name",
    [
        *(
            "proofs/receipt",
            "proofs/state-proof-long",
            "proofs/evidence",
            "proofs/cluster.epochs",
            "proofs/audit-trail",
        ),
        *("state/backup", "state/genesis"),
        *("config/north.card", "config/cluster.toml", "config/replica.toml", "config/policy.toml"),
    ],
)
def test_a_file_in_a_newer_format_reports_its_unsupported_version(name: str, tmp_path: Path) -> None:
    beginnings = {"proofs": rb"\x94.bft-[a-z]+", "state": rb"bft-back\0\0\0"}
    beginning = re.match(beginnings.get(name.partition("/")[0], b""), RECORDED[name].read_bytes())
    assert beginning is not None
    path = tmp_path / "newer"
    path.write_bytes(beginning[0] + b"\x63" + bytes(99) if beginning[0] else b"format = 99\nnovelty = true\n")
    with pytest.raises(BftError) as caught:
        examples()[name].read(path)
    assert re.fullmatch(
        r"\S+/newer has format version 99, and this bft reads \d: install a newer bft", str(caught.value)
    )


@pytest.mark.needs("node")
def test_the_verifier_page_accepts_old_proofs_but_not_newer_cluster_formats() -> None:
    cluster = RECORDED["config/cluster.toml"].read_bytes()
    paths = [path for release in RELEASES for path in release.glob("formats/proofs/*")]
    paths = [
        path for path in paths if path.name not in ("cluster.epochs", "audit-trail")
    ]  # the page reads neither alone
    vectors = [Vector(path.read_bytes(), cluster, None, None, ()) for path in paths]
    *verdicts, newer = by_page([*vectors, vectors[0]._replace(cluster=b"format = 2\n" + cluster)])
    assert [verdict.text for verdict in verdicts if verdict.facts is None] == []
    assert re.match(r"(?s)No verdict.*cluster.toml has format version 2", newer.text)
