"""Find the refusals among a replica's effects."""

from typing import Any

from bft.consensus import effects as fx
from bft.protocol.messages import Refusal


def refusals(happened: list[Any]) -> list[str]:
    return [e.reply.reason for e in happened if isinstance(e, fx.SendReply) and isinstance(e.reply, Refusal)]
