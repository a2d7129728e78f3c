"""The short path, which serves a plain GetObject or HeadObject without the layers of the API.

For each request, the short path verifies the signature and checks the same caches of access keys,
buckets and records as the normal path. It reuses response headers only while the ballots of both
records are unchanged. It returns only status 200, and declines every request that could need more:
another header, a policy, a lookup or an error.

A record that local devices confirm is served at once. Any other record takes one batched read.

tests/property/test_short_path.py checks that both paths give the same result. A feature that
changes the response to a plain read must be added here, or be declined here.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

import msgspec

from core.aws.audit import name_caller
from core.aws.caller import AccessKey, Identity
from core.errors import RingstackError
from core.http.listener import QuickResponse
from core.http.server import Headers, Request, Response
from core.limits import KIB
from core.observability.request_scope import SIGNATURE
from proxy.encryption import envelope
from proxy.replication.rules import REPLICA
from proxy.s3 import metadata, sigv4
from proxy.s3.app import VERIFIED_CONTEXT_KEY, S3Api
from proxy.s3.authorization import has_full_access
from proxy.s3.call import http_date
from proxy.s3.lifecycle import expiration_headers
from proxy.s3.operations import website_endpoint
from proxy.s3.operations.object import add_checksum_headers, wants_checksum
from proxy.s3.protocol import tagging
from proxy.traffic import BUCKET_CONTEXT_KEY
from store import object_lock
from store.cached_read import CachedReads
from store.container.containers import ContainerHandle
from store.history import versions
from store.objects.decision import stored_record
from store.record import OBJECTS, Extent, ObjectRecord
from store.register.register_types import Register, StoredRecord

BODY_BYTES_MAX = 64 * KIB
DESCRIPTIONS_MAX = 16_384
URL_BYTES_MAX, RECORD_BYTES_MAX = 512, KIB  # These bound the memory of a description.
# Parameters by method and query string. Several AWS SDKs name the operation in the query.
QUERIES: dict[tuple[str, str], sigv4.Pairs] = {
    ("GET", ""): (),
    ("HEAD", ""): (),
    ("GET", "x-id=GetObject"): (("x-id", "GetObject"),),
}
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
    {REPLICA, envelope.ATTRIBUTE, tagging.ATTRIBUTE, *object_lock.INDIRECT_KEYS}
)


class _Description(msgspec.Struct, gc=False):
    """The response to a plain read, which depends only on two records.

    The fields after `ballot` describe the object's record with that ballot.
    `headers` is empty unless that object is plain.
    """

    bucket_key: tuple[str, str]
    bucket_ballot: bytes
    register: Register
    ballot: bytes = b""
    manifest: tuple[Extent, ...] = ()
    size: int = 0
    headers: Headers = ()
    checksum_headers: Headers = ()


class ShortPath:
    """The short path of one `S3Api`. `cached_key` returns an access key that needs no lookup."""

    def __init__(
        self, api: S3Api, store: CachedReads, cached_key: Callable[[str], AccessKey | None]
    ) -> None:
        self._api = api
        self._store = store
        self._cached_key = cached_key
        self._descriptions: dict[tuple[str, bytes, str], _Description] = {}  # By account and URL.

    def respond(self, request: Request, now_us: int) -> QuickResponse:
        """Serve or decline a request. The response lacks its request ID headers."""
        headers, pairs = request.headers, QUERIES.get((request.method, request.query))
        if pairs is None or not HEADERS.issuperset(headers):
            return None
        try:
            message = sigv4.Message(request.method, request.path, pairs, headers)
            signed = sigv4.parse(message)
            key = None if signed is None else self._cached_key(signed.scope.access_key)
            if signed is None or key is None or key.expires_us:
                return None
            region, now_s = self._api.region, now_us // 1_000_000
            verified = sigv4.verify(message, signed, secret=key.secret, region=region, now_s=now_s)
            request.context[VERIFIED_CONTEXT_KEY] = verified, key
            return self._read(request, key.identity)
        except RingstackError:  # The normal path reports the error.
            return None

    def _read(self, request: Request, identity: Identity) -> QuickResponse:
        store, account = self._store, identity.account
        url = account, request.headers.get(b"host", b""), request.path
        known = self._descriptions.get(url) or self._locate(request, url)
        handle = None if known is None else store.container(*known.bucket_key)
        if known is None or handle is None:
            return None
        if handle.version != known.bucket_ballot:
            del self._descriptions[url]
            return self._read(request, identity)
        if not has_full_access(identity, account, handle.record.attributes):
            return None
        stored = store.record(known.register)
        if stored is not None:
            return self._serve(request, identity, handle, known, stored)
        reading = store.confirmed_record(known.register)
        return partial(self._serve_confirmed, request, identity, handle, known, reading)

    async def _serve_confirmed(
        self,
        request: Request,
        identity: Identity,
        handle: ContainerHandle,
        known: _Description,
        reading: asyncio.Future[StoredRecord | None],
    ) -> Response | None:
        stored = await reading
        try:
            response = (
                None if stored is None else self._serve(request, identity, handle, known, stored)
            )
        except RingstackError:  # The normal path reports the error.
            response = None
        if response is None:
            self._store.hand_over(known.register, stored)
        return response

    def _serve(
        self,
        request: Request,
        identity: Identity,
        handle: ContainerHandle,
        known: _Description,
        stored: StoredRecord,
    ) -> Response | None:
        if stored.ballot != known.ballot:
            _describe(known, handle, stored)
        if not known.headers:
            return None
        body: bytes | None = b""
        if request.method == "GET":
            if known.size > BODY_BYTES_MAX:
                return None
            body = self._store.blob_body(known.manifest) if known.manifest else stored.inline
            if body is None or len(body) != known.size:
                return None
        response = Response(200, known.headers, body or b"", length=known.size)
        if known.checksum_headers and wants_checksum(request.headers):
            response.headers += known.checksum_headers
        request.context[BUCKET_CONTEXT_KEY] = known.bucket_key
        name_caller(request, identity, SIGNATURE)
        return response

    def _locate(self, request: Request, url: tuple[str, bytes, str]) -> _Description | None:
        """Store an empty description for a URL, or return None if its bucket is not plain."""
        account, host, path = url
        bucket, name = self._api.target(request)
        handle = self._store.container(account, bucket)
        if (
            handle is None
            or not name
            or len(host) + len(path) > URL_BYTES_MAX
            or website_endpoint.HOST_MARKER in host
            or not DECLINED_BUCKET_ATTRIBUTES.isdisjoint(handle.record.attributes)
        ):
            return None
        if len(self._descriptions) >= DESCRIPTIONS_MAX:
            self._descriptions.clear()
        register = handle.register(name.encode(), OBJECTS)
        known = self._descriptions[url] = _Description((account, bucket), handle.version, register)
        return known


def _describe(known: _Description, handle: ContainerHandle, stored: StoredRecord) -> None:
    """Update a description for another record of its object."""
    known.ballot, known.headers = stored.ballot, ()
    record = stored_record(stored) if len(stored.record) <= RECORD_BYTES_MAX else None
    if record is None or not _is_plain(record):
        return
    checksum_headers: list[tuple[str, str]] = []
    add_checksum_headers(checksum_headers, record, part=None, whole=True)
    known.manifest, known.size = record.manifest, record.size
    known.checksum_headers = tuple(checksum_headers)
    known.headers = (
        *metadata.response_headers(record),
        ("ETag", f'"{record.etag}"'),
        ("Last-Modified", http_date(record.modified_us)),
        ("Accept-Ranges", "bytes"),
        *expiration_headers(handle.record.attributes, known.register.name.decode(), record),
    )


def _is_plain(record: ObjectRecord) -> bool:
    """Return True if a read depends on no clock, other record, secret or further permission."""
    return (
        record.versions is None
        and not (record.is_marker or record.expires_s or record.overflow)
        and record.size == record.body_size
        and DECLINED_OBJECT_ATTRIBUTES.isdisjoint(record.attributes)
    )
