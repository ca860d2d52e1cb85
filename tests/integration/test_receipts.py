"""Receipts from real nodes: through the SDK, through the command line, with a replica that signs badly."""

import asyncio
import json
import os
import sys
from contextlib import AsyncExitStack
from pathlib import Path
from typing import assert_type

import pytest
from msgspec.structs import replace

import bft
from bft import kv
from bft.cli import main
from bft.consensus import effects as fx
from bft.errors import ExitCode
from bft.protocol.contract.results import Ok
from bft.protocol.messages import Reply
from tests.helpers.nodes.cluster import (
    EffectsFilter,
    add_client,
    make_cluster,
    replica_config,
    running,
    running_cluster,
)
from tests.helpers.repository import ROOT
from tests.integration.sdk_clients import cluster_on_a_thread


async def cli(*arguments: str | Path) -> int:
    return await asyncio.to_thread(main.run, [str(argument) for argument in arguments])


def public_half(directory: Path, to: Path) -> Path:
    """Only the files that a verifier needs, which do not even include the CA's certificate."""
    to.mkdir()
    (to / "cluster.toml").write_bytes((directory / "cluster.toml").read_bytes())
    return to


def signs_badly(effects: list[fx.Effect], _: object) -> list[fx.Effect]:
    """Send correct outcomes with invalid signatures.  A client notices only when it asks for a receipt."""

    def spoil(effect: fx.Effect) -> fx.Effect:
        if not isinstance(effect, fx.SendReply) or not isinstance(effect.reply, Reply):
            return effect
        result = replace(effect.reply.result, signature=bytes(64))
        return replace(effect, reply=replace(effect.reply, result=result))

    return [spoil(effect) for effect in effects]


async def test_the_receipts_of_many_concurrent_callers_all_verify_offline(tmp_path):
    make_cluster(tmp_path, durability="memory")
    public = public_half(tmp_path, tmp_path / "public")
    async with (
        running_cluster(tmp_path),
        bft.connect(tmp_path, identity="test", timeout=60) as client,
    ):
        operations = [kv.encode_put(b"%d" % i, b"v") for i in range(200)]
        results = await asyncio.gather(*(client.with_receipt.call(operation) for operation in operations))
    for operation, (result, receipt) in zip(operations, results, strict=True):
        receipt.save(tmp_path / "receipt", overwrite=True)
        proven = bft.Receipt.load(tmp_path / "receipt").verify(public)
        assert (proven.operation, proven.result, proven.seq) == (operation, Ok(result.value), result.seq)
        assert len(proven.signers) == 2
        assert len(receipt.results) == 1  # and so shows no operation of another caller


def test_the_blocking_client_gives_receipts_too(tmp_path: Path) -> None:
    make_cluster(tmp_path, durability="memory")
    with cluster_on_a_thread(tmp_path), bft.sync.connect(tmp_path, identity="test") as client:
        written = assert_type(client.with_receipt.put(b"k", b"v"), bft.WithReceipt[int])
        page, receipt = client.with_receipt.range(prefix=b"k")
    assert page.revision == written.result
    assert [each.verify(tmp_path).is_query for each in (written.receipt, receipt)] == [False, True]


async def test_bad_signatures_from_one_replica_do_not_prevent_a_receipt(tmp_path):
    make_cluster(tmp_path, durability="memory")
    filters: list[EffectsFilter | None] = [signs_badly, None, None, None]
    async with AsyncExitStack() as stack:
        for replica in range(4):
            await stack.enter_async_context(running(replica_config(tmp_path, replica), filters[replica]))
        async with bft.connect(tmp_path, identity="test", timeout=60) as client:
            for number in range(20):
                _, receipt = await client.with_receipt.put(b"k", b"%d" % number)
                assert 0 not in receipt.verify(tmp_path).signers


async def test_the_example_of_the_documentation_runs_as_printed(tmp_path):
    document = (ROOT / "docs" / "coding" / "receipts.md").read_text()
    (tmp_path / "example.py").write_text(document.split("```python\n")[1].split("```")[0])
    (tmp_path / "mycluster").mkdir()
    make_cluster(tmp_path / "mycluster", durability="memory")
    add_client(tmp_path / "mycluster", "default")
    async with running_cluster(tmp_path / "mycluster"):
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            "example.py",
            cwd=tmp_path,
            env=os.environ | {"PYTHONPATH": str(Path(bft.__file__).parents[1])},
            stdout=asyncio.subprocess.PIPE,
        )
        out, _ = await process.communicate()
    assert process.returncode == 0
    assert b"greeting" in out


async def test_the_command_line_saves_and_verifies_receipts(tmp_path, capfd):
    make_cluster(tmp_path, durability="memory")
    public = public_half(tmp_path, tmp_path / "public")
    where = ("--cluster", tmp_path, "--as", "test", "--receipt", tmp_path / "r", "--overwrite")
    async with running_cluster(tmp_path):
        for command, code, asked, told in (
            (("put", "greeting", "hello"), ExitCode.OK, "put(key='greeting', value='hello')", ""),
            (("get", "greeting"), ExitCode.OK, "get(key='greeting')", '"hello"'),
            (
                ("cas", "greeting", "--expect", "x", "--new", "y"),
                ExitCode.FAILED,
                "cas(key='greeting', expected='x', new='y')",
                '"swapped":false',
            ),
            (("del", "greeting"), ExitCode.OK, "delete(key='greeting')", '"deleted":true'),
        ):
            assert await cli("kv", *command, *where) == code
            capfd.readouterr()
            assert await cli("receipt", "verify", tmp_path / "r", "--cluster", public) == ExitCode.OK
            shown = capfd.readouterr().out
            assert shown.startswith("valid: replicas ")
            assert f"asked            {asked}\n" in shown
            assert told in shown
            assert ("a query, which changed nothing" in shown) == (command[0] == "get")
        assert (
            await cli("kv", "put", "x", "1", *where[:4], "--receipt", tmp_path / "none" / "r") == ExitCode.ENVIRONMENT
        )
        assert await cli("kv", "get", "x", *where[:4]) == ExitCode.FAILED  # the cluster was not even asked
    assert await cli("receipt", "verify", tmp_path / "r", "--cluster", public / "cluster.toml", "--json") == ExitCode.OK
    document = json.loads(capfd.readouterr().out)
    assert (document["valid"], document["cluster"], len(document["signers"])) == (True, "test-0badcafe", 2)


@pytest.mark.parametrize("commands", [("put", "k", "v"), ("get", "k")])
async def test_the_command_line_reports_when_it_cannot_obtain_a_valid_receipt(tmp_path, capfd, monkeypatch, commands):
    make_cluster(tmp_path, durability="memory")
    monkeypatch.setattr("bft.client.protocol.vouchers.LATE_REPLIES_S", 0.1)
    async with AsyncExitStack() as stack:
        for replica in range(4):  # more than f faults, which the client cannot detect
            await stack.enter_async_context(running(replica_config(tmp_path, replica), signs_badly))
        where = ("--cluster", tmp_path, "--as", "test")
        assert await cli("kv", "put", "k", "v", *where) == ExitCode.OK
        capfd.readouterr()
        assert await cli("kv", *commands, *where, "--receipt", tmp_path / "r") == ExitCode.VERIFICATION
    captured = capfd.readouterr()
    printed = "revision" if commands[0] == "put" else "v"
    assert captured.out.startswith(printed)
    assert "executed, but no receipt" in captured.err
    assert captured.err.count("\n") == 1
    assert not (tmp_path / "r").exists()
