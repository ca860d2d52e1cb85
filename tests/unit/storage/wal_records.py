"""Sample records of the WAL."""

from bft.common.codec.signer import KeySigner
from bft.consensus import effects as fx
from bft.protocol import messages as m
from bft_crypto.keys import PrivateKey
from bft_crypto.signatures import Domain

N = 4
DOMAIN = Domain("c", 0)
SIGNERS = [KeySigner(PrivateKey(bytes([i + 1]) * 32), DOMAIN) for i in range(N + 1)]
CLIENT = PrivateKey(bytes([N + 1]) * 32).public.raw


def accepted_in(*views: int, seq: int = 9) -> list[fx.Record]:
    """One large batch, accepted in each view."""
    request = SIGNERS[N].sign(m.Request(CLIENT, 1, seq, 0, m.RequestKind.APPLICATION, (bytes(100_000),)))
    batch = m.Batch(17, (request,))
    headers = [SIGNERS[view].sign(m.PrePrepare(view, seq, batch.digest, view)) for view in views]
    first, *later = [(header, SIGNERS[3].sign(m.Prepare(header, 3))) for header in headers]
    return [fx.Accepted(m.Proposal(first[0], batch), first[1]), *[fx.AcceptedAgain(*votes) for votes in later]]
