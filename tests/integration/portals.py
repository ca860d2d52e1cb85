"""A cluster, a client that acts for users, and its gateway."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp

import bft
from bft.gateways.http.roles import RoleMapping
from bft.gateways.http.run import listening
from bft.gateways.http.users import Provider
from bft.gateways.listener import GatewayListener
from bft.governance.policy import Policy
from bft.governance.versions import Versions
from bft.ops.free_addresses import free_base_port
from tests.helpers.nodes.cluster import PATIENT, add_client, make_cluster, running_cluster
from tests.helpers.nodes.identity_provider import AUDIENCE, Issuer
from tests.helpers.services.office import POLICY

MAPPING = RoleMapping.parse("groups", ["cn=finance,dc=north=pay:out", "staff=clerk", "staff=auditor"])
OFFICE = "lent:Office"
GRANTED = Policy(POLICY)


@asynccontextmanager
async def portal(
    directory: Path, version: int, policy: Policy = GRANTED, service: str = OFFICE
) -> AsyncIterator[bft.Client]:
    versions = Versions(version, 1)
    make_cluster(directory, service=service, policy=policy, versions=versions, checkpoint_interval=8, **PATIENT)
    add_client(directory, "ada")
    async with running_cluster(directory), bft.connect(directory, identity="ada") as client:
        yield client


@asynccontextmanager
async def gateway(
    client: bft.Client, issuer: Issuer, roles: RoleMapping = MAPPING
) -> AsyncIterator[aiohttp.ClientSession]:
    address = f"127.0.0.1:{free_base_port(1)}"
    provider = Provider(issuer.url, AUDIENCE, roles=roles)
    async with (
        listening(client, GatewayListener(address, None), provider=provider),
        aiohttp.ClientSession(f"http://{address}") as session,
    ):
        yield session
