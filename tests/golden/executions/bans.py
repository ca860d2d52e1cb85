"""A history with bans of names and keys, and with the revocation list of a CA that joins."""

from collections.abc import Iterator

from bft.governance.pending_commands import CommandKind, decode_decision
from bft.kv import KeyValue
from bft.protocol.messages import Request, RequestKind
from bft.protocol.parameters import SECOND
from bft.state.system_records import SystemRecord
from bft_crypto.cutoffs import FOR_EVER, NO_END, Holder, Validity, encode_cutoff
from tests.helpers.execution.script import KEYS, START_NS
from tests.helpers.execution.transcript import Transcript


def lines(version: int) -> Iterator[str]:
    return iter([*_bans(Transcript(KeyValue(), version)), *_joining(Transcript(KeyValue(), version))])


def _bans(script: Transcript) -> list[str]:
    def register(subject: str, begins_s: int) -> None:
        for name in ("eve", "admin"):
            certificate = f"{name} 1 {begins_s} {START_NS // SECOND + 100}"
            script.step(f"{subject}, {name}", script.register(name, certificate=certificate.encode()))

    register("sessions open", 50)
    key = Holder("eve", KEYS["eve"].public.raw, is_administrator=False).key_scope
    name = Holder("admin", b"", is_administrator=False).name_scope
    encoded = f"revoked 1 {encode_cutoff(key, FOR_EVER)} {encode_cutoff(name, Validity(50, NO_END))}".encode()
    script.step("a key and a name are banned", script.call("admin", encoded, kind=RequestKind.REVOKE))
    script.note("sessions", b"%d" % len(script.execution.sessions))
    register("the same certificates", 50)
    register("later certificates", 51)
    return script.lines


def pending_list() -> tuple[bytes, bytes]:
    """The suffix and the value of the record in which a joining CA's list waits for the approvals."""
    script = Transcript(KeyValue(), 6)
    script.step("sessions open", script.register("admin"), script.register("north/admin"))
    script.step("east brings a list", _admit(script, b"revoked 3 7 8 9")[0])
    (record,) = script.state.records.items(SystemRecord.PENDING_REVOCATIONS)
    return record


def _admit(script: Transcript, revocations: bytes) -> tuple[Request, bytes]:
    request, digest = script.proposal(CommandKind.MEMBERS, b"east joins")
    script.numbers["admin"] -= 1
    return script.decide("admin", "admit", revocations, *decode_decision(request.operations[0])[2:]), digest


def _joining(script: Transcript) -> list[str]:
    script.step("sessions open", script.register("admin"), script.register("north/admin"))
    for revocations in (b"not signed", *[b"revoked 3 7 8 9"] * 18):
        request, digest = _admit(script, revocations)
        script.step(f"east brings the list {revocations.decode()}", request)
        script.step("the proposal is withdrawn", script.decide("admin", "reject", digest, b"owner"))
    script.note("lists held", b"%d" % script.state.records.usage(SystemRecord.PENDING_REVOCATIONS)[0])
    return script.lines
