"""Status reports of replicas that are up or down."""

import json
from types import SimpleNamespace
from typing import Any, cast

from bft.common.config import Address
from bft.common.config.status import ReportedStatus
from bft.ops.status.observation import Observation
from bft.ops.status.replica_status import read_status
from bft.protocol.parameters import Parameters

PARAMETERS = Parameters(n=4)
ADDRESS = Address("127.0.0.1", 1)


def document(replica: int, **changes: Any) -> Any:
    """A status as parsed JSON."""
    peers = [{"id": peer, "connected": True, "error": ""} for peer in range(4) if peer != replica]
    status = {
        "id": replica, "view": 0, "primary": 0, "active": True, "last_executed": 8, "transferring": False,
        "state_root": "aa", "obstacle": None, "settings": {},
        "stable_checkpoint": {"seq": 0, "root": ""}, "peers": peers, "queues": {}, "rejections": {},
    }  # fmt: skip
    return json.loads(json.dumps(status | changes))


def up(replica: int, **changes: Any) -> Observation:
    proofs = tuple(SimpleNamespace(accused=accused) for accused in changes.pop("accuses", ()))  # verified ones
    return Observation(
        replica, ADDRESS, ADDRESS, read_status(document(replica, **changes), n=7), "", cast("Any", proofs)
    )


def down(replica: int) -> Observation:
    return Observation(replica, ADDRESS, ADDRESS, ReportedStatus(id=replica), "connection refused")
