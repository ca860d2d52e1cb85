"""Asks witnesses to cosign an archive's checkpoints (C2SP `tlog-witness`).  Requires the `witness` extra.

A witness cosigns a checkpoint only if it is consistent with the last one that it cosigned for the journal.  Two
auditors that require the same honest witness therefore see the same history, whatever the replicas do.
"""

import asyncio
import math
import re
import time
from base64 import b64encode
from collections.abc import Callable, Sequence
from http import HTTPStatus
from typing import Final, NamedTuple

from bft.client.lies import LIES, LieKind
from bft.common.escaping import plain
from bft.common.proofs.cosignatures import NoteKey, split_note
from bft.common.proofs.journal import ProvenCheckpoint
from bft.errors import BftError, ExitCode, VerificationFailed
from bft_crypto import merkle

_ANSWER_S: Final = 5.0
_RETRY_S: Final = 30.0  # after a failure, so that a silent witness does not hold a follower up
_ANSWER_BYTES_MAX: Final = 1 << 16
_ATTEMPTS_MAX: Final = 3  # another archive of the cluster may have advanced the witness
_SIZE: Final = re.compile(rb"(0|[1-9][0-9]{0,18})\n")
_SHOWN_BYTES: Final = 100

# The consistency proof from an earlier size; None if the hashes are missing.
type Prover = Callable[[int], bytes | None]


class Witness(NamedTuple):
    """A witness that an archive sends its checkpoints to."""

    key: NoteKey
    url: str  # the URL prefix of its add-checkpoint endpoint


class NotCosigned(BftError):
    """A witness did not cosign the archive's checkpoint, but may do so later."""

    exit_code = ExitCode.UNAVAILABLE


class WitnessClient:
    """Collects cosignatures from the witnesses during one sync."""

    def __init__(self, witnesses: Sequence[Witness]) -> None:
        self._witnesses = witnesses
        self._sizes: dict[Witness, int] = {}  # the last size that each witness is known to have cosigned
        self._retry_at: dict[Witness, float] = {}
        self.failures: Final[dict[Witness, BftError]] = {}  # for the witnesses missing from the latest note

    async def cosign(self, checkpoint: ProvenCheckpoint, note: bytes, own: NoteKey, prove: Prover) -> bytes:
        """Add all cosignatures that can be obtained to the note, which must be signed by the archive's key `own`."""
        text, lines = split_note(note)
        submitted = text + b"\n" + own.signed_line(text, lines)

        async def line_of(witness: Witness) -> bytes:
            if witness.key.signed_line(text, lines) or time.monotonic() < self._retry_at.get(witness, -math.inf):
                return b""
            try:
                line = await self._ask(witness, checkpoint.size, submitted, own, prove)
            except (NotCosigned, VerificationFailed) as error:
                self.failures[witness] = error
                if isinstance(error, VerificationFailed):
                    LIES.report(LieKind.WITNESS, f"the witness {witness.key.name}")
                return b""
            self.failures.pop(witness, None)
            return line

        return note + b"".join(dict.fromkeys(await asyncio.gather(*map(line_of, self._witnesses))))

    async def _ask(self, witness: Witness, size: int, note: bytes, own: NoteKey, prove: Prover) -> bytes:
        """Request a cosignature.  Raises NotCosigned, or VerificationFailed if the witness reports another history."""
        name = f"the witness {witness.key.name}"
        for _ in range(_ATTEMPTS_MAX):
            old = self._sizes.get(witness, 0)
            if old > size:
                del self._sizes[witness]
                raise NotCosigned(
                    f"{name} has already cosigned {old} batches, but the archive has only {size}; sync again"
                )
            proof = prove(old)
            if proof is None:
                del self._sizes[witness]
                self._retry_at[witness] = time.monotonic() + _RETRY_S
                raise NotCosigned(
                    f"{name} needs a proof from batch {old}, but the archive is missing the hashes for it"
                )
            hashes = b"".join([b64encode(each) + b"\n" for each in merkle.split(proof)])
            self._retry_at[witness] = time.monotonic() + _RETRY_S
            status, answer = await _post(witness, b"old %d\n%s\n%s" % (old, hashes, note))
            known = int(answer) if status == HTTPStatus.CONFLICT and _SIZE.fullmatch(answer) else None
            if status == HTTPStatus.OK:
                line = witness.key.signed_line(split_note(note)[0], answer)
                if line:
                    self._sizes[witness] = size
                    del self._retry_at[witness]
                    return line
            if known is None or known == old:
                raise _refusal(name, status, answer, own, old)
            self._sizes[witness] = known
            del self._retry_at[witness]
        raise NotCosigned(f"{name} reported a different size on each attempt; sync again")


async def _post(witness: Witness, body: bytes) -> tuple[int, bytes]:
    """Send an add-checkpoint request, and return the response's status and body.  Raises NotCosigned."""
    import aiohttp  # noqa: PLC0415 (an extra)

    from bft.common.net.http_client import http_session  # noqa: PLC0415

    answer = b""
    try:
        async with (
            http_session(_ANSWER_S) as http,
            http.post(f"{witness.url.rstrip('/')}/add-checkpoint", data=body, allow_redirects=False) as response,
        ):
            while len(answer) < _ANSWER_BYTES_MAX and (piece := await response.content.read(_ANSWER_BYTES_MAX)):
                answer += piece
            return response.status, answer
    except (aiohttp.ClientError, OSError, ValueError) as error:
        why = plain(str(error)[: 2 * _SHOWN_BYTES]) or "no answer in time"
        raise NotCosigned(f"cannot reach the witness {witness.key.name} at {witness.url}: {why}") from error


def _refusal(name: str, status: int, answer: bytes, own: NoteKey, old: int) -> BftError:
    if status in (HTTPStatus.CONFLICT, HTTPStatus.UNPROCESSABLE_ENTITY):
        return VerificationFailed(
            f"{name} reports that it has cosigned a different history of the first {old} batches; ask its operator "
            "which archive submitted it, and pass that archive's public/checkpoint to `bft journal verify --checkpoint`"
        )
    if status in (HTTPStatus.NOT_FOUND, HTTPStatus.FORBIDDEN):
        return NotCosigned(f"{name} does not know this archive ({status}); give its operator the key {own}")
    if status == HTTPStatus.OK:
        return NotCosigned(f"{name} answered without a cosignature by the given key; check the key")
    return NotCosigned(f"{name} answered with status {status}: {plain(answer[:_SHOWN_BYTES].decode(errors='replace'))}")
