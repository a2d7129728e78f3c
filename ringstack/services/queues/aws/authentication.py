"""Authentication of SQS and SNS requests by Signature Version 4 or by a Keystone token."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from contextlib import contextmanager

from core.api.query_protocol import QueryFault
from core.aws import sigv4, verification
from core.aws.authenticator import Authenticator
from core.aws.caller import Identity
from core.aws.condition_values import common_context
from core.aws.pattern import Context
from core.aws.principal import ACCOUNT_PREFIX
from core.env import Env
from core.errors import Refused
from core.http.message import Request
from core.observability import request_scope
from core.observability.request_scope import ACTOR, FAILED_ACTOR, actor_of
from ringstack.services.queues.aws.authorization import Caller
from ringstack.services.queues.aws.protocol import query_pairs

OTHER_SIGNATURE_FIELDS = ("X-Amz-Algorithm", "SignatureVersion")


class SignatureVerifier:
    """The authentication of one API. `service` is its name in a credential scope."""

    def __init__(self, env: Env, authenticator: Authenticator, service: str) -> None:
        self._env = env
        self._authenticator = authenticator
        self._service = service

    async def authenticate(self, request: Request, body: bytes) -> Caller:
        """Return the caller, and record it for the access log.

        Raises:
            QueryFault: The credentials are missing or invalid, or belong to no project.
            Unavailable: The identity service cannot be reached.
        """
        request.context[ACTOR] = FAILED_ACTOR
        query = dict(query_pairs(request.query))
        if (signature := verification.parse(request.headers, query)) is not None:
            identity = await self._verify(request, body, query, signature)
            is_presigned = signature.expires is not None
            method = request_scope.PRESIGNED if is_presigned else request_scope.SIGNATURE
        elif b"authorization" in request.headers or query.keys() & OTHER_SIGNATURE_FIELDS:
            text = f"Unsupported signature algorithm. Use {sigv4.ALGORITHM}."
            raise QueryFault(verification.INCOMPLETE, text)
        elif token := request.header("x-auth-token"):
            identity, method = await self._identify(token), request_scope.TOKEN
        else:
            text = "Request is missing Authentication Token"
            raise QueryFault("MissingAuthenticationToken", text, 403)
        principal = identity.principal
        if identity.verified is not None:
            request.context[ACTOR] = actor_of(identity.verified, method)
        if principal.operator and not identity.is_member:
            principal = principal._replace(operator=False)
        if identity.account and not principal.number:
            number = await self._authenticator.number_of(identity.account)
            principal = principal._replace(number=number)
        if not principal.number:
            raise QueryFault("AccessDenied", "The credentials are not scoped to a project.", 403)
        project_id = identity.account.removeprefix(ACCOUNT_PREFIX)
        issuer = identity.issuer.encode() if self._authenticator.checks_issuers() else ""
        return Caller(project_id, principal, lambda: self._context(request), issuer)

    def _context(self, request: Request) -> Context:
        return common_context(
            self._env.wall_us(),
            request.peer,
            is_secure=request.scheme == "https",
            tls_version=request.tls_version,
            referer=request.header("referer"),
            user_agent=request.header("user-agent"),
        )

    async def _identify(self, token: str) -> Identity:
        try:
            identity = await self._authenticator.identify(token)
        except Refused:
            raise _invalid_token(401) from None
        if identity.access_rules_allow is not None:
            # Access rules name methods and paths, which do not distinguish these APIs' actions.
            text = "An application credential with access rules cannot call this API."
            raise QueryFault("AccessDenied", text, 403)
        return identity

    async def _verify(
        self, request: Request, body: bytes, query: dict[str, str], signed: verification.Signature
    ) -> Identity:
        now_us, headers = self._env.wall_us(), request.headers
        with _as_query_fault():
            verification.check(signed, headers, self._service, now_us // 1_000_000)
        key = await self._authenticator.access_key(signed.access_key, signed.session_token)
        if key is None:
            raise _invalid_token(403)
        path = sigv4.encode_path(request.path)  # Only S3 does not encode the path twice.
        pairs, digest = query.items(), hashlib.sha256(body).hexdigest()
        with _as_query_fault():
            verification.verify(signed, key.secret, request.method, path, pairs, headers, digest)
        if 0 < key.expires_us <= now_us:
            text = "The security token included in the request is expired"
            raise QueryFault("ExpiredToken", text, 403)
        return key.identity


@contextmanager
def _as_query_fault() -> Iterator[None]:
    try:
        yield
    except Refused as error:
        status = 400 if error.code == verification.INCOMPLETE else 403
        raise QueryFault(error.code, error.message, status) from None


def _invalid_token(status: int) -> QueryFault:
    text = "The security token included in the request is invalid."
    return QueryFault("InvalidClientTokenId", text, status)
