"""Object lock where objects are written and read: what a request asks for its new version, and what readers are told."""

from __future__ import annotations

from proxy.s3 import checksum, chunked, lock
from proxy.s3.authorization import may, require_addressed
from proxy.s3.call import Call
from proxy.s3.errors import S3Error
from proxy.s3.sigv4 import UNSIGNED_PAYLOAD
from proxy.s3.versioning import version_of
from store import object_lock as rules
from store.record import ObjectRecord

NEEDS_SUM = (
    "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock "
    "parameters"
)


async def asked(call: Call, *, needs_sum: bool = False) -> dict[str, str]:
    """Lock attributes that a request names for its new version; the store adds the bucket's.

    `needs_sum`: with a lock of its own its body has to bring a checksum; a signed SHA-256 is one. Raises InvalidArgument, InvalidRequest, AccessDenied.
    """
    bucket = rules.bucket_lock(call.settings)
    attributes = lock.of_headers(call.headers, call.env.wall_us())
    if bucket is None:
        if attributes:
            raise S3Error("InvalidRequest", "Bucket is missing ObjectLockConfiguration")
        return {}
    if needs_sum and attributes and not _has_sum(call):
        raise S3Error("InvalidRequest", NEEDS_SUM)
    for key, action in ((rules.MODE, "PutObjectRetention"), (rules.HOLD, "PutObjectLegalHold")):
        if key in attributes:
            await require_addressed(call, f"s3:{action}")
    return attributes


def _has_sum(call: Call) -> bool:
    """What arrives is compared with what was sent."""
    if call.verified.signed.payload_hash not in {UNSIGNED_PAYLOAD, chunked.UNSIGNED_TRAILER}:
        return True
    return b"content-md5" in call.headers or checksum.wanted(call.headers) is not None


async def headers_of(call: Call, record: ObjectRecord) -> list[tuple[str, str]]:
    """What protects a version, for who may know."""
    attributes, version_id = record.attributes, version_of(call.query)
    headers = []
    if rules.MODE in attributes and await may(call, "s3:GetObjectRetention", version_id):
        headers = [
            (lock.MODE_HEADER, attributes[rules.MODE]),
            (lock.UNTIL_HEADER, lock.shown_time(attributes[rules.UNTIL])),
        ]
    if rules.HOLD in attributes and await may(call, "s3:GetObjectLegalHold", version_id):
        headers.append((lock.HOLD_HEADER, attributes[rules.HOLD]))
    return headers
