"""Releases: the code of a service as a set of bytes, and which releases the members have approved.

A replica executes each batch with the release in force.  A *successor* replaces it:

1. A member *publishes* the release.  The request contains the bytes, so the journal keeps them.
2. The members approve a `ReleaseCommand`.  The release is then a successor, and operators install it.
3. Each replica that has installed and saved the successor announces this with a READY, as in any roll call.
4. Once a quorum has done so, the successor takes effect from the next batch.

After a halt, crash or hang, no approval can be executed.  An operator may then override the rule for a replica, which
also announces that with a READY, so the journal shows every such correction.

A faulty replica can have any statement that it has seen ordered again, later, or out of order.  Under
`Rules.orders_statements`, each statement therefore names the batch that it follows, and counts nowhere else.
"""

import struct
from collections.abc import Mapping
from hashlib import sha256
from typing import Final, NamedTuple, Self

from bft.governance.roll_call import BatchTime, RollCall, Spans, ready_statement
from bft.governance.versions import Versions, is_code_digest
from bft.protocol.messagepack import pack, pack_strict, typed_reader, unpack_bounded
from bft.protocol.messages import Request, Seq
from bft.protocol.rules.limits import CODE_DIGITS, RELEASE_BYTES_MAX, RELEASE_FILES_MAX, SUCCESSORS_MAX
from bft.protocol.rules.versions import Rules, nearest_rules
from bft.state.store import SystemRecords
from bft.state.system_records import SEQ, SystemRecord

_RUNS: Final = struct.Struct(">4s20sII")  # the same length as a proposal's digest, the subject of other READYs
_AT_BATCH: Final = struct.Struct(">4s20sQ")
_PLACE: Final = struct.Struct(">20sQ")
_DIGEST_BYTES: Final = 32

# --- the bytes


def digest_of(files: Mapping[bytes, bytes]) -> str:
    """Return the digest of a release's files, which are keyed by their path within the package.

    A single module has the path b"".
    """
    digest = sha256()
    for path in sorted(files):
        digest.update(pack((path, files[path])))
    return digest.hexdigest()[:CODE_DIGITS]


def encode_files(files: Mapping[bytes, bytes]) -> bytes:
    """Encode a release for publication, as each path followed by its content, ordered by path.

    Nothing is compressed, because implementations of zlib need not agree on which streams are valid.
    """
    return pack_strict([part for path in sorted(files) for part in (path, files[path])])


def decode_files(encoded: bytes) -> dict[bytes, bytes]:
    """Decode untrusted bytes in the format of `encode_files`.  Raises ValueError if they are invalid."""
    if len(encoded) > RELEASE_BYTES_MAX:
        raise ValueError(f"the release is too large: it must be at most {RELEASE_BYTES_MAX} bytes, got {len(encoded)}")
    parts = unpack_bounded(encoded, array_max=2 * RELEASE_FILES_MAX, arrays_max=1)
    if type(parts) is not list or not parts or any(type(part) is not bytes for part in parts):
        raise ValueError("invalid release: expected a list of paths and file contents")
    files = dict(zip(parts[::2], parts[1::2], strict=True))
    if encode_files(files) != encoded:
        raise ValueError("the files of the release are not in their canonical form")
    return files


# --- the command and the statements


class Published(NamedTuple):
    """The answer to the publication of a release."""

    code: str
    is_in_force: bool

    @classmethod
    def decode(cls, answer: bytes) -> Published:
        """Decode the answer.  Raises ValueError if it is malformed."""
        match unpack_bounded(answer, array_max=2, arrays_max=1):
            case [str(code), bool(is_in_force)] if is_code_digest(code):
                return cls(code, is_in_force)
        raise ValueError("invalid answer to the publication of a release")


class ReleaseCommand(NamedTuple):
    """The admin command that approves a release and the versions under which it will execute."""

    versions: Versions
    code: str  # the release's digest
    declarations_digest: bytes  # SHA-256 of its declarations for that version; each replica compares its own
    declarations: bytes  # compressed, for the approvers to read; execution does not look at them

    def encode(self) -> bytes:
        return pack_strict([str(self.versions), self.code, self.declarations_digest, self.declarations])

    @classmethod
    def decode(cls, command: bytes) -> Self:
        """Decode an untrusted command.  Raises ValueError if it is malformed."""
        match unpack_bounded(command, array_max=4, arrays_max=1):
            case [str(versions), str(code), bytes(digest), bytes(declarations)] if is_code_digest(code):
                decoded = cls(Versions.parse(versions), code, digest, declarations)
                if len(digest) == _DIGEST_BYTES and decoded.encode() == command:
                    return decoded
        raise ValueError("not a valid proposal of a release")


class Runs(NamedTuple):
    """The subject of a READY stating that the replica has this successor and can execute under these versions."""

    code: str
    versions: Versions
    approved_at: Seq = 0  # the batch of the approval that it answers; 0 unless `Rules.orders_statements`

    def encode(self) -> bytes:
        head = _RUNS.pack(b"runs", bytes.fromhex(self.code), *self.versions)
        return head + SEQ.pack(self.approved_at) if self.approved_at else head


class Place(NamedTuple):
    """The only point in a cluster's history at which a replica's statement about an override counts."""

    replaces: str  # the release in force
    after: Seq  # the batch of the switch to it, or of the replica's previous statement since then


class Override(NamedTuple):
    """The subject of a READY stating that the operator lets this release execute the batches after `since`."""

    code: str
    since: Seq
    place: Place | None = None  # None unless `Rules.orders_statements`

    def encode(self) -> bytes:
        head = _AT_BATCH.pack(b"over", bytes.fromhex(self.code), self.since)
        if self.place is None:
            return head
        return head + _PLACE.pack(bytes.fromhex(self.place.replaces), self.place.after)


def subject_of(statement: Request) -> Runs | Override | None:
    """Return what a READY says about a release, or None if it is about something else.  The signer is not checked."""
    subject = _decode_subject(statement.operations[0])
    if subject is None or statement != ready_statement(statement.client, subject.encode(), statement.number):
        return None
    return subject


def _decode_subject(subject: bytes) -> Runs | Override | None:
    tail_bytes = len(subject) - _RUNS.size
    if subject.startswith(b"runs") and tail_bytes in (0, SEQ.size):
        _, code, bft, service = _RUNS.unpack_from(subject)
        return Runs(code.hex(), Versions(bft, service), int.from_bytes(subject[_RUNS.size :]))
    if subject.startswith(b"over") and tail_bytes in (0, _PLACE.size):
        _, code, since = _AT_BATCH.unpack_from(subject)
        if not tail_bytes:
            return Override(code.hex(), since)
        replaces, after = _PLACE.unpack_from(subject, _AT_BATCH.size)
        return Override(code.hex(), since, Place(replaces.hex(), after))
    return None


# --- the system record


class Successor(NamedTuple):
    """An approved release that is waiting for a quorum of replicas to install it."""

    release: Runs
    declarations_digest: bytes
    ready: tuple[bytes, ...]  # the keys of the replicas that have answered the latest call
    clock_ns: int  # when that call began
    wall_ns: int

    def roll_call(self, replicas: tuple[bytes, ...], quorum: int) -> RollCall:
        """Return the roll call among the current epoch's replicas, which may have changed since the approval."""
        ready = tuple([key for key in self.ready if key in replicas])
        return RollCall(replicas, quorum, ready, self.clock_ns, self.wall_ns)


class _Record(NamedTuple):
    successors: tuple[Successor, ...] = ()  # the oldest first
    is_published: bool = False  # the journal contains the release in force
    published: tuple[tuple[str, str], ...] = ()  # each member's latest other release, which it can propose
    overrides: tuple[tuple[bytes, str], ...] = ()  # by a replica's key: the latest, since the release took effect
    in_force_since: Seq = 0  # the batch of the switch to the release in force
    declared_at: tuple[tuple[bytes, Seq], ...] = ()  # the batch that recorded each of the overrides

    def encode(self) -> bytes:
        """Omit the batch numbers if there are none, which is always so without `Rules.orders_statements`."""
        if self.in_force_since or self.declared_at or any(each.release.approved_at for each in self.successors):
            return pack_strict(self)
        successors = [((release.code, release.versions), *rest) for release, *rest in self.successors]
        return pack_strict([successors, self.is_published, self.published, self.overrides])


_read_record: Final = typed_reader(_Record)


class Releases:
    """The information about releases in the replicated state, apart from the digest of the release in force."""

    def __init__(self, records: SystemRecords) -> None:
        self._records: Final = records
        self._record = _Record()

    def load(self) -> None:
        """Load the releases from an adopted state."""
        record = self._records.get(SystemRecord.RELEASES)
        self._record = _Record() if record is None else _read_record(record)

    def _write(self, record: _Record) -> None:
        self._record = record
        self._records.put(SystemRecord.RELEASES, record.encode())

    @property
    def successors(self) -> tuple[Successor, ...]:
        return self._record.successors

    @property
    def is_published(self) -> bool:
        """Whether this cluster's journal contains the release in force."""
        return self._record.is_published

    @property
    def overrides(self) -> dict[bytes, str]:
        """The releases that operators have allowed to execute without approval, by replica key."""
        return dict(self._record.overrides)

    @property
    def in_force_since(self) -> Seq:
        """The batch of the last switch to another release under `Rules.orders_statements`, or 0."""
        return self._record.in_force_since

    @property
    def declared_at(self) -> dict[bytes, Seq]:
        """The batch that recorded each replica's override under `Rules.orders_statements`."""
        return dict(self._record.declared_at)

    def next_place(self, key: bytes, in_force: str, rules: Rules) -> Place | None:
        """Return the place that this replica's next statement about an override must name."""
        if not rules.orders_statements:
            return None
        return Place(in_force, self.declared_at.get(key, self.in_force_since))

    def successor(self, code: str) -> Successor | None:
        return next((each for each in self.successors if each.release.code == code), None)

    def publish(self, code: str, *, member: str, in_force: str) -> None:
        """Note that the journal contains a release.  Each member has its own slot, so none can displace another's."""
        if code == in_force:
            self._write(self._record._replace(is_published=True))
        else:
            published = dict(self._record.published) | {member: code}
            self._write(self._record._replace(published=tuple(sorted(published.items()))))

    def has_published(self, code: str, *, in_force: str) -> bool:
        if code == in_force:
            return self.is_published
        return self.successor(code) is not None or code in dict(self._record.published).values()

    def approve(self, command: ReleaseCommand, at: BatchTime, rules: Rules) -> None:
        """Start a roll call of the replicas that have the release."""
        others = [each for each in self.successors if each.release.code != command.code]
        release = Runs(command.code, command.versions, at.seq if rules.orders_statements else 0)
        new = Successor(release, command.declarations_digest, (), at.clock_ns, at.wall_ns)
        self._write(self._record._replace(successors=(*others, new)[-SUCCESSORS_MAX:]))

    def withdraw_successors(self) -> None:
        self._write(self._record._replace(successors=()))

    def on_new_epoch(self) -> None:
        """Restart each roll call.  One might already be complete among the new replicas, so nobody would answer it."""
        if self.successors:
            self._write(self._record._replace(successors=tuple([each._replace(ready=()) for each in self.successors])))

    def note_answer(self, successor: Successor, call: RollCall) -> None:
        answered = successor._replace(ready=call.ready, clock_ns=call.clock_ns, wall_ns=call.wall_ns)
        successors = [answered if each == successor else each for each in self.successors]
        self._write(self._record._replace(successors=tuple(successors)))

    def note_override(self, key: bytes, override: Override, seq: Seq, *, replicas: tuple[bytes, ...]) -> None:
        record = self._record._replace(overrides=_updated(self.overrides, key, override.code, replicas))
        if override.place is not None:
            record = record._replace(declared_at=_updated(self.declared_at, key, seq, replicas))
        self._write(record)

    def on_successor_in_force(self, successor: Runs, seq: Seq, *, replaced: str) -> None:
        """Clear the successors after one took effect, because the others were approved to replace the old release.

        The new versions decide the form of the record.  Code that does not know them stops before the next checkpoint.
        """
        cleared = _Record(is_published=True, published=self._record.published)
        if not nearest_rules(successor.versions.bft).orders_statements:
            self._write(cleared)
        elif successor.code == replaced:  # only the versions change, so the overrides continue
            self._write(self._record._replace(successors=(), is_published=True))
        else:
            self._write(cleared._replace(in_force_since=seq))

    def counts(
        self,
        statement: Request,
        replicas: tuple[bytes, ...],
        quorum: int,
        wall_ns: int,
        spans: Spans,
        *,
        place: Place | None,
    ) -> bool:
        """Return whether executing the READY would change the record.  `place` is the signer's `next_place`."""
        subject = subject_of(statement)
        if isinstance(subject, Override):
            is_recent = abs(statement.number - wall_ns) <= spans.age_ns_max
            is_new = place is not None or self.overrides.get(statement.client) != subject.code
            return is_recent and is_new and subject.place == place and statement.client in replicas
        successor = None if subject is None else self.successor(subject.code)
        if not isinstance(subject, Runs) or successor is None or successor.release != subject:
            return False
        return successor.roll_call(replicas, quorum).counts(statement, wall_ns, spans)


def _updated[T](
    known: Mapping[bytes, T], key: bytes, value: T, replicas: tuple[bytes, ...]
) -> tuple[tuple[bytes, T], ...]:
    """Set one replica's value, and drop the values of replicas that have left."""
    values = {each: known[each] for each in replicas if each in known} | {key: value}
    return tuple(sorted(values.items()))
