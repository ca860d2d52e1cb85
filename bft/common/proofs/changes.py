"""Membership changes: the admin command that ends an epoch, and the configuration of the epoch that follows it.

    change    [threshold, view, the member that leaves or "", card or b""]

A card either adds a member or replaces everything known about it. A single kind of command therefore lets a member
join, leave, replace or move a replica, or change any key. It also lets the other members replace a member that has lost
everything.
"""

from dataclasses import replace
from typing import Final, Self

from msgspec import Struct, structs

from bft.common.config import ClusterConfig, ReplicaEntry
from bft.common.config.cards import Card
from bft.common.config.members import Member, validate_members
from bft.errors import InvalidMessage
from bft.governance.pending_commands import CommandKind, PendingCommand
from bft.protocol.messagepack import pack, typed_reader
from bft.protocol.messages import Digest, View
from bft.protocol.parameters import Beginning
from bft.protocol.quorum import Quorums
from bft.protocol.rules.refusals import RefusalKind
from bft_crypto.names import is_member_name
from bft_crypto.signatures import MemberStatement, verify

_read: Final = typed_reader(tuple[int, int, str, bytes])


class MemberChange(Struct, frozen=True):
    """A membership change, in which at most one member leaves and at most one card is added or replaced.

    The argument of each InvalidMessage raised here is the refusal that execution returns for a proposal of the change.
    """

    threshold: int  # in the next epoch
    view: View = 0  # the first view of the next epoch, whose primary should be up
    leaves: str = ""
    card: Card | None = None

    def encode(self) -> bytes:
        return pack((self.threshold, self.view, self.leaves, b"" if self.card is None else self.card.encode()))

    @classmethod
    def decode(cls, command: bytes) -> Self:
        """Decode untrusted bytes, and verify the card. Raises InvalidMessage."""
        try:
            threshold, view, leaves, card = fields = _read(command)
        except ValueError:
            raise InvalidMessage(RefusalKind.CHANGE_MALFORMED.error()) from None
        if pack(fields) != command or (leaves and not is_member_name(leaves)):
            raise InvalidMessage(RefusalKind.CHANGE_MALFORMED.error())
        try:
            return cls(threshold, view, leaves, Card.decode(card) if card else None)
        except ValueError as error:
            raise InvalidMessage(*error.args) from error

    def apply(self, config: ClusterConfig, *, seq: int = 0, root: bytes = b"") -> ClusterConfig:
        """Return the configuration of the next epoch, which begins at checkpoint `seq`. Raises InvalidMessage.

        The outcome does not depend on any address in `config`, because a replica may reach its peers through proxies.
        """
        if self.leaves and config.member(self.leaves) is None:
            raise InvalidMessage(RefusalKind.MEMBER_MISSING.error(member=self.leaves))
        members = {member.name: member for member in config.members if member.name != self.leaves}
        if self.card is not None:
            members[self.card.member.name] = self.card.member
            _require_own_authorities(self.card.member, config)
        replicas = self.replicas_after(config)
        try:
            validate_members(list(members.values()), replicas, self.threshold)
        except ValueError as error:
            raise InvalidMessage(*error.args) from error
        previous = tuple([config.number_of(entry.public_key) for entry in replicas])
        _require_enough_staying(len(config.replicas), previous)
        if not 0 <= self.view < len(replicas) or previous[self.view] is None:
            raise InvalidMessage(RefusalKind.FIRST_PRIMARY.error(replica=self.view))
        begins = Beginning(seq, root, self.view, previous, config.epoch + 1)
        after = replace(
            config,
            epoch=begins.epoch,
            members=tuple([members[name] for name in sorted(members)]),
            replicas=replicas,
            threshold=self.threshold,
            parameters=replace(config.parameters, n=len(replicas), begins=begins),
            genesis_root=None,
        )
        return replace(after, retired_keys=(config.retired_keys | config.keys) - after.keys)

    def validate_proposer(self, proposer: str, config: ClusterConfig) -> None:
        """Check that a card with a member's current administrator key is proposed by that member itself.

        Cards are public and never expire. Without this check, west could propose south's first card, which south really
        did sign, and thereby reinstate a stolen CA. Anyone can create a card with a different key, so approvers are
        expected to ask about such a card. Raises InvalidMessage.
        """
        if self.card is None:
            return
        member = config.member(self.card.member.name)
        if member is None:
            return
        if member.administrator == self.card.member.administrator and member.name != proposer:
            raise InvalidMessage(RefusalKind.CARD_OF_ANOTHER.error(member=member.name))

    def validate_keys(self, config: ClusterConfig) -> None:
        """Check that the card reuses no retired key, which may have been stolen, in any role. Raises InvalidMessage."""
        if self.card is not None and not config.retired_keys.isdisjoint(self.card.keys):
            raise InvalidMessage(RefusalKind.PUBLIC_KEY_RETIRED.error(member=self.card.member.name))

    def replicas_after(self, config: ClusterConfig) -> tuple[ReplicaEntry, ...]:
        """Return the replicas of the next epoch.

        A new replica gets the lowest free number. If a number remains free, the last replica is moved into it. Raises
        InvalidMessage if a new key has no proof of possession.
        """
        name, offered = ("", ()) if self.card is None else (self.card.member.name, self.card.replicas)
        places = [None if entry.member in (self.leaves, name) else entry for entry in config.replicas]
        new = []
        for replica in offered:
            number = config.number_of(replica.public_key)
            if number is None and replica.is_held_by(name):
                new.append(replica.entry(0, name))
            elif number is not None and config.replicas[number].member == name and places[number] is None:
                places[number] = replica.entry(number, name)
            else:
                raise InvalidMessage(RefusalKind.PUBLIC_KEY_NOT_HELD.error(member=name, key=replica.public_key.hex()))
        for entry in new:
            free = places.index(None) if None in places else len(places)
            places[free : free + 1] = [entry]
        while None in places:
            last = places.pop()
            if last is not None:
                places[places.index(None)] = last
        return tuple([structs.replace(entry, id=number) for number, entry in enumerate(places) if entry is not None])


def _require_own_authorities(member: Member, config: ClusterConfig) -> None:
    """Check that a member does not adopt another member's CA.

    Sessions last as long as their CA's key, and the sessions of a member that leaves must not outlive it.
    """
    keys = [authority.public_raw for authority in member.authorities]
    for authority in config.authorities:
        if authority.public_raw in keys and authority.member != member.name:
            raise InvalidMessage(RefusalKind.CA_OF_ANOTHER.error(member=member.name, other=authority.member))


def _require_enough_staying(n: int, previous: tuple[int | None, ...]) -> None:
    """Check that the next epoch works while its new replicas are down, and that a correct replica brings the state."""
    staying = len(previous) - previous.count(None)
    before = Quorums.of(n)
    if staying < Quorums.of(len(previous)).quorum:
        raise InvalidMessage(RefusalKind.TOO_FEW_STAY.error(staying=staying, replicas=len(previous)))
    if n - staying >= before.quorum - before.f:  # only this many correct replicas are sure to have the last checkpoint
        raise InvalidMessage(RefusalKind.TOO_MANY_LEAVE.error(leaving=n - staying, replicas=n))


def is_approval(config: ClusterConfig, name: str, digest: Digest, signature: bytes) -> bool:
    """Return whether the member's administrator signed a proposal's digest in the epoch of `config`."""
    member = config.member(name)
    return member is not None and verify(
        member.administrator, config.domain, MemberStatement.APPROVAL, digest, signature
    )


def approved_change(record: bytes, config: ClusterConfig) -> MemberChange:
    """Return the change in a signed proposal, checking that enough members approved it. Raises InvalidMessage."""
    try:
        proposal = PendingCommand.decode_signed(record)
    except ValueError:
        raise InvalidMessage(RefusalKind.CHANGE_MALFORMED.error()) from None
    if proposal.kind is not CommandKind.MEMBERS:
        raise InvalidMessage(RefusalKind.CHANGE_MALFORMED.error())
    signers = sum([is_approval(config, name, proposal.digest, signed) for name, signed in proposal.approvals.items()])
    if signers < config.threshold:
        raise InvalidMessage(f"{signers} members approved the change, expected at least {config.threshold}")
    return MemberChange.decode(proposal.command)
