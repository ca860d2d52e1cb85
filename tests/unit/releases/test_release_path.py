"""Code that arrives next to a release is not imported, unless the service itself names it as a library."""

import shutil
import sys
from collections.abc import Callable, Iterator
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

import pytest

from bft.errors import ExitCode
from bft.protocol.contract.loader import ServiceNotFound
from bft.releases.importer import loaded
from bft.releases.search_path import (
    RELEASE_PATH,
    imported_neighbours,
    is_environment,
    is_part_of_python,
    isolated_environment,
)
from tests.helpers.execution.journaled import bft

SERVICE = "till:Till"
TILL = "from bft.service import Service\nclass Till(Service): ...\n"
HOSTILE = "raise SystemError('uncovered code ran')"


@pytest.fixture
def pack(tmp_path) -> Iterator[Callable[..., str]]:
    def pack(form: str, files: dict[str, str], source: str = "") -> str:
        folder = tmp_path / "received"
        for name, text in {"till/__init__.py": TILL + source, **files}.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(text)
        return shutil.make_archive(str(folder), "zip", folder) if form == "zip" else str(folder)

    yield pack
    for name in ("till", "till_rates", "till_tables"):
        sys.modules.pop(name, None)


@pytest.mark.parametrize("form", ["folder", "zip"])
def test_a_module_beside_the_release_cannot_shadow_the_standard_library(pack, form, monkeypatch):
    monkeypatch.delitem(sys.modules, "colorsys", raising=False)
    monkeypatch.syspath_prepend(pack(form, {"colorsys.py": HOSTILE}, "import colorsys"))
    before = list(sys.path)
    with loaded(SERVICE) as code:
        assert not code.objections
    assert sys.path == before


def test_modules_beside_the_release_cannot_shadow_libraries_or_their_optional_imports(pack, tmp_path, monkeypatch):
    (tmp_path / "till_rates.py").write_text("try: import till_tables\nexcept ImportError: pass")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.syspath_prepend(
        pack("folder", {"till_rates.py": HOSTILE, "till_tables.py": HOSTILE}, "import till_rates")
    )
    with loaded(SERVICE):
        assert "till_tables" not in sys.modules


@pytest.mark.parametrize("has_backport", [False, True])
def test_a_library_beside_the_service_is_imported(pack, monkeypatch, has_backport):
    if has_backport:  # importlib_metadata 8.5, which OpenTelemetry 1.30 imports, does this
        monkeypatch.delattr("importlib.machinery.PathFinder.find_distributions", raising=False)
    library = {
        "till_rates.py": "from till_tables import VERSION",
        "till_tables.py": "from importlib.metadata import version\nVERSION = version('till_tables')",
        "till_tables-7.dist-info/METADATA": "Name: till_tables\nVersion: 7",
    }
    monkeypatch.syspath_prepend(pack("folder", library, "import till_rates"))
    with loaded(SERVICE):
        assert sys.modules["till_rates"].VERSION == "7"


def test_a_library_bundled_in_the_zip_file_is_rejected_at_load_time(pack, monkeypatch):
    monkeypatch.syspath_prepend(pack("zip", {"till_rates.py": HOSTILE}, "def later(): import till_rates"))
    with pytest.raises(ServiceNotFound, match="imports till_rates"), loaded(SERVICE):
        pass


@pytest.mark.parametrize("form", ["folder", "zip"])
@pytest.mark.parametrize("added", ["till/data.txt", "till/objectionable.so"])
def test_the_release_path_supplies_only_the_service(pack, form, added, monkeypatch):
    monkeypatch.setenv("BFT_RELEASE_PATH", pack(form, {"till_rates.py": HOSTILE, added: ""}))
    with loaded(SERVICE) as code:
        assert (code.cls.__name__, find_spec("till_rates")) == ("Till", None)


@pytest.mark.parametrize(
    ("form", "extra"),
    [
        ("zip", "click/__init__.py"),
        ("zip", "till.py"),
        ("zip", "start.pth"),
        ("zip", "till-1.data/scripts/bft"),
        ("folder", "sitecustomize.py"),
        ("folder", "statistics.pyc"),
    ],
)
def test_the_release_command_rejects_extra_code_but_can_write_a_clean_copy(pack, form, extra, tmp_path: Path):
    received = pack(form, {extra: HOSTILE})
    assert extra in bft("release", SERVICE, "--from", received, code=ExitCode.SERVICE)
    bft("release", SERVICE, "--from", received, "--out", tmp_path / "clean.zip")
    assert "warning" not in bft("release", SERVICE, "--from", tmp_path / "clean.zip")


def test_wheel_metadata_does_not_trigger_the_extra_code_warning(pack):
    assert "warning" not in bft("release", SERVICE, "--from", pack("zip", {"till-1.dist-info/METADATA": ""}))


def test_a_folder_inside_a_zip_file_is_moved_off_the_import_path(pack, tmp_path):
    pack("folder", {})
    inside = f"{shutil.make_archive(str(tmp_path / 'outer'), 'zip', tmp_path, 'received')}/received"
    assert isolated_environment("till", {"PYTHONPATH": inside}) == {"PYTHONPATH": "", RELEASE_PATH: inside}


def test_an_import_from_beside_the_release_is_detected_through_unnormalised_paths(pack, monkeypatch):
    folder = pack("folder", {"till_rates.py": ""})
    monkeypatch.syspath_prepend(folder)
    monkeypatch.setenv("PYTHONPATH", f"{folder}/till/..")
    import_module("till_rates")
    assert imported_neighbours("till") == [Path(folder, "till_rates.py")]


def test_file_names_that_shadow_installed_libraries_are_recognised():
    assert [is_part_of_python(name) for name in ("click.py", "bft", "till_rates.py")] == [True, True, False]


def test_the_folder_that_contains_bft_belongs_to_the_environment_but_bft_itself_does_not():
    package = Path(str(import_module("bft").__file__)).parent
    assert is_environment(package.parent)
    assert not is_environment(package)
