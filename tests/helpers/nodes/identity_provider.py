"""An OpenID Connect provider that signs whatever claims a test asks for."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final
from uuid import uuid4

import jwt
from aiohttp import web
from aiohttp.test_utils import TestServer
from cryptography.hazmat.primitives.asymmetric import ec

AUDIENCE: Final = "auction"


class Issuer:
    """The two documents of a provider, and its tokens."""

    def __init__(self) -> None:
        self.url = ""
        self.fetches = 0
        self.published: dict[str, Any] | None = None  # replaces the document with the keys
        self.rotate()

    def rotate(self) -> None:
        self.key = ec.generate_private_key(ec.SECP256R1())
        self.kid = uuid4().hex

    async def discovery(self, _: web.Request) -> web.Response:
        return web.json_response({"issuer": self.url, "jwks_uri": f"{self.url}/keys"})

    async def keys(self, _: web.Request) -> web.Response:
        self.fetches += 1
        if self.published is not None:
            return web.json_response(self.published)
        public = jwt.algorithms.ECAlgorithm.to_jwk(self.key.public_key(), as_dict=True)
        return web.json_response({"keys": [public | {"kid": self.kid}]})

    def claims(self, **changes: Any) -> dict[str, Any]:
        claims = {"iss": self.url, "aud": AUDIENCE, "sub": "alice", "exp": int(time.time()) + 600} | changes
        return {name: value for name, value in claims.items() if value is not None}

    def bearer(self, **changes: Any) -> dict[str, str]:
        token = jwt.encode(self.claims(**changes), jwt.Key.load(self.key, "ES256"), "ES256", headers={"kid": self.kid})
        return {"Authorization": f"Bearer {token}"}


@asynccontextmanager
async def running_issuer() -> AsyncIterator[Issuer]:
    made, application = Issuer(), web.Application()
    application.router.add_get("/.well-known/openid-configuration", made.discovery)
    application.router.add_get("/keys", made.keys)
    async with TestServer(application) as server:
        made.url = f"http://127.0.0.1:{server.port}"
        yield made
