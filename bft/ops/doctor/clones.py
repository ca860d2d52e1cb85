"""Reports second processes that use a replica's key, such as clones of its machine."""

from collections.abc import Sequence

from bft.common.config.status import ReportedStatus
from bft.ops.status.finding import Finding, Kind, named
from bft.protocol.quorum import Quorums

_REMEDY = (
    "stop the clone or cut it off from the cluster's network; if nobody has copied the machine or its directory, treat "
    "the key as stolen"
)


def find_clones(statuses: Sequence[ReportedStatus], quorums: Quorums) -> tuple[list[Finding], list[str]]:
    """Return a finding for each replica whose clone f+1 peers report, and a note if fewer do, because they may lie."""
    findings = []
    notes = []
    for replica in range(quorums.n):
        reports = _reported_hosts(statuses, replica)
        if len(reports) >= quorums.weak:
            origin = _origin(reports, quorums)
            text = f"replica {replica} has a clone: a second process with its key is connected {origin}"
            findings.append(Finding(Kind.CLONE, replica, text, _REMEDY))
        elif reports:
            notes.append(
                f"replica {replica} may have a clone, but too few replicas confirm it; look for a second process with "
                f"its key that connects {_origin(reports, quorums)}"
            )
    return findings, notes


def _reported_hosts(statuses: Sequence[ReportedStatus], replica: int) -> dict[int, set[str]]:
    """Return the addresses of the clones of `replica`, by the peer that reports them."""
    reports = {}
    for status in statuses:
        for peer in status.peers:
            if peer.id == replica and peer.clones:
                reports[status.id] = set(peer.clones)
    return reports


def _origin(reports: dict[int, set[str]], quorums: Quorums) -> str:
    """Name the addresses that f+1 peers report.  If there are none, as behind proxies, attribute each address."""
    confirmed = sorted(quorums.agreed(reports.values()))
    if confirmed:
        return f"from {', '.join(confirmed)}"
    claims = []
    for host in sorted(set().union(*reports.values())):
        reporters = [reporter for reporter, hosts in reports.items() if host in hosts]
        claims.append(f"from {host} according to {named(reporters)}")
    return ", and ".join(claims)
