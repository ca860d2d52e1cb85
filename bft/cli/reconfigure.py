"""`bft cluster reconfigure`: the cluster's next epoch, with other replicas, keys or addresses."""

import asyncio
import dataclasses
import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING

import click

from bft.cli.asking import as_administrator
from bft.cli.operands import REPLICAS, cluster_directory
from bft.cli.output import examples
from bft.cli.paths import PATH
from bft.errors import ConfigurationError

if TYPE_CHECKING:
    from bft.config import ClusterConfig
    from bft.statemachine.trie import MerkleTrie
    from crypto.ca import CertificateAuthority
    from crypto.keys import PrivateKey


@click.command(
    epilog=examples(
        "bft cluster reconfigure mycluster --replicas 7",
        "bft cluster reconfigure prod --replace 2 --host 10.0.0.9",
        "bft cluster reconfigure mycluster --out next --store-mib 8192",
    )
)
@cluster_directory
@click.option("--replicas", "-n", type=REPLICAS, help="How many. Default: as many as now.")
@click.option("--replace", "replaced", metavar="ID", type=click.IntRange(0), help="Put a new replica in its place.")
@click.option("--host", "hosts", multiple=True, help="Of each new replica. Default: the first one's.")
@click.option("--base-port", "-p", type=click.IntRange(1, 65_000), help="First port of the new replicas.")
@click.option("--out", type=PATH, help="Stop the cluster, and make this directory for it, with new keys for all.")
@click.option("--listen", metavar="ADDRESS", help="As for `bft cluster init`.")
@click.option(
    "--listen-admin", metavar="ADDRESS", default="127.0.0.1", show_default=True, help="As for `bft cluster init`."
)
@click.option("--store-mib", type=click.IntRange(1, 1 << 20), help="With --out: what the service may hold, in MiB.")
@as_administrator
def reconfigure(
    directory: Path,
    *,
    out: Path | None,
    replicas: int | None,
    replaced: int | None,
    hosts: tuple[str, ...],
    base_port: int | None,
    listen: str | None,
    listen_admin: str,
    store_mib: int | None,
    identity: str,
) -> None:
    """Change the replicas of the running cluster in DIR, one at a time, while it works.

    Clients notice nothing, and find the present replicas by themselves. A new replica gets the state first, then the
    others take it in. A replica on another machine than this one is to be started there: the command says how, and
    waits. If it is interrupted, give it again. Where several administrators decide, it waits until they have approved
    each change.

    With --out the replicas in DIR stop for good, and new ones in that directory begin with their state. Only this
    changes --store-mib. Clients need the new cluster.toml. This cannot be undone, and an epoch has only one successor.
    Kubernetes cannot run that epoch.
    """
    if out is None:
        if store_mib is not None:
            raise click.UsageError("--store-mib needs --out: the cluster stops for that")
        if (replicas is None) == (replaced is None):
            raise click.UsageError("say how many --replicas there are to be, or which one to --replace")
        sites = [(host, base_port and base_port + place, listen) for place, host in enumerate(hosts or (None,))]
        _change_members(directory, identity, replicas=replicas, replaced=replaced, sites=sites)
        return
    if replaced is not None:
        raise click.UsageError("--out gives all replicas new keys: leave --replace out")
    from bft.cli.provision import Genesis, Plan, check, check_free, create_next_epoch, next_step, rehearse_next_epoch
    from bft.ops.certificates import Register
    from bft.ops.directory import CA_DIRECTORY, MADE, Home
    from bft.statemachine.replicated import genesis_content
    from bft.statemachine.trie import MerkleTrie
    from crypto.files import locked, replace

    config = Home.open(directory).config
    old_hosts = [entry.peer.host for entry in config.replicas]
    plan = Plan(
        replicas=replicas or len(config.replicas),
        name=None,
        service=config.service,
        base_port=base_port or min(entry.peer.port for entry in config.replicas),
        hosts=hosts or (old_hosts if len(set(old_hosts)) > 1 else old_hosts[:1]),
        listen=listen,
        listen_admin=listen_admin,
        store_bytes_max=config.store_bytes_max if store_mib is None else store_mib << 20,
    )
    if len(plan.hosts) not in (1, plan.replicas):
        raise click.UsageError(f"name the hosts of all {plan.replicas} replicas: --host once each, or once for all")
    check(plan)
    with Register.open(directory) as register, locked(directory / CA_DIRECTORY):
        if register.next_epoch is not None:  # the command that made it may have been interrupted after that
            _remove_keys(register.successor)
        register.check_current()  # the same keys in a second directory would be a second successor
        check_free(out)
        genesis = Genesis(b"", {}, config.service_options, config.parameters)
        rehearse_next_epoch(out, directory, config.epoch + 1, plan, genesis)
        keys = _keys(register.successor, plan.replicas)
        seq, state = asyncio.run(_end(directory, config, identity, register.authority, _name_of(config, keys)))
        content = genesis_content(state.items(), same_authority=True, store_bytes_max=plan.store_bytes_max)
        genesis = dataclasses.replace(genesis, root=MerkleTrie().update(content).root, content=content)
        replace(register.successor / MADE, bytes(out.absolute()), mode=0o600)
        made = create_next_epoch(out, directory, config.epoch + 1, keys, plan, genesis)
        _remove_keys(register.successor)
    click.echo(
        f"epoch {made.epoch} of {made.cluster} in {out}: {plan.replicas} replicas that begin with the state at "
        f"checkpoint {seq} of epoch {config.epoch}, which has ended"
    )
    click.echo(f"stop the old replicas: bft cluster down {quote(str(directory))}")
    click.echo(next_step(out, plan))


def _change_members(
    directory: Path,
    identity: str,
    *,
    replicas: int | None,
    replaced: int | None,
    sites: list[tuple[str | None, int | None, str | None]],
) -> None:
    from bft.cli.members import Site, change_members

    asyncio.run(
        change_members(
            directory,
            replicas=replicas,
            replaced=replaced,
            sites=[Site(*site) for site in sites],
            identity=identity,
            report=click.echo,
        )
    )


def _remove_keys(directory: Path) -> None:
    for place in directory.glob("*/"):
        shutil.rmtree(place)


def _keys(directory: Path, count: int) -> "list[PrivateKey]":
    """The keys of the next epoch's replicas.

    They are on disk before the old epoch ends in their favour, so that an interrupted command can go on.  Each number
    of replicas has keys of its own: a mistaken --replicas in the second attempt loses nothing.
    """
    from bft.storage.files import sync_directory, sync_tree
    from crypto.files import replace
    from crypto.keys import PrivateKey

    place = directory / str(count)
    kept = sorted(place.glob("*.key"))
    if len(kept) == count:
        return [PrivateKey.load(path) for path in kept]
    shutil.rmtree(place, ignore_errors=True)
    place.mkdir(mode=0o700, parents=True)
    keys = [PrivateKey.generate() for _ in range(count)]
    for number, key in enumerate(keys):
        replace(place / f"{number:02}.key", key.to_pem(), mode=0o600)  # whole or not there, even if this is killed
    sync_tree(directory)
    sync_directory(directory.parent)
    return keys


def _name_of(config: "ClusterConfig", keys: "Sequence[PrivateKey]") -> bytes:
    from crypto.digests import tagged

    return tagged(b"bft-successor-v1", (config.epoch + 1).to_bytes(8, "big"), *(key.public.raw for key in keys))


async def _end(
    directory: Path, config: "ClusterConfig", identity: str, authority: "CertificateAuthority", successor: bytes
) -> "tuple[int, MerkleTrie]":
    """Have the epoch end in favour of this successor, and read the state of the first checkpoint after that."""
    from bft.cli.backup import told_progress
    from bft.cli.deciding import carry_out
    from bft.client import EpochEnded, connect
    from bft.client.identity import identity_directory, load_identity
    from bft.client.state_reader import StateReader
    from bft.core.messages import RequestKind
    from bft.statemachine.rights import ROOT, Rights, encode_order
    from bft.storage.backup import open_certificate
    from crypto.certificates import Role
    from crypto.succession import named_in

    who = load_identity(identity_directory(directory, identity), config)
    if who.subject.role is not Role.ADMIN:
        raise ConfigurationError(f"{identity} is a client, and only an administrator may read the state")
    interval = config.parameters.checkpoint_interval
    async with connect(directory, identity=identity) as client:
        with suppress(EpochEnded):  # by this command, which was interrupted
            rights = Rights(await client.rights(encode_order("show")))
            if rights.enabled and ROOT not in rights.users.get(who.subject.name, ()):
                raise ConfigurationError(
                    f"{identity} may not read the state: rights are on, and it takes the role {ROOT}"
                )
        click.echo(f"ending epoch {config.epoch}: if this command is interrupted, give it again", err=True)

        def sign(until_ns: int) -> bytes:
            return authority.end_epoch(config.epoch, successor, until_ns=until_ns)

        await carry_out(client, RequestKind.END_EPOCH, sign, client.end_epoch, same=len(successor))
        ended = await client.end_epoch(b"")  # which tells the order that counts
        if named_in(ended.value) != successor:
            raise ConfigurationError(
                f"epoch {config.epoch} has ended in favour of other replicas: `bft cluster reconfigure` made their "
                "files, or was interrupted and wants the same --replicas again"
            )
        due = -(-ended.seq // interval) * interval
        while ended.seq < due:
            ended = await client.end_epoch(b"")
    certificate, state = await StateReader(config, who, open_certificate, told_progress).read(at_least=due)
    return open_certificate(certificate, config).seq, state
