"""Signing the journal at each stable checkpoint, and combining the replicas' signatures into a journal checkpoint.

A replica only signs a tree that it has read from a certified state.  It therefore never signs two different histories,
even if its own execution went wrong or its journal files are damaged.
"""

from collections.abc import Callable
from typing import Final

from bft.common.codec import JournalSignature
from bft.journal.notes import JournalCheckpoint
from bft.protocol.messages import ReplicaId
from bft.replica.rounds.ports import JournalPorts
from bft_crypto.merkle import Edge

_KEPT: Final = 4  # signatures per replica, because replicas reach a checkpoint at different times


class JournalSignatures:
    """The most recent journal signatures from all replicas of one epoch."""

    def __init__(self, own: ReplicaId, weak: int, ports: JournalPorts, on_note: Callable[[bytes], None]) -> None:
        self._own = own
        self._weak = weak
        self._ports = ports
        self._on_note = on_note
        self._signed: list[dict[int, JournalSignature]] = [{} for _ in ports.keys]  # by size
        self._signers = 0  # the number of signatures in `note`
        self.latest: JournalSignature | None = None  # this replica's own
        self.size = 0  # the tree size in `note`
        self.note = b""  # the latest checkpoint signed by f + 1 replicas, including this one

    def sign(self, certified: Edge) -> None:
        root = certified.root
        text = JournalCheckpoint(self._ports.origin, certified.size, root).text
        self.latest = JournalSignature(certified.size, root, self._ports.sign(text))
        self._keep(self._own, self.latest)

    def on_signature(self, sender: ReplicaId, signed: JournalSignature) -> None:
        """Keep a peer's signature if it is valid.  Other verifiers reject a whole note if a single line is bad."""
        if signed.size >= self.size and signed.size not in self._signed[sender]:
            text = JournalCheckpoint(self._ports.origin, signed.size, signed.root).text
            if self._ports.verify(self._ports.keys[sender], text, signed.signature):
                self._keep(sender, signed)

    def _keep(self, signer: ReplicaId, signed: JournalSignature) -> None:
        held = self._signed[signer]
        held[signed.size] = signed
        if len(held) > _KEPT:
            del held[min(held)]
        own = self._signed[self._own].get(signed.size)
        if own is None:
            return
        found = [(key, each.get(own.size)) for key, each in zip(self._ports.keys, self._signed, strict=True)]
        lines = [(key, each.signature) for key, each in found if each is not None and each.root == own.root]
        if len(lines) >= self._weak and (own.size, len(lines)) > (self.size, self._signers):
            self.size = own.size
            self._signers = len(lines)
            self.note = JournalCheckpoint(self._ports.origin, own.size, own.root).note(lines)
            self._on_note(self.note)
