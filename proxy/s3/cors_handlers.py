"""Requests of web pages from other sites: preflights, the headers that let a page read an answer, and the three operations on a bucket's rules.

The rules of the bucket decide. Where it has none, pages of any site may use a signed URL, and nothing else: whoever has the URL could as
well use it without a browser. Where it has some, a signed URL may still name one origin that its signer means it for
(`core.auth.s3_signature.FOR_ORIGIN`): the signature covers that. So the console uploads into every bucket, wherever it is found itself.
"""

from __future__ import annotations

from collections.abc import Sequence

from core.api import cors as any_origin
from core.auth.s3_signature import FOR_ORIGIN
from core.errors import RingstackError
from core.http.server import Request, Response
from proxy.bucket_directory import Directory
from proxy.s3 import cors
from proxy.s3.call import Call, xml_response
from proxy.s3.errors import S3Error
from proxy.s3.route import Target, query_pairs

NOT_ALLOWED = (
    "CORSResponse: This CORS request is not allowed. This is usually because the evalution of Origin, "
    "request method / Access-Control-Request-Method or Access-Control-Request-Headers are not "
    "whitelisted by the resource's CORS spec."
)


class CrossOrigin:
    """What a front tells browsers. `account` is that of whoever signed, "" when nobody did.

    `has_links`: the front verifies signed URLs; another takes one for any URL.
    """

    def __init__(self, directory: Directory, *, has_links: bool = True) -> None:
        self._directory = directory
        self._has_links = has_links

    async def preflight(self, request: Request, target: Target, account: str) -> Response:
        """Whether a page may send what it is about to. Raises AccessForbidden, BadRequest."""
        question = cors.question_of(request.method, request.headers)
        if question is None:
            raise S3Error("BadRequest", "Insufficient information. Origin request header needed.")
        is_complete = b"access-control-request-method" in request.headers
        rules = await self._rules(target.bucket, account)
        if is_complete and self._is_open(request.query, question.origin, rules):
            answer = any_origin.preflight(request)
            answer.headers.append(any_origin.ORIGIN)
            return answer
        if not target.bucket:
            about = (("Method", "OPTIONS"), ("ResourceType", "BUCKET"))
            raise S3Error("AccessForbidden", "CORSResponse: Bucket not found", fields=about)
        about = (("Method", question.method), ("ResourceType", target.level.upper()))
        if not rules:
            raise S3Error("AccessForbidden", fields=about)
        if not is_complete:
            raise S3Error("BadRequest", "Invalid Access-Control-Request-Method: null")
        headers = cors.answer_headers(rules, question)
        if headers is None:
            raise S3Error("AccessForbidden", NOT_ALLOWED, fields=about)
        return Response(200, headers)

    async def headers(
        self, request: Request, target: Target, account: str
    ) -> Sequence[tuple[str, str]]:
        """What lets the page that sent a request read the answer, whatever became of it. Raises nothing."""
        question = cors.question_of(request.method, request.headers)
        if question is None:
            return ()
        try:
            rules = await self._rules(target.bucket, account)
        except RingstackError:
            return ()
        if self._is_open(request.query, question.origin, rules):
            return any_origin.ANSWER
        if not rules:
            return ()
        return cors.answer_headers(rules, question) or (cors.VARY,)

    async def _rules(self, bucket: str, account: str) -> Sequence[cors.Rule]:
        """The rules of the bucket that the signer means by the name."""
        found = await self._directory.find(bucket, account) if bucket else None
        return () if found is None else cors.rules_of(found.attributes)

    def _is_open(self, query: str, origin: str, rules: Sequence[cors.Rule]) -> bool:
        """The URL is signed, or refused, and may be used by pages of this origin whatever the rules say."""
        if not self._has_links or "Signature=" not in query:
            return False
        pairs = query_pairs(query)
        names = {name for name, _ in pairs}
        if "X-Amz-Signature" in names:
            return not rules or (FOR_ORIGIN, origin) in pairs
        return not rules and names.issuperset({"AWSAccessKeyId", "Signature"})


# -- operations ----------------------------------------------------------------------------------


async def get_bucket_cors(call: Call) -> Response:
    """GetBucketCors."""
    record = await call.store.get_container(call.account, call.bucket)
    rules = cors.rules_of(record.attributes)
    if not rules:
        raise S3Error("NoSuchCORSConfiguration", fields=(("BucketName", call.bucket),))
    return xml_response(cors.render(rules))


async def put_bucket_cors(call: Call) -> Response:
    """PutBucketCors: all rules at once."""
    await call.store.get_container(call.account, call.bucket)
    rules = cors.of_document(await call.document("CORSConfiguration"))
    await call.store.update_container(call.account, call.bucket, {cors.ATTRIBUTE: cors.kept(rules)})
    return Response(200)


async def delete_bucket_cors(call: Call) -> Response:
    """DeleteBucketCors."""
    await call.store.update_container(call.account, call.bucket, {cors.ATTRIBUTE: None})
    return Response(204)
