"""SigV4 authentication for IAM and STS, with long-term or temporary access keys.

A client that knows only the object store's address sends its request there. The proxy relays it
over the internal connection (`proxy.iam_relay`). The signature then covers the request as the
object store received it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence

from authd.credential.access_keys import get_key_holder
from authd.service import Service
from core.api.app import Authenticate
from core.api.query_protocol import FORM, QueryFault, form_of
from core.auth import ec2_signature
from core.auth.ec2_signature import SignedRequest
from core.auth.identity import Identity
from core.auth.sigv4 import ALGORITHM
from core.errors import Refused
from core.http.server import Request
from core.rpc.service_server import caller_of
from proxy.iam_relay import ORIGIN, Origin

FORM_BYTES_MAX = 256 * 1024
SIGNER = "holder"  # Request context key for the details of the signer.
CONTEXT = "context"  # Request context key for the values used by policy conditions.


def sigv4_authenticator(identity_service: Service, service: str) -> Authenticate:
    """Return an authenticator that parses a request's parameters and checks SigV4.

    `service` is the service name that the signature must be scoped to.
    """

    async def authenticate(request: Request) -> Identity:
        authorization = request.header("authorization") or ""
        if not authorization.startswith(ALGORITHM):
            text = "Request is missing Authentication Token"
            raise QueryFault("MissingAuthenticationToken", text, 403)
        scope = authorization.partition("Credential=")[2].partition(",")[0].strip().split("/")
        if len(scope) != 5 or scope[3] != service:
            text = f"Credential should be scoped to correct service: '{service}'."
            raise QueryFault("SignatureDoesNotMatch", text, 403)
        token = request.header("x-amz-security-token") or ""
        signer = await get_key_holder(identity_service, scope[0], token)
        if signer is None:
            text = "The security token included in the request is invalid."
            raise QueryFault("InvalidClientTokenId", text, 403)
        origin = _origin_of(request)
        await _verify(request, authorization, origin, signer.secret, identity_service)
        if signer.ends_us and identity_service.now_us() >= signer.ends_us:
            text = "The security token included in the request is expired"
            raise QueryFault("ExpiredToken", text, 403)
        request.context[SIGNER] = signer
        request.context[CONTEXT] = _context(request, origin, identity_service.now_us())
        return signer.identity

    return authenticate


def _origin_of(request: Request) -> Origin:
    """Return the scheme, client address, host and path with which the client sent the request.

    When a proxy relays a request, it passes these values in the `ORIGIN` header. That header is
    trusted only if the caller is an authenticated cluster process.
    """
    relayed = request.header(ORIGIN)
    if relayed is not None and caller_of(request) is not None:
        return Origin.decoded(relayed)
    return Origin(request.scheme, request.peer, request.header("host") or "", request.path)


async def _verify(
    request: Request, authorization: str, origin: Origin, secret: str, identity_service: Service
) -> None:
    """Store the request's parameters in its context and verify the signature.

    Raises:
        QueryFault: The signature does not match.
    """
    raw = await request.body.read_all(FORM_BYTES_MAX)
    request.context[FORM] = form_of(request, raw)
    fields = (part.strip().partition("=") for part in authorization.split(","))
    signature = next((value for name, _, value in fields if name == "Signature"), "")
    headers = {
        name.decode("latin-1"): value.decode("latin-1") for name, value in request.headers.items()
    }
    signed_request = SignedRequest(
        authorization.partition("Credential=")[2].partition("/")[0],
        signature,
        origin.host,
        request.method,
        origin.path,
        request.context[FORM],
        {**headers, "host": origin.host},
        hashlib.sha256(raw).hexdigest(),
    )
    try:
        ec2_signature.verify(signed_request, secret, identity_service.env.wall_us() // 1_000_000)
    except Refused as error:
        raise QueryFault("SignatureDoesNotMatch", error.message, 403) from None


def _context(request: Request, origin: Origin, now_us: int) -> Mapping[str, Sequence[str]]:
    agent, referer = request.header("user-agent"), request.header("referer")
    return {
        "aws:epochtime": (str(now_us // 1_000_000),),
        "aws:currenttime": (str(now_us // 1_000_000),),
        "aws:securetransport": ("true" if origin.scheme == "https" else "false",),
        "aws:sourceip": (origin.peer,) if origin.peer else (),
        "aws:referer": (referer,) if referer else (),
        "aws:useragent": (agent,) if agent else (),
    }
