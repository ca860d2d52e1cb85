"""The HTTP gateway in front of real nodes."""

import asyncio
from base64 import b64decode

import aiohttp
import pytest

import bft
from bft.common.proofs.receipt import Receipt
from bft.gateways.http.run import listening
from bft.gateways.listener import GatewayListener
from tests.helpers.nodes.cluster import make_cluster, running_cluster
from tests.integration.sdk_clients import client_of


@pytest.mark.essential
async def test_a_receipt_proves_one_operation_without_revealing_those_of_other_callers(tmp_path):
    make_cluster(tmp_path, durability="memory", service="lent:Emitter")
    async with (
        running_cluster(tmp_path),
        client_of(tmp_path) as client,
        listening(client, GatewayListener(f"unix:{tmp_path}/s", None)),
        aiohttp.ClientSession("http://gateway", connector=aiohttp.UnixConnector(f"{tmp_path}/s")) as http,
    ):

        async def receipt(operation: bytes, form: str) -> bytes:
            async with http.post("/call", params={"receipt": form}, data=operation) as response:
                return await response.read() if form == "file" else b64decode((await response.json())["receipt_base64"])

        operations = [b"emit secret=%d" % number for number in range(12)]
        files = await asyncio.gather(*map(receipt, operations, ["file", "json"] * 6, strict=True))
        async with http.post("/query?receipt=file", data=b"emit this") as response:
            read = Receipt.decode(await response.read()).verify(tmp_path)
    assert (read.is_query, read.result) == (True, bft.Ok(b"read emit this"))
    assert [Receipt.decode(file).verify(tmp_path).operation for file in files] == operations
    assert [file.count(b"secret") for file in files] == [1] * len(files)
