"""Authenticates callers with tokens from an OpenID Connect provider.  PyJWT verifies the tokens.

This module defends against:

- a token that is unsigned, or signed with the public key as an HMAC secret;
- a token from another issuer, for another application, or that has expired;
- an attacker's own key in the token's header;
- an unknown key ID in every request, intended to make the gateway flood the provider;
- a name that is not a string, or that breaks out of the call's JSON.
"""

import asyncio
import json
import logging
import time
from dataclasses import dataclass
from http import HTTPStatus
from ipaddress import ip_address
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

import aiohttp
import jwt

from bft.errors import ConfigurationError, EnvironmentFailure
from bft.gateways.http.failures import HttpFailure, unavailable
from bft.service.users import USER

_ALGORITHMS: Final = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")
_LEEWAY_S: Final = 30  # the allowed skew between the provider's clock and ours
_FETCH_S: Final = 10.0
_FETCH_GAP_S: Final = 10.0
_REFRESH_S: Final = 300.0  # so that a key that the provider has withdrawn is soon rejected
_KEYS_LIFE_S: Final = 3600.0  # how long cached keys remain valid while the provider is unreachable
_DOCUMENT_BYTES_MAX: Final = 1 << 20
_log: Final = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Provider:
    """The OpenID Connect provider whose tokens a gateway accepts."""

    issuer: str
    audience: str
    claim: str = "sub"  # the claim that contains the user's name


class Login(NamedTuple):
    """The user and the expiry time from a valid token."""

    user: str
    expires: float  # in seconds since 1970


def unauthenticated(reason: str) -> HttpFailure:
    """Return the error that tells a caller to log in, or to log in again."""
    return HttpFailure(HTTPStatus.UNAUTHORIZED, "unauthenticated", reason)


class TokenVerifier:
    """Verifies tokens with the provider's public keys, which it caches and refreshes as they are rotated."""

    def __init__(self, provider: Provider) -> None:
        self.provider: Final = provider
        self.discovery_url: Final = f"{provider.issuer.removesuffix('/')}/.well-known/openid-configuration"
        self._keys: list[dict[str, Any]] = []
        self._fetched_at = -_KEYS_LIFE_S  # monotonic
        self._tried_at = -_KEYS_LIFE_S
        self._fetching: asyncio.Future[None] | None = None

    async def start(self) -> None:
        """Fetch the provider's keys.

        Raises ConfigurationError if the provider is misconfigured, and EnvironmentFailure if the fetch fails.
        """
        self._tried_at = time.monotonic()
        try:
            async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=_FETCH_S)) as session:
                discovered = await _document(session, self.discovery_url)
                if discovered.get("issuer") != self.provider.issuer:
                    raise ConfigurationError(
                        f"the provider reports its issuer as {discovered.get('issuer')!r}: pass exactly that value to "
                        "--oidc-issuer"
                    )
                keys = (await _document(session, str(discovered.get("jwks_uri"))))["keys"]
                self._keys = [key for key in keys if isinstance(key, dict) and key.get("use", "sig") == "sig"]
        except (aiohttp.ClientError, KeyError, RecursionError, TimeoutError, TypeError, ValueError) as error:
            reason = str(error) or type(error).__name__
            raise EnvironmentFailure(f"could not fetch the keys of {self.provider.issuer}: {reason}") from error
        self._fetched_at = time.monotonic()

    async def login_of(self, authorization: str) -> Login:
        """Verify the value of an `Authorization` header and return the login.  Raises HttpFailure."""
        scheme, _, token = authorization.partition(" ")
        if scheme.lower() != "bearer" or not token.isascii():
            raise unauthenticated(
                f"authentication required: send a token from {self.provider.issuer} as `Authorization: Bearer TOKEN`"
            )
        try:
            claims = await self._claims_of(token.strip())
        except (jwt.PyJWTError, OverflowError, RecursionError, TypeError, ValueError) as error:
            raise unauthenticated(f"the token is not valid: {error}") from None
        claim = self.provider.claim
        user = claims.get(claim)
        if not (isinstance(user, str) and USER.fullmatch(user)):
            raise unauthenticated(
                f"the token must have a claim {claim} of 1 to 255 visible ASCII characters, without double quotes or "
                "backslashes"
            )
        if claim == "email" and claims.get("email_verified") is not True:
            raise unauthenticated("the provider has not verified the token's email address")
        return Login(user, int(claims["exp"]) + _LEEWAY_S)

    async def _claims_of(self, token: str) -> dict[str, Any]:
        header = jwt.get_unverified_header(token)
        algorithm = header.get("alg")
        if algorithm not in _ALGORITHMS:
            raise jwt.InvalidAlgorithmError(f"expected a signature with one of {', '.join(_ALGORITHMS)}")
        age_s = time.monotonic() - self._fetched_at
        must_wait = self._key_for(header) is None or age_s > _KEYS_LIFE_S
        if must_wait or age_s > _REFRESH_S:
            self._begin_refresh()
        if must_wait and self._fetching is not None:
            await asyncio.shield(self._fetching)
        if time.monotonic() > self._fetched_at + _KEYS_LIFE_S:
            raise unavailable(f"the gateway could not fetch the keys of {self.provider.issuer}")
        key = self._key_for(header)
        if key is None:
            raise jwt.InvalidKeyError("the provider has no key that matches the token's header")
        return jwt.decode(
            token,
            jwt.PyJWK(key, algorithm),
            algorithms=[algorithm],
            issuer=self.provider.issuer,
            audience=self.provider.audience,
            leeway=_LEEWAY_S,
            options={"require": ["exp", "iss", "aud"]},
        )

    def _key_for(self, header: dict[str, Any]) -> dict[str, Any] | None:
        for key in self._keys:
            is_named = header.get("kid", key.get("kid")) == key.get("kid")
            if is_named and key.get("alg", header["alg"]) == header["alg"]:
                return key
        return None

    def _begin_refresh(self) -> None:
        """Start refreshing the keys.  All requests share one fetch, which outlives the request that started it."""
        is_fetching = self._fetching is not None and not self._fetching.done()
        if not is_fetching and time.monotonic() >= self._tried_at + _FETCH_GAP_S:
            self._fetching = asyncio.ensure_future(self._fetch_again())

    async def _fetch_again(self) -> None:
        try:
            await self.start()
        except (ConfigurationError, EnvironmentFailure) as error:
            _log.warning("could not refresh the provider's keys, so the gateway keeps the previous ones: %s", error)


async def _document(session: aiohttp.ClientSession, url: str) -> dict[str, Any]:
    if not _is_protected(url):
        raise ConfigurationError(f"the provider's keys must be fetched over TLS: expected an https URL, got {url}")
    async with session.get(url, allow_redirects=False) as response:
        if response.status != HTTPStatus.OK:
            raise ValueError(f"{url} returned status {response.status}")
        body = b""
        async for chunk in response.content.iter_any():
            body += chunk
            if len(body) > _DOCUMENT_BYTES_MAX:
                raise ValueError(f"the response from {url} is too large")
    return dict(json.loads(body))


def _is_protected(url: str) -> bool:
    parts = urlsplit(url)
    try:
        is_local = parts.hostname == "localhost" or ip_address(parts.hostname or "").is_loopback
    except ValueError:
        is_local = False
    return parts.scheme == "https" or (parts.scheme == "http" and is_local)
