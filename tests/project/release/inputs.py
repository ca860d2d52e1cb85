"""Finds the files on which a part of the release check depends, so that its result outlives any other change."""

import re
import subprocess
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path, PurePosixPath
from typing import Final

PRODUCT: Final = (
    "bft",
    "crypto",
    "bench",
    "deploy",
    "docs/examples",
    "pyproject.toml",
    "Makefile",
    "tests/campaigns.mk",
)
_MODULE: Final = re.compile(r"\btests(?:\.\w+)+")  # also in a string, such as the name of a service
_FROM_IMPORT: Final = re.compile(r"from (tests[\w.]*) import (\([^)]*\)|.*)")


class Checkout:
    """The files in git's index, which the working tree has to match."""

    def __init__(self, root: Path) -> None:
        self._root = root
        command = ("git", "ls-files", "--stage", "-z")
        listed = subprocess.run(command, cwd=root, capture_output=True, text=True, check=True).stdout
        self._versions = {name: version for version, name in re.findall(r"([^\t\0]+)\t([^\0]+)", listed)}

    def fingerprint(self, *tests: str) -> str:
        """Hash the product, these files or folders, and what they use.  Raises LookupError if one does not exist."""
        if missing := [path for path in tests if not self._under(path)]:
            raise LookupError(f"not in the repository: {', '.join(missing)}")
        reached = self._under(*tests)
        waiting = list(reached)
        while waiting:
            new = {name for name in self._used_by(waiting.pop()) if name in self._versions} - reached
            reached |= new
            waiting += new
        versions = [(name, self._versions[name]) for name in sorted(reached | self._under(*PRODUCT))]
        return sha256(repr(versions).encode()).hexdigest()[:12]

    def _under(self, *paths: str) -> set[str]:
        folders = tuple([f"{path}/" for path in paths])
        return {name for name in self._versions if name in paths or name.startswith(folders)}

    def _used_by(self, name: str) -> Iterator[str]:
        """Yield the modules that a module may name, its fixtures, and the data files in its folder."""
        if not name.endswith(".py"):
            return
        source = (self._root / name).read_text()
        modules = _MODULE.findall(source)
        for package, names in _FROM_IMPORT.findall(source):
            modules += [f"{package}.{each}" for each in re.findall(r"\w+", names)]
        for module in modules:
            path = PurePosixPath(*module.split("."))
            for each in (path, *path.parents):
                yield from (f"{each}.py", f"{each}/__init__.py")
        folders = PurePosixPath(name).parents
        yield from (f"{folder}/conftest.py" for folder in folders)
        if str(folders[0]) != "tests":
            yield from (file for file in self._under(str(folders[0])) if not file.endswith(".py"))
