"""Tests of multipart uploads: lifecycle, step ordering and failures."""

from __future__ import annotations

import hashlib

import pytest

from core.errors import Unavailable
from store.record import PARTS, UPLOADS, ListQuery
from tests.unit.proxy.s3.s3_requests import BIG, MIB, Upload, client_error


def record_names(harness, bucket, space):
    page = harness.run(
        harness.store.list_objects("AUTH_admin", bucket, ListQuery(limit=1000), space=space)
    )
    return [row.name for row in page.rows]


def test_parts_become_one_object(harness, s3, bucket):
    """Parts are joined by number.

    The object has the initial metadata and the documented ETag, and no records remain.
    """
    upload = Upload(s3, bucket, Metadata={"a": "b"}, ContentType="text/x", Tagging="t=1")
    upload.put(7, b"tail")
    upload.put(2, BIG)
    upload.put(5, b"c" * (5 * MIB + 1))
    completed = upload.complete()
    digests = b"".join(bytes.fromhex(part["ETag"].strip('"')) for part in upload.list)
    assert completed["ETag"] == f'"{hashlib.md5(digests).hexdigest()}-3"'
    assert completed["Location"].endswith(f"/{bucket}/k")
    got = s3.get_object(**upload.where)
    assert got["Body"].read() == BIG + b"c" * (5 * MIB + 1) + b"tail"
    assert (got["Metadata"], got["ContentType"], got["TagCount"]) == ({"a": "b"}, "text/x", 1)
    assert record_names(harness, bucket, UPLOADS) == record_names(harness, bucket, PARTS) == []
    assert [row["ETag"] for row in s3.list_objects_v2(Bucket=bucket)["Contents"]] == [
        completed["ETag"]
    ]


def test_a_part_of_the_object_can_be_read_by_number(s3, bucket):
    """The response is 206 with the range and part count, or 416 beyond the last part."""
    upload = Upload(s3, bucket)
    upload.put(1, BIG)
    upload.put(2, b"tail")
    upload.complete()
    got = s3.get_object(**upload.where, PartNumber=2)
    assert got["Body"].read() == b"tail"
    assert got["ContentRange"] == f"bytes {5 * MIB}-{5 * MIB + 3}/{5 * MIB + 4}"
    assert got["PartsCount"] == 2
    head = s3.head_object(**upload.where, PartNumber=1)
    assert (head["ContentLength"], head["PartsCount"]) == (5 * MIB, 2)
    assert client_error(s3.get_object, **upload.where, PartNumber=3) == ("InvalidPartNumber", 416)
    assert client_error(s3.get_object, **upload.where, PartNumber=1, Range="bytes=0-1")[1] == 400
    s3.put_object(Bucket=bucket, Key="plain", Body=b"x")
    assert s3.get_object(Bucket=bucket, Key="plain", PartNumber=1)["Body"].read() == b"x"
    assert client_error(s3.get_object, Bucket=bucket, Key="plain", PartNumber=2)[1] == 416


def test_a_part_sent_again_replaces_the_first(harness, s3, bucket):
    """Only the newest part counts. The older record is deleted when the upload ends."""
    upload = Upload(s3, bucket)
    first = upload.put(1, b"old")["ETag"]
    upload.put(1, b"new")
    parts = s3.list_parts(**upload.where, UploadId=upload.id)["Parts"]
    assert [(part["PartNumber"], part["Size"]) for part in parts] == [(1, 3)]
    assert (
        client_error(upload.complete, parts=[{"PartNumber": 1, "ETag": first}])[0] == "InvalidPart"
    )
    upload.complete()
    assert upload.read() == b"new"
    assert record_names(harness, bucket, PARTS) == []


def test_unused_parts_are_left_out_and_removed(harness, s3, bucket):
    upload = Upload(s3, bucket)
    for number in (1, 2, 3):
        upload.put(number, str(number).encode())
    upload.complete(parts=[part for part in upload.list if part["PartNumber"] == 2])
    assert upload.read() == b"2"
    assert record_names(harness, bucket, PARTS) == []


def test_repeated_completion_is_idempotent(s3, bucket):
    """A client may retry after losing the response, but not once the object was replaced."""
    upload = Upload(s3, bucket)
    upload.put(1, b"x")
    first = upload.complete()
    assert upload.complete()["ETag"] == first["ETag"]
    s3.put_object(**upload.where, Body=b"other")
    assert client_error(upload.complete) == ("NoSuchUpload", 404)
    assert upload.read() == b"other"


@pytest.mark.parametrize(
    ("parts", "code"),
    [
        ([(1, "right"), (1, "right")], "InvalidPartOrder"),
        ([(2, "right"), (1, "right")], "InvalidPartOrder"),
        ([(1, "right"), (3, "right")], "InvalidPart"),
        ([(1, '"00000000000000000000000000000000"')], "InvalidPart"),
        ([], "MalformedXML"),
    ],
)
def test_invalid_part_list_is_rejected(s3, bucket, parts, code):
    """The upload stays open, so a valid list works afterwards."""
    upload = Upload(s3, bucket)
    upload.put(1, b"1")
    upload.put(2, b"2")
    part_list = [
        {"PartNumber": n, "ETag": upload.parts.get(n, '"x"') if etag == "right" else etag}
        for n, etag in parts
    ]
    assert client_error(upload.complete, parts=part_list) == (code, 400)
    upload.complete(parts=upload.list[1:])
    assert upload.read() == b"2"


def test_only_the_last_part_may_be_small(s3, bucket):
    upload = Upload(s3, bucket)
    upload.put(1, b"small")
    upload.put(2, b"tail")
    assert client_error(upload.complete) == ("EntityTooSmall", 400)


def test_an_aborted_upload_is_gone(harness, s3, bucket):
    """Its parts are deleted, and every operation returns NoSuchUpload."""
    upload = Upload(s3, bucket)
    upload.put(1, b"x")
    upload.abort()
    assert record_names(harness, bucket, UPLOADS) == record_names(harness, bucket, PARTS) == []
    for call in (upload.abort, upload.complete, lambda: upload.put(2, b"y")):
        assert client_error(call) == ("NoSuchUpload", 404)
    assert client_error(s3.list_parts, **upload.where, UploadId=upload.id)[0] == "NoSuchUpload"
    assert record_names(harness, bucket, PARTS) == []


@pytest.mark.parametrize("upload_id", ["x", "0" * 32, "../" * 5, "a\x01b", "A" * 32])
def test_an_unknown_upload_id_is_no_such_upload(s3, bucket, upload_id):
    """An ID that this service could not have issued is never used in a record name."""
    where = {"Bucket": bucket, "Key": "k", "UploadId": upload_id}
    assert client_error(s3.list_parts, **where) == ("NoSuchUpload", 404)
    assert client_error(s3.upload_part, **where, PartNumber=1, Body=b"")[0] == "NoSuchUpload"
    assert client_error(s3.abort_multipart_upload, **where)[0] == "NoSuchUpload"
    part = {"Parts": [{"PartNumber": 1, "ETag": "x"}]}
    assert client_error(s3.complete_multipart_upload, **where, MultipartUpload=part)[1] == 404


@pytest.mark.parametrize("number", ["0", "10001", "-1", "x", "", "1.5", "٣"])
def test_part_numbers_run_from_1_to_10000(harness, bucket, number):
    query = [("partNumber", number), ("uploadId", "0" * 32)]
    assert harness.call("PUT", f"/{bucket}/k", query).code == "InvalidArgument"


def test_parts_are_listed_in_pages(s3, bucket):
    upload = Upload(s3, bucket)
    for number in (1, 3, 5, 9):
        upload.put(number, b"x" * number)
    page = s3.list_parts(**upload.where, UploadId=upload.id, MaxParts=3)
    assert [part["PartNumber"] for part in page["Parts"]] == [1, 3, 5]
    assert (page["IsTruncated"], page["NextPartNumberMarker"]) == (True, 5)
    page = s3.list_parts(**upload.where, UploadId=upload.id, PartNumberMarker=5)
    assert [(part["PartNumber"], part["Size"]) for part in page["Parts"]] == [(9, 9)]
    assert not page["IsTruncated"]
    assert page["StorageClass"] == "STANDARD"
    assert page["Initiator"]["ID"] == page["Owner"]["ID"]


def test_uploads_are_listed_by_key_then_id(s3, bucket):
    """Prefixes, markers and delimiters are covered. Some delimiters also occur in upload IDs."""
    ids = {}
    for key in ("a", "a", "b/1", "b/2", "c", "c/d/e"):
        ids.setdefault(key, []).append(Upload(s3, bucket, key).id)

    def listed(**options):
        page = s3.list_multipart_uploads(Bucket=bucket, **options)
        uploads = [(row["Key"], row["UploadId"]) for row in page.get("Uploads", [])]
        return uploads, [row["Prefix"] for row in page.get("CommonPrefixes", [])], page

    everything = [(key, upload_id) for key in sorted(ids) for upload_id in sorted(ids[key])]
    assert listed()[0] == everything
    assert listed(Prefix="b/")[0] == everything[2:4]
    assert listed(Delimiter="/")[:2] == ([*everything[:2], everything[4]], ["b/", "c/"])
    assert listed(Prefix="c", Delimiter="/")[:2] == ([everything[4]], ["c/"])
    for delimiter in "0123456789abcdef":
        uploads, prefixes, _ = listed(Delimiter=delimiter)
        keys = {key for key in ids if delimiter not in key}
        assert {key for key, _ in uploads} == keys
        assert all("\0" not in prefix for prefix in prefixes)
    for delimiter in ({}, {"Delimiter": "/"}):
        collected, markers = [], {}
        while True:
            uploads, prefixes, page = listed(MaxUploads=1, **markers, **delimiter)
            collected += uploads + prefixes
            if not page["IsTruncated"]:
                break
            markers = {"KeyMarker": page["NextKeyMarker"]}
            if page.get("NextUploadIdMarker"):
                markers["UploadIdMarker"] = page["NextUploadIdMarker"]
        want = everything if not delimiter else [*everything[:2], "b/", everything[4], "c/"]
        assert collected == want
    assert listed(KeyMarker="a")[0] == everything[2:]
    assert listed(KeyMarker="a", UploadIdMarker=everything[0][1])[0] == everything[1:]


def test_completion_is_conditional(s3, bucket):
    """Conditions apply to the object being replaced. A failed condition leaves the upload open."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"there")
    etag = s3.head_object(Bucket=bucket, Key="k")["ETag"]
    upload = Upload(s3, bucket)
    upload.put(1, b"1")
    upload.put(2, b"2")
    first_part = upload.list[:1]
    assert client_error(upload.complete, parts=first_part, IfNoneMatch="*")[1] == 412
    assert client_error(upload.complete, parts=first_part, IfMatch='"x"')[1] == 412
    upload.complete(parts=upload.list[1:], IfMatch=etag)
    assert upload.read() == b"2"
    fresh = Upload(s3, bucket, "fresh")
    fresh.put(1, b"x")
    assert client_error(fresh.complete, IfMatch="*") == ("NoSuchKey", 404)
    fresh.complete(IfNoneMatch="*")
    assert fresh.read() == b"x"


def test_the_announced_object_size_is_checked(s3, bucket):
    """The size is given in the x-amz-mp-object-size header."""
    upload = Upload(s3, bucket)
    upload.put(1, b"four")
    assert client_error(upload.complete, MpuObjectSize=5) == ("InvalidRequest", 400)
    upload.complete(MpuObjectSize=4)


def test_bad_parts_are_not_stored(harness, s3, bucket):
    """Part digests are verified in the same way as object digests."""
    upload = Upload(s3, bucket)
    query = [("partNumber", "1"), ("uploadId", upload.id)]
    response = harness.call(
        "PUT", f"/{bucket}/k", query, {"Content-MD5": "1B2M2Y8AsgTpgAmY7PhCfg=="}, b"x"
    )
    assert response.code == "BadDigest"
    assert "Parts" not in s3.list_parts(**upload.where, UploadId=upload.id)


def test_parts_can_be_copied_from_objects(s3, bucket):
    """Whole objects and ranges can be copied, and completion accepts the returned ETags."""
    s3.put_object(Bucket=bucket, Key="src", Body=BIG + b"0123456789")
    source = {"Bucket": bucket, "Key": "src"}
    upload = Upload(s3, bucket)

    def copy(number, **options):
        response = s3.upload_part_copy(
            **upload.where, UploadId=upload.id, PartNumber=number, CopySource=source, **options
        )
        upload.parts[number] = response["CopyPartResult"]["ETag"]

    copy(1)
    copy(2, CopySourceRange=f"bytes={5 * MIB}-{5 * MIB + 3}")
    upload.complete()
    assert upload.read() == BIG + b"01234567890123"
    upload = Upload(s3, bucket, "k2")
    for bad in ("bytes=0-", "bytes=-5", "0-5", "bytes=0-5,7-8", "bytes=5-2", f"bytes=0-{6 * MIB}"):
        assert client_error(copy, number=1, CopySourceRange=bad) == ("InvalidArgument", 400)
    assert client_error(copy, number=1, CopySourceIfMatch='"x"') == ("PreconditionFailed", 412)
    assert client_error(copy, number=1, CopySourceIfNoneMatch="*") == ("PreconditionFailed", 412)


# -- Step ordering, tested with a store that fails on demand --------------------------------------


class FailingStore:
    """Store wrapper that fails the next call of the method named in `at`."""

    def __init__(self, store):
        self.store = store
        self.at = None

    def __getattr__(self, name):
        verb = getattr(self.store, name)
        if name not in {"compose_object", "delete_object", "update_object"}:
            return verb

        async def call(*args, **options):
            if self.at == name:
                self.at = None
                raise Unavailable("down", "the store is down")
            return await verb(*args, **options)

        return call


@pytest.fixture
def fragile(harness):
    from tests.unit.proxy.s3.s3_harness import S3Harness

    running = S3Harness(FailingStore(harness.store))
    yield running
    running.stop()


@pytest.mark.parametrize("verb", ["update_object", "compose_object", "delete_object"])
def test_an_interrupted_completion_is_finished_by_the_next(fragile, harness, s3, bucket, verb):
    """After a 503 at any step, a retry creates the object and leaves no records behind."""
    upload = Upload(s3, bucket)
    upload.put(1, b"x")
    client = fragile.client()
    fragile.store.at = verb
    call = {
        **upload.where,
        "UploadId": upload.id,
        "MultipartUpload": {"Parts": upload.list},
    }
    assert client_error(client.complete_multipart_upload, **call)[1] == 503
    assert client.complete_multipart_upload(**call)["ETag"].endswith('-1"')
    assert upload.read() == b"x"
    assert record_names(harness, bucket, UPLOADS) == record_names(harness, bucket, PARTS) == []


def test_abort_after_interrupted_completion_creates_no_object(fragile, harness, s3, bucket):
    """The abort deletes the parts, and a retried completion returns NoSuchUpload."""
    upload = Upload(s3, bucket)
    upload.put(1, b"x")
    upload.put(2, b"unused")
    client = fragile.client()
    fragile.store.at = "compose_object"
    call = {
        **upload.where,
        "UploadId": upload.id,
        "MultipartUpload": {"Parts": upload.list[:1]},
    }
    assert client_error(client.complete_multipart_upload, **call)[1] == 503
    client.abort_multipart_upload(**upload.where, UploadId=upload.id)
    assert record_names(harness, bucket, UPLOADS) == record_names(harness, bucket, PARTS) == []
    assert client_error(client.complete_multipart_upload, **call) == ("NoSuchUpload", 404)
    assert client_error(client.get_object, **upload.where)[0] == "NoSuchKey"


def test_completion_with_too_many_pieces_is_rejected(harness, s3, bucket, monkeypatch):
    """The rejection changes nothing, so the upload can still complete with fewer parts."""
    from core import limits

    monkeypatch.setattr(limits, "MANIFEST_ENTRIES_MAX", 1)
    upload = Upload(s3, bucket)
    upload.put(1, BIG)
    upload.put(2, b"x")
    assert client_error(upload.complete) == ("EntityTooLarge", 400)
    upload.complete(upload.list[:1])
    assert upload.read() == BIG


def test_part_arriving_after_abort_is_deleted(harness, s3, bucket):
    """The upload is aborted while the part's body is still being sent."""
    upload = Upload(s3, bucket)
    query = [("partNumber", "1"), ("uploadId", upload.id)]
    wire = harness.signer.sign("PUT", f"/{bucket}/k", query, body=b"half-half")
    import http.client

    connection = http.client.HTTPConnection("127.0.0.1", harness.port, timeout=20)
    connection.putrequest("PUT", wire.target, skip_host=True, skip_accept_encoding=True)
    for name, value in wire.headers.items():
        connection.putheader(name, value)
    connection.endheaders(wire.body[:4])
    # After this round trip, the server has started on the part.
    harness.call("GET", f"/{bucket}/k", query[1:])
    upload.abort()
    connection.send(wire.body[4:])
    response = connection.getresponse()
    assert (response.status, b"NoSuchUpload" in response.read()) == (404, True)
    connection.close()
    assert record_names(harness, bucket, PARTS) == []
