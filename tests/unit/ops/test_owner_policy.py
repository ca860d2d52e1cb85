"""The administrator of a new single-owner cluster may read its tables, and nobody loses a right for that."""

import pytest

from bft.execution.governance.policy import Policy
from bft.ops.founding.new_cluster import Terms, create_cluster
from bft.ops.founding.provisioning import MemberPlan

TABLE = "from bft.service import Service, Table, Topic\nclass Desk(Service):\n    rows = Table[str, int]()\n"
TOPIC = TABLE + "    news = Topic[str]()\n"
DECIDED = TOPIC + "    def may_subscribe(self, ctx, topic_prefix): return True\n"


@pytest.fixture
def founded(tmp_path, monkeypatch):
    def found(source: str) -> tuple[Policy, list[str]]:
        (tmp_path / "desk.py").write_text(source)
        monkeypatch.setenv("BFT_RELEASE_PATH", str(tmp_path))
        notes: list[str] = []
        return create_cluster(tmp_path / "c", MemberPlan(), Terms(service="desk:Desk"), notes.append).policy, notes

    return found


@pytest.mark.parametrize("source", [TABLE, DECIDED])
def test_only_the_administrator_may_read_the_tables(founded, source):
    policy, _ = founded(source)
    assert [any(policy.readable_tables(name)) for name in ("admin", "default")] == [True, False]


def test_backups_and_the_journal_stay_available_and_nobody_has_a_role_of_the_service(founded):
    policy, _ = founded(TABLE)
    grants = policy.of("default")
    assert (grants.may("read", b"", None), policy.may_read_journal("admin"), grants.holds("boss")) == (
        True,
        True,
        False,
    )


def test_access_control_stays_off_if_it_would_lock_out_the_subscribers(founded):
    policy, (note,) = founded(TOPIC)
    assert (policy.enabled, "may_subscribe" in note) == (False, True)
