"""True and forged files of one cluster, on which `bft` and verify.html have to agree.

North, south, east and west found the cluster with one replica each.  Centre joins at 128.  South leaves at 256, and
centre's replica takes number 1.  North replaces its replica's and its administrator's key at 384.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from hashlib import sha512
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

import msgpack
from msgspec import structs
from nacl import bindings

from bft import kv
from bft.common.codec import MessageType, encode_payload
from bft.common.codec.signer import KeySigner
from bft.common.config import Address, ClusterConfig
from bft.common.config.cards import Card, CardReplica
from bft.common.config.cluster import KEY_VALUE
from bft.common.config.members import Member
from bft.common.config.policy import read_policy
from bft.common.proofs.changes import MemberChange
from bft.common.proofs.envelope import Provenance
from bft.common.proofs.epochs import Epochs, make_epoch_proof
from bft.common.proofs.event_receipt import EventReceipt
from bft.common.proofs.journal_path import JournalPath, SignedEntry
from bft.common.proofs.receipt import Receipt, Voucher
from bft.common.proofs.state_proof import StateProof
from bft.governance.pending_commands import CommandKind, PendingCommand
from bft.journal.entries import JournalEnd, JournalEntry
from bft.journal.notes import JournalCheckpoint, origin_of
from bft.journal.records import JournalEvent
from bft.kv.records import next_entry
from bft.ops.evidence_file import EvidenceFile
from bft.protocol import messages as m
from bft.protocol.contract.results import encode_error, encode_ok
from bft.protocol.messagepack import pack
from bft.protocol.parameters import SECOND, Parameters
from bft.protocol.quorum import Quorums
from bft.state.system_records import SystemRecord
from bft.state.tree_keys import application_key
from bft_crypto import merkle
from bft_crypto.ca import CertificateAuthority
from bft_crypto.digests import sha256, tagged
from bft_crypto.keys import PrivateKey
from bft_crypto.signatures import MemberStatement, sign
from tests.helpers.execution.restored import snapshot_of

FOUNDERS = ("north", "south", "east", "west")
TIME_NS = 1_800_000_000 * SECOND + 1  # more digits than a JavaScript number has
PUT = kv.encode_put(b"orders/1042", b"40 t of wheat at 231 EUR")
STORED = encode_ok(pack(17))
HOSTILE = '<img src=x onerror="document.title=1">\u202e\n'
PAID = JournalEvent(b"s" * 16, 6, 0, 0, b"entries/south/", b'{"amount":30,"reason":"from north for invoice-17"}')
_CLIENT_SEED = b"c" * 32
_CLIENT = PrivateKey(_CLIENT_SEED)
_NOWHERE = (Address("127.0.0.1", 1),) * 3
_A, _B = b"a" * 32, b"b" * 32
_ORDER = 2**252 + 27742317777372353535851937790883648493
_NEUTRAL = (1).to_bytes(32, "little")
_OF_ORDER_TWO = (2**255 - 20).to_bytes(32, "little")


class Vector(NamedTuple):
    """The files that a verifier gets, and the verdict."""

    proof: bytes
    cluster: bytes
    epochs: bytes | None
    refusal: str | None  # a pattern matching both verifiers' errors, or None if the proof is valid
    says: tuple[str, ...]  # parts of the page's text


class Consortium:
    """Has every key that any member ever had."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._keys: dict[bytes, PrivateKey] = {}
        cards = [self.card(name) for name in FOUNDERS]
        members = tuple(sorted([card.member for card in cards], key=lambda member: member.name))
        replicas = tuple(card.replicas[0].entry(number, card.member.name) for number, card in enumerate(cards))
        first = ClusterConfig("trade-3f9a2c1b", 0, KEY_VALUE, members, replicas, Parameters(n=4), threshold=3)
        self.toml = first.dump().encode()
        # As founded, except that north runs replicas 0 and 1.
        self.lopsided = replace(
            first, replicas=(replicas[0], structs.replace(replicas[1], member="north"), *replicas[2:])
        )
        self.joining = MemberChange(4, card=self.card("centre"))
        self.epochs = Epochs((first,))
        for change in (self.joining, MemberChange(3, leaves="south"), MemberChange(3, 1, card=self.card("north"))):
            self.epochs = self.epochs.extended((self.epoch_proof(self.epochs.current, change),))
        self.configs = self.epochs.configs
        self.epochs.save(directory / "known")
        self.known = (directory / "known").read_bytes()

    def key(self) -> PrivateKey:
        key = PrivateKey(sha256(b"%d" % len(self._keys)))
        return self._keys.setdefault(key.public.raw, key)

    def card(self, name: str, *, replicas: Sequence[CardReplica] | None = None) -> Card:
        """A card on which all keys are new."""
        administrator = self.key()
        authority = CertificateAuthority.create(self._directory / administrator.public.hex(), name).public
        offered = [CardReplica.new(self.key(), name, *_NOWHERE)] if replicas is None else replicas
        return Card.signed(Member(name, administrator.public.raw, (authority,)), offered, administrator, made_ns=1)

    def sign(self, config: ClusterConfig, statement: Any, *, by: int | None = None) -> m.Authenticated[Any]:
        key = self._keys[config.replica_keys[statement.replica if by is None else by]]
        return KeySigner(key, config.domain).sign(statement)

    def certificate(
        self, config: ClusterConfig, seq: int, root: bytes, signers: Sequence[int] | None = None
    ) -> m.CheckpointCertificate:
        chosen = range(Quorums.of(len(config.replicas)).quorum) if signers is None else signers
        return m.CheckpointCertificate(tuple(self.sign(config, m.Checkpoint(seq, root, each)) for each in chosen))

    def proposal(
        self, config: ClusterConfig, change: MemberChange, *, approvals: int | None = None, kind=CommandKind.MEMBERS
    ) -> PendingCommand:
        proposal = PendingCommand("north", TIME_NS, TIME_NS + SECOND, kind, change.encode())
        for member in config.members[: config.threshold if approvals is None else approvals]:
            key = self._keys[member.administrator]
            proposal.approvals[member.name] = sign(key, config.domain, MemberStatement.APPROVAL, proposal.digest)
        return proposal

    def epoch_proof(
        self,
        config: ClusterConfig,
        change: MemberChange | PendingCommand | bytes,
        *,
        signers: Sequence[int] | None = None,
        early: int = 0,
    ) -> bytes:
        """`change` may also be a proposal or its record.  `early` is the checkpoint's distance from the end."""
        proposal = self.proposal(config, change) if isinstance(change, MemberChange) else change
        end = 128 * (config.epoch + 1) + early
        record = end.to_bytes(8) + (proposal if isinstance(proposal, bytes) else proposal.signed_record())
        state = snapshot_of({SystemRecord.NEXT_EPOCH.tree_key(): record, b"other": b"record"})
        return make_epoch_proof(self.certificate(config, end - early, state.root, signers), state)

    def receipt(
        self,
        epoch: int | Epochs = 0,
        request: m.Authenticated[m.Request] | None = None,
        *,
        results: tuple[bytes, ...] = (STORED,),
        signers: Sequence[int] = (0, 1),
        seq: int = 100,
        name: str = "north/alice",
    ) -> Receipt:
        """`epoch` is a number, or an alternative chain of epochs whose last epoch signs."""
        epochs, config = (epoch, epoch.current) if isinstance(epoch, Epochs) else (self.epochs, self.configs[epoch])
        request = request or self.request(PUT)
        client, status = request.message.client, m.ReplyStatus.EXECUTED
        outcome = m.Outcome(
            client=client,
            session=7,
            number=1,
            request_digest=request.digest,
            seq=seq,
            status=status,
            results=results,
            name=name,
            time_ns=TIME_NS,
        )
        root, paths = merkle.all_proofs([_A, _B, outcome.leaf, _A, _B])
        signed = [self.sign(config, m.BatchResult(0, seq, root, signer)) for signer in signers]
        vouchers = tuple(Voucher.of((each, 2, 5, paths[2])) for each in signed)
        provenance = epochs.provenance(config.epoch)
        return Receipt(
            provenance=provenance,
            request=request.payload,
            signature=request.signature,
            position=0,
            name=name,
            seq=seq,
            time_ns=TIME_NS,
            results=results,
            vouchers=vouchers,
        )

    def request(self, *operations: bytes, epoch: int = 0, kind=m.RequestKind.APPLICATION) -> m.Authenticated[m.Request]:
        return KeySigner(_CLIENT, self.configs[epoch].domain).sign(
            m.Request(_CLIENT.public.raw, 7, 1, 0, kind, operations)
        )

    def note(self, epoch: int, claim: JournalCheckpoint, signers: Sequence[int]) -> bytes:
        keys = [self.configs[epoch].replica_keys[signer] for signer in signers]
        return claim.note([(key, self._keys[key].sign(claim.text)) for key in keys])

    def journal(
        self,
        leaf: bytes,
        *,
        epoch: int = 0,
        size: int = 104,
        at: int = 100,
        signers: Sequence[int] = (0, 1),
        encode: Callable[[JournalEntry], bytes] = JournalEntry.encode,
        **fields: Any,
    ) -> JournalPath:
        """The leaf is among both the outcomes and the events of entry `at`, unless `fields` say otherwise."""
        leaves = [_A, _B, leaf, _A, _B]
        root = merkle.root(leaves)
        entry = encode(
            JournalEntry(
                epoch=epoch,
                seq=at,
                time_ns=TIME_NS,
                clock_ns=1,
                next_offset=9,
                record_bytes=1,
                record=_A,
                batch=_A,
                outcomes=root,
                events=root,
            )._replace(**fields)
        )
        tree, proofs = merkle.all_proofs([entry if seq == at else b"%d" % seq for seq in range(1, size + 1)])
        note = self.note(epoch, JournalCheckpoint(origin_of(self.configs[0].cluster), size, tree), signers)
        return JournalPath.of(SignedEntry(note, entry, proofs[at - 1]), leaves, 2)

    def afterwards(self, receipt: Receipt | None = None, **journal: Any) -> Receipt:
        """The same claim, with a path to a journal checkpoint."""
        r = receipt or self.receipt()
        request = sha256(r.request + r.signature)
        outcome = m.Outcome(
            client=_CLIENT.public.raw,
            session=7,
            number=1,
            request_digest=request,
            seq=r.seq,
            status=m.ReplyStatus.EXECUTED,
            results=r.results,
            name=r.name,
            time_ns=TIME_NS,
        )
        provenance = self.epochs.provenance(journal.get("epoch", 0))
        return replace(r, provenance=provenance, vouchers=(), journal=self.journal(outcome.leaf, **journal))

    def event(self, leaf: bytes = PAID.leaf, **journal: Any) -> EventReceipt:
        return EventReceipt(self.epochs.provenance(journal.get("epoch", 0)), leaf, self.journal(leaf, **journal))

    def state_proof(
        self, key: bytes, *, epoch: int = 0, seq: int = 128, signers: Sequence[int] | None = None
    ) -> StateProof:
        config = self.configs[epoch]
        certificate = self.certificate(config, seq, STATE.root, signers)
        proof = StateProof.of(config, certificate, STATE, key, kv.KeyValue().referred_key)
        return replace(proof, provenance=self.epochs.provenance(epoch))

    def evidence(self, first: Any, second: Any, *, epoch: int = 0) -> EvidenceFile:
        """Statements that are not signed yet get the signature of the replica that they name."""
        config = self.configs[epoch]
        signed = [each if isinstance(each, m.Authenticated) else self.sign(config, each) for each in (first, second)]
        return EvidenceFile.of(self.epochs.provenance(epoch), m.Evidence(*signed))

    def prepared(self, view: int, seq: int, digest: bytes, backups: Sequence[int] = (2, 3)) -> m.PreparedCertificate:
        header = self.sign(self.configs[0], m.PrePrepare(view, seq, digest, view % 4))
        return m.PreparedCertificate(header, tuple(self.sign(self.configs[0], m.Prepare(header, b)) for b in backups))

    def true(self, file: Any, *says: str, knows: bool = False, cluster: bytes | None = None) -> Vector:
        """`knows`: the verifier has cluster.epochs."""
        data = file if isinstance(file, bytes) else file.encode()
        return Vector(data, cluster or self.toml, self.known if knows else None, None, says)

    def forged(self, file: Any, refusal: str, *, knows: bool = False) -> Vector:
        return self.true(file, "This file proves nothing", knows=knows)._replace(refusal=refusal)


_LONG = b"long " * 100
_CONTENT = {b"k%03d" % i: next_entry(None, 2 << 16, b"value %d" % i, 0, b"") for i in range(0, 400, 2)} | {
    b"kexpiring": next_entry(None, 3 << 16, b"soon gone", TIME_NS, b"north/alice"),
    b"kshort": bytes(40),
    b"klong": next_entry(None, 4 << 16, _LONG, 0, b""),
    b"v" + (4 << 16).to_bytes(8): _LONG,
    b"v" + (5 << 16).to_bytes(8): _LONG.upper(),
}
_CLOCK = SystemRecord.WALL_CLOCK.tree_key()
STATE = snapshot_of({application_key(key): value for key, value in _CONTENT.items()} | {_CLOCK: TIME_NS.to_bytes(8)})

Named = Iterator[tuple[str, Vector]]


def make_vectors(directory: Path) -> dict[str, Vector]:
    """All vectors, keyed by description."""
    world = Consortium(directory)
    parts = (_receipts, _forged_receipts, _signatures, _epochs, _forged_changes, _state_proofs, _evidence, _files)
    return {name: vector for part in (*parts, _afterwards, _events, _journals) for name, vector in part(world)}


def mended(file: bytes, content: bytes) -> bytes:
    """The file with different content, and the checksum that a forger would compute."""
    magic, version, _, _ = msgpack.unpackb(file)
    tag = b"bft-evidence-file-v1" if magic == "bft-evidence" else magic.encode() + b"-v1"
    return pack((magic, version, content, tagged(tag, content)))


def _receipts(w: Consortium) -> Named:
    def answered(operation: bytes, answer: object) -> Receipt:
        return w.receipt(0, w.request(operation), results=(encode_ok(msgpack.packb(answer)),))

    asked = 'to set the key "orders/1042" to "40 t of wheat at 231 EUR"'
    vouched = "north (replica 0) and south (replica 1)"
    yield "a put", w.true(w.receipt(), "north/alice", asked, "revision 17", "2027-01-15 08:00:00 UTC", vouched)
    entry = [b"held", 5, 2, 3, None, -9]
    yield "a get", w.true(answered(kv.encode_get(b"k"), entry), '"held", written in revision 5')
    yield "a get of nothing", w.true(answered(kv.encode_get(b"\xff"), None), "key 0xff", "no such key")
    yield "a delete", w.true(answered(kv.encode_delete(b"k"), [True, 6]), "deleted, in revision 6")
    swap = kv.encode_cas(b"k", None, b"new")
    yield (
        "a swap",
        w.true(answered(swap, [False, 6, entry]), "if the key holds nothing", 'not done: the key held "held"'),
    )
    yield "the last opcode", w.true(answered(kv.encode_import_end(4), 4), "import_end with [4]")
    refused = w.receipt(results=(encode_error("denied", "not your key"),))
    yield "a refused put", w.true(refused, "refused, and nothing changed: denied: not your key")
    with_fields = w.receipt(results=(encode_error("compacted", 'bft:compacted {"oldest":9,"revision":2}'),))
    yield "a refusal with fields", w.true(with_fields, "compacted: compacted (oldest: 9, revision: 2)")
    bundle = w.receipt(0, w.request(kv.encode_get(b"k"), PUT), results=(encode_ok(b"\xc0"), STORED))
    yield "the second operation", w.true(replace(bundle, position=1), asked)
    query = w.receipt(0, w.request(kv.encode_get(b"k"), kind=m.RequestKind.QUERY), results=(encode_ok(b"\xc0"),))
    yield "a query", w.true(query, "this query, which changed nothing")
    yield "all replicas vouch", w.true(w.receipt(signers=range(4)), "east (replica 2) and west (replica 3)")
    hostile = w.receipt(0, w.request(kv.encode_put(HOSTILE.encode(), b"")), name=HOSTILE)
    yield "hostile text", w.true(hostile, '<img src=x onerror="document.title=1">\\u{202e}\\u{a}')
    own_service = w.toml.replace(KEY_VALUE.encode(), b"bank:Bank")
    paid = w.receipt(0, w.request(b"pay 5"), results=(encode_ok(b"7"),))
    yield "another service", w.true(paid, '"pay 5"', '"7"', cluster=own_service)
    alone = w.lopsided.dump().encode()
    yield "one member alone", w.true(w.receipt(), "north (replicas 0 and 1)", "only that member's word", cluster=alone)


def _forged_receipts(w: Consortium) -> Named:
    true, other = w.receipt(), w.request(kv.encode_put(b"orders/1042", b"nothing"))
    first, second = true.vouchers
    unsigned = "signed no batch"
    changes: dict[str, tuple[dict[str, Any], str]] = {
        "too few signers": ({"vouchers": (first,)}, "1 replicas vouch"),
        "a signer twice": ({"vouchers": (first, first)}, "counted twice"),
        "signers out of order": ({"vouchers": (second, first)}, "ascending"),
        "a signer's bad signature": ({"vouchers": (first, replace(second, signature=first.signature))}, "did not sign"),
        "a signer that is no replica": (
            {"vouchers": (first, replace(second, payload=pack((0, 1, _A, 4))))},
            "no replica 4",
        ),
        "another path": ({"vouchers": (first, replace(second, sides=second.sides ^ 1))}, unsigned),
        "sides beyond the path": ({"vouchers": (first, replace(second, sides=second.sides + 8))}, f"{unsigned}|path"),
        "another name": ({"name": "south/alice"}, unsigned),
        "another time": ({"time_ns": TIME_NS + 1}, unsigned),
        "another sequence number": ({"seq": 101}, unsigned),
        "another result": ({"results": (encode_ok(pack(18)),)}, unsigned),
        "another operation": ({"request": other.payload}, "not signed by client"),
        "another signed operation": ({"request": other.payload, "signature": other.signature}, unsigned),
        "an operation that is not there": ({"position": 1}, "no operation 1"),
        "another cluster": ({"provenance": Provenance("other", 0)}, "of cluster .other."),
    }
    for name, (fields, refusal) in changes.items():
        yield name, w.forged(replace(true, **fields), refusal)
    yield "an operation left over", w.forged(replace(w.receipt(0, w.request(PUT, PUT)), position=1), "not executed")
    yield "more results than operations", w.forged(w.receipt(results=(STORED, STORED)), "more results")
    yield "a result that is none", w.forged(w.receipt(results=(b"\x02",)), "no service could return")
    yield "a registration", w.forged(w.receipt(0, w.request(PUT, kind=m.RequestKind.REGISTER)), "of kind")
    yield "a no-op", w.forged(w.receipt(0, w.request(PUT, kind=m.RequestKind.NO_OP)), "of kind")
    yield "a request from a later epoch", w.forged(w.receipt(0, w.request(PUT, epoch=1)), "not signed by client")


def _afterwards(w: Consortium) -> Named:
    true, absent = w.afterwards(), "has no batch with this request"
    yield "a put afterwards", w.true(true, "north/alice", "revision 17", "at sequence number 100")
    yield "a put afterwards, after three changes", w.true(w.afterwards(epoch=3, size=400), "centre (replica 1)")
    other = w.request(kv.encode_put(b"orders/1042", b"nothing"))
    changes: dict[str, tuple[dict[str, Any], str]] = {
        "name": ({"name": "south/alice"}, absent),
        "time": ({"time_ns": TIME_NS + 1}, absent),
        "sequence number": ({"seq": 101}, absent),
        "result": ({"results": (encode_ok(pack(18)),)}, absent),
        "operation": ({"request": other.payload}, "not signed by client"),
        "signed operation": ({"request": other.payload, "signature": other.signature}, absent),
    }
    for name, (fields, refusal) in changes.items():
        yield f"afterwards another {name}", w.forged(replace(true, **fields), refusal)
    yield "an outcome in a later batch", w.forged(w.afterwards(at=101), absent)
    yield "an outcome in a batch of another time", w.forged(w.afterwards(time_ns=1), absent)
    yield "an outcome among the events", w.forged(w.afterwards(outcomes=_A), absent)
    yield (
        "a no-op afterwards",
        w.forged(w.afterwards(w.receipt(0, w.request(PUT, kind=m.RequestKind.NO_OP))), "of kind"),
    )
    fields = msgpack.unpackb(msgpack.unpackb(true.encode())[2])
    yield "half a path to the journal", w.forged(mended(true.encode(), pack(fields[:13])), "13 items|malformed")


def _events(w: Consortium) -> Named:
    def event(**fields: Any) -> EventReceipt:
        return w.event(PAID._replace(**fields).leaf)

    true, absent = w.event(), "has no such event"
    yield "an event", w.true(true, PAID.data.decode(), "'entries/south/', at offset 6", "2027-01-15 08:00:00 UTC")
    yield "an event after three changes", w.true(w.event(epoch=3, size=400), "centre (replica 1)")
    yield "an event of a timer", w.true(event(request=-1))
    yield "an empty event", w.true(event(topic=b"", data=b""), "The event: ''")
    yield "an event that is no text", w.true(event(topic=b"\xff", data=b"\xfe\0"), "0xff", "0xfe00")
    yield "a hostile event", w.true(event(topic=HOSTILE.encode(), data=HOSTILE.encode()), "\\u202e\\n'")
    yield "an event with the largest numbers", w.true(event(offset=2**64 - 1, operation=2**32 - 1), str(2**64 - 1))
    yield "an event of many brackets", w.true(event(data=b"[" * 30_000 + b"]" * 30_000), "(truncated: ")
    for name, value in {"salt": bytes(16), "offset": 7, "request": 1, "topic": b"entries/east/", "data": b"{}"}.items():
        changed: dict[str, Any] = {name: value}
        yield f"an event with another {name}", w.forged(replace(true, leaf=PAID._replace(**changed).leaf), absent)
    yield "an event among the outcomes", w.forged(w.event(events=_A), absent)
    for name, leaf in {"nothing": b"", "half a head": PAID.leaf[:33], "half a topic": PAID.leaf[:40]}.items():
        yield f"a signed event with {name}", w.forged(w.event(leaf), "no service could emit")


def _journals(w: Consortium) -> Named:
    """The path from a leaf to the checkpoint, which both kinds of receipt share."""
    true = w.event()
    path, too_few, absent = true.journal, "1 replicas of epoch 0 signed", "has no such entry"
    text, lines = path.note.split(b"\n\n")
    first, second = lines.splitlines(keepends=True)
    forged = second[:-20] + first[-20:]
    stranger = w.event(epoch=1, signers=(4,)).journal.note.split(b"\n\n")[1]
    spare_bits = second[:-3] + bytes([second[-3] + 1]) + b"=\n"
    notes = {
        "one line": (first, too_few),
        "a line twice": (first * 2, too_few),
        "a line of a later replica": (first + stranger, too_few),
        "a forged line": (first + forged, "replica 1 did not sign"),
        "a forged line beside good ones": (lines + forged, "replica 1 did not sign"),
        "a short line": (first + second[:-5] + b"\n", "did not sign|only its signers' lines"),
        "lines out of order": (second + first, "only its signers' lines"),
        "a line again": (lines + second, "only its signers' lines"),
        "a stranger's line too": (lines + stranger, "only its signers' lines"),
        "a witness's line too": (lines + "\u2014 witness AAAAAAAA\n".encode(), "only its signers' lines"),
        "spare bits in a line": (first + spare_bits, "only its signers' lines"),
        "no last line feed": (lines[:-1], "not a signed note"),
        "no line": (b"", "not a signed note|only its signers' lines"),
    }
    changes: dict[str, tuple[dict[str, Any], str]] = {
        **{name: ({"note": text + b"\n\n" + some}, refusal) for name, (some, refusal) in notes.items()},
        "another size": ({"note": path.note.replace(b"\n104\n", b"\n103\n")}, "did not sign"),
        "a size with a zero": ({"note": path.note.replace(b"\n104\n", b"\n0104\n")}, "not a signed note"),
        "a byte order mark": ({"note": b"\xef\xbb\xbf" + path.note}, "not a signed note"),
        "another cluster's note": ({"note": w.note(0, JournalCheckpoint("bft/x", 104, _A), (0, 1))}, "to bft/x, not"),
        "another time": ({"entry": JournalEntry.decode(path.entry)._replace(time_ns=1).encode()}, absent),
        "a short inclusion proof": ({"inclusion": path.inclusion[:-32]}, absent),
        "a long inclusion proof": ({"inclusion": path.inclusion + _A}, absent),
        "other sides": ({"sides": path.sides ^ 1}, "no such event"),
        "sides beyond the path": ({"sides": path.sides + 8}, "no such event|path"),
        "a byte after the path": ({"path": path.path + b"x"}, "no such event|path"),
    }
    for name, (fields, refusal) in changes.items():
        yield f"a journal with {name}", w.forged(replace(true, journal=path._replace(**fields)), refusal)
    odd: dict[str, tuple[dict[str, Any], str | None]] = {  # all properly signed
        "all lines": ({"signers": range(4)}, None),
        "one entry": ({"size": 1, "at": 1}, None),
        "the entry at its end": ({"size": 97, "at": 97}, None),
        "a state's root": ({"state": _A}, None),
        "a journal before it": ({"state": _A, "follows": JournalEnd(5, _B)}, None),
        "the last time of all": ({"time_ns": 2**64 - 1}, None),
        "an entry out of its place": ({"seq": 99}, absent),
        "an entry 0": ({"size": 1, "at": 1, "seq": 0}, absent),
        "an entry beyond its end": ({"size": 1, "at": 1, "seq": 2**64 - 1}, absent),
        "a longer entry": ({"encode": lambda entry: entry.encode() + b"x"}, "174 bytes"),
        "an entry of a later format": ({"encode": lambda entry: b"\2" + entry.encode()[1:]}, "has format 2"),
        "lines before their epoch": ({"epoch": 2, "size": 255}, "that epoch began at 256"),
        "lines at their epoch's beginning": ({"epoch": 2, "size": 256}, None),
    }
    for name, (journal, reason) in odd.items():
        file = w.event(**journal)
        yield f"a signed journal with {name}", w.true(file) if reason is None else w.forged(file, reason)
    yield "retired lines within their epoch", w.true(w.event(size=128), "Retired keys signed this", knows=True)
    yield "retired lines beyond their epoch", w.forged(w.event(size=129), "that epoch ended at 128", knows=True)
    old = replace(w.event(size=400), provenance=w.epochs.provenance(3))
    yield "old lines in a later epoch", w.forged(old, "0 replicas of epoch 3 signed")


def _signatures(w: Consortium) -> Named:
    """Requests whose signatures satisfy the equation of Ed25519, but not the rules of `bft_crypto.verifier`."""
    pruned = int.from_bytes(sha512(_CLIENT_SEED).digest()[:32], "little") & (2**254 - 8) | 2**254

    def signed(key: bytes, secret: int, nonce: int) -> m.Authenticated[m.Request] | None:
        """Return None if the hash is odd, because an order-two component in the key then breaks the equation."""
        request = m.Request(key, 7, 1, 0, m.RequestKind.APPLICATION, (PUT,))
        payload = encode_payload(request)
        r = bindings.crypto_scalarmult_ed25519_base_noclamp(nonce.to_bytes(32, "little")) if nonce else _NEUTRAL
        data = w.configs[0].domain.signing_input(MessageType.REQUEST, payload)
        k = int.from_bytes(sha512(r + key + data).digest(), "little") % _ORDER
        s = (nonce + k * secret) % _ORDER
        return None if k % 2 and nonce else m.Authenticated(request, payload, r + s.to_bytes(32, "little"))

    def receipt(key: bytes, secret: int, first_nonce: int = 1) -> Receipt:
        return w.receipt(0, next(filter(None, (signed(key, secret, nonce) for nonce in count(first_nonce)))))

    public = _CLIENT.public.raw
    yield "a signature made by hand", w.true(receipt(public, pruned))
    yield "the neutral element as the key", w.forged(receipt(_NEUTRAL, 0), "the client's key")
    yield "a key of small order", w.forged(receipt(_OF_ORDER_TWO, 0), "the client's key")
    mixed = bindings.crypto_core_ed25519_add(public, _OF_ORDER_TWO)
    yield "a key of mixed order", w.forged(receipt(mixed, pruned), "the client's key")
    yield "the neutral element as R", w.forged(receipt(public, pruned, 0), "not signed by client")
    true = w.request(PUT)
    large = true.signature[:32] + (int.from_bytes(true.signature[32:], "little") + _ORDER).to_bytes(32, "little")
    yield "S beyond the order", w.forged(w.receipt(0, structs.replace(true, signature=large)), "not signed by client")


def _epochs(w: Consortium) -> Named:
    first, proofs = w.configs[0], w.epochs.proofs
    latest = w.receipt(3, w.request(PUT, epoch=2), seq=400)
    story = "centre joined (epoch 1); south left (epoch 2); north changed its card (epoch 3)"
    yield "after a member joined", w.true(w.receipt(1, signers=(3, 4)), "west (replica 3) and centre (replica 4)")
    yield "after three changes", w.true(latest, "north (replica 0) and centre (replica 1)", story)
    yield "after three known changes", w.true(latest, story, knows=True)
    bare = replace(latest, provenance=Provenance(first.cluster, 3))
    yield "known changes without proofs", w.true(bare, story, knows=True)
    yield "unknown changes without proofs", w.forged(bare, "in epoch 3")
    for name, carried, refusal in (
        ("the first proof is missing", proofs[1:], "in epoch 3"),
        ("proofs out of order", (proofs[0], proofs[2], proofs[1]), "replicas signed|did not sign"),
        ("more proofs than epochs", (*proofs, proofs[2]), "epoch-change proofs"),
    ):
        yield name, w.forged(replace(latest, provenance=Provenance(first.cluster, 3, carried)), refusal)
    yield "old keys in a later epoch", w.forged(replace(w.receipt(), provenance=latest.provenance), "did not sign")
    yield "retired keys within their epoch", w.true(w.receipt(seq=128), "Retired keys signed this", knows=True)
    yield "retired keys beyond their epoch", w.forged(w.receipt(seq=129), "that epoch ended at 128", knows=True)
    yield (
        "an end that the verifier does not know",
        w.true(w.receipt(seq=129), "Only the cluster's current cluster.epochs"),
    )
    rival = Epochs((first,)).extended((w.epoch_proof(first, MemberChange(1, card=w.card("rival"))),))
    yield "a conflicting change", w.forged(w.receipt(rival), "conflicts with the known epoch 1", knows=True)
    same = Epochs((first,)).extended((w.epoch_proof(first, w.joining, signers=(1, 2, 3)),))
    yield "another quorum's proof of a known change", w.true(w.receipt(same), knows=True)


def _forged_changes(w: Consortium) -> Named:
    """Receipts by the replicas of epoch 1, with a bad proof of that epoch."""
    first, joining, card = w.configs[0], w.joining, w.card("centre")
    two, approved = w.proposal(first, joining, approvals=2), w.proposal(first, joining)
    repeated = msgpack.unpackb(two.signed_record())
    repeated[7] += repeated[7]
    unheld = w.card("centre", replicas=[CardReplica.new(w.key(), "another", *_NOWHERE)])
    taken = w.card("centre", replicas=[CardReplica.of(first.replicas[1])])
    many = w.card("centre", replicas=[CardReplica.new(w.key(), "centre", *_NOWHERE) for _ in range(3)])
    changes: dict[str, tuple[MemberChange | PendingCommand | bytes, str]] = {
        "too few approvals": (two, "2 members approved the change, expected at least 3"),
        "an approval twice": (msgpack.packb(repeated), "2 members approved"),
        "approvals of another change": (replace(approved, command=MemberChange(1).encode()), "0 members approved"),
        "approvals of another epoch": (w.proposal(replace(first, epoch=1), joining), "0 members approved"),
        "the newcomer's own approval": (w.proposal(replace(w.configs[1], epoch=0), joining, approvals=3), "2 members"),
        "an approved policy": (w.proposal(first, joining, kind=CommandKind.POLICY), "no change of the members"),
        "a card that was changed": (MemberChange(3, card=replace(card, made_ns=2)), "did not sign the card"),
        "a key that nobody holds": (MemberChange(3, card=unheld), "nothing proves that centre holds"),
        "another member's key": (MemberChange(3, card=taken), "nothing proves that centre holds"),
        "a key twice": (MemberChange(3, card=w.card("centre", replicas=card.replicas * 2)), "a key is there twice"),
        "too many new replicas": (MemberChange(3, card=many), "4 replicas stay"),
        "a threshold of 0": (MemberChange(0, card=card), "threshold"),
        "a stranger leaves": (MemberChange(3, leaves="centre"), "is no member"),
        "a new replica leads": (MemberChange(3, 4, card=card), "cannot lead"),
    }
    proofs = {name: (w.epoch_proof(first, change), refusal) for name, (change, refusal) in changes.items()} | {
        "a change without a quorum": (
            w.epoch_proof(first, joining, signers=(0, 1)),
            "signed the checkpoint, expected (between|at least) 3",
        ),
        "a change that one replica signs twice": (w.epoch_proof(first, joining, signers=(0, 1, 1)), "distinct"),
        "a checkpoint before the epoch's end": (w.epoch_proof(first, joining, early=128), "does not end at"),
    }
    for name, (proof, refusal) in proofs.items():
        yield name, w.forged(replace(w.receipt(1), provenance=Provenance(first.cluster, 1, (proof,))), refusal)
    halved = Provenance(first.cluster, 1, (w.epoch_proof(w.lopsided, MemberChange(3, leaves="north")),))
    forged = w.forged(replace(w.receipt(1), provenance=halved), "2 of 4 replicas leave")
    yield "too many replicas leave", forged._replace(cluster=w.lopsided.dump().encode())


def _state_proofs(w: Consortium) -> Named:
    def path_to(key: bytes) -> tuple[bytes, ...]:
        return STATE.prove(application_key(key))[:-1]

    true, long = w.state_proof(b"k100"), w.state_proof(b"klong")
    yield "a stored value", w.true(true, '"100"', '"value 100"', "2027-01-15 08:00:00 UTC", "and east (replica 2)")
    yield "a value with a ttl", w.true(w.state_proof(b"kexpiring"), 'held: "soon gone"')
    yield "a long value", w.true(long, _LONG.decode())
    yield "a value after three changes", w.true(w.state_proof(b"k100", epoch=3, seq=384), "centre (replica 1)")
    yield "nothing between two keys", w.true(w.state_proof(b"k101"), "held: nothing")
    yield "nothing before all keys", w.true(w.state_proof(b"c"), "The record", "held: nothing")
    nowhere, absent = "do not lead", STATE.prove(application_key(b"w"))
    later = snapshot_of({_CLOCK: (2 * TIME_NS).to_bytes(8)}).prove(_CLOCK)
    elsewhere = w.sign(w.configs[0], m.Checkpoint(128, _A, 2))
    changes: dict[str, tuple[dict[str, Any], str]] = {
        "another key": ({"key": b"k102"}, nowhere),
        "another value": ({"nodes": (*true.nodes[:-1], _CONTENT[b"k102"])}, nowhere),
        "a value left out": ({"nodes": true.nodes[:-1]}, nowhere),
        "a key passed over": ({"nodes": path_to(b"k098") + path_to(b"k102")}, nowhere),
        "keys of other leaves passed over": ({"nodes": path_to(b"k000") + path_to(b"k398")}, nowhere),
        "neighbours of another key": ({"nodes": path_to(b"k102") + path_to(b"k104")}, nowhere),
        "a later key as the first": ({"nodes": path_to(b"k102")}, nowhere),
        "an earlier key as the last": ({"nodes": path_to(b"k098")}, nowhere),
        "another state's time": ({"clock": later}, nowhere),
        "checkpoints out of order": ({"checkpoints": true.checkpoints[::-1]}, "ascending"),
        "a referred record that is absent": (
            {"referred_key": b"w", "referred_nodes": absent},
            "does not contain the referred",
        ),
        "checkpoints that differ": (
            {"checkpoints": (*true.checkpoints[:2], (elsewhere.payload, elsewhere.signature))},
            "different checkpoints",
        ),
    }
    for name, (fields, refusal) in changes.items():
        yield name, w.forged(replace(true, **fields), refusal)
    other = w.state_proof(b"v" + (5 << 16).to_bytes(8))
    yield (
        "another long value",
        w.forged(replace(long, referred_key=other.key, referred_nodes=other.nodes), "entry of the key-value service"),
    )
    yield (
        "a long value left out",
        w.forged(replace(long, referred_key=b"", referred_nodes=()), "entry of the key-value service"),
    )
    yield "a record that is no entry", w.forged(w.state_proof(b"kshort"), "entry of the key-value service")
    empty = snapshot_of({})
    timeless = StateProof.of(w.configs[0], w.certificate(w.configs[0], 128, empty.root), empty, b"k")
    yield "a state without a time", w.forged(timeless, "no agreed time")
    yield (
        "a state without a quorum",
        w.forged(w.state_proof(b"k100", signers=(0, 1)), "signed the checkpoint, expected (between|at least) 3"),
    )
    yield "a state before its epoch", w.forged(w.state_proof(b"k100", epoch=2), "that epoch began at 256")
    yield "a state beyond its epoch", w.forged(w.state_proof(b"k100", seq=256), "that epoch ended at 128", knows=True)


def _evidence(w: Consortium) -> Named:
    def left(*prepared: m.PreparedCertificate, view: int = 2, stable=m.GENESIS) -> m.ViewChange:
        return m.ViewChange(view, stable, prepared, 1)

    first, commit, other = w.configs[0], m.Commit(1, 5, _A, 1), m.Commit(1, 5, _B, 1)
    one, two = w.prepared(1, 5, _A), w.prepared(1, 5, _B)
    said = [f"COMMIT: in view 1, sequence number 5 has the batch {digest.hex()}" for digest in (_A, _B)]
    yield "two commits", w.true(w.evidence(commit, other), "a replica of south is faulty", *said)
    yield "two commits after three changes", w.true(w.evidence(commit, other, epoch=3), "a replica of centre is faulty")
    yield "two commits by a retired key", w.true(w.evidence(commit, other), "Retired keys signed this", knows=True)
    yield "two proposals", w.true(w.evidence(one.header, two.header), "PRE-PREPARE")
    yield "two prepares", w.true(w.evidence(one.prepares[0], two.prepares[0]), "a replica of east", _B.hex())
    yield "two checkpoints", w.true(w.evidence(m.Checkpoint(128, _A, 3), m.Checkpoint(128, _B, 3)), "CHECKPOINT")
    yield "two view changes", w.true(w.evidence(left(), left(one)), "VIEW-CHANGE")
    yield "a hidden commit", w.true(w.evidence(commit, left()), "hides the batch")
    yield "a commit hidden behind an older view", w.true(w.evidence(commit, left(w.prepared(0, 5, _A))))
    yield "a commit hidden behind another batch", w.true(w.evidence(commit, left(two)))
    innocent = {
        "the same commit twice": (commit, commit),
        "commits of two views": (commit, m.Commit(2, 5, _B, 1)),
        "commits of two sequence numbers": (commit, m.Commit(1, 6, _B, 1)),
        "a proposal and a commit": (two.header, commit),
        "view changes of two views": (left(), left(one, view=3)),
        "a commit that is shown": (commit, left(one)),
        "a commit that a later view replaced": (commit, left(w.prepared(4, 5, _B), view=5)),
        "a commit below the checkpoint": (commit, left(stable=w.certificate(first, 128, _A))),
        "a commit after the view change": (commit, left(view=1)),
        "a certificate without a quorum": (left(), left(w.prepared(1, 5, _A, (2,)))),
        "a certificate with the primary's vote": (left(), left(w.prepared(1, 5, _A, (1, 2)))),
        "a certificate with votes for another batch": (left(), left(m.PreparedCertificate(one.header, two.prepares))),
        "a checkpoint between two intervals": (left(), left(stable=w.certificate(first, 100, _A))),
        "a certificate beyond the window": (left(), left(w.prepared(1, 257, _A))),
    }
    for name, statements in innocent.items():
        yield name, w.forged(w.evidence(*statements), "no conflict")
    yield "commits of two replicas", w.forged(w.evidence(commit, m.Commit(1, 5, _B, 2)), "different signers")
    yield (
        "a commit that another replica signed",
        w.forged(w.evidence(commit, w.sign(first, other, by=2)), "did not sign"),
    )
    yield "commits of two epochs", w.forged(w.evidence(commit, w.sign(w.configs[1], other)), "did not sign")
    yield "a backup's proposals", w.forged(w.evidence(*[m.PrePrepare(0, 5, d, 1) for d in (_A, _B)]), "not the primary")


def _files(w: Consortium) -> Named:
    true = w.receipt().encode()
    magic, _, content, checksum = msgpack.unpackb(true)
    malformed = "not a receipt|malformed"
    yield "an empty file", w.forged(b"", "not a receipt")
    yield "a file cut short", w.forged(true[:-1], malformed)
    yield "a file with more", w.forged(true + b"\0", malformed)
    yield "a flipped bit", w.forged(true[:99] + bytes([true[99] ^ 1]) + true[100:], "damaged or changed")
    later = w.true(pack((magic, 4, content, checksum, "more")), "No verdict")
    yield "a later format", later._replace(refusal="(?s)^(?!.*proves nothing).*has format version 4")
    yield "an array in a longer form", w.forged(mended(true, b"\xdc\x00\x0b" + content[1:]), malformed)
    fields = msgpack.unpackb(content)
    yield "a field too many", w.forged(mended(true, pack((*fields, 0))), malformed)
    yield "a name that is bytes", w.forged(mended(true, pack((*fields[:6], b"north/alice", *fields[7:]))), malformed)
    yield "a name that is no UTF-8", w.forged(mended(true, content.replace(b"alice", b"\xfflice")), malformed)
    yield "arrays within arrays", w.forged(mended(true, b"\x91" * 100_000 + b"\0"), malformed)
    yield "an array that claims to be huge", w.forged(mended(true, b"\xdd\xff\xff\xff\xff"), malformed)
    role = {"read": ["price", {"from": "a", "to": "m"}], "write": [{"from": "n" * 200, "to": "z"}]}
    rules = {"roles": {"orders": role}, "grants": {"north/*": ["orders"]}, "quotas": {"order/": {"keys": 5}}}
    with_policy = replace(w.configs[0], policy=read_policy(rules | {"access_control": True}, "policy")).dump().encode()
    yield "a cluster file with a policy", w.true(true, cluster=with_policy)
    yield "a cluster file from a Windows editor", w.true(true, cluster=b"\xef\xbb\xbf" + w.toml.replace(b"\n", b"\r\n"))
    yield "a cluster file with CR and blank last lines", w.true(true, cluster=w.toml.replace(b"\n", b"\r") + b" \t\n\n")
    yield "a cluster file without its last line end", w.true(true, cluster=w.toml.rstrip())
    by_hand = b"# [[replica]]\r\n" + w.toml.replace(b'"north"', b"'north'").replace(b'"south"', b'"s\\u006futh"')
    settings = b'\n[protocol] # ours\nwindow = 1_024\n[service_options]\n"a.b" = true\nc = -1\n'
    yield "a cluster file edited by hand", w.true(true, "north (replica 0) and south", cluster=by_hand + settings)
