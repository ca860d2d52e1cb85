"""Derives a trustworthy value from the claims of replicas, of which up to f may lie."""

from collections.abc import Iterable
from typing import TypeVar

from bft.core.quorum import Quorums
from bft.governance.versions import Versions

_Claim = TypeVar("_Claim", int, float, Versions)


def vouched_for(claims: Iterable[_Claim], quorums: Quorums) -> _Claim:
    """Return the highest value that f + 1 replicas reach, and that at least one correct replica has therefore reached.

    `claims` must contain at most one value per replica, and at least f + 1 values.
    """
    return sorted(claims, reverse=True)[quorums.f]
