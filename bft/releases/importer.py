"""Importing a service from the exact bytes of its release, regardless of what is on disk at import time.

The modules are compiled from memory, and no byte code is read or written.  `__file__` points into a private copy of
the release, so the service finds its data files there, as they were when the digest was computed.  A confined release
is compiled under the rules of `bft.releases.confinement`.

A process imports at most one release, because nothing can undo what an import has done to the interpreter.  Use
`inspect_release` or a `Child` for any other.
"""

import sys
import tempfile
import typing
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import spec_from_file_location
from pathlib import Path
from types import CodeType, ModuleType
from typing import Final

from bft.common.config.cluster import KEY_VALUE
from bft.kv import KeyValue  # noqa: F401 (loaded on first use, which must not be in the middle of a call)
from bft.protocol.contract.confined_call import GUARDS, Confinement
from bft.protocol.contract.loader import ServiceNotFound, import_for, load_service, parts_of, service_class
from bft.protocol.contract.state_machine import StateMachine
from bft.protocol.contract.typed_hooks import declared_defects, typed_hooks_of
from bft.protocol.invariants import invariant
from bft.releases.confinement import guards
from bft.releases.confinement.lasting import Lasting
from bft.releases.confinement.rewriting import compile_confined
from bft.releases.confinement.sources import SourceFile, Sources
from bft.releases.confinement.used_code import UsedCode
from bft.releases.confinement.utc import in_utc
from bft.releases.dependencies import neighbouring_libraries
from bft.releases.release import Release, find_release
from bft.releases.search_path import Isolation

COPY_PREFIX: Final = "release-"  # the name prefix of the folders that contain private copies
_imported: Final[set[str]] = set()  # the digest of this process's release; a fork inherits it


class _Loader(SourceFileLoader):
    def __init__(self, name: str, path: Path, source: bytes) -> None:
        super().__init__(name, str(path))
        self._source = source

    def get_code(self, _fullname: str) -> CodeType:
        return compile(self._source, self.path, "exec", dont_inherit=True, optimize=0)


class _ConfinedLoader(SourceFileLoader):
    def __init__(self, file: SourceFile, path: Path) -> None:
        super().__init__(file.module, str(path))
        self._file = file

    def get_code(self, _fullname: str) -> CodeType:
        return compile_confined(self._file, self.path)

    def exec_module(self, module: ModuleType) -> None:
        guards.refuse_in_call(f"only the first call would import {self.name}; import it at the top of the file")
        vars(module)[GUARDS] = guards
        super().exec_module(module)


class _Finder:
    """An import finder that handles every module of the release's package, so that no other finder reads the disk."""

    serves_release: Final = True

    def __init__(self, release: Release, parent: Path | None, *, in_place: bool) -> None:
        self.name: Final = release.name
        self._paths: Final = release.paths
        self.sources: Final = Sources(self._read) if release.is_confined else None
        self._copy: tempfile.TemporaryDirectory[str] | None = None
        if in_place and release.folder is not None:
            self.folder = release.folder
            return
        try:
            self._copy = _private_copy(self._paths, parent)
        except OSError:  # a replica must be able to start even if its disk is full
            self._copy = _private_copy(self._paths, None)
        self.folder = Path(self._copy.name)

    def find_spec(
        self, fullname: str, _path: Sequence[str] | None = None, _target: ModuleType | None = None, /
    ) -> ModuleSpec | None:
        if fullname.partition(".")[0] != self.name:
            return None
        found = self._read(fullname)
        if found is None:
            raise ModuleNotFoundError(f"No module named {fullname!r}", name=fullname)
        path, source = found
        if path not in self._paths:
            spec = ModuleSpec(fullname, None, is_package=True)
            spec.submodule_search_locations = [str((self.folder / path).parent)]
            return spec
        file = None if self.sources is None else self.sources.file(fullname)
        place = self.folder / path
        loader = _Loader(fullname, place, source) if file is None else _ConfinedLoader(file, place)
        return spec_from_file_location(fullname, loader.path, loader=loader)

    def _read(self, module: str) -> tuple[str, bytes] | None:
        """Return the path and the source of a module.  A folder without `__init__.py` counts as an empty package."""
        stem = module.replace(".", "/")
        for path in (f"{stem}/__init__.py", f"{stem}.py"):
            if path in self._paths:
                return path, self._paths[path]
        return (f"{stem}/__init__.py", b"") if any(path.startswith(f"{stem}/") for path in self._paths) else None

    def close(self) -> None:
        if self._copy is not None:
            self._copy.cleanup()


def _private_copy(paths: Mapping[str, bytes], parent: Path | None) -> tempfile.TemporaryDirectory[str]:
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
    """Remove the package's modules from `sys.modules` and return them."""
    # `typing` caches `Optional["Loan"]` together with the class that the name first referred to.
    for clear_cache in typing._cleanups:  # type: ignore[attr-defined]  # noqa: SLF001 (there is no public way)
        clear_cache()
    names = [each for each in sys.modules if each.partition(".")[0] == name]
    return {each: sys.modules.pop(each) for each in names}


def _require_no_zipped_library(release: Release) -> None:
    """Raise ServiceNotFound now, because an import that fails inside an operation would change its result."""
    if release.place is None or not release.place.parent.is_file():
        return
    if libraries := neighbouring_libraries(release):
        raise ServiceNotFound(
            f"{release.name} imports {libraries[0]}, which is in {release.place.parent} but not covered by the "
            "release's digest; save the release alone with `bft release --out`, and install the library separately"
        )


def _objection_to(release: Release) -> str:
    if b"__file__" in release.files.get(b"", b""):
        return (
            f"{release.name} cannot be a release because it uses `__file__`, but files next to a single module "
            "are not part of its release; make the service a package and move its files into it"
        )
    return release.objection


class LoadedService:
    """The class of a service, imported from its release.

    Until `close` is called, importing the service's package returns the modules of this release, and the files
    that arrived next to it are off the import path (`bft.releases.search_path`).

    The private copy is created in `parent`, which defaults to TMPDIR.  With `in_place`, and for code that cannot be a
    release, `__file__` points to the installed files instead; `inspect_release` finds out whether a service needs that.

    Raises ServiceNotFound if the service cannot be loaded.
    """

    def __init__(
        self,
        service: str,
        release: Release | None = None,
        *,
        parent: Path | None = None,
        in_place: bool = False,
    ) -> None:
        self.service: Final = service
        self.release: Final = None if service == KEY_VALUE else release or find_release(service)
        self._finder: _Finder | None = None
        self._displaced: dict[str, ModuleType] = {}
        self._objection = "" if self.release is None else _objection_to(self.release)
        self._undo: Final = ExitStack()
        self._used: UsedCode | None = None  # None unless the release is confined
        self._service: StateMachine | None = None  # the latest instance
        if self.release is not None:
            _require_no_zipped_library(self.release)
            self._undo.callback(Isolation(self.release.name, self.release.folder).close)
        try:
            if self.release is not None and not self.release.objection:
                invariant(_imported <= {self.release.digest}, "a process cannot import a second release")
                _imported.add(self.release.digest)  # even a failed import has effects
                in_place = in_place or bool(self._objection)
                self._finder = _Finder(self.release, parent, in_place=in_place)
                self._displaced = _take_modules(self.release.name)
                sys.meta_path.insert(0, self._finder)
            sources = None if self._finder is None else self._finder.sources
            self.cls: Final = service_class(service) if sources is None else self._import_confined(sources)
        except BaseException:
            self.close()
            raise

    def _import_confined(self, sources: Sources) -> type[StateMachine]:
        module, name = parts_of(self.service)
        self._undo.enter_context(in_utc())
        guards.FOLDERS.append(Path(self.copy or "", module.partition(".")[0]).resolve())
        guards.EARLY_INPUTS.clear()
        found = service_class(self.service)
        try:
            self._used = UsedCode(sources, module, name)
        except SyntaxError as error:  # in a module that only a function imports
            raise ServiceNotFound(f'service = "{self.service}": {error}') from error
        for late in self._used.late_imports:
            import_for(self.service, late)
        return found

    @property
    def copy(self) -> Path | None:
        """The folder that `__file__` points into."""
        return None if self._finder is None else self._finder.folder

    @property
    def objections(self) -> list[str]:
        """The reasons why this service cannot be put in force, one line each."""
        return (
            [self._objection, *typed_hooks_of(self.cls).objections()]
            if self._objection
            else typed_hooks_of(self.cls).objections()
        )

    def create(self, options: Mapping[str, object]) -> StateMachine:
        """Create a new instance of the service.  Raises ServiceNotFound if that fails."""
        self._service = load_service(self.service, options, found=self.cls)
        if self._used is not None:
            lasting = self._lasting()
            vars(self._service)["__confinement__"] = Confinement(lasting.objects, [each for _, each in lasting.resets])
        return self._service

    def _lasting(self) -> Lasting:
        top = self.service.partition(":")[0].partition(".")[0]
        return Lasting(self._service, {name for name in sys.modules if name.partition(".")[0] == top})

    def defects(self) -> list[str]:
        """Run the release check, and return a line with a remedy for each defect.  A new release must have none.

        Create the service first, if its options are known.  Loading never runs the check, so a release that is already
        approved keeps working when the check becomes stricter.
        """
        violations = [] if self._used is None else self._used.defects(guards.EARLY_INPUTS, self._lasting().advancing)
        return [*declared_defects(self.cls), *violations]

    def close(self) -> None:
        """Remove the private copy and restore the modules that were previously imported under the package's name."""
        finder = self._finder
        self._finder = None
        if finder is not None:
            sys.meta_path.remove(finder)
            _take_modules(finder.name)
            sys.modules.update(self._displaced)
            finder.close()
        self._undo.close()


@contextmanager
def loaded(service: str, release: Release | None = None, *, in_place: bool = False) -> Iterator[LoadedService]:
    """Load a service during a `with` block, as if this process had imported no other release.

    This is the only exception to the rule, for `ServiceHarness.running`, which hands a second class to a test.
    """
    earlier = set(_imported)
    _imported.clear()
    try:
        with closing(LoadedService(service, release, in_place=in_place)) as code:
            yield code
    finally:
        _imported.clear()
        _imported.update(earlier)
