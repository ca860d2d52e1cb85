"""`bft journal`: keeps and verifies an archive of all that the cluster has executed."""

import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from bft.cli.calls import as_administrator, timeout_option
from bft.cli.hints import CLUSTER_VARIABLE, current_hints
from bft.cli.journal_reading import export, releases, replay, show
from bft.cli.options import PATH
from bft.cli.output import Group, clear_progress, examples, print_json, showing_progress
from bft.errors import BftError, ExitCode
from bft.ops.escaping import plain

if TYPE_CHECKING:
    from bft.ops.journal.archive import ArchiveExtent, VerifiedArchive
    from bft.ops.journal.sync import Synced

_STALE_NS: Final = 120 * 10**9
_archive = click.argument("archive", metavar="DIR", type=PATH)


def _cluster(text: str) -> Callable[[Callable[..., int]], Callable[..., int]]:
    return click.option(
        "--cluster", metavar="PATH", type=PATH, envvar=CLUSTER_VARIABLE, help=f"{text}  [env: BFT_CLUSTER]"
    )


@click.group(
    cls=Group,
    epilog=examples("bft journal sync archive --cluster mycluster", "bft journal verify archive --cluster mycluster"),
)
def journal() -> None:
    """Keep, verify and read an archive of all that happened."""


for _command in (show, export, releases, replay):
    journal.add_command(_command)


@journal.command(
    epilog=examples(
        "bft journal sync archive --cluster mycluster --fresh",
        "bft journal sync archive --cluster cluster.toml --as ./auditor --follow",
        "bft journal sync archive --from mycluster/replica-0",
    )
)
@_archive
@_cluster("The cluster's directory, or cluster.toml.")
@as_administrator
@click.option("--from", "replica", metavar="REPLICA", type=PATH, help="Read a replica's directory, not the cluster.")
@click.option("--follow", is_flag=True, help="Keep running until SIGTERM or Ctrl-C, also through outages.")
@click.option("--fresh", is_flag=True, help="First drive the cluster to its next checkpoint.")
@click.option("--repair", is_flag=True, help="Check the whole archive, and replace what is damaged.")
@click.option("--without", metavar="N", type=click.IntRange(0), multiple=True, help="Do not ask replica N.")
@timeout_option
def sync(
    *,
    archive: Path,
    cluster: Path | None,
    identity: str,
    replica: Path | None,
    follow: bool,
    fresh: bool,
    repair: bool,
    without: tuple[int, ...],
    timeout: float,
) -> int:
    """Bring the archive in DIR up to date with the journal.

    Every batch is proven by a checkpoint that f + 1 replicas signed. The
    policy must name the identity in `read_journal`; while access control is
    off, an admin certificate will do. `--from` needs no certificate.

    Exits with 13 if the archive has a gap, and with 8 if it is damaged or the
    replicas signed two histories.
    """
    from bft.ops.journal.sync import Origin, drive_to_checkpoint, sync_archive

    if replica is not None and (fresh or without):
        raise click.UsageError("--from only reads files: leave out --fresh and --without")
    if replica is not None:
        origin, at_least = Origin.replica(replica), 0
    elif cluster is not None:
        current_hints().cluster = cluster.parent if cluster.is_file() else cluster
        origin = Origin.cluster(cluster, identity, without)
        at_least = drive_to_checkpoint(cluster, identity, timeout) if fresh else 0
    else:
        raise click.UsageError(f"give --cluster or --from, or set {CLUSTER_VARIABLE}")
    tell = _Follower(archive).tell if follow else None
    with showing_progress() as progress:
        synced = sync_archive(
            archive, origin, at_least=at_least, repair=repair, follow=tell, progress=progress, report=_warn
        )
    if follow:
        return ExitCode.OK
    if synced.failures:
        _warn(f"warning: {synced.failures}")
    if synced.coverage is None:
        if replica is not None:
            raise BftError(f"{replica} has no signed journal yet, or keeps none: sync later, or from the cluster")
        raise BftError(
            "the replicas have signed no checkpoint of the journal yet: they do within a minute of the first write, "
            "and at once with --fresh"
        )
    if repair:
        click.echo(f"damaged segments that were replaced: {synced.healed}; the public files are written again")
    click.echo(f"added {synced.added} batches; {archive} has {_extent(synced.coverage)}")
    if synced.signed < synced.coverage.checkpoint.size:
        _warn(f"note: the archive is ahead of this source, whose signed journal has {synced.signed} batches")
    elif time.time_ns() - synced.coverage.until_ns > _STALE_NS:
        _warn("note: that is the latest signed checkpoint; a sync from the cluster with --fresh gets any later batches")
    return _report_gaps(synced.coverage, "a replica that is down, or its directory with --from, may still have them")


class _Follower:
    """Prints a line for each change, and each gap once."""

    def __init__(self, archive: Path) -> None:
        self._archive = archive
        self._gaps: object = []

    def tell(self, synced: "Synced") -> None:
        if synced.coverage is None:
            click.echo("waiting for the first signed checkpoint of the journal")
            return
        clear_progress()
        click.echo(f"{self._archive} has {_extent(synced.coverage)}")
        if synced.coverage.gaps != self._gaps:
            self._gaps = synced.coverage.gaps
            _report_gaps(synced.coverage, "the replicas are asked for them every minute")


@journal.command(
    epilog=examples(
        "bft journal verify archive --cluster cluster.toml",
        "bft journal verify copy-of-public --cluster cluster.toml",
    )
)
@_archive
@_cluster("The cluster's first cluster.toml. Default: the archive's own copy.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def verify(*, archive: Path, cluster: Path | None, as_json: bool) -> int:
    """Verify the archive in DIR offline, and say up to what time it is complete.

    DIR may also be a copy of the archive's folder `public`, or a proof of two histories. Exits with 8 if anything was
    changed or the replicas signed two histories, and with 13 if everything verifies but the archive has a gap.
    """
    from bft.ops.journal.archive import trusted_epochs, verify_archive
    from bft.proofs.journal_roots import signers_of

    with showing_progress() as progress:
        verdict = verify_archive(archive, trusted_epochs(archive, cluster, _warn), progress)
    coverage = verdict.coverage
    if as_json:
        print_json(_document(verdict))
    else:
        what = "" if verdict.has_records else "the entries, without the records, of "
        click.echo(f"valid: {what}{_extent(coverage)}")
        click.echo(f"signed by {signers_of(coverage.checkpoint)}")
    for checkpoint, retired in verdict.retired:
        _warn(
            f"warning: retired keys signed checkpoint {checkpoint.size} (replicas {', '.join(map(str, retired))}): "
            "trust its batches only if you had them before the keys were retired, or if the keys were destroyed"
        )
    if verdict.uncovered:
        _warn(f"note: {verdict.uncovered} tiles were not checked: no checkpoint covers them, as during a sync")
    return _report_gaps(coverage, "nothing proves that the batches after a gap continue those before it")


def _document(verdict: "VerifiedArchive") -> dict[str, object]:
    coverage, signed = verdict.coverage, verdict.coverage.checkpoint
    return {
        "size": signed.size,
        "root": signed.root.hex(),
        "until_ns": coverage.until_ns,
        "epoch": signed.config.epoch,
        "signers": signed.signers,
        "has_records": verdict.has_records,
        "gaps": [gap._asdict() for gap in coverage.gaps],
        "retired": [{"size": each.size, "signers": signers} for each, signers in verdict.retired],
    }


def _extent(coverage: "ArchiveExtent") -> str:
    from bft.ops.descriptions import moment

    size = coverage.checkpoint.size
    return (
        f"{f'{coverage.batches} of the' if coverage.gaps else 'all'} {size} batches until {moment(coverage.until_ns)}"
    )


def _report_gaps(coverage: "ArchiveExtent", remark: str) -> int:
    for gap in coverage.gaps:
        _warn(f"gap: the archive lacks {gap}")
    if coverage.gaps:
        _warn(remark)
    return ExitCode.GAP if coverage.gaps else ExitCode.OK


def _warn(text: str) -> None:
    clear_progress()
    click.echo(plain(text), err=True)
