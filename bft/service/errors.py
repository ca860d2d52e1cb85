"""The only error with which a service refuses an operation."""

from bft.errors import ApplicationError

OperationRefused = ApplicationError
