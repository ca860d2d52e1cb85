"""The cluster behind a gateway whose users compete for it."""

from pathlib import Path

from bft.governance.policy import Policy
from bft.service import ACT_FOR_USERS
from tests.helpers.nodes.cluster import PATIENT, add_client, make_cluster


def make_notes_cluster(directory: Path) -> None:
    """Create a cluster whose client `portal` may act for users."""
    policy = Policy([("access-control",), ("role", ACT_FOR_USERS), ("grant", "portal", ACT_FOR_USERS)])
    make_cluster(directory, service="lent:Notes", policy=policy, **PATIENT)
    add_client(directory, "portal")
