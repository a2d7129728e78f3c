"""Authentication for the CloudFormation API, by access key signature or by token."""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable

from core.api.app import Authenticate
from core.api.query_protocol import FORM, QueryFault, form_of
from core.auth import ec2_signature
from core.auth.ec2_signature import SignedRequest
from core.auth.identity import Identity
from core.auth.sigv4 import ALGORITHM
from core.env import Env
from core.errors import Refused
from core.http.server import Request
from stackd.cloudformation.api import FORM_BYTES_MAX

# Looks up the secret and identity for an access key.
SignerOf = Callable[[str], Awaitable[tuple[str, Identity] | None]]


def signature_authenticator(env: Env, by_token: Authenticate, signer_of: SignerOf) -> Authenticate:
    """Return an authenticator that reads a request's parameters and identifies its sender.

    The body is not read if the access key is unknown.
    """

    async def authenticate(request: Request) -> Identity | None:
        authorization = request.header("authorization") or ""
        if not authorization.startswith(ALGORITHM):
            identity = await by_token(request)
            if identity is not None:
                await _read_form(request)
            return identity
        access_key = authorization.partition("Credential=")[2].partition("/")[0]
        signer = await signer_of(access_key) if access_key else None
        if signer is None:
            text = "The security token included in the request is invalid."
            raise QueryFault("InvalidClientTokenId", text, 403)
        secret, identity = signer
        body_hash = await _read_form(request)
        fields = (part.strip().partition("=") for part in authorization.split(","))
        signature = next((value for name, _, value in fields if name == "Signature"), "")
        signed_request = SignedRequest(
            access_key,
            signature,
            request.header("host") or "",
            request.method,
            request.path,
            request.context[FORM],
            {
                name.decode("latin-1"): value.decode("latin-1")
                for name, value in request.headers.items()
            },
            body_hash,
        )
        try:
            ec2_signature.verify(signed_request, secret, env.wall_us() // 1_000_000)
        except Refused as error:
            raise QueryFault("SignatureDoesNotMatch", error.message, 403) from None
        return identity

    return authenticate


async def _read_form(request: Request) -> str:
    """Store the request's parameters in its context and return the body's SHA-256."""
    raw = await request.body.read_all(FORM_BYTES_MAX)
    request.context[FORM] = form_of(request, raw)
    return hashlib.sha256(raw).hexdigest()
