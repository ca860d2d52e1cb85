"""`bft http`: offers the cluster's service over HTTP."""

import re
from pathlib import Path
from typing import Final

import click

from bft.cli.calls import as_client
from bft.cli.gateways import credentials_for, listener_options, needing_extra
from bft.cli.options import Real, cluster_directory
from bft.cli.output import examples
from bft.config import Address

_ORIGIN: Final = re.compile(r"https?://(?:[a-z0-9.-]+|\[[0-9a-f:]+\])(?::[0-9]+)?")


@click.command(
    epilog=examples(
        "bft http mycluster",
        "bft http mycluster --listen unix:/run/bft.sock",
        "bft http mycluster --listen 10.0.0.5:8443 --certificate gateway.crt --key gateway.key --admit alice.crt",
        "bft http mycluster --oidc-issuer https://id.example --oidc-audience shop --allow-origin https://shop.example",
    ),
)
@cluster_directory
@listener_options("127.0.0.1:8080")
@click.option("--timeout", type=Real(0.01), default=30.0, show_default=True, help="Seconds to wait for the cluster.")
@click.option("--oidc-issuer", metavar="URL", help="Call for the users who log in at this OpenID Connect provider.")
@click.option(
    "--oidc-audience", metavar="ID", help="The audience of their tokens: the application's id at the provider."
)
@click.option("--oidc-claim", metavar="NAME", default="sub", show_default=True, help="The claim with the user's name.")
@click.option(
    "--allow-origin",
    "origins",
    metavar="ORIGIN",
    multiple=True,
    help="With --oidc-issuer: serve the pages of this origin, such as https://app.example.com. Repeat for each origin.",
)
@as_client
def http(
    directory: Path,
    *,
    listen: str,
    listen_admin: Address | None,
    certificate: Path | None,
    key: Path | None,
    admitted: tuple[Path, ...],
    timeout: float,
    oidc_issuer: str | None,
    oidc_audience: str | None,
    oidc_claim: str,
    origins: tuple[str, ...],
    identity: str,
) -> None:
    """Offer the cluster's service over HTTP, for curl and for programs in any language.

    POST an operation to /call or /query, and the body of the response is the result. With ?receipt=file the body is
    the receipt. GET /subscribe sends the service's events. docs/coding/http.md has the details.

    A program trusts the gateway, and the gateway checks that enough replicas agree, so run one beside each program. Any
    program that can reach the gateway acts with its identity. If other machines can reach it, the gateway therefore
    needs a certificate, and so does each client, which you name with --admit. `bft ca gateway` makes both kinds.

    With --oidc-issuer each caller of a typed service needs a token, and the gateway calls in that user's name. Its
    identity then needs the role act-for-users.
    """
    if (oidc_issuer, oidc_audience) != (None, None) and not (oidc_issuer and oidc_audience):
        raise click.UsageError("--oidc-issuer and --oidc-audience belong together")
    if origins and oidc_issuer is None:
        raise click.UsageError(
            "--allow-origin requires --oidc-issuer: otherwise every visitor would act as the gateway"
        )
    for origin in origins:
        if not _ORIGIN.fullmatch(origin):
            raise click.UsageError(
                f"invalid origin {origin!r}: expected one such as https://app.example.com, without a path"
            )
    credentials = credentials_for(directory, listen, certificate, key, admitted, http2=False)
    with needing_extra("http"):
        from bft.gateways.http.run import run
        from bft.gateways.http.users import Provider
    import uvloop

    from bft.gateways.listener import activated_address

    listen = activated_address() or listen
    uvloop.run(
        run(
            directory,
            listen,
            identity=identity,
            timeout=timeout,
            credentials=credentials,
            admin_address=listen_admin,
            provider=Provider(oidc_issuer, oidc_audience, oidc_claim) if oidc_issuer and oidc_audience else None,
            origins=origins,
            ready=lambda: click.echo(f"serving HTTP at {listen}"),
        )
    )
