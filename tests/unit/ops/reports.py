"""Status reports of replicas that are up or down."""

from types import SimpleNamespace
from typing import Any, cast

from bft.config import Address
from bft.ops.status.observation import Observation
from bft.protocol.parameters import Parameters

PARAMETERS = Parameters(n=4)
ADDRESS = Address("127.0.0.1", 1)


def up(replica: int, **changes: Any) -> Observation:
    peers = [{"id": peer, "connected": True, "error": ""} for peer in range(4) if peer != replica]
    status = {
        "id": replica, "view": 0, "primary": 0, "active": True, "last_executed": 8, "transferring": False,
        "state_root": "aa",
        "stable_checkpoint": {"seq": 0, "root": ""}, "peers": peers, "queues": {}, "rejections": {},
    }  # fmt: skip
    proofs = tuple(SimpleNamespace(accused=accused) for accused in changes.pop("accuses", ()))  # verified ones
    return Observation(replica, ADDRESS, ADDRESS, status | changes, "", cast("Any", proofs))


def down(replica: int) -> Observation:
    return Observation(replica, ADDRESS, ADDRESS, None, "connection refused")
