"""`bft cluster resume` spends the last checkpoint vote only on a state that a quorum has."""

from types import SimpleNamespace
from typing import Any

import pytest

from bft.ops.running import halt
from bft.ops.running.readiness import NotReady
from bft.ops.status.advice import LOCAL
from bft.ops.status.observation import Observation
from tests.helpers.status.reports import PARAMETERS, down, up

WATERMARK = PARAMETERS.window


class Resuming:
    """The command, against replicas whose statuses never change."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.released: set[str] = set()
        self.executes = True
        self._observations: list[Observation] = []
        for name, stub in {
            "load_administrator": lambda *_: None,
            "check_certificate": lambda *_: None,
            "observe": lambda _, **__: self._observations,
            "_release": self._release,
            "require_execution": self._require_execution,
            "advice_for": lambda _: LOCAL,
            "_WAIT_MAX_S": 0,
        }.items():
            monkeypatch.setattr(halt, name, stub)

    async def _release(self, _cluster: object, _who: object, root: str) -> None:
        self.released.add(root)

    def _require_execution(self, *_: object, **__: object) -> None:
        if not self.executes:
            raise NotReady("no request was executed")

    def succeeds(self, *observations: Observation) -> bool:
        self._observations = list(observations)
        cluster: Any = SimpleNamespace(directory=None, config=SimpleNamespace(parameters=PARAMETERS))
        try:
            halt.resume(cluster, timeout_s=-1)
        except NotReady:
            return False
        return True


@pytest.fixture
def resuming(monkeypatch: pytest.MonkeyPatch) -> Resuming:
    return Resuming(monkeypatch)


def halted(roots: str) -> list[Observation]:
    return [up(replica, last_executed=WATERMARK, state_root=root) for replica, root in enumerate(roots)]


@pytest.mark.parametrize(("roots", "released"), [("abbb", {"b"}), ("aabb", set()), ("abcd", set())])
def test_resume_releases_votes_only_for_a_state_root_shared_by_a_quorum(
    resuming: Resuming, roots: str, released: set[str]
) -> None:
    assert not resuming.succeeds(*halted(roots))
    assert resuming.released == released


def test_one_replica_cannot_fake_the_end_of_a_halt(resuming: Resuming) -> None:
    assert not resuming.succeeds(*halted("aaa"), up(3, stable_checkpoint={"seq": WATERMARK, "root": ""}))


def test_a_busy_cluster_whose_replicas_are_at_different_batches_is_not_halted(resuming: Resuming) -> None:
    assert resuming.succeeds(*[up(replica, last_executed=replica, state_root=str(replica)) for replica in range(4)])
    assert not resuming.released


def test_resume_fails_if_states_differ_before_the_checkpoint(resuming: Resuming) -> None:
    assert not resuming.succeeds(*[up(replica, state_root=str(replica)) for replica in range(4)])


def test_resume_fails_if_the_statuses_look_healthy_but_no_request_executes(resuming: Resuming) -> None:
    resuming.executes = False
    assert not resuming.succeeds(*map(up, range(4)))


def test_resume_fails_without_a_quorum(resuming: Resuming) -> None:
    assert not resuming.succeeds(up(0), up(1), down(2), down(3))
