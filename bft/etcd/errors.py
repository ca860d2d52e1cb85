"""The refusals that etcd's clients know: a gRPC status and a text, which some clients compare."""

from typing import Final

import grpc

from bft.errors import ApplicationError, BftError, Overloaded

_STATUS: Final = grpc.StatusCode


class Refused(Exception):
    """A call that is answered with an error."""

    def __init__(self, status: grpc.StatusCode, text: str) -> None:
        super().__init__(text)
        self.status = status
        self.text = text


def _refused(status: grpc.StatusCode, text: str) -> Refused:
    return Refused(status, f"etcdserver: {text}")


COMPACTED: Final = _refused(_STATUS.OUT_OF_RANGE, "mvcc: required revision has been compacted")
FUTURE: Final = _refused(_STATUS.OUT_OF_RANGE, "mvcc: required revision is a future revision")
NO_SPACE: Final = _refused(_STATUS.RESOURCE_EXHAUSTED, "mvcc: database space exceeded")
KEY_MISSING: Final = _refused(_STATUS.INVALID_ARGUMENT, "key is not provided")
KEY_NOT_FOUND: Final = _refused(_STATUS.INVALID_ARGUMENT, "key not found")
KEY_TWICE: Final = _refused(_STATUS.INVALID_ARGUMENT, "duplicate key given in txn request")
VALUE_GIVEN: Final = _refused(_STATUS.INVALID_ARGUMENT, "value is provided")
LEASE_GIVEN: Final = _refused(_STATUS.INVALID_ARGUMENT, "lease is provided")
SORT_INVALID: Final = _refused(_STATUS.INVALID_ARGUMENT, "invalid sort option")
TOO_MANY_OPERATIONS: Final = _refused(_STATUS.INVALID_ARGUMENT, "too many operations in txn request")
TOO_LARGE: Final = _refused(_STATUS.INVALID_ARGUMENT, "request is too large")
LEASE_NOT_FOUND: Final = _refused(_STATUS.NOT_FOUND, "requested lease not found")
LEASE_EXISTS: Final = _refused(_STATUS.FAILED_PRECONDITION, "lease already exists")
LEASE_TOO_LONG: Final = _refused(_STATUS.OUT_OF_RANGE, "too large lease TTL")
PERMISSION_DENIED: Final = _refused(_STATUS.PERMISSION_DENIED, "permission denied")
AUTH_OFF: Final = _refused(_STATUS.FAILED_PRECONDITION, "authentication is not enabled")
NO_ROOT: Final = _refused(_STATUS.FAILED_PRECONDITION, "root user does not exist")
SERVICE_NOT_FOUND: Final = Refused(_STATUS.NOT_FOUND, "unknown service")  # gRPC's text

_OF_SERVICE: Final = {
    "bad_value": TOO_LARGE,
    "too_much_work": TOO_LARGE,
    "no_space": NO_SPACE,
    "quota_exceeded": NO_SPACE,
    "no_lease": LEASE_NOT_FOUND,
    "lease_exists": LEASE_EXISTS,
    "no_permission": PERMISSION_DENIED,
    "permission_denied": PERMISSION_DENIED,
}


def refusal_of(error: BftError) -> Refused:
    """The error for an etcd client when the cluster refused an operation, or did not answer.

    Only a refusal of the service says that nothing was done.  In all other cases the client has to find out.
    """
    match error:
        case ApplicationError():
            return _OF_SERVICE.get(error.code) or Refused(_STATUS.INVALID_ARGUMENT, f"{error.code}: {error}")
        case Overloaded():
            return Refused(_STATUS.RESOURCE_EXHAUSTED, f"etcdserver: too many requests: {error}")
        case _:
            return Refused(_STATUS.UNAVAILABLE, str(error))
