"""Scoped access keys are limited on every path that accepts a key. boto3 sends the requests."""

from __future__ import annotations

import io
import json
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import boto3
import pytest
import urllib3
from botocore.awsrequest import AWSResponse
from botocore.config import Config
from botocore.exceptions import ClientError

from authd.accounts import sessions
from authd.credential import credentials
from authd.credential.access_keys import cached_key_lookup, get_signer
from core.auth.identity import Identity
from core.auth.identity_wire import KeyReply
from core.http.client import Reply
from core.timestamps import format_seconds
from tests.support.services.console_objects import ConsoleObjectStore
from tests.support.services.iam_harness import IamHarness, Key, document_of

ENDPOINT = "http://localhost"
BUCKETS = ("photos", "photos-private", "reports")
CONFIG = Config(
    signature_version="s3v4",
    retries={"total_max_attempts": 1},
    request_checksum_calculation="when_required",
)


class Member(NamedTuple):
    """A user of the administrator's project."""

    id: str
    token: str


class Cloud(IamHarness):
    """Identity, IAM and S3, with one boto3 client that can sign with any key."""

    def start(self) -> None:
        self.project_id = self.plan.admin_project_id
        self.store = ConsoleObjectStore(self.env, self.authority, "us-east-1")
        self._s3: Any = boto3.client(
            "s3",
            "us-east-1",
            endpoint_url=ENDPOINT,
            aws_access_key_id="unset",
            aws_secret_access_key="unset",
            config=CONFIG,
        )
        self._s3.meta.events.register("before-send", self._send_s3)
        for bucket in BUCKETS:
            self.s3(self.root).create_bucket(Bucket=bucket)
            self.s3(self.root).put_object(Bucket=bucket, Key="one", Body=b"1")
        self.ada = self.member("ada", "member")

    def s3(self, key: Key) -> Any:
        """Return the S3 client, which signs with `key` from now on."""
        signing = self._s3._get_credentials()
        signing.access_key, signing.secret_key, signing.token = key
        return self._s3

    def fetch(self, method: str, url: str, body: bytes = b"", **headers: str) -> Reply:
        target = urlsplit(url)._replace(scheme="", netloc="").geturl()
        reply: Reply = self.run(self.store.call(method, target, body, headers=headers))
        return reply

    def _send_s3(self, request: Any, **_: Any) -> AWSResponse:
        body = request.body.read() if hasattr(request.body, "read") else request.body or b""
        headers = {
            name: value.decode() if isinstance(value, bytes) else value
            for name, value in request.headers.items()
        }
        reply = self.fetch(request.method, request.url, body, **headers)
        raw = urllib3.HTTPResponse(io.BytesIO(reply.body), preload_content=False)
        return AWSResponse(request.url, reply.status, reply.headers, raw)

    def set_role(self, method: str, user_id: str, role: str) -> None:
        [row] = self.admin("GET", f"/v3/roles?name={role}").body["roles"]
        path = f"/v3/projects/{self.project_id}/users/{user_id}/roles/{row['id']}"
        assert self.admin(method, path).status == 204

    def member(self, name: str, role: str) -> Member:
        user_id = self.create("user", name=name, password="a long password")["id"]
        self.set_role("PUT", user_id, role)
        login = self.login(name, "a long password", {"project": {"id": self.project_id}})
        return Member(user_id, login.headers["x-subject-token"])

    def request_key(self, member: Member, **attributes: Any) -> Any:
        body = {"access_key": {"name": "k", "project_id": self.project_id, **attributes}}
        return self.call("POST", f"/v3/users/{member.id}/access_keys", body, token=member.token)

    def key(self, permission: str, member: Member | None = None, **attributes: Any) -> Key:
        reply = self.request_key(member or self.ada, permission=permission, **attributes)
        return Key(reply.body["access_key"]["id"], reply.body["access_key"]["secret"])


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cloud]:
    harness = Cloud(tmp_path_factory.mktemp("scoped"))
    harness.start()
    yield harness
    harness.close()


def error_of(operation: Callable[..., Any], **parameters: Any) -> str:
    """Return the error code of an S3 operation, or "" if it succeeds."""
    try:
        operation(**parameters)
    except ClientError as error:
        return str(error.response["Error"]["Code"])
    return ""


def post_form(cloud: Cloud, key: Key, bucket: str) -> Reply:
    form = cloud.s3(key).generate_presigned_post(bucket, "posted")
    body, content_type = urllib3.encode_multipart_formdata({**form["fields"], "file": ("f", b"x")})
    return cloud.fetch("POST", form["url"], body, **{"Content-Type": content_type})


def get_presigned(cloud: Cloud, key: Key, bucket: str) -> Reply:
    url = cloud.s3(key).generate_presigned_url("get_object", {"Bucket": bucket, "Key": "one"})
    return cloud.fetch("GET", url)


def test_read_write_key_does_daily_work_in_its_bucket(cloud: Cloud) -> None:
    """Like rclone, the test creates the bucket first and sends the ACL `private`."""
    key = cloud.key("read-write", buckets=["photos"])
    s3, target = cloud.s3(key), {"Bucket": "photos", "Key": "new"}
    s3.create_bucket(Bucket="photos", ACL="private")
    s3.put_object(**target, Body=b"x", ACL="private", Tagging="a=b")
    s3.copy_object(**target, CopySource="photos/one")
    upload = {**target, "UploadId": s3.create_multipart_upload(**target)["UploadId"]}
    part = {"ETag": s3.upload_part(**upload, PartNumber=1, Body=b"part")["ETag"], "PartNumber": 1}
    assert len(s3.list_parts(**upload)["Parts"]) == 1
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    assert s3.get_object(**target)["Body"].read() == b"part"
    assert "Errors" not in s3.delete_objects(Bucket="photos", Delete={"Objects": [{"Key": "new"}]})
    assert error_of(s3.get_object, **target) == "NoSuchKey"
    assert post_form(cloud, key, "photos").status == 204
    assert get_presigned(cloud, key, "photos").body == b"1"


def test_list_buckets_shows_only_the_scope(cloud: Cloud) -> None:
    s3 = cloud.s3(cloud.key("read", buckets=["reports", "missing", "photos"]))
    pages = s3.get_paginator("list_buckets").paginate(PaginationConfig={"PageSize": 1})
    assert [[row["Name"] for row in page["Buckets"]] for page in pages] == [["photos"], ["reports"]]
    listed = cloud.s3(cloud.key("read")).list_buckets()["Buckets"]
    assert {row["Name"] for row in listed} >= set(BUCKETS)


def test_other_buckets_are_denied_even_if_their_policy_allows_the_user(cloud: Cloud) -> None:
    other = "photos-private"
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "*"}
    cloud.s3(cloud.root).put_bucket_policy(
        Bucket=other, Policy=json.dumps({"Statement": statement})
    )
    key = cloud.key("read-write", buckets=["photos"])
    s3, target = cloud.s3(key), {"Bucket": "photos", "Key": "stolen"}
    upload = {**target, "UploadId": s3.create_multipart_upload(**target)["UploadId"]}
    assert {
        error_of(s3.list_objects_v2, Bucket=other),
        error_of(s3.get_object, Bucket=other, Key="one"),
        error_of(s3.put_object, Bucket=other, Key="one"),
        error_of(s3.copy_object, **target, CopySource=f"{other}/one"),
        error_of(s3.upload_part_copy, **upload, PartNumber=1, CopySource=f"{other}/one"),
        error_of(s3.create_bucket, Bucket="another"),
    } == {"AccessDenied"}
    assert post_form(cloud, key, other).status == get_presigned(cloud, key, other).status == 403


def test_key_cannot_widen_itself(cloud: Cloud) -> None:
    """The key belongs to an administrator, whose roles would allow everything."""
    trust = document_of(Action="sts:AssumeRole", Principal={"AWS": "*"})
    role = cloud.aws("CreateRole", RoleName="open", AssumeRolePolicyDocument=trust)["Role"]["Arn"]
    key = cloud.key("read-write", cloud.member("root", "admin"))
    s3, bucket = cloud.s3(key), {"Bucket": "reports"}
    assert {
        error_of(s3.put_bucket_policy, **bucket, Policy="{}"),
        error_of(s3.delete_bucket_policy, **bucket),
        error_of(s3.delete_bucket, **bucket),
        error_of(s3.delete_public_access_block, **bucket),
        error_of(s3.put_bucket_acl, **bucket, ACL="public-read"),
        error_of(s3.put_object_acl, **bucket, Key="one", ACL="public-read"),
        error_of(s3.put_object, **bucket, Key="open", ACL="public-read"),
        error_of(s3.create_bucket, Bucket="open", ACL="public-read"),
        cloud.aws("CreateUser", key, UserName="more")["Error"]["Code"],
        cloud.aws("AssumeRole", key, RoleArn=role, RoleSessionName="me")["Error"]["Code"],
    } == {"AccessDenied"}
    assert cloud.aws("GetUser", key)["User"]["UserName"] == "root"


def test_session_keeps_the_scope_and_ends_with_the_key(cloud: Cloud) -> None:
    key = cloud.key("read", buckets=["reports"])
    issued = cloud.aws("GetSessionToken", key)["Credentials"]
    s3 = cloud.s3(Key(issued["AccessKeyId"], issued["SecretAccessKey"], issued["SessionToken"]))
    assert [row["Name"] for row in s3.list_buckets()["Buckets"]] == ["reports"]
    assert error_of(s3.put_object, Bucket="reports", Key="x") == "AccessDenied"
    assert error_of(s3.get_object, Bucket="photos", Key="one") == "AccessDenied"
    cloud.admin("DELETE", f"/v3/users/{cloud.ada.id}/access_keys/{key.access}")
    assert error_of(s3.list_buckets) == "InvalidToken"


@pytest.mark.parametrize("owner_id", ["", "attacker"])
def test_session_of_another_key_with_the_same_id_is_rejected(cloud: Cloud, owner_id: str) -> None:
    """The previous release issues sessions for an EC2 credential that has a scoped key's ID."""
    attacker = Identity(user_id=owner_id, access_key=cloud.key("read").access)
    issued = sessions.issue_session(cloud.authority, KeyReply("secret", attacker), 900)
    s3 = cloud.s3(Key(issued.access, issued.session.secret, issued.token))
    assert error_of(s3.get_object, Bucket="photos", Key="one") == "InvalidToken"


def test_key_is_not_an_ec2_credential(cloud: Cloud) -> None:
    """`get_signer` serves Basic authentication, `/v3/ec2tokens` and `/v3/s3tokens`.

    CloudFormation uses the lookup without IAM. The previous release has only `get_ec2`.
    """
    key = cloud.key("read-write")

    async def get_ec2() -> object:
        async with cloud.database.read() as db:
            return await credentials.get_ec2(db, cloud.authority.vault, key.access)

    assert cloud.run(get_ec2()) is None
    assert cloud.run(get_signer(cloud.authority, key.access)) is None
    assert cloud.run(cached_key_lookup(cloud.authority, iam=False)(key.access, "")) is None
    listed = cloud.admin("GET", f"/v3/users/{cloud.ada.id}/credentials/OS-EC2")
    assert key.access.encode() not in listed.raw
    path = f"/v3/credentials/{credentials.ec2_id(key.access)}"
    for changes in ({"type": "ec2"}, {"blob": "{}"}):
        assert cloud.admin("PATCH", path, {"credential": changes}).status == 400


def test_cached_key_follows_roles_and_deletion(cloud: Cloud) -> None:
    bob = cloud.member("bob", "member")
    key, lookup = cloud.key("read-write", bob), cached_key_lookup(cloud.authority)
    assert "s3:PutObject" in cloud.run(lookup(key.access, "")).policies[0][0]
    cloud.set_role("DELETE", bob.id, "member")
    assert cloud.run(lookup(key.access, "")) is None
    cloud.set_role("PUT", bob.id, "reader")
    assert cloud.run(lookup(key.access, "")) is not None
    assert error_of(cloud.s3(key).put_object, Bucket="reports", Key="x") == "AccessDenied"
    assert get_presigned(cloud, key, "reports").status == 200
    cloud.admin("DELETE", f"/v3/credentials/{credentials.ec2_id(key.access)}")
    assert cloud.run(lookup(key.access, "")) is None


def test_reader_creates_only_read_keys(cloud: Cloud) -> None:
    rita = cloud.member("rita", "reader")
    permissions = ("read", "read-write", "full")
    statuses = [cloud.request_key(rita, permission=name).status for name in permissions]
    assert statuses == [201, 400, 403]
    assert cloud.key("full", rita, console=True) == cloud.key("full", rita, console=True)


@pytest.mark.parametrize(
    "attributes",
    [
        {"permission": "read", "buckets": []},
        {"permission": "read", "buckets": ["*"]},
        {"permission": "read", "buckets": ["photos\n"]},
        {"permission": "read", "expires_at": "2001-01-01"},
        {"permission": "read", "console": True},
        {"permission": "read", "prefix": "a/"},
        {"permission": "full", "buckets": ["photos"]},
        {"permission": "full", "expires_at": "2999-01-01"},
    ],
)
def test_unenforceable_scope_is_rejected(cloud: Cloud, attributes: dict[str, Any]) -> None:
    assert cloud.request_key(cloud.ada, **attributes).status == 400


def test_longest_scope_fits_into_a_policy(cloud: Cloud) -> None:
    buckets = ["reports", *(f"{number:063}" for number in range(99))]
    assert get_presigned(cloud, cloud.key("read-write", buckets=buckets), "reports").status == 200


def test_expired_key_is_rejected_everywhere(cloud: Cloud) -> None:
    key = cloud.key("read-write", expires_at=format_seconds(cloud.env.wall_us() + 200_000_000))
    assert get_presigned(cloud, key, "reports").status == 200
    assert cloud.aws("GetSessionToken", key)["Error"]["Code"] == "AccessDenied"
    cloud.env.advance(200)
    assert error_of(cloud.s3(key).list_buckets) == "ExpiredToken"
    assert b"ExpiredToken" in get_presigned(cloud, key, "reports").body
    assert b"ExpiredToken" in post_form(cloud, key, "reports").body
    assert cloud.aws("GetCallerIdentity", key)["Error"]["Code"] == "ExpiredToken"
