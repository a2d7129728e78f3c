"""Streaming decoding, size limits and verification of request bodies.

A body counts as received only when its stream ends without raising. The payload's SHA-256, chunk
and trailer signatures, additional checksum and declared length are all verified by the last byte. A
store that consumes the stream commits nothing if it raises.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
from collections.abc import AsyncIterator, Mapping

from core import limits
from core.aws.sigv4 import UNSIGNED_PAYLOAD
from core.http.server import Body
from proxy.s3.protocol import checksum, chunked
from proxy.s3.protocol.checksum import Algorithm, Hasher
from proxy.s3.protocol.errors import S3Error
from proxy.s3.sigv4 import Verified

PUT_BYTES_MAX = 5 * limits.GIB  # S3's limit for one PUT or one part.
_HEX_DIGITS = frozenset("0123456789abcdefABCDEF")

assert PUT_BYTES_MAX <= limits.PUT_BYTES_MAX


class Payload:
    """One request body.

    `size` is its decoded length in bytes, or None if unknown.

    The constructor raises S3Error for contradictory headers. The `algorithm` checksum is computed
    even if the client sent no value, as for a part of a checksummed upload. If
    `use_checksum_headers` is False, the checksum headers do not describe this body.
    """

    __slots__ = (
        "_announced", "_body", "_decoder", "_hasher", "_sha256", "_size_max", "_value",
        "_verified",
        "algorithm", "content_md5", "size",
    )  # fmt: skip

    def __init__(
        self,
        body: Body,
        headers: Mapping[bytes, bytes],
        verified: Verified,
        *,
        algorithm: Algorithm | None = None,
        size_max: int = PUT_BYTES_MAX,
        use_checksum_headers: bool = True,
    ) -> None:
        self._body = body
        self._verified = verified
        self._size_max = size_max
        self._decoder: chunked.Decoder | None = None
        self._sha256: str | None = None
        self._announced = checksum.requested_checksum(headers) if use_checksum_headers else None
        self.algorithm = algorithm if self._announced is None else self._announced.algorithm
        self._value = ""
        self._hasher: Hasher | None = None
        if self.algorithm is not None:
            self._hasher = self.algorithm.new()
        self.size = body.length
        md5 = headers.get(b"content-md5")
        self.content_md5 = None if md5 is None else hex_of_md5(md5)
        mode = verified.signed.payload_hash
        if mode in chunked.MODES:
            self._init_decoder(mode, headers)
        elif mode != UNSIGNED_PAYLOAD:
            if len(mode) != 64 or not _HEX_DIGITS.issuperset(mode):
                raise S3Error(
                    "InvalidArgument",
                    "x-amz-content-sha256 must be UNSIGNED-PAYLOAD, "
                    "STREAMING-UNSIGNED-PAYLOAD-TRAILER, STREAMING-AWS4-HMAC-SHA256-PAYLOAD, "
                    "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER or a valid sha256 value.",
                )
            self._sha256 = mode.lower()
        if self._decoder is None and self._announced is not None and self._announced.trailing:
            raise S3Error(
                "InvalidRequest", "x-amz-trailer is only valid with an aws-chunked payload."
            )
        if self.size is not None and self.size > size_max:
            raise too_large(self.size, size_max)

    def _init_decoder(self, mode: str, headers: Mapping[bytes, bytes]) -> None:
        """Set up the aws-chunked decoder."""
        self.size = chunked.decoded_length(headers.get(b"x-amz-decoded-content-length"))
        declared_trailers: frozenset[str] = frozenset()
        if self._announced is not None and self._announced.trailing:
            declared_trailers = frozenset({self._announced.algorithm.header})
        chain = None
        if mode != chunked.UNSIGNED_TRAILER:
            signed = self._verified.signed
            chain = chunked.SignatureChain(
                self._verified.key, signed.timestamp, signed.scope.text, signed.signature
            )
        self._decoder = chunked.Decoder(
            mode, self.size, chain=chain, declared_trailers=declared_trailers
        )

    def limit_size(self, remaining: int | None) -> None:
        """Limit the stream to the remaining quota, for bodies of unknown length."""
        if remaining is not None:
            self._size_max = min(self._size_max, remaining)

    async def stream(self) -> AsyncIterator[bytes]:
        """Yield the decoded bytes in order. Raise S3Error or BodyTruncated on failure."""
        read = self._body.read
        decoder = self._decoder
        sha256 = None if self._sha256 is None else hashlib.sha256()
        hasher = self._hasher
        total = 0
        while piece := await read():
            for data in (piece,) if decoder is None else decoder.feed(piece):
                total += len(data)
                if total > self._size_max:
                    raise too_large(total, self._size_max)
                if sha256 is not None:
                    sha256.update(data)
                if hasher is not None:
                    hasher.update(data)
                yield data
        if decoder is not None:
            decoder.finish()
        if sha256 is not None:
            self._check_sha256(sha256.hexdigest())
        if self._announced is not None:
            self._check_checksum()

    async def read_document(self) -> bytes:
        """Read a whole small document and check its Content-MD5."""
        data = b"".join([piece async for piece in self.stream()])
        if self.content_md5 is not None:
            self.check_md5(hashlib.md5(data, usedforsecurity=False).hexdigest())
        return data

    @property
    def checksum(self) -> str:
        """The base64 checksum of the body. It requires an `algorithm` and a finished stream."""
        if not self._value:
            assert self._hasher is not None
            self._value = checksum.encode(self._hasher.digest())
        return self._value

    def check_md5(self, md5: str) -> None:
        """Raise BadDigest unless the body's hexadecimal MD5 matches any Content-MD5."""
        if self.content_md5 is not None and self.content_md5 != md5:
            raise S3Error(
                "BadDigest",
                fields=(("ExpectedDigest", self.content_md5), ("CalculatedDigest", md5)),
            )

    def _check_sha256(self, computed: str) -> None:
        assert self._sha256 is not None
        if not hmac.compare_digest(self._sha256, computed):
            raise S3Error(
                "XAmzContentSHA256Mismatch",
                fields=(
                    ("ClientComputedContentSHA256", self._sha256),
                    ("S3ComputedContentSHA256", computed),
                ),
            )

    def _check_checksum(self) -> None:
        assert self._announced is not None
        algorithm = self._announced.algorithm
        value = self._announced.value
        if self._announced.trailing:
            assert self._decoder is not None
            value = checksum.check_value(algorithm, self._decoder.trailers[algorithm.header])
        if value != self.checksum:
            raise checksum.mismatch(algorithm)


def require_length(body: Body, headers: Mapping[bytes, bytes]) -> None:
    """Raise MissingContentLength (411) if the request does not declare a body."""
    if body.length == 0 and b"content-length" not in headers:
        raise S3Error("MissingContentLength")


def hex_of_md5(value: bytes) -> str:
    """Convert a Content-MD5 header to hexadecimal, or raise InvalidDigest."""
    try:
        digest = base64.b64decode(value, validate=True)
    except (binascii.Error, ValueError):
        digest = b""
    if len(digest) != 16:
        raise S3Error("InvalidDigest", fields=(("Content-MD5", value.decode("latin-1")),))
    return digest.hex()


def too_large(size: int, size_max: int) -> S3Error:
    """Return an EntityTooLarge error with the actual and maximum sizes."""
    return S3Error(
        "EntityTooLarge",
        fields=(("ProposedSize", str(size)), ("MaxSizeAllowed", str(size_max))),
    )
