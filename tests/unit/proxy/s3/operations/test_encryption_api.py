"""Tests of S3 server-side encryption: SSE-S3, SSE-KMS, SSE-C and bucket defaults."""

from __future__ import annotations

import base64
import hashlib
import itertools

import pytest

from core.real import RealEnv
from proxy.encryption.bucket_default import BucketEncryption
from store.master_keys import FixedMasterKeys, StoredKeys
from store.record import ObjectName
from tests.model.memory_store import MemoryStore
from tests.support.encrypted_store import encrypted
from tests.unit.proxy.s3.post_forms import encode_form, post_form, signed_fields
from tests.unit.proxy.s3.s3_harness import CREDENTIALS, POLICIES, S3Harness
from tests.unit.proxy.s3.s3_requests import BIG, client_error, statement
from tests.unit.proxy.s3.s3_requests import set_policy as put_policy

KEY, OTHER = b"k" * 32, b"o" * 32
HEADER = "x-amz-server-side-encryption"
_COUNT = itertools.count(1)


def sse_c_options(key: bytes = KEY, prefix: str = "") -> dict[str, str]:
    return {f"{prefix}SSECustomerAlgorithm": "AES256", f"{prefix}SSECustomerKey": key}


def customer_headers(key: bytes = KEY) -> dict[str, str]:
    return {
        f"{HEADER}-customer-algorithm": "AES256",
        f"{HEADER}-customer-key": base64.b64encode(key).decode(),
        f"{HEADER}-customer-key-md5": base64.b64encode(hashlib.md5(key).digest()).decode(),
    }


def encode_customer_key(options: dict) -> dict:
    """Encode a customer key for headers. boto3 does this only for some operations."""
    key = options.get("SSECustomerKey")
    if key is None:
        return options
    md5 = base64.b64encode(hashlib.md5(key).digest()).decode()
    text = base64.b64encode(key).decode()
    return {**options, "SSECustomerKey": text, "SSECustomerKeyMD5": md5}


@pytest.fixture(scope="module")
def harness():
    """Yield a test server with an encrypting store. `model` is the underlying store."""
    env = RealEnv()
    model = MemoryStore(env.wall_us, POLICIES)
    running = S3Harness(encrypted(model, env))
    running.model = model
    running.run(StoredKeys(model, env, FixedMasterKeys(b"m" * 32)).create("invoices"))
    yield running
    running.stop()


@pytest.fixture(scope="module")
def s3(harness):
    return harness.client()


@pytest.fixture
def bucket(s3):
    name = f"sealed-{next(_COUNT)}"
    s3.create_bucket(Bucket=name)
    return name


def stored_bytes(harness, bucket: str, key: str = "k") -> bytes:
    """Return an object's raw bytes from the underlying store."""
    where = ObjectName(CREDENTIALS.account, bucket, key)
    return harness.run(harness.model.get_object(where)).inline


METHODS = [
    ({"ServerSideEncryption": "AES256"}, {"ServerSideEncryption": "AES256"}, {}),
    (
        {"ServerSideEncryption": "aws:kms"},
        {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "default"},
        {},
    ),
    (
        {
            "ServerSideEncryption": "aws:kms",
            "SSEKMSKeyId": "arn:aws:kms:us-east-1:1:key/invoices",
            "SSEKMSEncryptionContext": base64.b64encode(b'{"a":"b"}').decode(),
            "BucketKeyEnabled": True,
        },
        {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "invoices", "BucketKeyEnabled": True},
        {},
    ),
    (sse_c_options(), {"SSECustomerAlgorithm": "AES256"}, sse_c_options()),
]


@pytest.mark.parametrize(("requested", "reported", "reading"), METHODS)
def test_object_is_encrypted_with_the_requested_method(
    harness, s3, bucket, requested, reported, reading
) -> None:
    """Responses report the method, and the store holds no plaintext.

    Ranges, sizes and conditions refer to the plaintext.
    """
    text = b"no plain text on disks"
    put = s3.put_object(Bucket=bucket, Key="k", Body=text, **requested)
    got = s3.get_object(Bucket=bucket, Key="k", ChecksumMode="ENABLED", **reading)
    head = s3.head_object(Bucket=bucket, Key="k", **reading)
    assert got["Body"].read() == text
    assert got["ChecksumCRC32"] == put["ChecksumCRC32"]
    assert head["ContentLength"] == len(text)
    for response in (put, got, head):
        assert {name: response.get(name) for name in reported} == reported
    is_md5 = put["ETag"] == f'"{hashlib.md5(text).hexdigest()}"'
    assert is_md5 == (reported.get("ServerSideEncryption") == "AES256")
    assert put["ETag"] == head["ETag"] == s3.list_objects(Bucket=bucket)["Contents"][0]["ETag"]
    part = s3.get_object(Bucket=bucket, Key="k", Range="bytes=3-7", IfMatch=put["ETag"], **reading)
    assert (part["Body"].read(), part["ContentRange"]) == (text[3:8], f"bytes 3-7/{len(text)}")
    assert b"plain" not in stored_bytes(harness, bucket)
    context = requested.get("SSEKMSEncryptionContext")
    assert (put.get("SSEKMSEncryptionContext"), "SSEKMSEncryptionContext" in head) == (
        context,
        False,
    )


def test_object_is_unencrypted_by_default(harness, s3, bucket) -> None:
    response = s3.put_object(Bucket=bucket, Key="k", Body=b"plain")
    assert "ServerSideEncryption" not in response
    assert stored_bytes(harness, bucket) == b"plain"


@pytest.mark.parametrize("call", ["get_object", "head_object"])
def test_sse_c_read_requires_the_same_key(s3, bucket, call) -> None:
    """A missing key gives 400, a wrong key 403, and a key for a plain object 400."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"text", **sse_c_options())
    s3.put_object(Bucket=bucket, Key="plain", Body=b"text")
    code = (lambda name: name) if call == "get_object" else (lambda _: None)
    for key, options, expected_code, status in (
        ("k", {}, "InvalidRequest", 400),
        ("k", sse_c_options(OTHER), "AccessDenied", 403),
        ("plain", sse_c_options(), "InvalidRequest", 400),
    ):
        error = client_error(getattr(s3, call), Bucket=bucket, Key=key, **options)
        assert error[1] == status
        assert code(expected_code) in {None, error[0]}


def test_sse_c_object_can_be_tagged_and_deleted_without_key(s3, bucket) -> None:
    """Neither operation needs the plaintext."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"text", **sse_c_options())
    tags = {"TagSet": [{"Key": "a", "Value": "b"}]}
    s3.put_object_tagging(Bucket=bucket, Key="k", Tagging=tags)
    assert s3.get_object_tagging(Bucket=bucket, Key="k")["TagSet"] == tags["TagSet"]
    assert s3.get_object(Bucket=bucket, Key="k", **sse_c_options())["Body"].read() == b"text"
    s3.delete_object(Bucket=bucket, Key="k")


@pytest.mark.parametrize(
    ("change", "code"),
    [
        ({"algorithm": None}, "InvalidArgument"),
        ({"algorithm": "AES128"}, "InvalidEncryptionAlgorithmError"),
        ({"key": None}, "InvalidArgument"),
        ({"key": "AAAA"}, "InvalidArgument"),
        ({"key": "not base64"}, "InvalidArgument"),
        ({"key-md5": None}, "InvalidArgument"),
        ({"key-md5": "1B2M2Y8AsgTpgAmY7PhCfg=="}, "InvalidArgument"),
    ],
)
def test_incomplete_sse_c_headers_are_rejected(harness, bucket, change, code) -> None:
    """The algorithm, the key and its MD5 must all be present and valid."""
    headers = customer_headers()
    for name, value in change.items():
        headers.pop(f"{HEADER}-customer-{name}")
        if value is not None:
            headers[f"{HEADER}-customer-{name}"] = value
    response = harness.call("PUT", f"/{bucket}/k", headers=headers, body=b"text")
    assert (response.status, response.code) == (400, code)


@pytest.mark.parametrize(
    ("headers", "code", "status"),
    [
        ({HEADER: "AES128"}, "InvalidArgument", 400),
        ({HEADER: "aws:kms:dsse"}, "NotImplemented", 501),
        ({HEADER: "AES256", f"{HEADER}-aws-kms-key-id": "invoices"}, "InvalidArgument", 400),
        ({f"{HEADER}-aws-kms-key-id": "invoices"}, "InvalidArgument", 400),
        ({HEADER: "aws:kms", f"{HEADER}-aws-kms-key-id": "x"}, "KMS.NotFoundException", 400),
        ({HEADER: "aws:kms", f"{HEADER}-context": "e30"}, "InvalidArgument", 400),
        ({HEADER: "aws:kms", f"{HEADER}-context": "W10="}, "InvalidArgument", 400),
        ({HEADER: "aws:kms", f"{HEADER}-bucket-key-enabled": "1"}, "InvalidArgument", 400),
        ({HEADER: "AES256", **customer_headers()}, "InvalidArgument", 400),
    ],
)
def test_inconsistent_encryption_headers_are_rejected(
    harness, s3, bucket, headers, code, status
) -> None:
    """No object is stored and no header is silently ignored."""
    response = harness.call("PUT", f"/{bucket}/k", headers=headers, body=b"text")
    assert (response.code, response.status) == (code, status)
    assert "Contents" not in s3.list_objects(Bucket=bucket)


def test_encryption_header_is_rejected_on_reads(harness, s3, bucket) -> None:
    s3.put_object(Bucket=bucket, Key="k", Body=b"text")
    response = harness.call("GET", f"/{bucket}/k", headers={HEADER: "AES256"})
    assert (response.status, response.code) == (400, "InvalidArgument")


@pytest.mark.parametrize("size", [4, 100_000])
def test_disabled_kms_key_blocks_reads_and_writes(harness, s3, bucket, size) -> None:
    """GET gives 400 for small and large objects, never an empty body. HEAD still works."""
    key = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": f"closed-{bucket}"}
    keys = StoredKeys(harness.model, harness.env, FixedMasterKeys(b"m" * 32))
    harness.run(keys.create(key["SSEKMSKeyId"]))
    harness.run(keys.enable(key["SSEKMSKeyId"], enabled=False))
    where = {"Bucket": bucket, "Key": "k"}
    assert client_error(s3.put_object, **where, Body=b"x", **key)[0] == "KMS.DisabledException"
    harness.run(keys.enable(key["SSEKMSKeyId"], enabled=True))
    harness.front._store._named_keys._cache.clear()
    s3.put_object(**where, Body=b"x" * size, **key)
    harness.run(keys.enable(key["SSEKMSKeyId"], enabled=False))
    harness.front._store._named_keys._cache.clear()
    assert client_error(s3.get_object, **where) == ("KMS.DisabledException", 400)
    assert s3.head_object(**where)["ContentLength"] == size


# -- Copies ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("source", range(-1, 4))
@pytest.mark.parametrize("target", range(-1, 4))
def test_copies_between_all_methods(s3, bucket, source, target) -> None:
    """The copy uses the requested method.

    Without one, it is never less protected than its source.
    """
    plain: tuple = ({}, {}, {})
    source_options, _, reading = plain if source < 0 else METHODS[source]
    target_options, expected, copy_read_options = plain if target < 0 else METHODS[target]
    s3.put_object(Bucket=bucket, Key="a", Body=b"text", Metadata={"m": "1"}, **source_options)
    keys = {f"CopySource{name}": value for name, value in reading.items()}
    s3.copy_object(Bucket=bucket, Key="b", CopySource=f"{bucket}/a", **keys, **target_options)
    got = s3.get_object(Bucket=bucket, Key="b", **copy_read_options)
    assert (got["Body"].read(), got["Metadata"]) == (b"text", {"m": "1"})
    assert {name: got.get(name) for name in expected} == expected
    assert ("ServerSideEncryption" in got or "SSECustomerAlgorithm" in got) == (
        source >= 0 or target >= 0
    )


def test_a_copy_needs_the_key_of_its_source(s3, bucket) -> None:
    """A missing key gives 400 and a wrong key gives 403."""
    s3.put_object(Bucket=bucket, Key="a", Body=b"text", **sse_c_options())
    copy = {"Bucket": bucket, "Key": "b", "CopySource": f"{bucket}/a"}
    assert client_error(s3.copy_object, **copy) == ("InvalidRequest", 400)
    wrong = sse_c_options(OTHER, "CopySource")
    assert client_error(s3.copy_object, **copy, **wrong) == ("AccessDenied", 403)


def test_an_object_is_encrypted_in_place(harness, s3, bucket) -> None:
    """A self-copy that only adds encryption counts as a change."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"plain")
    self_copy = {"Bucket": bucket, "Key": "k", "CopySource": f"{bucket}/k"}
    assert client_error(s3.copy_object, **self_copy) == ("InvalidRequest", 400)
    s3.copy_object(**self_copy, ServerSideEncryption="AES256")
    assert stored_bytes(harness, bucket) != b"plain"
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"plain"


@pytest.mark.parametrize(("asked", "told", "reading"), METHODS)
def test_self_copy_changes_metadata_and_preserves_encryption(
    s3, bucket, asked, told, reading
) -> None:
    """The body and its checksum are preserved too."""
    s3.put_object(Bucket=bucket, Key="k", Body=b"text", **asked)
    keys = {f"CopySource{name}": value for name, value in reading.items()}
    new = {"MetadataDirective": "REPLACE", "Metadata": {"b": "2"}}
    s3.copy_object(Bucket=bucket, Key="k", CopySource=f"{bucket}/k", **new, **keys, **reading)
    got = s3.get_object(Bucket=bucket, Key="k", ChecksumMode="ENABLED", **reading)
    assert (got["Body"].read(), got["Metadata"]) == (b"text", {"b": "2"})
    assert got["ChecksumCRC32"]
    assert {name: got.get(name) for name in told} == told


def test_update_object_encryption_changes_only_the_key(harness, s3, bucket) -> None:
    """The ETag, modification time, tags, checksum and stored body are unchanged."""
    where = {"Bucket": bucket, "Key": "k"}
    s3.put_object(**where, Body=b"text", ServerSideEncryption="AES256", Tagging="a=b")
    before, body = s3.head_object(**where, ChecksumMode="ENABLED"), stored_bytes(harness, bucket)
    encryption = {"SSEKMS": {"KMSKeyArn": "arn:aws:kms:us-east-1:111122223333:key/invoices"}}
    s3.update_object_encryption(**where, ObjectEncryption=encryption)
    after = s3.get_object(**where, ChecksumMode="ENABLED")
    assert (after["Body"].read(), after["SSEKMSKeyId"]) == (b"text", "invoices")
    for name in ("ETag", "LastModified", "ChecksumCRC32"):
        assert after[name] == before[name]
    assert after["TagCount"] == 1
    assert stored_bytes(harness, bucket) == body
    for options in ({}, sse_c_options()):
        s3.put_object(**where, Body=b"text", **options)
        error = client_error(s3.update_object_encryption, **where, ObjectEncryption=encryption)
        assert error == ("InvalidRequest", 400)


def test_each_version_has_its_own_encryption(s3, bucket) -> None:
    """Old versions are read with their original method and can be restored by a copy."""
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    where = {"Bucket": bucket, "Key": "k"}
    ids = [
        s3.put_object(**where, Body=str(number).encode(), **options)["VersionId"]
        for number, (options, _, _) in enumerate(METHODS)
    ]
    s3.delete_object(**where)
    for number, (_, expected, reading) in enumerate(METHODS):
        version = {**where, "VersionId": ids[number]}
        got = s3.get_object(**version, **reading)
        assert got["Body"].read() == str(number).encode()
        assert {name: got.get(name) for name in expected} == expected
        source = {"CopySource": f"{bucket}/k?versionId={ids[number]}"}
        keys = {f"CopySource{name}": value for name, value in reading.items()}
        s3.copy_object(**where, **source, **keys)
        assert s3.get_object(**where)["Body"].read() == str(number).encode()
    assert client_error(s3.get_object, **where, VersionId=ids[-1]) == ("InvalidRequest", 400)


# -- Multipart uploads ----------------------------------------------------------------------------


@pytest.mark.parametrize(("asked", "told", "reading"), METHODS)
def test_multipart_upload_is_encrypted(s3, bucket, asked, told, reading) -> None:
    """Uploaded and copied parts form one object, readable by range and by part.

    Completion needs no key.
    """
    s3.put_object(Bucket=bucket, Key="source", Body=b"0123456789", **asked)
    created = s3.create_multipart_upload(Bucket=bucket, Key="k", **asked)
    upload = {"Bucket": bucket, "Key": "k", "UploadId": created["UploadId"]}
    sent = s3.upload_part(**upload, PartNumber=1, Body=BIG, **reading)
    keys = {f"CopySource{name}": value for name, value in reading.items()}
    copied = s3.upload_part_copy(
        **upload,
        PartNumber=2,
        CopySource=f"{bucket}/source",
        CopySourceRange="bytes=2-5",
        **keys,
        **reading,
    )
    etags = [sent["ETag"], copied["CopyPartResult"]["ETag"]]
    parts = [{"PartNumber": number, "ETag": etag} for number, etag in enumerate(etags, 1)]
    completed = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    for response in (created, sent, copied):
        assert {name: response.get(name) for name in told} == told
    assert completed["ETag"].endswith('-2"')
    assert s3.get_object(Bucket=bucket, Key="k", **reading)["Body"].read() == BIG + b"2345"
    size = len(BIG)
    ranged = s3.get_object(Bucket=bucket, Key="k", Range=f"bytes={size - 3}-{size + 1}", **reading)
    assert ranged["Body"].read() == BIG[-3:] + b"23"
    second = s3.get_object(Bucket=bucket, Key="k", PartNumber=2, **reading)
    assert second["Body"].read() == b"2345"
    attributes = s3.get_object_attributes(
        Bucket=bucket,
        Key="k",
        ObjectAttributes=["ObjectSize", "ObjectParts"],
        **encode_customer_key(reading),
    )
    assert (attributes["ObjectSize"], attributes["ObjectParts"]["TotalPartsCount"]) == (size + 4, 2)


def test_parts_must_use_the_key_of_their_upload(s3, bucket) -> None:
    """A missing, different or unexpected customer key is rejected."""
    for upload_options, sent, expected in (
        (sse_c_options(), {}, ("InvalidRequest", 400)),
        (sse_c_options(), sse_c_options(OTHER), ("InvalidRequest", 400)),
        ({}, sse_c_options(), ("InvalidRequest", 400)),
        ({"ServerSideEncryption": "AES256"}, sse_c_options(), ("InvalidRequest", 400)),
    ):
        created = s3.create_multipart_upload(Bucket=bucket, Key="k", **upload_options)
        part = {"Bucket": bucket, "Key": "k", "UploadId": created["UploadId"], "PartNumber": 1}
        assert client_error(s3.upload_part, **part, Body=b"x", **sent) == expected


# -- POST forms -----------------------------------------------------------------------------------


def test_post_form_can_request_encryption(harness, s3, bucket) -> None:
    """The form's policy must allow the encryption field."""
    fields = [("key", "k"), (HEADER, "AES256")]
    rules = [{"bucket": bucket}, {"key": "k"}, {HEADER: "AES256"}]
    response = post_form(harness, bucket, encode_form(signed_fields(rules, fields), b"plain"))
    assert (response.status, response.headers[HEADER]) == (204, "AES256")
    assert b"plain" not in stored_bytes(harness, bucket)
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"plain"


# -- Bucket defaults ------------------------------------------------------------------------------


def encryption_config(algorithm: str = "AES256", **options) -> dict:
    key = {"KMSMasterKeyID": options.pop("key")} if "key" in options else {}
    applied = {"SSEAlgorithm": algorithm, **key}
    return {"Rules": [{"ApplyServerSideEncryptionByDefault": applied, **options}]}


def test_bucket_default_encryption_applies_until_deleted(harness, s3, bucket) -> None:
    """A method given in the request overrides the default."""
    assert client_error(s3.get_bucket_encryption, Bucket=bucket)[1] == 404
    config = encryption_config("aws:kms", key="invoices", BucketKeyEnabled=True)
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=config)
    got = s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]
    assert got == config
    s3.put_object(Bucket=bucket, Key="k", Body=b"plain")
    head = s3.head_object(Bucket=bucket, Key="k")
    assert (head["SSEKMSKeyId"], head["BucketKeyEnabled"]) == ("invoices", True)
    response = s3.put_object(Bucket=bucket, Key="k", Body=b"plain", ServerSideEncryption="AES256")
    assert response["ServerSideEncryption"] == "AES256"
    s3.delete_bucket_encryption(Bucket=bucket)
    s3.put_object(Bucket=bucket, Key="k", Body=b"plain")
    assert stored_bytes(harness, bucket) == b"plain"


def test_bucket_can_block_sse_c(s3, bucket) -> None:
    """SSE-C uploads get 403, and other uploads still succeed."""
    config = encryption_config(
        BucketKeyEnabled=False, BlockedEncryptionTypes={"EncryptionType": ["SSE-C"]}
    )
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=config)
    got = s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]
    assert got == config
    put = {"Bucket": bucket, "Key": "k", "Body": b"text"}
    assert client_error(s3.put_object, **put, **sse_c_options()) == ("AccessDenied", 403)
    s3.put_object(**put)


@pytest.mark.parametrize(
    ("inner", "code"),
    [
        ("", "MalformedXML"),
        ("<Rule/><Rule/>", "MalformedXML"),
        ("<Rule><BucketKeyEnabled>maybe</BucketKeyEnabled></Rule>", "MalformedXML"),
        (("AES128", ""), "MalformedXML"),
        (("aws:kms:dsse", ""), "NotImplemented"),
        (("AES256", "<KMSMasterKeyID>k</KMSMasterKeyID>"), "InvalidArgument"),
    ],
)
def test_invalid_encryption_configurations_are_rejected(harness, bucket, inner, code) -> None:
    """Each case gives the error code that AWS documents."""
    if isinstance(inner, tuple):
        name = "ApplyServerSideEncryptionByDefault"
        inner = f"<Rule><{name}><SSEAlgorithm>{inner[0]}</SSEAlgorithm>{inner[1]}</{name}></Rule>"
    root = "ServerSideEncryptionConfiguration"
    body = f"<{root}>{inner}</{root}>".encode()
    assert harness.call("PUT", f"/{bucket}", ["encryption"], body=body).code == code


def test_cloud_wide_default_encryption(s3) -> None:
    """It applies if neither the request nor the bucket sets a method, and the bucket reports it."""
    env = RealEnv()
    model = MemoryStore(env.wall_us, POLICIES)
    running = S3Harness(encrypted(model, env, BucketEncryption()))
    try:
        client = running.client()
        client.create_bucket(Bucket="bucket")
        assert client.put_object(Bucket="bucket", Key="k")["ServerSideEncryption"] == "AES256"
        got = client.get_bucket_encryption(Bucket="bucket")["ServerSideEncryptionConfiguration"]
        assert got == encryption_config(BucketKeyEnabled=False)
        system_records = [
            entry for where, entry in model._objects.items() if where.account[0] == "."
        ]
        assert system_records
        assert not any("encryption:seal" in entry.record.attributes for entry in system_records)
    finally:
        running.stop()


def test_policy_matches_a_kms_key_by_any_of_its_names(s3, bucket):
    """A policy uses one spelling of the key, but a request may use any."""
    for written in ("invoices", "alias/invoices"):
        condition = {"s3:x-amz-server-side-encryption-aws-kms-key-id": written}
        for denied, operator in ((True, "StringEquals"), (False, "StringNotEquals")):
            put_policy(s3, bucket, statement(bucket, "s3:PutObject", **{operator: condition}))
            for name in ("invoices", "alias/invoices", "arn:aws:kms:us-east-1:1:alias/invoices"):
                options = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": name}
                if denied:
                    error = client_error(
                        s3.put_object, Bucket=bucket, Key="k", Body=b"x", **options
                    )
                    assert error == ("AccessDenied", 403)
                else:
                    s3.put_object(Bucket=bucket, Key="k", Body=b"x", **options)
