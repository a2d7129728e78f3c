"""CORS preflights, response headers and the three bucket CORS operations.

The bucket's rules decide. If it has none, pages of any origin may use presigned URLs and nothing
else, since the URL's holder could use it without a browser.

If it has rules, a presigned URL may still allow one origin, which the signature covers
(`core.aws.s3_signature.FOR_ORIGIN`). The console uses this to upload to any bucket from any
address.
"""

from __future__ import annotations

from collections.abc import Sequence

from core.api import cors as any_origin
from core.aws.s3_signature import FOR_ORIGIN
from core.errors import RingstackError
from core.http.server import Request, Response
from proxy.bucket_directory import BucketDirectory
from proxy.s3.call import Call, xml_response
from proxy.s3.protocol import cors
from proxy.s3.protocol.errors import S3Error
from proxy.s3.protocol.route import Target, query_pairs

NOT_ALLOWED = (
    "CORSResponse: This CORS request is not allowed. This is usually because the evalution of "
    "Origin, request method / Access-Control-Request-Method or Access-Control-Request-Headers "
    "are not whitelisted by the resource's CORS spec."
)


class CorsHandler:
    """Handler for the CORS preflights and CORS response headers of one endpoint.

    If `verifies_presigned` is False, the endpoint does not verify presigned URLs, so they get no
    exemption from the bucket's CORS rules.

    The methods take `account`, the account that signed the request, or "" if it is unsigned.
    """

    def __init__(self, directory: BucketDirectory, *, verifies_presigned: bool = True) -> None:
        self._directory = directory
        self._verifies_presigned = verifies_presigned

    async def preflight(self, request: Request, target: Target, account: str) -> Response:
        """Handle a preflight request. Raise AccessForbidden or BadRequest to reject it."""
        cors_request = cors.parse_request(request.method, request.headers)
        if cors_request is None:
            raise S3Error("BadRequest", "Insufficient information. Origin request header needed.")
        is_complete = b"access-control-request-method" in request.headers
        rules = await self._rules(target.bucket, account)
        if is_complete and self._is_open(request.query, cors_request.origin, rules):
            response = any_origin.preflight(request)
            response.headers.append(any_origin.ORIGIN)
            return response
        if not target.bucket:
            error_fields = (("Method", "OPTIONS"), ("ResourceType", "BUCKET"))
            raise S3Error("AccessForbidden", "CORSResponse: Bucket not found", fields=error_fields)
        error_fields = (("Method", cors_request.method), ("ResourceType", target.level.upper()))
        if not rules:
            raise S3Error("AccessForbidden", fields=error_fields)
        if not is_complete:
            raise S3Error("BadRequest", "Invalid Access-Control-Request-Method: null")
        headers = cors.response_headers(rules, cors_request)
        if headers is None:
            raise S3Error("AccessForbidden", NOT_ALLOWED, fields=error_fields)
        return Response(200, headers)

    async def headers(
        self, request: Request, target: Target, account: str
    ) -> Sequence[tuple[str, str]]:
        """Return the CORS headers for a response of any status. This never raises."""
        cors_request = cors.parse_request(request.method, request.headers)
        if cors_request is None:
            return ()
        try:
            rules = await self._rules(target.bucket, account)
        except RingstackError:
            return ()
        if self._is_open(request.query, cors_request.origin, rules):
            return any_origin.RESPONSE_HEADERS
        if not rules:
            return ()
        return cors.response_headers(rules, cors_request) or (cors.VARY,)

    async def _rules(self, bucket: str, account: str) -> Sequence[cors.Rule]:
        """Return the rules of the bucket that the name resolves to for the signer."""
        location = await self._directory.find(bucket, account) if bucket else None
        return () if location is None else cors.rules_of(location.attributes)

    def _is_open(self, query: str, origin: str, rules: Sequence[cors.Rule]) -> bool:
        """Return True if `origin` may use a presigned URL without a matching CORS rule.

        This is the case if the bucket has no rules, or if a Signature Version 4 URL names the
        origin in its `FOR_ORIGIN` parameter. The signature itself is verified elsewhere.
        """
        if not self._verifies_presigned or "Signature=" not in query:
            return False
        pairs = query_pairs(query)
        names = {name for name, _ in pairs}
        if "X-Amz-Signature" in names:
            return not rules or (FOR_ORIGIN, origin) in pairs
        return not rules and names.issuperset({"AWSAccessKeyId", "Signature"})


# -- Operations -----------------------------------------------------------------------------------


async def get_bucket_cors(call: Call) -> Response:
    """Handle GetBucketCors."""
    record = await call.store.get_container(call.account, call.bucket)
    rules = cors.rules_of(record.attributes)
    if not rules:
        raise S3Error("NoSuchCORSConfiguration", fields=(("BucketName", call.bucket),))
    return xml_response(cors.render(rules))


async def put_bucket_cors(call: Call) -> Response:
    """Handle PutBucketCors, which replaces all rules."""
    await call.store.get_container(call.account, call.bucket)
    rules = cors.parse_document(await call.read_document("CORSConfiguration"))
    await call.store.update_container(
        call.account, call.bucket, {cors.ATTRIBUTE: cors.encode_rules(rules)}
    )
    return Response(200)


async def delete_bucket_cors(call: Call) -> Response:
    """Handle DeleteBucketCors."""
    await call.store.update_container(call.account, call.bucket, {cors.ATTRIBUTE: None})
    return Response(204)
