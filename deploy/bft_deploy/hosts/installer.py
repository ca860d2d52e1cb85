"""One run of the installer.  A host that fails a step is left out of the later ones, and the others continue."""

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from shlex import quote
from typing import Any, Final

from bft.common.config import Address
from bft.common.config.address_overrides import ADDRESSES_FILE
from bft.common.escaping import plain
from bft.errors import BftError, ConfigurationError, EnvironmentFailure, NoQuorum
from bft.ops.machines.hosts import CURRENT
from bft.ops.machines.service_check import RELEASES, SERVICE_LINK, check_command
from bft.ops.progress import Report
from bft.ops.releases import release_with
from bft.ops.running.lifecycle import finish_start
from bft.ops.running.rolling_restart import RollingRestart
from bft.ops.running.units import Units
from bft.ops.status.releases import approved_releases, is_overridden, release_of
from bft.ops.status.versions import versions_in_force
from bft.protocol.quorum import Quorums
from bft.releases.kept import KEPT_RELEASES, keep, kept_at
from bft.releases.release import Release
from bft_deploy.hosts import plan, probe, software, survey
from bft_deploy.hosts.failures import Failures
from bft_deploy.hosts.hand_over import HandOver
from bft_deploy.hosts.inventory import Inventory
from bft_deploy.hosts.plan import Placed, Step
from bft_deploy.hosts.playbooks import Playbooks
from bft_deploy.hosts.removal import make_way
from bft_deploy.hosts.survey import NoPython, Survey

_SOFTWARE: Final = CURRENT.parent


@dataclass
class _Host:
    name: str
    survey: Survey
    placed: list[Placed] = field(default_factory=list)


def _members(placed: Sequence[Placed]) -> list[Placed]:
    return [each for each in placed if not each.replica.is_joining]


class Installer:
    """Installs a member's replicas.  `scratch` must be inside the member's directory.  Methods raise BftError."""

    def __init__(
        self,
        inventory: Inventory,
        playbooks: Playbooks,
        scratch: Path,
        failures: Failures,
        *,
        timeout_s: float,
        report: Report,
    ) -> None:
        self._failures: Final = failures
        self._cluster: Final = inventory.cluster
        self._observations: Final = inventory.observations
        self._entries: Final = inventory.entries
        self._replicas: Final = inventory.own_replicas
        self._playbooks: Final = playbooks
        self._scratch: Final = scratch
        self._timeout_s: Final = timeout_s
        self._report: Final = report
        self._directory: Final = quote(str(self._cluster.directory))
        self._quorums: Final = Quorums.of(len(self._cluster.config.replicas))
        self._checked: list[_Host] = []

    def install(self, *, unapproved: bool, is_new: bool, instead_of: Inventory | None = None) -> None:
        """Install this bft and the service, hand over the new replicas, and start those that are not running.

        The replicas of the cluster `instead_of` are set aside first.
        """
        service = software.choose_service(
            self._cluster,
            approved_releases(self._observations, self._quorums),
            unapproved=unapproved,
            report=self._report,
        )
        if service is not None and self._is_overridden and not unapproved:
            self._report("note: the hosts keep their release, because the cluster runs under an override")
            service = service._replace(replaces=False)
        if instead_of is not None:
            if len(self._suitable_hosts()) < min(len(self._replicas), self._quorums.quorum):
                raise EnvironmentFailure("nothing was changed: too few hosts can run the restored cluster")
            make_way(instead_of, self._cluster, self._report)
        self._check_hosts()
        if not self._hosts:
            return
        hand_over = HandOver(self._cluster, self._scratch, self._failures, self._report, is_new=is_new)
        placed = [each for host in self._hosts for each in host.placed]
        if all(each.step is not Step.KEEP for each in placed):  # otherwise the others may answer once they are started
            hand_over.require_decision(placed[0], self._observations)
        environments = self._collect_packages()
        variables = partial(self._variables, service=service, unapproved=unapproved)
        self._play({host.name: variables(host, environments[host.name]) for host in self._hosts})
        hand_over.run({host.name: host.placed for host in self._hosts}, timeout_s=self._timeout_s)
        if unapproved:  # the replicas may be crashing, and would not execute this release yet
            self._report(
                f"nothing was started; after a divergence, run `bft cluster resume {self._directory} "
                f"--accept-results`, and after a crash or a hang, `bft cluster restart {self._directory} --together "
                "--override`"
            )
            return
        self._start()
        self._report_outdated(service)

    def go_back(self) -> None:
        """Select the previous version on every host that has this one, and restart the replicas."""
        self._check_hosts()
        is_silent = sum(o.reachable for o in self._observations) < self._quorums.weak
        if is_silent and any(each.is_running for host in self._hosts for each in host.survey.directories.values()):
            raise NoQuorum(
                "nothing was changed: too few replicas answer to tell which rules are in force; check the connection, "
                f"or, if the new version does not work, run `bft cluster down {self._directory}` first"
            )
        environments = self._collect_packages()
        execution = versions_in_force(self._observations, self._quorums).bft
        variables = {}
        for host in self._hosts:
            if host.survey.current not in (environments[host.name], host.survey.previous):
                self._report(f"{host.name} keeps {host.survey.current}, which is not the bft that runs here")
                continue
            with self._failures.isolated(host.name):
                plan.check_previous(host.name, host.survey, execution=execution)
                variables[host.name] = self._variables_for_previous(host)
        if variables:
            self._play(variables)
        units = Units(self._cluster, report=self._report)
        if self._failures.by_host:
            self._report(f"nothing was restarted; to go on regardless: bft cluster restart {self._directory}")
        elif not variables:
            raise ConfigurationError("nothing was changed: run --previous with the bft that you installed last")
        elif is_silent:
            units.bring_up(units.installed(None), timeout_s=self._timeout_s)
        else:
            RollingRestart(self._cluster, units, timeout_s=self._timeout_s, report=self._report).run()
        if not self._failures.by_host:
            self._ask_again(self._hosts, lambda host: plan.check_running(host.survey, _members(host.placed)))

    @property
    def _hosts(self) -> list[_Host]:
        return [host for host in self._checked if host.name not in self._failures.by_host]

    @property
    def _is_overridden(self) -> bool:
        return is_overridden(self._observations, self._quorums)

    # --- the checks

    def _check_hosts(self) -> None:
        for name, found in self._suitable_hosts().items():
            with self._failures.isolated(name):
                self._checked.append(_Host(name, found, plan.place_all(self._replicas[name], found, self._directory)))
        for host in self._hosts:
            self._warn_of_firewalls(host)

    def _suitable_hosts(self) -> dict[str, Survey]:
        self._report(f"checking {', '.join(self._replicas)}")
        answers = self._survey(list(self._replicas))
        if bare := [name for name, answer in answers.items() if isinstance(answer, NoPython)]:
            self._report(f"installing Python on {', '.join(bare)}")
            failed = self._playbooks.run("python", {name: {} for name in bare})
            answers |= self._survey(bare)
            answers |= failed
        suitable = {}
        for name, answer in answers.items():
            with self._failures.isolated(name):
                if isinstance(answer, BftError):
                    raise answer
                plan.check_host(name, answer, clock_bound_s=self._cluster.config.parameters.clock_bound_ns / 1e9)
                suitable[name] = answer
        return suitable

    def _survey(self, hosts: Sequence[str]) -> dict[str, Survey | BftError]:
        def ask(host: str) -> Survey | BftError:
            listens = [address for replica in self._replicas[host] for address in replica.listens]
            try:
                return survey.ask(host, listen=listens, dial=self._peers_of(host))
            except BftError as error:
                return error

        with ThreadPoolExecutor(max_workers=len(hosts)) as pool:
            return dict(zip(hosts, pool.map(ask, hosts), strict=True))

    def _peers_of(self, host: str) -> list[Address]:
        return [entry.peer for entry in self._entries if entry.peer.host != host]

    def _warn_of_firewalls(self, host: _Host) -> None:
        """Only warn, because the other machine may be down, or belong to a member that is not ready yet."""
        links = [(host.name, *each) for each in zip(self._peers_of(host.name), host.survey.dial_errors, strict=False)]
        silent = [each.replica.entry.client for each in host.placed if not each.replica.answers]
        links += [("this machine", each, probe.why_unreachable((each.host, each.port))) for each in silent]
        for source, address, error in links:
            if error and address.host not in self._failures.by_host:
                self._report(
                    f"warning: {source} cannot reach {address}: {plain(error.lower())}; open that port in the firewall"
                )

    # --- the playbook

    def _collect_packages(self) -> dict[str, str]:
        """Pack the wheel, and return the path of its virtual environment on each host."""
        version = software.collect_packages(self._cluster.directory, self._scratch / "packages")
        return {host.name: f"{_SOFTWARE}/versions/{version}-{host.survey.python}" for host in self._hosts}

    def _play(self, variables: dict[str, dict[str, Any]]) -> None:
        self._report(f"setting up {', '.join(variables)}; a new version takes about a minute")
        self._failures.by_host.update(self._playbooks.run("install", variables))

        def check(host: _Host) -> None:
            links = {each["name"]: each["target"] for each in variables[host.name]["bft_links"]}
            units = [each for each in host.placed if each.unit.name in variables[host.name]["bft_units"]]
            plan.check_installation(host.name, host.survey, links, units)

        self._ask_again([host for host in self._hosts if host.name in variables], check)

    def _ask_again(self, hosts: Sequence[_Host], check: Callable[[_Host], None]) -> None:
        """Renew the surveys of these hosts, and leave out each host that fails the check."""
        if not hosts:
            return
        with ThreadPoolExecutor(max_workers=len(hosts)) as pool:
            answers = [pool.submit(survey.ask, host.name) for host in hosts]
        for host, answer in zip(hosts, answers, strict=True):
            with self._failures.isolated(host.name):
                host.survey = answer.result()
                check(host)

    def _releases_in_force(self) -> list[Release]:
        """Return the release in force, which a new host needs even if a successor is being installed.

        If the replicas do not answer, for example after a restore, it may be any release that the directory keeps.
        """
        approved = approved_releases(self._observations, self._quorums)
        kept = [file.stem for file in (self._cluster.directory / KEPT_RELEASES).glob("*.zip")]
        digests = [approved.in_force] if approved else kept
        found = [release_with(digest, self._cluster) for digest in digests]
        return [release for release in found if release is not None]

    def _variables(
        self, host: _Host, environment: str, service: software.Service | None, *, unapproved: bool = False
    ) -> dict[str, object]:
        found = host.survey
        links = plan.links_to(environment, found, host.placed)
        releases = [] if service is None else self._releases_in_force()
        is_used = found.has_service and any(survey.KEY in each.digests for each in found.directories.values())
        if service is not None and (service.replaces or not is_used):
            releases.append(service.release)
            links[SERVICE_LINK.name] = f"{RELEASES}/{service.release.digest}.zip"
        for release in releases:
            keep(self._scratch, release)
        new = [each for each in host.placed if each.step is Step.SEND]
        kept = [each.unit for each in host.placed if each.step is Step.KEEP]
        unowned = [unit for unit in kept if not found.directories[unit.directory_name].has_owner]
        selected = links.get(SERVICE_LINK.name, str(SERVICE_LINK))
        return {
            "bft_python": found.python,
            "bft_has_venv": found.has_venv,
            "bft_environment": environment,
            "bft_needs_packages": environment not in (found.current, found.previous),
            "bft_packages": str(self._scratch / "packages"),
            "bft_releases": sorted({str(kept_at(self._scratch, release.digest)) for release in releases}),
            "bft_checks": self._checks(host, environment, selected, unapproved=unapproved),
            "bft_links": [{"name": name, "target": target} for name, target in links.items()],
            "bft_new_directories": [str(each.unit.directory / part) for each in new for part in (".", "data")],
            "bft_files": [file for each in host.placed for file in self._files_of(each)],
            "bft_unowned_directories": [str(unit.directory) for unit in unowned],
            "bft_units": [each.unit.name for each in host.placed],
        }

    def _checks(
        self, host: _Host, environment: str, selected: str, *, unapproved: bool = False
    ) -> dict[str, list[str]]:
        """Return the commands that load every release that the host needs in an environment, by their labels."""
        check = partial(check_command, self._cluster.config.service, environment=environment)
        directories = [each.unit.directory for each in host.placed if each.step is Step.KEEP]
        # A running replica needs the release in force even then, because the override may never follow.
        overriding = unapproved and not any(each.replica.answers for each in host.placed)
        checks = {"the releases on the host": check(directories, release=selected, overriding=overriding)}
        has_new_replica = len(directories) < len(host.placed)
        if has_new_replica and approved_releases(self._observations, self._quorums) and not self._is_overridden:
            for release in self._releases_in_force():
                checks["the release in force"] = check(release=f"{RELEASES}/{release.digest}.zip")
        return checks

    def _variables_for_previous(self, host: _Host) -> dict[str, object]:
        """The link `previous` stays as it is, so that going back can be repeated."""
        variables = self._variables(replace(host, placed=[]), host.survey.previous, None)
        return variables | {
            "bft_links": [{"name": "current", "target": host.survey.previous}],
            "bft_checks": self._checks(host, host.survey.previous, str(SERVICE_LINK)),
        }

    def _files_of(self, placed: Placed) -> Iterator[dict[str, str]]:
        directory = self._cluster.directory.absolute()
        sources = {}
        if (directory / ADDRESSES_FILE).exists():
            sources[ADDRESSES_FILE] = directory / ADDRESSES_FILE
        if placed.step is Step.SEND:
            sources |= {path: directory / placed.unit.directory_name / path for path in placed.replica.digests}
        for path, source in sources.items():
            yield {"source": str(source), "target": str(placed.unit.directory / plan.name_on_arrival(path))}

    # --- after the playbook

    def _start(self) -> None:
        """Start joining replicas last, because the epoch may then end at any moment."""
        placed = [each for host in self._hosts for each in host.placed]
        stopped = {
            host.name: [each for each in _members(host.placed) if not plan.runs_as_unit(each.replica, host.survey)]
            for host in self._hosts
        }
        if members := [each.replica.entry.id for each in _members(placed)]:
            self._bring_up(members)
        starting = [host for host in self._hosts if stopped[host.name]]
        self._ask_again(starting, lambda host: plan.check_running(host.survey, stopped[host.name]))
        for unit in [each.unit for each in placed if each.replica.is_joining]:
            with self._failures.isolated(unit.host):
                unit.systemctl("start")
                self._report(f"{unit.name} started on {unit.host}, and takes part once the members have added it")

    def _bring_up(self, members: Sequence[int]) -> None:
        verdict = Units(self._cluster, report=self._report).bring_up(members, timeout_s=self._timeout_s)
        finish_start(self._cluster, verdict, timeout_s=self._timeout_s, report=self._report)

    def _report_outdated(self, service: software.Service | None) -> None:
        running = [(each, host.survey) for host in self._hosts for each in host.placed if each.replica.answers]
        is_outdated = not all(plan.runs_selected_version(each, found) for each, found in running)
        if service is not None and service.replaces:
            codes = {release_of(self._observations[each.replica.entry.id].status).code for each, _ in running}
            is_outdated |= bool(codes - {service.release.digest, service.release.unconfined().digest})
        if is_outdated:
            self._report(f"running replicas keep their code until you run: bft cluster restart {self._directory}")
