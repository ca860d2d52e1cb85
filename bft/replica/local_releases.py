"""The releases on a replica's machine: the installed one, those in its data directory and those on BFT_RELEASE_PATH."""

import shutil
from contextlib import suppress
from typing import Final

from bft.common.config import ReplicaConfig
from bft.common.releases.importer import COPY_PREFIX, LoadedService
from bft.common.releases.inspection import inspect_release
from bft.common.releases.kept import KEPT_RELEASES, digests_in, find_by_digest, keep, kept_at
from bft.common.releases.release import Release, find_release
from bft.common.releases.search_path import RELEASE_PATH
from bft.errors import ConfigurationError
from bft.protocol.contract.loader import ServiceNotFound
from bft.protocol.contract.state_machine import StateMachine


class LocalReleases:
    """The `ReleaseStore` of a replica's process.

    The constructor imports the installed release, and raises ConfigurationError if that fails.  Any other release
    displaces the installed one's modules while it is loaded, so only one release is importable at a time.
    """

    def __init__(self, config: ReplicaConfig) -> None:
        self._service: Final = config.cluster.service
        self._options: Final = config.cluster.service_options
        self._data: Final = config.data
        try:
            self.inspection: Final = inspect_release(self._service, parent=config.data, options=self._options)
            self.installed: Final = self.inspection.load(config.data)
        except ServiceNotFound as error:
            raise ConfigurationError(f"cluster.toml: {error}") from error
        self.installed_code: Final = "" if self.installed.release is None else self.installed.release.digest
        self._loaded = self.installed
        self._kept: set[str] = set()

    def close(self) -> None:
        self._unload()
        self.installed.close()

    def find(self, code: str) -> Release | None:
        """Return a release.  An imported one comes from memory, because its files may have been replaced since."""
        for release in (self.installed.release, self._loaded.release):
            if release is not None and release.digest == code:
                return release
        return find_by_digest(self._service, code, [self._data / KEPT_RELEASES])

    def available(self) -> list[str]:
        """Return the digests of all releases that could be loaded, beginning with the installed one."""
        if self.installed.release is None or self.inspection.objections:
            return []
        return list(dict.fromkeys([self.installed_code, *digests_in(self._service, [self._data / KEPT_RELEASES])]))

    # --- the loaded release

    def load(self, code: str) -> StateMachine:
        release = self.find(code)
        self._unload()
        if code == self.installed_code:
            return self.installed.create(self._options)
        if release is None:
            raise ServiceNotFound(
                f"it is not on this machine; add it to {RELEASE_PATH} and restart (`bft journal releases` extracts "
                "it from an archive)"
            )
        try:
            self._loaded = LoadedService(self._service, release, parent=self._data)
        except OSError as error:
            raise ServiceNotFound(f"its files could not be unpacked: {error.strerror}") from error
        if self._loaded.objections:
            raise ServiceNotFound(self._loaded.objections[0])
        return self._loaded.create(self._options)

    def _unload(self) -> None:
        if self._loaded is not self.installed:
            self._loaded.close()
            self._loaded = self.installed

    def installed_declarations(self, version: int) -> bytes:
        return self.inspection.encoded_declarations(version)

    def remove_stale_copies(self) -> None:
        """Remove the private copies that killed processes have left behind."""
        for copy in self._data.glob(f"{COPY_PREFIX}*"):
            if copy not in (self.installed.copy, self._loaded.copy):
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
