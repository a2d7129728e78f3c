"""Tests of S3 session tokens in headers, queries and forms."""

from __future__ import annotations

from urllib.parse import urlsplit

import boto3
import pytest
import requests
from botocore.config import Config
from botocore.exceptions import ClientError

from core.aws.caller import AccessKey
from tests.unit.proxy.s3.s3_harness import S3Harness

ACCESS, SECRET, TOKEN = "ASIAEXAMPLE00000000A", "temporary/secret+", "sealed+/="


@pytest.fixture(scope="module")
def harness():
    running = S3Harness()
    authenticator = running.front._authenticator
    authenticator.keys[f"{ACCESS}/{TOKEN}"] = AccessKey(SECRET, authenticator._credentials.identity)
    authenticator.keys[f"{ACCESS}/old"] = AccessKey(
        SECRET, authenticator._credentials.identity, expires_us=1
    )
    running.client().create_bucket(Bucket="box")
    running.client().put_object(Bucket="box", Key="k", Body=b"hello")
    yield running
    running.stop()


def client(harness, token, version="s3v4"):
    """Return an S3 client with a temporary key and this session token."""
    return boto3.client(
        "s3",
        endpoint_url=f"http://{harness.host}",
        aws_access_key_id=ACCESS,
        aws_secret_access_key=SECRET,
        aws_session_token=token,
        region_name="us-east-1",
        config=Config(signature_version=version, s3={"addressing_style": "path"}),
    )


@pytest.mark.parametrize("version", ["s3v4", "s3"])
def test_a_temporary_key_signs_with_its_token(harness, version):
    """Headers and presigned URLs work with both signature versions."""
    s3 = client(harness, TOKEN, version)
    assert s3.get_object(Bucket="box", Key="k")["Body"].read() == b"hello"
    url = s3.generate_presigned_url("get_object", Params={"Bucket": "box", "Key": "k"})
    assert requests.get(url, timeout=10).content == b"hello"
    assert "oken" in urlsplit(url).query


def test_a_form_has_the_token_among_its_fields(harness):
    """The form's policy must list the token, like every other field."""
    post = client(harness, TOKEN).generate_presigned_post("box", "form")
    files = {"file": b"from a page"}
    assert (
        requests.post(post["url"], data=post["fields"], files=files, timeout=10).status_code == 204
    )
    post["fields"]["x-amz-security-token"] = "other"
    response = requests.post(post["url"], data=post["fields"], files=files, timeout=10)
    assert "<Code>InvalidToken</Code>" in response.text


@pytest.mark.parametrize(
    ("token", "code"),
    [("other", "InvalidToken"), ("old", "ExpiredToken"), (None, "InvalidAccessKeyId")],
)
def test_session_token_must_match_the_key_and_not_be_expired(harness, token, code):
    """A temporary key without a token is treated as unknown."""
    with pytest.raises(ClientError) as caught:
        client(harness, token).get_object(Bucket="box", Key="k")
    assert caught.value.response["Error"]["Code"] == code


def test_permanent_key_with_a_session_token_is_rejected(harness):
    response = harness.call("GET", "/box/k", headers={"x-amz-security-token": "x"})
    assert (response.status, response.code) == (400, "InvalidToken")
