"""`bft backup` and `bft restore`: the certified state in a file, and a new cluster that begins with that state."""

import time
from pathlib import Path
from typing import Any

import click

from bft.cli.calls import as_administrator
from bft.cli.options import (
    PATH,
    REPLICAS,
    anyway_option,
    cluster_directory,
    file_argument,
    key_options,
    key_protection,
    keys_option,
    offline,
    place_options,
)
from bft.cli.output import Group, examples, print_json, show_members, show_transfer, warn_of_retired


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
    the backup. A checkpoint is taken every 128 batches (checkpoint_interval). With --fresh the cluster
    executes requests without effect until the next checkpoint is due.
    """
    from bft.config import short_id
    from bft.ops.backup import take_backup

    began = time.monotonic()
    made = take_backup(directory, out, identity=identity, fresh=fresh, progress=show_transfer)
    found = {"file": str(out), "cluster": made.cluster, "seq": made.seq, "root": made.root.hex(), "bytes": made.size}
    if as_json:
        print_json(found | {"seconds": round(time.monotonic() - began, 3)})
        return
    click.echo(
        f"{out}: state of {short_id(made.cluster)} at checkpoint {made.seq}, root {made.root.hex()[:16]}, "
        f"{made.size} bytes"
    )


@backup.command(epilog=examples("bft backup verify state.backup --cluster mycluster"))
@offline
def verify(file: Path, cluster: Path, as_json: bool) -> None:
    """Check a backup offline, with only the public keys in cluster.toml.

    Exits with 8 when FILE does not hold a state that a quorum certified.
    """
    from bft.config import short_id
    from bft.ops.backup import verify_backup
    from bft.proofs.epochs import load_epochs

    epochs = load_epochs(cluster)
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
    click.echo(
        f"valid: the state of {short_id(config.cluster)} at checkpoint {certificate.seq}, "
        f"certified by replicas {listed}"
    )


@click.command(
    epilog=examples(
        "bft restore state.backup --cluster old/cluster.toml --out new",
        "bft restore state.backup cards/*.card --cluster north/cluster.toml --out north-2 --name trade",
    ),
)
@file_argument
@click.argument("cards", metavar="[CARD]...", type=PATH, nargs=-1)
@keys_option
@click.option("--out", "directory", metavar="DIR", type=PATH, required=True, help="The new cluster's directory.")
@click.option("--name", help="First part of the cluster's id. Default: DIR's name; with cards, consortium.")
@click.option("--threshold", type=click.IntRange(1), help="With cards: as for `bft cluster found`.")
@anyway_option
@click.option("--replicas", "-n", type=REPLICAS, help="Number of replicas. Default: as in the old cluster.")
@place_options
@key_options
@click.pass_context
def restore(
    context: click.Context,
    /,
    file: Path,
    cards: tuple[Path, ...],
    *,
    cluster: Path,
    directory: Path,
    name: str | None,
    threshold: int | None,
    anyway: bool,
    **plan: Any,
) -> None:
    """Make a new cluster in DIR that begins with the state in FILE.

    Without cards the new cluster has a single member, with a new CA and new keys, as after `bft cluster init`. Several
    members restore together as they founded: each makes DIR and a card with `bft member init DIR --keep OLD`, gives
    this command with all cards, and compares the fingerprint.

    All keys and values, the policy and the agreed time are kept. Writes after the backup are lost, so revisions and
    offsets jump ahead: a client that resumes from a lost one is told to read again.
    """
    from bft.config import short_id
    from bft.config.cards import Card
    from bft.ops.backup import restore_alone, restore_together, verify_backup
    from bft.ops.founding import Terms, next_step
    from bft.ops.provisioning import MemberPlan
    from bft.proofs.epochs import load_epochs
    from bft_crypto.names import OWNER

    if cards and any(context.get_parameter_source(option) is not click.core.ParameterSource.DEFAULT for option in plan):
        raise click.UsageError("the cards say where the replicas run: give such options to `bft member init`")
    found, retired = verify_backup(file, load_epochs(cluster))
    warn_of_retired(retired)
    old, terms = found.config, Terms(name=name, threshold=threshold, anyway=anyway)
    if cards:
        made = restore_together(found, directory, [Card.load(path) for path in cards], terms)
        show_members(made)
    else:
        plan["protection"] = key_protection(plan.pop("passphrase"), plan.pop("token"))
        plan["replicas"] = plan["replicas"] or len(old.replicas)
        member = old.members[0].name if len(old.members) == 1 else OWNER
        made = restore_alone(found, directory, MemberPlan(name=member, **plan), terms)
    click.echo(
        f"cluster {short_id(made.cluster)} in {directory}: {len(made.replicas)} replicas that begin with the state of "
        f"{short_id(old.cluster)} at checkpoint {found.certificate.seq}"
    )
    if len(made.members) < len(old.members):
        click.echo("the policy still names the clients of all old members: `bft policy show` prints it")
    click.echo(("compare the fingerprint with all members; then " if cards else "") + next_step(directory))
