"""Tests of the operator's settings and of S3 request signing for backups."""

from __future__ import annotations

import msgspec
import pytest

from core.aws.s3_signature import Account, headers_for, path_of, signed_url
from core.aws.sigv4 import canonical_query
from core.settings.block_storage import BlockStorageSettings

TARGET = (
    b'{"backup_target": {"endpoint": "https://s3.example.org", "bucket": "backups",'
    b' "access_key": "A", "secret_key": "S"}}'
)


def test_backup_target_is_optional() -> None:
    """By default, backups go to this cloud's object store."""
    assert BlockStorageSettings().backup_target is None
    assert msgspec.json.decode(TARGET, type=BlockStorageSettings).backup_target is not None


@pytest.mark.parametrize(
    "text",
    [
        b"{",
        b'{"unknown": 1}',
        b'{"backup_target": {}}',
        TARGET.replace(b"https:", b"ftp:"),
        TARGET.replace(b"backups", b"Not A Bucket"),
        TARGET.replace(b"s3.example.org", b"u:p@s3.example.org/path"),
    ],
)
def test_invalid_settings_prevent_startup(text: bytes) -> None:
    with pytest.raises(msgspec.MsgspecError):
        msgspec.json.decode(text, type=BlockStorageSettings)


def test_request_signature_matches_aws_example() -> None:
    """The example is AWS's "GET Bucket (List Objects)" request of 24 May 2013."""
    account = Account(
        "AKIAIOSFODNN7EXAMPLE", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", "us-east-1"
    )
    signed_headers = headers_for(
        account,
        "GET",
        "examplebucket.s3.amazonaws.com",
        "/",
        query=canonical_query([("prefix", "J"), ("max-keys", "2")]),
        body=b"",
        now_us=1_369_353_600_000_000,
    )
    assert signed_headers["x-amz-date"] == "20130524T000000Z"
    expected = "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"
    assert signed_headers["Authorization"].endswith(f"Signature={expected}")
    assert path_of("bucket", "a b/ü") == "/bucket/a%20b/%C3%BC"


@pytest.mark.parametrize("port", ["", ":443"])
def test_presigned_url_matches_aws_example(port: str) -> None:
    """The default port is not signed, because clients omit it from the Host header."""
    url = signed_url(
        Account("AKIAIOSFODNN7EXAMPLE", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", "us-east-1"),
        "GET",
        f"https://examplebucket.s3.amazonaws.com{port}",
        "/test.txt",
        query={},
        life_s=86_400,
        now_us=1_369_353_600_000_000,
    )
    assert url.endswith("=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404")
