"""The SDK's key-value client in front of scripted replicas."""

import asyncio

from bft.client import KeyValueClient, Read
from bft.errors import ApplicationError
from bft.protocol.contract.results import NotOk
from tests.unit.client.proving_replicas import Replicas
from tests.unit.kv.kv_client import Client


class Sdk(KeyValueClient):
    """Takes results from `store`, and proofs from `replicas`."""

    def __init__(self) -> None:
        self.store = Client()
        self.replicas = Replicas()
        self.calls = 0

    async def call(self, operation, *, timeout=None):
        self.calls += 1
        result = self.store.call(operation)
        if isinstance(result, NotOk):
            raise ApplicationError(result.code, result.message)
        return Read(result.value, self.store.seq)

    async def query(self, operation, *, ordered=False, timeout=None):
        return await self.call(operation)

    async def prove_stored(self, key, *, max_age=None, check=None, timeout=None):
        deadline = asyncio.get_running_loop().time() + 30
        return await self.replicas.proofs.prove(key, max_age=max_age, check=check, deadline=deadline)
