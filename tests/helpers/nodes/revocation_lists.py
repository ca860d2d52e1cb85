"""Sign revocation lists for a cluster in this process."""

from bft.ops.founding.certificates import CertificateRegistry


def sign(directory, *names: str) -> bytes:
    """The revocation list with the serial numbers of these clients, without bans."""
    with CertificateRegistry.open(directory) as register:
        return register.revoke(register.find(names, ())).der
