"""Prepares what the hosts install: this bft as a wheel, the locked dependencies, and the member's own service."""

import hashlib
import re
from pathlib import Path
from typing import NamedTuple

from bft import __version__
from bft.common.config.cluster import KEY_VALUE
from bft.common.input_files import read_text
from bft.errors import ConfigurationError, ServiceError
from bft.ops.directory import LIBRARIES, RESTORED_RELEASE, ClusterDirectory
from bft.ops.progress import Report
from bft.ops.releases import installed_for, release_with
from bft.ops.status.releases import Approved
from bft.releases.release import Release, find_release
from bft_deploy.shipped import LOCK, UNIT, deployment_files, own_wheel


def collect_packages(directory: Path, out: Path) -> str:
    """Fill the new folder `out`, and return a name that changes with its contents.  Raises BftError or OSError."""
    wheel = own_wheel()
    shipped = deployment_files()
    libraries = read_text(directory / LIBRARIES).encode() if (directory / LIBRARIES).exists() else b""
    # With hashes in the constraints, pip would demand hashes for the service's libraries too.
    constraints = b"\n".join(re.findall(rb"^\S+==\S+", shipped[LOCK], re.MULTILINE))
    out.mkdir()
    (out / wheel.name).write_bytes(wheel.content)
    (out / LOCK).write_bytes(shipped[LOCK])
    (out / UNIT).write_bytes(shipped[UNIT])
    (out / LIBRARIES).write_bytes(libraries)
    (out / "constraints.txt").write_bytes(constraints)
    return f"{__version__}-{hashlib.sha256(wheel.digest + libraries).hexdigest()[:12]}"


class Service(NamedTuple):
    """The release of the member's own service that the hosts get."""

    release: Release
    replaces: bool  # otherwise a host that has a release keeps it


def choose_service(
    cluster: ClusterDirectory, approved: Approved | None, *, unapproved: bool, report: Report
) -> Service | None:
    """Choose a release with which a replica would work after a reboot, or None for the key-value store.

    `approved` is None if the replicas do not answer.  With `unapproved`, the release on this machine's path is chosen
    regardless.  Raises BftError.
    """
    service = cluster.config.service
    if service == KEY_VALUE:
        return None
    installed = installed_for(cluster, approved)
    if installed is not None and installed.objection:
        raise ServiceError(installed.objection)
    digests = [*reversed(approved.successors), approved.in_force] if approved else []
    if installed is not None and (unapproved or installed.digest in digests):
        return Service(installed, replaces=True)
    known = [release_with(digest, cluster) for digest in digests]
    if approved is None:
        restored = find_release(service, cluster.directory / RESTORED_RELEASE)
        known = [release_with(cluster.config.release, cluster), restored, installed]
    release = next(filter(None, known), None)
    if release is None or unapproved:
        which = f"the release {approved.in_force[:12]} of {service}" if approved and not unapproved else service
        raise ConfigurationError(f"{which} is not on this machine; put it on BFT_RELEASE_PATH")
    if installed is not None and installed.files != release.files:
        report(
            f"note: leaving out the release {installed.digest[:12]}, because the replicas do not report it as "
            "approved; see `bft cluster upgrade` and --unapproved"
        )
    return Service(release, replaces=approved is not None and installed is None)
