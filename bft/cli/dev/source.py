"""The author's files: importing the service from them, and noticing when they are saved."""

import importlib
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from watchfiles import watch

from bft.cli.dev.terminal import traceback_of
from bft.errors import ConfigurationError
from bft.governance.policy import Policy
from bft.ops.policy_names import bare_roles, known_roles, require_roles
from bft.ops.progress import Report
from bft.protocol.contract.loader import ServiceNotFound
from bft.protocol.contract.state_machine import StateMachine
from bft.releases.importer import LoadedService
from bft.releases.release import Release, find_release, top_level_of

_LOOK_MS: Final = 1000  # also without an event, which a shared or remote file system may not send


class NotLoaded(Exception):
    """Raised when a version of the source cannot run.  The message is ready to be shown."""


class Source:
    """The source of the service `name`, in the current directory or where it is installed.  Raises BftError."""

    def __init__(self, name: str, options: Mapping[str, object]) -> None:
        self._name: Final = name
        self._options: Final = options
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
        sys.path.append(str(self._folder))
        sys.dont_write_bytecode = True  # Python would not notice a second change of a file within a second

    def watch(self) -> Iterator[bool]:
        """Yield whether the source has changed: now, after each save, and at least once a second."""
        watched = self._folder / top_level_of(self._name) if self._is_package else self._folder
        events = _events(watched, recursive=self._is_package)
        previous = None
        while True:
            current = self._release()
            yield current != previous
            previous = current
            next(events)

    def _release(self) -> Release | None:
        """Read the service's files as they are now."""
        return find_release(self._name, self._folder)

    def check_roles(self, policy: Policy, warn: Report) -> None:
        """Warn of the roles for which a real cluster would refuse the policy.  The author may still be writing them."""
        known = known_roles(self._options, {}, filter(None, [self._release()]))
        require_roles(bare_roles(policy, policy.rules), known, anyway=True, warn=warn)

    def load(self) -> StateMachine:
        """Import the source into this process, and return the service.  Raises NotLoaded."""
        importlib.invalidate_caches()
        try:
            # In place, so that every traceback names the files that the author edits.
            code = LoadedService(self._name, self._release(), in_place=True)
            service = code.create(self._options)
            if reasons := code.objections or code.defects():
                raise NotLoaded(f"error: {reasons[0]}")
            return service
        except (ServiceNotFound, SystemExit) as error:
            raise NotLoaded(traceback_of(error.__cause__ or error)) from None


def _events(folder: Path, *, recursive: bool) -> Iterator[object]:
    """Yield after each change in the folder, and at least once a second."""
    with suppress(OSError):  # for example, an editor has used up the user's inotify watches
        yield from watch(folder, recursive=recursive, rust_timeout=_LOOK_MS, yield_on_timeout=True)
    while True:
        time.sleep(_LOOK_MS / 1000)
        yield None
