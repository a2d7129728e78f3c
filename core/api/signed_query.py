"""Authentication of AWS Query and REST requests, which are signed with Signature Version 4.

A client that knows only the object store's address sends its request there. The proxy relays it
over the internal connection (`proxy.iam_relay`). The signature then covers the request as the
object store received it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping, Sequence
from urllib.parse import quote

from core.api.app import SIGNER, Authenticate
from core.api.query import Query
from core.api.query_protocol import FORM, QueryFault, form_of
from core.auth.identity import Identity
from core.auth.key_cache import KeyLookup
from core.aws import verification
from core.errors import Refused
from core.http.origin import ORIGIN, Origin
from core.http.server import Request
from core.observability.request_scope import ACTOR, FAILED, SOURCE, actor_of
from core.rpc.service_server import caller_of

FORM_BYTES_MAX = 256 * 1024
BODY = "signed_body"  # Request context key for the body of a REST request.
CONTEXT = "context"  # Request context key for the values used by policy conditions.


def signed_query_authenticator(
    now_us: Callable[[], int],
    lookup: KeyLookup,
    *,
    scope: str | None,
    form_bytes_max: int = FORM_BYTES_MAX,
    by_token: Authenticate | None = None,
    is_rest: bool = False,
) -> Authenticate:
    """Return an authenticator that verifies a request's signature and parses its parameters.

    The authenticator stores `FORM` in the request context, and also `SIGNER` and `CONTEXT` if the
    request is signed. It raises QueryFault 403 if authentication fails. The body is not read if the
    access key is unknown.

    Args:
        now_us: The identity service's clock, for the age of signatures and temporary keys.
        lookup: The source of access keys; see `authd.credential.access_keys.cached_key_lookup`.
        scope: The service that the signature must be scoped to. None accepts any except S3.
        form_bytes_max: The maximum size of the body.
        by_token: The authenticator for unsigned requests. If None, they are rejected.
        is_rest: Whether the API uses a REST protocol. `BODY` is then stored instead of `FORM`.
    """

    async def read_form(request: Request) -> bytes:
        body = await request.body.read_all(form_bytes_max)
        if is_rest:
            request.context[BODY] = body
        else:
            request.context[FORM] = form_of(request, body)
        return body

    async def authenticate(request: Request) -> Identity | None:
        origin = _origin_of(request)
        request.context[SOURCE] = origin.peer
        if (signed := verification.parse(request.headers, {})) is None:
            # Without a token, a relayed request would get the identity of the proxy.
            if by_token is None or request.header(ORIGIN) is not None:
                text = "Request is missing Authentication Token"
                raise QueryFault("MissingAuthenticationToken", text, 403)
            identity = await by_token(request)
            if identity is not None:
                await read_form(request)
            return identity
        if scope is not None and signed.scope.split("/")[2:3] != [scope]:
            text = f"Credential should be scoped to correct service: '{scope}'."
            raise QueryFault("SignatureDoesNotMatch", text, 403)
        signer = await lookup(signed.access_key, signed.session_token)
        if signer is None:
            text = "The security token included in the request is invalid."
            raise QueryFault("InvalidClientTokenId", text, 403)
        request.context[ACTOR] = actor_of(signer.identity, FAILED)
        digest = hashlib.sha256(await read_form(request)).hexdigest()
        headers = {**request.headers, b"host": origin.host.encode()}
        if is_rest:  # Clients encode the encoded path again, except for S3.
            path, query = quote(origin.path, errors="replace"), Query(request.query).fields
        else:
            path = origin.path
            query = [] if request.method == "POST" else list(request.context[FORM].items())
        try:
            verification.check(signed, headers, scope, now_us() // 1_000_000)
            verification.verify(signed, signer.secret, request.method, path, query, headers, digest)
        except Refused as error:
            raise QueryFault("SignatureDoesNotMatch", error.message, 403) from None
        if signer.ends_us and now_us() >= signer.ends_us:
            text = "The security token included in the request is expired"
            raise QueryFault("ExpiredToken", text, 403)
        request.context[SIGNER] = signer
        request.context[CONTEXT] = _context(request, origin, now_us())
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
