"""Object Lock handling for writes of new versions and for read responses."""

from __future__ import annotations

from core.aws.sigv4 import UNSIGNED_PAYLOAD
from proxy.s3 import lock
from proxy.s3.authorization import is_allowed, require_addressed
from proxy.s3.call import Call
from proxy.s3.protocol import checksum, chunked
from proxy.s3.protocol.errors import S3Error
from proxy.s3.provenance import ORIGINAL
from proxy.s3.versioning import version_of
from store import object_lock as store_lock
from store.record import ObjectRecord

CHECKSUM_REQUIRED = (
    "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with "
    "Object Lock parameters"
)


async def requested_lock(call: Call, *, needs_checksum: bool = False) -> dict[str, str]:
    """Return the lock attributes that a request sets on its new version.

    The store adds the bucket's default. With `needs_checksum`, a request that sets a lock must
    include a body checksum; a signed SHA-256 counts.

    Raises:
        S3Error: InvalidArgument, InvalidRequest or AccessDenied.
    """
    bucket = store_lock.bucket_lock(call.bucket_attributes)
    is_import = ORIGINAL in call.headers and call.identity.admin  # Its retention may have ended.
    attributes = lock.parse_headers(call.headers, 0 if is_import else call.env.wall_us())
    if bucket is None:
        if attributes:
            raise S3Error("InvalidRequest", "Bucket is missing ObjectLockConfiguration")
        return {}
    if needs_checksum and attributes and not (is_import or _has_checksum(call)):
        raise S3Error("InvalidRequest", CHECKSUM_REQUIRED)
    for key, action in (
        (store_lock.MODE, "PutObjectRetention"),
        (store_lock.HOLD, "PutObjectLegalHold"),
    ):
        if key in attributes:
            await require_addressed(call, f"s3:{action}")
    return attributes


def _has_checksum(call: Call) -> bool:
    """Return True if the request body is covered by a checksum or signature."""
    if call.verified.signed.payload_hash not in {UNSIGNED_PAYLOAD, chunked.UNSIGNED_TRAILER}:
        return True
    return b"content-md5" in call.headers or checksum.requested_checksum(call.headers) is not None


async def response_headers(call: Call, record: ObjectRecord) -> list[tuple[str, str]]:
    """Return a version's retention and legal hold headers that the caller may read."""
    attributes, version_id = record.attributes, version_of(call.query)
    headers = []
    if store_lock.MODE in attributes and await is_allowed(
        call, "s3:GetObjectRetention", version_id
    ):
        headers = [
            (lock.MODE_HEADER, attributes[store_lock.MODE]),
            (lock.UNTIL_HEADER, lock.format_retain_until(attributes[store_lock.UNTIL])),
        ]
    if store_lock.HOLD in attributes and await is_allowed(
        call, "s3:GetObjectLegalHold", version_id
    ):
        headers.append((lock.HOLD_HEADER, attributes[store_lock.HOLD]))
    return headers
