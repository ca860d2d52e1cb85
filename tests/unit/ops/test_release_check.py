"""One check stops a bad release wherever it is made, and never stops an approved one."""

from pathlib import Path

import pytest

from bft.errors import ExitCode, ServiceError
from bft.ops.releases import check_before_proposing
from bft.releases.importer import loaded
from bft.releases.inspection import inspect_release
from bft.releases.release import Release
from bft.testing import ServiceHarness, check_declarations
from tests.helpers.execution.journaled import bft

SERVICE = "kiosk:Kiosk"
SOURCE = """
from dataclasses import dataclass
from typing import *
from bft.service import *
class Gt: ...
class ReadOnly(dict):
    __setitem__ = None
    def __hash__(self): return 0
T = TypeVar("T")
Positive = Annotated[int, Gt()]
Name = Annotated[str, Meta(min_length=1)]
class Box(Record, Generic[T], frozen=True):
    content: T
class Open(Record):
    number: int = 0
@dataclass(frozen=True, slots=True)
class Data:
    names: list[Name]
class Row(Record):
    field: {field}
class Kiosk(Service):
    rows = Table[str, list[Row] | None]()
    {member}
"""


def kiosk(field: str = "int", member: str = "") -> Release:
    return Release.of_files("kiosk", {b"": SOURCE.format(field=field, member=member).encode()})


def defects(release: Release) -> list[str]:
    with loaded(SERVICE, release) as code:
        assert not code.objections  # a replica would execute it
        return code.defects()


@pytest.fixture
def file(tmp_path, monkeypatch) -> Path:
    """The service's file, in a directory on the import path."""
    folder: Path = tmp_path / "code"
    folder.mkdir()
    monkeypatch.syspath_prepend(folder)
    return folder / "kiosk.py"


@pytest.mark.parametrize(
    ("field", "told"),
    [
        ("Name = ''", "valid default"),
        ("int = None", "valid default"),
        ("bytes = ''", "valid default"),
        ("Literal['a'] = 'b'", "valid default"),
        ("Annotated[list[int], Meta(min_length=1)] = []", "valid default"),
        ("Box[Name] = Box('')", "valid default"),
        ("Box[list[int]] = Box([])", "mutable list"),
        ("tuple[dict[str, int]] = ({},)", "mutable dict"),
        ("tuple[Open, ...] = (Open(),)", "mutable Open"),
        ("Data = Data([])", "mutable list"),
        ("Positive", "`Gt`"),
        ("dict[str, Optional['Positive']]", "`Gt`"),
        ("Box[NewType('Count', Positive)]", "`Gt`"),
        ("Annotated[int, Meta(extra_json_schema={'minimum': 1})]", "`minimum`"),
    ],
)
def test_a_defective_field_is_named(field, told):
    (defect,) = defects(kiosk(field))
    assert "Kiosk.rows.field" in defect
    assert told in defect


@pytest.mark.parametrize(
    "member",
    [
        "news = Topic[Positive]()",
        "news = Table[tuple[str, Positive], int]()",
        "@query\n    def news(self, ctx) -> Positive: ...",
        "@operation\n    def news(self, ctx, count: Positive) -> None: ...",
        "@timer\n    def news(self, ctx: Context, name: Name = '') -> None: ...",
    ],
)
def test_every_kind_of_declaration_is_checked(member):
    (defect,) = defects(kiosk(member=member))
    assert "Kiosk.news" in defect


@pytest.mark.parametrize("field", ["list[Name] = []", "Name | None = None", "Annotated[int, 'in cents'] = 0"])
def test_a_correct_field_is_accepted(field):
    assert defects(kiosk(field)) == []


@pytest.mark.parametrize(
    ("in_force", "corrected"),
    [
        ("Name = ''", "Annotated[str, since(2, before=Meta(min_length=1))] = ''"),
        ("int = None", "Annotated[int | None, since(2, None)] = None"),
        ("Box[list[int]] = Box([])", "Box[tuple[int, ...]] = Box(())"),
        ("Box[dict[str, int]] = Box({})", "Box[dict[str, int]] = Box(ReadOnly())"),
        ("Positive", "int"),
    ],
)
def test_a_successor_can_correct_each_defect_that_is_in_force(in_force, corrected, tmp_path):
    (tmp_path / "old.zip").write_bytes(kiosk(in_force).as_zip())
    with loaded(SERVICE, kiosk(corrected, "version = 2")) as code:
        check_declarations(code.cls, tmp_path / "old.zip")


def test_a_defect_stops_the_harness_and_the_commands(file, tmp_path):
    file.write_bytes(kiosk("Positive").files[b""])
    with loaded(SERVICE) as code, pytest.raises(TypeError, match="`Gt`"):
        ServiceHarness(code.cls())
    assert "`Gt`" in bft("cluster", "init", tmp_path / "c", "--service", SERVICE, code=ExitCode.CONFIGURATION)
    assert f"--from {file.parent}" in bft("release", SERVICE, code=ExitCode.SERVICE)
    assert "digest" in bft("release", SERVICE, "--from", file.parent)


def test_a_defect_stops_a_proposal_unless_the_release_is_already_approved():
    release = kiosk("Positive")
    with pytest.raises(ServiceError, match="`Gt`"):
        check_before_proposing(inspect_release(SERVICE, release, check=True), is_approved=False)
    check_before_proposing(inspect_release(SERVICE, release, check=True), is_approved=True)


@pytest.mark.parametrize(
    "member",
    [
        "names = Table[Name, int]()",
        "def provide(self): ...",
        "def setup(self): ...\n    steps = (setup,)",
        "def start(self, ctx): ...\ndef begin(kiosk, ctx): kiosk.start(ctx)",
        "def on_start(self): ...\n    def handle(self, event): getattr(self, f'on_{event}')()",
        "class Own(Record):\n        def post_init(self): ...\n    own = Topic[Own]()\nKiosk.Own().post_init()",
    ],
)
def test_a_member_that_only_resembles_a_mistake_is_accepted(member):
    assert defects(kiosk(member=member)) == []


def test_other_files_in_the_authors_folder_are_not_mentioned(file):
    file.write_bytes(kiosk().files[b""])
    file.with_name("test_kiosk.py").touch()
    assert "test_kiosk" not in bft("release", SERVICE)
    assert "test_kiosk" in bft("release", SERVICE, "--from", file.parent)


def test_a_received_release_is_never_executed(file, tmp_path, monkeypatch):
    trace = tmp_path / "executed"
    file.write_text(f"open({str(trace)!r}, 'w').close()")
    bft("release", SERVICE, "--from", file.parent, "--out", tmp_path / "copy.zip")
    with monkeypatch.context() as patch:
        patch.setenv("BFT_RELEASE_PATH", str(file.parent))
        assert "not executed" in bft("release", SERVICE)
    with monkeypatch.context() as patch:
        patch.syspath_prepend(tmp_path / "copy.zip")
        assert "not executed" in bft("release", SERVICE)
    assert not trace.exists()
    assert "pass --from" in bft("release", SERVICE, code=ExitCode.CONFIGURATION)
    assert trace.exists()
