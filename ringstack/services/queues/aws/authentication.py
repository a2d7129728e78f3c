"""Authentication of SQS and SNS requests by Signature Version 4 or by a Keystone token.

Reference: IAM User Guide, "Create a signed AWS API request".
"""

from __future__ import annotations

import hashlib
import hmac
import re
from datetime import datetime
from functools import lru_cache
from typing import NamedTuple

from core.api.query_protocol import QueryFault
from core.aws import sigv4
from core.aws.authenticator import Authenticator
from core.aws.caller import Identity
from core.aws.condition_values import common_context
from core.aws.ec2_signature import authorization_fields
from core.aws.pattern import Context
from core.aws.principal import ACCOUNT_PREFIX
from core.env import Env
from core.errors import Refused
from core.http.message import Request
from core.observability import request_scope
from core.observability.request_scope import ACTOR, FAILED_ACTOR, actor_of
from ringstack.services.queues.aws.authorization import Caller
from ringstack.services.queues.aws.protocol import query_pairs

EXPIRES_S_MAX = 7 * 86_400
_TIMESTAMP = re.compile(r"[0-9]{8}T[0-9]{6}Z")
_SECONDS = re.compile(r"[0-9]{1,6}")
_SCOPE_CHARS_MAX = 512


class _Signature(NamedTuple):
    """The signature fields of a request. Only a presigned request has `expires`."""

    credential: str
    signed_headers: str
    value: str
    timestamp: str
    session_token: str
    expires: str | None = None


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
        query = query_pairs(request.query)
        if (signature := _signature_of(request, dict(query))) is not None:
            identity = await self._verify(request, body, query, signature)
            is_presigned = signature.expires is not None
            method = request_scope.PRESIGNED if is_presigned else request_scope.SIGNATURE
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
        self, request: Request, body: bytes, query: list[tuple[str, str]], signature: _Signature
    ) -> Identity:
        access, _, scope = signature.credential.partition("/")
        self._check_scope(scope, signature.timestamp)
        now_us = self._env.wall_us()
        _check_time(signature, now_us // 1_000_000)
        signed_names = signature.signed_headers.split(";")
        for name in ("host", "x-amz-target"):
            if name not in signed_names and name.encode() in request.headers:
                raise _incomplete(f"'{name}' must be a 'SignedHeader' in the AWS Authorization.")
        key = await self._authenticator.access_key(access, signature.session_token)
        if key is None:
            raise _invalid_token(403)
        canonical = sigv4.canonical_request(
            request.method,
            sigv4.encode_path(request.path).encode(),  # Only S3 does not encode the path twice.
            sigv4.canonical_query(pair for pair in query if pair[0] != "X-Amz-Signature"),
            request.headers,
            signature.signed_headers.encode(),
            hashlib.sha256(body).hexdigest(),
        )
        expected = _signer(key.secret, signature.timestamp, scope).sign(canonical)
        if not hmac.compare_digest(expected, signature.value.encode()):
            raise _mismatch(
                "The request signature we calculated does not match the signature you provided. "
                "Check your AWS Secret Access Key and signing method. Consult the service "
                "documentation for details."
            )
        if 0 < key.expires_us <= now_us:
            text = "The security token included in the request is expired"
            raise QueryFault("ExpiredToken", text, 403)
        return key.identity

    def _check_scope(self, scope: str, timestamp: str) -> None:
        parts = scope.split("/")
        if len(parts) != 4 or parts[3] != "aws4_request" or len(scope) > _SCOPE_CHARS_MAX:
            raise _incomplete(
                "Credential must have exactly 5 slash-delimited elements, e.g. "
                "keyid/date/region/service/term."
            )
        if parts[2] != self._service:
            raise _mismatch(f"Credential should be scoped to correct service: '{self._service}'.")
        if not _TIMESTAMP.fullmatch(timestamp):
            raise _incomplete("The request requires an 'X-Amz-Date' in ISO-8601 basic format.")
        if parts[0] != timestamp[:8]:
            raise _mismatch("Date in Credential scope does not match YYYYMMDD from 'X-Amz-Date'.")


def _signature_of(request: Request, query: dict[str, str]) -> _Signature | None:
    header = request.header("authorization")
    if header is not None and header.startswith(sigv4.ALGORITHM):
        fields = authorization_fields(header)
        return _Signature(
            fields.get("Credential", ""),
            fields.get("SignedHeaders", ""),
            fields.get("Signature", ""),
            request.header("x-amz-date") or "",
            request.header("x-amz-security-token") or "",
        )
    if query.get("X-Amz-Algorithm") == sigv4.ALGORITHM:
        names = ("Credential", "SignedHeaders", "Signature", "Date", "Security-Token")
        values = [query.get(f"X-Amz-{name}", "") for name in names]
        return _Signature(*values)._replace(expires=query.get("X-Amz-Expires", "900"))
    if header is not None or "X-Amz-Algorithm" in query or "SignatureVersion" in query:
        raise _incomplete(f"Unsupported signature algorithm. Use {sigv4.ALGORITHM}.")
    return None


def _check_time(signature: _Signature, now_s: int) -> None:
    try:
        age_s = now_s - datetime.fromisoformat(signature.timestamp).timestamp()
    except ValueError:
        raise _incomplete("'X-Amz-Date' is not a valid date.") from None
    lifetime_s = sigv4.SKEW_MAX_S
    if signature.expires is not None:
        if not _SECONDS.fullmatch(signature.expires) or int(signature.expires) > EXPIRES_S_MAX:
            raise _incomplete(f"'X-Amz-Expires' must be at most {EXPIRES_S_MAX} seconds.")
        lifetime_s = int(signature.expires)
    if age_s > lifetime_s:
        raise _mismatch(f"Signature expired: {signature.timestamp} is too far in the past.")
    if age_s < -sigv4.SKEW_MAX_S:
        raise _mismatch(f"Signature not yet current: {signature.timestamp} is in the future.")


@lru_cache(maxsize=256)
def _signer(secret: str, timestamp: str, scope: str) -> sigv4.RequestSigner:
    date, region, service, _ = scope.split("/")
    return sigv4.RequestSigner(sigv4.signing_key(secret, date, region, service), timestamp, scope)


def _incomplete(message: str) -> QueryFault:
    return QueryFault("IncompleteSignature", message)


def _mismatch(message: str) -> QueryFault:
    return QueryFault("SignatureDoesNotMatch", message, 403)


def _invalid_token(status: int) -> QueryFault:
    text = "The security token included in the request is invalid."
    return QueryFault("InvalidClientTokenId", text, status)
