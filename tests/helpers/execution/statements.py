"""Statements about releases, as a correct replica signs them in a cluster's current state."""

from bft.common.codec.signer import KeySigner
from bft.governance.releases import Override, Runs
from bft.governance.roll_call import ready_statement
from bft.protocol.messages import Authenticated, Request
from tests.helpers.execution.consortium import GovernedCluster, key_of


def placed(cluster: GovernedCluster, replica: str, subject: Runs | Override) -> bytes:
    """Encode the subject with the place or the approval that the state expects."""
    in_force = cluster.state.in_force
    if isinstance(subject, Override):
        place = in_force.releases.next_place(key_of(replica).public.raw, in_force.approved_code, in_force.rules)
        return subject._replace(place=place).encode()
    successor = in_force.releases.successor(subject.code)
    return subject._replace(approved_at=successor.release.approved_at if successor else 0).encode()


def signed_statement(
    cluster: GovernedCluster, replica: str, subject: Runs | Override | bytes, wall_ns: int
) -> Authenticated[Request]:
    """A subject that is already encoded is signed as it is."""
    key = key_of(replica)
    encoded = subject if isinstance(subject, bytes) else placed(cluster, replica, subject)
    return KeySigner(key, cluster.config.domain).sign(ready_statement(key.public.raw, encoded, wall_ns))


def say(
    cluster: GovernedCluster, subject: Runs | Override | bytes, *replicas: str, age_ns: int = 0
) -> list[Authenticated[Request]]:
    """Execute each replica's statement in a batch of its own, and return the statements."""
    statements = []
    for replica in replicas:
        statements.append(signed_statement(cluster, replica, subject, cluster.now_ns - age_ns))
        cluster.execute(statements[-1])
    return statements
