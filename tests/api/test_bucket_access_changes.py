"""Tests that a closed or replaced bucket is closed for running requests and on every proxy."""

from __future__ import annotations

import http.client
import json
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit

import pytest

from tests.api.sdk_clients import client
from tests.support.running_cloud import RunningCloud

pytestmark = [pytest.mark.slow, pytest.mark.long]


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningCloud]:
    running = RunningCloud(tmp_path_factory.mktemp("proxies") / "data")
    running.up("--proxies", "3")
    yield running
    running.end()


def connect(cloud: RunningCloud) -> http.client.HTTPConnection:
    return http.client.HTTPConnection(urlsplit(cloud.env["AWS_ENDPOINT_URL"]).netloc, timeout=120)


def create_public_bucket(s3: Any, name: str) -> None:
    s3.create_bucket(Bucket=name)
    actions, resource = ["s3:GetObject", "s3:PutObject"], f"arn:aws:s3:::{name}/*"
    statement = {"Effect": "Allow", "Principal": "*", "Action": actions, "Resource": resource}
    s3.put_bucket_policy(Bucket=name, Policy=json.dumps({"Statement": [statement]}))


def replace_bucket(s3: Any, name: str) -> None:
    s3.delete_bucket(Bucket=name)
    s3.create_bucket(Bucket=name)


CLOSERS = {
    "replaced": replace_bucket,
    "without-policy": lambda s3, name: s3.delete_bucket_policy(Bucket=name),
    "blocked": lambda s3, name: s3.put_public_access_block(
        Bucket=name, PublicAccessBlockConfiguration={"RestrictPublicBuckets": True}
    ),
}


@pytest.mark.parametrize("name", CLOSERS)
def test_no_proxy_serves_a_closed_bucket(cloud: RunningCloud, name: str) -> None:
    s3, readers = client(cloud, "s3"), [connect(cloud) for _ in range(12)]

    def read_everywhere() -> set[bytes]:
        for reader in readers:
            reader.request("GET", f"/{name}/secret")
        return {reader.getresponse().read() for reader in readers}

    create_public_bucket(s3, name)
    read_everywhere()
    CLOSERS[name](s3, name)
    s3.put_object(Bucket=name, Key="secret", Body=b"private")
    assert all(b"AccessDenied" in body for body in read_everywhere())


def test_anonymous_upload_does_not_end_in_a_new_bucket(cloud: RunningCloud) -> None:
    s3, stranger = client(cloud, "s3"), connect(cloud)
    create_public_bucket(s3, "uploads")
    stranger.request(
        "PUT", "/uploads/key", headers={"Content-Length": "1", "Expect": "100-continue"}
    )
    assert b"100 Continue" in stranger.sock.recv(1000)  # The upload has been authorized.
    replace_bucket(s3, "uploads")
    s3.put_object(Bucket="uploads", Key="key", Body=b"private")
    stranger.send(b"x")
    assert stranger.getresponse().status == 404
    assert s3.get_object(Bucket="uploads", Key="key")["Body"].read() == b"private"


def test_listings_omit_the_owner_name_for_strangers(cloud: RunningCloud) -> None:
    s3, stranger = client(cloud, "s3"), connect(cloud)
    s3.create_bucket(Bucket="listed", ACL="public-read")
    s3.put_object(Bucket="listed", Key="key")
    for query in ("", "?versions"):
        stranger.request("GET", f"/listed{query}")
        body = stranger.getresponse().read()
        assert (b"<Owner>" in body, b"DisplayName" in body) == (True, False)
