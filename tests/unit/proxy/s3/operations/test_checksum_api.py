"""End-to-end tests for checksums and payload modes."""

from __future__ import annotations

import base64
import zlib

import pytest

from proxy.s3.protocol import checksum
from proxy.s3.protocol.checksum import ALGORITHMS
from tests.unit.proxy.s3.s3_requests import BIG, Upload, client_error
from tests.unit.proxy.s3.signer import MODES, SIGNED_TRAILER, UNSIGNED_TRAILER


def digest(name: str, data: bytes) -> str:
    hasher = ALGORITHMS[name].new()
    hasher.update(data)
    return checksum.encode(hasher.digest())


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("size", [0, 1, 70_000, 300_000])
def test_every_payload_mode_delivers_the_same_bytes(harness, bucket, mode, size):
    """This holds wherever the network splits the chunks of the body."""
    body = bytes(n % 251 for n in range(size))
    assert harness.call("PUT", f"/{bucket}/k", body=body, mode=mode).status == 200
    got = harness.call("GET", f"/{bucket}/k", headers={"x-amz-checksum-mode": "ENABLED"})
    assert got.body == body
    assert "content-encoding" not in got.headers
    if mode in {SIGNED_TRAILER, UNSIGNED_TRAILER}:
        assert got.headers["x-amz-checksum-crc32"] == digest("CRC32", body)


@pytest.mark.parametrize("name", ALGORITHMS)
def test_every_algorithm_is_verified_stored_and_returned(harness, bucket, name):
    """The stored checksum is returned only on request, and a wrong one is BadDigest."""
    path, body, header = f"/{bucket}/k", b"some bytes", f"x-amz-checksum-{name.lower()}"
    value = digest(name, body)
    put = harness.call("PUT", path, headers={header: value}, body=body)
    assert (put.headers[header], put.headers["x-amz-checksum-type"]) == (value, "FULL_OBJECT")
    assert header not in harness.call("GET", path).headers
    head_headers = harness.call("HEAD", path, headers={"x-amz-checksum-mode": "ENABLED"}).headers
    assert head_headers[header] == value
    ranged = harness.call(
        "GET", path, headers={"x-amz-checksum-mode": "ENABLED", "range": "bytes=0-1"}
    )
    assert header not in ranged.headers
    wrong = harness.call("PUT", path, headers={header: digest(name, b"x")}, body=body)
    assert (wrong.status, wrong.code) == (400, "BadDigest")
    request_headers = {
        "x-amz-object-attributes": "Checksum,ObjectSize,ETag,StorageClass,ObjectParts"
    }
    document = harness.call("GET", path, ["attributes"], request_headers).xml(
        "GetObjectAttributesResponse"
    )
    assert document.one("Checksum").value(f"Checksum{name}") == value
    assert document.value("ObjectSize") == "10"
    assert document.one("ObjectParts") is None


def test_wrong_trailer_checksum_is_rejected(harness, bucket):
    """The trailer is verified against the body, not only against its signature."""
    wire = harness.signer.sign("PUT", f"/{bucket}/k", body=b"hello", mode=UNSIGNED_TRAILER)
    right = base64.b64encode(zlib.crc32(b"hello").to_bytes(4, "big"))
    for value, code in ((b"AAAAAA==", "BadDigest"), (b"AAAAAAA=", "InvalidRequest")):
        response = harness.send(wire._replace(body=wire.body.replace(right, value)))
        assert (response.status, response.code) == (400, code)
    assert harness.call("GET", f"/{bucket}/k").status == 404


def test_payload_that_differs_from_signed_hash_is_rejected(harness, bucket):
    """The body must match x-amz-content-sha256."""
    wire = harness.signer.sign("PUT", f"/{bucket}/k", body=b"hello")
    response = harness.send(wire._replace(body=b"HELLO"))
    assert (response.status, response.code) == (400, "XAmzContentSHA256Mismatch")
    assert harness.call("GET", f"/{bucket}/k").status == 404


@pytest.mark.parametrize("value", ["", "abc", "STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD", "Z" * 64])
def test_unknown_payload_mode_is_rejected(harness, bucket, value):
    """A valid signature does not make the mode acceptable."""
    response = harness.call("PUT", f"/{bucket}/k", body=b"x", mode=value)
    assert (response.status, response.code) == (400, "InvalidArgument")


@pytest.mark.parametrize("mode", ["UNSIGNED-PAYLOAD", UNSIGNED_TRAILER])
def test_body_of_unknown_length_is_accepted_in_http_chunks(harness, bucket, mode):
    """Transfer-Encoding: chunked can wrap a plain body or an aws-chunked body."""
    wire = harness.signer.sign("PUT", f"/{bucket}/k", body=b"hello world", mode=mode)
    headers = {name: value for name, value in wire.headers.items() if name != "content-length"}
    headers["transfer-encoding"] = "chunked"
    half = len(wire.body) // 2
    body = b"".join(
        b"%x\r\n%s\r\n" % (len(piece), piece) for piece in (wire.body[:half], wire.body[half:], b"")
    )
    assert harness.send(wire._replace(headers=headers, body=body)).status == 200
    assert harness.call("GET", f"/{bucket}/k").body == b"hello world"


def test_a_trailer_needs_an_aws_chunked_body(harness, bucket):
    """A plain body cannot carry a trailer."""
    response = harness.call(
        "PUT", f"/{bucket}/k", headers={"x-amz-trailer": "x-amz-checksum-crc32"}
    )
    assert response.code == "InvalidRequest"


def test_aws_chunked_is_stripped_from_content_encoding(harness, bucket):
    """Other encodings, such as `gzip`, are preserved."""
    for sent, expected in (
        ("aws-chunked", None),
        ("gzip,aws-chunked", "gzip"),
        ("aws-chunked, br", "br"),
    ):
        harness.call("PUT", f"/{bucket}/k", headers={"content-encoding": sent}, body=b"x")
        assert harness.call("HEAD", f"/{bucket}/k").headers.get("content-encoding") == expected


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        (name, kind)
        for name, algorithm in ALGORITHMS.items()
        for kind in algorithm.types
        if name not in {"MD5", "SHA512"}
    ],
)
def test_multipart_checksums_are_composite_or_full_object(s3, bucket, name, kind):
    """Every operation that reports a checksum returns the correct value."""
    upload = Upload(s3, bucket, ChecksumAlgorithm=name, ChecksumType=kind)
    tag = f"Checksum{name}"
    tail = b"tail"
    for number, body in ((1, BIG), (2, tail)):
        response = upload.put(number, body, **{tag: digest(name, body)})
        assert response[tag] == digest(name, body)
    listed = s3.list_parts(**upload.where, UploadId=upload.id)
    assert (listed["ChecksumAlgorithm"], listed["ChecksumType"]) == (name, kind)
    assert [part[tag] for part in listed["Parts"]] == [digest(name, BIG), digest(name, tail)]
    if kind == "COMPOSITE":
        raw = base64.b64decode(digest(name, BIG)) + base64.b64decode(digest(name, tail))
        want = digest(name, raw) + "-2"
    else:
        want = digest(name, BIG + tail)
    parts = [
        {**part, tag: digest(name, BIG if part["PartNumber"] == 1 else tail)}
        for part in upload.list
    ]
    completed = upload.complete(parts=parts, ChecksumType=kind)
    assert (completed[tag], completed["ChecksumType"]) == (want, kind)
    head = s3.head_object(**upload.where, ChecksumMode="ENABLED")
    assert (head[tag], head["ChecksumType"]) == (want, kind)
    part = s3.head_object(**upload.where, ChecksumMode="ENABLED", PartNumber=2)
    part_checksum = (digest(name, tail), kind) if kind == "COMPOSITE" else (None, kind)
    assert (part.get(tag), part.get("ChecksumType")) == part_checksum
    attributes = s3.get_object_attributes(
        **upload.where, ObjectAttributes=["Checksum", "ObjectParts"], MaxParts=1
    )
    assert attributes["Checksum"][tag] == want.removesuffix("-2")
    parts = attributes["ObjectParts"]
    assert (parts["TotalPartsCount"], parts["IsTruncated"]) == (2, True)
    assert parts["NextPartNumberMarker"] == 1
    assert parts["Parts"] == [{"PartNumber": 1, "Size": len(BIG), tag: digest(name, BIG)}]


def test_part_with_different_algorithm_is_rejected(harness, bucket, s3):
    """A part without a checksum gets one computed with the upload's algorithm."""
    upload = Upload(s3, bucket, ChecksumAlgorithm="SHA256")
    query = [("partNumber", "1"), ("uploadId", upload.id)]
    headers = {"x-amz-checksum-crc32": digest("CRC32", b"x")}
    assert harness.call("PUT", f"/{bucket}/k", query, headers, b"x").code == "InvalidRequest"
    response = harness.call("PUT", f"/{bucket}/k", query, body=b"x")
    assert response.headers["x-amz-checksum-sha256"] == digest("SHA256", b"x")


def test_completion_verifies_expected_checksums(s3, bucket):
    """Completion rejects a wrong full-object checksum, part checksum or checksum type."""
    upload = Upload(s3, bucket, ChecksumAlgorithm="CRC64NVME")
    upload.put(1, b"x", ChecksumCRC64NVME=digest("CRC64NVME", b"x"))
    wrong = digest("CRC64NVME", b"y")
    assert client_error(upload.complete, ChecksumCRC64NVME=wrong) == ("BadDigest", 400)
    assert client_error(upload.complete, ChecksumType="COMPOSITE") == ("InvalidRequest", 400)
    parts = [{**upload.list[0], "ChecksumCRC64NVME": wrong}]
    assert client_error(upload.complete, parts=parts) == ("InvalidPart", 400)
    upload.complete(ChecksumCRC64NVME=digest("CRC64NVME", b"x"))


@pytest.mark.parametrize(
    "options",
    [
        {"ChecksumAlgorithm": "CRC99"},
        {"ChecksumAlgorithm": "SHA1", "ChecksumType": "FULL_OBJECT"},
        {"ChecksumAlgorithm": "CRC64NVME", "ChecksumType": "COMPOSITE"},
        {"ChecksumType": "COMPOSITE"},
    ],
)
def test_invalid_algorithm_and_type_are_rejected_at_creation(harness, bucket, options):
    names = {"ChecksumAlgorithm": "x-amz-checksum-algorithm", "ChecksumType": "x-amz-checksum-type"}
    headers = {names[name]: value for name, value in options.items()}
    assert harness.call("POST", f"/{bucket}/k", ["uploads"], headers).code == "InvalidRequest"


def test_copied_part_uses_the_uploads_checksum_algorithm(s3, bucket):
    """The checksum is computed from the source so that the parts can be combined."""
    s3.put_object(Bucket=bucket, Key="src", Body=b"0123456789")
    upload = Upload(s3, bucket, ChecksumAlgorithm="CRC32C", ChecksumType="FULL_OBJECT")
    copy_result = s3.upload_part_copy(
        **upload.where,
        UploadId=upload.id,
        PartNumber=1,
        CopySource={"Bucket": bucket, "Key": "src"},
        CopySourceRange="bytes=2-4",
    )["CopyPartResult"]
    assert copy_result["ChecksumCRC32C"] == digest("CRC32C", b"234")
    upload.parts[1] = copy_result["ETag"]
    assert upload.complete()["ChecksumCRC32C"] == digest("CRC32C", b"234")


def test_get_object_attributes_requires_valid_names(harness, bucket, s3):
    """Missing or unknown attribute names produce InvalidArgument."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"")
    for value in (None, "", "Nope", "ETag,Nope"):
        headers = {} if value is None else {"x-amz-object-attributes": value}
        assert (
            harness.call("GET", f"/{bucket}/k", ["attributes"], headers).code == "InvalidArgument"
        )
