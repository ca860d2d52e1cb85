"""Learning what a release declares without importing it into this process."""

from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec.json

from bft.common.config.cluster import KEY_VALUE
from bft.execution.own_release import encode_declarations
from bft.protocol.contract.loader import ServiceNotFound
from bft.protocol.contract.store_hooks import StoreHooks
from bft.protocol.contract.typed_hooks import typed_hooks_of
from bft.protocol.rules.bounds import Bounds
from bft.protocol.values.declarations import Declarations
from bft.releases.child import ChildFailed, discard_output, in_child
from bft.releases.importer import LoadedService
from bft.releases.release import Release, find_release


class StoreAttributes(NamedTuple):
    """The attributes of a service's `StoreHooks`."""

    uncounted: tuple[bytes, ...]
    quota_prefix: bytes
    limit_bounds: dict[str, Bounds]
    first_limits: dict[str, int]  # empty unless the inspection had options


@dataclass(frozen=True)
class Inspection:
    """The facts about a release, as plain data that contains no object of the service."""

    service: str
    release: Release | None  # None for the built-in service
    version: int
    objections: list[str]  # why it cannot be put in force, one line each
    declared_since: dict[int, bytes]  # the encoded declarations of each version that may change them
    store: StoreAttributes | None  # None unless it extends `KeyValue`
    defects: list[str]  # empty unless the inspection ran the release check
    in_place: bool = False  # it needs a file that a private copy would not contain

    def encoded_declarations(self, version: int) -> bytes:
        """Return what the release declares for a version, in the form whose digest the members approve."""
        return self.declared_since[max([since for since in self.declared_since if since <= version], default=1)]

    def declarations(self, version: int) -> Declarations:
        """Return what the release declares for a version."""
        return msgspec.json.decode(self.encoded_declarations(version), type=Declarations)

    def load(self, parent: Path | None = None) -> LoadedService:
        """Import the inspected release into this process.  Raises ServiceNotFound."""
        return LoadedService(self.service, self.release, parent=parent, in_place=self.in_place)


class _MissingFile(ServiceNotFound):
    """Raised when a release cannot open a file from its private copy.  The message is the objection."""


def inspect_release(
    service: str,
    release: Release | None = None,
    *,
    options: Mapping[str, object] | None = None,
    parent: Path | None = None,
    check: bool = False,
    is_confined: bool = True,
) -> Inspection:
    """Import a release, by default the installed one, in a child process.  Raises ServiceNotFound if that fails.

    With `options`, the child also creates an instance.  With `check`, it runs the release check.  Its private copy of
    the release is created in `parent`.  `is_confined` selects the form of the installed release.  The child is a fork,
    so call this before this process imports any release.
    """
    inspect = partial(_inspect, service, options=options, parent=parent, check=check)
    if service == KEY_VALUE:
        return inspect(None, in_place=False)
    if release is None and (installed := find_release(service)):
        release = installed if is_confined else installed.unconfined()
    try:
        try:
            return in_child(partial(inspect, release, in_place=False))
        except _MissingFile as missing:
            inspection = in_child(partial(inspect, release, in_place=True))
            return replace(inspection, in_place=True, objections=[str(missing), *inspection.objections])
    except ChildFailed as error:
        raise ServiceNotFound(f'service = "{service}": {error}') from error


def _inspect(
    service: str,
    release: Release | None,
    *,
    options: Mapping[str, object] | None,
    parent: Path | None,
    check: bool,
    in_place: bool,
) -> Inspection:
    if release is not None:  # otherwise this is not a child
        discard_output()
    try:
        with closing(LoadedService(service, release, parent=parent, in_place=in_place)) as code:
            return _facts_of(code, options, check=check)
    except ServiceNotFound as error:
        cause = error.__cause__
        if in_place or release is None or release.folder is None or not isinstance(cause, FileNotFoundError):
            raise
        raise _MissingFile(
            f"{release.name} cannot be a release because it reads {Path(str(cause.filename)).name}, "
            "which is hidden or outside its package; make the service a package and move the file into it"
        ) from error


def _facts_of(code: LoadedService, options: Mapping[str, object] | None, *, check: bool) -> Inspection:
    hooks = typed_hooks_of(code.cls)
    return Inspection(
        service=code.service,
        release=code.release,
        version=msgspec.to_builtins(code.cls.version),  # it may be a member of the service's own enum
        objections=code.objections,
        declared_since={each: encode_declarations(hooks.declarations(each)) for each in hooks.changing_versions()},
        store=_store_attributes(code.cls if options is None else code.create(options)),
        defects=code.defects() if check else [],
    )


def _store_attributes(service: object) -> StoreAttributes | None:
    if isinstance(service, StoreHooks) or (isinstance(service, type) and issubclass(service, StoreHooks)):
        bounds = dict(service.limit_bounds)
        return StoreAttributes(service.uncounted, service.quota_prefix, bounds, dict(service.first_limits))
    return None
