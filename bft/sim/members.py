"""The members of a simulated cluster: which member each client key belongs to, and what each member has signed.

With a threshold of 1, the owner is the only member.  Attackers then hold certificates issued by the owner, but no
member's key.  With a higher threshold, each correct client is a member, and the attackers together form the member
`HOSTILE`, which has its own CA and administrator key and may access only `HOSTILE_PREFIX`.
"""

import random
from collections import defaultdict
from typing import Final

from bft.common.net.remote import Remote
from bft.governance.pending_commands import CommandKind, PendingCommand, encode_decision, rejection_of
from bft.governance.policy import Policy, Rule
from bft.protocol.messages import ClientKey, Digest, Seq
from bft.protocol.rules.limits import STORE_BYTES_MAX, VALID_NS_MAX
from bft.service import ApplicationError
from bft.sim.signatures.symbolic import (
    SymbolicAuthority,
    SymbolicMemberKeys,
    symbolic_approval,
    symbolic_certificate,
    symbolic_client,
    symbolic_name,
)
from bft_crypto.names import OWNER

HOSTILE: Final = "hostile"
HOSTILE_PREFIX: Final = b"hostile/"
TRESPASS: Final = b"trespass"  # appears in every operation with which an attacker exceeds its permissions
KEYS: Final = 5  # used by the correct clients; few, so that the operations of different clients collide


class Members:
    """The members, shared by all epochs of a run.

    Every approval is signed here, so the checker does not need to trust any replica.
    """

    def __init__(self, *, clients: int = 1, threshold: int = 1, store_bytes_max: int = STORE_BYTES_MAX) -> None:
        self.threshold = threshold
        self.are_several = threshold > 1
        self.of_clients = [f"member-{index}" if self.are_several else OWNER for index in range(clients)]  # correct
        self.of_attackers = HOSTILE if self.are_several else OWNER
        self.present = {*self.of_clients, self.of_attackers}
        self.authorities = {member: SymbolicAuthority(member) for member in (*self.present, HOSTILE)}
        self.begun: Seq = 0  # the sequence number at which the current epoch began
        self.first_policy = Policy(self._first_rules(store_bytes_max))
        self.policy = self.first_policy  # the latest, which attackers read from their replica
        self.clock_ns = 0  # the latest reading of the agreed clock
        self.ready: defaultdict[Digest, set[bytes]] = defaultdict(set)  # by proposal: the replicas that have said so
        self._member_of: dict[ClientKey, str] = {}
        self._since_ns = 0  # the time of the latest proposal
        self._proposals: defaultdict[bytes, list[Digest]] = defaultdict(list)  # by goal
        self._signers: defaultdict[Digest, defaultdict[Seq, set[str]]] = defaultdict(lambda: defaultdict(set))

    def _first_rules(self, store_bytes_max: int) -> list[Rule]:
        rules: list[Rule] = [] if store_bytes_max == STORE_BYTES_MAX else [("store-limit", store_bytes_max)]
        if self.are_several:
            rules += [("access-control",), ("role", "shared"), ("permit", "shared", "readwrite", b"key-", b"key.")]
            rules += [("grant", f"{member}/*", "shared") for member in self.of_clients]
            rules += [("role", HOSTILE), ("permit", HOSTILE, "readwrite", HOSTILE_PREFIX, HOSTILE_PREFIX + b"~")]
            rules += [("grant", f"{HOSTILE}/*", HOSTILE)]
        return rules

    def member_keys(self, n: int) -> SymbolicMemberKeys:
        """Return the member keys for one of the `n` replicas in the current epoch."""
        return SymbolicMemberKeys(self.begun, members=sorted(self.present), threshold=self.threshold, n=n)

    # --- clients

    def enrol(self, client: ClientKey, member: str) -> None:
        """Register `client` as a correct client of `member`.  Any key that is not enrolled belongs to an attacker."""
        self._member_of[client] = member

    def member_of(self, client: ClientKey) -> str:
        return self._member_of.get(client, self.of_attackers)

    def name_of(self, client: ClientKey) -> str:
        return symbolic_name(client, self.member_of(client))

    def remote_of(self, client: ClientKey) -> Remote:
        return symbolic_client(client, self.member_of(client))

    def certificate_of(self, client: ClientKey) -> bytes:
        return symbolic_certificate(client, self.member_of(client))

    def authority_of(self, client: ClientKey) -> SymbolicAuthority:
        return self.authorities[self.member_of(client)]

    # --- proposals

    def propose(self, member: str, kind: CommandKind, command: bytes, *, goal: bytes = b"") -> tuple[Digest, bytes]:
        """Create a proposal, and return its digest and the encoded operation.

        For a policy change, `goal` is the encoded policy that the change produces.
        """
        self._since_ns = max(self._since_ns + 1, self.clock_ns - VALID_NS_MAX // 2)
        times = self._since_ns, self._since_ns + VALID_NS_MAX
        proposal = PendingCommand(member, *times, kind, command)
        self._proposals[goal or command].append(proposal.digest)
        return proposal.digest, encode_decision(*proposal.proposing(self._sign(member, proposal.digest)))

    def approve(self, member: str, digest: Digest) -> bytes:
        """Sign an approval on behalf of `member`, and return the encoded operation."""
        return encode_decision("approve", digest, self._sign(member, digest))

    def reject(self, member: str, digest: Digest) -> bytes:
        """Sign a rejection on behalf of `member`, and return the encoded operation."""
        return encode_decision("reject", digest, self._sign(member, rejection_of(digest)))

    def _sign(self, member: str, digest: Digest) -> bytes:
        self._signers[digest][self.begun].add(member)
        return symbolic_approval(digest, member, begun=self.begun)

    def has_signed(self, member: str, digest: Digest) -> bool:
        """Return whether `member` has signed `digest` in any epoch."""
        return any(member in signers for signers in self._signers[digest].values())

    def signers_of(self, goal: bytes) -> int:
        """Return the largest number of members that signed a single proposal for `goal` within one epoch.

        `goal` is either the command or the policy that results from it.
        """
        return max((len(each) for d in self._proposals[goal] for each in self._signers[d].values()), default=0)

    def draw_policy(self, policy: Policy, client: ClientKey, chance: random.Random) -> Policy:
        """Draw the policy's next revision by adding or removing a few rules, never granting anything to `HOSTILE`."""
        rules = set(policy.rules)
        for _ in range(chance.randint(1, 4)):
            rule = self._draw_rule(self.name_of(client), chance)
            wanted = rules ^ {rule}
            if rule[0] in ("store-limit", "quota"):  # replaces the earlier limit
                same = 1 if rule[0] == "store-limit" else 2
                wanted = {other for other in wanted if other == rule or other[:same] != rule[:same]}
            try:
                rules = set(Policy(wanted).rules)
            except ApplicationError:  # a role is missing, or in use
                continue
        return Policy(rules, policy.revision + 1)

    def _draw_rule(self, name: str, chance: random.Random) -> Rule:
        role = f"role-{chance.randrange(2)}"
        start = b"key-%d" % chance.randrange(KEYS)
        end = chance.choice((start + b"\0", b"key-3", b"key-~", None))
        rules: list[Rule] = [
            ("grant", f"{name.partition('/')[0]}/*", "shared") if self.are_several else ("access-control",),
            ("grant", name, "root"),
            ("role", role),
            ("grant", name, role),
            ("permit", role, chance.choice(("read", "write", "readwrite")), start, end),
            ("store-limit", chance.choice((1700, 1 << 30, 1 << 30))),
            ("quota", start[: chance.randrange(6)], *chance.choice(((1 << 30, None), (3000, None), (1200, 2)))),
        ]
        return chance.choice(rules)
