"""A history whose audit trail outgrows the size at which versions 3 to 5 evict its oldest records."""

from collections.abc import Iterator

from bft.common.proofs.audit import AuditAnswer
from bft.kv import KeyValue
from bft.protocol.contract.results import Ok, decode_result
from bft.protocol.messages import RequestKind
from bft_crypto.cutoffs import compaction_mark
from tests.helpers.execution.transcript import Transcript


def lines(version: int) -> Iterator[str]:
    script = Transcript(KeyValue(), version)
    script.step("a session opens", script.register("admin"))
    latest = b""
    for number in range(1, 62):
        first = number << 152
        entries = [number, compaction_mark(latest), *range(first, first + 3300)]
        latest = " ".join(["revoked", *map(str, entries)]).encode()
        script.step(f"list {number}", script.call("admin", latest, kind=RequestKind.REVOKE), wait_s=86_400)
    for after in (0, 30, 60, 61):
        script.step(f"the lines after {after}", script.call("admin", after.to_bytes(8), kind=RequestKind.AUDIT))
        result = decode_result(script.outcomes[0].results[0])
        assert isinstance(result, Ok)
        script.note("numbers", b" ".join([b"%d" % line.number for line in AuditAnswer.decode(result.value).lines]))
    return iter(script.lines)
