"""Temporary keys at the S3 front: their token comes in a header, a query or a form, and has to be theirs."""

from __future__ import annotations

from urllib.parse import urlsplit

import boto3
import pytest
import requests
from botocore.config import Config
from botocore.exceptions import ClientError

from proxy.caller import AccessKey
from tests.unit.proxy_s3.site import Site

ACCESS, SECRET, TOKEN = "ASIAEXAMPLE00000000A", "temporary/secret+", "sealed+/="


@pytest.fixture(scope="module")
def site():
    running = Site()
    gate = running.front._gate
    gate.keys[f"{ACCESS}/{TOKEN}"] = AccessKey(SECRET, gate._credentials.identity)
    gate.keys[f"{ACCESS}/old"] = AccessKey(SECRET, gate._credentials.identity, ends_us=1)
    running.client().create_bucket(Bucket="box")
    running.client().put_object(Bucket="box", Key="k", Body=b"hello")
    yield running
    running.stop()


def client(site, token, version="s3v4"):
    """Somebody with a temporary key."""
    return boto3.client(
        "s3",
        endpoint_url=f"http://{site.host}",
        aws_access_key_id=ACCESS,
        aws_secret_access_key=SECRET,
        aws_session_token=token,
        region_name="us-east-1",
        config=Config(signature_version=version, s3={"addressing_style": "path"}),
    )


@pytest.mark.parametrize("version", ["s3v4", "s3"])
def test_a_temporary_key_signs_with_its_token(site, version):
    """In headers and in a presigned URL, by both versions of the signature."""
    s3 = client(site, TOKEN, version)
    assert s3.get_object(Bucket="box", Key="k")["Body"].read() == b"hello"
    url = s3.generate_presigned_url("get_object", Params={"Bucket": "box", "Key": "k"})
    assert requests.get(url, timeout=10).content == b"hello"
    assert "oken" in urlsplit(url).query


def test_a_form_has_the_token_among_its_fields(site):
    """The form's policy has to name it, as every field."""
    post = client(site, TOKEN).generate_presigned_post("box", "form")
    files = {"file": b"from a page"}
    assert (
        requests.post(post["url"], data=post["fields"], files=files, timeout=10).status_code == 204
    )
    post["fields"]["x-amz-security-token"] = "other"
    answer = requests.post(post["url"], data=post["fields"], files=files, timeout=10)
    assert "<Code>InvalidToken</Code>" in answer.text


@pytest.mark.parametrize(
    ("token", "code"),
    [("other", "InvalidToken"), ("old", "ExpiredToken"), (None, "InvalidAccessKeyId")],
)
def test_a_token_must_be_of_the_key_and_not_be_over(site, token, code):
    """A temporary key without one is no key."""
    with pytest.raises(ClientError) as caught:
        client(site, token).get_object(Bucket="box", Key="k")
    assert caught.value.response["Error"]["Code"] == code


def test_a_lasting_key_has_no_token(site):
    """One that comes with it is not ignored."""
    answer = site.call("GET", "/box/k", headers={"x-amz-security-token": "x"})
    assert (answer.status, answer.code) == (400, "InvalidToken")
