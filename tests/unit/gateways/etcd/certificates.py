"""Certificates for a gateway and its callers."""

from pathlib import Path

from bft.gateways.credentials import GatewayCredentials
from bft_crypto.ca import CertificateAuthority


def written(folder: Path, name: str, pems: tuple[bytes, bytes]) -> tuple[Path, Path]:
    """The files of a certificate and its key."""
    key, certificate = folder / f"{name}.key", folder / f"{name}.crt"
    for path, pem in zip((key, certificate), pems, strict=True):
        path.touch(mode=0o600)
        path.write_bytes(pem)
    return certificate, key


def credentials_for(folder: Path, ca: CertificateAuthority, *admitted: bytes, http2: bool = True) -> GatewayCredentials:
    certificate, key = written(folder, "gateway", ca.issue_gateway("gateway", ["127.0.0.1"], days=1))
    files = [folder / f"admitted-{number}.crt" for number in range(len(admitted))]
    for file, pem in zip(files, admitted, strict=True):
        file.write_bytes(pem)
    return GatewayCredentials(certificate, key, files, [ca.public], http2=http2)
