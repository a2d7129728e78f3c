"""Tests of copying plain objects: COPY and PUT forms, metadata, conditions, names."""

from __future__ import annotations

import hashlib

import pytest

from store.record import Draft, ObjectName


@pytest.fixture
def box(swift):
    swift("PUT", "c")
    swift("PUT", "d")
    swift(
        "PUT",
        "c",
        "ü 1",
        body=b"hello",
        headers={"Content-Type": "t/x", "X-Object-Meta-A": "1", "Content-Encoding": "gzip"},
    )
    return swift


COPY_FROM = {"X-Copy-From": "c/%C3%BC%201", "Content-Length": "0"}


@pytest.mark.parametrize("spelling", ["COPY", "PUT", "COPY /", "PUT raw"])
def test_copy_preserves_data_and_metadata(box, spelling):
    if spelling.startswith("COPY"):
        slash = "/" if spelling.endswith("/") else ""
        response = box("COPY", "c", "ü 1", headers={"Destination": f"{slash}d/o"})
    else:
        source = "c/ü 1" if spelling.endswith("raw") else COPY_FROM["X-Copy-From"]
        response = box("PUT", "d", "o", headers={**COPY_FROM, "X-Copy-From": source})
    assert response.status == 201
    assert response.header("etag") == hashlib.md5(b"hello").hexdigest()
    assert response.header("x-copied-from") == "c/%C3%BC%201"
    assert response.header("x-copied-from-account") == box.account
    assert response.header("x-copied-from-last-modified").endswith("GMT")
    assert response.header("x-object-meta-a") == "1"
    copied = box("GET", "d", "o")
    assert copied.body == b"hello"
    assert copied.header("content-type") == "t/x"
    assert copied.header("x-object-meta-a") == "1"
    assert copied.header("content-encoding") == "gzip"


def test_request_metadata_overrides_source_metadata(box):
    headers = {
        "Destination": "d/o",
        "X-Object-Meta-A": "2",
        "X-Object-Meta-B": "3",
        "Content-Type": "n/t",
    }
    box("COPY", "c", "ü 1", headers=headers)
    head = box("HEAD", "d", "o")
    assert head.header("x-object-meta-a") == "2"
    assert head.header("x-object-meta-b") == "3"
    assert head.header("content-type") == "n/t"


def test_fresh_metadata_drops_source_metadata(box):
    headers = {"Destination": "d/o", "X-Fresh-Metadata": "true", "X-Object-Meta-B": "3"}
    box("COPY", "c", "ü 1", headers=headers)
    head = box("HEAD", "d", "o")
    assert head.header("x-object-meta-a") is None
    assert head.header("x-object-meta-b") == "3"
    assert head.header("content-type") == "t/x"


def test_a_copy_onto_itself_changes_metadata(box):
    box("COPY", "c", "ü 1", headers={"Destination": "c/%C3%BC%201", "X-Object-Meta-A": "9"})
    response = box("GET", "c", "ü 1")
    assert (response.body, response.header("x-object-meta-a")) == (b"hello", "9")


def test_copy_across_accounts(box):
    other_account = box.account + "x"
    headers = {"Destination": "d/o", "Destination-Account": other_account}
    assert box("COPY", "c", "ü 1", headers=headers).status == 404
    token = {"X-Auth-Token": box.token}
    box.request("PUT", f"/v1/{other_account}/d", token)
    assert box("COPY", "c", "ü 1", headers=headers).status == 201
    assert box.request("GET", f"/v1/{other_account}/d/o", token).body == b"hello"
    copy_from_headers = {
        "X-Copy-From": "d/o",
        "X-Copy-From-Account": other_account,
        "Content-Length": "0",
    }
    assert box("PUT", "c", "back", headers=copy_from_headers).status == 201


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({}, 412),
        ({"Destination": "d"}, 412),
        ({"Destination": "d/"}, 412),
        ({"Destination": "//d/o"}, 412),
        ({"Destination": "%ff/o"}, 412),
        ({"Destination": "d/%00"}, 412),
        ({"Destination": "nope/o"}, 404),
        ({"Destination": "d/" + "o" * 1025}, 400),
        ({"Destination": "d/o", "Destination-Account": ""}, 412),
        ({"Destination": "d/o", "Destination-Account": "a/b"}, 412),
        ({"Destination": "d/o", "If-None-Match": "5d41402abc4b2a76b9719d911017c592"}, 304),
        ({"Destination": "d/o", "If-Match": "nope"}, 412),
        ({"Destination": "d/o", "Range": "bytes=9-"}, 416),
        ({"Destination": "d/o", "X-Object-Meta-A": "v" * 257}, 400),
    ],
)
def test_invalid_copy_is_rejected_and_writes_nothing(box, headers, status):
    assert box("COPY", "c", "ü 1", headers=headers).status == status
    assert box("GET", "d", "o").status == 404


def test_copy_validates_source_body_and_if_none_match(box):
    assert box("COPY", "c", "nope", headers={"Destination": "d/o"}).status == 404
    assert box("COPY", "nope", "o", headers={"Destination": "d/o"}).status == 404
    source = {"X-Copy-From": COPY_FROM["X-Copy-From"]}
    assert box("PUT", "d", "o", headers=source, body=b"x").status == 400
    assert box("PUT", "d", "o", headers={**COPY_FROM, "X-Copy-From": "x"}).status == 412
    assert box("PUT", "d", "o", headers={**COPY_FROM, "If-None-Match": "*"}).status == 201
    assert box("PUT", "d", "o", headers={**COPY_FROM, "If-None-Match": "*"}).status == 412


def test_copy_preserves_s3_tags_and_checksum(box, harness):
    """The copy drops the source's upload ID, and with X-Fresh-Metadata it also drops the tags."""
    preserved = {
        "s3:tags": "team=blue",
        "s3:checksum-crc32": "NhCmhg==",
        "s3:checksum-type": "FULL_OBJECT",
    }
    draft = Draft("t/x", {**preserved, "s3:upload-id": "0" * 32})

    async def body():
        yield b"hello"

    source = ObjectName(box.account, "c", "s3")
    harness.run(harness.store.put_object(source, body(), lambda _: draft))

    def copy_and_get_attributes(**headers):
        box("COPY", "c", "s3", headers={"Destination": "d/o", **headers})
        stored = harness.run(harness.store.get_object(ObjectName(box.account, "d", "o")))
        return dict(stored.record.attributes)

    assert copy_and_get_attributes() == preserved
    assert "s3:tags" not in copy_and_get_attributes(**{"X-Fresh-Metadata": "true"})
