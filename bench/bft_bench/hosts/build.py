"""Collect the code that runs here, and the versions of its libraries, so that the hosts can run the same."""

import base64
import io
import re
import sys
import zipfile
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from importlib import metadata
from pathlib import Path
from typing import NamedTuple

from bft.errors import ConfigurationError
from bft.ops.machines import own_code
from bft.releases.dependencies import imported_modules
from bft.releases.release import find_release, top_level_of


class Build(NamedTuple):
    """Code travels as files, so a checkout works like a wheel.  Libraries come from pip, because machines differ."""

    archive: str  # see `packed`
    requirements: list[str]
    constraints: list[str]  # the local version of each library that pip may need


def local_build(classes: Collection[str]) -> Build:
    """Return bft, with the user's code for these values of module:Class.  Raises BftError or OSError."""
    declared = own_code.distribution().requires or []
    files, requirements = _user_code({top_level_of(name) for name in classes})
    requirements += [each for each in declared if "extra ==" not in each]
    files |= own_code.package_files()
    return Build(packed(files), requirements, _pinned(requirements))


def files_of(folder: Path) -> dict[str, bytes]:
    """Return a folder's files, except for byte code and hidden ones, by paths that begin with the folder's name."""
    files = {}
    for file in folder.rglob("*"):
        path = file.relative_to(folder.parent)
        if file.is_file() and not any(part.startswith((".", "__pycache__")) for part in path.parts):
            files[str(path)] = file.read_bytes()
    return files


def packed(files: Mapping[str, bytes]) -> str:
    """Return a zip file in base64."""
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
        for path, content in files.items():
            archive.writestr(path, content)
    return base64.b64encode(buffer.getvalue()).decode()


def _user_code(modules: set[str]) -> tuple[dict[str, bytes], list[str]]:
    """Follow the imports of top-level modules.  Return the files to copy, and the libraries that an index has."""
    files: dict[str, bytes] = {}
    libraries: list[str] = []
    seen = {*own_code.PACKAGES, *sys.stdlib_module_names}
    left = modules - seen
    providers = metadata.packages_distributions() if left else {}
    while left:
        module = left.pop()
        seen.add(module)
        indexed = list(filter(_is_from_an_index, providers.get(module, ())))
        if indexed and module not in modules:
            libraries += indexed
            continue
        release = find_release(f"{module}:Any")
        if release is None:  # an optional import
            continue
        if release.objection:
            raise ConfigurationError(f"could not copy {module} to the hosts: {release.objection}")
        files |= release.paths
        left |= imported_modules(release) - seen
    return files, libraries


def _is_from_an_index(library: str) -> bool:
    return metadata.distribution(library).read_text("direct_url.json") is None  # PEP 610


def _pinned(requirements: Iterable[str]) -> list[str]:
    """Return NAME==VERSION for each installed library that the requirements can lead to, under any marker."""
    versions: dict[str, str] = {}
    left = list(requirements)
    while left:
        name = re.split(r"[^\w.-]", left.pop())[0].lower()
        if name not in versions:
            with suppress(metadata.PackageNotFoundError):
                versions[name] = metadata.version(name)
                left += metadata.requires(name) or []
    return [f"{name}=={version}" for name, version in sorted(versions.items())]
