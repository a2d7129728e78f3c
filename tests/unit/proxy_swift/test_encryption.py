"""Encrypted objects through Swift: written by the container's default, read whichever dialect wrote them."""

from __future__ import annotations

import hashlib
import json

import pytest

from proxy.encryption.bucket_default import ATTRIBUTE, BucketEncryption, kept
from proxy.encryption.envelope import CUSTOMER, KMS, Method
from proxy.encryption.store import EncryptedStore, SseParameters
from proxy.swift.app import SwiftFront
from store.record import Draft, ObjectName
from tests.support.encrypted_store import encrypted
from tests.unit.proxy_swift.conftest import Site

TEXT = b"plain text"
MD5 = hashlib.md5(TEXT).hexdigest()


@pytest.fixture(scope="module")
def site():
    """Overrides the package's: its store encrypts; `store` lies below."""
    running = Site(encrypted)
    yield running
    running.stop()


@pytest.fixture(params=["AES256", "aws:kms"])
def box(swift, site, request):
    """A container `c` whose objects are encrypted by default."""
    assert swift("PUT", "c").status == 201
    change = {ATTRIBUTE: kept(BucketEncryption(request.param))}
    site.run(site.store.update_container(swift.account, "c", change))
    return swift


def put_by_s3(site, account: str, method: Method) -> None:
    """As the other dialect writes."""

    async def body():
        yield TEXT

    front: SwiftFront = site.front
    store = front._site.store
    assert isinstance(store, EncryptedStore)
    view = store.with_opaque_tags().for_request(SseParameters(method))
    where = ObjectName(account, "c", "o")
    site.run(view.put_object(where, body(), lambda _: Draft("text/plain", {})))


def test_a_put_is_encrypted_by_the_containers_default(box, site) -> None:
    """Answers, ranges and listings are those of the text; clients compare its MD5."""
    assert box("PUT", "c", "o", body=TEXT).header("etag") == MD5
    assert site.run(site.store.get_object(ObjectName(box.account, "c", "o"))).inline != TEXT
    got = box("GET", "c", "o")
    assert (got.body, got.header("etag")) == (TEXT, MD5)
    assert box("GET", "c", "o", headers={"Range": "bytes=2-4"}).body == TEXT[2:5]
    (row,) = box("GET", "c", query="format=json").json()
    assert (row["bytes"], row["hash"]) == (len(TEXT), MD5)


def test_metadata_and_copies_keep_the_text(box) -> None:
    """A POST, a copy and one onto itself."""
    box("PUT", "c", "o", body=TEXT)
    assert box("POST", "c", "o", headers={"X-Object-Meta-A": "1"}).status == 202
    for name in ("o", "p"):
        answer = box("COPY", "c", "o", headers={"Destination": f"c/{name}"})
        assert answer.status == 201
        assert box("GET", "c", name).body == TEXT


def test_encrypted_segments_make_a_large_object(box) -> None:
    """Segments and the manifest itself are encrypted."""
    for name in ("s1", "s2"):
        box("PUT", "c", name, body=TEXT)
    segments = [{"path": f"c/{name}", "etag": MD5} for name in ("s1", "s2")]
    manifest = json.dumps(segments).encode()
    assert box("PUT", "c", "big", query="multipart-manifest=put", body=manifest).status == 201
    assert box("GET", "c", "big").body == TEXT * 2
    assert box("GET", "c", "big", headers={"Range": "bytes=8-11"}).body == (TEXT * 2)[8:12]


def test_what_s3_encrypted_reads_with_the_md5_that_clients_compare(box, site) -> None:
    """S3 itself shows another tag."""
    put_by_s3(site, box.account, Method(KMS))
    got = box("GET", "c", "o")
    assert (got.body, got.header("etag")) == (TEXT, MD5)
    assert box("COPY", "c", "o", headers={"Destination": "c/o"}).status == 201


def test_an_object_with_a_customers_key_is_described_and_deleted_only(box, site) -> None:
    """Swift has no header for the key: reading and copying is 400."""
    put_by_s3(site, box.account, Method(CUSTOMER, customer_key=b"c" * 32))
    assert box("HEAD", "c", "o").header("content-length") == str(len(TEXT))
    answer = box("GET", "c", "o")
    assert (answer.status, TEXT in answer.body) == (400, False)
    assert box("COPY", "c", "o", headers={"Destination": "c/p"}).status == 400
    assert box("DELETE", "c", "o").status == 204
