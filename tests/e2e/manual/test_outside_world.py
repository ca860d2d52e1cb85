"""docs/coding/examples.md#calling-the-outside-world, with workers that fail at the worst moments."""

import contextlib
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from http.server import HTTPServer
from pathlib import Path
from uuid import UUID, uuid4

import pytest
from carrier import PARCELS, Carrier
from orders import Orders

import bft.sync
from bft.ops.free_addresses import free_base_port
from bft.testing import ServiceHarness
from tests.helpers.processes.cluster import wait_until
from tests.helpers.processes.transcript import Transcript, example

pytestmark = pytest.mark.e2e

# Runs the unchanged worker, which sends itself a signal when it first enters or leaves `ship`.
FAILING = """
import os, runpy, sys
def fail(frame, event, _):
    if frame.f_code.co_name == "ship" and event == %r:
        sys.setprofile(None)
        print("failing", flush=True)
        os.kill(os.getpid(), %d)
sys.setprofile(fail)
runpy.run_path("worker.py", run_name="__main__")
"""
Start = Callable[..., subprocess.Popen[str]]


@pytest.fixture(scope="module")
def page(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Transcript]:
    with example("Calling the outside world", "outbox", tmp_path_factory.mktemp("outbox")) as page:
        page.kill_jobs()
        yield page


@pytest.fixture
def start(page: Transcript) -> Iterator[Start]:
    """Starts workers for a carrier that has no parcels yet."""
    PARCELS.clear()
    with HTTPServer(("127.0.0.1", 0), Carrier) as server, contextlib.ExitStack() as stack:
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        stack.callback(server.shutdown)

        def start(*program: str, cluster: str = "shop") -> subprocess.Popen[str]:
            command = [sys.executable, *program, cluster, f"127.0.0.1:{server.server_port}", "1"]
            worker = subprocess.Popen(command, cwd=page.root / "owner", stdout=subprocess.PIPE, text=True)
            stack.enter_context(worker)
            stack.callback(worker.kill)
            return worker

        yield start


@pytest.fixture
def order(page: Transcript) -> UUID:
    order = uuid4()
    page.run(f"owner$ bft call place id={order} article=clock\n")
    return order


def next_line(worker: subprocess.Popen[str]) -> str:
    assert worker.stdout is not None
    return worker.stdout.readline().strip()


def assert_shipped_once(cluster: Path, order: UUID) -> None:
    with bft.sync.connect(cluster) as client:
        orders = client.service(Orders)
        wait_until(lambda: orders.order(order).parcel is not None)
        assert list(PARCELS.values()) == [orders.order(order).parcel]


@pytest.mark.parametrize(("moment", "parcels"), [("call", 0), ("return", 1)], ids=["before the call", "after the call"])
def test_a_standby_ships_the_order_exactly_once_after_a_worker_is_killed(page, start, order, moment, parcels):
    assert start("-c", FAILING % (moment, signal.SIGKILL)).wait() == -signal.SIGKILL
    assert len(PARCELS) == parcels
    start("worker.py")
    assert_shipped_once(page.root / "owner" / "shop", order)


def test_a_worker_whose_claim_expired_does_not_create_a_second_parcel(page, start, order):
    stalled = start("-c", FAILING % ("call", signal.SIGSTOP))
    assert next_line(stalled) == "failing"
    assert next_line(start("worker.py")) == "shipped clock as parcel-1"
    stalled.send_signal(signal.SIGCONT)
    assert next_line(stalled) == "shipped clock as parcel-1"
    assert_shipped_once(page.root / "owner" / "shop", order)


def test_a_restore_repeats_the_call_but_creates_no_second_parcel(page, start, order):
    page.run("owner$ bft backup shop --out shop.bft\n")
    assert next_line(start("worker.py")) == "shipped clock as parcel-1"
    page.run(
        f"owner$ bft restore shop.bft --out restored --base-port {free_base_port(4)}\n"
        "owner$ bft cluster up restored\n"
        "owner$ bft ca issue restored worker\n"
    )
    assert next_line(start("worker.py", cluster="restored")) == "shipped clock as parcel-1"
    assert_shipped_once(page.root / "owner" / "restored", order)


def test_a_claimed_order_is_hidden_and_still_there_a_week_later():
    harness = ServiceHarness(Orders())
    harness.grant("alice", "buyer")
    harness.grant("alice", "worker")
    orders = harness.service(Orders)
    orders.place(uuid4(), "vase")
    claimed = orders.claim(30)
    assert claimed is not None
    assert orders.claim(30) is None
    harness.wait(7 * 86_400)
    assert orders.claim(30) == claimed
