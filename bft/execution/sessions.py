"""The client table: the requests that were executed, and their results (OSDI'99 §4.1).

The table is part of the replicated state.  It only changes while a batch executes, so it is the same on all correct
replicas, and ``flush`` writes it under the state's Merkle root before each checkpoint at the latest.  Each cached
result is a separate system record, so it is written only once.
"""

from collections import Counter, OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field

from bft.consensus.ports import Disposition
from bft.governance.ports import CertifiedClient
from bft.protocol import footprint
from bft.protocol.messagepack import bytes_of, pack_strict, unpack
from bft.protocol.messages import ClientKey, Outcome, ReplyStatus, Request, Seq, SessionId
from bft.protocol.parameters import Parameters
from bft.protocol.rules.limits import CLOSED_POSITION, RECORDED_OVERHEAD_BYTES
from bft.state.store import SystemRecords
from bft.state.system_records import SystemRecord
from bft_crypto.cutoffs import UNKNOWN, Validity
from bft_crypto.names import tenant_of

_STORED_BYTES = 128  # the size of an outcome on disk, excluding its results


@dataclass(slots=True)
class Session:
    """One client's session.

    A request number has been executed if it is at most ``contiguous``, or if it is ``contiguous + 1 + i`` and bit ``i``
    of ``window`` is set.
    """

    id: SessionId
    client: ClientKey
    certified: CertifiedClient  # by the certificate that opened the session
    nonce: int  # number of the REGISTER that opened the session
    contiguous: int = 0
    window: int = 0  # bitmap, fewer than session_window bits
    last_used: int = 0  # position of the last executed request in the total order, or `CLOSED_POSITION`
    outcomes: dict[int, Outcome] = field(default_factory=dict)  # cached, by number; 0 is the registration
    outcome_bytes: int = 0  # their footprint
    stored_bytes: int = 0  # their approximate size on disk
    flushed: set[int] = field(default_factory=set, compare=False)  # the numbers whose outcomes have records
    name: str = field(init=False)
    tenant: str = field(init=False)

    def __post_init__(self) -> None:
        self.name = self.certified.name
        self.tenant = tenant_of(self.name)

    def without_outcomes(self) -> Session:
        """Return a copy that only knows which numbers have been executed, for a dry run."""
        return Session(self.id, self.client, self.certified, self.nonce, self.contiguous, self.window)

    def prefix_given(self, request: Request) -> int:
        """Return ``contiguous`` after applying the request's ``acked``, which abandons all numbers up to it."""
        return max(self.contiguous, min(request.acked, request.number - 1))

    def judge(self, request: Request, window_size: int) -> Disposition:
        """Return whether the request's number is already executed, fresh, or too far ahead."""
        number = request.number
        contiguous = self.contiguous
        if number <= contiguous or self.window >> (number - contiguous - 1) & 1:
            return Disposition.EXECUTED
        if number > contiguous + window_size and number > self.prefix_given(request) + window_size:
            return Disposition.OUTSIDE_WINDOW
        return Disposition.FRESH

    def mark(self, number: int, acked: int) -> None:
        """Mark a fresh ``number`` within the window as executed, and drop the cached results up to ``acked``."""
        # Skip first: ``number`` may be any 64-bit value whose distance is small only from the new prefix.
        if acked > self.contiguous:
            skipped = min(acked, number - 1) - self.contiguous
            self.window >>= min(skipped, self.window.bit_length())
            self.contiguous += skipped
        self.window |= 1 << (number - self.contiguous - 1)
        while self.window & 1:
            self.window >>= 1
            self.contiguous += 1
        if self.outcomes and min(self.outcomes) <= acked:
            for kept in [kept for kept in self.outcomes if kept <= acked]:
                self._forget(kept)

    def keep(self, number: int, outcome: Outcome, *, most: int, bytes_max: int) -> None:
        """Cache a result, evicting the lowest numbers if the session has too many results or they are too large."""
        self.add(number, outcome)
        while len(self.outcomes) > most or self.outcome_bytes > bytes_max:
            self._forget(min(self.outcomes))

    def add(self, number: int, outcome: Outcome) -> None:
        """Cache a result without evicting any others."""
        self.outcomes[number] = outcome
        self.outcome_bytes += footprint.of_outcome(outcome)
        self.stored_bytes += _STORED_BYTES + outcome.result_bytes

    def stored_bytes_after(self, acked: int, result_bytes: int) -> int:
        """Return an upper bound on ``stored_bytes`` after a request with this ``acked`` and result size."""
        kept = [outcome.result_bytes for number, outcome in self.outcomes.items() if number > acked]
        return _STORED_BYTES * (len(kept) + 1) + sum(kept) + result_bytes

    def forget_all(self) -> None:
        """Drop every cached result."""
        self.outcomes.clear()
        self.outcome_bytes = self.stored_bytes = 0

    def _forget(self, number: int) -> None:
        outcome = self.outcomes.pop(number)
        self.outcome_bytes -= footprint.of_outcome(outcome)
        self.stored_bytes -= _STORED_BYTES + outcome.result_bytes


class Sessions:
    """All sessions, least recently used first, with a limit on the total and on the number per client.

    When the table is full, a closed session is evicted.  If there is none, the tenant with the most sessions loses one,
    no matter how many names and keys it uses.
    """

    def __init__(self, parameters: Parameters) -> None:
        self._parameters = parameters
        self._by_id: OrderedDict[SessionId, Session] = OrderedDict()  # the live ones are in order of last_used
        self._of_tenant: dict[str, Counter[ClientKey]] = {}  # how many sessions each key of each tenant has
        self._of_client: dict[ClientKey, list[SessionId]] = {}
        # For each client that has a session: the highest nonces of the client's evicted sessions, ascending.
        self._evicted: dict[ClientKey, tuple[int, ...]] = {}
        self._dirty: dict[SessionId, Session] = {}  # changed or evicted since the last flush
        self._dirty_clients: dict[ClientKey, None] = {}  # the keys of `_evicted` that changed since the last flush
        self.outcome_bytes = 0  # the footprint of all cached outcomes
        self.recorded_bytes = (
            0  # counts all outcomes since the caller reset it; an upper bound on the next flush's work
        )
        self._outcome_bytes_of: Counter[str] = Counter()  # for each tenant that has any

    def __len__(self) -> int:
        return len(self._by_id)

    def find(self, request: Request) -> Session | None:
        """Return the request's session, or None if it does not exist or belongs to a different client."""
        session = self._by_id.get(request.session)
        return session if session is not None and session.client == request.client else None

    def registered(self, request: Request) -> Session | None:
        """Return the session that this same REGISTER opened earlier, if any."""
        for session_id in self._of_client.get(request.client, ()):
            if self._by_id[session_id].nonce == request.number:
                return self._by_id[session_id]
        return None

    def was_evicted(self, request: Request) -> bool:
        """Return whether this same REGISTER opened a session that was evicted, as far as the table remembers."""
        return request.number in self._evicted.get(request.client, ())

    def judge(self, request: Request) -> Disposition:
        """Return the disposition that a request other than REGISTER would have now, without changing anything."""
        session = self.find(request)
        if session is None:
            return Disposition.UNKNOWN_SESSION
        return session.judge(request, self._parameters.session_window)

    def open(self, request: Request, certified: CertifiedClient, *, position: int, time_ns: int) -> Session | None:
        """Open a session for the REGISTER at ``position`` in the total order, evicting another if the table is full.

        Returns None if the REGISTER is refused.  Because any observer can replay a REGISTER, it never reopens an
        evicted session, and an old one never evicts another client's session or a newer session of the same client.
        The nonce is the client's clock, and ``time_ns`` is the latest primary's clock.  A client with too many sessions
        loses a closed one or else its least recently used one, because programs that crash leave sessions behind.
        """
        nonce = request.number
        limits = self._parameters
        if nonce > time_ns + limits.registration_age_max_ns:
            return None  # would outlive all honest registrations
        gone = self._evicted.get(request.client, ())
        if nonce in gone or (len(gone) >= limits.sessions_per_client_max and nonce < gone[0]):
            return None
        is_recent = nonce >= time_ns - limits.registration_age_max_ns
        own = self._of_client.get(request.client, ())
        evicted: Session | None = None
        if len(own) >= limits.sessions_per_client_max:
            evicted = min([self._by_id[session_id] for session_id in own], key=_eviction_order)
            if not is_recent and nonce < evicted.nonce:
                return None
        elif len(self._by_id) >= limits.sessions_max:
            evicted = self._eviction_victim()
            if not is_recent:
                return None
        session = Session(position, request.client, certified, nonce, last_used=position)
        self._insert(session)
        self._dirty[session.id] = session
        if evicted is not None:
            self._evict(evicted)
        return session

    def record(self, session: Session, number: int, outcome: Outcome, *, acked: int, position: int) -> None:
        """Record that request ``number`` was executed at ``position`` in the total order.  0 means the registration."""
        before = session.outcome_bytes
        limits = self._parameters
        if number:
            session.mark(number, acked)
        # A client that sends no number beyond `acked` + session_window misses none of the evicted results.
        session.keep(number, outcome, most=limits.session_window, bytes_max=limits.session_reply_bytes_max)
        session.last_used = position
        self._by_id.move_to_end(session.id)
        self._dirty[session.id] = session
        self._count(session, session.outcome_bytes - before)
        self.recorded_bytes += RECORDED_OVERHEAD_BYTES + outcome.result_bytes
        self._forget_outcomes(session.tenant, most=limits.tenant_reply_bytes_max)
        excess = self.outcome_bytes - limits.reply_bytes_max
        if excess > 0:
            most, largest_tenant = max([(held, tenant) for tenant, held in self._outcome_bytes_of.items()])
            self._forget_outcomes(largest_tenant, most=most - excess)

    def close(self, session: Session) -> None:
        """Drop the results of a session that its client no longer needs, and have it evicted before any live one.

        The session stays in the table, because a client's nonces are forgotten with its last session.
        """
        self._count(session, -session.outcome_bytes)
        session.forget_all()
        session.last_used = CLOSED_POSITION
        self._dirty[session.id] = session

    def evict_all(self, is_void: Callable[[ClientKey, CertifiedClient], bool]) -> None:
        """Evict every session that was opened with a key and certificate for which ``is_void`` returns True."""
        for session in [s for s in self._by_id.values() if is_void(s.client, s.certified)]:
            self._evict(session)

    def flush(self, records: SystemRecords) -> None:
        """Write the changes into the replicated state."""
        for session in self._dirty.values():
            suffix = session.id.to_bytes(8)
            records.put(SystemRecord.SESSION, _encode(session) if session.id in self._by_id else None, suffix)
            for number in session.flushed.symmetric_difference(session.outcomes):
                record = _encode_outcome(session.outcomes[number]) if number in session.outcomes else None
                records.put(SystemRecord.CACHED_OUTCOME, record, suffix + number.to_bytes(8))
            session.outcomes = dict(session.outcomes.items())  # a dict that was full keeps its size
            session.flushed = set(session.outcomes)
        for client in self._dirty_clients:
            known = self._evicted.get(client)
            records.put(SystemRecord.EVICTED_SESSIONS, None if known is None else pack_strict(known), client)
        self._dirty.clear()
        self._dirty_clients.clear()

    def load(self, records: SystemRecords) -> None:
        """Load the table from the replicated state."""
        self._by_id.clear()
        self._of_client.clear()
        self._of_tenant.clear()
        self._dirty.clear()
        self._dirty_clients.clear()
        self.outcome_bytes = self.recorded_bytes = 0
        self._outcome_bytes_of.clear()
        sessions = {suffix: _decode(value) for suffix, value in records.items(SystemRecord.SESSION)}
        for suffix, value in records.items(SystemRecord.CACHED_OUTCOME):
            session = sessions[suffix[:8]]
            number = int.from_bytes(suffix[8:])
            session.add(number, _decode_outcome(session, value))
            session.flushed.add(number)
        for session in sorted(sessions.values(), key=lambda s: s.last_used):
            self._insert(session)
        self._evicted = {client: tuple(unpack(known)) for client, known in records.items(SystemRecord.EVICTED_SESSIONS)}

    def _forget_outcomes(self, tenant: str, *, most: int) -> None:
        """Forget the tenant's results, least recently used session first, until at most ``most`` bytes remain."""
        if self._outcome_bytes_of[tenant] <= most:
            return
        for session in [each for each in self._by_id.values() if each.tenant == tenant and each.outcomes]:
            self._count(session, -session.outcome_bytes)
            session.forget_all()
            self._dirty[session.id] = session
            if self._outcome_bytes_of[tenant] <= most:
                return

    def _count(self, session: Session, more_bytes: int) -> None:
        self.outcome_bytes += more_bytes
        if held := self._outcome_bytes_of[session.tenant] + more_bytes:
            self._outcome_bytes_of[session.tenant] = held
        else:
            del self._outcome_bytes_of[session.tenant]

    def _insert(self, session: Session) -> None:
        self._by_id[session.id] = session
        self._count(session, session.outcome_bytes)
        self._of_tenant.setdefault(session.tenant, Counter())[session.client] += 1
        self._of_client.setdefault(session.client, []).append(session.id)

    def _eviction_victim(self) -> Session:
        """Return a closed session, or else the least recently used one of the largest tenants' largest keys."""
        closed = [session for session in self._by_id.values() if session.last_used == CLOSED_POSITION]
        if closed:
            return min(closed, key=_eviction_order)
        held = {tenant: (keys.total(), max(keys.values())) for tenant, keys in self._of_tenant.items()}
        most = max(held.values())
        largest = {tenant: self._of_tenant[tenant] for tenant, counts in held.items() if counts == most}
        return next(s for s in self._by_id.values() if s.tenant in largest and largest[s.tenant][s.client] == most[1])

    def _evict(self, session: Session) -> None:
        del self._by_id[session.id]
        self._dirty[session.id] = session
        self._count(session, -session.outcome_bytes)
        session.forget_all()
        client = session.client
        keys = self._of_tenant[session.tenant]
        keys[client] -= 1
        if not keys[client]:
            del keys[client]
        if not keys:
            del self._of_tenant[session.tenant]
        own = self._of_client[client]
        own.remove(session.id)
        if own:
            known = sorted((*self._evicted.get(client, ()), session.nonce))
            self._evicted[client] = tuple(known[-self._parameters.sessions_per_client_max :])
        else:
            del self._of_client[client]
            self._evicted.pop(client, None)
        self._dirty_clients[client] = None


def _eviction_order(session: Session) -> tuple[int, SessionId]:
    """Closed sessions come first, in the order in which they were opened, because the state records no other order."""
    return session.last_used, session.id


def session_bytes_max(limits: Parameters) -> int:
    """Return the maximum memory of a session, excluding its outcomes but including its client's remembered nonces."""
    return 2048 + 40 * limits.sessions_per_client_max


def _encode(session: Session) -> bytes:
    s = session
    fields = [s.id, s.client, s.name, s.nonce, s.contiguous, bytes_of(s.window), s.last_used]
    fields += [s.certified.authority, bytes_of(s.certified.serial), s.certified.is_administrator]
    if s.certified.validity != UNKNOWN:
        fields += s.certified.validity
    return pack_strict(fields)


def _decode(value: bytes) -> Session:
    session_id, client, name, nonce, contiguous, window, last_used, *certified = unpack(value)
    authority, serial, is_administrator, *times = certified
    validity = Validity(*times) if times else UNKNOWN
    return Session(
        id=session_id,
        client=client,
        certified=CertifiedClient(name, authority, int.from_bytes(serial, "big"), is_administrator, validity),
        nonce=nonce,
        contiguous=contiguous,
        window=int.from_bytes(window, "big"),
        last_used=last_used,
    )


def _encode_outcome(o: Outcome) -> bytes:
    return pack_strict([o.session, o.number, o.request_digest, o.seq, int(o.status), list(o.results), o.time_ns])


def _decode_outcome(owner: Session, value: bytes) -> Outcome:
    """Decode a stored outcome.  Only executed requests are stored, so the client and name come from the session."""
    session, number, digest, seq, status, results, time_ns = unpack(value)
    return Outcome(
        client=owner.client,
        session=session,
        number=number,
        request_digest=digest,
        seq=seq,
        status=ReplyStatus(status),
        results=tuple(results),
        name=owner.name,
        time_ns=time_ns,
    )


def seq_position(seq: Seq, index: int) -> int:
    """Return the position of request ``index`` (< 2**16) of a batch in the total order.  Also used as a session id."""
    return (seq << 16) | index
