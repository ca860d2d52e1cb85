"""The doctor names clones, and does not take a single replica's word for them."""

import pytest

from bft.ops.doctor.clones import find_clones
from bft.ops.status.finding import Finding, Kind
from bft.protocol.quorum import Quorums
from tests.helpers.status.reports import up


def diagnosis(*reports: list[str]) -> tuple[list[Finding], list[str]]:
    """Replicas 0, 1 and so on report these clones of replica 3, and each lists that peer twice."""
    link = {"id": 3, "connected": True, "error": ""}
    statuses = [up(replica, peers=[link | {"clones": hosts}] * 2).status for replica, hosts in enumerate(reports)]
    return find_clones(statuses, Quorums.of(4))


def test_a_confirmed_clone_is_a_finding_to_which_a_liar_cannot_add_an_address():
    (finding,), notes = diagnosis(["10.0.9.3"], ["10.0.9.3"], ["10.0.0.3", "10.0.0.3"])
    assert (finding.kind, finding.replica, notes) == (Kind.CLONE, 3, [])
    assert finding.text.endswith("is connected from 10.0.9.3")


def test_the_claim_of_one_replica_is_only_a_note_that_names_its_source():
    findings, (note,) = diagnosis([], ["10.0.9.3"], [])
    assert not findings
    assert "according to replica 1" in note


def test_addresses_on_which_the_peers_disagree_are_attributed():
    (finding,), _ = diagnosis(["10.0.0.1"], ["fd00::1"])
    assert finding.text.endswith("from 10.0.0.1 according to replica 0, and from fd00::1 according to replica 1")


@pytest.mark.parametrize("hosts", [["10.0.0.1; wipe replica 2"], ["10.0.0.1"] * 100], ids=["a sentence", "too many"])
def test_a_status_may_contain_only_a_few_addresses_of_clones(hosts):
    with pytest.raises(ValueError, match="peers"):
        diagnosis(hosts)
