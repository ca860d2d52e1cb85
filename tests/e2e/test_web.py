"""The examples of docs/coding/client.md run under real servers, with the page's commands: `make test-web`."""

import http.client
import json
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from bft.ops.free_addresses import free_base_port
from tests.helpers.processes.cluster import WEB_BIN, ProcessCluster, make_lone, make_patient, stop, wait_until
from tests.helpers.repository import ROOT

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.skipif(not WEB_BIN, reason="run `make test-web`")]

EXAMPLES = ROOT / "docs" / "examples" / "web"
PAGE = (ROOT / "docs" / "coding" / "client.md").read_text()
WORKERS = 3
LOG = Path("server.log")

# Each server logs the process that handled a request as <pid>.
UVICORN_LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "formatters": {"pid": {"format": "<%(process)d> %(message)s"}},
    "handlers": {"stderr": {"class": "logging.StreamHandler", "formatter": "pid"}},
    "root": {"handlers": ["stderr"], "level": "INFO"},
}
# The broker and the results are directories, so the test needs no further server.
CELERY_CONFIG = """
import os

broker_url = "filesystem://"
broker_transport_options = {"data_folder_in": "queue", "data_folder_out": "queue", "polling_interval": 0.05}
result_backend = f"file://{os.getcwd()}/results"
worker_prefetch_multiplier = 0
worker_log_format = "<%(process)d> %(message)s"
"""
# Makes every request of the Django example also use Django's own database.  Each has a connection of its own, because
# a Django that was imported before the patching shares its default connection among greenlets, and then refuses it.
WITH_DATABASE = """
from contextlib import closing
from django.core.signals import request_started
from django.db import connections

def use_database(**_):
    with closing(connections.create_connection("default")) as connection:
        connection.cursor().execute("select 1")

request_started.connect(use_database)
"""
SEND_TASKS = """
import sys
from with_celery import issue

for order in sys.argv[1:]:
    issue.delay(order)
"""


@pytest.fixture
def has_key() -> bool:
    """The example's idempotency key would hide it if a client had a call executed twice, so most tests remove it."""
    return False


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_key: bool) -> Iterator[ProcessCluster]:
    """A running `mycluster`, in a working directory that contains a copy of the examples."""
    folder = shutil.copytree(EXAMPLES, tmp_path / "web")
    if not has_key:
        before, after = (folder / "tickets.py").read_text().split('(idempotency_key="order")')
        (folder / "tickets.py").write_text(before + after)
    monkeypatch.chdir(folder)
    monkeypatch.setenv("HOME", str(tmp_path))  # for gunicorn's control socket
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(map(str, (folder, ROOT, ROOT / "crypto"))))
    monkeypatch.syspath_prepend(folder)
    made = make_lone(folder / "mycluster", "tickets:Tickets")
    make_patient(made)
    try:
        made.up()
        yield made
    finally:
        stop(made)


@contextmanager
def running(program: str, *options: str, ready: str, times: int = 1, omitted: str = "") -> Iterator[None]:
    """Run the page's command with further options.  Afterwards the server must stop by itself, without an error."""
    (printed,) = re.findall(rf"(?m)^{program} (.*)$", PAGE)
    command = [f"{WEB_BIN}/{program}", *printed.replace(omitted, "").split(), *options]
    with LOG.open("a") as log, subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True) as server:
        try:
            wait_for_log(ready, times)
            yield
            server.terminate()
            assert server.wait() == 0
        finally:
            with suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)
    assert "Traceback" not in LOG.read_text()


def wait_for_log(words: str, times: int) -> None:
    def is_logged() -> bool:
        text = LOG.read_text()
        assert "Traceback" not in text, text
        return text.count(words) >= times

    wait_until(is_logged)


def processes_that_logged(words: str) -> set[str]:
    return set(re.findall(rf"<(\d+)> .*{words}", LOG.read_text()))


def call_while_importing(module: str) -> None:
    """Make the parent process use the client before it forks."""
    with Path(f"{module}.py").open("a") as source:
        source.write("tickets.issued()\n")


def put(port: int, order: str) -> Any:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=120)) as connection:
        connection.request("PUT", f"/tickets/{order}")
        response = connection.getresponse()
        assert response.status == 200, LOG.read_text()
        ticket = json.load(response)
    assert ticket["order"] == order
    return ticket


def order_until_every_worker_has_served(port: int) -> list[Any]:
    tickets: list[Any] = []
    with ThreadPoolExecutor(10) as pool:
        while len(processes_that_logged("PUT /tickets")) < WORKERS:
            orders = [f"order-{len(tickets) + number}" for number in range(30)]
            tickets += pool.map(partial(put, port), orders)
    return tickets


def assert_each_ran_once(cluster: ProcessCluster, tickets: list[Any]) -> None:
    """Each answer is the result of one execution, and each order has a ticket of its own."""
    orders = {ticket["order"] for ticket in tickets}
    assert int(cluster.bft("call", "--cluster", cluster.directory, "issued")) == len(orders)
    issued = {(ticket["number"], ticket["order"]) for ticket in tickets}
    assert sorted(number for number, _ in issued) == list(range(1, len(orders) + 1))
    assert all(ticket["price"] == "12.50" and datetime.fromisoformat(ticket["issued"]).tzinfo for ticket in tickets)


def test_fastapi_executes_each_request_once_in_several_uvicorn_workers(cluster):
    port = free_base_port(1)
    Path("logging.json").write_text(json.dumps(UVICORN_LOGGING))
    options = (f"--port={port}", "--log-config=logging.json", "--timeout-worker-healthcheck=120")
    with running("uvicorn", *options, ready="startup complete", times=WORKERS):
        tickets = order_until_every_worker_has_served(port)
    assert_each_ran_once(cluster, tickets)


@pytest.mark.parametrize("is_used_before_fork", [False, True], ids=["as printed", "used before the fork"])
def test_django_executes_each_request_once_in_several_preloaded_gunicorn_workers(cluster, is_used_before_fork):
    if is_used_before_fork:
        call_while_importing("with_django")
    port = free_base_port(1)
    options = (f"--bind=127.0.0.1:{port}", "--access-logfile=-", "--access-logformat=%(p)s %(r)s")
    with running("gunicorn", *options, ready="Booting worker", times=WORKERS):
        tickets = order_until_every_worker_has_served(port)
    assert_each_ran_once(cluster, tickets)


@pytest.mark.parametrize("start", ["not preloaded", "preloaded", "used before the fork"])
def test_django_can_use_both_the_cluster_and_its_database_in_gunicorns_gevent_workers(cluster, start):
    source = Path("with_django.py")
    databases = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}}
    source.write_text(source.read_text().replace("configure(", f"configure(DATABASES={databases}, ") + WITH_DATABASE)
    if start == "used before the fork":
        call_while_importing("with_django")
    port = free_base_port(1)
    options = (f"--bind=127.0.0.1:{port}", "--access-logfile=-", "--access-logformat=%(p)s %(r)s")
    omitted = "--preload" if start == "not preloaded" else ""
    with running("gunicorn", "--worker-class=gevent", *options, ready="Booting worker", times=WORKERS, omitted=omitted):
        tickets = order_until_every_worker_has_served(port)
    assert_each_ran_once(cluster, tickets)


def run_tasks(orders: list[str], *options: str, omitted: str = "") -> list[Any]:
    """Queue a task for each order, run Celery until all have succeeded, and return their results."""
    Path("celeryconfig.py").write_text(CELERY_CONFIG)
    Path("queue").mkdir()
    Path("results").mkdir()
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CELERY_CONFIG_MODULE", "celeryconfig")
        subprocess.run([f"{WEB_BIN}/python", "-c", SEND_TASKS, *orders], check=True)
        with running("celery", "--loglevel=INFO", *options, ready="ready.", omitted=omitted):
            wait_for_log("succeeded", len(orders))
    tickets = [json.loads(file.read_text())["result"] for file in Path("results").iterdir()]
    assert sorted(ticket["order"] for ticket in tickets) == sorted(orders)
    return tickets


@pytest.mark.parametrize("has_key", [True])
def test_celery_executes_each_task_once_and_a_repeated_task_gets_the_same_ticket(cluster):
    tickets = run_tasks([f"order-{number}" for number in range(30)] * 2)
    assert len(processes_that_logged("succeeded")) > 1
    assert_each_ran_once(cluster, tickets)


def test_celery_executes_each_task_once_in_its_gevent_pool(cluster):
    call_while_importing("with_celery")
    tickets = run_tasks(
        [f"order-{number}" for number in range(30)], "--pool=gevent", "--concurrency=20", omitted="--pool prefork"
    )
    assert len(processes_that_logged("succeeded")) == 1
    assert_each_ran_once(cluster, tickets)


def test_celery_can_recycle_more_workers_than_an_identity_has_sessions(cluster):
    call_while_importing("with_celery")
    tickets = run_tasks([f"order-{number}" for number in range(70)], "--max-tasks-per-child=1")
    assert len(processes_that_logged("succeeded")) > 64
    assert_each_ran_once(cluster, tickets)
