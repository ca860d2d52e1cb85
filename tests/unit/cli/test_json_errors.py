"""With --json, every failure is one JSON object, which says whether a write was executed."""

import asyncio
import json
import os
import signal
import subprocess
import sys
from functools import reduce
from typing import Any
from unittest.mock import AsyncMock, Mock

import click
import pytest

from bft import client as sdk
from bft.cli import main
from bft.cli.calls import Target
from bft.cli.invocation import SPECIFIC_CODES
from bft.errors import ApplicationError, BftError, ExitCode, Overloaded, Timeout
from tests.helpers.commands import COMMANDS
from tests.helpers.repository import ROOT


def command_at(path: tuple[str, ...]) -> Any:
    root: Any = main.bft
    return reduce(lambda group, name: group.get_command(click.Context(group), name), path, root)


WITH_JSON = [path for path in COMMANDS if any("--json" in each.opts for each in command_at(path).params)]
PUT = ("kv", "put", "key", "value", "--json", "--cluster", "nowhere")


@pytest.mark.parametrize("path", WITH_JSON, ids=" ".join)
def test_every_command_reports_a_wrong_option_as_json(bft, path):
    result = bft(*path, "--nonsense", "--json")
    failure = json.loads(result.out)
    assert (result.code, failure["code"]) == (ExitCode.USAGE, "usage")
    assert result.err == f"error: {failure['message']}\n"


@pytest.mark.parametrize("path", WITH_JSON, ids=" ".join)
def test_every_command_reports_its_own_failure_as_json(bft, path, monkeypatch):
    monkeypatch.setattr(command_at(path), "parse_args", Mock(return_value=[]))
    monkeypatch.setattr(command_at(path), "callback", Mock(side_effect=Overloaded("too busy")))
    assert json.loads(bft(*path, "--json").out) == {"code": "overloaded", "message": "too busy"}


def test_a_json_flag_after_two_dashes_does_not_enable_json_output(bft):
    assert bft("kv", "lock", "name", "--cluster", "nowhere", "--", "tool", "--json").out == ""


def test_every_specific_code_belongs_to_a_public_error():
    assert all(issubclass(getattr(sdk, name), BftError) for name in SPECIFIC_CODES)


def test_the_manual_lists_every_error_code():
    page = (ROOT / "docs/reference/exit-codes.md").read_text()
    codes = [*SPECIFIC_CODES.values(), *[each.name.lower() for each in ExitCode if each]]
    assert [code for code in codes if f"`{code}`" not in page] == []


def test_a_closed_pipe_does_not_change_the_exit_code():
    reading, writing = os.pipe()
    os.close(reading)
    with os.fdopen(writing) as closed:
        done = subprocess.run([sys.executable, "-m", "bft.cli.main", "nonsense", "--json"], stdout=closed, check=False)
    assert done.returncode == ExitCode.USAGE


# --- whether a write was executed


@pytest.fixture
def client(monkeypatch: pytest.MonkeyPatch) -> AsyncMock:
    """The mock client that the commands use."""
    client = AsyncMock(status=lambda: Mock(last_seq=9))
    client.__aenter__.return_value = client
    monkeypatch.setattr(Target, "connect", Mock(return_value=client))
    return client


def outcome(printed: str) -> tuple[str, str]:
    failure = json.loads(printed)
    return failure["code"], failure["executed"]


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (Timeout("late", ambiguous=True), ("unavailable", "maybe")),
        (Timeout("late", ambiguous=False), ("unavailable", "no")),
        (sdk.ResultLost("gone"), ("result_lost", "yes")),
        (ApplicationError("no_lease"), ("no_lease", "no")),
        (ValueError("too long"), ("usage", "no")),
    ],
)
def test_a_failed_write_says_whether_it_was_executed(bft, client, error, expected):
    client.put.side_effect = error
    assert outcome(bft(*PUT).out) == expected


def test_a_write_to_a_stopped_cluster_was_not_executed(bft, cluster):
    assert outcome(bft(*PUT[:-1], cluster, "--timeout", "0.05").out) == ("unavailable", "no")


def test_an_interrupted_write_may_have_been_executed(bft, client):
    async def interrupt(*_: object, **__: object) -> None:
        signal.raise_signal(signal.SIGINT)
        await asyncio.Event().wait()

    client.put.side_effect = interrupt
    before = signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores the signal
    try:
        assert outcome(bft(*PUT).out) == ("interrupted", "maybe")
    finally:
        signal.signal(signal.SIGINT, before)


def test_a_bug_is_reported_as_json_and_keeps_its_traceback(bft, client, capfd):
    client.put.side_effect = IndexError
    with pytest.raises(IndexError):
        bft(*PUT)
    assert outcome(capfd.readouterr().out) == ("internal", "maybe")


def test_a_receipt_failure_and_the_write_result_share_one_json_document(bft, client, tmp_path):
    async def without_receipt(write: Any) -> None:
        raise sdk.NoReceipt("too few signatures", await write(client))

    client.put.return_value = 7
    client.with_receipt._whole = without_receipt
    printed = bft(*PUT, "--receipt", tmp_path / "receipt").out
    assert outcome(printed) == ("no_receipt", "yes")
    assert json.loads(printed)["revision"] == 7
