"""`/v3/s3tokens` and `/v3/ec2tokens`, which verify request signatures.

Only services and administrators may call them. Otherwise any client could exchange a presigned URL
for a token (CVE-2025-65073). An S3 signature returns the signer's identity but never a token.
"""

from __future__ import annotations

import base64
import binascii
from typing import Annotated, TypedDict

from authd.api.attributes import RequiredText
from authd.api.resource import Resource
from authd.credential.access_keys import get_signer
from authd.token import tokens
from core.api.call import ApiRequest, ApiResponse
from core.api.fault import bad_request, unauthorized
from core.api.fields import NOT_EMPTY
from core.api.route import Route
from core.api.validation import length, wrapped
from core.auth.identity import Identity
from core.aws import ec2_signature
from core.aws.ec2_signature import SignedRequest
from core.errors import Refused
from core.json_types import JsonObject


class _Signature(TypedDict):
    access: RequiredText
    signature: Annotated[str, length(1, 512)]


class _S3Signature(_Signature):
    token: Annotated[str, length(1, 65536)]


class _Ec2Signature(_Signature, total=False):
    host: Annotated[str, length(0, 512)]
    verb: Annotated[str, length(0, 16)]
    path: Annotated[str, length(0, 8192)]
    body_hash: Annotated[str, length(0, 128)]
    params: JsonObject
    headers: JsonObject


S3BODY = wrapped("credentials", _S3Signature, is_closed=False)


class _Ec2Keys(TypedDict, total=False):
    ec2Credentials: _Ec2Signature
    credentials: _Ec2Signature


_Ec2Body = Annotated[_Ec2Keys, NOT_EMPTY]


class Signatures(Resource):
    """Verification of signatures for services."""

    def routes(self) -> list[Route]:
        return [
            Route(
                "POST",
                "/v3/s3tokens",
                "identity:s3tokens_validate",
                self.s3,
                200,
                S3BODY,
                audit="none",
            ),
            Route(
                "POST",
                "/v3/ec2tokens",
                "identity:ec2tokens_validate",
                self.ec2,
                200,
                _Ec2Body,
                audit="login",
            ),
        ]

    async def s3(self, call: ApiRequest) -> JsonObject:
        """Verify an S3 signature against its string to sign, and return the signer."""
        call.allow()
        fields = call.body_as(_S3Signature)
        try:
            raw = base64.urlsafe_b64decode(fields["token"])
        except (binascii.Error, ValueError):
            raise bad_request("Expecting to find base64 in credentials.token.") from None
        secret, identity = await self._signer(fields["access"])
        try:
            ec2_signature.verify_s3(raw, fields["signature"], secret)
        except Refused:
            raise unauthorized() from None
        return await self._render(call, identity)

    async def ec2(self, call: ApiRequest) -> ApiResponse:
        """Verify a signed EC2 request and issue a token for the signer."""
        call.allow()
        keys = call.body_as(_Ec2Body)
        fields = keys.get("ec2Credentials") or keys.get("credentials")
        if fields is None:
            raise bad_request("Expecting to find ec2Credentials in the request body.")
        request = parse_signed_request(fields)
        secret, identity = await self._signer(request.access)
        try:
            ec2_signature.verify(request, secret, self._service.now_us() // 1_000_000)
        except Refused:
            raise unauthorized() from None
        body = await self._render(call, identity)
        assert identity is not None, "the signature of an unknown key never verifies"
        token = tokens.encrypt_token(self._service, identity)
        return ApiResponse(body, headers=(("X-Subject-Token", token),))

    async def _signer(self, access: str) -> tuple[str, Identity | None]:
        """Return the secret and the identity of an access key.

        For an invalid key, return a random secret and None. The signature check then runs as usual
        and fails.
        """
        signer = await get_signer(self._service, access)
        if signer is None:
            return self._service.env.random_bytes(16).hex(), None
        return signer

    async def _render(self, call: ApiRequest, identity: Identity | None) -> JsonObject:
        if identity is None:
            raise unauthorized()
        origins, with_catalog = self._service.origins(call), not call.query.flag("nocatalog")
        async with self._database.read() as db:
            return await tokens.render(db, identity, origins, with_catalog=with_catalog)


def parse_signed_request(fields: _Ec2Signature) -> SignedRequest:
    """Build a SignedRequest from a request body, or raise a 400 Fault."""
    params, headers = fields.get("params", {}), fields.get("headers", {})
    for section in (params, headers):
        if not all(isinstance(value, str | int) for value in section.values()):
            raise bad_request("Expecting to find strings in params and headers.")
    return SignedRequest(
        fields["access"],
        fields["signature"],
        fields.get("host", ""),
        fields.get("verb", ""),
        fields.get("path", ""),
        {name: str(value) for name, value in params.items()},
        {name: str(value) for name, value in headers.items()},
        fields.get("body_hash", ""),
    )
