"""Every mutating S3 and Swift operation, as a request on key `k` of bucket `bkt`."""

from __future__ import annotations

import base64
import hmac
import io
import json
import tarfile
import time
from collections.abc import Callable
from typing import NamedTuple

from tests.unit.proxy.callers import OWNER_ACCOUNT
from tests.unit.proxy.harness import (
    BOUNDARY_TYPE,
    TEMP_URL_KEY,
    Harness,
    Reply,
    completion_body,
    deny,
    form,
    tagging,
    temp_url_query,
)


class Fixture(NamedTuple):
    """State that a request may refer to: the version of `k`, and a one-part upload."""

    cloud: Harness
    version: str
    upload: str
    part: Reply


class Mutation(NamedTuple):
    """One row of the mutation matrix.

    `route` is the S3 operation, or the Swift method and resource. A deny of any of the `actions`
    rejects the request. `grows` means that it adds an object, version or part, and `purges` that it
    explicitly deletes the version. `versioned` is its status for an unlocked object in a bucket
    with object lock, if that is not a success.
    """

    route: str
    actions: str
    send: Callable[[Fixture], int]
    grows: bool = False
    purges: bool = False
    versioned: int = 0


def _replicate(state: Fixture) -> int:
    target = b'{"url": "https://far.test", "bucket": "b", "access_key": "a", "secret_key": "s"}'
    assert state.cloud.s3("PUT", "?replicationTargets&id=far", body=target).status == 204
    destination = "<Destination><Bucket>arn:aws:s3:::far</Bucket></Destination>"
    body = _xml(
        "ReplicationConfiguration", f"<Role/><Rule><Status>Enabled</Status>{destination}</Rule>"
    )
    return state.cloud.s3("PUT", "bkt?replication", body=body).status


def s3(method, target, headers=None, body=b""):
    """Return a sender; `{version}` and `{upload}` are filled in."""

    def send(state: Fixture) -> int:
        def fill(text: str) -> str:
            return text.format(version=state.version, upload=state.upload)

        filled = {name: fill(value) for name, value in (headers or {}).items()}
        reply = state.cloud.s3(method, fill(target), filled, fill(body.decode()).encode())
        if b"<Code>ServiceUnavailable</Code>" in reply.body:
            return 503
        return 403 if b"<Code>AccessDenied</Code>" in reply.body else reply.status

    return send


def swift(method, target, headers=None, body=b"", who="owner"):
    """Return a sender. The status of a bulk request is that of its first error."""

    def send(state: Fixture) -> int:
        path = target() if callable(target) else target.format(version=state.version)
        sent = {"accept": "application/json", **(headers or {})}
        if "x-delete-at" in sent:
            sent["x-delete-at"] = str(int(time.time()) + 60)
        reply = state.cloud.swift(method, path, sent, body() if callable(body) else body, who)
        if b'"Errors"' in reply.body:
            report = json.loads(reply.body)
            return int((report["Errors"] or [("", report["Response Status"])])[0][1][:3])
        return reply.status

    return send


def _complete(state: Fixture) -> int:
    return state.cloud.s3("POST", state.upload, body=completion_body(state.part)).status


def _post_object(state: Fixture) -> int:
    conditions = [{"bucket": "bkt"}, {"key": "k"}]
    text = json.dumps({"expiration": "2100-01-01T00:00:00Z", "conditions": conditions})
    policy = base64.b64encode(text.encode())
    signature = base64.b64encode(hmac.digest(b"secret", policy, "sha1")).decode()
    fields = {"key": "k", "AWSAccessKeyId": "KEYowner", "policy": policy.decode()}
    body = form({**fields, "signature": signature}, "f")
    return state.cloud.s3("POST", "bkt", BOUNDARY_TYPE, body, who="").status


def _put_policy(state: Fixture) -> int:
    return state.cloud.set_policy(deny("s3:DeleteObject")).status


def _swift_form(**extra: str):
    def body() -> bytes:
        fields = {"max_file_size": "99", "max_file_count": "1", "expires": "9999999999"}
        text = "\n".join([f"/v1/{OWNER_ACCOUNT}/bkt/", "", *fields.values()])
        signature = hmac.digest(TEMP_URL_KEY.encode(), text.encode(), "sha256").hex()
        return form({**fields, **extra, "signature": signature}, "k")

    return swift("POST", "bkt/", BOUNDARY_TYPE, body, who="")


def _temp_url(method, headers=None, body=b""):
    return swift(method, lambda: "bkt/k" + temp_url_query(method, "k"), headers, body, who="")


def _tar() -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        entry = tarfile.TarInfo("k")
        entry.size = 3
        archive.addfile(entry, io.BytesIO(b"new"))
    return buffer.getvalue()


def _xml(root: str, content: str = "") -> bytes:
    return f"<{root}>{content}</{root}>".encode()


def _delete(extra: str = "") -> bytes:
    return _xml("Delete", f"<Object><Key>k</Key>{extra}</Object>")


PUT, DELETE, PURGE = "PutObject", "DeleteObject", "DeleteObjectVersion"
SOURCE = {"x-amz-copy-source": "src/a"}
BYPASS = {"x-amz-bypass-governance-retention": "true"}
REPLACE = {"x-amz-copy-source": "bkt/k", "x-amz-metadata-directive": "REPLACE"}
RETENTION = "<Mode>GOVERNANCE</Mode><RetainUntilDate>2090-01-01T00:00:00Z</RetainUntilDate>"
CONTROL = {"x-amz-account-id": OWNER_ACCOUNT}
TAGS_PATH = "v20180820/tags/arn:aws:s3:::bkt"
MANIFEST = json.dumps([{"path": "/src/a"}]).encode()
KMS = "<SSE-KMS><KMSKeyArn>alias/aws/s3</KMSKeyArn></SSE-KMS>"
SSE = "<ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm>"

# fmt: off
S3_OBJECTS = {
    "put": Mutation("PutObject", PUT, s3("PUT", "bkt/k", body=b"new"), grows=True),
    "form": Mutation("PostObject", PUT, _post_object, grows=True),
    "copy": Mutation("CopyObject", PUT, s3("PUT", "bkt/k", SOURCE), grows=True),
    "copy onto itself": Mutation("CopyObject", PUT, s3("PUT", "bkt/k", REPLACE), grows=True),
    "create upload": Mutation("CreateMultipartUpload", PUT, s3("POST", "bkt/k?uploads")),
    "part": Mutation("UploadPart", PUT, s3("PUT", "{upload}&partNumber=2", body=b"x"), grows=True),
    "part copy": Mutation(
        "UploadPartCopy", PUT, s3("PUT", "{upload}&partNumber=2", SOURCE), grows=True),
    "complete": Mutation("CompleteMultipartUpload", PUT, _complete, grows=True),
    "abort": Mutation("AbortMultipartUpload", "AbortMultipartUpload", s3("DELETE", "{upload}")),
    "delete": Mutation("DeleteObject", DELETE, s3("DELETE", "bkt/k")),
    "delete version": Mutation(
        "DeleteObject", f"{PURGE} BypassGovernanceRetention",
        s3("DELETE", "bkt/k?versionId={version}", BYPASS), purges=True),
    "delete many": Mutation("DeleteObjects", DELETE, s3("POST", "bkt?delete", body=_delete())),
    "delete many versions": Mutation(
        "DeleteObjects", f"{PURGE} BypassGovernanceRetention",
        s3("POST", "bkt?delete", BYPASS, _delete("<VersionId>{version}</VersionId>")), purges=True),
    "tag": Mutation(
        "PutObjectTagging", "PutObjectTagging", s3("PUT", "bkt/k?tagging", body=tagging("a", "b"))),
    "untag": Mutation("DeleteObjectTagging", "DeleteObjectTagging", s3("DELETE", "bkt/k?tagging")),
    "acl": Mutation(
        "PutObjectAcl", "PutObjectAcl", s3("PUT", "bkt/k?acl", {"x-amz-acl": "public-read"})),
    "retention": Mutation(
        "PutObjectRetention", "PutObjectRetention",
        s3("PUT", "bkt/k?retention", body=_xml("Retention", RETENTION))),
    "legal hold": Mutation(
        "PutObjectLegalHold", "PutObjectLegalHold",
        s3("PUT", "bkt/k?legal-hold", body=_xml("LegalHold", "<Status>OFF</Status>"))),
    "encryption": Mutation(
        "UpdateObjectEncryption", "UpdateObjectEncryption",
        s3("PUT", "bkt/k?encryption", body=_xml("ObjectEncryption", KMS))),
}

# Operation suffix, subresource, action of PUT, action of DELETE ("-": no such operation), body
_CONFIGURATIONS = (
    ("BucketTagging", "tagging", "PutBucketTagging", "PutBucketTagging", tagging("a", "b")),
    ("BucketCors", "cors", "PutBucketCORS", "PutBucketCORS", _xml(
        "CORSConfiguration",
        "<CORSRule><AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod></CORSRule>")),
    ("BucketWebsite", "website", "PutBucketWebsite", "DeleteBucketWebsite", _xml(
        "WebsiteConfiguration", "<IndexDocument><Suffix>i</Suffix></IndexDocument>")),
    ("BucketEncryption", "encryption", "PutEncryptionConfiguration", "PutEncryptionConfiguration",
     _xml("ServerSideEncryptionConfiguration",
          f"<Rule>{SSE}</ApplyServerSideEncryptionByDefault></Rule>")),
    ("BucketOwnershipControls", "ownershipControls", "PutBucketOwnershipControls",
     "PutBucketOwnershipControls",
     _xml("OwnershipControls", "<Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule>")),
    ("PublicAccessBlock", "publicAccessBlock", "PutBucketPublicAccessBlock",
     "PutBucketPublicAccessBlock",
     _xml("PublicAccessBlockConfiguration", "<BlockPublicAcls>true</BlockPublicAcls>")),
    ("BucketLogging", "logging", "PutBucketLogging", "-", _xml("BucketLoggingStatus")),
    ("BucketNotificationConfiguration", "notification", "PutBucketNotification", "-",
     _xml("NotificationConfiguration")),
    ("BucketRequestPayment", "requestPayment", "PutBucketRequestPayment", "-",
     _xml("RequestPaymentConfiguration", "<Payer>BucketOwner</Payer>")),
    ("ObjectLockConfiguration", "object-lock", "PutBucketObjectLockConfiguration", "-",
     _xml("ObjectLockConfiguration", "<ObjectLockEnabled>Enabled</ObjectLockEnabled>")),
)
S3_BUCKETS = {
    # The project can always replace its policy, and creating an existing bucket changes nothing.
    "create bucket": Mutation("CreateBucket", "", s3("PUT", "bkt")),
    "put policy": Mutation("PutBucketPolicy", "", _put_policy),
    "delete policy": Mutation("DeleteBucketPolicy", "", s3("DELETE", "bkt?policy")),
    "delete bucket": Mutation("DeleteBucket", "DeleteBucket", s3("DELETE", "bkt"), versioned=409),
    "bucket acl": Mutation(
        "PutBucketAcl", "PutBucketAcl", s3("PUT", "bkt?acl", {"x-amz-acl": "public-read"})),
    "suspend": Mutation(
        "PutBucketVersioning", "PutBucketVersioning",
        s3("PUT", "bkt?versioning",
           body=_xml("VersioningConfiguration", "<Status>Suspended</Status>")), versioned=409),
    "lifecycle": Mutation(
        "PutBucketLifecycleConfiguration", "PutLifecycleConfiguration",
        s3("PUT", "bkt?lifecycle", body=_xml(
            "LifecycleConfiguration",
            "<Rule><Status>Enabled</Status><Filter></Filter>"
            "<Expiration><Days>1</Days></Expiration></Rule>"))),
    "delete lifecycle": Mutation(
        "DeleteBucketLifecycle", "PutLifecycleConfiguration", s3("DELETE", "bkt?lifecycle")),
    "replication": Mutation("PutBucketReplication", "PutReplicationConfiguration", _replicate),
    "delete replication": Mutation(
        "DeleteBucketReplication", "PutReplicationConfiguration", s3("DELETE", "bkt?replication")),
    "control tag": Mutation("POST control", "PutBucketTagging", s3(
        "POST", TAGS_PATH, CONTROL,
        _xml("TagResourceRequest", "<Tags><Tag><Key>a</Key><Value>b</Value></Tag></Tags>"))),
    "control untag": Mutation(
        "DELETE control", "PutBucketTagging", s3("DELETE", TAGS_PATH + "?tagKeys=a", CONTROL)),
}
for _name, _flag, _put, _remove, _body in _CONFIGURATIONS:
    S3_BUCKETS[f"put {_flag}"] = Mutation(
        f"Put{_name}", _put, s3("PUT", f"bkt?{_flag}", body=_body))
    if _remove != "-":
        S3_BUCKETS[f"delete {_flag}"] = Mutation(
            f"Delete{_name}", _remove, s3("DELETE", f"bkt?{_flag}"))


def _swift_writes(extra: dict[str, str]) -> dict[str, Mutation]:
    """Return the Swift object writes, each with the `extra` headers."""
    actions = f"{PUT} {DELETE}" if extra else PUT

    def put(send, **options) -> Mutation:
        return Mutation("PUT object", actions, send, grows=True, **options)

    fields = {"x_delete_after": "60"} if extra else {}
    return {
        "put": put(swift("PUT", "bkt/k", extra, b"new")),
        "copy from": put(swift("PUT", "bkt/k", {"x-copy-from": "src/a", **extra})),
        "copy range": put(
            swift("PUT", "bkt/k", {"x-copy-from": "src/a", "range": "bytes=0-1", **extra})),
        "copy": Mutation(
            "COPY object", actions, swift("COPY", "src/a", {"destination": "bkt/k", **extra}),
            grows=True),
        "post": Mutation("POST object", actions, swift(
            "POST", "bkt/k", {"x-object-meta-a": "2", "content-type": "c/d", **extra})),
        "post manifest": Mutation(
            "POST object", actions, swift("POST", "bkt/k", {"x-object-manifest": "src/a", **extra}),
            versioned=409),
        "slo": put(swift("PUT", "bkt/k?multipart-manifest=put", extra, MANIFEST), versioned=409),
        "dlo": put(
            swift("PUT", "bkt/k", {"x-object-manifest": "src/a", **extra}, b"x"), versioned=409),
        "symlink": put(
            swift("PUT", "bkt/k", {"x-symlink-target": "src/a", **extra}), versioned=409),
        "extract": put(swift("PUT", "bkt?extract-archive=tar", extra, _tar)),
        "form": Mutation("POST object", actions, _swift_form(**fields), grows=True),
        "temp url put": put(_temp_url("PUT", extra, b"new")),
        "temp url post": Mutation("POST object", actions, _temp_url("POST", extra)),
    }


SWIFT = {
    **_swift_writes({}),
    **{f"{name}, delete after": row
       for name, row in _swift_writes({"x-delete-after": "60"}).items()},
    **{f"{name}, delete at": row for name, row in _swift_writes({"x-delete-at": "soon"}).items()},
    "copy of an expiring object": Mutation(
        "COPY object", PUT, swift("COPY", "src/expiring", {"destination": "bkt/k"}), grows=True),
    "restore": Mutation("PUT object", PUT, swift("PUT", "bkt/k?version-id={version}"), grows=True),
    "delete": Mutation("DELETE object", DELETE, swift("DELETE", "bkt/k")),
    "temp url delete": Mutation("DELETE object", DELETE, _temp_url("DELETE")),
    "delete version": Mutation(
        "DELETE object", PURGE, swift("DELETE", "bkt/k?version-id={version}"), purges=True),
    "delete as a segment": Mutation(
        "DELETE object", DELETE, swift("DELETE", "src/manifest?multipart-manifest=delete")),
    "bulk delete": Mutation("POST account", DELETE, swift("POST", "?bulk-delete", body=b"bkt/k")),
    "bulk delete container": Mutation(
        "DELETE account", "DeleteBucket", swift("DELETE", "?bulk-delete", body=b"bkt"),
        versioned=409),
    "delete container": Mutation(
        "DELETE container", "DeleteBucket", swift("DELETE", "bkt"), versioned=409),
    "put container": Mutation(
        "PUT container", "PutBucketAcl", swift("PUT", "bkt", {"x-container-read": ".r:*"})),
    "suspend": Mutation(
        "POST container", "PutBucketVersioning",
        swift("POST", "bkt", {"x-versions-enabled": "false"}), versioned=409),
    "versions location": Mutation(
        "POST container", "PutBucketVersioning",
        swift("POST", "bkt", {"x-versions-location": "src"}), versioned=400),
    "history location": Mutation(
        "POST container", "PutBucketVersioning",
        swift("POST", "bkt", {"x-history-location": "src"}), versioned=400),
    "post account": Mutation("POST account", "", swift("POST", "", {"x-account-meta-a": "1"})),
    "put account": Mutation("PUT account", "", swift("PUT", ""), versioned=403),
}
# fmt: on

MUTATIONS = {
    **{f"s3 {name}": row for name, row in (S3_OBJECTS | S3_BUCKETS).items()},
    **{f"swift {name}": row for name, row in SWIFT.items()},
}
