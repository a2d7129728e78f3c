"""OpenID Connect relying party, which verifies bearer tokens and returns claims.

A JWT is verified against the provider's published keys: issuer, audience, times and signature
(public-key algorithms only). An opaque token is introspected (RFC 7662) with this cloud's client
credentials. It must have been issued to this client, so another site's token for the same user is
rejected.

Only providers in the operator's `DATA/federation.yaml` are contacted, never a URL from a token.
"""

from __future__ import annotations

import base64
import logging
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import quote, urlencode, urlsplit

import msgspec

from core.api.fault import Fault, unauthorized
from core.decoding import DECODE_ERRORS
from core.env import Env
from core.errors import Corrupt, Unavailable
from core.http.external_client import ExternalClient
from core.json_types import JsonObject

if TYPE_CHECKING:
    import jwt  # Imported on first use, because most clouds have no provider.

log = logging.getLogger("ringstack.authd")

# Public-key algorithms only, chosen by key type and never by the token's header.
ALGORITHMS = {
    "RSA": ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    "EC": ("ES256", "ES384", "ES512"),
    "OKP": ("EdDSA",),
}
FETCH_TIMEOUT_S = 5.0
RESPONSE_BYTES_MAX = 1024 * 1024
KEYS_TTL_US = 600_000_000
KEYS_REFETCH_US = 5_000_000  # Minimum refetch interval, even if tokens name unknown keys.
LEEWAY_S = 30
LOOPBACK = frozenset({"localhost", "127.0.0.1", "::1"})
TOKEN_CHARS_MAX = 16_384


class Provider(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An identity provider in federation.yaml: its issuer URL and client settings."""

    issuer: str
    client_id: str
    client_secret: str = ""
    audiences: tuple[str, ...] = ()  # Accepted in addition to the client ID.


class _Providers(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    providers: dict[str, Provider] = {}


def parse_providers(content: bytes) -> dict[str, Provider]:
    """Return the providers in the text of federation.yaml, or raise msgspec.MsgspecError."""
    return msgspec.yaml.decode(content, type=_Providers).providers


def load_providers(path: Path) -> dict[str, Provider]:
    """Return the providers by ID, or none if the file does not exist.

    Raises:
        Corrupt: The file is invalid.
    """
    try:
        return parse_providers(path.read_bytes())
    except FileNotFoundError:
        return {}
    except DECODE_ERRORS as error:
        raise Corrupt("BadFile", f"{path}: {error}") from None


class _ProviderMetadata(NamedTuple):
    """A provider's discovery document and keys, and when they were fetched."""

    document: JsonObject
    keys: jwt.PyJWKSet
    fetched_us: int


class OpenIdConnect:
    """Token verifier for the installation's OpenID Connect providers."""

    def __init__(self, env: Env, path: Path) -> None:
        self._env = env
        self._path = path
        self._metadata_cache: dict[str, _ProviderMetadata] = {}
        self._client = ExternalClient(use_proxy=True)

    def provider(self, idp_id: str) -> Provider:
        """Return the settings of an identity provider.

        Raises:
            Fault: The provider is not configured (401).
            Corrupt: The settings file is invalid.
        """
        provider = load_providers(self._path).get(idp_id)
        if provider is None:
            raise unauthorized("The identity provider is not configured.")
        return provider

    async def claims(self, idp_id: str, token: str) -> JsonObject:
        """Verify a token and return its claims, including `iss`.

        Raises:
            Fault: The token is invalid (401), or the provider is unavailable (503).
        """
        provider = self.provider(idp_id)
        if len(token) > TOKEN_CHARS_MAX:
            raise unauthorized()
        metadata = await self._get_metadata(provider, refresh=False)
        if token.count(".") == 2:
            claims = await self._verify_jwt(provider, metadata, token)
        else:
            claims = await self._introspect(provider, metadata, token)
        userinfo = metadata.document.get("userinfo_endpoint")
        if userinfo and "sub" in claims:
            userinfo_claims = await self._userinfo(str(userinfo), token)
            if userinfo_claims.get("sub") == claims["sub"]:
                claims = {**userinfo_claims, **claims}
        return {**claims, "iss": provider.issuer}

    async def _verify_jwt(
        self, provider: Provider, metadata: _ProviderMetadata, token: str
    ) -> JsonObject:
        import jwt

        try:
            kid = jwt.get_unverified_header(token).get("kid")
            key = _find_key(metadata.keys, kid)
            if key is None:
                key = _find_key((await self._get_metadata(provider, refresh=True)).keys, kid)
            if key is None:
                raise unauthorized()
            claims: JsonObject = jwt.decode(
                token,
                key.key,
                algorithms=list(ALGORITHMS.get(str(key.key_type), ())),
                issuer=provider.issuer,
                options={
                    "require": ["exp", "iss", "sub"],
                    "verify_aud": False,
                    "verify_exp": False,
                    "verify_nbf": False,
                    "verify_iat": False,
                },
            )
        except jwt.PyJWTError:
            raise unauthorized() from None
        if not _has_accepted_audience(provider, claims) or not _is_within_validity(
            claims, self._env.wall_us() / 1e6
        ):
            raise unauthorized()
        return claims

    async def _introspect(
        self, provider: Provider, metadata: _ProviderMetadata, token: str
    ) -> JsonObject:
        endpoint = metadata.document.get("introspection_endpoint")
        if not endpoint or not provider.client_secret:
            raise unauthorized("Opaque tokens need an introspection endpoint and a client secret.")
        name, secret = quote(provider.client_id, safe=""), quote(provider.client_secret, safe="")
        basic = base64.b64encode(f"{name}:{secret}".encode()).decode()
        claims = await self._fetch(
            str(endpoint),
            {"Authorization": f"Basic {basic}"},
            urlencode({"token": token, "token_type_hint": "access_token"}).encode(),
        )
        if claims.get("active") is not True or not _has_accepted_audience(provider, claims):
            raise unauthorized()
        if not _is_within_validity(claims, self._env.wall_us() / 1e6):
            raise unauthorized()
        return claims

    async def _userinfo(self, endpoint: str, token: str) -> JsonObject:
        try:
            return await self._fetch(endpoint, {"Authorization": f"Bearer {token}"})
        except Fault:
            return {}  # An ID token gives no access to the userinfo endpoint.

    async def _get_metadata(self, provider: Provider, *, refresh: bool) -> _ProviderMetadata:
        """Return the provider's metadata and keys, refetching them if they are stale.

        Pass `refresh` after a key lookup fails, to refetch sooner.
        """
        import jwt

        metadata = self._metadata_cache.get(provider.issuer)
        now_us = self._env.wall_us()
        max_age_us = KEYS_REFETCH_US if refresh else KEYS_TTL_US
        if metadata is not None and now_us - metadata.fetched_us < max_age_us:
            return metadata
        base = provider.issuer.rstrip("/")
        document = await self._fetch(f"{base}/.well-known/openid-configuration", {})
        if document.get("issuer") != provider.issuer:
            raise Fault(
                503,
                "The identity provider's published issuer does not match the configured issuer.",
            )
        keys = await self._fetch(str(document.get("jwks_uri", "")), {})
        try:
            metadata = _ProviderMetadata(document, jwt.PyJWKSet.from_dict(keys), now_us)
        except jwt.PyJWTError:
            raise Fault(503, "The identity provider publishes no keys.") from None
        self._metadata_cache[provider.issuer] = metadata
        return metadata

    async def _fetch(
        self, url: str, headers: Mapping[str, str], body: bytes | None = None
    ) -> JsonObject:
        """Fetch a JSON object from a URL, or raise a 503 Fault."""
        parts = urlsplit(url)
        if parts.scheme != "https" and not (parts.scheme == "http" and parts.hostname in LOOPBACK):
            raise Fault(503, "Identity provider URLs must use TLS.")
        headers = {**headers, "Accept": "application/json"}
        if body is not None:
            headers["Content-Type"] = "application/x-www-form-urlencoded"
        try:
            reply = await self._client.call(
                "GET" if body is None else "POST",
                url,
                body,
                headers=headers,
                timeout_s=FETCH_TIMEOUT_S,
                size_max=RESPONSE_BYTES_MAX,
            )
        except (Unavailable, ValueError) as error:
            # ValueError means that the token is not a valid header value.
            # Login is unauthenticated, so the reason goes only to the log.
            reason = error.message if isinstance(error, Unavailable) else "invalid header value"
            log.warning("request to the identity provider at %s failed: %s", url, reason)
            raise Fault(503, "The identity provider does not respond.") from None
        if reply.status != 200:
            raise Fault(503, f"The identity provider returned status {reply.status}.")
        document = reply.json()
        if not isinstance(document, dict):
            raise Fault(503, "The identity provider's response is not a JSON object.")
        return document


def _find_key(keys: jwt.PyJWKSet, kid: object) -> jwt.PyJWK | None:
    """Return the key with ID `kid`, or the only key if `kid` is None."""
    if kid is None:
        return keys.keys[0] if len(keys.keys) == 1 else None
    return next((key for key in keys.keys if key.key_id == kid), None)


def _has_accepted_audience(provider: Provider, claims: Mapping[str, Any]) -> bool:
    """Return True if the token was issued to this client or an accepted audience."""
    accepted = {provider.client_id, *provider.audiences}
    audience = claims.get("aud", [])
    audiences = audience if isinstance(audience, list) else [audience]
    recipients = [*audiences, claims.get("azp"), claims.get("client_id")]
    return any(isinstance(recipient, str) and recipient in accepted for recipient in recipients)


def _is_within_validity(claims: Mapping[str, Any], now_s: float) -> bool:
    """Return True if the current time is within the token's `nbf` and `exp`."""
    expires_s, not_before_s = claims.get("exp", now_s + 1), claims.get("nbf", 0)
    return (
        isinstance(expires_s, int | float)
        and isinstance(not_before_s, int | float)
        and not_before_s - LEEWAY_S <= now_s < expires_s + LEEWAY_S
    )
