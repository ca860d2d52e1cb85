"""Proposals with symbolic approvals, for tests that use the simulator's signatures."""

from bft.governance.pending_commands import CommandKind, PendingCommand, encode_decision
from bft.protocol.messages import Seq
from bft.protocol.rules.limits import VALID_NS_MAX
from bft.sim.signatures.symbolic import symbolic_approval
from bft_crypto.names import OWNER


def symbolic_proposal(
    kind: CommandKind,
    command: bytes,
    member: str = OWNER,
    *,
    since_ns: int = 0,
    valid_ns: int = VALID_NS_MAX,
    begun: Seq = 0,
) -> bytes:
    """Return the operation with which `member` proposes a command.  `since_ns` must increase with each proposal."""
    proposal = PendingCommand(member, since_ns, since_ns + valid_ns, kind, command)
    return encode_decision(*proposal.proposing(symbolic_approval(proposal.digest, member, begun=begun)))
