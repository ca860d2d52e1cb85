"""Reads a release, which is the code of a service as a set of bytes.  Nothing here executes it.

A release is the top-level package of the service's module, with all its files, or the module alone if it is in no
package.  It may be in a folder or in a zip file, such as a wheel.  Hidden files and byte code are not part of it, and
`bft.config.release_import` makes sure that the service cannot import them or find them beside its source.
"""

import io
import os
import sys
import zipfile
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from hashlib import sha256
from importlib.machinery import ModuleSpec
from pathlib import Path, PurePosixPath
from typing import Final, Self

from bft.governance.releases import decode_files, digest_of, encode_files
from bft.messagepack import pack
from bft.rules.limits import CODE_DIGITS, RELEASE_BYTES_MAX, RELEASE_FILES_MAX
from bft.service.loader import ServiceNotFound, parts_of

_COMPILED: Final = (b".pyc", b".so", b".pyd")
_TOO_LARGE: Final = (
    f"it is larger than {RELEASE_BYTES_MAX >> 20} MiB or {RELEASE_FILES_MAX} files, so the journal cannot keep it: "
    "move the service into a package of its own"
)


class _NotCovered(Exception):
    """The text says why the code cannot be a release, and what to do."""


@dataclass(frozen=True)
class Release:
    """The files of a package, by their paths inside it; a single module has the path b""."""

    name: str  # of the top-level package or module
    files: Mapping[bytes, bytes]  # empty if there is an objection
    digest: str  # likewise
    source_digest: str  # of the Python source alone, by which version 1 of execution names the code
    objection: str = ""  # why the code cannot be a release; version 1 of execution runs it all the same
    folder: Path | None = field(default=None, compare=False)  # on the import path, if it was read from there

    @classmethod
    def of_files(cls, name: str, files: Mapping[bytes, bytes]) -> Self:
        source = {path: content for path, content in files.items() if not path or path.endswith(b".py")}
        return cls(name, files, digest_of(files), digest_of(source))

    @classmethod
    def of_published(cls, service: str, encoded: bytes) -> Self:
        """Read a release from the journal, which any administrator may have written.  Raises ValueError."""
        files = decode_files(encoded)
        folders = {os.fsencode(parent) for path in files for parent in PurePosixPath(os.fsdecode(path)).parents}
        is_module = list(files) == [b""]
        if not is_module and (not all(map(_is_covered, files)) or not folders.isdisjoint(files)):
            raise ValueError("the release contains a path that no package can have")
        return cls.of_files(top_level_of(service), files)

    @property
    def paths(self) -> dict[str, bytes]:
        """The contents, by their paths below a folder on the import path."""
        if b"" in self.files:
            return {f"{self.name}.py": self.files[b""]}
        return {f"{self.name}/{os.fsdecode(path)}": self.files[path] for path in sorted(self.files)}

    def encode(self) -> bytes:
        """Return the form in which the release is published."""
        return encode_files(self.files)

    def as_zip(self) -> bytes:
        """Return a zip file that Python can import, and that has the same digest."""
        buffer = io.BytesIO()
        folders = {f"{parent}/" for path in self.paths for parent in PurePosixPath(path).parents[:-1]}
        with zipfile.ZipFile(buffer, "w") as archive:
            for folder in sorted(folders):  # Python finds a package without `__init__.py` only by such an entry
                archive.writestr(zipfile.ZipInfo(folder), b"")
            for path, content in self.paths.items():
                archive.writestr(zipfile.ZipInfo(path), content, zipfile.ZIP_DEFLATED)
        return buffer.getvalue()


def top_level_of(service: str) -> str:
    """Return "shop" for "shop.bank:Bank".  Raises ServiceNotFound."""
    return parts_of(service)[0].partition(".")[0]


def find_release(service: str, within: Path | None = None) -> Release | None:
    """Read the service's release from Python's import path, or from the folder or zip file `within`.

    Returns None if it is not there.  Raises ServiceNotFound if `service` is not of the form "package.module:Class".
    """
    name = top_level_of(service)
    places = _installed_at(name) if within is None else _places_within(within, name)
    if not places:
        return None
    try:
        if name == "bft" or len(places) > 1:
            raise _NotCovered("it is spread over several folders, or is part of bft: make it one package of its own")
        release = Release.of_files(name, _checked(_read(places[0])))
        is_in_folder = places[0].exists() and places[0].name in (name, f"{name}.py")
        return replace(release, folder=places[0].parent) if is_in_folder else release
    except _NotCovered as reason:
        objection = f"{name} cannot be a release, because {reason}"
    except (OSError, EOFError, RuntimeError, zipfile.BadZipFile, zlib.error) as error:
        objection = f"{name} cannot be a release, because a file cannot be read: {error}"
    return Release(name, {}, "", _source_digest(places), objection)


def _installed_at(name: str) -> list[Path]:
    """Where an import would find the package or module now, whatever this process has imported already."""
    for finder in sys.meta_path:
        if getattr(finder, "serves_release", False):
            continue
        try:
            spec: ModuleSpec | None = finder.find_spec(name, None)
        except (ImportError, SyntaxError, ValueError) as error:  # Python compiles a zipped module in order to find it
            raise ServiceNotFound(f"{name} cannot be read: {error}") from error
        if spec is not None:
            return [Path(each) for each in dict.fromkeys(spec.submodule_search_locations or [spec.origin or name])]
    return []


def _places_within(within: Path, name: str) -> list[Path]:
    if within.is_dir():
        return [place for place in (within / name, within / f"{name}.py") if place.exists()][:1]
    with suppress(OSError, zipfile.BadZipFile), zipfile.ZipFile(within) as archive:
        tops = {entry.partition("/")[0] for entry in archive.namelist()}
        return [within / top for top in (name, f"{name}.py") if top in tops][:1]
    return []


def _is_covered(path: bytes) -> bool:
    """Kubernetes keeps the files of a ConfigMap in a hidden folder whose name changes, and links to them."""
    parts = path.split(b"/")
    return b"\0" not in path and all(part and not part.startswith(b".") and part != b"__pycache__" for part in parts)


def _read(place: Path) -> dict[bytes, bytes]:
    if place.is_dir():
        found = _in_folder(place, b"", ())
    elif place.suffix in (".pyc", ".so", ".pyd"):
        raise _NotCovered(f"{place.name} is compiled code, which nobody can review: install the Python source instead")
    elif place.exists():
        found = iter([(b"", _content_of(place))])
    else:
        found = _in_zip(place)
    files = {}
    size = 0
    for path, content in found:
        files[path] = content
        size += len(content)
        if size > RELEASE_BYTES_MAX or len(files) > RELEASE_FILES_MAX:
            raise _NotCovered(_TOO_LARGE)
    return files


def _in_folder(folder: Path, prefix: bytes, above: tuple[Path, ...]) -> Iterator[tuple[bytes, bytes]]:
    if folder.resolve() in above:
        raise _NotCovered(f"the link {folder} leads to a folder above it: remove the link")
    for entry in sorted(folder.iterdir()):
        path = prefix + os.fsencode(entry.name)
        if not _is_covered(path) or not entry.exists():
            continue
        if entry.is_dir():
            yield from _in_folder(entry, path + b"/", (*above, folder.resolve()))
        else:
            yield path, _content_of(entry)


def _content_of(path: Path) -> bytes:
    if not path.is_file():
        raise _NotCovered(f"{path} is neither a file nor a folder: remove it")
    with path.open("rb") as file:
        return file.read(RELEASE_BYTES_MAX + 1)


def _in_zip(place: Path) -> Iterator[tuple[bytes, bytes]]:
    """`place` is the path of a zip file, followed by a path inside it."""
    file = next((parent for parent in place.parents if parent.is_file()), None)
    if file is None:
        raise _NotCovered("it is neither in a folder nor in a zip file: install it as ordinary files")
    inside = place.relative_to(file).as_posix()
    with zipfile.ZipFile(file) as archive:
        for name in archive.namelist():
            path = os.fsencode(name[len(inside) + 1 :])
            if name == inside or (name.startswith(f"{inside}/") and _is_covered(path)):
                with archive.open(name) as member:
                    yield path, member.read(RELEASE_BYTES_MAX + 1)


def _checked(found: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
    """Leave out byte code that lies beside its source, and refuse any other compiled code."""
    files = {path: content for path, content in found.items() if not (path.endswith(b".pyc") and path[:-1] in found)}
    for path in files:
        if path.endswith(_COMPILED):
            raise _NotCovered(
                f"{os.fsdecode(path)} is compiled code, which nobody can review: remove it, or move it into a library"
            )
    if not files:
        raise _NotCovered("it contains no file: install the service's source")
    if len(encode_files(files)) > RELEASE_BYTES_MAX:
        raise _NotCovered(_TOO_LARGE)
    return files


def _source_digest(places: Sequence[Path]) -> str:
    """The digest of 0.1.0 for code that cannot be a release."""
    sources = [(str(path.relative_to(place)), path) for place in places for path in place.rglob("*.py")]
    sources += [("", place) for place in places if place.is_file()]
    digest = sha256()
    for name, path in sorted(sources):
        with suppress(OSError):  # Python cannot import this file either
            digest.update(pack((os.fsencode(name), path.read_bytes())))
    return digest.hexdigest()[:CODE_DIGITS]
