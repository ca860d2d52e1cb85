"""Reading a release, which is the code of a service as a set of files.  This module never executes that code.

A release is the top-level package that contains the service's module, including all its files, or just the module if
it is not part of a package.  It may be stored in a folder or in a zip file, such as a wheel.  Hidden files and byte
code are excluded, and `bft.releases.importer` ensures that the service can neither import them nor find them
next to its source.

A new release is confined, which means that its code runs under rules that keep it deterministic.  Its digest says so by
covering a virtual file, so the same files have a second digest: that of the unconfined release, which is how bft 0.5
named and ran them.  A folder or a zip file contains only the real files, and can therefore provide either release.
"""

import io
import os
import sys
import zipfile
import zlib
from collections.abc import Container, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path, PurePosixPath
from typing import Final, Self

from bft.governance.releases import decode_files, digest_of, encode_files
from bft.protocol.contract.loader import ServiceNotFound, parts_of
from bft.protocol.rules.limits import RELEASE_BYTES_MAX, RELEASE_FILES_MAX
from bft.releases.search_path import is_on_a_named_path, search_path

_MARKER: Final = b".confined"  # no real file has this path, because it is hidden
_RULES: Final = b"1"  # the marker's content; other rules would require another value
_COMPILED: Final = (b".pyc", b".so", b".pyd")
_BOUNDED_METHODS: Final = (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED)  # a read does not limit the memory of the others
_TOO_LARGE: Final = (
    f"it exceeds the journal's limit of {RELEASE_BYTES_MAX >> 20} MiB or {RELEASE_FILES_MAX} files; "
    "move the service into a separate package"
)


class _NotCovered(Exception):
    """Raised when code cannot be a release.  The message explains why, and what to do about it."""


@dataclass(frozen=True)
class Release:
    """The files of a package, keyed by their paths inside it.  A single module has the empty path."""

    name: str  # the name of the top-level package or module
    files: Mapping[bytes, bytes]  # empty if there is an objection
    digest: str  # empty if there is an objection
    objection: str = ""  # why the code cannot be a release
    is_confined: bool = False
    folder: Path | None = field(default=None, compare=False)  # the import path entry that it was read from, if any
    place: Path | None = field(default=None, compare=False)  # the package or module, in its folder or zip file

    @classmethod
    def of_files(cls, name: str, files: Mapping[bytes, bytes]) -> Self:
        """Return the confined release of these files."""
        return cls(name, files, digest_of({**files, _MARKER: _RULES}), is_confined=True)

    @classmethod
    def of_published(cls, service: str, encoded: bytes) -> Self:
        """Decode a release that was published in the journal.

        The bytes are untrusted, because any administrator may have written them.  Raises ValueError if they are
        invalid.
        """
        files = decode_files(encoded)
        rules = files.pop(_MARKER, None)
        if rules not in (None, _RULES):
            raise ValueError("the release is confined by rules that this version of bft does not know; upgrade bft")
        if not files:
            raise ValueError("the release contains no files")
        folders = {os.fsencode(parent) for path in files for parent in PurePosixPath(os.fsdecode(path)).parents}
        is_module = list(files) == [b""]
        if not is_module and (not all(map(_is_covered, files)) or not folders.isdisjoint(files)):
            raise ValueError("the release contains a file path that is not valid in a package")
        release = cls.of_files(top_level_of(service), files)
        return release.unconfined() if rules is None else release

    def confined(self) -> Self:
        """Return the release that runs the same files under the rules."""
        return replace(self, digest=self.of_files(self.name, self.files).digest, is_confined=True)

    def unconfined(self) -> Self:
        """Return the release that runs the same files without the rules."""
        return replace(self, digest=digest_of(self.files), is_confined=False) if self.is_confined else self

    def as_known(self, digests: Container[str], *, is_confined: bool) -> Self:
        """Return this confined release or its unconfined form, whichever has one of the `digests` that a cluster knows.

        The confined one wins if both have.  `is_confined` decides if neither has.
        """
        unconfined = self.unconfined()
        if self.digest in digests or (is_confined and unconfined.digest not in digests):
            return self
        return unconfined

    @property
    def paths(self) -> dict[str, bytes]:
        """The contents of the files, keyed by their paths relative to a folder on the import path."""
        if b"" in self.files:
            return {f"{self.name}.py": self.files[b""]}
        return {f"{self.name}/{os.fsdecode(path)}": self.files[path] for path in sorted(self.files)}

    def encode(self) -> bytes:
        """Encode the release in the form in which it is published."""
        return encode_files({**self.files, _MARKER: _RULES} if self.is_confined else self.files)

    def as_zip(self) -> bytes:
        """Return the release's files as a zip file that Python can import."""
        buffer = io.BytesIO()
        folders = {f"{parent}/" for path in self.paths for parent in PurePosixPath(path).parents[:-1]}
        with zipfile.ZipFile(buffer, "w") as archive:
            for folder in sorted(folders):  # without this entry, Python cannot find a package with no `__init__.py`
                archive.writestr(zipfile.ZipInfo(folder), b"")
            for path, content in self.paths.items():
                archive.writestr(zipfile.ZipInfo(path), content, zipfile.ZIP_DEFLATED)
        return buffer.getvalue()


def top_level_of(service: str) -> str:
    """Return the name of a service's top-level package, for example "shop" for "shop.bank:Bank".

    Raises ServiceNotFound if `service` is not of the form "package.module:Class".
    """
    return parts_of(service)[0].partition(".")[0]


def find_release(service: str, within: Path | None = None) -> Release | None:
    """Read the service's confined release from where it is installed, or from the folder or zip file `within`.

    Returns None if it is not there.  Raises ServiceNotFound if `service` is not of the form "package.module:Class".
    """
    name = top_level_of(service)
    places = _installed_at(name) if within is None else _places_within(within, name)
    if not places:
        return None
    try:
        if name == "bft" or len(places) > 1:
            raise _NotCovered("it spans several folders or is part of bft; move it into a single, separate package")
        release = replace(Release.of_files(name, _checked(_read(places[0]))), place=places[0])
        is_in_folder = places[0].exists() and places[0].name in (name, f"{name}.py")
        return replace(release, folder=places[0].parent) if is_in_folder else release
    except _NotCovered as reason:
        objection = f"{name} cannot be a release because {reason}"
    except (OSError, EOFError, RuntimeError, ValueError, zipfile.BadZipFile, zlib.error) as error:
        objection = f"{name} cannot be a release because one of its files could not be read: {error}"
    return Release(name, {}, "", objection)


def find_source(service: str) -> Release | None:
    """Read the code that a command introduces, as `find_release` does.

    The current directory comes after BFT_RELEASE_PATH and PYTHONPATH, and before the installed packages.
    """
    module = parts_of(service)[0].replace(".", "/")
    is_here = any(map(os.path.isfile, (f"{module}.py", f"{module}/__init__.py")))  # False if it cannot be entered
    if is_here and not is_on_a_named_path(top_level_of(service)):
        return find_release(service, Path.cwd())
    return find_release(service)


def _installed_at(name: str) -> list[Path]:
    """Return where an import would find the package or module now, ignoring what has already been imported."""
    for finder in sys.meta_path:
        if getattr(finder, "serves_release", False):
            continue
        path = search_path() if finder is PathFinder else None  # type: ignore[comparison-overlap,unused-ignore]
        try:
            spec: ModuleSpec | None = finder.find_spec(name, path)
        except (ImportError, SyntaxError, ValueError) as error:  # Python compiles a zipped module in order to find it
            raise ServiceNotFound(f"could not read {name}: {error}") from error
        if spec is not None:
            return [Path(each) for each in dict.fromkeys(spec.submodule_search_locations or [spec.origin or name])]
    return []


def _places_within(within: Path, name: str) -> list[Path]:
    if within.is_dir():
        package = within / name
        module = within / f"{name}.py"
        if module.exists() and not (package / "__init__.py").exists():  # the folder may be a cluster's directory
            return [module]
        return [package] if package.exists() else []
    with suppress(OSError, ValueError, NotImplementedError, zipfile.BadZipFile), zipfile.ZipFile(within) as archive:
        tops = {entry.partition("/")[0] for entry in archive.namelist()}
        return [within / top for top in (name, f"{name}.py") if top in tops][:1]
    return []


def _is_covered(path: bytes) -> bool:
    """Check whether a file with this path belongs in a release.

    Hidden paths are excluded because Kubernetes keeps the files of a ConfigMap in a hidden folder whose name changes,
    and links to them.
    """
    parts = path.split(b"/")
    return b"\0" not in path and all(part and not part.startswith(b".") and part != b"__pycache__" for part in parts)


def _read(place: Path) -> dict[bytes, bytes]:
    if place.is_dir():
        found = _in_folder(place, b"", ())
    elif place.suffix in (".pyc", ".so", ".pyd"):
        raise _NotCovered(f"{place.name} is compiled code, which cannot be reviewed; install the Python source instead")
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
        raise _NotCovered(f"the symbolic link {folder} points to one of its own parent folders; remove the link")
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
        raise _NotCovered(f"{path} is neither a regular file nor a folder; remove it")
    with path.open("rb") as file:
        return file.read(RELEASE_BYTES_MAX + 1)


def _in_zip(place: Path) -> Iterator[tuple[bytes, bytes]]:
    """Yield the files at `place`, which is the path of a zip file followed by a path inside it."""
    file = next((parent for parent in place.parents if parent.is_file()), None)
    if file is None:
        raise _NotCovered("it is stored neither in a folder nor in a zip file; install it as ordinary files")
    inside = place.relative_to(file).as_posix()
    with zipfile.ZipFile(file) as archive:
        for name in archive.namelist():
            path = os.fsencode(name[len(inside) + 1 :])
            if name == inside or (name.startswith(f"{inside}/") and _is_covered(path)):
                if archive.getinfo(name).compress_type not in _BOUNDED_METHODS:
                    raise _NotCovered(f"Python cannot import from {file}; create it with `bft release --out`")
                with archive.open(name) as member:
                    yield path, member.read(RELEASE_BYTES_MAX + 1)


def _checked(found: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
    """Drop byte code that is stored next to its source, and reject any other compiled code."""
    files = {path: content for path, content in found.items() if not (path.endswith(b".pyc") and path[:-1] in found)}
    for path in files:
        if path.endswith(_COMPILED):
            raise _NotCovered(
                f"{os.fsdecode(path)} is compiled code, which cannot be reviewed; remove it or move it into a library"
            )
    if not files:
        raise _NotCovered("it contains no files; install the service's source code")
    if len(encode_files(files)) > RELEASE_BYTES_MAX:
        raise _NotCovered(_TOO_LARGE)
    return files
