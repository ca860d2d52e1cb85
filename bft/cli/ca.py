"""`bft ca`: the certificates of a cluster."""

from pathlib import Path
from shlex import quote

import click

from bft.cli.calls import as_administrator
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
    """List the certificates in DIR: of the CA, the replicas, the clients, and any other that the CA issued.

    Certificates that are revoked or expire within 30 days are marked. --json adds files, serial numbers and
    fingerprints.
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
@click.option("--admin", is_flag=True, help="Issue an administrator's certificate, not a client's.")
@click.option("--days", type=click.IntRange(1, 3650), default=825, show_default=True, help="Days of validity.")
@click.option("--out", type=PATH, help="Directory to make. Default: DIR/clients/NAME.")
@click.option("--public-key", metavar="PEM", type=PATH, help="Certify an existing key; writes only DIR/NAME.crt.")
def issue(directory: Path, name: str, admin: bool, days: int, out: Path | None, public_key: Path | None) -> None:
    """Make a key and a certificate for the client NAME, signed by the CA in DIR/ca.

    The two files, with cluster.toml and ca.crt, let any holder use the cluster as NAME. Existing files are replaced
    only if the old certificate is revoked.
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
    "--host", "hosts", multiple=True, help="A gateway's address or host name. Omit for a client's certificate."
)
@click.option("--days", type=click.IntRange(1, 825), default=90, show_default=True, help="Days of validity.")
@click.option("--out", type=PATH, default=Path(), help="Directory for NAME.crt and NAME.key. Default: the current.")
def etcd(directory: Path, name: str, hosts: tuple[str, ...], days: int, out: Path) -> None:
    """Make a key and a certificate for an etcd gateway that other machines reach, or for a gateway's client.

    The replicas do not accept such certificates. A gateway lets in only the clients that `bft etcd --admit` names:
    to revoke a client's certificate, restart the gateway without that file.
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
@click.option("--days", type=click.IntRange(1, 3650), help="Days of validity. Default: as for a new certificate.")
def renew(directory: Path, names: tuple[str, ...], days: int | None) -> None:
    """Renew the certificates of clients, administrators or replicas (replica-N); the keys stay the same.

    An old certificate stays valid until its expiry, so no client or replica is interrupted. If the files were moved to
    another machine, the new certificate is written to DIR/NAME.crt: copy the file there, in place of the old client.crt
    or replica.crt.
    """
    from bft.ops.certificates import CertificateRegistry

    with CertificateRegistry.open(directory) as registry:
        for name in names:
            path, until = registry.renew(name, days=days)
            click.echo(f"{name}: {path}, valid until {until}; a running process takes it at its next start")


@ca.command("renew-ca", epilog=examples("bft ca renew-ca mycluster"))
@cluster_directory
def renew_ca(directory: Path) -> None:
    """Renew the CA's certificate; an expired CA stops the whole cluster.

    The CA keeps the same key and name, so old and new certificates work together until the old CA certificate expires.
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
@click.option("--timeout", type=Real(0.01), default=30.0, show_default=True, help="Seconds to wait for the cluster.")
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
    """Revoke every certificate that was issued to the named clients and administrators.

    The CA signs a new revocation list, DIR/ca/revoked.crl, and sends the list to the cluster. Without NAME the command
    sends the latest list again. The key of a replica is pinned and cannot be revoked: replace the replica with `bft
    cluster reconfigure --replace`.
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
