"""`bft cluster`: creates, starts, monitors and stops the replicas of a cluster."""

import json
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from bft.cli.calls import Target, as_administrator, as_member, as_observer, reason_option
from bft.cli.echo import echo
from bft.cli.hints import current_hints
from bft.cli.install import files, install
from bft.cli.kubernetes import kubernetes
from bft.cli.options import (
    PATH,
    REPLICAS,
    AfterDirectory,
    IntoDirectory,
    anyway_option,
    cluster_directory,
    json_option,
    key_options,
    key_protection,
    new_directory,
    parse_behaviours,
    place_options,
    require_linux,
    settings_options,
)
from bft.cli.output import Group, examples, print_json, print_table, show_members, show_transfer, shown, warn
from bft.cli.value_types import Duration, Host, Whole
from bft.common.config.cluster import KEY_VALUE
from bft.common.escaping import plain
from bft.common.quantities import duration_text
from bft.errors import ExitCode
from bft.protocol.rules.limits import STORE_BYTES_MAX
from bft.protocol.rules.versions import NEWEST
from bft.protocol.voting import Obstacle

if TYPE_CHECKING:
    from bft.common.config.status import JournalExtent
    from bft.ops.governance.approvals import Administrator
    from bft.ops.status.health import Verdict
    from bft.ops.status.observation import Observation

_RECENT_LINES: Final = 20  # of each log
_SERVICE: Final = click.option(
    "--service", metavar="MODULE:CLASS", default=KEY_VALUE, show_default=True, help="The state machine to replicate."
)
_OBSTACLES: Final = {
    Obstacle.AMNESIA: "rejoining",
    Obstacle.DISK_HANGS: "disk hangs",
    Obstacle.RECOVERING: "rejoining",
    Obstacle.UNAPPROVED_RELEASE: "unapproved",
    Obstacle.CLOCK: "wrong clock",
    Obstacle.VIEW_CHANGE: "view change",
    Obstacle.STATE_TRANSFER: "behind",
    Obstacle.BEHIND: "behind",
}
_VIEW_CHANGES_SHOWN: Final = 3
_PORTS_APART: Final = 100  # the dashboard is as far above the admin ports as the admin ports are above the client ports


@click.group(
    cls=Group,
    epilog=examples(
        "bft cluster init mycluster",
        "bft cluster up mycluster",
        "bft cluster status mycluster",
        "bft cluster restart mycluster",
        "bft cluster down mycluster",
    ),
)
def cluster() -> None:
    """Create, start, monitor and stop a cluster."""


@cluster.command(
    cls=IntoDirectory,
    epilog=examples(
        "bft cluster init mycluster",
        "bft cluster init prod -n 4 --host 10.0.0.1 --host 10.0.0.2 --host 10.0.0.3 --host 10.0.0.4 --listen 0.0.0.0",
    ),
)
@new_directory
@click.option(
    "--replicas",
    "-n",
    type=REPLICAS,
    default=4,
    show_default=True,
    help="Number of replicas. 4 replicas tolerate one faulty replica, 7 tolerate two, and 3f+1 tolerate f.",
)
@click.option("--name", help="First part of the cluster's id. Default: the directory's name.")
@place_options()
@_SERVICE
@settings_options
@click.option(
    "--store-mib",
    type=Whole(1, 1 << 20, unit="MiB"),
    default=STORE_BYTES_MAX >> 20,
    show_default=True,
    help="Size limit for the service's data, in MiB or as in 8GiB. You can change it later with `bft policy apply`.",
)
@key_options
@anyway_option
def init(
    directory: Path,
    *,
    name: str | None,
    service: str,
    protocol: dict[str, Any],
    service_options: dict[str, Any],
    store_mib: int,
    passphrase: bool,
    token: str | None,
    anyway: bool,
    **plan: Any,
) -> None:
    """Create a cluster for a single organisation in DIR, including its CA, keys, certificates and configuration.

    DIR must be new or empty. Each DIR/replica-N contains everything that replica N needs, and `bft cluster install`
    moves it to that replica's machine. Keep DIR/ca and DIR/administrator.key on this machine.

    If several organisations share the cluster, use `bft member init` and `bft cluster found` instead, so that no
    organisation holds another's keys.
    """
    from bft.common.config import short_id
    from bft.ops.founding.new_cluster import Terms, create_cluster, next_step
    from bft.ops.founding.provisioning import MemberPlan

    owner = MemberPlan(protection=key_protection(passphrase, token), **plan)
    terms = Terms(name=name, service=service, protocol=protocol, service_options=service_options, anyway=anyway)
    config = create_cluster(directory, owner, terms, warn, store_bytes=store_mib << 20)
    n = owner.replicas
    echo(f"cluster {short_id(config.cluster)} in {directory}: {n} replicas, {(n - 1) // 3} of them may be faulty")
    echo(next_step(directory))


@cluster.command(
    cls=IntoDirectory, epilog=examples("bft cluster found north cards/*.card --name trade --policy policy.toml")
)
@new_directory
@click.argument("cards", metavar="CARD...", type=PATH, nargs=-1, required=True)
@click.option("--name", default="consortium", show_default=True, help="First part of the cluster's id.")
@click.option(
    "--threshold", type=click.IntRange(1), help="How many members must approve a change. Default: more than half."
)
@click.option(
    "--policy",
    metavar="FILE",
    type=PATH,
    help="The initial policy (see `bft policy --help`). "
    "Default: each member's default and admin get the keys under its name, with a quota.",
)
@_SERVICE
@settings_options
@click.option(
    "--execution",
    metavar="BFT.SERVICE",
    default=f"{NEWEST}.1",
    show_default=True,
    help=f"The initial execution versions. Use {NEWEST}.2 for a service with `version = 2`.",
)
@anyway_option
def found(directory: Path, cards: tuple[Path, ...], *, policy: Path | None, execution: str, **terms: Any) -> None:
    """Create DIR/cluster.toml from the cards of all members, including your own.

    DIR is the directory that you created with `bft member init`, or a new directory if you are not a member. Every
    member passes the same cards and options and gets an identical file. Compare the fingerprint with all other members
    before you start a replica. A file NAME.crl next to a card is that member's revocation list, which the cluster
    enforces from its start.
    """
    from bft.common.config.cards import Card
    from bft.common.config.policy import load_policy
    from bft.governance.versions import Versions
    from bft.ops.founding import new_cluster

    try:
        versions = Versions.parse(execution)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--execution") from None
    initial_policy = None if policy is None else load_policy(policy)
    loaded = {path: Card.load(path) for path in cards}
    lists = new_cluster.lists_beside(loaded)
    agreed = new_cluster.Terms(policy=initial_policy, versions=versions, revocations=lists, **terms)
    show_members(new_cluster.found(directory, list(loaded.values()), agreed, warn))
    for member, listed in sorted(lists.items()):
        echo(f"the cluster starts with revocation list {listed.number} of {member}: all members need that file")
    newest = new_cluster.newest_versions(agreed.service)
    if not versions.includes(newest):
        echo(
            f"the cluster starts with execution version {versions}, but this machine supports {newest}: to start with "
            f"that version, all members must run the command again with --execution {newest}"
        )
    echo(f"compare the fingerprint with all members; then {new_cluster.next_step(directory)}")


@cluster.command(epilog=examples("bft cluster up mycluster", "bft cluster up mycluster --replica 2"))
@cluster_directory
@click.option("--replica", type=click.IntRange(0), help="Start only this replica.")
@click.option("--timeout", type=Duration(0.1), default=30.0, show_default=True, help="Seconds to wait for the cluster.")
@click.option(
    "--behaviour",
    "behaviours",
    multiple=True,
    metavar="N=NAME",
    help="For testing: make replica N misbehave, as in 0=equivocate_split@signal. See `bft sim --list-behaviours`.",
)
def up(directory: Path, replica: int | None, timeout: float, behaviours: tuple[str, ...]) -> None:
    """Start the replicas of DIR, and wait until the cluster can execute requests.

    If the cluster has other replicas too, the command only waits until yours respond. Replicas that are already running
    are left alone. Each replica is a separate process that logs to DIR/replica-N/replica.log. Replicas that `install`
    has put on other machines are started through ssh and systemd instead.

    Your own service starts from the approved release that DIR keeps, whatever has become of its source.
    """
    require_linux()
    from bft.ops.directory import ClusterDirectory
    from bft.ops.running.lifecycle import bring_up

    faults = parse_behaviours(behaviours)
    bring_up(ClusterDirectory.open(directory), replica, behaviours=faults, timeout_s=timeout, report=echo)


@cluster.command(epilog=examples("bft cluster begin prod"))
@cluster_directory
@as_administrator
@click.option(
    "--timeout", type=Duration(0.1), default=300.0, show_default=True, help="Seconds to wait for the replicas."
)
def begin(directory: Path, *, identity: str, timeout: float) -> None:
    """Authorise the first start of new replicas that run without their directories, for example on Kubernetes.

    A replica that starts on an empty volume assumes that it has lost its data, and does not vote. This command uses up
    the first-start marker in DIR/replica-N for that volume, and signs the order to start with the administrator's key.
    For a restored cluster, it also sends the initial state. It then waits until your replicas are ready.

    Each replica gets only one first start, so it is safe to repeat the command, even after a volume has been lost. Do
    not run it in an old copy of DIR, which still contains the unused markers.
    """
    require_linux()
    import asyncio

    from bft.ops.governance import first_start

    asyncio.run(first_start.begin(directory, identity=identity, timeout_s=timeout, report=echo))


@cluster.command(
    epilog=examples(
        "bft cluster restart mycluster",
        "bft cluster restart mycluster --replica 2",
        "bft cluster restart mycluster --together",
    )
)
@cluster_directory
@click.option("--replica", type=click.IntRange(0), help="Restart only this replica.")
@click.option(
    "--rolling/--together",
    default=True,
    show_default=True,
    help="Restart one replica at a time without downtime, or all replicas together while clients wait.",
)
@click.option(
    "--grace",
    type=Duration(0),
    default=20.0,
    show_default=True,
    help="Seconds to wait for a replica to stop before killing it.",
)
@click.option(
    "--timeout", type=Duration(0.1), default=60.0, show_default=True, help="Seconds to wait for each replica."
)
@click.option(
    "--override",
    is_flag=True,
    help="With --together, after a crash or a hang: run the code in the current directory without an approval.",
)
def restart(
    directory: Path, replica: int | None, *, rolling: bool, grace: float, timeout: float, override: bool
) -> None:
    """Restart the replicas in DIR one at a time, with the primary last.

    Running replicas that do not vote are restarted first.
    Each restart waits until the previous replica is voting again. The command aborts if a replica does not come back,
    if its results differ from those of the others, or if the cluster could not continue without the next replica. The
    remaining replicas keep running. If the command is interrupted, run `bft cluster up` to start any stopped replica.

    Local replicas restart with the latest approved release of your service. To change it, see `bft cluster upgrade`.

    The command restarts the processes that were started by `up`, or, through ssh, the units that `install` has set up.
    If you have used `bft cluster kubernetes`, it evicts the pods with kubectl instead, which rolls out the most
    recently applied image. If that image contains an unapproved release, the command aborts after the first pod.
    """
    if override and rolling:
        raise click.UsageError("--override requires --together, because all replicas must switch code at the same time")
    require_linux()
    from bft.ops.directory import ClusterDirectory
    from bft.ops.running.rolling_restart import restart_rolling, restart_together

    cluster = ClusterDirectory.open(directory)
    if rolling:
        restart_rolling(cluster, replica, grace_s=grace, timeout_s=timeout, report=echo)
    else:
        restart_together(cluster, replica, grace_s=grace, timeout_s=timeout, report=echo, overriding=override)


@cluster.command(epilog=examples("bft cluster resume mycluster --accept-results", "bft cluster resume mycluster"))
@cluster_directory
@as_administrator
@click.option(
    "--accept-results",
    is_flag=True,
    help="First restart the replicas in DIR with the corrected service, even if it is not approved.",
)
@click.option("--timeout", type=Duration(0.1), default=60.0, show_default=True, help="Seconds to wait for the cluster.")
def resume(directory: Path, *, identity: str, accept_results: bool, timeout: float) -> None:
    """Resume a cluster that halted because its replicas diverged, after you have corrected the service.

    The command waits until a quorum of replicas has the same state, and then tells your member's replicas to vote for
    that state. Every member must run it. It succeeds once the cluster has executed a new request. If the correction
    does not help, nothing is lost: correct the service again and repeat the command. If the replicas are on hosts,
    first run `bft cluster install DIR --unapproved`.

    For replicas that were not started by `up` or `install`, omit --accept-results. Instead, run
    `bft replica accept-results` and `bft replica override` for each replica, and restart it.
    """
    if accept_results:
        require_linux()
    from bft.ops.running import halt
    from bft.ops.status.observation import open_present

    cluster = open_present(directory, identity)
    halt.resume(cluster, identity=identity, accept_results=accept_results, timeout_s=timeout, report=echo)


@cluster.command(epilog=examples("bft cluster down mycluster"))
@cluster_directory
@click.option("--replica", type=click.IntRange(0), help="Stop only this replica.")
@click.option(
    "--grace",
    type=Duration(0),
    default=10.0,
    show_default=True,
    help="Seconds to wait for a replica to stop before killing it.",
)
def down(directory: Path, replica: int | None, grace: float) -> int:
    """Stop the replicas of DIR that were started by `up` or `install`. Does nothing if none are running.

    With --replica, the replica is stopped even if the quorum needs it, and the command then prints a warning.
    Exits with 1 if a replica that was started in some other way is still responding on this machine.
    """
    require_linux()
    from bft.ops.directory import ClusterDirectory
    from bft.ops.running.lifecycle import shut_down

    done = shut_down(ClusterDirectory.open(directory), replica, grace_s=grace, report=echo, warn=warn)
    return ExitCode.FAILED if done.still_running else ExitCode.OK


@cluster.command(epilog=examples("bft cluster status mycluster", "bft cluster status mycluster --json"))
@cluster_directory
@as_observer
@json_option
def status(directory: Path, identity: str | None, as_json: bool) -> int:
    """Show the state of each replica, whether the cluster is making progress, and how many more faults it tolerates.

    Each row of the table is a replica's own report, which is not verified. The column "journal" shows the age of the
    oldest batch that the replica keeps. The command also lists the tenants whose requests have waited longer than the
    request timeout, and the latest view changes with their causes. Exits with 7 if the cluster is not making progress,
    and otherwise with 9 if no quorum of replicas shares a state.
    """
    from bft.ops.status.health import describe, judge_with_markers
    from bft.ops.status.observation import answers, check_certificate, observe, open_present
    from bft.ops.status.service import migration_notes, service_report
    from bft.ops.status.slowness import slow_primary_notes
    from bft.ops.status.view_changes import view_changes_of, with_causes
    from bft.protocol.quorum import Quorums
    from bft_crypto.names import OWNER

    cluster = open_present(directory, identity)
    observations = observe(cluster, needs_root=True)
    check_certificate(cluster, observations)
    verdict = judge_with_markers(cluster, observations)
    if as_json:
        print_json(describe(cluster, observations))
    else:
        columns = ["replica#", "address", "view#", "executed#", "stable#", "state root", "journal#", ""]
        rows = [_cells(observation, verdict) for observation in observations]
        if any(entry.member != OWNER for entry in cluster.config.replicas):
            columns.insert(1, "member")
            for cells, entry in zip(rows, cluster.config.replicas, strict=True):
                cells.insert(1, entry.member)
        print_table(columns, rows)
        echo(f"cluster {cluster.config.cluster} {verdict.summary}")
        quorums = Quorums.of(len(observations))
        notes = slow_primary_notes(answers(observations), verdict.primary, quorums)
        notes += migration_notes(service_report(observations, quorums))
        for change in view_changes_of(answers(observations), n=quorums.n)[-_VIEW_CHANGES_SHOWN:]:
            notes.append(with_causes(f"{_age(change.time)} ago, changed to view {change.view}", [change.cause]))
        for line in [*map(str, verdict.findings), *notes]:
            echo(f"  {current_hints().complete(line)}")
    if not verdict.progress:
        return ExitCode.UNAVAILABLE
    return ExitCode.DIVERGED if verdict.is_diverged else ExitCode.OK


cluster.add_command(files)
cluster.add_command(install)
cluster.add_command(kubernetes)


def _cells(observation: Observation, verdict: Verdict) -> list[str]:
    """Return a replica's row of the status table, which has to fit a terminal of 100 columns."""
    status = observation.status
    numbers = (status.view, status.last_executed, status.stable_checkpoint.seq)
    return [
        str(observation.id),
        str(observation.address),
        *[shown(number if observation.reachable else None) for number in numbers],
        (status.state_root or "-")[:10],
        _reach(status.journal),
        _note(observation, verdict),
    ]


def _note(observation: Observation, verdict: Verdict) -> str:
    """Return a replica's role or problem in a word or two.  The lines below the table have the details."""
    if not observation.reachable:
        return "no answer"
    if observation.id in verdict.participation.convicted:
        return "faulty"
    obstacle = verdict.participation.obstacles[observation.id]
    if obstacle is None:
        return "primary" if observation.id == verdict.primary else ""
    if observation.status.blank_volume and not observation.status.last_executed:
        return "empty volume"
    return _OBSTACLES.get(obstacle, "not ready")


def _reach(journal: JournalExtent | None) -> str:
    """Format the age of the oldest batch in a replica's journal."""
    if journal is None:
        return "-"
    if not journal.first:
        return "empty" if journal.bytes_max else "off"
    age = _age(journal.since)
    return f"{age}, gaps" if journal.missing else age


def _age(since: float) -> str:
    return duration_text(max(0, int(time.time() - since)), rounded=True)


@cluster.command(epilog=examples("bft cluster logs mycluster --replica 0", "bft cluster logs mycluster --follow"))
@cluster_directory
@click.option("--replica", type=click.IntRange(0), help="Print only this replica's log.")
@click.option(
    "--lines",
    "-n",
    type=click.IntRange(0),
    help=f"Print only this many recent lines of each log. Default: {_RECENT_LINES} as text or with --follow.",
)
@click.option("--follow", "-f", is_flag=True, help="Keep printing new lines until you press Ctrl-C.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON even on a terminal.")
def logs(directory: Path, replica: int | None, lines: int | None, follow: bool, as_json: bool) -> None:
    """Print the logs of the replicas of DIR, through ssh if they are on other machines.

    On a terminal, the output is text with times in UTC. Otherwise, it is one JSON object per line.
    """
    from bft.ops.directory import ClusterDirectory
    from bft.ops.running.lifecycle import read_logs

    opened = ClusterDirectory.open(directory)
    as_text = sys.stdout.isatty() and not as_json
    if lines is None and (as_text or follow):
        lines = _RECENT_LINES
        if not follow:
            echo(f"showing the last {lines} lines of each log: for more, use --lines or a pipe", err=True)
    for number, line in read_logs(opened, replica, lines=lines, follow=follow):
        record = _log_record(line) | {"replica": number}
        echo(_log_text(record) if as_text else json.dumps(record))


def _log_record(line: str) -> dict[str, Any]:
    """Parse a log line.  A line that is not a JSON object, such as a crash message, is returned as the event."""
    try:
        record = json.loads(line)
    except ValueError, RecursionError:
        record = None
    return record if isinstance(record, dict) else {"event": line}


def _log_text(record: dict[str, Any]) -> str:
    """Format a log record as one line with replica, time, level, event and other fields, followed by any traceback."""
    fields = {key: value if isinstance(value, str) else json.dumps(value) for key, value in record.items()}
    replica, moment, level, event, traceback = (
        fields.pop(key, "") for key in ("replica", "timestamp", "level", "event", "exception")
    )
    head = f"{moment[:23].replace('T', ' ')} {level:7} " if moment or level else ""
    rest = "".join(f"  {key}={value}" for key, value in fields.items())
    lines = (f"{head}{event}{rest}", *(f"    {line}" for line in traceback.splitlines()))
    return "\n".join(f"{replica} | {plain(line)}" for line in lines)


@cluster.command(
    epilog=examples("bft cluster dashboard mycluster", "bft cluster dashboard prod --listen 0.0.0.0 --port 8080")
)
@cluster_directory
@click.option("--listen", type=Host(listens=True), default="127.0.0.1", show_default=True, help="Address to listen on.")
@click.option(
    "--port",
    "-p",
    type=click.IntRange(0, 65_535),
    help="Port to listen on. Default: replica 0's admin port plus 100.",
)
@as_observer
def dashboard(directory: Path, listen: str, port: int | None, identity: str | None) -> None:
    """Serve a web page that shows the cluster in DIR live, with ten minutes of history. Runs until you press Ctrl-C.

    While the page is open, the dashboard polls the replicas in the same way as `bft cluster status`. It never changes
    anything. There is no login, so every visitor can see the health of the cluster, the names of waiting tenants, and
    who has proposed or approved which kind of change. The stored data is not shown.
    """
    import asyncio

    from bft.common.config import Address
    from bft.ops.dashboard.server import serve
    from bft.ops.status.observation import open_present

    cluster = open_present(directory, identity)
    if port is None:
        port = (cluster.admin_address(0).port + _PORTS_APART) % 65_536
    asyncio.run(
        serve(cluster, Address(listen, port), ready=lambda at: echo(f"open http://{at}/ (press Ctrl-C to stop)"))
    )


@cluster.command(
    cls=AfterDirectory,
    epilog=examples("bft cluster addresses prod", "bft cluster addresses prod 10.0.0.1=10.1.0.1 10.0.0.2=10.1.0.2"),
)
@cluster_directory
@click.argument("moves", metavar="[OLD=NEW]...", nargs=-1)
@anyway_option
def addresses(directory: Path, moves: tuple[str, ...], *, anyway: bool) -> None:
    """Show where this machine dials the replicas, or override that after they have moved.

    OLD is the host that the members have agreed on, or one replica's HOST:PORT. NEW is the new host, or HOST:PORT if
    the base port has changed too. The command writes addresses.toml into the directory of a member, a replica or a
    client, and requires neither a running cluster nor an approval. Once the cluster works again, agree on the new
    addresses with `bft cluster reconfigure --move`.
    """
    from bft.ops.moved_replicas import address_notes, known_cluster, save_overrides, with_moves

    config = known_cluster(directory)
    if moves:
        config = with_moves(config, moves, anyway=anyway)
        echo(f"wrote {', '.join(map(str, save_overrides(directory, config)))}")
        echo("put the file beside every other cluster.toml, and restart the replicas, gateways and clients")
    for agreed, located in zip(config.replicas, config.located, strict=True):
        if agreed == located:
            echo(f"replica {agreed.id} is dialled at {agreed.peer}, as agreed")
    for note in address_notes(directory, config):
        echo(note)


# --- changes to a running cluster


@cluster.command(
    epilog=examples(
        "bft cluster reconfigure mycluster --replicas 7",
        "bft cluster reconfigure prod --replace 2 --host 10.0.0.9",
        "bft cluster reconfigure prod --move 2 --host 10.0.0.9",
    )
)
@cluster_directory
@click.option("--replicas", "-n", type=REPLICAS, help="Add or remove replicas until the cluster has this many.")
@click.option(
    "--replace", "replaced", metavar="ID", type=click.IntRange(0), help="Replace this replica with a new one."
)
@click.option("--move", "moved", metavar="ID", type=click.IntRange(0), help="Move this replica to a different address.")
@click.option(
    "--remove",
    "removed",
    metavar="ID",
    type=click.IntRange(0),
    help="Remove this replica. The last replica takes over its id.",
)
@click.option("--cancel", is_flag=True, help="Abandon the new replica that an interrupted command was waiting for.")
@click.option(
    "--host",
    "hosts",
    type=Host(),
    multiple=True,
    help="Host of each new replica. Default: that of the replaced replica, or otherwise of your first one.",
)
@click.option("--base-port", "-p", type=click.IntRange(1, 65_000), help="First port of the new replicas.")
@click.option(
    "--listen", type=Host(listens=True), help="Address for the new replicas to listen on, as in `bft cluster init`."
)
@anyway_option
@reason_option
@as_administrator
def reconfigure(
    directory: Path,
    *,
    replicas: int | None,
    replaced: int | None,
    moved: int | None,
    removed: int | None,
    cancel: bool,
    hosts: tuple[str, ...],
    base_port: int | None,
    listen: str | None,
    anyway: bool,
    reason: str,
    identity: str,
) -> None:
    """Add, replace, move or remove your replicas in the running cluster, one at a time and without downtime.

    Clients are not interrupted, and find the current replicas automatically. A new replica first fetches the state, and
    is then added to the cluster. If it is on another machine, the command explains how to start it there and waits for
    it. If several members have to agree, the command waits until each change is approved. If the command is
    interrupted, run it again.

    Before a replica leaves, the command waits until enough other replicas have fetched its journal, unless you pass
    --anyway.
    """
    require_linux()
    actions = [replicas is not None, replaced is not None, moved is not None, removed is not None, cancel]
    if actions.count(True) != 1:
        raise click.UsageError("specify exactly one of --replicas, --replace, --move, --remove and --cancel")
    if moved is not None and not (hosts or base_port):
        raise click.UsageError("--move requires --host or --base-port")
    from bft.ops.governance.reconfiguration import OwnReplicas, Site

    sites = [Site(host, base_port, listen) for host in hosts or (None,)]

    async def change(administrator: Administrator) -> None:
        own = OwnReplicas(administrator, anyway=anyway, progress=show_transfer)
        if replicas is not None:
            await own.resize(replicas, sites)
        elif replaced is not None:
            await own.replace(replaced, sites[0])
        elif moved is not None:
            await own.move(moved, sites[0])
        elif removed is not None:
            await own.remove(removed)
        elif await own.cancel():
            echo("the new replica was abandoned")
        else:
            echo("no replica is being added")

    as_member(Target(directory, identity), change, reason=reason)


@cluster.command(epilog=examples("bft cluster upgrade mycluster", "bft cluster upgrade mycluster --without 3"))
@cluster_directory
@reason_option
@as_administrator
@click.option(
    "--without",
    metavar="N",
    type=click.IntRange(0),
    multiple=True,
    help="Do not wait for replica N, which may be faulty. It will stop until it has the new version.",
)
@click.option(
    "--timeout", type=Duration(0.1), default=60.0, show_default=True, help="Seconds to wait for the replicas."
)
@click.option(
    "--no-trial",
    is_flag=True,
    help="Do not try the release on your data first. A migration sets failing rows aside and keeps duplicates.",
)
def upgrade(
    directory: Path,
    *,
    identity: str,
    without: tuple[int, ...],
    timeout: float,
    no_trial: bool,
    reason: str,
) -> None:
    """Switch all replicas in DIR to a newer version of bft's rules or of your service, at the same batch.

    The cluster keeps serving requests during the upgrade. An upgrade cannot be undone.

    For a new release of your service, run this in the directory that contains its code, or put the code on
    BFT_RELEASE_PATH. The command checks the release's declarations, tries its migrations on a copy of your data, and
    proposes it to the members. If all replicas in DIR were started by `up`, it then restarts them. The old release
    keeps running until a quorum has the new one.

    For a new version of bft, first install it and restart the replicas. They continue to execute requests exactly like
    the old code until you run this command.
    """
    from bft.ops.governance.upgrade import upgrade_cluster
    from bft.ops.status.observation import open_present

    upgrade_cluster(
        open_present(directory, identity),
        identity=identity,
        without=without,
        trial=not no_trial,
        timeout_s=timeout,
        report=echo,
        reason=reason,
        show=_show_versions,
    )


def _show_versions(seen: Sequence[Observation]) -> None:
    from bft.ops.status.versions import claimed_code, claimed_versions

    rows = []
    for observation in seen:
        if observation.reachable:
            versions = [str(version) for version in claimed_versions(observation)]
        else:
            versions = ["", "no answer"]
        rows.append((str(observation.id), *versions, claimed_code(observation)[:12]))
    print_table(("replica#", "executes by", "knows", "code"), rows)


@cluster.command(epilog=examples("bft cluster defragment mycluster", "bft cluster defragment mycluster --replica 2"))
@cluster_directory
@as_administrator
@click.option("--replica", type=click.IntRange(0), help="Defragment only this replica.")
@click.option(
    "--timeout", type=Duration(0.1), default=3600.0, show_default=True, help="Seconds to wait for each replica."
)
def defragment(directory: Path, *, identity: str, replica: int | None, timeout: float) -> None:
    """Return the space of deleted data to the file system, on each of your member's replicas in turn.

    A replica reuses that space automatically, but its file never shrinks. This command makes each replica copy its
    state to a new file, so its disk must have room for the copy. The replica keeps voting in the meantime. An
    interruption or a crash does no harm.
    """
    from bft.ops.running.defragmentation import defragment as defragment_replicas
    from bft.ops.status.observation import open_present

    cluster = open_present(directory, identity)
    defragment_replicas(cluster, replica, identity=identity, timeout_s=timeout, report=echo)
