"""`bft backup` and `bft restore`: the certified state in a file, and a new cluster that begins with that state."""

import time
from pathlib import Path

import click

from bft.cli.calls import as_administrator
from bft.cli.options import PATH, REPLICAS, cluster_directory, file_argument, keys_option, offline
from bft.cli.output import Group, examples, print_json, show_transfer, warn_of_retired


class _TakeByDefault(Group):
    """`bft backup DIR` is `bft backup take DIR`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if args and args[0] not in (*self.commands, *ctx.help_option_names):
            args = ["take", *args]
        return super().parse_args(ctx, args)


@click.group(
    cls=_TakeByDefault,
    epilog=examples(
        "bft backup mycluster --out state.backup", "bft backup verify state.backup --cluster mycluster/cluster.toml"
    ),
)
def backup() -> None:
    """Copy the certified state of a running cluster to a file (DIR --out FILE), or verify a backup."""


@backup.command(epilog=examples("bft backup take mycluster --out state.backup"))
@cluster_directory
@click.option("--out", type=PATH, required=True, help="The file to make; never overwritten.")
@click.option("--fresh", is_flag=True, help="Wait for a new checkpoint first, so that no earlier write is missing.")
@as_administrator
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def take(directory: Path, out: Path, fresh: bool, identity: str, as_json: bool) -> None:
    """Copy the state at the latest stable checkpoint of the cluster in DIR to a file.

    The state comes from one replica at a time and is checked against a quorum's certificate, so no replica can forge
    the backup. A checkpoint is taken every 128 batches (checkpoint_interval). With --fresh the key-value service
    executes reads until the next checkpoint is due.
    """
    from bft.ops.backup import take_backup

    began = time.monotonic()
    made = take_backup(directory, out, identity=identity, fresh=fresh, progress=show_transfer)
    found = {"file": str(out), "cluster": made.cluster, "seq": made.seq, "root": made.root.hex(), "bytes": made.size}
    if as_json:
        print_json(found | {"seconds": round(time.monotonic() - began, 3)})
        return
    click.echo(
        f"{out}: state of {made.cluster} at checkpoint {made.seq}, root {made.root.hex()[:16]}, {made.size} bytes"
    )


@backup.command(epilog=examples("bft backup verify state.backup --cluster mycluster"))
@offline
def verify(file: Path, cluster: Path, as_json: bool) -> None:
    """Check a backup offline, with only the public keys in cluster.toml.

    Exits with 8 when FILE does not hold a state that a quorum certified.
    """
    from bft.ops.backup import verify_backup
    from bft.proofs.epochs import public_epochs

    epochs = public_epochs(cluster)
    config = epochs.current
    found, retired = verify_backup(file, epochs)
    warn_of_retired(retired)
    certificate = found.certificate
    signers = [vote.message.replica for vote in certificate.checkpoints]
    if as_json:
        print_json(
            {"valid": True, "cluster": config.cluster, "seq": certificate.seq, "root": certificate.root.hex()}
            | {"signers": signers, "retired": retired, "items": found.count}
        )
        return
    listed = ", ".join(map(str, signers))
    click.echo(f"valid: the state of {config.cluster} at checkpoint {certificate.seq}, certified by replicas {listed}")


@click.command(
    epilog=examples("bft restore state.backup --cluster old/cluster.toml --out new", "bft cluster up new"),
)
@file_argument
@keys_option
@click.option("--out", "directory", type=PATH, required=True, help="The new cluster's directory.")
@click.option("--replicas", "-n", type=REPLICAS, help="Number of replicas. Default: as in the old cluster.")
@click.option("--base-port", "-p", type=click.IntRange(1, 65_000), default=7100, show_default=True, help="First port.")
@click.option("--name", help="First part of the cluster's id. Default: the directory's name.")
@click.option("--host", "hosts", multiple=True, help="As for `bft cluster init`.")
@click.option("--listen", metavar="ADDRESS", help="As for `bft cluster init`.")
def restore(
    file: Path,
    *,
    cluster: Path,
    directory: Path,
    replicas: int | None,
    base_port: int,
    name: str | None,
    hosts: tuple[str, ...],
    listen: str | None,
) -> None:
    """Make a new cluster in DIR that begins with the state in FILE: new CA, new keys, new id.

    All keys and values and the agreed time are kept. Sessions are not: clients open new sessions, with new
    certificates. Writes after the backup are lost, so revisions jump ahead: a client that resumes from an older
    revision is told to read again.
    """
    from bft.ops.backup import restore_backup
    from bft.ops.provisioning import Plan, next_step
    from bft.proofs.epochs import public_epochs

    epochs = public_epochs(cluster)
    count = replicas or len(epochs.current.replicas)
    plan = Plan(replicas=count, name=name, base_port=base_port, hosts=hosts or ("127.0.0.1",), listen=listen)
    made, seq, root, retired = restore_backup(file, epochs, directory, plan)
    warn_of_retired(retired)
    click.echo(
        f"cluster {made.cluster} in {directory}: {count} replicas that begin with the state of "
        f"{epochs.current.cluster} at checkpoint {seq}, genesis root {root.hex()[:16]}"
    )
    if made.administrators.threshold:
        click.echo(f"administrators and clients keep their keys: give each its new certificate, {directory}/NAME.crt")
    click.echo(next_step(directory, plan))
