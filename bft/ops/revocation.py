"""Revokes certificates of clients and administrators: the CA signs a list, and the cluster takes the list over."""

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
    """Revoke all certificates of these names, and those with these hexadecimal serial numbers.

    Returns the holder of each by serial number, and the list that the cluster has now.  Raises BftError.
    """
    with CertificateRegistry.open(directory) as registry:
        if registry.several_decide:
            raise ConfigurationError(
                "the CA alone shuts nobody out here, because several administrators decide: `bft propose expel`"
            )
        if not names and not serials and registry.authority.revocations is None:
            raise InvalidArgument("no list of revoked certificates is here: name a client, or a serial number")
        revoked = registry.find(names, serials)
        registry.check_may_tell(identity, set(revoked))
        return revoked, _tell(directory, registry, registry.revoke(revoked), identity=identity, timeout=timeout_s)


def _tell(
    directory: Path, registry: CertificateRegistry, revocations: RevocationList, *, identity: str, timeout: float
) -> RevocationList:
    """Have the cluster take the list over.  Returns the list that it holds then, which has every entry of this one."""

    async def tell(latest: RevocationList) -> RevocationList:
        async with connect(directory, identity=identity, timeout=timeout) as client:
            while (held := await Admin(client).revoke(latest.der)) != latest.der:
                # The CA's directory is an old copy, or two administrators revoke at the same time.
                latest = registry.revoke((), besides=held)
            return latest

    try:
        return asyncio.run(tell(revocations))
    except (BftError, ValueError) as error:  # ValueError: the list is longer than a request may be
        again = f"bft ca revoke {quote(str(directory))}"
        told = BftError(f"the list is signed, but the cluster was not told; `{again}` tells it: {error}")
        told.exit_code = error.exit_code if isinstance(error, BftError) else ExitCode.CONFIGURATION
        raise told from error
