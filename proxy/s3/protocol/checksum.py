"""S3 additional checksums: algorithms, headers and combination of parts. Pure.

An object has at most one. A multipart object's checksum is either COMPOSITE or FULL_OBJECT.
COMPOSITE is the checksum of the parts' checksums, written `<base64>-<parts>`. FULL_OBJECT covers
all bytes, and is combined from the parts' CRCs without reading data. Values are sent as base64 in
`x-amz-checksum-<name>`.

Reference: Amazon S3 User Guide, "Checking object integrity".
"""

from __future__ import annotations

import base64
import binascii
import hashlib
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple, Protocol

import anycrc
import xxhash

from proxy.s3.protocol.errors import S3Error

COMPOSITE = "COMPOSITE"
FULL_OBJECT = "FULL_OBJECT"
HEADER_PREFIX = "x-amz-checksum-"
ATTRIBUTE_PREFIX = "s3:checksum-"
TYPE_ATTRIBUTE = "s3:checksum-type"
_NON_VALUE_HEADERS = frozenset(
    {b"x-amz-checksum-algorithm", b"x-amz-checksum-mode", b"x-amz-checksum-type"}
)


class Hasher(Protocol):
    """An incremental hash function."""

    def update(self, data: bytes, /) -> Any:
        """Add bytes to the hash."""
        ...

    def digest(self) -> bytes:
        """Return the digest of all bytes added so far."""
        ...


class _Crc:
    """A CRC with the `Hasher` interface."""

    __slots__ = ("_model", "_size", "_value")

    def __init__(self, model: Any, size: int) -> None:
        self._model = model
        self._size = size
        self._value = model.calc(b"")

    def update(self, data: bytes, /) -> None:
        self._value = self._model.calc(data, self._value)

    def digest(self) -> bytes:
        """Return the CRC as big-endian bytes."""
        return int(self._value).to_bytes(self._size, "big")


_CRC32 = anycrc.Model("CRC32")
_CRC32C = anycrc.Model("CRC32C")
_CRC64NVME = anycrc.Model("CRC64-NVME")


class Algorithm(NamedTuple):
    """A checksum algorithm with its API name and capabilities."""

    name: str
    new: Callable[[], Hasher]
    size: int  # Digest size in bytes.
    types: tuple[str, ...]  # Checksum types allowed for multipart uploads, the default first.
    model: Any = None  # CRC model, used to combine the CRCs of parts.

    @property
    def header(self) -> str:
        """The header name, such as `x-amz-checksum-crc32`."""
        return HEADER_PREFIX + self.name.lower()

    @property
    def attribute(self) -> str:
        """The attribute name, such as `s3:checksum-crc32`."""
        return ATTRIBUTE_PREFIX + self.name.lower()

    @property
    def tag(self) -> str:
        """The XML element name, such as `ChecksumCRC32`."""
        return "Checksum" + self.name


BOTH_TYPES = (COMPOSITE, FULL_OBJECT)
ALGORITHMS: dict[str, Algorithm] = {
    algorithm.name: algorithm
    for algorithm in (
        Algorithm("CRC32", lambda: _Crc(_CRC32, 4), 4, BOTH_TYPES, _CRC32),
        Algorithm("CRC32C", lambda: _Crc(_CRC32C, 4), 4, BOTH_TYPES, _CRC32C),
        Algorithm("CRC64NVME", lambda: _Crc(_CRC64NVME, 8), 8, (FULL_OBJECT,), _CRC64NVME),
        Algorithm("SHA1", lambda: hashlib.sha1(usedforsecurity=False), 20, (COMPOSITE,)),
        Algorithm("SHA256", hashlib.sha256, 32, (COMPOSITE,)),
        Algorithm("SHA512", hashlib.sha512, 64, (COMPOSITE,)),
        Algorithm("MD5", lambda: hashlib.md5(usedforsecurity=False), 16, (COMPOSITE,)),
        Algorithm("XXHASH64", xxhash.xxh64, 8, (COMPOSITE,)),
        Algorithm("XXHASH3", xxhash.xxh3_64, 8, (COMPOSITE,)),
        Algorithm("XXHASH128", xxhash.xxh3_128, 16, (COMPOSITE,)),
    )
}
BY_HEADER = {algorithm.header.encode(): algorithm for algorithm in ALGORITHMS.values()}


class RequestedChecksum(NamedTuple):
    """The checksum that a request declares. `value` is None if a trailer carries it."""

    algorithm: Algorithm
    value: str | None
    trailing: bool


def encode(digest: bytes) -> str:
    """Encode a digest in base64, as S3 does."""
    return base64.b64encode(digest).decode()


def check_value(algorithm: Algorithm, value: str) -> str:
    """Return `value` if it is a valid digest, or raise InvalidRequest."""
    try:
        is_valid = len(base64.b64decode(value, validate=True)) == algorithm.size
    except (binascii.Error, ValueError):
        is_valid = False
    if not is_valid:
        raise S3Error("InvalidRequest", f"Value for {algorithm.header} header is invalid.")
    return value


def algorithm_by_name(name: str) -> Algorithm:
    """Return the algorithm with an API name, or raise InvalidRequest."""
    algorithm = ALGORITHMS.get(name.upper())
    if algorithm is None:
        raise S3Error(
            "InvalidRequest",
            "Checksum algorithm provided is unsupported. Please try again with any of the "
            f"valid types: [{', '.join(ALGORITHMS)}]",
        )
    return algorithm


def parse_headers(headers: Mapping[bytes, bytes]) -> tuple[Algorithm, str] | None:
    """Return the algorithm and value of the `x-amz-checksum-*` header, or None.

    Raise InvalidRequest for an unknown algorithm or multiple headers.
    """
    header_checksum = None
    for name in headers:
        if name.startswith(b"x-amz-checksum-") and name not in _NON_VALUE_HEADERS:
            algorithm = BY_HEADER.get(name)
            if algorithm is None or header_checksum is not None:
                raise S3Error(
                    "InvalidRequest",
                    "Expecting a single x-amz-checksum- header. Multiple checksum Types are "
                    "not allowed.",
                )
            header_checksum = (algorithm, headers[name].decode("latin-1"))
    return header_checksum


def requested_checksum(headers: Mapping[bytes, bytes]) -> RequestedChecksum | None:
    """Return the checksum that an upload's headers declare, or None.

    Raise InvalidRequest if the headers are invalid or inconsistent.
    """
    trailer = headers.get(b"x-amz-trailer")
    header_checksum = parse_headers(headers)
    sdk_algorithm = headers.get(b"x-amz-sdk-checksum-algorithm")
    result = None
    if header_checksum is not None:
        algorithm, value = header_checksum
        result = RequestedChecksum(algorithm, check_value(algorithm, value), trailing=False)
    if trailer is not None:
        result = _parse_trailer(trailer, result)
    if sdk_algorithm is not None:
        algorithm = algorithm_by_name(sdk_algorithm.decode("latin-1"))
        if result is None:
            raise S3Error(
                "InvalidRequest",
                "x-amz-sdk-checksum-algorithm specified, but no corresponding "
                "x-amz-checksum-* or x-amz-trailer headers were found.",
            )
        if result.algorithm is not algorithm:
            raise S3Error(
                "InvalidRequest", "Value for x-amz-sdk-checksum-algorithm header is invalid."
            )
    return result


def _parse_trailer(trailer: bytes, requested: RequestedChecksum | None) -> RequestedChecksum | None:
    """Return the checksum that `x-amz-trailer` declares."""
    for part in trailer.lower().split(b","):
        name = part.strip()
        if name.startswith(b"x-amz-checksum-"):
            algorithm = BY_HEADER.get(name)
            if algorithm is None or requested is not None:
                raise S3Error(
                    "InvalidRequest",
                    "The value specified in the x-amz-trailer header is not supported",
                )
            requested = RequestedChecksum(algorithm, None, trailing=True)
        elif name:
            raise S3Error(
                "InvalidRequest", "The value specified in the x-amz-trailer header is not supported"
            )
    return requested


def mismatch(algorithm: Algorithm) -> S3Error:
    """Return the error for a body that does not match its checksum."""
    return S3Error(
        "BadDigest",
        f"The {algorithm.name} you specified did not match the calculated checksum.",
    )


def stored_checksum_of(attributes: Mapping[str, str]) -> tuple[Algorithm, str, str] | None:
    """Return the (algorithm, value, type) stored with an object, or None."""
    kind = attributes.get(TYPE_ATTRIBUTE)
    if kind is None:
        return None
    for algorithm in ALGORITHMS.values():
        value = attributes.get(algorithm.attribute)
        if value is not None:
            return algorithm, value, kind
    return None


def attributes_of(algorithm: Algorithm, value: str, kind: str = FULL_OBJECT) -> dict[str, str]:
    """Return the attributes that store a checksum with an object."""
    return {algorithm.attribute: value, TYPE_ATTRIBUTE: kind}


def multipart_type(algorithm: Algorithm, requested_type: str | None) -> str:
    """Return a multipart upload's checksum type.

    Raise InvalidRequest if the algorithm does not support the requested type.
    """
    if requested_type is None:
        return algorithm.types[0]
    if requested_type.upper() not in algorithm.types:
        raise S3Error(
            "InvalidRequest",
            f"The {requested_type.upper()} checksum type cannot be used with the "
            f"{algorithm.name.lower()} checksum algorithm.",
        )
    return requested_type.upper()


def composite(algorithm: Algorithm, values: Iterable[str]) -> str:
    """Return the checksum of the parts' checksums, as `<base64>-<parts>`."""
    hasher = algorithm.new()
    count = 0
    for value in values:
        hasher.update(base64.b64decode(value))
        count += 1
    return f"{encode(hasher.digest())}-{count}"


def combined(algorithm: Algorithm, parts: Iterable[tuple[str, int]]) -> str:
    """Return the CRC of all bytes, given each part's CRC and size in bytes."""
    model = algorithm.model
    total = model.calc(b"")
    for value, size in parts:
        part = int.from_bytes(base64.b64decode(value), "big")
        total = model.combine(total, part, size)
    return encode(int(total).to_bytes(algorithm.size, "big"))
