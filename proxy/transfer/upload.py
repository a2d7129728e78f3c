"""Verified writes of one version to an S3 service. The errors are those of `RemoteBucket`."""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from itertools import accumulate
from typing import NamedTuple

from core.errors import Refused, RingstackError, Unavailable
from core.http.client import Reply
from core.limits import KIB, MIB, MULTIPART_PARTS_MAX
from proxy.s3 import lock
from proxy.s3.payload import PUT_BYTES_MAX
from proxy.s3.protocol import tagging
from proxy.s3.protocol.xml import document, element
from proxy.s3.upload import PART_BYTES_MIN
from proxy.transfer.client import RemoteBucket, Strings, content_md5, parse_xml, text_in
from proxy.transfer.mutable import Mutable
from store import object_lock
from store.concurrent import map_concurrently

PART_BYTES = 64 * MIB
PART_CONCURRENCY = 3
WHOLE_BYTES_MAX = 256 * KIB  # A smaller body is sent in one piece with its headers.
SSE, KMS_KEY = "x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id"
BYPASS = {"x-amz-bypass-governance-retention": "true"}


class Piece(NamedTuple):
    """A stream of `size` bytes. The service verifies the hexadecimal `md5` unless it is empty."""

    chunks: AsyncIterator[bytes]
    size: int
    md5: str = ""


OpenPiece = Callable[[int, int], AbstractAsyncContextManager[Piece]]  # From a start and a size.


def part_sizes(size: int, original: Sequence[int]) -> Sequence[int]:
    """Return the sizes of the parts of a copy, or none for a single PUT. Pure.

    The original sizes are kept if S3 allows them, because they determine the ETag.
    """
    is_valid = (
        all(part >= PART_BYTES_MIN for part in original[:-1])
        and 0 < len(original) <= MULTIPART_PARTS_MAX
        and 0 < min(original) <= max(original) <= PUT_BYTES_MAX
    )
    if is_valid and sum(original) == size:
        return original
    if size <= PUT_BYTES_MAX:
        return ()
    part = max(PART_BYTES, -(-size // MULTIPART_PARTS_MAX))
    return [min(part, size - start) for start in range(0, size, part)]


async def put_piece(
    bucket: RemoteBucket, key: str, headers: Strings, piece: Piece, query: Strings | None = None
) -> Reply:
    """Upload a whole version, or with `query` one of its parts."""
    if piece.md5:
        headers = {**headers, "content-md5": content_md5(piece.md5)}
    if piece.size > WHOLE_BYTES_MAX:
        headers = {**headers, "content-length": str(piece.size)}
        return await bucket.call("PUT", key, query, headers, piece.chunks)
    body = b"".join([chunk async for chunk in piece.chunks])
    if len(body) != piece.size:
        raise Unavailable("Truncated", f"the source sent {len(body)} of {piece.size} bytes")
    return await bucket.call("PUT", key, query, headers, body)


async def put_parts(
    bucket: RemoteBucket,
    key: str,
    headers: Strings,
    sizes: Sequence[int],
    open_piece: OpenPiece,
    *,
    etag: str = "",
    on_start: Callable[[str], None] | None = None,
) -> Reply:
    """Upload a version in parts. `on_start` receives the ID of the upload.

    Raises:
        Refused: The parts do not yield `etag`, so nothing is stored (BadDigest).
    """
    created = await bucket.call("POST", key, {"uploads": ""}, headers)
    upload = {"uploadId": text_in(created.body, "UploadId")}
    if not upload["uploadId"]:
        raise Unavailable("BadAnswer", "the service returned no upload ID")
    starts = [0, *accumulate(sizes)]

    async def put_part(index: int) -> str:
        async with open_piece(starts[index], sizes[index]) as piece:
            reply = await put_piece(
                bucket, key, {}, piece, {**upload, "partNumber": str(index + 1)}
            )
        return reply.headers.get("etag", "").strip('"')[:128]

    try:
        if on_start:
            on_start(upload["uploadId"])
        etags = await map_concurrently(range(len(sizes)), put_part, concurrency=PART_CONCURRENCY)
        if etag and has_md5_etags(created.headers):
            digest = hashlib.md5(bytes.fromhex("".join(etags)), usedforsecurity=False)
            if f"{digest.hexdigest()}-{len(etags)}" != etag:
                raise Refused("BadDigest", "the parts do not match the ETag")
        return await _complete(bucket, key, upload, headers, etags)
    except RingstackError:
        with contextlib.suppress(RingstackError):  # The first error is the one to report.
            await bucket.call("DELETE", key, upload)
        raise


async def _complete(
    bucket: RemoteBucket, key: str, upload: Strings, headers: Strings, etags: Sequence[str]
) -> Reply:
    parts = (
        f"<Part>{element('PartNumber', number)}{element('ETag', etag)}</Part>"
        for number, etag in enumerate(etags, 1)
    )
    extensions = {name: value for name, value in headers.items() if name.startswith("x-ringstack-")}
    body = document("CompleteMultipartUpload", *parts)
    reply = await bucket.call("POST", key, upload, extensions, body)
    if not text_in(reply.body, "ETag"):  # S3 can report a failure after status 200.
        raise Unavailable("NotCompleted", f"the upload failed: {text_in(reply.body, 'Code')[:64]}")
    return reply


def has_md5_etags(headers: Strings) -> bool:
    """Return False if a response names a kind of encryption whose ETags are not MD5s."""
    return headers.get(SSE, "AES256") == "AES256"


async def read_mutable(
    bucket: RemoteBucket, key: str, version: Strings, headers: Strings | None = None
) -> Mutable:
    """Return the tags and locks of a version. `headers` are those of its GET, if there was one."""
    # Not every service sends x-amz-tagging-count.
    reply = await bucket.call("GET", key, {**version, "tagging": ""})
    tags = [
        (tag.findtext("{*}Key") or "", tag.findtext("{*}Value") or "")
        for tag in parse_xml(reply.body).iter("{*}Tag")
    ]
    headers = headers or (await bucket.call("HEAD", key, version)).headers
    return Mutable.of_headers(headers, tagging.encode(tags))


async def update_mutable(
    bucket: RemoteBucket, key: str, version: Strings, old: Mutable, new: Mutable
) -> None:
    """Change the tags and locks of the version that the query `version` selects."""
    if new.tags != old.tags:
        await bucket.put_document(key, {**version, "tagging": ""}, tagging.render(new.tags))
    if new.is_held != old.is_held:
        hold = {object_lock.HOLD: object_lock.ON if new.is_held else object_lock.OFF}
        await bucket.put_document(key, {**version, "legal-hold": ""}, lock.render_hold(hold))
    now_us = bucket.client.env.wall_us()
    old, new = old.at(now_us), new.at(now_us)
    if (new.mode, new.until_us) != (old.mode, old.until_us):
        retention = object_lock.retention(new.mode, new.until_us)
        body = lock.render_retention(retention) if new.mode else document("Retention")
        extends = not old.mode or (new.mode == old.mode and new.until_us > old.until_us)
        query = {**version, "retention": ""}
        await bucket.put_document(key, query, body, **({} if extends else BYPASS))
