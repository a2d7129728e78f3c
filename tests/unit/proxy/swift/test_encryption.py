"""Tests of encrypted objects through the Swift API.

Writes use the container's default encryption. Reads work for objects written through either API.
"""

from __future__ import annotations

import hashlib
import json

import pytest

from proxy.encryption.bucket_default import ATTRIBUTE, BucketEncryption, encode_default
from proxy.encryption.envelope import CUSTOMER, KMS, Method
from proxy.encryption.store import EncryptedStore
from proxy.encryption.view import SseParameters
from proxy.swift.app import SwiftApi
from store.record import Draft, ObjectName
from tests.support.encrypted_store import encrypted
from tests.unit.proxy.swift.conftest import SwiftServer

PLAINTEXT = b"plain text"
MD5 = hashlib.md5(PLAINTEXT).hexdigest()


@pytest.fixture(scope="module")
def harness():
    """Override the package fixture with an encrypting harness.

    Its `store` attribute is the underlying store, below the encryption layer.
    """
    running = SwiftServer(encrypted)
    yield running
    running.stop()


@pytest.fixture(params=["AES256", "aws:kms"])
def box(swift, harness, request):
    """Create a container `c` with default encryption."""
    assert swift("PUT", "c").status == 201
    change = {ATTRIBUTE: encode_default(BucketEncryption(request.param))}
    harness.run(harness.store.update_container(swift.account, "c", change))
    return swift


def put_as_s3(harness, account: str, method: Method) -> None:
    """Write the encrypted object `c/o` in the same way as the S3 API."""

    async def body():
        yield PLAINTEXT

    swift_api: SwiftApi = harness.front
    store = swift_api._context.store
    assert isinstance(store, EncryptedStore)
    view = store.with_opaque_tags().for_request(SseParameters(method))
    object_name = ObjectName(account, "c", "o")
    harness.run(view.put_object(object_name, body(), lambda _: Draft("text/plain", {})))


def test_put_uses_container_default_encryption(box, harness) -> None:
    """Responses, ranges and listings describe the plaintext, because clients compare its MD5."""
    assert box("PUT", "c", "o", body=PLAINTEXT).header("etag") == MD5
    assert (
        harness.run(harness.store.get_object(ObjectName(box.account, "c", "o"))).inline != PLAINTEXT
    )
    response = box("GET", "c", "o")
    assert (response.body, response.header("etag")) == (PLAINTEXT, MD5)
    assert box("GET", "c", "o", headers={"Range": "bytes=2-4"}).body == PLAINTEXT[2:5]
    (row,) = box("GET", "c", query="format=json").json()
    assert (row["bytes"], row["hash"]) == (len(PLAINTEXT), MD5)


def test_post_and_copy_preserve_plaintext(box) -> None:
    """The object stays readable after a POST, a copy onto itself and a copy to a new name."""
    box("PUT", "c", "o", body=PLAINTEXT)
    assert box("POST", "c", "o", headers={"X-Object-Meta-A": "1"}).status == 202
    for name in ("o", "p"):
        response = box("COPY", "c", "o", headers={"Destination": f"c/{name}"})
        assert response.status == 201
        assert box("GET", "c", name).body == PLAINTEXT


def test_large_object_with_encrypted_segments_is_readable(box) -> None:
    """Both the segments and the manifest are encrypted."""
    for name in ("s1", "s2"):
        box("PUT", "c", name, body=PLAINTEXT)
    segments = [{"path": f"c/{name}", "etag": MD5} for name in ("s1", "s2")]
    manifest = json.dumps(segments).encode()
    assert box("PUT", "c", "big", query="multipart-manifest=put", body=manifest).status == 201
    assert box("GET", "c", "big").body == PLAINTEXT * 2
    assert box("GET", "c", "big", headers={"Range": "bytes=8-11"}).body == (PLAINTEXT * 2)[8:12]


def test_s3_encrypted_object_has_plaintext_md5_as_etag(box, harness) -> None:
    """Swift clients compare the plaintext MD5, although S3 reports a different ETag."""
    put_as_s3(harness, box.account, Method(KMS))
    response = box("GET", "c", "o")
    assert (response.body, response.header("etag")) == (PLAINTEXT, MD5)
    assert box("COPY", "c", "o", headers={"Destination": "c/o"}).status == 201


def test_customer_key_object_allows_only_head_and_delete(box, harness) -> None:
    """Swift has no header for the customer key, so GET and COPY return 400."""
    put_as_s3(harness, box.account, Method(CUSTOMER, customer_key=b"c" * 32))
    assert box("HEAD", "c", "o").header("content-length") == str(len(PLAINTEXT))
    response = box("GET", "c", "o")
    assert (response.status, PLAINTEXT in response.body) == (400, False)
    assert box("COPY", "c", "o", headers={"Destination": "c/p"}).status == 400
    assert box("DELETE", "c", "o").status == 204
