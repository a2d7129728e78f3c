"""HTTP Basic authentication (RFC 7617) for clients such as Grafana and Prometheus.

The user name and password are an access key or an application credential.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
from collections import OrderedDict

from authd.credential.access_keys import get_signer
from authd.login.methods import LoginAttempt, application_credential
from authd.login.scope import Scope
from authd.service import Service
from authd.token import tokens
from core.api.app import Authenticate
from core.api.fault import Fault, unauthorized
from core.auth.identity import Identity
from core.errors import Unavailable
from core.http.server import Request

# How long a verified secret is cached to avoid rehashing it. Its token is still validated on every
# request.
CACHE_TTL_US = 60_000_000
CACHE_MAX = 1000


def basic_authenticator(identity_service: Service, by_token: Authenticate) -> Authenticate:
    """Return an authenticator that accepts `Authorization: Basic` as well as tokens."""
    # Tokens, keyed by a hash of the submitted credentials.
    cache: OrderedDict[bytes, tuple[int, str]] = OrderedDict()

    async def token_of(name: str, secret: str, request: Request) -> str:
        key = hashlib.sha256(f"{name}\0{secret}".encode()).digest()
        until_us, token = cache.get(key, (0, ""))
        if until_us > identity_service.now_us():
            return token
        credential = {"id": name, "secret": secret}
        proof = await application_credential(
            identity_service, credential, LoginAttempt(request.peer)
        )
        async with identity_service.database.read() as db:
            token = tokens.encrypt_token(
                identity_service, await tokens.identity_for(identity_service, db, proof, Scope())
            )
        cache[key] = identity_service.now_us() + CACHE_TTL_US, token
        while len(cache) > CACHE_MAX:
            cache.popitem(last=False)
        return token

    async def authenticate(request: Request) -> Identity | None:
        scheme, _, encoded = (request.header("authorization") or "").partition(" ")
        if scheme.lower() != "basic":
            return await by_token(request)
        try:
            name, colon, secret = base64.b64decode(encoded, validate=True).decode().partition(":")
        except (binascii.Error, UnicodeDecodeError):
            raise unauthorized() from None
        if not colon or not name or "\0" in name + secret:
            raise unauthorized()
        signer = await get_signer(identity_service, name)
        if signer is not None:
            if not hmac.compare_digest(signer[0].encode(), secret.encode()):
                raise unauthorized()
            if not signer[1].access_limited:
                return signer[1]
            # Token authentication enforces the access rules.
            token = tokens.encrypt_token(identity_service, signer[1])
        else:
            try:
                token = await token_of(name, secret, request)
            except Fault as fault:
                if fault.status != 429 and fault.status < 500:
                    raise unauthorized() from None
                # Use 503, because Prometheus drops samples after a 429.
                raise Unavailable("Busy", fault.message) from None
        request.headers[b"x-auth-token"] = token.encode()
        return await by_token(request)

    return authenticate
