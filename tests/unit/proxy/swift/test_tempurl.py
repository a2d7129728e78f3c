"""Tests for temporary URLs: scope, expiry and hidden metadata."""

from __future__ import annotations

import base64
import hmac
import time
from urllib.parse import quote

import pytest

KEY = "secret"


@pytest.fixture
def box(swift):
    swift("PUT", "c")
    swift(
        "PUT",
        "c",
        "dir/ü x",
        body=b"hello",
        headers={"X-Object-Meta-A": "1", "X-Object-Meta-Public-B": "2"},
    )
    swift("POST", headers={"X-Account-Meta-Temp-Url-Key": KEY})
    return swift


def temp_url_query(
    box,
    method="GET",
    name="dir/ü x",
    *,
    expires=None,
    key=KEY,
    digest="sha256",
    prefix=None,
    ip=None,
    spell=None,
    container="c",
):
    expires = int(time.time()) + 60 if expires is None else expires
    path = f"/v1/{box.account}/{container}/{name if prefix is None else prefix}"
    path = path if prefix is None else f"prefix:{path}"
    text = f"{method}\n{expires}\n{path}"
    if ip:
        text = f"ip={ip}\n{text}"
    mac = hmac.new(key.encode(), text.encode(), digest)
    sig = mac.hexdigest()
    if spell:
        sig = f"{digest}:{spell(mac.digest()).decode()}"
    fields = {
        "temp_url_sig": sig,
        "temp_url_expires": expires,
        "temp_url_prefix": prefix,
        "temp_url_ip_range": ip,
    }
    return "&".join(f"{k}={quote(str(v), safe='')}" for k, v in fields.items() if v is not None)


def temp_url_request(box, q, method="GET", name="dir/ü x", **options):
    return box(method, "c", name, query=q, token=False, **options)


@pytest.mark.parametrize("digest", ["sha1", "sha256", "sha512"])
def test_signature_grants_one_method_on_one_object(box, digest):
    q = temp_url_query(box, digest=digest)
    response = temp_url_request(box, q)
    assert (response.status, response.body) == (200, b"hello")
    assert (
        response.header("content-disposition")
        == "attachment; filename=\"%C3%BC x\"; filename*=UTF-8''%C3%BC x"
    )
    assert response.header("expires").endswith("GMT")
    assert response.header("x-object-meta-a") is None
    assert response.header("x-object-meta-public-b") == "2"
    assert temp_url_request(box, q, "HEAD").status == 200
    assert temp_url_request(box, q, "PUT", body=b"x").status == 401
    assert temp_url_request(box, q, "DELETE").status == 401
    assert temp_url_request(box, q, name="other").status == 401
    assert (
        temp_url_request(box, temp_url_query(box, spell=base64.b64encode, digest=digest)).status
        == 200
    )
    assert (
        temp_url_request(
            box, temp_url_query(box, spell=base64.urlsafe_b64encode, digest=digest)
        ).status
        == 200
    )


def test_invalid_temp_urls_return_401(box):
    expired = temp_url_query(box, expires=int(time.time()) - 1)
    valid = temp_url_query(box)
    bad = [
        expired,
        temp_url_query(box, key="wrong"),
        valid.replace("temp_url_sig=", "temp_url_sig=0"),
        valid.partition("&")[0],
        valid.partition("&")[2],
        "temp_url_sig=&temp_url_expires=",
        "temp_url_sig=zz&temp_url_expires=99999999999",
        "temp_url_sig=md5:AAAA&temp_url_expires=99999999999",
        valid + "9",
    ]
    for q in bad:
        response = temp_url_request(box, q)
        assert (response.status, response.text) == (401, "401 Unauthorized: Temp URL invalid\n"), q
    assert box("GET", "c", query=valid, token=False).status == 401
    assert box("GET", query=valid, token=False).status == 401
    # A valid token does not compensate for a bad signature.
    assert box("GET", "c", "dir/ü x", query=expired).status == 401


def test_expiry_accepts_iso_8601(box):
    expires_s = int(time.time()) + 3600
    text = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(expires_s))
    q = temp_url_query(box, expires=expires_s).replace(
        f"temp_url_expires={expires_s}", f"temp_url_expires={quote(text)}"
    )
    assert temp_url_request(box, q).status == 200


def test_prefix_signature_covers_matching_objects(box):
    q = temp_url_query(box, prefix="dir/")
    assert temp_url_request(box, q).body == b"hello"
    assert temp_url_request(box, q, name="else").status == 401
    assert temp_url_request(box, temp_url_query(box, prefix="")).status == 200


def test_ip_range_restricts_clients(box):
    assert temp_url_request(box, temp_url_query(box, ip="127.0.0.0/8")).status == 200
    assert temp_url_request(box, temp_url_query(box, ip="127.0.0.1")).status == 200
    assert temp_url_request(box, temp_url_query(box, ip="10.0.0.0/8")).status == 401
    assert temp_url_request(box, temp_url_query(box, ip="nonsense")).status == 401
    forged = {"X-Forwarded-For": "10.0.0.1"}
    assert temp_url_request(box, temp_url_query(box, ip="10.0.0.0/8"), headers=forged).status == 401


def test_content_disposition_filename(box):
    q = temp_url_query(box)

    def disposition(extra):
        return temp_url_request(box, q + extra).header("content-disposition")

    assert (
        disposition("&filename=a%22b") == "attachment; filename=\"a%22b\"; filename*=UTF-8''a%22b"
    )
    assert disposition("&inline") == "inline"
    assert disposition("&inline&filename=x") == "inline; filename=\"x\"; filename*=UTF-8''x"
    assert "\n" not in disposition("&filename=a%0d%0aX-Evil:%201")


def test_put_url_allows_only_plain_uploads(box):
    q = temp_url_query(box, "PUT", "new")
    assert temp_url_request(box, q, "PUT", "new", body=b"data").status == 201
    assert box("GET", "c", "new").body == b"data"
    assert temp_url_request(box, q, "GET", "new").status == 401
    for header in ("X-Object-Manifest", "X-Symlink-Target"):
        assert (
            temp_url_request(box, q, "PUT", "new", body=b"", headers={header: "c/x"}).status == 400
        )


def test_container_key_grants_only_its_container(box):
    box("PUT", "d")
    box("PUT", "d", "s", body=b"there")
    box("PUT", "c", "dyn", body=b"", headers={"X-Object-Manifest": "d/s"})
    box("PUT", "c", "link", body=b"", headers={"X-Symlink-Target": "d/s"})
    box("POST", "c", headers={"X-Container-Meta-Temp-Url-Key-2": "inner"})
    assert temp_url_request(box, temp_url_query(box, key="inner")).status == 200
    for name in ("dyn", "link"):
        assert temp_url_request(box, temp_url_query(box, name=name), name=name).body == b"there"
        assert (
            temp_url_request(box, temp_url_query(box, name=name, key="inner"), name=name).status
            == 401
        )
    q = temp_url_query(box, "PUT", "new", key="inner")
    copy = {"X-Copy-From": "d/s", "Content-Length": "0"}
    assert temp_url_request(box, q, "PUT", "new", headers=copy).status == 401


def test_other_parameters_are_ignored(box):
    """Extra query parameters cannot widen the scope of a signature."""
    box("PUT", "c", "slo", query="multipart-manifest=put", body=b'[{"path": "/c/dir/\xc3\xbc x"}]')
    q = temp_url_query(box, "DELETE", "slo") + "&multipart-manifest=delete"
    assert temp_url_request(box, q, "DELETE", "slo").status == 204
    assert box("GET", "c", "dir/ü x").status == 200
