"""Takes a member's replicas off their hosts.  A replica is found by its key, and every step can be repeated."""

from collections.abc import Sequence
from contextlib import suppress
from enum import Enum
from typing import Final

from bft.common.config import short_id
from bft.errors import ConfigurationError, EnvironmentFailure
from bft.ops.directory import RESTORED_FROM, ClusterDirectory
from bft.ops.machines import ssh
from bft.ops.machines.hosts import AS_USER, SUDO, Unit, forget_directory
from bft.ops.progress import Report, ignore
from bft.protocol.quorum import Quorums
from bft.storage.repair import ASIDE
from bft_deploy.hosts import plan, survey
from bft_deploy.hosts.failures import Failures
from bft_deploy.hosts.inventory import Inventory

_TIMEOUT_S: Final = 600.0
_PROGRAMS: Final = ["/opt/bft/versions", "/opt/bft/current", "/opt/bft/previous"]

# After an earlier run, the unit's file may be gone.
_STOP: Final = """\
[ "$(systemctl show --value --property=LoadState "$1")" != not-found ] || exit 0
systemctl disable --now "$1"
systemctl reset-failed "$1" 2> /dev/null || true
"""
# The next two scripts spare data/ itself, which may be a mount point.  The certificate goes last, because a later run
# recognises the replica by it.
_SET_ASIDE: Final = f"""\
cd "$1"
rm -f {survey.KEY} {survey.ARRIVING_KEY}
mkdir --parents "$2/data"
find data/ -mindepth 1 -maxdepth 1 ! -name lost+found ! -name '{ASIDE}*' -exec mv --target-directory="$2/data" {{}} +
find . -mindepth 1 -maxdepth 1 ! -name data ! -name replica.crt -exec mv --target-directory="$2" {{}} +
mv replica.crt "$2"
sync --file-system . "$2"
"""
_DELETE: Final = """\
cd "$1"
find data/ -mindepth 1 -maxdepth 1 ! -name lost+found -exec rm -rf {} +
find . -mindepth 1 -maxdepth 1 ! -name data ! -name replica.crt -exec rm -rf {} +
rm replica.crt
"""
# Another replica, a gateway or a timer may still use the software.
_REMOVE_IF_UNUSED: Final = """\
[ -z "$(find /etc/systemd/system -path '*.wants/bft-*')" ] || exit 0
[ -z "$(systemctl list-units --no-legend --state=active,activating 'bft-*')" ] || exit 0
rm -rf "$@" /etc/systemd/system/bft-replica@.service
systemctl daemon-reload
echo removed
"""


class Data(Enum):
    """What becomes of a replica's directory."""

    KEEP = "keep"  # the installer can start the replica again
    SET_ASIDE = "set aside"  # without its key; another cluster's replica takes its place
    DELETE = "delete"


def make_way(old: Inventory, new: ClusterDirectory, report: Report) -> None:
    """Set aside the replicas of the cluster that `new` was restored from.  Raises BftError if it may still work."""
    directory = old.cluster.directory
    origin = new.directory / RESTORED_FROM
    if not origin.exists() or origin.read_text().strip() != old.cluster.config.cluster:
        raise ConfigurationError(f"nothing was changed: {new.directory} was not restored from {directory}")
    working = {o.id for o in old.observations if o.has_data}
    for host, replicas in old.own_replicas.items():
        with suppress(EnvironmentFailure):  # a replica may be out of reach only from here
            found = survey.ask(host)
            working |= {each.entry.id for each in replicas if not each.answers and plan.runs_as_unit(each, found)}
    if len(working) >= Quorums.of(len(old.observations)).quorum:
        raise EnvironmentFailure(
            f"nothing was changed: a quorum of the replicas of {directory} is running, and may have writes that the "
            f"new cluster does not have; stop them with `bft cluster down {directory}`, then back up and restore again"
        )
    failures = Failures(ignore)
    uninstall(old, Data.SET_ASIDE, failures, report)
    for host, error in failures.by_host.items():  # the restored cluster may not need that host
        report(f"warning: the old replica on {host} was not stopped: {error}")


def uninstall(inventory: Inventory, data: Data, failures: Failures, report: Report) -> None:
    """Stop and disable the replicas, and remove the software from each host that no longer uses it."""
    cluster = inventory.cluster
    for host, replicas in inventory.own_replicas.items():
        with failures.isolated(host):
            found = survey.ask(host)
            for replica in replicas:
                plan.require_no_other_process(replica, found)
                units = plan.units_with_key(replica, found)
                if not units:
                    report(f"{host} does not have replica {replica.entry.id}")
                for unit in units:
                    outcome = _remove(unit, data, short_id(cluster.config.cluster))
                    report(f"replica {replica.entry.id} on {host} was stopped and disabled; {outcome}")
                if data is not Data.KEEP:
                    forget_directory(cluster.directory, replica.entry.public_key)
            own_keys = {replica.entry.public_key for replica in replicas}
            has_others = any(each.public_key not in (b"", *own_keys) for each in found.directories.values())
            if data is not Data.SET_ASIDE:
                paths = ["/opt/bft"] if data is Data.DELETE else _PROGRAMS  # the data needs its service's releases
                is_removed = not has_others and "removed" in _run(host, SUDO, _REMOVE_IF_UNUSED, *paths).splitlines()
                report(f"bft was removed from {host}" if is_removed else f"bft stays on {host}, where it is still used")


def _remove(unit: Unit, data: Data, cluster_name: str) -> str:
    """Only the replica's user works inside its directory, because that user can create links there."""
    _run(unit.host, SUDO, _STOP, unit.name)
    directory = str(unit.directory)
    if data is Data.KEEP:
        return f"its key and data stay in {directory}"
    if data is Data.DELETE:
        _run(unit.host, AS_USER, _DELETE, directory)
        _run(unit.host, SUDO, 'rmdir "$1/data" "$1" || true', directory)
        return "its key and data were deleted"
    aside = f"{directory}/data/{ASIDE}{cluster_name}"
    _run(unit.host, AS_USER, _SET_ASIDE, directory, aside)
    return f"its key was deleted, and its other files were moved to {aside}"


def _run(host: str, user: Sequence[str], script: str, *arguments: str) -> str:
    return ssh.run(host, [*user, "sh", "-ec", script, "sh", *arguments], timeout_s=_TIMEOUT_S)
