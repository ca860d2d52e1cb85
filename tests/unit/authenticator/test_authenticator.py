"""The authenticator accepts a message only if every signature that it depends on is valid."""

from collections.abc import Callable
from typing import Any, ClassVar

import pytest
from msgspec.structs import replace

from bft.authenticator import Authenticator
from bft.common.codec import MessageType, decode_body, encode_body, encode_payload, message_type
from bft.common.codec.signer import KeySigner, RecentKeys, VerifiedStatements
from bft.consensus.scheduling.request_pool import ENTRY_BYTES
from bft.errors import InvalidMessage
from bft.protocol.messages import (
    Authenticated,
    Batch,
    Batches,
    CertifiedBatch,
    CheckpointCertificate,
    Commit,
    Evidence,
    FetchBatches,
    NewView,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    Proposal,
    Request,
    RequestKind,
    ShortNewView,
    StableCheckpoint,
    Status,
    ViewChange,
)
from bft.protocol.parameters import Parameters
from bft.sim.signatures.symbolic import nested, verified_in
from bft_crypto.keys import PrivateKey
from bft_crypto.signatures import Domain
from tests.unit.authenticator.messages import (
    BATCH,
    CLIENT_KEY,
    COMMITS,
    DOMAIN,
    HEADER,
    KEYS,
    LIMITS,
    MESSAGES,
    NEW_HEADER,
    NEW_VIEW,
    OTHER_COMMIT,
    PREPARES,
    REPLICA_KEYS,
    SIGNERS,
    STABLE,
    VIEW_CHANGES,
    D,
    N,
    forged,
    gate,
    open_at,
    request,
)


def refusal(message, authenticator=None):
    with pytest.raises(InvalidMessage) as caught:
        open_at(authenticator or gate(), message)
    return str(caught.value)


class TestGoodMessages:
    @pytest.mark.parametrize("name", MESSAGES)
    def test_a_correctly_signed_message_is_accepted(self, name):
        assert open_at(gate(), MESSAGES[name]) == MESSAGES[name]

    @pytest.mark.parametrize("message", [FetchBatches(3), Status(1, True, 2, 3, 4)])
    def test_message_types_that_need_no_signature_are_accepted(self, message):
        assert open_at(gate(), message) == message

    def test_checking_a_batch_against_its_header_is_left_to_the_core(self):
        proposal = Proposal(HEADER, Batch(1, BATCH.requests))
        assert proposal.batch.digest != HEADER.message.digest
        assert open_at(gate(), proposal) == proposal


NESTED_FORGERIES: dict[str, Callable[[], Any]] = {
    "header of a prepare": lambda: SIGNERS[0].sign(Prepare(forged(HEADER), 0)),
    "header of a proposal": lambda: Proposal(forged(HEADER), BATCH),
    "request of a proposal": lambda: Proposal(HEADER, Batch(1, (*BATCH.requests, forged(request(9))))),
    "commit of a certified batch": lambda: Batches((CertifiedBatch(BATCH, (*COMMITS[:2], forged(COMMITS[2]))),)),
    "first of evidence": lambda: Evidence(forged(COMMITS[0]), OTHER_COMMIT),
    "second of evidence": lambda: Evidence(COMMITS[0], forged(OTHER_COMMIT)),
    "vote of a stable checkpoint": lambda: StableCheckpoint(
        CheckpointCertificate((*STABLE.checkpoints[:2], forged(STABLE.checkpoints[2])))
    ),
    "checkpoint of a view-change": lambda: SIGNERS[0].sign(
        ViewChange(6, CheckpointCertificate((forged(STABLE.checkpoints[0]), *STABLE.checkpoints[1:])), (), 0)
    ),
    "header of a prepared certificate": lambda: SIGNERS[0].sign(
        ViewChange(6, STABLE, (PreparedCertificate(forged(HEADER), PREPARES),), 0)
    ),
    "prepare of a prepared certificate": lambda: SIGNERS[0].sign(
        ViewChange(6, STABLE, (PreparedCertificate(HEADER, (PREPARES[0], forged(PREPARES[1]))),), 0)
    ),
    "header within a prepare of a prepared certificate": lambda: SIGNERS[0].sign(
        ViewChange(
            6,
            STABLE,
            (PreparedCertificate(HEADER, (PREPARES[0], SIGNERS[2].sign(Prepare(forged(HEADER), 2)))),),
            0,
        )
    ),
    "view-change of a new-view": lambda: SIGNERS[2].sign(
        NewView(6, (*VIEW_CHANGES[:2], forged(VIEW_CHANGES[2])), (NEW_HEADER,), 2)
    ),
    "prepare within a new-view": lambda: SIGNERS[2].sign(
        NewView(
            6,
            (
                *VIEW_CHANGES[:2],
                SIGNERS[3].sign(
                    ViewChange(6, STABLE, (PreparedCertificate(HEADER, (forged(PREPARES[0]), *PREPARES[1:])),), 3)
                ),
            ),
            (NEW_HEADER,),
            2,
        )
    ),
    "header of a new-view": lambda: SIGNERS[2].sign(NewView(6, VIEW_CHANGES, (forged(NEW_HEADER),), 2)),
}


@pytest.mark.parametrize("name", MESSAGES)
def test_the_simulator_verifies_exactly_the_signatures_that_the_codec_verifies(name):
    """A stricter simulator once hid that a fetched proposal could contain forged requests."""
    simulated = list(verified_in(MESSAGES[name]))
    for statement in simulated:
        simulated += nested(statement.message)
    claims = decode_body(*encode_body(MESSAGES[name]), LIMITS).claims
    assert {each.signature for each in simulated} == {each.signature for _, each in claims}


class TestBodies:
    """Only a request that is covered by a certified digest does not need its signature verified."""

    def test_a_forged_request_changes_the_digest_by_which_a_body_is_fetched(self):
        assert Batch(1, (forged(request(9)),)).digest != Batch(1, (request(9),)).digest

    def test_a_forged_request_in_a_certified_batch_is_refused(self):
        """The COMMITs are for the batch's digest, which covers the requests' signatures."""
        first, *rest = BATCH.requests
        batch = Batch(BATCH.time_ns, (forged(first), *rest))
        assert "COMMITs from a quorum" in refusal(Batches((CertifiedBatch(batch, COMMITS),)))


class TestForgeries:
    @pytest.mark.parametrize("name", [n for n, m in MESSAGES.items() if isinstance(m, Authenticated)])
    def test_a_forged_outer_signature_is_rejected(self, name):
        assert "did not sign" in refusal(forged(MESSAGES[name]))

    @pytest.mark.parametrize("name", NESTED_FORGERIES)
    def test_a_forged_nested_signature_is_rejected(self, name):
        assert "did not sign" in refusal(NESTED_FORGERIES[name]())

    @pytest.mark.parametrize("name", NESTED_FORGERIES)
    def test_a_nested_forgery_is_rejected_even_when_the_other_signatures_are_cached(self, name):
        authenticator = gate()
        for message in MESSAGES.values():
            open_at(authenticator, message)
        assert "did not sign" in refusal(NESTED_FORGERIES[name](), authenticator)

    def test_a_forged_nested_statement_is_not_cached_as_verified(self):
        verified = VerifiedStatements(LIMITS.parameters)
        refusal(NESTED_FORGERIES["view-change of a new-view"](), gate(verified=verified))
        assert not verified.table(MessageType.VIEW_CHANGE).knows(
            VerifiedStatements.key(MessageType.VIEW_CHANGE, forged(VIEW_CHANGES[2]))
        )

    def test_a_refused_message_is_refused_every_time(self):
        authenticator = gate()
        for _ in range(3):
            assert "did not sign" in refusal(forged(COMMITS[0]), authenticator)

    def test_a_vote_signed_by_the_wrong_replica_is_rejected(self):
        vote = Commit(5, 9, D, 2)
        payload = encode_payload(vote)
        signature = KEYS[3].sign(DOMAIN.signing_input(MessageType.COMMIT, payload))
        assert "replica 2 did not sign" in refusal(Authenticated(vote, payload, signature))

    def test_a_pre_prepare_signed_by_a_backup_impersonating_the_primary_is_rejected(self):
        header = PrePrepare(5, 9, D, 1)  # replica 1 is the primary of view 5
        payload = encode_payload(header)
        signature = KEYS[2].sign(DOMAIN.signing_input(MessageType.PRE_PREPARE, payload))
        assert "did not sign" in refusal(SIGNERS[2].sign(Prepare(Authenticated(header, payload, signature), 2)))

    def test_a_pre_prepare_issued_by_a_backup_is_rejected(self):
        header = SIGNERS[2].sign(PrePrepare(5, 9, D, 2))
        assert "not the primary" in refusal(SIGNERS[2].sign(Prepare(header, 2)))


class TestDomains:
    @pytest.mark.parametrize("other", [Domain("demo-2", 7), Domain("demo-1", 8)], ids=["cluster", "epoch"])
    @pytest.mark.parametrize("name", [name for name in MESSAGES if name != "bodies"])  # not signed by a replica
    def test_a_message_signed_for_another_cluster_or_epoch_is_rejected(self, name, other):
        assert "did not sign" in refusal(MESSAGES[name], gate(other))

    def test_a_signature_for_one_message_type_is_invalid_for_another(self):
        """A header and a COMMIT with the same fields have the same payload; only the type distinguishes them."""
        header = SIGNERS[1].sign(PrePrepare(5, 9, D, 1))
        commit = Commit(5, 9, D, 1)
        assert encode_payload(commit) == header.payload
        authenticator = gate()
        open_at(authenticator, Proposal(header, Batch(0, ())))  # so that the header is cached
        assert "did not sign" in refusal(Authenticated(commit, header.payload, header.signature), authenticator)


class TestClientKeys:
    @pytest.mark.parametrize(
        "raw",
        [
            bytes(32),  # order 4
            b"\x01" + bytes(31),  # order 1
            (2**255 - 20).to_bytes(32, "little"),  # order 2
            (2**255 - 18).to_bytes(32, "little"),  # a second encoding of order 1
            b"\xff" * 32,
        ],
        ids=["order 4", "order 1", "order 2", "not canonical", "no point"],
    )
    def test_a_small_order_or_invalid_client_key_is_rejected(self, raw):
        message = Request(raw, 1, 1, 0, RequestKind.APPLICATION, (b"put",))
        statement = Authenticated(message, encode_payload(message), b"\x01" + bytes(63))
        assert "client key" in refusal(statement)
        assert "client key" in refusal(Proposal(HEADER, Batch(1, (statement,))))

    def test_a_request_signed_by_the_connected_client_is_accepted(self):
        kind, body = encode_body(request())
        assert kind is MessageType.REQUEST
        assert gate().open_request(CLIENT_KEY.public.raw, body) == request()

    def test_a_request_whose_client_does_not_match_the_connection_is_rejected(self):
        _, body = encode_body(request())
        with pytest.raises(InvalidMessage, match="key of the connection"):
            gate().open_request(KEYS[0].public.raw, body)

    def test_a_request_that_another_client_signed_is_refused(self):
        other = PrivateKey(b"d" * 32)
        _, body = encode_body(request(signer=KeySigner(other, DOMAIN)))
        with pytest.raises(InvalidMessage, match="the client did not sign"):
            gate().open_request(CLIENT_KEY.public.raw, body)


class TestConnections:
    @pytest.mark.parametrize("sender", [-1, N])
    def test_a_sender_that_does_not_exist_is_refused(self, sender):
        with pytest.raises(InvalidMessage, match="no replica"):
            gate().open_peer(sender, *encode_body(COMMITS[0]))

    @pytest.mark.parametrize("kind", [2, 8, 32, 33, 48, 49, 50, 99])
    def test_message_types_not_used_between_replicas_are_rejected(self, kind):
        with pytest.raises(InvalidMessage, match="type"):
            gate().open_peer(0, kind, b"\x90")

    def test_a_signed_statement_can_be_relayed_by_another_replica(self):
        assert open_at(gate(), COMMITS[0], sender=3) == COMMITS[0]


class TestVotes:
    def test_a_vote_that_is_still_needed_is_accepted(self):
        assert gate().open_vote(0, *encode_body(COMMITS[0]), lambda vote: False) == COMMITS[0]

    def test_a_vote_that_is_still_needed_has_its_signature_verified(self):
        with pytest.raises(InvalidMessage, match="did not sign"):
            gate().open_vote(0, *encode_body(forged(COMMITS[0])), lambda vote: False)

    def test_a_redundant_vote_is_dropped_without_verification(self):
        verified = VerifiedStatements(LIMITS.parameters)
        assert gate(verified=verified).open_vote(0, *encode_body(forged(PREPARES[0])), lambda vote: True) is None
        assert len(verified) == 0

    def test_a_checkpoint_passed_as_a_vote_is_rejected(self):
        with pytest.raises(InvalidMessage, match="expected a PREPARE or COMMIT"):
            gate().open_vote(0, *encode_body(STABLE.checkpoints[0]), lambda vote: True)


class TestWhatIsKnown:
    def test_no_signature_is_verified_twice(self):
        authenticator = gate()
        for _ in range(3):
            open_at(authenticator, NEW_VIEW)
        distinct = 1 + len(VIEW_CHANGES) + 1 + len(STABLE.checkpoints) + 1 + len(PREPARES)
        assert authenticator.verifications == distinct

    def test_a_prepare_with_a_cached_header_needs_only_one_verification(self):
        authenticator = gate()
        open_at(authenticator, PREPARES[0])
        verified_before = len(authenticator._verified)
        open_at(authenticator, PREPARES[1])
        assert (verified_before, len(authenticator._verified)) == (2, 3)

    def test_a_replica_does_not_verify_its_own_signatures(self):
        verified = VerifiedStatements(LIMITS.parameters)
        own = KeySigner(KEYS[0], DOMAIN, verified).sign(COMMITS[0].message)
        stranger, signer = gate(), gate(verified=verified)
        assert open_at(stranger, own) == open_at(signer, own)
        assert (stranger.verifications, signer.verifications) == (1, 0)

    def test_a_request_repeated_in_a_proposal_is_verified_once(self):
        authenticator = gate()
        open_at(authenticator, Proposal(HEADER, Batch(1, (request(1),) * 5)))
        assert authenticator.verifications == 2  # including the header

    def test_verification_stops_at_a_forged_outer_signature(self):
        authenticator = gate()
        refusal(Proposal(forged(HEADER), Batch(1, tuple(map(request, range(1, 6))))), authenticator)
        assert authenticator.verifications == 1

    def test_the_verification_cache_key_includes_the_message_type(self):
        assert len({VerifiedStatements.key(kind, COMMITS[0]) for kind in range(1, 9)}) == 8

    def test_the_cache_evicts_the_least_recently_used_keys(self):
        verified = RecentKeys(4)
        a, b, c, d, e = (bytes([i]) for i in range(5))
        for key in (a, b, c):
            verified.add(key)
        assert verified.knows(a)
        verified.add(d)
        verified.add(e)
        assert not verified.knows(b)
        assert verified.knows(a)

    @pytest.mark.parametrize("earlier", [0, 20_000, 50_000])
    def test_the_cache_can_hold_the_maximum_number_of_pending_requests(self, earlier):
        table = VerifiedStatements(Parameters(n=4)).table(MessageType.REQUEST)
        keys = [b"%d" % number for number in range(earlier + Parameters(n=4).pending_bytes_max // ENTRY_BYTES)]
        for key in keys:
            table.add(key)
        assert all(map(table.knows, keys[earlier:]))

    def test_a_flood_of_requests_does_not_evict_cached_votes(self):
        verified = VerifiedStatements(LIMITS.parameters)
        authenticator = gate(verified=verified)
        for vote in PREPARES:
            open_at(authenticator, vote)
        open_at(authenticator, StableCheckpoint(STABLE))
        for number in range(100_000):
            verified.table(MessageType.REQUEST).add(b"%d" % number)
        before = authenticator.verifications
        open_at(authenticator, VIEW_CHANGES[0])
        assert authenticator.verifications == before + 1

    def test_the_verification_cache_has_a_bounded_size(self):
        table = RecentKeys(10)
        for number in range(1, 30):
            table.add(b"%d" % number)
            assert min(number, 5) <= len(table) <= 10


class TestShortNewView:
    HELD: ClassVar = {vote.digest: vote for vote in VIEW_CHANGES}

    @staticmethod
    def body(new_view=NEW_VIEW, omitted=HELD, **changes):
        return encode_body(replace(ShortNewView.of(new_view, omitted), **changes))[1]

    @pytest.mark.parametrize("count", [1, 2, 3])
    def test_the_receiver_rebuilds_the_signed_new_view_byte_for_byte(self, count):
        omitted = list(self.HELD)[:count]
        assert gate().open_short_new_view(self.body(omitted=omitted), self.HELD) == NEW_VIEW

    def test_a_short_new_view_requires_verifying_only_the_new_signatures(self):
        authenticator = gate()
        for vote in VIEW_CHANGES:
            open_at(authenticator, vote)
        before = authenticator.verifications
        authenticator.open_short_new_view(self.body(), self.HELD)
        assert authenticator.verifications - before == 1 + len(NEW_VIEW.message.pre_prepares)

    def test_a_short_new_view_referencing_an_unknown_view_change_is_dropped_unverified(self):
        authenticator = gate()
        assert authenticator.open_short_new_view(self.body(), dict(list(self.HELD.items())[1:])) is None
        assert authenticator.verifications == 0

    def test_a_short_new_view_with_a_bad_signature_is_rejected(self):
        with pytest.raises(InvalidMessage, match="did not sign this NewView"):
            gate().open_short_new_view(self.body(forged(NEW_VIEW)), self.HELD)

    def test_a_short_new_view_carrying_a_forged_view_change_is_rejected(self):
        votes = (*VIEW_CHANGES[:2], forged(VIEW_CHANGES[2]))
        message = replace(NEW_VIEW.message, view_changes=votes)
        signed = KeySigner(KEYS[message.replica], DOMAIN).sign(message)
        with pytest.raises(InvalidMessage, match="did not sign this ViewChange"):
            gate().open_short_new_view(self.body(signed), self.HELD)

    def test_a_short_new_view_cannot_list_one_view_change_three_times(self):
        with pytest.raises(InvalidMessage, match="does not follow"):
            gate().open_short_new_view(self.body(digests=(VIEW_CHANGES[0].digest,) * 3), self.HELD)

    def test_a_short_new_view_cannot_carry_an_unlisted_view_change(self):
        body = self.body(digests=tuple(self.HELD)[:2], view_changes=(VIEW_CHANGES[2],))
        with pytest.raises(InvalidMessage, match="not part of"):
            gate().open_short_new_view(body, self.HELD)

    def test_a_short_new_view_never_reaches_the_core(self):
        with pytest.raises(InvalidMessage, match="not allowed between replicas"):
            gate().open_peer(0, MessageType.SHORT_NEW_VIEW, self.body())


class TestSigner:
    @pytest.mark.parametrize("name", [n for n, m in MESSAGES.items() if isinstance(m, Authenticated)])
    def test_a_statement_keeps_the_bytes_that_were_signed(self, name):
        statement = MESSAGES[name]
        kind = message_type(statement.message)
        assert statement.payload == encode_payload(statement.message)
        key = CLIENT_KEY if kind is MessageType.REQUEST else KEYS[statement.message.replica]
        assert statement.signature == key.sign(DOMAIN.signing_input(kind, statement.payload))


def test_an_authenticator_requires_the_key_of_every_replica():
    with pytest.raises(ValueError, match="4 replicas, got 3 keys"):
        Authenticator(DOMAIN, REPLICA_KEYS[:3], LIMITS)
