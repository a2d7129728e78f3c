"""Tests of HTML form uploads: signatures, limits, redirects and framing."""

from __future__ import annotations

import hmac
import time

import pytest

from core.http.server import Request
from proxy.traffic import BUCKET_CONTEXT_KEY

KEY = "secret"


@pytest.fixture
def box(swift):
    swift("PUT", "c")
    swift("POST", headers={"X-Account-Meta-Temp-Url-Key": KEY})
    return swift


def signed_fields(box, path, *, key=KEY, digest="sha256", **overrides):
    fields = {
        "redirect": "",
        "max_file_size": "100000",
        "max_file_count": "2",
        "expires": str(int(time.time()) + 60),
        **{name: str(value) for name, value in overrides.items()},
    }
    text = "\n".join([path, *fields.values()])
    fields["signature"] = hmac.new(key.encode(), text.encode(), digest).hexdigest()
    return fields


def post_form(box, path, fields, files, boundary="XyZ", **headers):
    lines = []
    for name, value in fields.items():
        lines += [f"--{boundary}", f'Content-Disposition: form-data; name="{name}"', "", value]
    body = "\r\n".join(lines).encode()
    for index, (name, data, *content_type) in enumerate(files):
        head = f'Content-Disposition: form-data; name="file{index}"; filename="{name}"'
        extra = f"\r\nContent-Type: {content_type[0]}" if content_type else ""
        body += f"\r\n--{boundary}\r\n{head}{extra}\r\n\r\n".encode() + data
    body += f"\r\n--{boundary}--\r\n".encode()
    request_headers = {"Content-Type": f"multipart/form-data; boundary={boundary}", **headers}
    return box.request("POST", path, request_headers, body)


@pytest.mark.parametrize("digest", ["sha1", "sha256", "sha512"])
def test_files_of_a_signed_form_are_stored(box, digest):
    path = box.at("c", "up/")
    files = [("a.txt", b"alpha", "text/plain"), ("ü b", b"\r\n--Xy not" * 3000)]
    response = post_form(box, path, signed_fields(box, path, digest=digest), files)
    assert (response.status, response.text) == (201, "201 Created")
    assert box("GET", "c", "up/a.txt").body == b"alpha"
    assert box("HEAD", "c", "up/a.txt").header("content-type") == "text/plain"
    assert box("GET", "c", "up/ü b").body == b"\r\n--Xy not" * 3000


def test_type_encoding_and_expiry_come_from_fields(box):
    path = box.at("c", "p")
    fields = signed_fields(box, path)
    fields.update({"content-type": "a/b", "content-encoding": "gzip", "x_delete_after": "100"})
    assert post_form(box, path, fields, [("f", b"")]).status == 201
    head = box("HEAD", "c", "pf")
    assert head.header("content-type") == "a/b"
    assert head.header("content-encoding") == "gzip"
    assert int(head.header("x-delete-at")) > time.time()


def test_redirect_includes_status(box):
    path = box.at("c")
    fields = signed_fields(box, path, redirect="http://page.example/done?x=1")
    response = post_form(box, path, fields, [("f", b"1")])
    assert response.status == 303
    assert response.header("location") == "http://page.example/done?x=1&status=201&message="
    fields = signed_fields(box, path, redirect="http://page.example/", max_file_size=2)
    response = post_form(box, path, fields, [("g", b"123")])
    assert response.header("location").endswith("?status=413&message=max_file_size%20exceeded")
    assert box("HEAD", "c", "g").status == 404


def test_unsigned_form_is_not_metered(box, harness):
    """An unsigned form is redirected like a valid upload, but no account is metered for it."""
    body = b'--b\r\nContent-Disposition: form-data; name="redirect"\r\n\r\nhttp://x/\r\n--b--\r\n'
    request = Request(
        "POST", box.at("c"), "", {b"content-type": b"multipart/form-data; boundary=b"}
    )
    request.body.feed(body)
    request.body.finish()
    assert harness.run(harness.front.handle(request)).status == 303
    assert BUCKET_CONTEXT_KEY not in request.context


def test_invalid_forms_are_rejected(box):
    path = box.at("c", "p")
    file = [("f", b"123")]

    def status(fields, files=file, at=path, **headers):
        return post_form(box, at, fields, files, **headers).status

    valid_fields = signed_fields(box, path)
    assert status(signed_fields(box, path, key="wrong")) == 401
    assert status({**valid_fields, "max_file_size": "999999"}) == 401
    assert status({**valid_fields, "signature": ""}) == 401
    assert status({**valid_fields, "signature": "é"}) == 401
    assert status({k: v for k, v in valid_fields.items() if k != "signature"}) == 401
    assert status(signed_fields(box, path, expires=1)) == 401
    assert status(signed_fields(box, path, expires="soon")) == 400
    assert status(valid_fields, at=box.at("c", "q")) == 401
    assert status(valid_fields, at=box.at("d", "p")) == 401
    assert status(valid_fields, []) == 400
    assert status(signed_fields(box, path, max_file_size=2)) == 413
    assert status(signed_fields(box, path, max_file_count=0)) == 400
    assert box("GET", "c").body == b""
    assert status(signed_fields(box, path, max_file_count=1), [("a", b"1"), ("b", b"2")]) == 400
    assert box("GET", "c").body == b"pa\n"


def test_malformed_form_bodies_return_400(box):
    path = box.at("c", "p")
    headers = {"Content-Type": "multipart/form-data; boundary=b"}
    for body in (b"", b"nonsense", b"--b", b"--b\r\n" + b"x" * 20_000, b"--b\r\nX: y\r\n\r\nabc"):
        assert box.request("POST", path, headers, body).status == 400, body[:20]
    assert box.request("POST", path, {"Content-Type": "multipart/form-data"}, b"").status == 400
    assert box.request("POST", path, headers, b"--b--").status == 400


def test_container_key_is_valid_only_for_its_container(box):
    box("POST", "c", headers={"X-Container-Meta-Temp-Url-Key": "inner"})
    box("PUT", "d")
    path = box.at("c", "p")
    assert post_form(box, path, signed_fields(box, path, key="inner"), [("f", b"1")]).status == 201
    other = box.at("d", "p")
    assert (
        post_form(box, other, signed_fields(box, other, key="inner"), [("f", b"1")]).status == 401
    )
