"""`bft backup` and `bft restore`: save the certified state to a file, and create a new cluster from that state."""

import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bft.cli.calls import as_administrator
from bft.cli.echo import echo
from bft.cli.hints import current_hints
from bft.cli.journal_reading import code_option, releases_option
from bft.cli.options import (
    PATH,
    REPLICAS,
    anyway_option,
    cluster_directory,
    key_options,
    key_protection,
    keys_option,
    may_overwrite,
    overwrite_option,
    place_options,
    trust_edited_option,
)
from bft.cli.output import (
    Group,
    examples,
    on_trust,
    print_json,
    show_members,
    show_transfer,
    showing_progress,
    warn,
    warn_of_retired,
)
from bft.cli.value_types import BatchOrTime
from bft.common.quantities import time_text

if TYPE_CHECKING:
    from bft.ops.journal.release_choice import NamedCode
    from bft.ops.journal.selection import Moment
    from bft.ops.restore.backup import SavedBackup
    from bft.ops.restore.backup_replay import BackedUpState
    from bft.ops.restore.restoring import Restored

_files_argument = click.argument("files", metavar="FILE...", type=PATH, nargs=-1)
_until_option = click.option(
    "--until",
    type=BatchOrTime(),
    help="Stop after this batch, for example to skip a later one that halts the service. With --archive, you can pass "
    "a time instead, to stop before that time.",
)
_archive_option = click.option(
    "--archive",
    metavar="DIR",
    type=PATH,
    help="Read the batches that follow the backups from this archive of the journal.",
)
_trust_option = click.option(
    "--trust-prepared", is_flag=True, help="Continue past a prepared batch that a later view may have replaced."
)


class _TakeByDefault(Group):
    """A group that treats `bft backup DIR` as `bft backup take DIR`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if args and args[0] not in (*self.commands, *ctx.help_option_names):
            args = ["take", *args]
        return super().parse_args(ctx, args)


@click.group(
    cls=_TakeByDefault,
    epilog=examples(
        "bft backup mycluster --out state.backup",
        "bft backup mycluster/replica-1 --out state.backup",
        "bft backup verify state.backup --cluster mycluster/cluster.toml",
    ),
)
def backup() -> None:
    """Copy the data of a cluster or of a replica to a file (DIR --out FILE), or verify backups."""


@backup.command(
    epilog=examples("bft backup take mycluster --out state.backup", "bft backup prod --from-disks --out saved")
)
@cluster_directory
@click.option("--out", type=PATH, required=True, help="The file to create.")
@overwrite_option
@click.option(
    "--fresh/--no-fresh",
    default=True,
    help="With --no-fresh, take the latest checkpoint, or a replica's files as they are. This requires no quorum, and "
    "may omit the latest writes.",
)
@click.option("--from-disks", is_flag=True, help="Back up the files of each of your replicas. --out is then a folder.")
@as_administrator
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def take(directory: Path, out: Path, *, fresh: bool, from_disks: bool, identity: str, as_json: bool) -> None:
    """Copy the data of the cluster or of the replica in DIR to a file.

    The backup contains everything that was acknowledged before the command began, or the command fails.

    A backup of a cluster requires the right to read all keys, and advances the cluster to its next checkpoint if
    necessary. A backup of a replica's directory contains the saved checkpoint and the later batches. It requires no
    rights: any client can ask a quorum which batch the files must reach. A member that is not allowed to read all keys
    gets this kind of backup instead, if its replica is in DIR or on a host.

    After a disaster, use --from-disks. It takes this kind of backup from every replica of DIR that still has data,
    through ssh if it is on a host, and copies the hosts' releases of your service into DIR.

    Everything in the file is signed by a quorum, so no replica can forge a backup.
    """
    from bft.common.config.replica import FILE_NAME
    from bft.ops.restore.backup import back_up_from_disks, back_up_replica, take_backup
    from bft.ops.status.observation import open_present

    began = time.monotonic()
    is_replica = (directory / FILE_NAME).exists()
    if from_disks:
        saved = back_up_from_disks(open_present(directory, identity), out, warn, fresh=fresh)
    elif is_replica:
        current_hints().cluster = None  # DIR is of no use to the commands that an error suggests
        saved = {out: back_up_replica(directory, out, identity=identity, fresh=fresh, overwrite=may_overwrite())}
    else:
        taken = take_backup(
            directory,
            out,
            identity=identity,
            fresh=fresh,
            overwrite=may_overwrite(),
            progress=show_transfer,
            report=warn,
        )
        saved = {out: taken}
    if not as_json:
        for path, made in saved.items():
            echo(_summary(path, made))
        return
    seconds = round(time.monotonic() - began, 3)
    documents = [
        {"file": str(path), "cluster": made.cluster, "seq": made.seq, "root": made.root.hex(), "bytes": made.size}
        | {"batches": made.batches, "seconds": seconds}
        for path, made in saved.items()
    ]
    print_json(documents if from_disks else documents[0])


def _summary(out: Path, made: SavedBackup) -> str:
    from bft.common.config import short_id

    line = f"{out}: state of {short_id(made.cluster)} at checkpoint {made.seq}"
    if made.root:
        line += f", root {made.root.hex()[:16]}"
    if made.batches:
        line += f", and {made.batches} later batches"
    return f"{line}, {made.size} bytes"


@backup.command(
    epilog=examples(
        "bft backup verify state.backup --cluster mycluster",
        "bft backup verify north.backup south.backup --cluster north",
    )
)
@_files_argument
@keys_option
@_archive_option
@_until_option
@_trust_option
@releases_option
@code_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def verify(
    files: tuple[Path, ...],
    *,
    cluster: Path,
    archive: Path | None,
    until: Moment | None,
    trust_prepared: bool,
    releases: Path | None,
    named: list[NamedCode],
    as_json: bool,
) -> None:
    """Verify backups offline, using only the public keys in cluster.toml, and report what they would restore.

    The batches after the latest checkpoint are executed on a copy of the state, so if you run your own service, the
    releases that executed them must be on this machine. The copy is kept in TMPDIR, or next to the first FILE if no
    temporary directory is writable. Exits with 8 if a FILE contains anything that was not signed by a quorum, and
    with 12 if the batches may have run other code than the release in force, which you then name with --code.
    """
    from bft.ops.restore.restoring import Sources, verify_backups

    _require_input(files, archive)
    with showing_progress() as progress:
        found = verify_backups(Sources(cluster, files, archive, until, trust_prepared, releases, named), progress)
    warn_of_retired(found.retired)
    if as_json:
        fields = ("items", "seq", "time_ns", "checkpoint", "signers", "retired", "prepared", "archived", "left_out")
        print_json(
            {"valid": True, "cluster": found.config.cluster, "root": found.root.hex()}
            | {name: getattr(found, name) for name in fields}
            | {"ends_in_doubt": found.ends_in_doubt, "on_trust": _taken_on_trust(found)}
        )
    else:
        echo("valid: " + "\n".join(_describe(found)))


def _require_input(backups: Sequence[Path], archive: Path | None) -> None:
    if not backups and archive is None:
        raise click.UsageError(
            "no backup was specified: pass a backup file, or --archive with an archive that starts at the first batch"
        )


def _describe(found: BackedUpState) -> list[str]:
    """Describe what the backups contain and what they cannot prove."""
    from bft.common.config import short_id
    from bft.protocol.quorum import Quorums
    from bft.releases.runtime import python_version

    config = found.config
    later = found.seq - found.checkpoint
    if found.signers:
        origin = f"checkpoint {found.checkpoint}, certified by replicas {', '.join(map(str, found.signers))}"
    else:
        origin = "the beginning of the cluster"
    lines = [
        f"the state of {short_id(config.cluster)} after batch {found.seq}, of {time_text(found.time_ns)}",
        f"  from {origin}",
    ]
    if found.archived:
        lines.append(f"  and {found.archived} batches from the archive, which produced the recorded results")
    if stored := later - found.archived:
        lines.append(f"  and {stored - found.prepared} committed and {found.prepared} prepared batches")
    if found.choice.periods:
        lines += [f"  {period.describe()}" for period in found.choice.periods]
        lines.append(f"  executed on {python_version()}; the code and Python must match what the replicas ran")
    if found.ends_in_doubt:
        lines.append(f"  without {found.left_out} later batches, because {found.doubt}")
    elif found.left_out:
        lines.append(f"  without {found.left_out} later batches, because batch {found.seq + 1} is missing or left out")
    if found.epochs.current.epoch > config.epoch:
        lines.append(f"  the cluster later moved to epoch {found.epochs.current.epoch}, of which no batch is included")
    lines += on_trust(_taken_on_trust(found))
    quorums = Quorums.of(len(found.epochs.current.replicas))
    lines.append(
        "a backup cannot prove that it is the latest: acknowledged writes may be missing, unless the backups were "
        f"taken from the directories of {quorums.n - quorums.quorum + 1} correct replicas after the cluster stopped"
    )
    return lines


def _taken_on_trust(found: BackedUpState) -> list[str]:
    trusted = [f"the cluster.toml with the fingerprint {found.epochs.configs[0].fingerprint}"]
    if found.checkpoint:
        trusted.append(
            f"the state that a quorum certified at checkpoint {found.checkpoint}: `bft journal replay --compare` "
            "checks it"
        )
    elif found.epochs.configs[0].genesis_root is not None:
        trusted.append("the initial state, which was created by a restore: `bft journal replay --earlier` checks it")
    if found.prepared:
        trusted.append(f"that no later view replaced the {found.prepared} prepared batches")
    return trusted


@click.command(
    epilog=examples(
        "bft restore state.backup --cluster old/cluster.toml --out new",
        "bft restore state.backup --archive archive --until 2026-03-01T12:30 --cluster old --out new",
        "bft restore north.backup south.backup cards/* --cluster north/cluster.toml --out north-2 --name trade",
    ),
)
@_files_argument
@keys_option
@_archive_option
@_until_option
@_trust_option
@trust_edited_option
@releases_option
@code_option
@click.option("--out", "directory", metavar="DIR", type=PATH, required=True, help="The new cluster's directory.")
@click.option("--name", help="First part of the cluster's id. Default: DIR's name, or consortium if you pass cards.")
@click.option(
    "--threshold",
    type=click.IntRange(1),
    help="With cards: how many members must approve a change. Default: as in the old cluster.",
)
@anyway_option
@click.option("--replicas", "-n", type=REPLICAS, help="Number of replicas. Default: the same as in the old cluster.")
@place_options()
@key_options
@click.pass_context
def restore(
    context: click.Context,
    /,
    files: tuple[Path, ...],
    *,
    cluster: Path,
    archive: Path | None,
    until: Moment | None,
    trust_prepared: bool,
    trust_edited: bool,
    releases: Path | None,
    named: list[NamedCode],
    directory: Path,
    name: str | None,
    threshold: int | None,
    anyway: bool,
    replicas: int | None,
    passphrase: bool,
    token: str | None,
    **places: Any,
) -> None:
    """Create a new cluster in DIR that starts from the latest state that the backups prove.

    Each FILE is a backup, a member's card (*.card) or a member's certificate revocation list (*.crl). A revocation list
    that is stored next to its card is used automatically.

    With --archive, the batches that follow the backups are read from an archive (see `bft journal sync`), up to its end
    or to --until. They must produce the results that the archive has recorded. If the archive starts at the first
    batch, no backup is required.

    Each batch runs the release in force. If a replica states that it ran other code, the command exits with 12 and
    lists the candidates for --code.

    Without cards, the new cluster has a single member with a new CA and new keys, as after `bft cluster init`. If the
    keys in the old cluster's directory have a passphrase or are in a token, the new keys are protected in the same way.

    Several members restore a cluster in the same way as they founded it. Each member creates DIR and a card with
    `bft member init DIR --keep OLD`, runs this command with the same files, and compares the fingerprint.

    All keys and values, the policy and the agreed time are preserved. Writes made after the backup are lost, so
    revisions and offsets jump ahead, and a client that resumes from a lost revision or offset is told to read again.
    """
    from bft.common.config.cards import SUFFIX
    from bft.ops.founding.new_cluster import Terms
    from bft.ops.founding.provisioning import REVOCATIONS_SUFFIX, MemberPlan
    from bft.ops.restore.restoring import Sources, restore_alone, restore_together

    cards = [path for path in files if path.suffix == SUFFIX]
    lists = [path for path in files if path.suffix == REVOCATIONS_SUFFIX]
    backups = [path for path in files if path not in (*cards, *lists)]
    if lists and not cards:
        raise click.UsageError(
            "a revocation list requires cards: without them the cluster gets a new CA, and no old certificate is "
            f"valid, so omit {lists[0]}"
        )
    origins = {context.get_parameter_source(option) for option in ("replicas", "passphrase", "token", *places)}
    if cards and origins != {click.core.ParameterSource.DEFAULT}:
        raise click.UsageError(
            "options for replicas and keys cannot be used with cards, which already specify them: "
            "pass these options to `bft member init` instead"
        )
    _require_input(backups, archive)
    sources = Sources(cluster, backups, archive, until, trust_prepared, releases, named, trust_edited)
    terms = Terms(name=name, threshold=threshold, anyway=anyway)
    with showing_progress() as progress:
        if cards:
            restored = restore_together(sources, directory, cards, terms, revocations=lists, progress=progress)
        else:
            plan = MemberPlan(protection=key_protection(passphrase, token), **places)
            restored = restore_alone(sources, directory, plan, terms, replicas=replicas, progress=progress)
    warn_of_retired(restored.old.retired)
    if cards:
        show_members(restored.config)
    echo("\n".join(_about_restore(restored, directory)))
    echo(f"compare the fingerprint with all members; then {restored.next_step}" if cards else restored.next_step)


def _about_restore(restored: Restored, directory: Path) -> Iterator[str]:
    from bft.common.config import short_id

    made = restored.config
    end = restored.old_journal
    yield f"cluster {short_id(made.cluster)} in {directory}: {len(made.replicas)} replicas that begin with"
    yield from _describe(restored.old)
    yield f"a new journal begins, whose first entry refers to the old one: {end.size} batches, root {end.root.hex()}"
    if restored.omits_code:
        yield (
            f"the new cluster runs the release {restored.old.stated.in_force[:12]}, because overrides and approvals of "
            "successors are not restored: propose the newer code with `bft cluster upgrade`"
        )
    yield "the policy was restored too: any right that was withdrawn after that time is valid again"
    yield "keep the old cluster.toml and cluster.epochs: they are required to verify the old cluster's receipts"
    yield "once the old cluster has stopped for good, delete its replica.key files, which can forge its receipts"
    if len(made.members) < len(restored.old.config.members):
        yield "the policy still refers to the clients of all old members: `bft policy show` prints it"
