"""The author's files: importing the service from them, and noticing when they are saved."""

import importlib
import sys
from collections.abc import AsyncIterator, Mapping
from pathlib import Path
from typing import Final

from watchfiles import awatch

from bft.cli.dev.terminal import traceback_of
from bft.common.releases.check import check_release
from bft.common.releases.dependencies import neighbouring_libraries
from bft.common.releases.importer import LoadedService
from bft.common.releases.release import Release, find_release, top_level_of
from bft.errors import ConfigurationError
from bft.ops.progress import Report
from bft.protocol.contract.loader import ServiceNotFound
from bft.protocol.contract.state_machine import StateMachine
from bft.service.typed import resolve_types

_LOOK_MS: Final = 1000  # also without an event, which a shared or remote file system may not send


class Source:
    """The source of the service `name`, in the current directory or where it is installed.  Raises BftError."""

    def __init__(self, name: str, options: Mapping[str, object], report: Report) -> None:
        self._name: Final = name
        self._options: Final = options
        self._report: Final = report
        try:
            found = find_release(name, Path.cwd()) or find_release(name)
        except ServiceNotFound as error:
            raise ConfigurationError(f"{error}, such as library:Library for the file library.py") from error
        if found is not None and found.objection:
            raise ConfigurationError(found.objection)
        if found is None or found.folder is None:
            raise ConfigurationError(
                f"there is no module or package {top_level_of(name)} in {Path.cwd()}; run the command in the directory "
                "that contains it"
            )
        self.digest: Final = found.digest
        self._folder: Final = found.folder
        self._is_package: Final = b"" not in found.files
        self._code: LoadedService | None = None
        self._warnings: list[str] = []
        sys.path.append(str(self._folder))
        sys.dont_write_bytecode = True  # Python would not notice a second change of a file within a second

    async def versions(self) -> AsyncIterator[StateMachine]:
        """Yield the service now, and after each change.  Code that cannot be loaded is only reported."""
        watched = self._folder / top_level_of(self._name) if self._is_package else self._folder
        events = awatch(watched, recursive=self._is_package, rust_timeout=_LOOK_MS, yield_on_timeout=True)
        loaded = None
        while True:
            current = self._read()
            if current != loaded:
                loaded = current
                service = self._load(*current)
                if service is not None:
                    yield service
                else:
                    self._report("not loaded: correct the file and save it; no data is lost")
            await anext(events)

    def _read(self) -> tuple[Release | None, dict[str, Release | None]]:
        """Return the release, and the modules beside it that it imports, directly or through each other."""
        release = find_release(self._name, self._folder)
        libraries: dict[str, Release | None] = {}
        waiting = [release]
        while waiting:
            importer = waiting.pop()
            names = [] if importer is None else neighbouring_libraries(importer)
            for name in set(names) - libraries.keys():
                libraries[name] = find_release(f"{name}:Library", self._folder)
                waiting.append(libraries[name])
        return release, libraries

    def _load(self, release: Release | None, libraries: Mapping[str, object]) -> StateMachine | None:
        if self._code is not None:
            self._code.close()
        for module in [name for name in sys.modules if name.partition(".")[0] in libraries]:
            del sys.modules[module]
        importlib.invalidate_caches()
        try:
            self._code = LoadedService(self._name, release, in_place=True)
            resolve_types(self._code.cls)  # it keeps running if the next version cannot be loaded
            defects, warnings = check_release(release, self._code.cls)
            if reasons := self._code.objections or defects:
                self._report(f"error: {reasons[0]}")
                return None
            service = self._code.create(self._options)
        except (ServiceNotFound, SystemExit) as error:
            self._report(traceback_of(error.__cause__ or error))
            return None
        for line in warnings:
            if line not in self._warnings:
                self._report(f"warning: {line}")
        self._warnings = warnings
        return service
