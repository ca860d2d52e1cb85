"""The core uses the timeouts that the members agree on, and an operator can raise them on a single replica."""

from typing import Any

import pytest

from bft.consensus.events import ClientRequest
from bft.governance.pending_commands import CommandKind
from bft.protocol.messages import Request, RequestKind
from bft.protocol.parameters import MS, SECOND
from tests.helpers.consensus.requests import operation, register
from tests.helpers.consensus.stage import TENANT, Stage, left, rejections, sent
from tests.helpers.consensus.symbolic_proposals import symbolic_proposal
from tests.unit.consensus.tenants import ask, commit

EARLIER_NS = Stage(n=4, me=1).now.wall_ns - 1000
LARGE = bytes(200_000)


def change(command: bytes) -> Any:
    proposal = symbolic_proposal(CommandKind.SETTINGS, command, since_ns=EARLIER_NS)
    return operation(1, proposal, kind=RequestKind.PROPOSAL)


def backup(command: bytes = b"", **parameters: Any) -> Stage:
    """Return replica 3 after it has executed the settings command, if one is given."""
    stage = Stage(n=4, me=3, checkpoint_interval=64, **parameters)
    stage.order(1, register())
    if command:
        stage.order(2, change(command))
    return stage


def patience_ms(stage: Stage) -> int:
    """Return how long the replica waits before starting a view change, in steps of 100 ms."""
    return next(waited for waited in range(100, 100_000, 100) if left(stage.wait(100 * MS)))


@pytest.mark.parametrize("timeout_ms", [500, 8000])
def test_a_backup_uses_the_request_timeout_that_the_members_agreed_on(timeout_ms: int) -> None:
    stage = backup(b"request_timeout_ms=%d" % timeout_ms)
    stage.step(ClientRequest(operation(2), TENANT))
    assert patience_ms(stage) == timeout_ms


def test_the_agreed_timeout_survives_a_restart() -> None:
    stage = backup(b"request_timeout_ms=8000")
    stage.stop()
    stage.restart()
    stage.wait(10 * SECOND)
    stage.step(ClientRequest(operation(2), TENANT))
    assert patience_ms(stage) == 8000


def test_changing_the_timeout_does_not_affect_a_running_timer() -> None:
    stage = backup()
    stage.step(ClientRequest(operation(2), TENANT))
    stage.order(2, change(b"request_timeout_ms=500"))
    assert (stage.executor.parameters.request_timeout_ns, patience_ms(stage)) == (500 * MS, 2000)


@pytest.mark.parametrize(("command", "least_ns"), [(b"view_change_timeout_ms=3000", 0), (b"", 3 * SECOND)])
def test_the_view_change_timeout_follows_the_agreed_or_the_local_setting(command: bytes, least_ns: int) -> None:
    stage = backup(command, timeout_min_ns=least_ns)
    for peer in (0, 2):
        stage.receive(peer, stage.view_change(peer, view=1))
    assert patience_ms(stage) == 3000


@pytest.mark.parametrize(("least_ms", "expected_ms"), [(500, 2000), (9000, 9000)])
def test_the_local_setting_only_raises_the_timeout(least_ms: int, expected_ms: int) -> None:
    stage = backup(timeout_min_ns=least_ms * MS)
    stage.step(ClientRequest(operation(1), TENANT))
    assert patience_ms(stage) == expected_ms


def test_the_relay_rate_depends_on_the_agreed_timeout_but_not_the_local_one() -> None:
    def relayed(stage: Stage) -> int:
        happened = ask(stage, *[operation(number, bytes(20_000)) for number in range(2, 60)])
        return len({each.number for each in sent(happened + stage.wait(50 * MS), Request)})

    first = relayed(backup())
    assert relayed(backup(timeout_min_ns=60 * SECOND)) == first
    assert relayed(backup(b"request_timeout_ms=500")) == relayed(backup(request_timeout_ns=500 * MS)) > first


def test_a_primary_accepts_relays_faster_after_the_timeout_is_lowered() -> None:
    """Otherwise it would reject relays from correct backups, and they would depose it."""
    primary = Stage(n=4, me=0, checkpoint_interval=64, request_timeout_ns=60 * SECOND)
    commit(primary, ask(primary, register()))
    commit(primary, ask(primary, change(b"request_timeout_ms=500")))
    for number in range(2, 8):
        happened = primary.receive(1, operation(number, LARGE))
        assert rejections(happened) == []
        commit(primary, happened)
        primary.wait(500 * MS)
