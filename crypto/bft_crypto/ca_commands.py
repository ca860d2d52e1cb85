"""The CA's signed commands: begin the cluster's next epoch, or appoint administrators to decide in the CA's place.

digest       32 bytes: of the command's subject, such as the replicas of the next epoch
until        8 bytes, big endian: when the command expires, in ns since 1970.
             So a command that seemed to fail cannot take effect later.
signature    64 bytes: the CA's over both, in the domain of the present epoch, as of a message of the kind `CaCommand`
"""

from enum import IntEnum

from bft_crypto.digests import DIGEST_SIZE
from bft_crypto.keys import PrivateKey
from bft_crypto.signatures import Domain, sign, verify

COMMAND_SIZE = DIGEST_SIZE + 8 + 64
_SIGNED_SIZE = DIGEST_SIZE + 8


class CaCommand(IntEnum):
    """The kind under which the CA signs a command; no message has the same kind."""

    CHANGE_REPLICA = 254  # the replicas go on at once as the next epoch
    APPOINT = 253  # several administrators decide from now on


def sign_command(key: PrivateKey, domain: Domain, command: CaCommand, digest: bytes, *, until_ns: int) -> bytes:
    """The command for the epoch `domain`, signed with the CA's `key`."""
    signed = digest + until_ns.to_bytes(8, "big")
    return signed + sign(key, domain, command, signed)


def verify_command(encoded: bytes, domain: Domain, ca_public: bytes, command: CaCommand, *, at_time_ns: int) -> bool:
    """Whether the CA with the raw key `ca_public` signed the command for the epoch `domain`, and it has not expired."""
    signed, signature = encoded[:_SIGNED_SIZE], encoded[_SIGNED_SIZE:]
    return (
        len(encoded) == COMMAND_SIZE
        and at_time_ns <= int.from_bytes(signed[DIGEST_SIZE:], "big")
        and verify(ca_public, domain, command, signed, signature)
    )


def digest_in(encoded: bytes) -> bytes:
    """The digest of a valid command's subject."""
    return encoded[:DIGEST_SIZE]
