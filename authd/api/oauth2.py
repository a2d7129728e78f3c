"""`/v3/OS-OAUTH2/token`: OAuth 2.0 client credentials (RFC 6749 section 4.4).

The client ID and secret are those of an application credential. The access token is an ordinary
token, accepted in `X-Auth-Token` or `Authorization: Bearer`. Errors use the OAuth format (section
5.2).
"""

from __future__ import annotations

import base64
import binascii
from urllib.parse import parse_qsl, unquote

from authd.api.resource import Resource
from authd.login import methods
from authd.login.scope import Scope
from authd.token import tokens
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import Fault
from core.api.route import PUBLIC, Route
from core.json_types import JsonObject
from core.observability.request_scope import ACTOR, LOGIN, actor_of

NO_STORE = (("Cache-Control", "no-store"), ("Pragma", "no-cache"))
CHALLENGE = ("WWW-Authenticate", 'Basic realm="identity"')
FORM = "application/x-www-form-urlencoded"


def error_response(status: int, code: str, description: str) -> ApiResponse:
    """Return an error response in the OAuth format."""
    headers = (*NO_STORE, CHALLENGE) if status == 401 else NO_STORE
    return ApiResponse({"error": code, "error_description": description}, status, headers)


class OAuth2(Resource):
    """The token endpoint."""

    def routes(self) -> list[Route]:
        return [Route("POST", "/v3/OS-OAUTH2/token", PUBLIC, self.token, audit="login")]

    async def token(self, call: ApiRequest) -> ApiResponse:
        """Issue an access token for an application credential."""
        fields = parse_form(call)
        if fields is None:
            return error_response(
                400, "invalid_request", "The body must be form-encoded, with no repeated fields."
            )
        client = parse_client_credentials(call.request.header("authorization") or "", fields)
        if client is None:
            return error_response(401, "invalid_client", "Client authentication failed.")
        if "grant_type" not in fields:
            return error_response(400, "invalid_request", "The parameter grant_type is required.")
        if fields["grant_type"] != "client_credentials":
            return error_response(
                400, "unsupported_grant_type", "Only client_credentials is supported."
            )
        credential: JsonObject = {"id": client[0], "secret": client[1]}
        try:
            attempt = methods.LoginAttempt(call.request.peer)
            auth_result = await methods.application_credential(self._service, credential, attempt)
            async with self._database.read() as db:
                identity = await tokens.identity_for(self._service, db, auth_result, Scope())
        except Fault as fault:
            if fault.status == 429:
                raise
            return error_response(401, "invalid_client", "Client authentication failed.")
        call.request.context[ACTOR] = actor_of(identity, LOGIN)
        lifetime_s = (identity.expires_us - identity.issued_us) // 1_000_000
        token = tokens.encrypt_token(self._service, identity)
        body = {"access_token": token, "expires_in": lifetime_s, "token_type": "Bearer"}
        return ApiResponse(body, 200, NO_STORE)


def parse_form(call: ApiRequest) -> dict[str, str] | None:
    """Return the form fields, or None if the body is not a form or repeats a field."""
    media_type = (call.request.header("content-type") or "").partition(";")[0].strip().lower()
    if media_type != FORM:
        return None
    try:
        pairs = parse_qsl(call.raw.decode(), keep_blank_values=True, max_num_fields=16)
    except ValueError:
        return None
    fields = dict(pairs)
    return fields if len(fields) == len(pairs) else None


def parse_client_credentials(authorization: str, fields: dict[str, str]) -> tuple[str, str] | None:
    """Return the client ID and secret from the header or the form.

    Return None if neither or both have them. The header format is in RFC 6749 section 2.3.1.
    """
    scheme, _, text = authorization.partition(" ")
    in_form = "client_id" in fields and "client_secret" in fields
    if not authorization:
        return (fields["client_id"], fields["client_secret"]) if in_form else None
    if scheme.lower() != "basic" or "client_secret" in fields:
        return None
    try:
        name, colon, secret = base64.b64decode(text.strip(), validate=True).decode().partition(":")
    except (binascii.Error, ValueError):
        return None
    return (unquote(name), unquote(secret)) if colon and name else None
