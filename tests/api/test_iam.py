"""Tests of IAM, STS and the object store through the AWS CLI with one endpoint."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import requests

from tests.support import load_clock
from tests.support.running_cloud import RunningCloud

DENIED = "AccessDenied"
TIMEOUT_S = 30.0


def aws(cloud: RunningCloud, *arguments: str, key: Any = None) -> Any:
    """Run an `aws` command and return its output, or its error text if it fails."""
    env_prefix = () if key is None else ("env", *key)
    result = cloud.run(*env_prefix, "aws", *arguments, check=False)
    if result.returncode:
        return result.stderr
    return json.loads(result.stdout) if result.stdout.startswith(("{", "[")) else result.stdout


def key_environment(credentials: Any) -> tuple[str, ...]:
    """Return the `NAME=VALUE` environment assignments for an access key."""
    names = {
        "AccessKeyId": "AWS_ACCESS_KEY_ID",
        "SecretAccessKey": "AWS_SECRET_ACCESS_KEY",
        "SessionToken": "AWS_SESSION_TOKEN",
    }
    return tuple(
        f"{name}={credentials[field]}" for field, name in names.items() if field in credentials
    )


def policy(**statement: Any) -> str:
    return json.dumps(
        {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Resource": "*", **statement}]}
    )


@pytest.fixture(scope="module")
def reports(cloud: RunningCloud, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create a bucket with `public/one` and `secret/two`, and return a local file."""
    path = tmp_path_factory.mktemp("iam") / "one"
    path.write_text("hello")
    aws(cloud, "s3", "mb", "s3://reports")
    for key in ("public/one", "secret/two"):
        aws(cloud, "s3", "cp", str(path), f"s3://reports/{key}")
    return path


@pytest.fixture(scope="module")
def reader(cloud: RunningCloud, reports: Path) -> Any:
    """The key of a user that may list and read one prefix of one bucket."""
    aws(cloud, "iam", "create-user", "--user-name", "reader")
    aws(
        *(cloud, "iam", "put-user-policy", "--user-name", "reader", "--policy-name", "one"),
        *(
            "--policy-document",
            policy(Action="s3:GetObject", Resource="arn:aws:s3:::reports/public/*"),
        ),
    )
    listing = policy(
        Action="s3:ListBucket",
        Resource="arn:aws:s3:::reports",
        Condition={"StringLike": {"s3:prefix": "public/*"}},
    )
    created = aws(
        cloud, "iam", "create-policy", "--policy-name", "listing", "--policy-document", listing
    )
    arn = created["Policy"]["Arn"]
    aws(cloud, "iam", "attach-user-policy", "--user-name", "reader", "--policy-arn", arn)
    return key_environment(
        aws(cloud, "iam", "create-access-key", "--user-name", "reader")["AccessKey"]
    )


def test_user_can_read_only_one_prefix(cloud: RunningCloud, reader: Any, reports: Path) -> None:
    """All other S3 and IAM requests are denied."""
    assert "one" in aws(cloud, "s3", "ls", "s3://reports/public/", key=reader)
    assert aws(cloud, "s3", "cp", "s3://reports/public/one", "-", key=reader) == "hello"
    for denied_command in (
        ("s3", "ls"),
        ("s3", "ls", "s3://reports"),
        ("s3", "cp", str(reports), "s3://reports/public/new"),
        ("s3", "rm", "s3://reports/public/one"),
        ("s3", "mb", "s3://mine"),
        ("iam", "list-users"),
        ("iam", "create-access-key", "--user-name", "reader"),
    ):
        assert DENIED in aws(cloud, *denied_command, key=reader), denied_command
    assert "403" in aws(cloud, "s3", "cp", "s3://reports/secret/two", "-", key=reader)
    assert aws(cloud, "sts", "get-caller-identity", key=reader)["Arn"].endswith(":user/reader")


def test_temporary_keys_inherit_parent_permissions(cloud: RunningCloud, reader: Any) -> None:
    """The session token works in headers and in a presigned URL."""
    session = aws(cloud, "sts", "get-session-token", key=reader)["Credentials"]
    key = key_environment(session)
    assert aws(cloud, "s3", "cp", "s3://reports/public/one", "-", key=key) == "hello"
    assert "403" in aws(cloud, "s3", "cp", "s3://reports/secret/two", "-", key=key)
    url = aws(cloud, "s3", "presign", "s3://reports/public/one", key=key).strip()
    assert requests.get(url, timeout=TIMEOUT_S).text == "hello"
    without_token = tuple(assignment for assignment in key if "TOKEN" not in assignment)
    assert "403" in aws(cloud, "s3", "cp", "s3://reports/public/one", "-", key=without_token)


def test_assumed_role_grants_its_permissions(cloud: RunningCloud, reader: Any) -> None:
    """A trusted user gets the role's permissions in place of the user's."""
    arn = aws(cloud, "sts", "get-caller-identity", key=reader)["Arn"]
    trust = {"Effect": "Allow", "Principal": {"AWS": arn}, "Action": "sts:AssumeRole"}
    document = json.dumps({"Version": "2012-10-17", "Statement": [trust]})
    role = aws(
        *(cloud, "iam", "create-role", "--role-name", "auditor"),
        *("--assume-role-policy-document", document),
    )["Role"]["Arn"]
    aws(
        *(cloud, "iam", "attach-role-policy", "--role-name", "auditor"),
        *("--policy-arn", "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess"),
    )
    assume_role = ("sts", "assume-role", "--role-arn", role, "--role-session-name", "audit")
    key = key_environment(aws(cloud, *assume_role, key=reader)["Credentials"])
    assert aws(cloud, "s3", "cp", "s3://reports/secret/two", "-", key=key) == "hello"
    assert DENIED in aws(cloud, "s3", "rm", "s3://reports/secret/two", key=key)


@pytest.fixture(scope="module")
def partner(cloud: RunningCloud) -> Any:
    """The key of another project's manager."""

    def openstack(*arguments: str) -> Any:
        return json.loads(cloud.run("openstack", *arguments, "-f", "json").stdout)

    project = openstack("project", "create", "partner")["id"]
    user = openstack("user", "create", "partner", "--password", "open-sesame")["id"]
    cloud.run("openstack", "role", "add", "--project", project, "--user", user, "manager")
    credential = openstack("ec2", "credentials", "create", "--project", project, "--user", user)
    return key_environment(
        {"AccessKeyId": credential["access"], "SecretAccessKey": credential["secret"]}
    )


def test_cross_account_access_needs_both_policies(
    cloud: RunningCloud, reports: Path, partner: Any
) -> None:
    """Both the bucket policy and the user's policy must allow the request."""
    aws(cloud, "iam", "create-user", "--user-name", "guest", key=partner)
    created = aws(cloud, "iam", "create-access-key", "--user-name", "guest", key=partner)
    guest = key_environment(created["AccessKey"])
    arn = aws(cloud, "sts", "get-caller-identity", key=guest)["Arn"]
    bucket_policy = policy(
        Principal={"AWS": arn}, Action="s3:GetObject", Resource="arn:aws:s3:::reports/public/*"
    )
    aws(cloud, "s3api", "put-bucket-policy", "--bucket", "reports", "--policy", bucket_policy)
    path = ("s3", "cp", "s3://reports/public/one", "-")
    assert "403" in aws(cloud, *path, key=guest)
    assert "403" in aws(cloud, *path, key=partner)
    put = ("iam", "put-user-policy", "--user-name", "guest", "--policy-name", "p")
    aws(cloud, *put, "--policy-document", policy(Action="s3:*"), key=partner)
    wait_until(lambda: aws(cloud, *path, key=guest) == "hello")
    assert "403" in aws(cloud, "s3", "cp", "s3://reports/secret/two", "-", key=guest)


def wait_until(condition: Callable[[], bool]) -> None:
    """Retry until the condition holds. The time limit includes the commands' run time."""
    deadline = load_clock.now_s() + TIMEOUT_S
    while not condition():
        assert load_clock.now_s() < deadline


def test_revoked_permission_takes_effect_promptly(cloud: RunningCloud, reader: Any) -> None:
    """A deleted policy stops granting access within a few seconds."""
    path = ("s3", "cp", "s3://reports/public/one", "-")
    assert aws(cloud, *path, key=reader) == "hello"
    aws(cloud, "iam", "delete-user-policy", "--user-name", "reader", "--policy-name", "one")
    wait_until(lambda: "403" in aws(cloud, *path, key=reader))
