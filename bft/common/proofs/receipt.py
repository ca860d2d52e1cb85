"""Receipts, which prove that a named client's operation had a given result at a given sequence number and time.

A receipt contains the client's signed request, the signed batch results of f+1 replicas, and the epoch-change proofs
that lead to those replicas. Each batch result comes with the Merkle path from the request's outcome to the signed root.
A receipt for a past call contains a path to a journal checkpoint instead of the batch results.

The format is specified in docs/reference/files.md.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self, cast

from bft.common.codec import Limits, MessageType
from bft.common.codec.sizes import PATH_BYTES_MAX
from bft.common.codec.wire import blob, fixed, natural, text
from bft.common.config import ClusterConfig
from bft.common.proofs.envelope import (
    FILE_BYTES_MAX,
    SIGNATURE_BYTES,
    ProofFile,
    ProofKind,
    Provenance,
    blobs,
    flat_items,
    statement_in,
)
from bft.common.proofs.epochs import Epochs, keys_of
from bft.common.proofs.journal import JournalBatch, outcome_of
from bft.common.proofs.journal_path import FIELDS, JournalPath, SignedEntry, sides_of
from bft.errors import InvalidMessage, VerificationFailed
from bft.journal.records import NewOutcome
from bft.protocol.contract.results import NotOk, Ok, decode_result
from bft.protocol.messagepack import pack
from bft.protocol.messages import (
    SERVICE_KINDS,
    Authenticated,
    BatchResult,
    ClientKey,
    Outcome,
    ReplicaId,
    ReplyStatus,
    Request,
    RequestKind,
    Seq,
    SessionId,
)
from bft.protocol.quorum import Quorums
from bft_crypto import merkle
from bft_crypto.digests import DIGEST_SIZE
from bft_crypto.keys import InvalidKey, PublicKey
from bft_crypto.names import NAME_LENGTH_MAX
from bft_crypto.signatures import verify

_RESULTS_MAX: Final = 1 << 16
_VOUCHERS_MAX: Final = 1 << 12
_CLAIM_FIELDS: Final = 10  # before the vouchers, or the journal's path
_KIND: Final = ProofKind("a receipt", "bft-receipt", b"bft-receipt-v1")

# A reply without its outcome: the signed root, and the outcome's index, count and path under that root.
type SignedPath = tuple[Authenticated[BatchResult], int, int, bytes]


@dataclass(frozen=True, slots=True)
class Voucher:
    """A replica's attestation: a signed root, and the path from the outcome to the root."""

    payload: bytes  # the payload of a BATCH_RESULT
    signature: bytes
    sides: int  # bit i is set if the i-th sibling, counting from the leaf, is on the left
    path: bytes  # the siblings' hashes from leaf to root, 32 bytes each

    @classmethod
    def of(cls, signed: SignedPath) -> Self:
        """Create a voucher from a reply."""
        result, index, count, path = signed
        return cls(result.payload, result.signature, sides_of(index, count), path)


@dataclass(frozen=True, slots=True)
class Verified:
    """The facts proven by a receipt, as returned by `Receipt.verify`."""

    cluster: str
    fingerprint: str  #: The fingerprint of the cluster.toml that the file was verified against.
    epoch: int
    client: ClientKey
    name: str  #: The client's name, as certified when its session was opened.
    session: SessionId
    number: int  #: The number of the request within the session.
    position: int  #: The index of the operation in the request.
    operation: bytes
    is_query: bool  #: Whether the operation was answered by the service's `query` method, and so changed nothing.
    result: Ok | NotOk
    seq: Seq  #: The sequence number of the batch that executed the request.
    time_ns: int  #: The time of that batch on the primary's wall clock, in nanoseconds since 1970.
    signers: tuple[ReplicaId, ...]  #: The replicas that signed, in ascending order. There are at least f+1.
    members: tuple[str, ...]  #: The member that runs each of the signers.
    retired: tuple[ReplicaId, ...]  #: The signers whose keys are known to have been replaced or removed since.

    def __str__(self) -> str:
        said = self.result.value if isinstance(self.result, Ok) else f"error {self.result.code}"
        what = "query" if self.is_query else "operation"
        return (
            f"client {self.name!r} ({self.client.hex()}) of {self.cluster}: {what} {self.operation!r} had result "
            f"{said!r} at sequence number {self.seq}, signed by replicas {', '.join(map(str, self.signers))}"
        )


@dataclass(frozen=True, slots=True)
class Receipt(ProofFile):
    """A receipt for an operation, which can be verified offline. Do not trust any field until `verify` succeeds."""

    _kind = _KIND

    provenance: Provenance
    request: bytes  #: The payload of the REQUEST, exactly as the client signed it.
    signature: bytes  #: The client's signature.
    position: int  #: The index of the operation in the request.
    name: str
    seq: Seq
    time_ns: int
    results: tuple[bytes, ...]  #: The results of the request's operations, as reported by the replicas.
    vouchers: tuple[Voucher, ...]  #: The replicas' attestations, in ascending order of replica id.
    journal: JournalPath | None = None  #: The path to a journal checkpoint. It replaces the vouchers for a past call.

    # --- from and to bytes

    @classmethod
    def _decode_content(cls, content: bytes) -> Self:
        fields = flat_items(content, "content", at_least=_CLAIM_FIELDS + 1, at_most=_CLAIM_FIELDS + FIELDS)
        *provenance, request, signature, position, name, seq, time_ns, results = fields[:_CLAIM_FIELDS]
        proof = fields[_CLAIM_FIELDS:]
        if len(proof) not in (1, FIELDS):
            raise InvalidMessage(
                f"content has {len(fields)} items, expected {_CLAIM_FIELDS + 1} or {_CLAIM_FIELDS + FIELDS}"
            )
        journal = JournalPath.decode(proof) if len(proof) == FIELDS else None
        held = blobs(results, "results", at_least=1, at_most=_RESULTS_MAX)
        vouched = () if journal else blobs(proof[0], "vouchers", at_least=1, at_most=_VOUCHERS_MAX)
        return cls(
            provenance=Provenance.decode(*provenance),
            request=blob(request, "request", FILE_BYTES_MAX),
            signature=fixed(signature, "signature", SIGNATURE_BYTES),
            position=natural(position, "position"),
            name=text(name, "name", NAME_LENGTH_MAX),
            seq=natural(seq, "seq"),
            time_ns=natural(time_ns, "time"),
            results=held,
            vouchers=tuple([_decode_voucher(raw) for raw in vouched]),
            journal=journal,
        )

    def _fields(self) -> tuple[object, ...]:
        vouchers = tuple([pack((v.payload, v.signature, v.sides, v.path)) for v in self.vouchers])
        claim = self.request, self.signature, self.position, self.name, self.seq, self.time_ns, pack(self.results)
        return *self.provenance.fields(), *claim, *(self.journal or (pack(vouchers),))

    # --- proof

    def verify(self, cluster: ClusterConfig | Epochs | str | Path, *, kind: RequestKind | None = None) -> Verified:
        """Verify the receipt against the public keys of ``cluster``, and return the facts that it proves.

        ``cluster`` can be a configuration object, or the path of a cluster.toml or its directory. ``kind`` is the kind
        of request to expect. By default, the request must be a call or a query of the service.

        Raises VerificationFailed if the receipt is invalid, and ConfigurationError or EnvironmentFailure if ``cluster``
        cannot be loaded.
        """
        config, epochs = keys_of("a receipt", self.provenance, cluster)
        limits = Limits.of(config.parameters)
        request = self._verify_request(config, limits, kind)
        outcome = self._outcome(request)
        if self.journal is None:
            signers = self._verify_vouchers(outcome.leaf, config, limits)
        else:
            signers = _verify_journal(self.journal, outcome, config, epochs)
        epochs.validate_seq(config, self.seq, is_checkpoint=False)
        try:
            result = decode_result(self.results[self.position])
        except ValueError as error:
            raise VerificationFailed("the replicas signed a malformed result, which no service could return") from error
        return Verified(
            cluster=config.cluster,
            fingerprint=config.fingerprint,
            epoch=config.epoch,
            client=request.client,
            name=self.name,
            session=request.session,
            number=request.number,
            position=self.position,
            operation=request.operations[self.position],
            is_query=request.kind is RequestKind.QUERY,
            result=result,
            seq=self.seq,
            time_ns=self.time_ns,
            signers=signers,
            members=tuple([config.replicas[signer].member for signer in signers]),
            retired=epochs.retired(config, signers),
        )

    def _verify_request(self, config: ClusterConfig, limits: Limits, kind: RequestKind | None) -> Request:
        """Return the request, checking that the client signed it and that it contains the receipt's operation."""
        request = statement_in(MessageType.REQUEST, self.request, limits, Request)
        try:
            PublicKey(request.client)
        except InvalidKey as error:
            raise VerificationFailed(f"the client's key is invalid: {error}") from error
        signed = (self.request, self.signature)
        if not any(verify(request.client, domain, MessageType.REQUEST, *signed) for domain in config.domains):
            raise VerificationFailed(f"the request is not signed by client {request.client.hex()}")
        kinds = SERVICE_KINDS if kind is None else (kind,)
        if request.kind not in kinds:
            wanted = " or ".join([each.name for each in kinds])
            raise VerificationFailed(f"the request is of kind {request.kind.name}, not {wanted}")
        if self.position >= len(request.operations):
            raise VerificationFailed(f"the request has no operation {self.position}")
        if len(self.results) > len(request.operations):
            raise VerificationFailed("there are more results than operations")
        if self.position >= len(self.results):
            raise VerificationFailed(f"operation {self.position} of the request was not executed")
        return request

    def _outcome(self, request: Request) -> Outcome:
        """Reconstruct the outcome that the replicas must have signed."""
        signed = Authenticated(request, self.request, self.signature)
        claimed = NewOutcome(ReplyStatus.EXECUTED, self.name, self.results)
        return outcome_of(signed, claimed, seq=self.seq, time_ns=self.time_ns)

    def _verify_vouchers(self, leaf: bytes, config: ClusterConfig, limits: Limits) -> tuple[ReplicaId, ...]:
        """Check that at least f+1 replicas signed the outcome, and return their ids."""
        weak = Quorums.of(limits.n).weak
        if not weak <= len(self.vouchers) <= limits.n:
            raise VerificationFailed(
                f"{len(self.vouchers)} replicas vouch for the result, expected between {weak} and {limits.n}"
            )
        signers = tuple([_verify_voucher(voucher, leaf, config, limits) for voucher in self.vouchers])
        if len(set(signers)) < len(signers):
            raise VerificationFailed("a replica is counted twice")
        if list(signers) != sorted(signers):
            raise VerificationFailed("the replicas are not in ascending order")
        return signers


def make_receipt(
    epochs: Epochs,
    request: Authenticated[Request],
    outcome: Outcome,
    *,
    position: int,
    vouched: Iterable[SignedPath],
) -> Receipt | None:
    """Create the receipt for operation ``position`` from the first f+1 valid vouchers, or return None if too few.

    ``vouched`` must come from distinct replicas of the current epoch. A faulty one may have sent an invalid signature.
    """
    config = epochs.current
    limits = Limits.of(config.parameters)
    weak = Quorums.of(limits.n).weak
    leaf = outcome.leaf
    good: dict[ReplicaId, Voucher] = {}
    for signed in vouched:
        voucher = Voucher.of(signed)
        try:
            good[_verify_voucher(voucher, leaf, config, limits)] = voucher
        except VerificationFailed:
            continue
        if len(good) == weak:
            vouchers = tuple([good[signer] for signer in sorted(good)])
            return Receipt(
                provenance=epochs.provenance(config.epoch),
                request=request.payload,
                signature=request.signature,
                position=position,
                name=outcome.name,
                seq=outcome.seq,
                time_ns=outcome.time_ns,
                results=outcome.results,
                vouchers=vouchers,
            )
    return None


def calls_of(batch: JournalBatch, name: str) -> Iterator[int]:
    """Yield the indices of the calls and ordered queries that the batch executed for the client `name`."""
    for place, (request, outcome) in enumerate(zip(batch.batch.requests, batch.outcomes, strict=True)):
        is_executed = isinstance(outcome, Outcome) and outcome.status is ReplyStatus.EXECUTED and outcome.name == name
        if is_executed and request.message.kind in SERVICE_KINDS:
            yield place


def receipt_of_call(provenance: Provenance, signed: SignedEntry, batch: JournalBatch, place: int) -> Receipt:
    """Create a journal-based receipt for the first operation of a request whose index `calls_of` yielded."""
    request = batch.batch.requests[place]
    outcome = cast("Outcome", batch.outcomes[place])
    leaves = batch.outcome_leaves
    claim = request.payload, request.signature, 0, outcome.name, outcome.seq, outcome.time_ns, outcome.results
    return Receipt(provenance, *claim, (), JournalPath.of(signed, leaves, leaves.index(outcome.leaf)))


def _verify_journal(
    journal: JournalPath, outcome: Outcome, config: ClusterConfig, epochs: Epochs
) -> tuple[ReplicaId, ...]:
    """Check that a signed journal contains the outcome, and return its signers. Raises VerificationFailed."""
    entry, signers = journal.verify_entry(config, epochs)
    is_of_entry = (outcome.seq, outcome.time_ns) == (entry.seq, entry.time_ns)
    if not (is_of_entry and journal.leads(outcome.leaf, entry.outcomes)):
        raise VerificationFailed("the journal has no batch with this request, result, name, time and sequence number")
    return signers


def _verify_voucher(voucher: Voucher, leaf: bytes, config: ClusterConfig, limits: Limits) -> ReplicaId:
    """Check that the path leads to a signed root, and return the replica that signed it. Raises VerificationFailed."""
    result = statement_in(MessageType.BATCH_RESULT, voucher.payload, limits, BatchResult)
    signer = result.replica
    key = config.replica_keys[signer]
    if not verify(key, config.domain, MessageType.BATCH_RESULT, voucher.payload, voucher.signature):
        raise VerificationFailed(f"replica {signer} did not sign the batch result attributed to it")
    height = len(voucher.path) // DIGEST_SIZE
    # The root does not commit to the size of the tree. A full tree of this height has exactly the path's siblings.
    if not merkle.verify_inclusion(result.root, leaf, voucher.sides, 1 << height, voucher.path):
        raise VerificationFailed(
            f"replica {signer} signed no batch with this request, result, name, time and sequence number"
        )
    return signer


def _decode_voucher(raw: bytes) -> Voucher:
    payload, signature, sides, path = flat_items(raw, "voucher", at_least=4, at_most=4)
    if len(blob(path, "path", PATH_BYTES_MAX)) % DIGEST_SIZE:
        raise InvalidMessage(f"the length of a path must be a multiple of {DIGEST_SIZE} bytes, got {len(path)}")
    return Voucher(
        blob(payload, "batch result", FILE_BYTES_MAX),
        fixed(signature, "signature", SIGNATURE_BYTES),
        natural(sides, "sides"),
        path,
    )
