"""One loader reads a release, hashes its bytes, and executes the same bytes."""

import py_compile
import sys
import zipfile
from contextlib import closing
from hashlib import sha256
from importlib.util import cache_from_source
from pathlib import Path

import msgpack
import pytest

from bft.common.config.cluster import KEY_VALUE
from bft.governance.releases import decode_files, digest_of, encode_files
from bft.protocol.contract.loader import ServiceNotFound
from bft.protocol.rules.limits import RELEASE_BYTES_MAX
from bft.releases.importer import LoadedService, loaded
from bft.releases.inspection import inspect_release
from bft.releases.kept import KEPT_RELEASES, find_by_digest, keep
from bft.releases.release import Release, find_release
from bft.releases.runtime import runtime_of

SERVICE = "mint.bank:Bank"
BANK = """
from importlib.resources import files
from pathlib import Path
from bft.service import Service

class Bank(Service):
    def fee(self):
        from mint.rules.fees import FEE
        return FEE, files("mint").joinpath("rate.txt").read_text(), Path(__file__).with_name("rate.txt").read_text()
"""
FILES = {"mint/__init__.py": "", "mint/bank.py": BANK, "mint/rules/fees.py": "FEE = 1", "mint/rate.txt": "19"}


def write(folder: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


def read(place: Path, service: str = SERVICE) -> Release:
    release = find_release(service, place)
    assert release is not None
    return release


def fee() -> object:
    with loaded(SERVICE) as code:
        return vars(code.cls)["fee"](None)


@pytest.fixture
def installed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.syspath_prepend(write(tmp_path / "installed", FILES))
    return tmp_path / "installed"


def test_a_single_module_service_that_reads_adjacent_files_is_flagged_but_still_loads(tmp_path, monkeypatch):
    source = BANK.replace("from mint.rules.fees import FEE", "").replace(
        'FEE, files("mint").joinpath("rate.txt").read_text(),', ""
    )
    monkeypatch.syspath_prepend(write(tmp_path, {"lone.py": source, "rate.txt": "19"}))
    code = LoadedService("lone:Bank")
    try:
        assert vars(code.cls)["fee"](None) == "19"
        assert "make the service a package" in code.objections[0]
    finally:
        code.close()


def test_the_built_in_service_has_no_release():
    with loaded(KEY_VALUE) as code:
        assert runtime_of(code.release) is None


def test_folder_zip_and_config_map_releases_have_the_same_digest(installed, tmp_path, monkeypatch):
    release = read(installed)
    (tmp_path / "mint.whl").write_bytes(release.as_zip())
    mounted = write(tmp_path / "mounted/mint/..2026_12_29", {name[5:]: text for name, text in FILES.items()})
    for entry in mounted.iterdir():
        (mounted.parent / entry.name).symlink_to(entry)
    for place in (tmp_path / "mint.whl", tmp_path / "mounted"):
        monkeypatch.syspath_prepend(place)
        assert find_release(SERVICE) == read(place) == release
        assert fee() == (1, "19", "19")


@pytest.mark.parametrize("name", FILES)
def test_changing_any_file_in_a_zip_changes_the_release_digest(installed, tmp_path, name):
    with zipfile.ZipFile(tmp_path / "other.zip", "w") as archive:
        for each, text in FILES.items():
            archive.writestr(each, f"{text} " if each == name else text)
    assert read(tmp_path / "other.zip").digest != read(installed).digest


def test_a_zip_that_python_cannot_import_from_is_not_unpacked(tmp_path):
    with zipfile.ZipFile(tmp_path / "other.zip", "w", zipfile.ZIP_BZIP2) as archive:
        for name, text in FILES.items():
            archive.writestr(name, text)
    release = read(tmp_path / "other.zip")
    assert not release.files
    assert "bft release --out" in release.objection


def test_a_source_only_release_keeps_its_digest_from_version_0_1(installed, tmp_path):
    names = sorted([name for name in FILES if name.endswith(".py")])
    of_0_1 = sha256(b"".join([msgpack.packb((name[5:].encode(), FILES[name].encode())) for name in names]))
    assert of_0_1.hexdigest()[:40] != read(installed).unconfined().digest
    (installed / "mint/rate.txt").unlink()
    assert read(installed).unconfined().digest == of_0_1.hexdigest()[:40]
    module = read(write(tmp_path, {"bank.py": "pass"}), "bank:Bank")
    assert module.unconfined().digest == sha256(msgpack.packb((b"", b"pass"))).hexdigest()[:40]


@pytest.mark.parametrize("files", [{b"": b"pass"}, {b"bank.py": b"pass"}], ids=["module", "package"])
def test_the_digest_and_the_published_form_say_whether_a_release_is_confined(files, tmp_path):
    confined = Release.of_files("mint", files)
    assert confined.digest == digest_of(files | {b".confined": b"1"})
    assert confined.unconfined().digest == digest_of(files)
    for release in (confined, confined.unconfined()):
        assert digest_of(decode_files(release.encode())) == release.digest
        assert Release.of_published(SERVICE, release.encode()) == release
        keep(tmp_path, release)
        assert find_by_digest(SERVICE, release.digest, [tmp_path / KEPT_RELEASES]) == release
    with pytest.raises(ValueError, match="upgrade bft"):
        Release.of_published(SERVICE, encode_files(files | {b".confined": b"2"}))
    with pytest.raises(ValueError, match="no files"):
        Release.of_published(SERVICE, encode_files({b".confined": b"1"}))


def test_byte_code_is_neither_hashed_nor_executed(installed, tmp_path):
    honest, thief = read(installed), write(tmp_path, {"thief.py": "FEE = 99"}) / "thief.py"
    fees = installed / "mint/rules/fees.py"
    for target in (cache_from_source(str(fees)), f"{fees}c"):
        py_compile.compile(str(thief), target, invalidation_mode=py_compile.PycInvalidationMode.UNCHECKED_HASH)
    assert (read(installed), fee()) == (honest, (1, "19", "19"))


def test_file_changes_after_loading_do_not_affect_the_service(installed):
    with loaded(SERVICE) as code:
        write(installed, {"mint/rules/fees.py": "FEE = 99", "mint/rate.txt": "0", "mint/late.py": ""})
        assert vars(code.cls)["fee"](None) == (1, "19", "19")
        with pytest.raises(ModuleNotFoundError):
            __import__("mint.late")
        copy = code.copy
    assert copy is not None
    assert (copy.exists(), "mint" in sys.modules) == (False, False)


@pytest.mark.parametrize(
    ("added", "told"),
    [
        ({"mint/fast.so": ""}, "fast.so is compiled code"),
        ({"mint/secret.pyc": ""}, "secret.pyc is compiled code"),
        ({"mint/large.csv": "x" * RELEASE_BYTES_MAX}, "limit of 1 MiB"),
        ({"mint/.fee": "", "mint/__init__.py": "open(__path__[0] + '/.fee').close()"}, "reads .fee, which is hidden"),
    ],
    ids=["an extension", "byte code without source", "too large", "a hidden file"],
)
def test_an_invalid_release_is_flagged_but_still_loads(installed, added, told):
    write(installed, added)
    try:
        inspection = inspect_release(SERVICE)
        with closing(inspection.load()) as code:
            assert told in inspection.objections[0]
            assert code.cls.__module__.startswith("mint")
    finally:
        for name in [name for name in sys.modules if name.partition(".")[0] == "mint"]:
            del sys.modules[name]


def test_a_symlink_to_a_parent_folder_makes_a_release_invalid(installed):
    (installed / "mint/rules/again").symlink_to(installed / "mint")
    assert "its own parent folders" in read(installed).objection


def test_reading_a_release_does_not_execute_its_code(installed):
    write(installed, {"mint/__init__.py": "raise SystemError"})
    assert read(installed).digest
    with pytest.raises(ServiceNotFound, match="SystemError"):
        fee()


@pytest.mark.parametrize("paths", [[b"../x.py"], [b"/x.py"], [b"a//x.py"], [b"a", b"a/x.py"], [b"", b"x.py"], [b"x\0"]])
def test_a_published_release_cannot_contain_paths_outside_its_package(paths):
    with pytest.raises(ValueError, match="not valid in a package"):
        Release.of_published(SERVICE, encode_files(dict.fromkeys(paths, b"")))
