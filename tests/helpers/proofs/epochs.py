"""Members with their keys, and the proofs of their changes."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from bft.common.codec.signer import KeySigner
from bft.common.config import Address, ClusterConfig, Member
from bft.common.config.cards import Card, CardReplica
from bft.common.proofs.changes import MemberChange
from bft.common.proofs.epochs import Epochs, make_epoch_proof
from bft.governance.pending_commands import CommandKind, PendingCommand
from bft.protocol.messages import Checkpoint, CheckpointCertificate
from bft.protocol.quorum import Quorums
from bft.state.system_records import SEQ, SystemRecord
from bft_crypto.keys import PrivateKey
from bft_crypto.signatures import MemberStatement
from tests.helpers.execution.restored import snapshot_of
from tests.helpers.nodes.cluster import home_of, make_cluster

FOUR = ("east", "north", "south", "west")
SEQUENCE = 128


class ClusterWithKeys:
    """A cluster's files and all of its private keys; `settings` are passed to `make_cluster`."""

    def __init__(self, directory: Path, n: int = 4, **settings: Any) -> None:
        self.config = make_cluster(directory, n, **settings)
        paths = [home_of(directory, member.name) / "administrator.key" for member in self.config.members]
        paths += directory.glob("replica-*/replica.key")
        self.keys = {key.public.raw: key for key in map(PrivateKey.load, paths)}

    def new_key(self) -> PrivateKey:
        key = PrivateKey.generate()
        self.keys[key.public.raw] = key
        return key

    def newcomer(self, member: str) -> CardReplica:
        return CardReplica.new(self.new_key(), member, *(Address("10.0.0.9", port) for port in (1, 2, 3)))

    def card(self, member: Member, *replicas: CardReplica) -> Card:
        return Card.signed(member, replicas, self.keys[member.administrator], made_ns=0)

    def proposal(
        self,
        config: ClusterConfig,
        change: MemberChange,
        approvers: Sequence[Member] | None = None,
        kind: CommandKind = CommandKind.MEMBERS,
    ) -> PendingCommand:
        """Build a proposal, by default approved by just enough members."""
        proposal = PendingCommand(config.members[0].name, 1, 2, kind, change.encode())
        signed = config.domain.signing_input(MemberStatement.APPROVAL, proposal.digest)
        for member in config.members[: config.threshold] if approvers is None else approvers:
            proposal.approvals[member.name] = self.keys[member.administrator].sign(signed)
        return proposal

    def after(self, epochs: Epochs, change: MemberChange) -> Epochs:
        """The epochs after a change that enough members approved."""
        return epochs.extended((self.proof(epochs.current, self.proposal(epochs.current, change).signed_record()),))

    def certificate(
        self, config: ClusterConfig, root: bytes, signers: int, seq: int = SEQUENCE
    ) -> CheckpointCertificate:
        keys = [self.keys[entry.public_key] for entry in config.replicas[:signers]]
        votes = [KeySigner(key, config.domain).sign(Checkpoint(seq, root, i)) for i, key in enumerate(keys)]
        return CheckpointCertificate(tuple(votes))

    def proof(
        self, config: ClusterConfig, record: bytes, *, signers: int | None = None, ends_at: int = SEQUENCE
    ) -> bytes:
        state = snapshot_of(
            {SystemRecord.NEXT_EPOCH.tree_key(): SEQ.pack(ends_at) + record} | {b"%d" % i: b"x" for i in range(50)}
        )
        quorum = Quorums.of(len(config.replicas)).quorum
        return make_epoch_proof(self.certificate(config, state.root, quorum if signers is None else signers), state)
