"""The life of the depot: every type and probe, a suspension, a release and a migration.

Released files depend on this history, so it never changes.
"""

import tempfile
import warnings
from base64 import b64decode
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from decimal import Decimal
from hashlib import sha256
from pathlib import Path
from typing import Any
from unittest.mock import patch

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from bft.governance.pending_commands import CommandKind
from bft.governance.policy import Rule
from bft.governance.releases import Override, ReleaseCommand, digest_of, encode_files
from bft.governance.roll_call import ready_statement
from bft.governance.versions import Versions
from bft.protocol.contract.canonical import DECLARATIONS, DESCRIBE, WITH_OFFSET
from bft.protocol.contract.events import EventPage, Subscription, decode_answer
from bft.protocol.messages import Request
from bft.protocol.parameters import SECOND
from bft.sealing import SealingKey, seal, unseal
from bft.service import ACT_FOR_USERS, OlderClassWarning, Sealed, TopicEvent, Unknown
from tests.golden.executions.typed import encoded
from tests.helpers.execution.script import KEYS, NAMES
from tests.helpers.execution.transcript import Transcript
from tests.helpers.services.depot import first, probes, second
from tests.helpers.services.depot.common import PLACE, PRICE
from tests.helpers.services.depot.samples import SAMPLES, TAG

POLICY: tuple[Rule, ...] = (
    ("access-control",),
    ("role", "clerk"),
    ("role", ACT_FOR_USERS),
    ("permit", "clerk", "readwrite", b"a", b"b"),
    ("grant", "ada", "clerk"),
    ("grant", "north/*", ACT_FOR_USERS),
    ("read-journal", "bob"),
    ("quota", b"crates/", 1 << 20, 100),
    ("quota", b"crates/a/", None, 50),
)
# These stand for the releases' files, so that reformatting the depot does not change the recording.
_FIRST_FILES = {b"": b"first"}
_SECOND_FILES = {b"__init__.py": b"second", b"rates.csv": b"1,2"}
# Arguments that no SDK has checked: of every JSON type for all samples, and near misses for some.
_ANY_JSON: list[Any] = [None, True, -5, "", "a\n", [], [None], {}, {"type": "x"}]
_NEAR_MISSES: dict[str, list[Any]] = {
    "int": [10**256, 1.0],
    "bounded_int": [0, 7, 105],
    "bounded_str": ["a", "abcd", "ab\n", "a$"],
    "bytes": ["YQ", "YR==", "_-8="],
    "decimal": ["1", "1.5", "1.500", "1.501", "-0.00", "01.00", "1E2", "NaN", "1" + "0" * 36 + ".00"],
    "whole_decimal": ["-1", "1001", "1.0"],
    "fine_decimal": ["0." + "0" * 18, "0.5" + "0" * 17],
    "datetime": [
        *[f"2027-01-15T12:00:00{end}" for end in ("", "z", "+01:00", ".5Z", ".123456789Z", ".1234567890Z")],
        *["2027-01-15T24:00:00Z", "2027-01-15 12:00:00Z", "0001-01-01T00:00:00+01:00"],
    ],
    "date": ["20270115", "2027-02-30"],
    "timedelta": ["P1D", "PT1H1M", "PT1.5S", "-PT0S", "P", "P1Y", "PT99999999999999S"],
    "uuid": [str(TAG).upper(), TAG.hex],
    "dict": [{"b": 1, "a": 1}, dict.fromkeys("abcd", 1)],
    "checked_record": [{"low": 2, "high": 1}, {"high": 2, "low": 1}],
    "record": [{"printedText": ""}, {"printed_text": ""}],
}
_SEALED_BY_0_2_0 = Sealed(
    bytes.fromhex("1a4fb0faffed39679aed9fcca3a4df61a51d77f1fd9dbd31175642b79bb567c3"),
    {
        "south": b64decode(
            "Stfvg48cRfeGtwUN3mwLFNV4JM2albcLUcKxuKkk5xjNQPKjLNMXlfHjIIlWmHaCKTbhF1bIyDG0LPAV04EWTfA6+dakzv+162no"
            "atIPyixTOuje1aWmB4CkQi/1eza3fEoY2jWNZ08ACeMU9f35rj5x17XlHyt9Z7hKhl6sQZh7VPWq6mZkNFNw00/n1hrywAG5tihR"
            "uliOe5vBkxBfsQlW3h2CGmWRgJ6Ts+NHWtCEvjBgZVzHA+xm6yfUnDMzgBxPg9pKLb98F2JY3xLIyF4LWtcU0WqWlkO5hsbdd+EA"
            "yIzuiJrD7QMgT5TO0eUkgVtYZIlPoRlVLAuUN2UMSPIDTQ0OTjBcADEIZC17s4ZtNSQMqju/WKEotspxj++0aSBT0yzaY71J7mCb"
            "cZDmvRHRQG/m1JhZ7D/7lgZAhF/N9xY1dfNw4Y2d8Q0CvSh9"
        )
    },
)


def lines(version: int) -> Iterator[str]:
    script = Transcript(first.Depot(), version, digest_of(_FIRST_FILES))
    script.step("sessions open", *map(script.register, NAMES))
    script.step("roles and quotas", *script.policy(*POLICY))
    _types(script)
    _evaluate(script, [*probes.WRITES, *probes.READS])
    script.send("the probes of each type", *[encoded("evaluate", probe=probe) for probe in probes.OF_TYPES])
    script.send("the probes as queries", *[encoded("inspect", probe=probe) for probe in probes.READS], is_query=True)
    _users(script)
    _pages(script)
    _timers(script)
    _suspension(script)
    _release(script)
    _migration(script)
    _older_client(script)
    _sealing(script)
    script.send("more events than one answer holds", encoded("peal", count=600))
    for number in range(4):
        script.step(f"events expire {number}", wait_s=1600)
        script.note("subscription", _poll(script, b""))
    return iter(script.lines)


def _evaluate(script: Transcript, expressions: Iterable[str]) -> None:
    for probe in expressions:
        script.send(probe, encoded("evaluate", probe=probe))


def _poll(script: Transcript, prefix: bytes, *, since: int = 1, by: str = "ada") -> bytes:
    question = Subscription(since, since, prefix).encode()
    return script.state.reads.poll_events(question, client=bytes(32), client_name=by).answer


def _types(script: Transcript) -> None:
    for name, sample in SAMPLES.items():
        uses = {"sort": "an index value", "file": "a key", "keep": "a row and an event"}
        if not sample.is_key:
            del uses["file"]
        for use, role in uses.items():
            method = getattr(first.Depot, f"{use}_{name}")
            calls = [method.encode(number, value) for number, value in enumerate(sample.values)]
            script.send(f"{name} as {role}", *calls)
            script.note("calls", b" ".join(calls))
        unchecked = [encoded(f"check_{name}", value=value) for value in (*_NEAR_MISSES.get(name, ()), *_ANY_JSON)]
        script.send(f"{name} in a timer, and unchecked arguments", *unchecked)
    malformed = [b"[" * 15 + b"]" * 15, b'"\\u0061"', b'1,"value":1', b"\xff"]
    script.send("malformed JSON", *[b'["check_str",{"value":%s}]' % value for value in malformed])


def _users(script: Transcript) -> None:
    calls = [
        encoded("evaluate", probe="ctx.client_name, ctx.user, ctx.client"),
        encoded("set_bell", at=0, text="for a user"),
    ]
    for name, user in (("north/admin", b"alice"), ("north/admin", b"a b"), ("ada", b"alice")):
        script.send(f"{name} acts for a user", *[b'%s,"%s"]' % (call[:-1], user) for call in calls], by=name)


def _pages(script: Transcript) -> None:
    piles = {"many": (1001, 0, ""), "long": (10, 3, "x" * 10_000), "laborious": (12, 300, "2027")}
    piles["escaped"] = (3, 1, "\n" * 70_000)
    for pile, (rows, items, text) in piles.items():
        script.send(f"{pile} rows", encoded("pile_up", pile=pile, rows=rows, items=items, text=text))
        script.send("their pages", *[encoded("leaf_through", pile=pile, limit=limit) for limit in (None, 5000)])


def _timers(script: Transcript) -> None:
    def bells(name: str, count: int) -> Request:
        calls = []
        for number in range(count):
            second = script.now_ns // SECOND + 4 - number % 3
            calls.append(first.Depot.set_bell.encode(datetime.fromtimestamp(second, UTC), f"date {number}"))
            calls.append(first.Depot.set_bell.encode(second * SECOND, f"clock {number}"))
        return script.call(name, *calls, calls[0])

    for name, count in (("ada", 8), ("north/admin", 2), ("bob", 3)):
        script.step(f"{name} sets timers on both clocks", bells(name, count))
    script.send("a timer that fails", encoded("set_bell", at=0, text="jammed"))
    for number, wait_s in enumerate((0.01, 2, -1, 3, 0.01, 0.01, 5)):
        script.step(f"timers take turns {number}", wait_s=wait_s)
    script.send("the cause of the failure is removed", encoded("put", key="oil", value=""))
    script.step("the timer succeeds", wait_s=20)


def _suspension(script: Transcript) -> None:
    calls = [
        encoded("put", key="a", value="b"),
        encoded("get", key="a"),
        encoded("evaluate", probe="self.put(ctx, 'inner', 'kept')"),
        encoded("set_bell", at=0, text="postponed"),
    ]
    script.step("a suspension", *script.policy(*POLICY, *[("suspend", name) for name in ("put", "get", "ring")]))
    script.send("suspended calls", *calls)
    for number in range(2):
        script.step(f"a suspended timer {number}", wait_s=1.5)
    script.step("the suspension ends", *script.policy(*POLICY))
    script.send("the calls work again", *calls)
    script.step("and so does the timer", wait_s=5)


def _accept(number: int, owner: str = "bob", tons: int | None = None, **fields: object) -> bytes:
    return encoded("accept", number=number, parcel={"owner": owner, "tons": tons or 1001 + 2 * number, **fields})


def _use_parcels(script: Transcript, stage: str) -> None:
    """Send the calls that each version treats differently."""
    calls = {
        "a plain parcel": _accept(400, payment={"type": "cash", "amount": "1.00"}),
        "a wider bound": _accept(401, owner="a longer name"),
        "a new value": _accept(402, stage="shipped"),
        "a retired value": _accept(403, stage="mislaid"),
        "a new member": _accept(404, payment={"type": "cheque", "due": "2027-02-01"}),
        "a later member": _accept(408, tons=5001, payment=1),
        "a newer client's call": second.Depot.accept.encode(409, second.Parcel("bob", 999)),
        "a retired field": _accept(405, note="x"),
        "a new field": _accept(406, arrival="2027-02-01"),
        "a duplicate": _accept(407, tons=7),
        "a retired operation": encoded("stock", count=0),
        "a retired query": encoded("total"),
        "a new query": encoded("heaviest"),
    }
    for subject, call in calls.items():
        script.send(f"{stage}: {subject}", call)
    _evaluate(script, probes.OF_PARCELS)
    with_offset = WITH_OFFSET + encoded("find", number=3) + b"]"
    script.send(f"{stage}: bft's own queries", DECLARATIONS, with_offset, is_query=True)
    described = script.state.calls.service.describe(script.state.in_force.versions.service, documented=False)  # type: ignore[attr-defined]
    script.note(DESCRIBE.decode(), described)


def _release(script: Transcript) -> None:
    script.send(
        "parcels arrive", encoded("stock", count=300), _accept(250, note="stolen"), _accept(260, note="fragile")
    )
    _use_parcels(script, "the first release")
    service = second.Depot()
    script.meter(service)
    script.state.use_service(service)
    release = script.state.release
    release.known_versions = release.known_versions._replace(service=service.version)
    for files in (_FIRST_FILES, _SECOND_FILES):
        script.step("a release is published", script.decide("admin", "publish", encode_files(files)))
    _approve(script, _SECOND_FILES, 2)
    _approve(script, _FIRST_FILES, 1)  # withdraws the successor
    in_force = script.state.in_force
    place = in_force.releases.next_place(KEYS["bob"].public.raw, in_force.approved_code, in_force.rules)
    script.step("an override", _ready(script, "bob", Override(digest_of(_SECOND_FILES), 7, place).encode()))
    _approve(script, _SECOND_FILES, 2)
    _use_parcels(script, "the successor")


def _approve(script: Transcript, files: dict[bytes, bytes], version: int) -> None:
    in_force = script.state.in_force
    declared = sha256(script.state.release.encoded_declarations(version)).digest()
    command = ReleaseCommand(Versions(in_force.versions.bft, version), digest_of(files), declared, b"for approvers")
    script.step(f"version {version} is approved", *script.agreed(CommandKind.RELEASE, command.encode()))


def _ready(script: Transcript, replica: str, subject: bytes) -> Request:
    return ready_statement(KEYS[replica].public.raw, subject, script.now_ns)


def _switch_to(script: Transcript, version: int) -> None:
    versions = Versions(script.state.in_force.versions.bft, version)
    _approve(script, _SECOND_FILES, version)
    (successor,) = script.state.in_force.releases.successors
    for replica in ("ada", "eve", "bob"):  # eve is not a replica
        script.step("a roll call", _ready(script, replica, successor.release.encode()))
    assert script.state.in_force.versions == versions


def _migration(script: Transcript) -> None:
    bells = [encoded("set_bell", at=script.now_ns + number * SECOND // 100, text="meanwhile") for number in range(12)]
    script.send("timers that compete with the migration", *bells)
    _switch_to(script, 2)
    _evaluate(script, probes.OF_SECOND_RELEASE)
    _use_parcels(script, "during the migration")
    script.send("rows that cannot be converted", encoded("find", number=250), encoded("find", number=260))
    for number in range(9):
        script.step(f"the migration is retried {number}", wait_s=1 << number)
    script.send("one of the rows is deleted", encoded("discard", number=250))
    script.step("the migration reaches the other", wait_s=70)
    _switch_to(script, 3)
    _evaluate(script, probes.OF_PARCELS[2:3])  # writes a row that the migration has yet to reach
    for number in range(8):
        script.step(f"version 3 converts all rows {number}")
    _evaluate(script, probes.OF_SECOND_RELEASE)
    _use_parcels(script, "after the migration")


def _older_client(script: Transcript) -> None:
    """A client with the first release's class reads an event of the second, and sends its value back."""
    offset = script.state.position.next_offset
    script.send("a parcel with new parts", _accept(3, tons=6, stage="shipped", arrival="2027-02-01"))
    script.note("subscription without the right", _poll(script, b"", by="bob"))
    topic = first.Depot().arrivals
    page = decode_answer(_poll(script, topic.prefix("bob"), since=offset)[1:])
    assert isinstance(page, EventPage)
    (raw,) = page.events
    script.note("event", b"%d %s %s" % (raw.offset, raw.topic, raw.data))
    # The SDK remembers the classes that it has seen outgrown, and a later recording must not inherit that.
    with patch("bft.protocol.values.newer_values._outgrown", set()), warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        event: TopicEvent[Any] = topic.decode(raw)
        assert isinstance(event.value.stage, Unknown)
        script.note("decoded", ascii((event.offset, event.key, event.value.stage.json, event.value)).encode())
        calls = [first.Depot.accept.encode(3, parcel) for parcel in (event.value, first.Parcel("bob", 6))]
    assert [each.category for each in caught] == [OlderClassWarning]
    script.send("the older client writes", *calls)


def _sealing(script: Transcript) -> None:
    """A box is random, so this records what a new one contains, and opens one that 0.2.0 has made."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "key")
        SealingKey(X25519PrivateKey.from_private_bytes(b"south".ljust(32))).save(path)
        script.note("digest of the key's file", sha256(path.read_bytes()).hexdigest().encode())
        key = SealingKey.load(path)
    script.note("unsealed", ascii(unseal(PRICE, _SEALED_BY_0_2_0, PLACE, SealingKey.generate(), key)).encode())
    sealed, opening = seal(PRICE, Decimal(70), PLACE, {"south": key.public})
    plaintext = key.decrypt(sealed.boxes["south"], b'bft-sealed-v1["price","vase",7]')
    assert plaintext is not None
    script.note(
        "sealed", b"%d %d %s" % (len(sealed.commitment), len(opening.salt), plaintext.removeprefix(opening.salt))
    )
