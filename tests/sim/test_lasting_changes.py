"""Three timeouts after a lasting change, a client that was opened before it serves as many users as a new one."""

from collections.abc import Callable
from itertools import count

import pytest

from bft import kv
from bft.protocol.messages import RequestKind
from bft.protocol.parameters import MS, SECOND
from bft.sim.clients.correct import SimulatedClient
from bft.sim.clients.sdk import Call
from bft.sim.options import LONG_TERMS, SimOptions
from bft.sim.simulation import Simulation

TIMEOUT_S = 4
USERS_PER_S = 10
_VALUES = count()

Change = Callable[[Simulation], None]


def nothing(_world: Simulation) -> None:
    pass


def disks_take(sync_ns: int) -> Change:
    def change(world: Simulation) -> None:
        for host in world.hosts:
            host.sync_ns = sync_ns

    return change


def links_take(delay_ns: int) -> Change:
    return lambda world: setattr(world.network, "_delay_ns", delay_ns)


def work_takes(ns_per_byte: int) -> Change:
    def change(world: Simulation) -> None:
        for host in world.hosts:
            host._work_ns = ns_per_byte

    return change


def one_disk_is_slow(world: Simulation) -> None:
    world.hosts[3].sync_ns = 400 * MS


def primary_crashes(world: Simulation) -> None:
    """Afterwards every quorum includes replica 3, which ends the next terms early.  Each of them is a change too."""
    world.hosts[0].crash()
    for client in world.clients:
        client.on_primary_disconnected()
    serve(world, world.clients[:1], 5 * TIMEOUT_S)


CHANGES: dict[str, tuple[Change, Change]] = {
    "slower disks": (nothing, disks_take(300 * MS)),
    "faster disks": (disks_take(300 * MS), disks_take(MS)),
    "a longer route": (nothing, links_take(250 * MS)),
    "a shorter route": (links_take(250 * MS), links_take(MS)),
    "a costlier service": (nothing, work_takes(6000)),
    "a cheaper service": (work_takes(6000), work_takes(2)),
    "another primary": (one_disk_is_slow, primary_crashes),
}


def serve(world: Simulation, clients: list[SimulatedClient], seconds: int) -> list[list[Call]]:
    """Let users arrive at each client at a steady rate, and return their calls."""
    calls: list[list[Call]] = [[] for _ in clients]
    for _ in range(seconds * USERS_PER_S):
        for client, own in zip(clients, calls, strict=True):
            operation = kv.encode_put(b"key", b"%d" % next(_VALUES))
            own.extend(client._program.call(RequestKind.APPLICATION, [operation], lambda _: None, timeout_s=TIMEOUT_S))
        world.scheduler.run_until(world.scheduler.now_ns + SECOND // USERS_PER_S)
    return calls


@pytest.mark.slow
@pytest.mark.parametrize(("before", "change"), CHANGES.values(), ids=CHANGES.keys())
def test_an_old_client_serves_nine_tenths_of_what_a_new_one_serves(before: Change, change: Change):
    options = SimOptions(
        seed=1,
        clients=2,
        requests=0,
        delay_ns=MS,
        execution_ns_per_byte=2,
        fault_phase_ns=0,
        checkpoint_interval=128,
        window=512,
        batch_requests_max=256,
        request_timeout_ns=4 * SECOND,
        view_change_timeout_ns=4 * SECOND,
        limits=LONG_TERMS,  # the end of a term would be another change
    )
    world = Simulation(options)
    world.watch(2 * SECOND)
    old, new = world.clients
    before(world)
    serve(world, [old], 3 * TIMEOUT_S)
    change(world)
    serve(world, [old], 2 * TIMEOUT_S)
    new._restart()
    serve(world, [old, new], TIMEOUT_S)

    calls = serve(world, [old, new], 2 * TIMEOUT_S)
    world.scheduler.run_until(world.scheduler.now_ns + TIMEOUT_S * SECOND)

    by_old, by_new = [sum(call.result is not None for call in own) for own in calls]
    assert by_new > len(calls[1]) / 4
    assert by_old >= 0.9 * by_new
