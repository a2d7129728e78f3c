"""Tests for checksum check values, combination of parts and header validation."""

from __future__ import annotations

import base64

import pytest

from proxy.s3.protocol import checksum
from proxy.s3.protocol.checksum import ALGORITHMS
from proxy.s3.protocol.errors import S3Error

CHECK_VALUES = {  # Checksums of b"123456789", from the algorithm catalogues.
    "CRC32": "cbf43926",
    "CRC32C": "e3069283",
    "CRC64NVME": "ae8b14860a799888",
    "SHA1": "f7c3bc1d808e04732adf679965ccc34ca7ae3441",
    "SHA256": "15e2b0d3c33891ebb0f1ef609ec419420c20e320ce94c65fbc8c3312448eb225",
    "MD5": "25f9e794323b453885f5181f1b624d0b",
    "XXHASH64": "8cb841db40e6ae83",
}


def digest(name: str, data: bytes) -> str:
    hasher = ALGORITHMS[name].new()
    hasher.update(data)
    return checksum.encode(hasher.digest())


@pytest.mark.parametrize("name", CHECK_VALUES)
def test_algorithms_give_their_published_check_values(name):
    assert base64.b64decode(digest(name, b"123456789")).hex() == CHECK_VALUES[name]


@pytest.mark.parametrize("name", ALGORITHMS)
def test_incremental_digest_equals_one_shot_digest(name):
    """Hashers are incremental, and their digests have the declared size."""
    algorithm = ALGORITHMS[name]
    hasher = algorithm.new()
    for piece in (b"", b"12", b"3456789", b""):
        hasher.update(piece)
    assert checksum.encode(hasher.digest()) == digest(name, b"123456789")
    assert len(hasher.digest()) == algorithm.size


@pytest.mark.parametrize("name", ["CRC32", "CRC32C", "CRC64NVME"])
def test_part_crcs_combine_to_full_object_crc(name):
    """Combining needs no data and works for parts of any size, including empty ones."""
    parts = [b"a" * 5000, b"", b"b", b"c" * 70_000, b""]
    values = [(digest(name, part), len(part)) for part in parts]
    assert checksum.combined(ALGORITHMS[name], values) == digest(name, b"".join(parts))


def test_composite_checksum_is_the_checksum_of_part_digests():
    """The S3 User Guide defines the format as `<base64>-<parts>`."""
    values = [digest("SHA256", b"a"), digest("SHA256", b"b")]
    raw = b"".join(base64.b64decode(value) for value in values)
    assert checksum.composite(ALGORITHMS["SHA256"], values) == digest("SHA256", raw) + "-2"


def test_upload_declares_checksum_in_header_or_trailer():
    """A header supplies the value immediately, and a trailer supplies it after the body."""
    declared = checksum.requested_checksum({b"x-amz-checksum-crc32": b"NhCmhg=="})
    assert declared is not None
    assert (declared.algorithm.name, declared.value, declared.trailing) == (
        "CRC32",
        "NhCmhg==",
        False,
    )
    trailing = checksum.requested_checksum({b"x-amz-trailer": b"x-amz-checksum-crc64nvme"})
    assert trailing is not None
    assert (trailing.algorithm.name, trailing.value, trailing.trailing) == ("CRC64NVME", None, True)
    assert checksum.requested_checksum({b"x-amz-checksum-mode": b"ENABLED"}) is None


@pytest.mark.parametrize(
    "headers",
    [
        {b"x-amz-checksum-crc32": b""},
        {b"x-amz-checksum-crc32": b"NhCmhg"},
        {b"x-amz-checksum-crc32": b"AAAAAAAAAAA="},
        {b"x-amz-checksum-crc32": b"\xff"},
        {b"x-amz-checksum-crc99": b"NhCmhg=="},
        {b"x-amz-checksum-crc32": b"NhCmhg==", b"x-amz-checksum-sha1": b"x"},
        {b"x-amz-checksum-crc32": b"NhCmhg==", b"x-amz-trailer": b"x-amz-checksum-crc32"},
        {b"x-amz-trailer": b"x-amz-meta-a"},
        {b"x-amz-trailer": b"x-amz-checksum-crc99"},
        {b"x-amz-sdk-checksum-algorithm": b"CRC32"},
        {b"x-amz-sdk-checksum-algorithm": b"nope"},
        {b"x-amz-sdk-checksum-algorithm": b"SHA1", b"x-amz-checksum-crc32": b"NhCmhg=="},
    ],
)
def test_inconsistent_checksum_headers_are_rejected(headers):
    """Malformed values, multiple algorithms and missing values produce InvalidRequest."""
    with pytest.raises(S3Error) as caught:
        checksum.requested_checksum(headers)
    assert caught.value.code == "InvalidRequest"


def test_checksum_types_depend_on_the_algorithm():
    """CRC64NVME supports only full-object checksums, and hashes only composite ones."""
    kinds = {name: algorithm.types for name, algorithm in ALGORITHMS.items()}
    assert kinds["CRC64NVME"] == ("FULL_OBJECT",)
    assert kinds["SHA256"] == ("COMPOSITE",)
    assert checksum.multipart_type(ALGORITHMS["CRC32"], None) == "COMPOSITE"
    assert checksum.multipart_type(ALGORITHMS["CRC32"], "full_object") == "FULL_OBJECT"
    with pytest.raises(S3Error):
        checksum.multipart_type(ALGORITHMS["SHA1"], "FULL_OBJECT")
