"""The encoding of a typed call, for code that has its schema but not the service's class."""

from bft.protocol.contract.canonical import dumps_in_order
from bft.protocol.values.schema import Mismatch, Schema, conform


def encode_call(name: str, arguments: object, schema: Schema) -> bytes:
    """Encode a call whose arguments are decoded JSON.  Raises ApplicationError if a replica would refuse them."""
    try:
        return dumps_in_order([name, conform(arguments, schema, name)])
    except Mismatch as mismatch:
        raise mismatch.refusal from None
