"""Revokes certificates of clients and administrators: the CA signs a list, and the cluster adopts the list."""

import asyncio
from collections.abc import Sequence
from pathlib import Path
from shlex import quote

from bft.client import connect
from bft.client.admin import Admin
from bft.errors import BftError, ConfigurationError, ExitCode, InvalidArgument
from bft.ops.certificates import CertificateRegistry
from bft_crypto.revocation import RevocationList


def revoke_certificates(
    directory: Path,
    names: Sequence[str],
    serials: Sequence[str] = (),
    *,
    identity: str = "admin",
    timeout_s: float = 30.0,
) -> tuple[dict[int, str], RevocationList]:
    """Revoke all certificates of `names`, and the certificates with the hexadecimal `serials`.

    Returns the holder of each by serial number, and the list that the cluster has now.  Raises BftError.
    """
    with CertificateRegistry.open(directory) as registry:
        if registry.several_decide:
            raise ConfigurationError(
                "the CA alone revokes no certificate where several administrators decide: `bft propose expel NAME`"
            )
        if not names and not serials and registry.authority.revocations is None:
            raise InvalidArgument("no list of revoked certificates is here: name a client, or a serial number")
        revoked = registry.find(names, serials)
        registry.check_not_revoked(identity, set(revoked))
        return revoked, _send_list(directory, registry, registry.revoke(revoked), identity=identity, timeout=timeout_s)


def _send_list(
    directory: Path, registry: CertificateRegistry, revocations: RevocationList, *, identity: str, timeout: float
) -> RevocationList:
    """Send the list to the cluster. Returns the cluster's list afterwards, which has every entry that was sent."""

    async def send(latest: RevocationList) -> RevocationList:
        async with connect(directory, identity=identity, timeout=timeout) as client:
            while (held := await Admin(client).revoke(latest.der)) != latest.der:
                # The CA's directory is an old copy, or two administrators revoke at the same time.
                latest = registry.revoke((), besides=held)
            return latest

    try:
        return asyncio.run(send(revocations))
    except (BftError, ValueError) as error:  # ValueError: the list is longer than a request may be
        again = f"bft ca revoke {quote(str(directory))}"
        failure = BftError(f"the list is signed, but the cluster was not told; `{again}` tells it: {error}")
        failure.exit_code = error.exit_code if isinstance(error, BftError) else ExitCode.CONFIGURATION
        raise failure from error
