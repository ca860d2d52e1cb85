"""Where a release is looked for, and how the files that arrive with it are kept from being imported.

A *container* is a folder or zip file that holds a release.  The digest does not cover the release's *neighbours* in it.
On Python's import path, a neighbour could replace any module, supply one that some library tries to import, or run as
`sitecustomize`.  Containers therefore belong on BFT_RELEASE_PATH, which Python ignores.  A container on PYTHONPATH is
removed from the import path as soon as the service is known, but Python has searched it until then.
"""

import inspect
import os
import site
import sys
import sysconfig
import zipfile
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Final

import bft

if TYPE_CHECKING:
    from importlib.metadata import Distribution, DistributionFinder

BFT_FOLDER: Final = Path(bft.__file__).parent
RELEASE_PATH: Final = "BFT_RELEASE_PATH"
_CODE: Final = (".py", ".pyc", ".so", ".pyd", ".pth")
_PYTHONS_OWN: Final = sys.stdlib_module_names | {"sitecustomize", "usercustomize"}


def _entries(variable: str, environment: Mapping[str, str]) -> list[str]:
    value = environment.get(variable)
    return [os.path.normpath(Path(entry).absolute()) for entry in value.split(os.pathsep)] if value else []


def release_path() -> list[Path]:
    """Return the entries of BFT_RELEASE_PATH."""
    return [Path(entry) for entry in _entries(RELEASE_PATH, os.environ)]


def is_on_a_named_path(name: str) -> bool:
    """Check whether BFT_RELEASE_PATH or PYTHONPATH provides the top-level package or module `name`."""
    return bool(_containers(name, [*_entries(RELEASE_PATH, os.environ), *_entries("PYTHONPATH", os.environ)]))


def search_path() -> list[str]:
    """Return the folders and zip files in which a release is looked for, in order."""
    removed = [entry for finder in sys.meta_path if isinstance(finder, Isolation) for entry in finder.containers]
    return [*_entries(RELEASE_PATH, os.environ), *sys.path, *removed]


def is_environment(entry: str | Path) -> bool:
    """Check whether Python, bft or the libraries are installed in `entry`, which must then stay on the import path."""
    own = (BFT_FOLDER.parent, sysconfig.get_path("stdlib"), site.getusersitepackages(), *site.getsitepackages())
    return os.path.realpath(entry) in [os.path.realpath(str(each)) for each in own]


def _names_in(container: Path) -> list[str]:
    """List the top level of a folder, or all of a zip file or of a folder inside one."""
    with suppress(OSError, zipfile.BadZipFile):
        if container.is_dir():
            return [entry.name for entry in container.iterdir()]
        file = next(filter(Path.is_file, (container, *container.parents)), container)
        folder = "".join([f"{part}/" for part in container.relative_to(file).parts])
        with zipfile.ZipFile(file) as archive:
            return [name.removeprefix(folder) for name in archive.namelist() if name.startswith(folder)]
    return []


def _containers(name: str, entries: Iterable[str]) -> list[str]:
    """Return the entries of a path that contain the top-level package or module `name`."""
    found = []
    for entry in entries:
        tops = {each.partition("/")[0] for each in _names_in(Path(entry))}
        if tops & {name, f"{name}.py"} and not is_environment(entry):
            found.append(entry)
    return found


def is_loose_source(name: str) -> bool:
    """Check whether a top-level module comes from a folder on the path, and was not installed there as a library."""
    if is_part_of_python(name):
        return False
    return any(not _is_installed_in(Path(entry), name) for entry in _containers(name, search_path()))


def _is_installed_in(folder: Path, name: str) -> bool:
    lines = [line for record in folder.glob("*.dist-info/RECORD") for line in record.read_text().splitlines()]
    return name in map(module_of, lines)


def neighbours_of(place: Path, *, among: Collection[str] | None = None) -> list[str]:
    """Return the code next to the package or module at `place`, as paths inside its container.

    With `among`, only the top-level modules with these names are considered.
    """
    container = place.parent
    if is_environment(container):
        return []
    found = []
    for name in _names_in(container):
        if among is not None and module_of(name) not in among:
            continue
        parts = name.split("/")
        if parts[0] in (place.name, "__pycache__") and ".." not in parts:
            continue
        is_installed_elsewhere = parts[0].endswith(".data")  # pip copies this part of a wheel into the environment
        if name.endswith(_CODE) or (name.isidentifier() and _has_code(container / name)) or is_installed_elsewhere:
            found.append(name)
    return sorted(found)


def _has_code(folder: Path) -> bool:
    return any(name.endswith(_CODE) for _, _, names in folder.walk() for name in names)


def module_of(neighbour: str) -> str:
    """Return the name of the top-level module that a neighbour provides."""
    return neighbour.partition("/")[0].partition(".")[0]


def is_part_of_python(neighbour: str) -> bool:
    """Check whether Python would mistake a neighbour for one of its own or installed modules, or run it at startup."""
    module = module_of(neighbour)
    is_installed = module in ("bft", "bft_crypto") or PathFinder.find_spec(module, site.getsitepackages()) is not None
    return is_installed or module in _PYTHONS_OWN or neighbour.endswith(".pth")


def isolated_environment(name: str, environment: Mapping[str, str]) -> dict[str, str]:
    """Return a new process's environment, with the containers of `name` moved from PYTHONPATH to BFT_RELEASE_PATH."""
    import_path = _entries("PYTHONPATH", environment)
    containers = _containers(name, import_path)
    if not containers:
        return dict(environment)
    return {
        **environment,
        "PYTHONPATH": os.pathsep.join([entry for entry in import_path if entry not in containers]),
        RELEASE_PATH: os.pathsep.join([*_entries(RELEASE_PATH, environment), *containers]),
    }


def imported_neighbours(name: str) -> list[Path]:
    """Return the neighbours of the package `name` that this process has already imported through PYTHONPATH."""
    containers = _containers(name, _entries("PYTHONPATH", os.environ))
    found = []
    for module_name, module in list(sys.modules.items()):
        top = module_name.partition(".")[0]
        for container in containers:
            file = getattr(module, "__file__", None) or ""
            stem = str(Path(container, top))
            if top != name and file.startswith((f"{stem}.", f"{stem}/")):
                found.append(Path(file))
    return found


class Isolation:
    """Keeps the containers of the package `name` off the import path, until `close` is called.

    A neighbour in a folder can still serve as a library, but only if the service itself asks for it by a name that
    nothing else provides.  Reviewers can see such an import in the code that the digest covers.  `folder` is the one
    that the release was read from, which may be on no path.
    """

    serves_release: Final = True

    def __init__(self, name: str, folder: Path | None = None) -> None:
        self._name: Final = name
        entries = search_path() if folder is None else [*search_path(), str(folder)]
        self.containers: Final[list[str]] = _containers(name, dict.fromkeys(entries))
        self._folders: Final = [entry for entry in self.containers if Path(entry).is_dir()]
        self._importers: Final = {name}  # the service, and the neighbours that it has imported
        self._removed: Final = [(index, entry) for index, entry in enumerate(sys.path) if entry in self.containers]
        sys.path[:] = [entry for entry in sys.path if entry not in self.containers]
        sys.meta_path.insert(0, self)

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, _target: ModuleType | None = None, /
    ) -> ModuleSpec | None:
        if path is not None:  # a submodule is found through its package
            return None
        if fullname == self._name:  # code that cannot be a release is imported from the disk
            return PathFinder.find_spec(fullname, [*self.containers, *sys.path])
        if fullname in _PYTHONS_OWN or _importer() not in self._importers:
            return None
        others = [finder for finder in sys.meta_path if not isinstance(finder, Isolation)]
        spec = PathFinder.find_spec(fullname, self._folders)
        if spec is None or any(finder.find_spec(fullname, None) for finder in others):
            return None
        self._importers.add(fullname)
        return spec

    def find_distributions(self, context: DistributionFinder.Context) -> Iterable[Distribution]:
        """Let a neighbouring library read its own metadata, as many do to learn their version."""
        if context.name is None or _importer() not in self._importers:
            return ()
        # Importing the backport `importlib_metadata` deletes `PathFinder.find_distributions`.
        from importlib.metadata import MetadataPathFinder  # noqa: PLC0415 - slow to import, and rarely needed

        return MetadataPathFinder.find_distributions(type(context)(name=context.name, path=self._folders))

    def close(self) -> None:
        if self in sys.meta_path:
            sys.meta_path.remove(self)
            for index, entry in self._removed:
                sys.path.insert(index, entry)


def _importer() -> str:
    """Return the top-level package whose code has asked for the current import."""
    frame = inspect.currentframe()
    while frame is not None:
        module: str = frame.f_globals.get("__name__", "")
        top = module.partition(".")[0]
        if module != __name__ and top != "importlib":
            return top
        frame = frame.f_back
    return ""
