"""A history of revocation lists with cutoffs and compactions."""

from collections.abc import Iterator

from bft.governance.pending_commands import CommandKind
from bft.kv import KeyValue
from bft.protocol.messages import RequestKind
from bft.protocol.parameters import SECOND
from bft_crypto.cutoffs import EXPIRED, OLDEST, Holder, Validity, compaction_mark, encode_cutoff
from tests.helpers.execution.script import KEYS, NAMES, START_NS
from tests.helpers.execution.transcript import Transcript

_END_S = START_NS // SECOND + 100
_USUAL = Validity(50, _END_S)


def lines(version: int) -> Iterator[str]:
    script = Transcript(KeyValue(), version)
    _register(script, "sessions open", _USUAL)
    entries = [7]
    for subject, scope, cutoff in (
        ("a name", Holder("eve", b"", is_administrator=False).scope, _USUAL),
        ("another key of an administrator", Holder("admin", bytes(32), is_administrator=True).scope, _USUAL),
        ("expired certificates", EXPIRED, Validity(50, 60)),
        ("the oldest certificates", OLDEST, _USUAL),
    ):
        entries.append(encode_cutoff(scope, cutoff))
        _revoke(script, f"a cutoff for {subject}", entries)
    _register(script, "the same certificates", _USUAL)
    _register(script, "expired certificates", Validity(50, 60))
    _register(script, "certificates that end later", Validity(50, _END_S + 1))
    _register(script, "certificates that begin later", Validity(51, _END_S))
    own = Holder("admin", KEYS["admin"].public.raw, is_administrator=True)
    _revoke(script, "a cutoff for an administrator", [*entries, encode_cutoff(own.scope, _USUAL)])
    _register(script, "the first certificates", _USUAL)
    _register(script, "later certificates", Validity(51, _END_S))
    _compactions(script)
    script.step("an upgrade to version 3", *script.agreed(CommandKind.UPGRADE, b"3.1"))
    _note_sessions(script)
    return iter(script.lines)


def _compactions(script: Transcript) -> None:
    _revoke(script, "a compaction of another list", [compaction_mark(b"other")])
    for number in range(1, 18):
        if number == 17:
            script.step("a day passes", wait_s=86_400)
        latest = script.execution.admin_commands.revocations.encoded[b"owner"]
        first = number << 152
        _revoke(script, f"compaction {number}", [compaction_mark(latest), *range(first, first + 3300)])


def _register(script: Transcript, subject: str, validity: Validity) -> None:
    for name in NAMES:
        certificate = f"{name} 1 {validity.not_before} {validity.not_after}"
        script.step(f"{subject}, {name}", script.register(name, certificate=certificate.encode()))


def _revoke(script: Transcript, subject: str, entries: list[int]) -> None:
    encoded = " ".join(map(str, ["revoked", script.execution.last_executed, *entries]))
    script.step(subject, script.call("admin", encoded.encode(), kind=RequestKind.REVOKE))
    _note_sessions(script)


def _note_sessions(script: Transcript) -> None:
    script.note("sessions", b"%d" % len(script.execution.sessions))
