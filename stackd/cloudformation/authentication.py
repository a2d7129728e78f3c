"""Who comes in to the query API: signers with an access key of their own, or anybody with a token."""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable

from core.api.app import Authenticate
from core.api.query_protocol import FORM, QueryFault, form_of
from core.auth import ec2_signature
from core.auth.ec2_signature import ALGORITHM, SignedRequest
from core.auth.identity import Identity
from core.env import Env
from core.errors import Refused
from core.http.server import Request
from stackd.cloudformation.api import FORM_BYTES_MAX

SignerOf = Callable[[str], Awaitable[tuple[str, Identity] | None]]  # of an access key


def signed_door(env: Env, by_token: Authenticate, signer_of: SignerOf) -> Authenticate:
    """Read a request's parameters and see who it is from. Nothing is read of one whose access key is unknown."""

    async def authenticate(request: Request) -> Identity | None:
        authorization = request.header("authorization") or ""
        if not authorization.startswith(ALGORITHM):
            identity = await by_token(request)
            if identity is not None:
                await _read(request)
            return identity
        access = authorization.partition("Credential=")[2].partition("/")[0]
        found = await signer_of(access) if access else None
        if found is None:
            text = "The security token included in the request is invalid."
            raise QueryFault("InvalidClientTokenId", text, 403)
        secret, identity = found
        body_hash = await _read(request)
        fields = (part.strip().partition("=") for part in authorization.split(","))
        signature = next((value for name, _, value in fields if name == "Signature"), "")
        described = SignedRequest(
            access,
            signature,
            request.header("host") or "",
            request.method,
            request.path,
            request.context[FORM],
            {
                name.decode("latin-1"): one.decode("latin-1")
                for name, one in request.headers.items()
            },
            body_hash,
        )
        try:
            ec2_signature.verify(described, secret, env.wall_us() // 1_000_000)
        except Refused as error:
            raise QueryFault("SignatureDoesNotMatch", error.message, 403) from None
        return identity

    return authenticate


async def _read(request: Request) -> str:
    """Keep the parameters; the SHA-256 of the body."""
    raw = await request.body.read_all(FORM_BYTES_MAX)
    request.context[FORM] = form_of(request, raw)
    return hashlib.sha256(raw).hexdigest()
