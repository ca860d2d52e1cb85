"""The releases on a replica's machine: the installed one, those in its data directory and those on BFT_RELEASE_PATH."""

import asyncio
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

from bft.common.config.cluster import KEY_VALUE
from bft.common.config.replica import Durability, ReplicaConfig
from bft.errors import ConfigurationError
from bft.protocol.contract.loader import ServiceNotFound
from bft.protocol.contract.state_machine import Context, StateMachine
from bft.protocol.contract.store_hooks import StoreHooks
from bft.protocol.invariants import invariant
from bft.protocol.rules.versions import nearest_rules
from bft.releases.importer import COPY_PREFIX, LoadedService
from bft.releases.inspection import Inspection, StoreAttributes, inspect_release
from bft.releases.kept import KEPT_RELEASES, START_RELEASE, digests_in, find_by_digest, keep, kept_at
from bft.releases.release import Release, find_release
from bft.releases.search_path import RELEASE_PATH, Isolation, release_path
from bft.storage.release_note import ReleaseNote


class _NoService(StateMachine):
    """Stands in for the service while no release is loaded.  The state can be opened, but executes nothing."""

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        raise NotImplementedError


class _NoKeyValue(_NoService, StoreHooks):
    """The same for a service that extends `KeyValue`."""

    def __init__(self, store: StoreAttributes) -> None:
        self.uncounted = store.uncounted
        self.quota_prefix = store.quota_prefix


def folders_of(config: ReplicaConfig) -> list[Path]:
    """Return where a replica looks for a digest: in its data, its directory and, if that is in one, its cluster's."""
    directory = config.cluster_file.absolute().parent
    return [config.data / KEPT_RELEASES, directory / START_RELEASE, directory.parent / KEPT_RELEASES]


def _find_installed(config: ReplicaConfig, note: ReleaseNote) -> Release | None:
    """Return the release that the replica offers to the cluster, in its confined form.

    The operator chooses it with BFT_RELEASE_PATH.  Otherwise it is the latest approved one that the replica knows.
    Python's import path may contain any edit, so it is the last resort, for a new disk that holds no code.
    """
    service = config.cluster.service
    for entry in release_path():
        if release := find_release(service, entry):
            return release
    folders = folders_of(config)
    for digest in (*reversed(note.approved[1:]), note.instead_of(note.in_force)):
        if digest and (release := find_by_digest(service, digest, folders)):
            return release.confined()
    return find_release(service, config.cluster_file.with_name(START_RELEASE)) or find_release(service)


def inspect_installed(config: ReplicaConfig, parent: Path | None = None) -> list[Inspection]:
    """Inspect the forms of the installed release that the replica may be asked to run, the likely one first.

    While the release in force is unconfined, the members may approve either form, but one that cannot be loaded is
    left out.  Raises ServiceNotFound if no form is left.
    """
    cluster = config.cluster
    inspect = partial(inspect_release, cluster.service, parent=parent, options=cluster.service_options)
    note = ReleaseNote.read(config.data)
    confined = None if cluster.service == KEY_VALUE else _find_installed(config, note)
    if confined is None or confined.objection:
        return [inspect(confined)]
    digest = note.in_force or cluster.release
    in_force = find_by_digest(cluster.service, digest, folders_of(config))
    is_confined = in_force.is_confined if in_force else nearest_rules(cluster.versions.bft).confines_releases
    likely = confined.as_known({digest, *note.needed}, is_confined=is_confined)
    is_settled = in_force is not None and in_force.is_confined and likely.is_confined
    if is_settled or config.durability is Durability.MEMORY:  # the latter cannot continue in a new process
        return [inspect(likely)]
    inspections = []
    errors = []
    for form in (likely, confined.unconfined() if likely.is_confined else confined):
        try:
            inspections.append(inspect(form))
        except ServiceNotFound as error:
            errors.append(error)
    if not inspections:
        raise errors[0]
    return inspections


class LocalReleases:
    """The `ReleaseStore` of a replica's process, which imports at most one release.

    Unless the previous process has passed `inspections` on, the constructor calls `inspect_installed`.  It raises
    ConfigurationError if that fails.
    """

    def __init__(self, config: ReplicaConfig, inspections: list[Inspection] | None = None) -> None:
        self.config: Final = config  # as read at the start, whatever the epoch
        self._service: Final = config.cluster.service
        self._options: Final = config.cluster.service_options
        self._data: Final = config.data
        self._folders: Final = folders_of(config)
        self._is_durable: Final = config.durability is not Durability.MEMORY
        try:
            self.inspections: Final = inspections or inspect_installed(config, config.data)
        except ServiceNotFound as error:
            raise ConfigurationError(f"cluster.toml: {error}") from error
        self.installed: Final = self.inspections[0]
        self.forms: Final = {each.release.digest if each.release else "": each for each in self.inspections}
        release = self.installed.release
        self.installed_code: Final = next(iter(self.forms))
        self._isolation: Final = None if release is None else Isolation(release.name)  # also while none is imported
        self.imported: str | None = None
        self._loaded: LoadedService | None = None
        self._failure = ""  # why the import failed
        self._kept: set[str] = set()

    def close(self) -> None:
        if self._loaded is not None:
            self._loaded.close()
        if self._isolation is not None:
            self._isolation.close()

    def find(self, code: str) -> Release | None:
        """Return a release.  One that was read before comes from memory, because its files may have been replaced."""
        for known in (*self.inspections, self._loaded):
            if known is not None and known.release is not None and known.release.digest == code:
                return known.release
        return find_by_digest(self._service, code, self._folders)

    def available(self) -> list[str]:
        """Return the digests of all releases that could be loaded, beginning with the installed ones."""
        if self.installed.release is None or self.installed.objections:
            return []
        others = digests_in(self._service, self._folders) if self._is_durable else []
        return list(dict.fromkeys([*self.forms, *others]))

    # --- the loaded release

    def first_service(self) -> StateMachine:
        """Return the built-in service, or a stand-in until the saved state has named its release."""
        if self.installed.release is None:
            return self.load(self.installed_code)
        if not self._is_durable:  # it can run no other release, and cannot continue in a new process
            self._import_once(self.installed_code)
        return _NoService() if self.installed.store is None else _NoKeyValue(self.installed.store)

    def require(self, code: str) -> None:
        if code in self.forms:
            return
        if not self._is_durable:  # a new process would have lost the votes and the state
            raise ServiceNotFound('with durability = "memory", only the installed release can run; install it instead')
        if self.find(code) is None:
            raise ServiceNotFound(
                f"it is not on this machine; add it to {RELEASE_PATH} and restart (`bft journal releases` extracts "
                "it from an archive)"
            )

    def load(self, code: str) -> StateMachine:
        invariant(self.imported in (None, code), "a process cannot import a second release")
        self._import_once(code)
        if self._loaded is None:
            raise ServiceNotFound(self._failure)
        if code not in self.forms and self._loaded.objections:
            raise ServiceNotFound(self._loaded.objections[0])
        with _outside_the_event_loop():
            return self._loaded.create(self._options)

    def _import_once(self, code: str) -> None:
        if self.imported is not None:
            return
        self.imported = code  # even a failed import has effects
        try:
            with _outside_the_event_loop():
                self._loaded = self._import(code)
        except ServiceNotFound as error:
            self._failure = f"{error}; correct that, and restart the replica"
        except OSError as error:
            self._failure = f"its files could not be unpacked: {error.strerror}; make room, and restart the replica"

    def _import(self, code: str) -> LoadedService:
        if code in self.forms:
            return self.forms[code].load(self._data)
        release = self.find(code)
        if release is None:
            raise ServiceNotFound("it was removed from this machine")
        return LoadedService(self._service, release, parent=self._data)

    def installed_declarations(self, code: str, version: int) -> bytes:
        return self.forms[code].encoded_declarations(version)

    def remove_stale_copies(self) -> None:
        """Remove the private copies that killed processes have left behind."""
        for copy in self._data.glob(f"{COPY_PREFIX}*"):
            if self._loaded is None or copy != self._loaded.copy:
                shutil.rmtree(copy, ignore_errors=True)

    # --- the data directory

    def is_kept(self, code: str) -> bool:
        return code in self._kept

    def keep(self, code: str) -> None:
        """Save a release in the data directory, if it is on this machine.  Raises OSError."""
        release = None if code in self._kept else self.find(code)
        if release is None:
            return
        if find_release(self._service, kept_at(self._data, code)) != release:
            keep(self._data, release)
        self._kept.add(code)

    def discard(self, code: str) -> None:
        """Remove a release from the data directory."""
        self._kept.discard(code)
        with suppress(OSError):  # it only takes up space
            kept_at(self._data, code).unlink()


@contextmanager
def _outside_the_event_loop() -> Iterator[None]:
    """Hide the running loop and task, so that a release that has loaded in an inspection and a trial loads here too."""
    loop = asyncio._get_running_loop()  # noqa: SLF001 (asyncio exports these functions, for other event loops)
    task = None if loop is None else asyncio.current_task()
    with ExitStack() as undo:
        if task is not None:  # a thread can be in only one task, whatever its loop
            asyncio._leave_task(task.get_loop(), task)  # noqa: SLF001
            undo.callback(asyncio._enter_task, task.get_loop(), task)  # noqa: SLF001
        asyncio._set_running_loop(None)  # noqa: SLF001
        undo.callback(asyncio._set_running_loop, loop)  # noqa: SLF001
        yield
