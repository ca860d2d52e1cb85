"""Decides what may be done on a host.  The decisions are pure, and each refusal names the host and the remedy.

A new replica moves in three steps, each of which can be repeated:

1. Its files are copied, with the key under a name that the replica does not use.
2. Once the host has reported the right digests, the local directory is deleted.
3. The key gets its real name.

At no time can two copies be started, and a replica that has started has left no first-start marker behind.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

from bft.common.config import Address, ClusterConfig, ReplicaEntry
from bft.common.config.addresses import ALL_ADDRESSES, ALL_IPV4_ADDRESSES
from bft.common.escaping import plain
from bft.errors import EnvironmentFailure, Outdated
from bft.ops.governance.first_start import Timing
from bft.ops.machines.hosts import DIRECTORY_NAME, REPLICAS, Unit
from bft.ops.machines.service_check import SERVICE_LINK
from bft.ops.status.health import judge
from bft.ops.status.observation import Observation
from bft.protocol.quorum import Quorums
from bft_deploy.hosts.survey import ARRIVING_KEY, KEY, PYTHONS, Directory, Survey


@dataclass(frozen=True, kw_only=True)
class Replica:
    """One of the member's replicas, as seen from the administrator's machine."""

    entry: ReplicaEntry
    host: str
    answers: bool = False
    is_joining: bool = False  #: the members have not added it yet
    local: Path | None = None  #: its directory, if that is still here; the other fields describe that directory
    has_run_here: bool = False
    digests: Mapping[str, str] = field(default_factory=dict)  #: SHA-256 by relative path
    listens: Sequence[Address] = ()


class Step(Enum):
    """The next thing that a replica needs."""

    SEND = auto()
    ACTIVATE = auto()  # an earlier run was interrupted after it had deleted the local directory
    KEEP = auto()


class Placed(NamedTuple):
    """A replica, with its place on its host."""

    replica: Replica
    unit: Unit
    step: Step


def check_host(host: str, survey: Survey, *, clock_bound_s: float) -> None:
    """Raise EnvironmentFailure unless the host can run a replica."""
    if not survey.has_systemd:
        raise EnvironmentFailure(f"{host} does not run systemd; use another machine, or a container")
    if not survey.python:
        raise EnvironmentFailure(
            f"{host} has no Python 3.14 or later that a replica can use; install {PYTHONS[0]} outside the home "
            "directories, for example in /opt, with a link in /usr/local/bin"
        )
    if survey.clock_offset_s > clock_bound_s / 2:  # another host may differ as much in the other direction
        raise EnvironmentFailure(
            f"the clock of {host} differs from this machine's by {survey.clock_offset_s:.0f} s, but at most "
            f"{clock_bound_s / 2:g} s is safe; run an NTP client on both, for example systemd-timesyncd"
        )
    if survey.has_own_variables:
        raise EnvironmentFailure(
            f"bft-replica@.service on {host} sets variables that would be lost; move its Environment lines to a "
            "drop-in with `systemctl edit bft-replica@.service`"
        )


def links_to(environment: str, survey: Survey, placed: Sequence[Placed]) -> dict[str, str]:
    """Return the links that select an environment, in an order in which an interruption loses nothing.

    `previous` is the environment that worked last, which is not always the one that was installed last.
    """
    previous = survey.current
    for each in placed:
        there = survey.directories.get(each.unit.directory_name)
        if there is not None and each.replica.answers:
            previous = there.environment or previous
        elif there is not None and (there.is_running or there.has_failed):
            previous = survey.previous or previous
    if not previous or environment in (previous, survey.current):
        return {"current": environment}
    return {"previous": previous, "current": environment}


def check_installation(host: str, survey: Survey, links: Mapping[str, str], placed: Sequence[Placed]) -> None:
    """Raise EnvironmentFailure unless the playbook has had its effect.  Ansible's settings can make it skip tasks."""
    found = {"current": survey.current, "previous": survey.previous, SERVICE_LINK.name: survey.service}
    faults = [f"has no link {name} to {target}" for name, target in links.items() if not _is_same(found[name], target)]
    for each in placed:
        there = survey.directories.get(each.unit.directory_name)
        if there is None or not there.is_enabled:
            faults.append(f"would not start {each.unit.name} at boot")
    if faults:
        raise EnvironmentFailure(
            f"Ansible reported success, but {host} {faults[0]}; look for settings that skip tasks with "
            "`ansible-config dump --only-changed`"
        )


def runs_selected_version(placed: Placed, survey: Survey) -> bool:
    """Return whether the replica's process comes from the environment that the host's link selects."""
    there = survey.directories.get(placed.unit.directory_name)
    return there is not None and _is_same(there.environment, survey.current)


def check_running(survey: Survey, started: Sequence[Placed]) -> None:
    """Raise EnvironmentFailure unless the replicas that were just started run the host's selected version."""
    for each in started:
        if not runs_selected_version(each, survey):
            raise EnvironmentFailure(
                f"{each.unit.name} on {each.unit.host} does not run {survey.current}; see "
                f"`systemctl cat {each.unit.name}` there"
            )


def _is_same(first: str, second: str) -> bool:
    """Compare only the names, which contain a digest, because /opt/bft may itself be a link."""
    return Path(first).name == Path(second).name


def check_previous(host: str, survey: Survey, *, execution: int) -> None:
    """Raise a BftError unless the host can go back, while this version of execution is in force."""
    if not survey.previous:
        raise EnvironmentFailure(
            f"{host} has no previous version; install one by hand, and point the link /opt/bft/previous at it"
        )
    if survey.previous_execution is None:
        raise EnvironmentFailure(
            f"could not tell which versions of execution the previous version on {host} supports; "
            f"check what `{survey.previous}/bin/bft --version` prints there"
        )
    if survey.previous_execution < execution:
        raise Outdated(
            f"the previous version on {host} does not know version {execution} of execution, which is in force; after "
            "`bft cluster upgrade`, only restoring a backup leads back"
        )


def place_all(replicas: Sequence[Replica], survey: Survey, directory: str) -> list[Placed]:
    """Place the replicas of one host.  `directory` is the member's, for messages.  Raises EnvironmentFailure."""
    placed = [_place(replica, survey, directory) for replica in replicas]
    addresses = [(each, address) for each in placed for address in each.replica.listens]
    for (each, address), error in zip(addresses, survey.listen_errors, strict=False):
        if error and each.step is Step.SEND:
            raise EnvironmentFailure(
                f"{each.unit.host} cannot listen on {address}: {plain(error.lower())}; free the port (`ss -ltnp` shows "
                f"its user), or set a listen address such as 0.0.0.0 in {each.replica.local}/replica.toml"
            )
    return placed


def _place(replica: Replica, survey: Survey, directory: str) -> Placed:
    number = replica.entry.id
    host = replica.host
    if replica.has_run_here:
        raise EnvironmentFailure(
            f"{replica.local} has already run, and data is never copied; stop it and move it to {REPLICAS} on {host} "
            "yourself, or delete it if it is only an old copy of the directory there"
        )
    found = {name: each for name, each in survey.directories.items() if _has_key_of(replica, each)}
    if len(found) > 1:
        raise EnvironmentFailure(
            f"{host} has several copies of replica {number} ({plain(', '.join(sorted(found)))}); move all but the one "
            f"that ran last out of {REPLICAS}"
        )
    require_no_other_process(replica, survey)
    for name, there in found.items():
        if not re.match(DIRECTORY_NAME, name):
            raise EnvironmentFailure(
                f"the files of replica {number} on {host} are in {plain(name)}; unless that is an old copy, rename it "
                f"to replica-{number}"
            )
        if KEY in there.digests:
            return Placed(replica, Unit(host, name), Step.KEEP)
        if replica.local is None:
            return Placed(replica, Unit(host, name), Step.ACTIVATE)
    if replica.local is None:
        raise _missing(replica, directory)
    if ":" in host and replica.listens[0].host == ALL_IPV4_ADDRESSES:
        raise EnvironmentFailure(
            f"{host} is an IPv6 address, but replica {number} would listen only on IPv4; replace 0.0.0.0 with [::] in "
            f"{replica.local}/replica.toml"
        )
    unit = Unit(host, replica.local.name)
    if _is_taken(survey.directories.get(unit.directory_name), replica):
        raise EnvironmentFailure(
            f"{unit.directory} on {host} has another key or data, and is never overwritten; after a restore, pass "
            f"--instead-of; if that replica is being replaced, run `systemctl disable --now {unit.name}` there and "
            f"move its files out of {REPLICAS}"
        )
    return Placed(replica, unit, Step.SEND)


def runs_as_unit(replica: Replica, survey: Survey) -> bool:
    """Return whether systemd on the host runs the replica with this key."""
    return any(each.is_running and _has_key_of(replica, each) for each in survey.directories.values())


def require_no_other_process(replica: Replica, survey: Survey) -> None:
    """Raise EnvironmentFailure if the replica answers although its unit is not running."""
    if replica.answers and not runs_as_unit(replica, survey):
        raise EnvironmentFailure(
            f"replica {replica.entry.id} is running, but not as a unit on {replica.host}, and a second process would "
            "be a faulty replica; stop it the way it was started, or check which machine ssh reaches under that name"
        )


def units_with_key(replica: Replica, survey: Survey) -> list[Unit]:
    """Return the units whose directories have the replica's certificate, even if they are incomplete."""
    names = [name for name, there in survey.directories.items() if there.public_key == replica.entry.public_key]
    return [Unit(replica.host, name) for name in names if re.match(DIRECTORY_NAME, name)]


def _has_key_of(replica: Replica, there: Directory) -> bool:
    return there.public_key == replica.entry.public_key and (KEY in there.digests or ARRIVING_KEY in there.digests)


def _is_taken(there: Directory | None, replica: Replica) -> bool:
    if there is None:
        return False
    return there.has_data or KEY in there.digests or there.public_key not in (b"", replica.entry.public_key)


def _missing(replica: Replica, directory: str) -> EnvironmentFailure:
    number = replica.entry.id
    everywhere = ALL_ADDRESSES if ":" in replica.host else ALL_IPV4_ADDRESSES
    options = f"--replace {number} --host {replica.host} --listen {everywhere}"
    remedy = f"replace the replica with `bft cluster reconfigure {directory} {options}`"
    if replica.is_joining:
        remedy = f"run `bft cluster reconfigure {directory} --cancel`, and add a replica again"
    return EnvironmentFailure(
        f"{replica.host} does not have the key of replica {number}; if its directory is on another disk or machine, "
        f"disable its unit there and move it to {REPLICAS}; if the machine was wiped, {remedy}"
    )


def name_on_arrival(path: str) -> str:
    """Return the relative path under which a new replica's file is sent."""
    return ARRIVING_KEY if path == KEY else path


def check_arrival(placed: Placed, survey: Survey) -> None:
    """Raise EnvironmentFailure unless the local directory of a replica can be deleted."""
    local = placed.replica.digests
    expected = {KEY: local[KEY]}
    if placed.step is Step.SEND:
        expected = {name_on_arrival(path): digest for path, digest in local.items()}
    there = survey.directories.get(placed.unit.directory_name)
    for path, digest in expected.items():
        if there is None or there.digests.get(path) != digest:
            raise EnvironmentFailure(
                f"{placed.unit.directory / path} on {placed.unit.host} differs from the file in "
                f"{placed.replica.local}, which was kept; check the host's disk"
            )


def judge_first_start(config: ClusterConfig, seen: Sequence[Observation], *, is_joining: bool) -> Timing:
    """Decide from the replicas' answers whether a replica that has its marker may still use it.

    The marker may come from an old copy of the member's directory, so silence proves nothing.  Without a marker, the
    replica joins as if it had lost its disk, which is always safe.
    """
    quorums = Quorums.of(len(seen))
    if is_joining:  # a replica in a later epoch does not answer
        in_this_epoch = sum(o.reachable for o in seen)
        return Timing.IN_TIME if in_this_epoch >= quorums.quorum else Timing.UNKNOWN
    has_executed = quorums.vouched([o.status.last_executed for o in seen]) > config.parameters.begins.seq
    if config.epoch or has_executed or judge(seen, config.parameters).progress:
        return Timing.TOO_LATE
    return Timing.UNKNOWN
