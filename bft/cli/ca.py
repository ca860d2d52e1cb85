"""`bft ca`: the certificates of a cluster."""

from pathlib import Path
from shlex import quote

import click

from bft.cli.asking import as_administrator
from bft.cli.options import PATH, AfterDirectory, Real, cluster_directory
from bft.cli.output import Group, examples


@click.group(
    cls=Group, epilog=examples("bft ca issue mycluster alice", "bft ca revoke mycluster alice", "bft ca show mycluster")
)
def ca() -> None:
    """Show, issue, renew and revoke the cluster's certificates."""


@ca.command(epilog=examples("bft ca show mycluster", "bft ca show mycluster --json"))
@cluster_directory
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def show(directory: Path, as_json: bool) -> None:
    """List the certificates in DIR: the CA's, the replicas', the clients', and others that the CA issued.

    Those that are revoked or expire within 30 days are marked. With --json: files, serial numbers and fingerprints too.
    """
    from bft.cli.output import print_json, print_table, short
    from bft.ops.certificates import listed

    found = list(listed(directory))
    if as_json:
        print_json(found)
        return
    rows = [
        (c["identity"].split("/", 3)[-1], short(c["public_key"]), c["not_after"].partition("T")[0], c["status"])
        for c in found
    ]
    print_table(("holder", "public key", "valid until", "status"), rows)


@ca.command(
    cls=AfterDirectory, epilog=examples("bft ca issue mycluster alice", "bft ca issue mycluster ops --admin --days 90")
)
@cluster_directory
@click.argument("name")
@click.option("--admin", is_flag=True, help="An administrator's instead of a client's.")
@click.option("--days", type=click.IntRange(1, 3650), default=825, show_default=True, help="How long it is valid.")
@click.option("--out", type=PATH, help="Directory to make. Default: DIR/clients/NAME.")
@click.option("--public-key", metavar="PEM", type=PATH, help="Of a key that its owner keeps: make only DIR/NAME.crt.")
def issue(directory: Path, name: str, admin: bool, days: int, out: Path | None, public_key: Path | None) -> None:
    """Make key and certificate of a client NAME, signed by the CA in DIR/ca.

    Anybody who has these two files, cluster.toml and ca.crt can use the cluster under this name. Existing files are
    replaced only if their certificate is revoked.
    """
    from bft.ops.certificates import CertificateRegistry
    from bft.ops.directory import CLIENTS
    from bft.ops.provisioning import add_identity, certify
    from bft_crypto.certificates import Role, is_name

    if not is_name(name):
        raise click.UsageError(f'"{name}" can be no name: use 1 to 64 of A-Z a-z 0-9 . _ -')
    with CertificateRegistry.open(directory) as registry:
        role = Role.ADMIN if admin else Role.CLIENT
        if public_key is not None:
            certificate = certify(directory, registry.authority, name, role, public_key, days=days)
            click.echo(f"{role} {name}: {certificate}")
        else:
            made = add_identity(out or directory / CLIENTS / name, registry.authority, name, role, days=days)
            certificate = made / "client.crt"
            click.echo(f"{role} {name}: {certificate}, {made / 'client.key'}")
        if registry.several_decide:
            click.echo(f"the administrators have to admit it: bft propose admit {quote(str(certificate))}")
            if admin:
                click.echo("or let it decide with them: bft propose administrators")


@ca.command(
    cls=AfterDirectory,
    epilog=examples("bft ca etcd mycluster gateway --host 10.0.0.5", "bft ca etcd mycluster kube-apiserver"),
)
@cluster_directory
@click.argument("name")
@click.option(
    "--host", "hosts", multiple=True, help="Address or name at which a gateway serves; without it, a client's."
)
@click.option("--days", type=click.IntRange(1, 825), default=90, show_default=True, help="How long it is valid.")
@click.option("--out", type=PATH, default=Path(), help="Directory for NAME.crt and NAME.key. Default: this one.")
def etcd(directory: Path, name: str, hosts: tuple[str, ...], days: int, out: Path) -> None:
    """Make key and certificate for `bft etcd` on an address that others reach, or for a client of it.

    They are of no use at the replicas. They cannot be revoked, so they are short-lived.
    """
    from bft.ops.certificates import CertificateRegistry
    from bft_crypto.certificates import is_name
    from bft_crypto.files import replace

    if not is_name(name):
        raise click.UsageError(f'"{name}" can be no name: use 1 to 64 of A-Z a-z 0-9 . _ -')
    with CertificateRegistry.open(directory) as registry:
        try:
            key, certificate = registry.authority.issue_etcd(name, hosts, days=days)
        except ValueError as error:
            raise click.UsageError(str(error)) from error
    replace(out / f"{name}.key", key, mode=0o600)
    replace(out / f"{name}.crt", certificate, mode=0o644)
    click.echo(f"{name}: {out / name}.crt, {out / name}.key")


@ca.command(
    cls=AfterDirectory, epilog=examples("bft ca renew mycluster alice admin", "bft ca renew mycluster replica-0")
)
@cluster_directory
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@click.option("--days", type=click.IntRange(1, 3650), help="How long it is valid. Default: as of a new one.")
def renew(directory: Path, names: tuple[str, ...], days: int | None) -> None:
    """Give the keys of clients, administrators or replicas (replica-N) new certificates before the old ones expire.

    The old certificates stay valid until then, so nobody is interrupted. A certificate whose files went to another
    machine is written to DIR/NAME.crt: copy it there, in place of the old client.crt or replica.crt.
    """
    from bft.ops.certificates import CertificateRegistry

    with CertificateRegistry.open(directory) as registry:
        for name in names:
            path, until = registry.renew(name, days=days)
            click.echo(f"{name}: {path}, valid until {until}; a running process takes it at its next start")


@ca.command("renew-ca", epilog=examples("bft ca renew-ca mycluster"))
@cluster_directory
def renew_ca(directory: Path) -> None:
    """Give the CA a new certificate before the old one expires, which ends the whole cluster.

    Key and name of the CA stay, so old and new certificates work together until the old CA's last day.
    """
    from bft.ops.certificates import CertificateRegistry
    from bft.proofs.epochs import load_epochs

    with CertificateRegistry.open(directory, may_be_expired=True) as registry:
        click.echo(f"the CA of {registry.authority.cluster} is valid until {registry.renew_authority()}")
    click.echo(f"copy {directory / 'ca.crt'} to every replica and client, and restart the replicas one at a time")
    renew = f"bft ca renew {quote(str(directory))}"
    replicas = " ".join(f"replica-{entry.id}" for entry in load_epochs(directory).current.replicas)
    click.echo(f"then renew the replicas' own certificates, which end with the old one: {renew} {replicas}")


@ca.command(
    cls=AfterDirectory,
    epilog=examples("bft ca revoke mycluster alice", "bft ca revoke mycluster --serial 6f1c0b --as default"),
)
@cluster_directory
@click.argument("names", metavar="[NAME]...", nargs=-1)
@click.option(
    "--serial", "serials", metavar="HEX", multiple=True, help="Only this certificate, and no other of the same key."
)
@as_administrator
@click.option("--timeout", type=Real(0.01), default=30.0, show_default=True, help="How many seconds to wait for it.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def revoke(
    directory: Path,
    *,
    names: tuple[str, ...],
    serials: tuple[str, ...],
    identity: str,
    timeout: float,
    as_json: bool,
) -> None:
    """Shut clients and administrators out of the cluster, with every certificate that was issued to their names.

    The CA signs a new list of revoked certificates, DIR/ca/revoked.crl, and the cluster takes it over. Without NAME
    this sends the latest list again. The key of a replica cannot be revoked, because it is pinned: `bft cluster
    reconfigure --replace` puts a new replica in its place.
    """
    from bft.cli.output import print_json
    from bft.ops.revocation import revoke_certificates

    revoked, held = revoke_certificates(directory, names, serials, identity=identity, timeout_s=timeout)
    if as_json:
        document = [{"identity": name, "serial": f"{serial:x}"} for serial, name in revoked.items()]
        print_json({"number": held.number, "revoked": document})
        return
    for serial, name in revoked.items():
        click.echo(f"revoked: {name}, serial {serial:x}")
    click.echo(f"the cluster has the CA's list {held.number}: {len(held.serials)} revoked in all")
