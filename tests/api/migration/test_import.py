"""Imports from real MinIO, Garage, SeaweedFS and Ringstack servers."""

from __future__ import annotations

import gzip
import json
import os
import threading
import urllib.request
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from bench.peers import s3 as peers
from proxy.s3.provenance import format_original
from tests.api.migration.stores import (
    AWKWARD,
    ENABLED,
    Minio,
    Service,
    put_multipart,
    statement,
    versions,
)
from tests.support import tool_install
from tests.support.running_cloud import RunningCloud

TOMORROW = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)


def test_damaged_and_unreadable_objects_are_named(
    cloud: RunningCloud, second_cloud: RunningCloud
) -> None:
    source, bucket = Service.of(second_cloud), {"Bucket": "from-ringstack"}
    old, new = source.client(), Service.of(cloud).client()
    old.create_bucket(**bucket)
    cors = [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]
    old.put_bucket_cors(**bucket, CORSConfiguration={"CORSRules": cors})
    for key in (*AWKWARD, "/a//b/../", "line\n\x01"):
        old.put_object(
            **bucket, Key=key, Body=key.encode(), Tagging="a=b", ChecksumAlgorithm="CRC32"
        )
    insecure = {"Bool": {"aws:SecureTransport": "false"}}
    denial = statement("Deny", "*", "from-ringstack*", Principal="*", Condition=insecure)
    old.put_bucket_policy(**bucket, Policy=json.dumps({"Statement": [denial]}))
    put_multipart(old, bucket["Bucket"], "parts")
    old.put_object(**bucket, Key="customer", SSECustomerAlgorithm="AES256", SSECustomerKey="k" * 32)
    wrong = {"x-ringstack-original": format_original(1, "", "0" * 32, None)}
    old.meta.events.register(
        "before-call.s3.PutObject", lambda params, **_: params["headers"].update(wrong)
    )
    old.put_object(**bucket, Key="damaged", Body=os.urandom(400_000))
    output = source.import_into(cloud, "from-ringstack", "--verify", status=1)
    assert "from-ringstack/customer: it is encrypted with a customer's key" in output
    assert "from-ringstack/damaged: its content does not match" in output
    assert "2 problems" in output
    for key in ("customer", "damaged"):
        old.delete_object(**bucket, Key=key)
    assert versions(new, "from-ringstack", contents=True) == versions(
        old, "from-ringstack", contents=True
    )
    assert new.get_bucket_cors(**bucket)["CORSRules"] == cors
    assert new.head_object(**bucket, Key="plain", ChecksumMode="ENABLED")["ChecksumCRC32"]


@pytest.mark.long
def test_versions_locks_and_settings_follow_the_source(
    second_cloud: RunningCloud, minio: Minio
) -> None:
    cloud, source, bucket = second_cloud, minio.service, {"Bucket": "locked"}
    old, new = source.client(), Service.of(cloud).client()
    old.create_bucket(**bucket, ObjectLockEnabledForBucket=True)
    for key in (*AWKWARD, "folder/"):
        for number in range(3):
            old.put_object(**bucket, Key=key, Metadata={"n": f"{number}  x"}, Tagging="a=b+c&d=")
            if number == 1:
                old.delete_object(**bucket, Key=key)
    old.put_object(
        **bucket,
        Key="zip",
        Body=gzip.compress(b"x"),
        ContentEncoding="gzip",
        CacheControl="no-cache",
    )
    old.put_object(**bucket, Key="sse", Body=b"x", ServerSideEncryption="AES256")
    old.put_object(
        **bucket, Key="kms", Body=b"x", ServerSideEncryption="aws:kms", SSEKMSKeyId="old-key"
    )
    put_multipart(old, "locked", "parts")
    put_multipart(old, "locked", "sse-parts", ServerSideEncryption="AES256")
    old.put_object_retention(
        **bucket, Key="parts", Retention={"Mode": "COMPLIANCE", "RetainUntilDate": TOMORROW}
    )
    minio.mc("legalhold", "set", "m/locked/zip")
    minio.mc("retention", "set", "--default", "governance", "3d", "m/locked")
    minio.mc("ilm", "rule", "add", "--expire-days", "300", "m/locked")
    minio.mc("anonymous", "set", "download", "m/locked/plain")
    minio.mc("tag", "set", "m/locked", "team=a")

    assert "encryption-key create old-key" in source.import_into(cloud, "locked", "--dry-run")
    assert "locked" not in [row["Name"] for row in new.list_buckets()["Buckets"]]
    assert "locked/kms" in source.import_into(cloud, "locked", status=1)
    cloud.command("encryption-key", "create", "old-key")
    assert "locked: 1 copied" in source.import_into(cloud, "locked", "--verify")
    assert versions(new, "locked", contents=True) == versions(old, "locked", contents=True)
    assert new.get_bucket_policy_status(**bucket)["PolicyStatus"]["IsPublic"]
    assert new.get_bucket_lifecycle_configuration(**bucket)["Rules"][0]["Expiration"] == {
        "Days": 300
    }
    assert "GOVERNANCE" in str(new.get_object_lock_configuration(**bucket))
    assert new.get_bucket_tagging(**bucket)["TagSet"] == [{"Key": "team", "Value": "a"}]

    minio.mc("legalhold", "clear", "m/locked/zip")
    minio.mc("retention", "set", "governance", "2d", "m/locked/sse")
    minio.mc("tag", "remove", "m/locked/a b+c")
    minio.mc("anonymous", "set", "none", "m/locked/plain")
    minio.mc("rm", "--versions", "--force", "m/locked/plain")
    minio.mc("encrypt", "set", "sse-s3", "m/locked")
    assert "3 updated" in (output := source.import_into(cloud, "locked"))
    assert "4 no longer listed" in output
    assert "4 deleted" in source.import_into(cloud, "locked", "--delete")
    assert versions(new, "locked", contents=True) == versions(old, "locked", contents=True)
    assert "AES256" in str(new.get_bucket_encryption(**bucket))
    with pytest.raises(ClientError, match="NoSuchBucketPolicy"):
        new.get_bucket_policy(**bucket)


@pytest.mark.long
def test_foreign_objects_survive(cloud: RunningCloud, minio: Minio) -> None:
    source, bucket = minio.service, {"Bucket": "shared"}
    old, new = source.client(), Service.of(cloud).client()
    for s3, body, keys in (
        (old, b"old", ["both", "a"]),
        (new, b"new", ["both", "own"]),
    ):
        s3.create_bucket(**bucket)
        for key in keys:
            s3.put_object(**bucket, Key=key, Body=body, Metadata={"odd!name": "1"})
    minio.mc("anonymous", "set", "download", "m/shared")
    output = source.import_into(cloud, "shared", "--delete", status=1)
    assert "shared/both: the destination has an object that was not imported" in output
    assert "shared: policy: the existing bucket has another setting" in output
    assert new.get_object(**bucket, Key="both")["Body"].read() == b"new"
    source.import_into(cloud, "shared", "--delete", "--overwrite")
    assert [key for key, _ in versions(new, "shared")] == ["a", "both", "own"]
    with urllib.request.urlopen(f"{Service.of(cloud).url}/shared/both") as response:
        assert response.read() == b"old"


@pytest.mark.long
@pytest.mark.parametrize("kind", [peers.GaragePeer, peers.SeaweedPeer])
def test_other_services(cloud: RunningCloud, tmp_path: Path, kind: type[peers.S3Peer]) -> None:
    tool_install.program(kind.program, kind.package)
    with kind(tmp_path / "peer") as peer:
        source, bucket = Service(peer.url, peer.access_key, peer.secret_key), kind.program
        old, new = source.client(), Service.of(cloud).client()
        old.create_bucket(Bucket=bucket)
        if is_versioned := kind is not peers.GaragePeer:
            old.put_bucket_versioning(Bucket=bucket, VersioningConfiguration=ENABLED)
        for key in AWKWARD * 2:
            old.put_object(Bucket=bucket, Key=key, Body=os.urandom(9), Metadata={"a": "b"})
        old.delete_object(Bucket=bucket, Key="plain")
        put_multipart(old, bucket, "parts")
        source.import_into(cloud, bucket, "--verify")
        assert "copied" not in source.import_into(cloud, bucket)
        etags = [
            {row["Key"]: row["ETag"] for row in s3.list_objects_v2(Bucket=bucket)["Contents"]}
            for s3 in (old, new)
        ]
        assert etags[0] == etags[1]
        assert not is_versioned or versions(new, bucket) == versions(old, bucket)


def allowed_requests(service: Service, name: str) -> set[tuple[str, ...]]:
    """Return the requests that a key may send, from a fixed set."""
    root, s3 = (
        service.client(),
        service._replace(access_key=name, secret_key=f"{name}-secret").client(),
    )
    allowed = set()
    for bucket in ("team", "vault"):
        for key in ("open/a", "secret/a", "homer/a"):
            target = {
                "Key": key,
                "VersionId": root.put_object(Bucket=bucket, Key=key, Tagging="a=b")["VersionId"],
            }
            for action, parameters in (
                ("copy_object", {"Key": f"{key}-copy", "CopySource": f"{bucket}/{key}"}),
                ("head_object", {"Key": f"{key}-missing"}),
                ("put_object", {"Key": key, "Tagging": "a=b"}),
                ("put_object_tagging", {"Key": key, "Tagging": {"TagSet": []}}),
                *(
                    (action, {"Key": key})
                    for action in ("get_object", "put_object", "delete_object")
                ),
                *(
                    (action, target)
                    for action in ("get_object", "get_object_tagging", "delete_object")
                ),
                *(
                    (action, {"Prefix": key})
                    for action in ("list_objects_v2", "list_object_versions")
                ),
                *((action, {}) for action in ("get_bucket_versioning", "delete_bucket_lifecycle")),
            ):
                try:
                    getattr(s3, action)(Bucket=bucket, **parameters)
                    allowed.add((bucket, key, action, *parameters))
                except ClientError as error:
                    if error.response["ResponseMetadata"]["HTTPStatusCode"] != 403:
                        allowed.add((bucket, key, action, error.response["Error"]["Code"]))
            # As in Amazon S3, a caller that may list a key also gets its 404.
            if (bucket, key, "list_objects_v2", "Prefix") in allowed:
                allowed.discard((bucket, key, "head_object", "404"))
    return allowed


@pytest.mark.long
def test_users_have_the_same_permissions(cloud: RunningCloud, minio: Minio) -> None:
    minio.mc("mb", "--with-versioning", "m/team", "m/vault")
    minio.mc("anonymous", "set", "download", "m/vault/open")
    minio.add_user(
        "writer",
        statement("Allow", "*", "team/*"),
        statement("Deny", "GetObject DeleteObject", "team/secret/*"),
    )
    minio.add_user("broad", statement("Allow", "*", "*"), statement("Deny", "*", "vault/*"))
    own_prefix = {"StringLike": {"s3:prefix": ["${aws:username}/*"]}}
    minio.add_user(
        "homer",
        statement("Allow", "GetObject PutObject", "*/${aws:username}/*"),
        statement("Allow", "ListBucket", "team", Condition=own_prefix),
    )
    minio.add_user("former", statement("Allow", "*", "*"))
    minio.mc("admin", "user", "disable", "m", "former")
    minio.mc("admin", "group", "add", "m", "uploaders", "homer")
    minio.mc("admin", "policy", "attach", "m", "writeonly", "--group", "uploaders")
    limit = ("--policy", minio.policy_file(statement("Allow", "GetObject", "*")))
    keys = {
        "limited": ("writer", *limit),
        "heir": ("homer", "--expiry", f"{TOMORROW + timedelta(9):%F}"),
        "rooted": (minio.access_key,),
    }
    for name, options in keys.items():
        minio.mc(
            "admin",
            "user",
            "svcacct",
            "add",
            "m",
            *options,
            "--access-key",
            name,
            "--secret-key",
            f"{name}-secret",
        )
    cloud.run("openstack", "project", "create", "moved")
    options = "team", "vault", "--project", "moved", "--root-key", "--iam"
    minio.service.import_into(cloud, *options, minio.export())
    moved = minio.service._replace(url=Service.of(cloud).url)
    for name in ("writer", "broad", "homer", "former", *keys):
        assert allowed_requests(moved, name) == allowed_requests(minio.service, name), name
    with pytest.raises(ClientError, match="AccessDenied"):
        moved.client().put_object(Bucket="team", Key="public", ACL="public-read")

    minio.mc("admin", "user", "remove", "m", "writer")
    minio.mc("admin", "group", "disable", "m", "uploaders")
    moved.client().create_bucket(Bucket="not-imported")
    minio.service.import_into(cloud, "--overwrite", *options, minio.export())
    for name in ("writer", "limited", "homer"):
        assert allowed_requests(moved, name) == allowed_requests(minio.service, name), name
    with pytest.raises(ClientError, match="AccessDenied"):
        moved.client().list_objects_v2(Bucket="not-imported")


@pytest.mark.long
def test_nothing_goes_missing_unreported(cloud: RunningCloud, tmp_path: Path) -> None:
    with Minio(tmp_path / "minio") as minio:
        source, export = minio.service, minio.export()
        minio.mc("mb", "m/removed", "m/nested")
        source.client().put_object(Bucket="nested", Key="a/b")
        source.import_into(cloud)
        source.client().put_object(Bucket="nested", Key="a")
        minio.mc("rb", "m/removed")
        output = source.import_into(cloud, "--delete", status=1)
        assert "removed: the source no longer has this bucket" in output
        assert "nested/a/b: the source hides it" in output
        minio.add_user(
            "weak",
            statement("Allow", "Get* List*", "*"),
            statement("Deny", "GetObjectTagging", "*"),
        )
        weak = source._replace(access_key="weak", secret_key="weak-secret")
        output = weak.import_into(cloud, "nested", "--iam", export, "--root-key", status=1)
        assert "may not read the tagging" in output
        assert "weak is not MinIO's root user" in output


class FaultySource(BaseHTTPRequestHandler):
    """An S3 service with keys that cannot be stored, and objects that change or end halfway."""

    def do_GET(self) -> None:
        keys = "x" * 1025, "nul%00", "latin%E9", "changed", "cut", "good"
        fields = (
            "<LastModified>2020-01-01T00:00:00Z</LastModified><ETag>e</ETag><Size>900000</Size>"
        )
        rows = "".join(f"<Contents><Key>{key}</Key>{fields}</Contents>" for key in keys)
        head = "<IsTruncated>false</IsTruncated><EncodingType>url</EncodingType>"
        listing = f"<ListBucketResult>{head}{rows}</ListBucketResult>".encode()
        body = listing if "?" in self.path else bytes(900_000)
        self.send_response(200)
        self.send_header("ETag", "other" if self.path.endswith("changed") else "e")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body[:500_000] if self.path.endswith("cut") else body)


@pytest.mark.long
def test_the_faults_of_a_source_are_named_and_store_nothing(cloud: RunningCloud) -> None:
    with ThreadingHTTPServer(("127.0.0.1", 0), FaultySource) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        source = Service(f"http://127.0.0.1:{server.server_port}", "key", "secret")
        output = source.import_into(cloud, "faulty", status=1)
        server.shutdown()
    assert output.count("a key must have at most") == 3
    assert "faulty/changed: it changed in the source" in output
    assert "faulty/cut: the server ended the connection too early" in output
    assert list(versions(Service.of(cloud).client(), "faulty")) == [("good", "Versions")]
