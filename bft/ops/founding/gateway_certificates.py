"""Reissues the certificates of a member's gateways and their callers during a CA rotation, keeping their keys."""

import time
from pathlib import Path
from typing import Final

from bft.ops.directory import CA_DIRECTORY, OLD_CA_DIRECTORY
from bft_crypto import files
from bft_crypto.ca import GATEWAY_CA_FILE, GATEWAYS, CertificateAuthority, read_gateway_certificates
from bft_crypto.certificates import pem_of
from bft_crypto.gateway_certificates import GatewayCertificate

_DAY_NS: Final = 86_400 * 10**9


def of_old_ca(directory: Path) -> list[GatewayCertificate]:
    """Return the unexpired certificates issued by the CA that the member is about to retire."""
    found = read_gateway_certificates(directory / OLD_CA_DIRECTORY)
    return [each for _, each in found if each.not_after > time.time_ns()]


def certify_again(directory: Path, authority: CertificateAuthority, renewed: Path) -> list[str]:
    """Write the new CA's certificates under `renewed`, and return the steps that the operator must take, in order."""
    issued = {each.label: each for _, each in read_gateway_certificates(directory / CA_DIRECTORY)}
    callers = list[str]()
    gateways = list[str]()
    for old in of_old_ca(directory):
        if old.label in issued:  # the command is being repeated, and the holder may have a different key by now
            pem = pem_of(issued[old.label].der)
        else:
            days = max(1, -(-(old.not_after - time.time_ns()) // _DAY_NS))
            pem = authority.certify_gateway(old.name, old.hosts, old.key, days=days)
        path = renewed / GATEWAYS / f"{old.label}.crt"
        path.parent.mkdir(exist_ok=True)
        files.replace(path, pem, mode=0o644)
        if old.hosts:
            gateways.append(f"after that, copy {path} to the gateway {old.name}, replacing its --certificate file")
        else:
            callers.append(f"copy {path} to the gateway's caller {old.name}, replacing its certificate")
    if gateways:
        trusted = write_trusted(directory, renewed, OLD_CA_DIRECTORY, CA_DIRECTORY)
        callers.append(f"copy {trusted} to every caller of a gateway, replacing the CA file that it trusts")
    return callers + gateways


def write_trusted(directory: Path, renewed: Path, *places: str) -> Path:
    """Write the CA bundle with which callers verify gateways, combining the CAs in the given subdirectories."""
    pems = [(directory / place / GATEWAY_CA_FILE).read_bytes() for place in places]
    renewed.mkdir(exist_ok=True)
    files.replace(renewed / GATEWAY_CA_FILE, b"".join(pems), mode=0o644)
    return renewed / GATEWAY_CA_FILE
