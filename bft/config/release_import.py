"""Executes exactly the bytes of a release, and not what lies on the disk when a module is imported.

The modules are compiled from memory, and no byte code is read or written.  `__file__` points into a private copy of
the release, so the service finds its data files there, as they were when the digest was computed.
"""

import marshal
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import spec_from_file_location
from pathlib import Path
from types import CodeType, ModuleType
from typing import Final

from bft.config.release import Release, find_release
from bft.service import StateMachine
from bft.service.loader import KEY_VALUE, ServiceNotFound, load_service, service_class
from bft.service.typed import objections_to

COPY_PREFIX: Final = "release-"  # of the folders with private copies


class _Loader(SourceFileLoader):
    def __init__(self, name: str, path: Path, source: bytes, *, as_cached: bool) -> None:
        super().__init__(name, str(path))
        self._source = source
        self._is_as_cached = as_cached

    def get_code(self, _fullname: str) -> CodeType:
        code = compile(self._source, self.path, "exec", dont_inherit=True, optimize=0)
        return marshal.loads(marshal.dumps(code)) if self._is_as_cached else code  # noqa: S302 (our own bytes)


class _Finder:
    """Finds every module of the release's package, so that no other finder looks at the disk."""

    serves_release: Final = True

    def __init__(self, release: Release, parent: Path | None, *, as_cached: bool) -> None:
        self.name: Final = release.name
        self._paths: Final = release.paths
        self._is_as_cached: Final = as_cached
        try:
            self._copy = _private_copy(self._paths, parent)
        except OSError:  # a replica has to start on a full disk too
            self._copy = _private_copy(self._paths, None)
        self.folder: Final = Path(self._copy.name)

    def find_spec(
        self, fullname: str, _path: Sequence[str] | None = None, _target: ModuleType | None = None, /
    ) -> ModuleSpec | None:
        if fullname.partition(".")[0] != self.name:
            return None
        stem = fullname.replace(".", "/")
        for path in (f"{stem}/__init__.py", f"{stem}.py"):
            if path in self._paths:
                loader = _Loader(fullname, self.folder / path, self._paths[path], as_cached=self._is_as_cached)
                return spec_from_file_location(fullname, loader.path, loader=loader)
        if not any(path.startswith(f"{stem}/") for path in self._paths):
            raise ModuleNotFoundError(f"No module named {fullname!r}", name=fullname)
        spec = ModuleSpec(fullname, None, is_package=True)  # a folder without `__init__.py`
        spec.submodule_search_locations = [str(self.folder / stem)]
        return spec

    def close(self) -> None:
        self._copy.cleanup()


def _private_copy(paths: Mapping[str, bytes], parent: Path | None) -> "tempfile.TemporaryDirectory[str]":
    copy = tempfile.TemporaryDirectory(prefix=COPY_PREFIX, dir=parent, ignore_cleanup_errors=True)
    try:
        for path, content in paths.items():
            file = Path(copy.name, path)
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(content)
    except OSError:
        copy.cleanup()
        raise
    return copy


def _take_modules(name: str) -> dict[str, ModuleType]:
    """Remove the package's modules from `sys.modules`, and return them."""
    names = [each for each in sys.modules if each.partition(".")[0] == name]
    return {each: sys.modules.pop(each) for each in names}


class LoadedService:
    """The class of a service, imported from its release.  Until `close`, importing its package gives this release.

    Code that cannot be a release is imported in the ordinary way, and `objections` says why.  The private copy is made
    in `parent`, by default in TMPDIR.  `as_cached` executes the code as Python does when it has a `.pyc` file.  Raises
    ServiceNotFound.
    """

    def __init__(
        self, service: str, release: Release | None = None, *, parent: Path | None = None, as_cached: bool = False
    ) -> None:
        self.service: Final = service
        self.release: Final = None if service == KEY_VALUE else release or find_release(service)
        self._finder: _Finder | None = None
        self._displaced: dict[str, ModuleType] = {}
        self._objection = "" if self.release is None else self.release.objection
        if self.release is not None and not self._objection:
            self._displaced = _take_modules(self.release.name)
            self._finder = _Finder(self.release, parent, as_cached=as_cached)
            sys.meta_path.insert(0, self._finder)
        try:
            self.cls: Final = self._imported(may_fall_back=release is None)
        except BaseException:
            self.close()
            raise

    def _imported(self, *, may_fall_back: bool) -> type[StateMachine]:
        try:
            return service_class(self.service)
        except ServiceNotFound as error:
            if not (may_fall_back and self._lacks_file(error)):
                raise
        self.close()
        return service_class(self.service)

    def _lacks_file(self, error: ServiceNotFound) -> bool:
        """Note an objection if the import has failed at a file that the private copy lacks."""
        if self._finder is None or not isinstance(error.__cause__, FileNotFoundError):
            return False
        self._objection = (
            f"{self._finder.name} cannot be a release, because it reads {Path(str(error.__cause__.filename)).name}, "
            "which is hidden or outside its package: make the service a package, and move the file into it"
        )
        return True

    @property
    def copy(self) -> Path | None:
        """The folder of the private copy."""
        return None if self._finder is None else self._finder.folder

    @property
    def objections(self) -> list[str]:
        """The reasons, one line each, why version 2 of execution refuses this service."""
        return [self._objection, *objections_to(self.cls)] if self._objection else objections_to(self.cls)

    def create(self, options: Mapping[str, object]) -> StateMachine:
        """Return a new instance.  Raises ServiceNotFound."""
        return load_service(self.service, options, found=self.cls)

    def close(self) -> None:
        """Remove the private copy, and give the package's name back to what this process had imported before."""
        finder, self._finder = self._finder, None
        if finder is not None:
            sys.meta_path.remove(finder)
            _take_modules(finder.name)
            sys.modules.update(self._displaced)
            finder.close()


@contextmanager
def loaded(service: str, release: Release | None = None) -> Iterator[LoadedService]:
    """A `LoadedService` for the time of a block."""
    code = LoadedService(service, release)
    try:
        yield code
    finally:
        code.close()
