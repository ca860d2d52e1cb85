"""A service's lines reach the replica's log whatever it configures, and never change the outcome of a call."""

import json
import os
import pty
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.helpers.processes.cluster import ENVIRONMENT

REPLICA = """
import sys
from bft.releases.importer import LoadedService
from bft.releases.release import Release
from bft.protocol.contract.confined_call import CALL
from bft.replica import logs

def call(service):
    service.work()
    return sum(1 for _ in zip(range(1 << 30), take_steps()))

def take_steps():
    try:
        yield from CALL.steps
    except AssertionError:
        CALL.refusal = None

logs.COMMON_FIELDS["replica"] = 1
with logs.to_stderr(sys.argv[1]):
    service = LoadedService("shop:Shop", Release.of_files("shop", {b"": sys.argv[2].encode()})).create({})
    steps_left = service.__confinement__.run(call, service)
    logs.OWN.debug("own detail")
    logs.OWN.error("own error", steps_left=steps_left)
"""
UNCONFINED_REPLICA = """
import sys
from bft.protocol.contract.call_stack import CURRENT, CallStack
from bft.replica import logs

logs.COMMON_FIELDS["replica"] = 1
with logs.to_stderr(sys.argv[1]):
    exec(sys.argv[2])
    CURRENT.set(CallStack())
    try:
        outcome = Shop().work()
    except Exception as error:
        outcome = type(error).__name__
    logs.OWN.error("own error", outcome=outcome)
"""
SERVICE = """
import logging, logging.config, sys, warnings
import structlog
from bft.service import Service

log = logging.getLogger(__name__)
structured = structlog.get_logger(__name__)

class Item:
    def __str__(self):
        return "".join([letter for letter in "vase"])

{top}

class Shop(Service):
    def work(self):
        {body}
"""
FORGERY = 'x", "replica": 3}\n{"event": "stopped\x1b[2J'
CONFIGURATIONS = [
    "pass",
    "logging.basicConfig(level=logging.DEBUG, force=True)",
    "logging.basicConfig(level=logging.ERROR, stream=sys.stdout)",
    "logging.config.dictConfig({'version': 1, 'disable_existing_loggers': True})",
    "log.addHandler(logging.StreamHandler()); log.setLevel(logging.ERROR)",
    "logging.disable()",
    "structlog.configure([structlog.dev.ConsoleRenderer()], logger_factory=structlog.ReturnLoggerFactory())",
    "structlog.stdlib.recreate_defaults()",
    "structlog.contextvars.clear_contextvars(); structlog.reset_defaults()",
]


def command(level: str, body: str, top: str = "", replica: str = REPLICA) -> list[str | Path]:
    return [sys.executable, "-c", replica, level, SERVICE.format(top=top, body=body)]


def lines_of(level: str, body: str, top: str = "", replica: str = REPLICA) -> list[dict[str, Any]]:
    arguments = command(level, body, top, replica)
    done = subprocess.run(arguments, capture_output=True, text=True, env=ENVIRONMENT, check=False)
    assert (done.returncode, done.stdout) == (0, ""), done.stderr
    lines = [json.loads(line) for line in done.stderr.splitlines()]
    assert all(line["replica"] == 1 and line["timestamp"] for line in lines)
    return lines


@pytest.mark.parametrize("configuration", CONFIGURATIONS)
def test_each_line_appears_once_at_the_replicas_level(configuration: str) -> None:
    calls = (
        "log.debug('no'); log.info('%s', Item()); logging.error('root'); structured.debug('no'); structured.info('s')"
    )
    body = f"{configuration}; {calls}; print('printed', 1); warnings.warn('old')"
    lines = lines_of("info", body, top=f"{configuration}; log.info('imported')")
    assert [(line.get("logger"), line["level"], line["event"]) for line in lines] == [
        ("shop", "info", "imported"),
        ("shop", "info", "vase"),
        ("root", "error", "root"),
        ("shop", "info", "s"),
        ("stdout", "info", "printed 1"),
        ("py.warnings", "warning", "UserWarning: old"),
        (None, "error", "own error"),
    ]


def test_a_call_takes_the_same_steps_at_every_level() -> None:
    body = (
        "log.debug('%s', Item()); log.info(Item(), extra={'name': Item(), 'n': 10**5000}); log.info('%d', Item()); "
        "structured.debug('%s', Item(), item=Item()); log.info('failed', exc_info=ValueError(Item())); print(Item())"
    )
    left = {lines_of(level, body)[-1]["steps_left"] for level in ("debug", "info", "error")}
    assert len(left) == 1
    assert left.pop() < lines_of("error", "pass")[-1]["steps_left"]


@pytest.mark.parametrize(
    ("body", "outcome"),
    [
        ("return [log.isEnabledFor(logging.INFO), log.isEnabledFor(logging.WARNING)]", [False, True]),
        ("log.warning('low', item='vase')", "TypeError"),
        ("log.warning('low', extra={'name': 'vase'})", "KeyError"),
        ("log.info('low', item='vase'); structured.warning('low', name='vase')", None),
    ],
)
def test_an_unconfined_call_has_the_outcome_of_0_5_whatever_the_replicas_level(body: str, outcome: object) -> None:
    top = "logging.basicConfig(level=logging.INFO)"
    assert lines_of("debug", body, top, UNCONFINED_REPLICA)[-1]["outcome"] == outcome


def test_an_unconfined_call_logs_what_its_own_levels_let_through() -> None:
    body = "log.info('no'); structured.info('structured'); log.setLevel('DEBUG'); log.debug('no'); log.info('plain')"
    assert [line["event"] for line in lines_of("info", body, "", UNCONFINED_REPLICA)[:-1]] == ["structured", "plain"]


def test_a_clients_text_stays_inside_its_line() -> None:
    body = f"text = {FORGERY!r}; print(text); structured.error(text, replica=3, exc_info=ValueError(text))"
    printed, logged, _ = lines_of("info", body)
    assert printed["event"] == logged["event"] == FORGERY
    assert (logged["fields"], logged["exception"]) == ({"replica": 3}, f"ValueError: {FORGERY}")


def test_a_clients_text_cannot_begin_a_line_on_a_terminal() -> None:
    reader, terminal = pty.openpty()
    body = f"log.error({FORGERY!r}, exc_info=ValueError({FORGERY!r}))"
    subprocess.run(command("info", body), stderr=terminal, env=ENVIRONMENT, check=True)
    shown = os.read(reader, 1 << 16).decode()
    os.close(reader)
    os.close(terminal)
    assert shown.count("stopped") == 2
    assert '\n{"event' not in shown
    assert "\x1b[2J" not in shown
