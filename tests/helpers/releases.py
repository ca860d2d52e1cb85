"""For tests that need the digest of a service's code, or its proposal."""

from pathlib import Path

from bft.governance.releases import ReleaseCommand
from bft.governance.versions import Versions
from bft.ops.releases import command_with
from bft.protocol.contract.state_machine import StateMachine
from bft.protocol.values.declarations import declarations_of
from bft.releases.release import Release, find_release

LENDING_FOLDER = Path(__file__).with_name("release")  # contains only the release `lent`


def release_of(service: str) -> Release:
    """The installed release of a service."""
    release = find_release(service, LENDING_FOLDER) or find_release(service)
    assert release is not None
    return release


def code_digest(service: str) -> str:
    """The digest of the installed release."""
    return release_of(service).digest


def command_for(release: Release, service: type[StateMachine], versions: Versions) -> ReleaseCommand:
    """Build the admin command that proposes the release, whose service class is `service`."""
    return command_with(release.digest, declarations_of(service, versions.service), versions)
