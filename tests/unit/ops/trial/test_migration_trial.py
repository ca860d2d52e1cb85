"""What the trial of a migration and the status tell an operator about the rows."""

from bft.ops.status.observation import Observation
from bft.ops.status.service import migration_notes, service_report
from bft.ops.trial.migration import Trial, migrate
from bft.protocol.quorum import Quorums
from tests.helpers.status.reports import up
from tests.unit.service.indexed import BY_TONS, DOUBLING, Store

UNIQUE = "once = items.index(lambda row: row.tons, unique=True, since=2)"


def tried(member: str, *tons: int) -> Trial:
    store = Store(member, execution=3)
    store.save({key: ("a", each) for key, each in enumerate(tons)})
    return migrate(store.state, 2)


def test_inserts_wait_only_for_a_unique_index():
    trials = [tried(member, 1, 2) for member in (UNIQUE, BY_TONS)]
    assert [(trial.has_passed, trial.tables[0].holds_up_inserts) for trial in trials] == [(True, True), (True, False)]


def test_a_failing_row_is_reported_with_the_exception():
    trial = tried(DOUBLING, 1, 13)
    assert not trial.has_passed
    assert list(trial.lines())[1:] == [
        f"items: rows that fail: 1, starting with items/{1:020d}",
        "the first row failed with ValueError: unlucky",
    ]


def test_both_rows_of_a_collision_are_reported():
    trial = tried(UNIQUE, 5, 6, 5)
    assert (trial.has_passed, trial.tables[0].collisions) == (False, [(f"items/{0:020d}", f"items/{2:020d}")])


def test_one_replica_cannot_make_the_status_advise_deleting_a_row():
    def observed(replica: int, *keys: str) -> Observation:
        figures = {"version": 2, "is_complete": True, "rows_done": 9, "rows_left": 0, "duplicates": 0}
        migration = {**figures, "failing_key": "", "set_aside": len(keys), "set_aside_keys": keys}
        return up(replica, service={"version": 2, "operations": {}, "migrations": {"items": migration}})

    observations = [observed(0, "items/long"), observed(1, "items/long"), observed(2, "items/good", "items/good")]
    (note,) = migration_notes(service_report(observations, Quorums.of(4)))
    assert "has set aside 1 of its rows (items/long)" in note
