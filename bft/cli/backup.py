"""`bft backup` and `bft restore`: the certified state in a file, and a new cluster that begins with it."""

import asyncio
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

import click

from bft.cli.asking import as_administrator
from bft.cli.offline import file_argument, keys_option, offline
from bft.cli.operands import REPLICAS, cluster_directory
from bft.cli.output import Group, examples
from bft.cli.paths import PATH
from bft.errors import ConfigurationError, EnvironmentFailure
from bft.statemachine.loader import KEY_VALUE

if TYPE_CHECKING:
    from bft.config import ClusterConfig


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
    """Copy the certified state of a running cluster to a file (DIR --out FILE), verify such a file."""


@backup.command(epilog=examples("bft backup take mycluster --out state.backup"))
@cluster_directory
@click.option("--out", type=PATH, required=True, help="The file to make; never overwritten.")
@click.option("--fresh", is_flag=True, help="Wait for a new checkpoint first, so that no earlier write is missing.")
@as_administrator
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def take(directory: Path, out: Path, fresh: bool, identity: str, as_json: bool) -> None:
    """Copy the state at the latest stable checkpoint of the cluster in DIR to a file.

    The state comes from one replica at a time and is checked against a quorum's certificate, so no replica can forge
    it. A checkpoint is taken every 128 batches (checkpoint_interval). With --fresh the key-value service executes reads
    until one is due.
    """
    from bft.cli.output import print_json
    from bft.client.admin import StateReader
    from bft.client.identity import identity_directory, load_identity
    from bft.epochs import load_epochs
    from bft.storage import backup as files
    from crypto.certificates import Role

    config = load_epochs(directory).current
    who = load_identity(identity_directory(directory, identity), config)
    if who.subject.role is not Role.ADMIN:
        raise ConfigurationError(
            f"{identity} is a client: a backup is read by an administrator, as made by `bft ca issue`"
        )
    if out.exists():
        raise EnvironmentFailure(f"{out} exists and is never overwritten: name another file")
    began = time.monotonic()
    due = asyncio.run(_order_up_to_a_checkpoint(directory, config, identity)) if fresh else 0
    reader = StateReader(config, who, files.open_certificate, told_progress)
    certificate, state = asyncio.run(reader.read(at_least=due))
    proven = files.open_certificate(certificate, config)
    size = files.write(out, certificate, state.items())
    found = {"file": str(out), "cluster": config.cluster, "seq": proven.seq, "root": proven.root.hex(), "bytes": size}
    if as_json:
        print_json(found | {"seconds": round(time.monotonic() - began, 3)})
        return
    click.echo(
        f"{out}: state of {config.cluster} at checkpoint {proven.seq}, root {proven.root.hex()[:16]}, {size} bytes"
    )


async def _order_up_to_a_checkpoint(cluster: Path, config: "ClusterConfig", identity: str) -> int:
    """Order batches without effect until a checkpoint is due, and return its sequence number."""
    from bft.client import connect
    from bft.statemachine.kv import encode_status

    if config.service != KEY_VALUE:
        raise ConfigurationError(
            f"--fresh is for the key-value service: only {config.service} knows which of its operations do nothing"
        )
    interval = config.parameters.checkpoint_interval
    async with connect(cluster, identity=identity) as client:
        seq = (await client.call(encode_status())).seq
        due = -(-seq // interval) * interval
        while seq < due:
            seq = (await client.call(encode_status())).seq
    return due


def told_progress(replica: int, received: int, missing: int, read: int) -> None:
    """Tell people at a terminal how far a `StateReader` is."""
    if sys.stderr.isatty():
        text = f"\rreplica {replica}: {received} nodes, at least {missing} to go, {read >> 10} KiB "
        click.echo(text, nl=False, err=True)


@backup.command(epilog=examples("bft backup verify state.backup --cluster mycluster"))
@offline
def verify(file: Path, cluster: Path, as_json: bool) -> None:
    """Check a backup without asking any replica: only the public keys in cluster.toml count.

    Exits with 8 when FILE is not what a quorum certified.
    """
    from bft.cli.output import print_json
    from bft.epochs import public_epochs
    from bft.storage import backup as files

    epochs = public_epochs(cluster)
    config = epochs.current
    found = epochs.find(lambda config: files.verify(file, config))
    certificate = found.certificate
    signers = [vote.message.replica for vote in certificate.checkpoints]
    if as_json:
        print_json(
            {"valid": True, "cluster": config.cluster, "seq": certificate.seq, "root": certificate.root.hex()}
            | {"signers": signers, "items": sum(1 for _ in found.state.items())}
        )
        return
    told = ", ".join(map(str, signers))
    click.echo(f"valid: the state of {config.cluster} at checkpoint {certificate.seq}, certified by replicas {told}")


@click.command(
    epilog=examples("bft restore state.backup --cluster old/cluster.toml --out new", "bft cluster up new"),
)
@file_argument
@keys_option
@click.option("--out", "directory", type=PATH, required=True, help="The new cluster's directory.")
@click.option("--replicas", "-n", type=REPLICAS, help="How many. Default: as many as there were.")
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

    All keys and values and the agreed time are kept. Sessions are not: clients open new ones, with new certificates.
    Writes after the backup are lost, so revisions jump ahead: a client that goes on from an older revision is told to
    read anew.
    """
    from bft.cli.provision import Genesis, Plan, create_cluster, next_step
    from bft.epochs import public_epochs
    from bft.statemachine.replicated import restored_content
    from bft.statemachine.trie import MerkleTrie
    from bft.storage import backup as files

    epochs = public_epochs(cluster)
    config = epochs.current
    found = epochs.find(lambda config: files.verify(file, config))
    content = restored_content(found.state.items(), now_ns=time.time_ns())
    root = MerkleTrie().update(content).root
    count = replicas or len(config.replicas)
    plan = Plan(
        replicas=count,
        name=name,
        service=config.service,
        base_port=base_port,
        hosts=hosts or ("127.0.0.1",),
        listen=listen,
        listen_admin="127.0.0.1",
        store_bytes_max=config.store_bytes_max,
    )
    made = create_cluster(directory, plan, Genesis(root, content, config.service_options, config.parameters))
    click.echo(
        f"cluster {made.cluster} in {directory}: {count} replicas that begin with the state of {config.cluster} at "
        f"checkpoint {found.certificate.seq}, genesis root {root.hex()[:16]}"
    )
    if made.administrators.threshold:
        click.echo(f"administrators and clients keep their keys: give each its new certificate, {directory}/NAME.crt")
    click.echo(next_step(directory, plan))
