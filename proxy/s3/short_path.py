"""The short path, which serves a plain GetObject or HeadObject from memory, without a task.

The short path stores nothing. For each request, it verifies the signature and checks the same
caches of access keys, buckets and records as the normal path. It returns only status 200, and
declines every request that could need more: another header, a policy, a lookup or an error.

tests/property/test_short_path.py checks that both paths give the same result. A feature that
changes the response to a plain read must be added here, or be declined here.
"""

from __future__ import annotations

from collections.abc import Callable

from core.errors import RingstackError
from core.http.server import Request, Response
from core.limits import KIB
from proxy.caller import AccessKey
from proxy.encryption import envelope
from proxy.s3 import metadata, sigv4, tagging, website_endpoint
from proxy.s3.app import VERIFIED_CONTEXT_KEY, S3Api
from proxy.s3.authorization import has_full_access
from proxy.s3.call import http_date
from proxy.s3.lifecycle import expiration_headers
from proxy.s3.object import add_checksum_headers, wants_checksum
from proxy.s3.route import query_pairs
from proxy.traffic import BUCKET_CONTEXT_KEY
from store import object_lock, versions
from store.cached_read import CachedReads
from store.record import ObjectName

BODY_BYTES_MAX = 64 * KIB
# Method and query string. Several AWS SDKs name the operation in the query.
OPERATIONS = frozenset({("GET", ""), ("HEAD", ""), ("GET", "x-id=GetObject")})
HEADERS = frozenset(
    {
        b"accept", b"accept-encoding", b"amz-sdk-invocation-id", b"amz-sdk-request",
        b"authorization", b"connection", b"content-length", b"host", b"user-agent",
        b"x-amz-checksum-mode", b"x-amz-content-sha256", b"x-amz-date", b"x-forwarded-for",
        b"x-forwarded-host", b"x-forwarded-proto",
    }
)  # fmt: skip
DECLINED_BUCKET_ATTRIBUTES = frozenset({versions.ATTRIBUTE, object_lock.BUCKET})
DECLINED_OBJECT_ATTRIBUTES = frozenset(
    {envelope.ATTRIBUTE, tagging.ATTRIBUTE, *object_lock.INDIRECT_KEYS}
)


class ShortPath:
    """The short path of one `S3Api`. `cached_key` returns an access key that needs no lookup."""

    def __init__(
        self, api: S3Api, store: CachedReads, cached_key: Callable[[str], AccessKey | None]
    ) -> None:
        self._api = api
        self._store = store
        self._cached_key = cached_key

    def respond(self, request: Request, now_us: int) -> Response | None:
        """Return the response without its request ID headers, or None to decline the request."""
        headers = request.headers
        if (
            (request.method, request.query) not in OPERATIONS
            or not HEADERS.issuperset(headers)
            or website_endpoint.HOST_MARKER in headers.get(b"host", b"")
        ):
            return None
        try:
            return self._respond(request, now_us)
        except RingstackError:  # The normal path reports the error.
            return None

    def _respond(self, request: Request, now_us: int) -> Response | None:
        pairs = query_pairs(request.query)
        message = sigv4.Message(request.method, request.path, pairs, request.headers)
        signed = sigv4.parse(message)
        key = None if signed is None else self._cached_key(signed.scope.access_key)
        if signed is None or key is None or key.expires_us:
            return None
        verified = sigv4.verify(
            message, signed, secret=key.secret, region=self._api.region, now_s=now_us // 1_000_000
        )
        request.context[VERIFIED_CONTEXT_KEY] = verified, key
        account = key.identity.account
        bucket, name = self._api.target(request)
        handle = self._store.container(account, bucket)
        if handle is None or not name:
            return None
        settings = handle.record.attributes
        if not (
            has_full_access(key.identity, account, settings)
            and DECLINED_BUCKET_ATTRIBUTES.isdisjoint(settings)
        ):
            return None
        stored_object = self._store.get_object(handle, ObjectName(account, bucket, name))
        if stored_object is None:
            return None
        record, is_get = stored_object.record, request.method == "GET"
        if (
            record.versions is not None
            or not DECLINED_OBJECT_ATTRIBUTES.isdisjoint(record.attributes)
            or (is_get and record.body_size > BODY_BYTES_MAX)
        ):
            return None
        body = self._store.body(stored_object) if is_get else b""
        if body is None or (is_get and len(body) != record.size):
            return None
        headers = metadata.response_headers(record)
        headers += (
            ("ETag", f'"{record.etag}"'),
            ("Last-Modified", http_date(record.modified_us)),
            ("Accept-Ranges", "bytes"),
        )
        headers += expiration_headers(settings, name, record)
        if wants_checksum(request.headers):
            add_checksum_headers(headers, record, part=None, whole=True)
        request.context[BUCKET_CONTEXT_KEY] = account, bucket
        return Response(200, headers, body, length=record.size)
