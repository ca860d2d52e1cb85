"""Explains the refusal of an operation that was meant for a different service than the one that the cluster runs.

The client cannot refuse such an operation itself, because a service with any name may extend the key-value service.
"""

from bft.common.config.cluster import KEY_VALUE
from bft.errors import ApplicationError
from bft.protocol.contract.canonical import malformed_call
from bft.protocol.rules.refusals import BAD_OPERATION


def not_typed() -> ApplicationError:
    """Return the error for using a typed service on a cluster that runs the key-value service."""
    return ApplicationError(
        BAD_OPERATION,
        f"the cluster runs the key-value service ({KEY_VALUE}), which has no typed operations or topics: "
        "connect to a cluster that was created with --service",
    )


def explained(refusal: ApplicationError, operation: bytes, service: str) -> ApplicationError:
    """Return an error with the same code, which names the cluster's `service` if `operation` belongs to another one."""
    is_typed_call = operation.startswith(b'["')
    if service == KEY_VALUE:
        return not_typed() if is_typed_call and refusal.code == BAD_OPERATION else refusal
    if is_typed_call or not _is_key_value(operation):
        return refusal
    if refusal.message == malformed_call().message:  # this text is frozen, and only a typed service uses it
        return ApplicationError(
            refusal.code,
            f"the cluster runs the service {service}, but keys, watches, leases and locks require the key-value "
            "service: call the service's own operations, or use a cluster that was created without --service",
        )
    # The service may have understood the operation, so its own `message` stays.
    annotated = ApplicationError(refusal.code, refusal.message)
    annotated.args = (f"{refusal} (the cluster runs the service {service}, not the built-in key-value service)",)
    return annotated


def _is_key_value(operation: bytes) -> bool:
    from bft.kv.operations import decode

    try:
        decode(operation)
    except ApplicationError:
        return False
    return True
