"""Lets several administrators decide together, where the CA decided alone."""

import asyncio
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from bft.client import connect
from bft.client.admin import Admin
from bft.errors import ConfigurationError
from bft.governance.administrators import Administrators, encode_admission
from bft.ops.approvals import COMMAND_VALID_NS
from bft.ops.certificates import CertificateRegistry
from bft.service import OperationRefused
from bft_crypto.ca import CertificateAuthority
from bft_crypto.certificates import Certificate, Role


class Appointment(NamedTuple):
    """The administrators and clients of a cluster once the CA no longer decides."""

    threshold: int
    deciding: dict[str, Certificate]
    staying: dict[str, Certificate]  # the clients
    dropped: list[Certificate]  # valid today and not afterwards, because a name has one key
    command: bytes


def plan_appointment(directory: Path, names: Sequence[str], threshold: int | None = None) -> Appointment:
    """Plan to let `threshold` of the named decide, by default more than half. Raises ConfigurationError."""
    names = tuple(dict.fromkeys(names))
    threshold = threshold or len(names) // 2 + 1
    with CertificateRegistry.open(directory) as registry:
        if registry.several_decide:
            raise ConfigurationError("several administrators decide here already: `bft propose administrators`")
        valid = registry.in_force()
        deciding = {name: _administrator(name, valid) for name in names}
        staying: dict[str, Certificate] = {}
        for certificate in valid:  # the newest first
            if certificate.subject_identity.name not in deciding:
                staying.setdefault(certificate.subject_identity.name, certificate)
        command = encode_admission(
            "administrators",
            threshold,
            [[name, certificate.public_key.raw] for name, certificate in deciding.items()],
            [[name, found.public_key.raw, _is_administrator(found)] for name, found in staying.items()],
        )
        try:
            Administrators().changed(command)
        except OperationRefused as error:
            raise ConfigurationError(error.message) from error
    kept = {(found.subject_identity, found.public_key) for found in staying.values()}
    keys = {(name, found.public_key) for name, found in deciding.items()}
    dropped = [
        found
        for found in valid
        if (found.subject_identity, found.public_key) not in kept
        and (found.subject_identity.name, found.public_key) not in keys
    ]
    return Appointment(threshold, deciding, staying, dropped, command)


def appoint(directory: Path, plan: Appointment, *, identity: str = "admin") -> None:
    """Have the cluster apply the plan.  There is no way back.  Raises BftError."""
    with CertificateRegistry.open(directory) as registry:
        asyncio.run(_appoint(directory, identity, registry.authority, plan.command))
        registry.note_appointed(plan.command)


def _administrator(name: str, valid: Sequence[Certificate]) -> Certificate:
    for certificate in valid:
        if certificate.subject_identity.name == name and _is_administrator(certificate):
            return certificate
    raise ConfigurationError(f"{name} has no valid administrator's certificate: `bft ca issue DIR {name} --admin`")


def _is_administrator(certificate: Certificate) -> bool:
    return certificate.subject_identity.role is Role.ADMIN


async def _appoint(directory: Path, identity: str, authority: CertificateAuthority, command: bytes) -> None:
    async with connect(directory, identity=identity) as client:
        until_ns = time.time_ns() + COMMAND_VALID_NS
        await Admin(client).appoint(authority.appoint(client.cluster.epoch, command, until_ns=until_ns))
