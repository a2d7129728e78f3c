"""Tests that unusual real-world Swift requests all receive a response."""

from __future__ import annotations

import hmac
import http.client
import io
import tarfile
import time

import pytest

from proxy.swift import quota
from proxy.swift.protocol.errors import SwiftError
from store.record import Draft, ObjectName, PartMark
from tests.support.stalled_client import stall

KEY = "secret"


@pytest.fixture
def box(swift):
    swift("PUT", "c")
    swift("POST", headers={"X-Account-Meta-Temp-Url-Key": KEY})
    return swift


def test_stalled_upload_returns_408(box, harness):
    """python-swiftclient retries a segment after 408 but gives up after 400."""
    connection = http.client.HTTPConnection("127.0.0.1", harness.port, timeout=20)
    connection.putrequest("PUT", box.at("c", "slow"))
    connection.putheader("X-Auth-Token", box.token)
    connection.putheader("Content-Length", "100")
    connection.endheaders(b"half")
    harness.run(stall(harness.server))
    assert connection.getresponse().status == 408
    connection.close()
    assert box("GET", "c", "slow").status == 404


def test_temp_url_expiry_may_exceed_year_9999(box):
    """A JavaScript timestamp in milliseconds gives a URL valid for 50,000 years."""
    box("PUT", "c", "o", body=b"hello")
    expires = int(time.time() * 1000)
    text = f"GET\n{expires}\n/v1/{box.account}/c/o"
    sig = hmac.new(KEY.encode(), text.encode(), "sha256").hexdigest()
    query = f"temp_url_sig={sig}&temp_url_expires={expires}"
    response = box("GET", "c", "o", query=query, token=False)
    assert (response.status, response.body) == (200, b"hello")
    assert response.header("expires") == "Fri, 31 Dec 9999 23:59:59 GMT"


def test_form_post_rejects_content_type_invalid_as_header(box):
    """An object with such a content type could never be downloaded."""
    path, expires = box.at("c", "p"), int(time.time()) + 60
    text = f"{path}\n\n9\n1\n{expires}"
    fields = {
        "max_file_size": 9,
        "max_file_count": 1,
        "expires": expires,
        "signature": hmac.new(KEY.encode(), text.encode(), "sha256").hexdigest(),
        "content-type": "text/html\r\nX-Evil: 1",
        'file"; filename="f': "x",
    }
    lines = [
        f'--b\r\nContent-Disposition: form-data; name="{n}"\r\n\r\n{v}' for n, v in fields.items()
    ]
    body = "\r\n".join([*lines, "--b--\r\n"]).encode()
    headers = {"Content-Type": "multipart/form-data; boundary=b"}
    assert box.request("POST", path, headers, body).status == 400
    assert box("GET", "c", "pf").status == 404


def test_repeated_container_put_respects_metadata_limit(box):
    for start in (0, 50):
        headers = {f"X-Container-Meta-N{n}": "v" for n in range(start, start + 50)}
        response = box("PUT", "c", headers=headers)
    assert response.status == 400
    assert box("HEAD", "c").header("x-container-meta-n0") == "v"
    assert box("PUT", "c", headers={"X-Container-Meta-N0": ""}).status == 202


def test_part_of_s3_multipart_object_can_be_copied(box, harness):
    marks = (PartMark(1, 2, "a" * 32), PartMark(2, 3, "b" * 32))

    async def body():
        yield b"hello"

    object_name = ObjectName(box.account, "c", "parts")
    draft = Draft("t/x", {}, etag="c" * 32 + "-2", parts=marks)
    harness.run(harness.store.put_object(object_name, body(), lambda _: draft))
    headers = {"Destination": "c/second"}
    assert box("COPY", "c", "parts", query="part-number=2", headers=headers).status == 201
    assert box("GET", "c", "second").body == b"llo"
    assert box("COPY", "c", "parts", query="part-number=3", headers=headers).status == 416


@pytest.mark.parametrize(
    ("kind", "pax"),
    [(tarfile.GNUTYPE_SPARSE, {}), (tarfile.REGTYPE, {"GNU.sparse.major": "1"})],
)
def test_archive_extraction_rejects_sparse_files(box, kind, pax):
    """`tar --sparse` stores a map of the holes before the data, which would corrupt the object."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.PAX_FORMAT) as tar:
        info = tarfile.TarInfo("disk")
        info.type, info.size, info.pax_headers = kind, 4, pax
        tar.addfile(info, io.BytesIO(b"0\n0\n"))
    response = box("PUT", "c", query="extract-archive=tar", body=buffer.getvalue())
    assert "sparse" in response.text
    assert box("GET", "c").text == ""


def test_unparsable_quota_is_rejected():
    """Such a quota was once stored, after which uploads to the account got no response."""
    assert quota.parse_quota(b" 4096 ") == "4096"
    with pytest.raises(SwiftError, match="Invalid bytes quota"):
        quota.parse_quota(b"9" * 5000)
