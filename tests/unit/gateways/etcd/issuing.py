"""Issue a certificate, and write it to a file beside its key."""

from pathlib import Path

from bft_crypto.ca import CertificateAuthority
from tests.unit.gateways.etcd.certificates import written


def issue(folder: Path, ca: CertificateAuthority, name: str) -> tuple[Path, Path]:
    return written(folder, name, ca.issue_gateway(name, ["127.0.0.1"] if name == "gateway" else [], days=1))
