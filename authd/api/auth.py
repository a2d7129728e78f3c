"""`/v3/auth`: login, token validation and revocation, and available scopes."""

from __future__ import annotations

from functools import partial
from typing import Annotated, Any, NotRequired, TypedDict

import msgspec

from authd import revocations
from authd.api.resource import Resource
from authd.api.scopes import list_scopes
from authd.assignment import grants
from authd.catalog import render as catalog_render
from authd.credential.delegation import is_delegated, reject_other_tokens
from authd.credential.trustees import consume_trust
from authd.login import mfa_rules
from authd.login.auth_result import AuthResult, combine
from authd.login.methods import METHODS, LoginAttempt, result_for_identity
from authd.login.scope import Scope, parse_scope
from authd.service import Service
from authd.token import tokens
from authd.views import TokenBodyCache
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import bad_request, forbidden, not_found, unauthorized
from core.api.route import OWN, PUBLIC, Route
from core.api.validation import length, wrapped
from core.auth import renewal_key
from core.auth.authenticator import Authenticator
from core.auth.identity import Identity
from core.auth.revocation import AUDIT, CHAIN
from core.auth.token import (
    NONCE_BYTES,
    RECEIPT_PREFIX,
    audit_text,
    decrypt_identity,
    encrypt_identity,
)
from core.errors import Refused
from core.json_types import JsonObject
from core.observability.request_scope import ACTOR, LOGIN, actor_of
from core.timestamps import format_microseconds

RECEIPT_LIFETIME_US = 300_000_000
RECEIPT = "Openstack-Auth-Receipt"
RENEWABLE_METHODS = frozenset({"password", "totp"})


class _Identity(TypedDict):
    """The names of the methods. Each method reads its payload from the key of its name."""

    methods: Annotated[list[Annotated[str, length(1, 64)]], length(0, 16)]


class _Auth(TypedDict):
    identity: _Identity
    scope: NotRequired[Any]  # Checked by `parse_scope`.


LOGIN_BODY = wrapped("auth", _Auth, is_closed=False)


class Auth(Resource):
    """Operations on tokens."""

    def __init__(self, service: Service) -> None:
        super().__init__(service)
        self._verifier = Authenticator(service.env, service.keyring, service.revoked)
        self._body_cache = TokenBodyCache(service)

    def routes(self) -> list[Route]:
        return [
            Route("POST", "/v3/auth/tokens", PUBLIC, self.login, 201, LOGIN_BODY, audit="login"),
            Route("GET", "/v3/auth/tokens", "identity:validate_token", self.validate),
            Route("HEAD", "/v3/auth/tokens", "identity:check_token", self.validate),
            Route(
                "DELETE",
                "/v3/auth/tokens",
                "identity:revoke_token",
                self.revoke,
                204,
                audit="login",
            ),
            Route("GET", "/v3/auth/catalog", OWN, self.catalog),
            Route("GET", "/v3/auth/projects", OWN, partial(list_scopes, self._database, "project")),
            Route("GET", "/v3/auth/domains", OWN, partial(list_scopes, self._database, "domain")),
            Route("GET", "/v3/auth/system", OWN, self.system),
        ]

    async def login(self, call: ApiRequest) -> ApiResponse:
        """Authenticate the caller and issue a token for the requested scope."""
        auth = call.body_as(_Auth)
        scope = parse_scope(auth.get("scope"))
        auth_result = await self._authenticate(call, auth["identity"])
        if not mfa_rules.is_satisfied(auth_result.user["options"], auth_result.methods):
            return self._receipt_response(auth_result)
        if scope.kind == "trust":
            auth_result = await consume_trust(
                self._service, auth_result, scope.name.id or scope.name.name
            )
        return await issue_token_response(self._service, call, auth_result, scope)

    async def _authenticate(self, call: ApiRequest, identity: _Identity) -> AuthResult:
        """Run each authentication method in a login request, and return the combined result.

        An auth receipt, if sent, adds the methods that succeeded in an earlier request. TOTP runs
        last, because its check depends on which other methods have succeeded.
        """
        names = sorted(dict.fromkeys(identity["methods"]), key="totp".__eq__)
        if not names:
            raise bad_request("Expecting to find a method in identity.methods.")
        auth_result = await self._result_from_receipt(call)
        for name in names:
            method = METHODS.get(name)
            if method is None:
                raise unauthorized(f"Attempted to authenticate with an unsupported method: {name}.")
            payload = identity.get(name)
            if not isinstance(payload, dict):
                raise bad_request(f"Expecting to find {name} in identity.")
            result = await method(
                self._service, payload, LoginAttempt(call.request.peer, auth_result)
            )
            auth_result = result if auth_result is None else combine(auth_result, result)
        assert auth_result is not None
        return auth_result

    # -- receipts for multi-step login ------------------------------------------------------------

    async def _result_from_receipt(self, call: ApiRequest) -> AuthResult | None:
        """Return the partial MFA login that the request's auth receipt records.

        Return None if the request has no auth receipt.

        Raises:
            Fault: The receipt is invalid, expired or revoked (401).
        """
        presented = call.request.header(RECEIPT)
        if presented is None:
            return None
        try:
            receipt = decrypt_identity(self._service.keyring.keys, presented, RECEIPT_PREFIX)
        except Refused:
            raise unauthorized("The auth receipt is invalid or expired.") from None
        now_us = self._service.now_us()
        if now_us >= receipt.expires_us or self._service.revoked.revoked(receipt):
            raise unauthorized("The auth receipt is invalid or expired.")
        earlier = await result_for_identity(self._service, receipt)
        return earlier._replace(methods=receipt.methods, expires_us=None)

    def _receipt_response(self, auth_result: AuthResult) -> ApiResponse:
        """Return the 401 response for a login that needs further authentication factors.

        The response carries an auth receipt, which records the methods that have succeeded.

        If one of those methods was a token or an application credential, raise a plain 401 Fault
        instead. These methods restrict the new token, and a receipt cannot record restrictions.
        """
        if auth_result.expires_us is not None or auth_result.application_credential is not None:
            raise unauthorized()
        now_us = self._service.now_us()
        identity = Identity(
            user_id=auth_result.user["id"],
            user_domain_id=auth_result.user["domain_id"],
            methods=auth_result.methods,
            issued_us=auth_result.read_us or now_us,
            expires_us=now_us + RECEIPT_LIFETIME_US,
            audit_ids=(audit_text(self._service.env.random_bytes(16)),),
        )
        key = self._service.keyring.primary
        assert key is not None
        nonce = self._service.env.random_bytes(NONCE_BYTES)
        body = {
            "receipt": {
                "methods": list(auth_result.methods),
                "user": {
                    "id": auth_result.user["id"],
                    "name": auth_result.user["name"],
                    "domain": {"id": auth_result.user["domain_id"]},
                },
                "issued_at": format_microseconds(identity.issued_us),
                "expires_at": format_microseconds(identity.expires_us),
            },
            "required_auth_methods": mfa_rules.format_rules(
                mfa_rules.rules_of(auth_result.user["options"])
            ),
        }
        return ApiResponse(
            body, 401, ((RECEIPT, encrypt_identity(key, nonce, identity, RECEIPT_PREFIX)),)
        )

    # -- validation and revocation -----------------------------------------------------------------

    def _subject(self, call: ApiRequest) -> Identity:
        """Return the identity of the X-Subject-Token.

        Raises:
            Fault: The header is missing (400) or the token is invalid (404).
        """
        # The holder of a token may learn that it is no longer valid.
        call.not_found_is_public = True
        presented = call.request.header("x-subject-token")
        if presented is None:
            raise bad_request("The X-Subject-Token header is missing.")
        try:
            # The token is only displayed, not used.
            return self._verifier.verify(presented, limited=True)
        except Refused:
            raise not_found("token", "the subject token") from None

    async def validate(self, call: ApiRequest) -> ApiResponse:
        """Validate and show the subject token."""
        subject = self._subject(call)
        call.allow(token={"user_id": subject.user_id})
        token = call.request.header("x-subject-token") or ""
        with_catalog = not call.query.flag("nocatalog")
        origins = self._service.origins(call)
        body = self._body_cache.get((token, with_catalog, origins))
        if body is None:
            generation = self._body_cache.generation
            async with self._database.read() as db:
                rendered = await tokens.render(db, subject, origins, with_catalog=with_catalog)
            body = msgspec.json.encode(rendered)
            self._body_cache.store((token, with_catalog, origins), body, generation)
        return ApiResponse(body, headers=(("X-Subject-Token", token),))

    async def revoke(self, call: ApiRequest) -> None:
        """Revoke the subject token, or with `?chain` every token and renewal key of its login."""
        subject = self._subject(call)
        call.allow(token={"user_id": subject.user_id})
        reject_other_tokens(call.identity, subject)
        mark = AUDIT, subject.audit_id
        if call.query.flag("chain"):
            if call.identity.trust_id or is_delegated(call.identity):
                raise forbidden("Delegated tokens cannot revoke a chain of tokens.")
            mark = CHAIN, subject.chain_id
        async with self._database.write() as db:
            now_us = self._service.now_us()
            parent_mark = revocations.parent_mark_of(subject)
            await revocations.add_under_parent(db, parent_mark, *mark, now_us)

    # -- scopes available to the caller -----------------------------------------------------------

    async def catalog(self, call: ApiRequest) -> JsonObject:
        """Return the service catalog for the caller's token."""
        async with self._database.read() as db:
            entries = await catalog_render.catalog_for(
                db, call.identity, self._service.origins(call)
            )
        return {"catalog": entries, "links": {"self": call.url("v3", "auth", "catalog")}}

    async def system(self, call: ApiRequest) -> JsonObject:
        """Report whether the caller has a system role."""
        async with self._database.read() as db:
            system_roles = await grants.effective_roles(
                db, call.identity.user_id, "system", "system"
            )
        system = [{"all": True}] if system_roles else []
        return {"system": system, "links": {"self": call.url("v3", "auth", "system")}}


async def issue_token_response(
    service: Service, call: ApiRequest, auth_result: AuthResult, scope: Scope
) -> ApiResponse:
    """Issue a token and return the response that carries it, with a renewal key if requested."""
    async with service.database.read() as db:
        identity = await tokens.identity_for(service, db, auth_result, scope)
        with_catalog = not call.query.flag("nocatalog")
        body = await tokens.render(db, identity, service.origins(call), with_catalog=with_catalog)
    headers = [("X-Subject-Token", tokens.encrypt_token(service, identity))]
    key = auth_result.renewal_key
    if key is None and call.query.flag("renewable"):
        if identity.trust_id or not RENEWABLE_METHODS.issuperset(identity.methods):
            raise forbidden("Only a login with a password or passcode can be renewable.")
        key = renewal_key.for_login(service.env, identity)
    if key is not None:  # Each renewal encrypts the key again, so it survives key rotations.
        headers.append((renewal_key.HEADER, renewal_key.encrypt(service.env, service.keyring, key)))
    call.request.context[ACTOR] = actor_of(identity, LOGIN)
    return ApiResponse(body, 201, tuple(headers))
