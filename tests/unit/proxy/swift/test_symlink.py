"""Tests for Swift symlinks: following, listing, static links and invalid targets."""

from __future__ import annotations

import hashlib

import pytest

EMPTY_MD5 = hashlib.md5(b"").hexdigest()


@pytest.fixture
def box(swift):
    swift("PUT", "c")
    swift(
        "PUT", "c", "target", body=b"hello", headers={"Content-Type": "t/x", "X-Object-Meta-A": "1"}
    )
    return swift


def put_symlink(box, name, target, **headers):
    http_headers = {key.replace("_", "-"): value for key, value in headers.items()}
    return box("PUT", "c", name, body=b"", headers={"X-Symlink-Target": target, **http_headers})


def test_symlink_reads_as_its_target(box):
    assert put_symlink(box, "l", "c/target").status == 201
    for method in ("GET", "HEAD"):
        response = box(method, "c", "l")
        assert response.status == 200
        assert response.header("content-type") == "t/x"
        assert response.header("x-object-meta-a") == "1"
        assert response.header("content-location") == box.at("c", "target")
    assert box("GET", "c", "l").body == b"hello"
    assert box("GET", "c", "l", headers={"Range": "bytes=1-2"}).body == b"el"
    link_response = box("GET", "c", "l", query="symlink=get")
    assert (link_response.body, link_response.header("x-symlink-target")) == (b"", "c/target")
    assert link_response.header("content-type") == "application/symlink"
    assert link_response.header("etag") == EMPTY_MD5


def test_listing_shows_symlink_fields(box):
    put_symlink(box, "l", "c/target")
    put_symlink(box, "s", "c/target", X_Symlink_Target_Etag=hashlib.md5(b"hello").hexdigest())
    rows = {row["name"]: row for row in box("GET", "c", query="format=json").json()}
    assert rows["l"]["symlink_path"] == box.at("c", "target")
    assert (rows["l"]["bytes"], rows["l"]["hash"]) == (0, EMPTY_MD5)
    assert rows["s"]["symlink_etag"] == hashlib.md5(b"hello").hexdigest()
    assert rows["s"]["symlink_bytes"] == 5
    assert rows["s"]["content_type"] == "t/x"
    assert "symlink_path" not in rows["target"]


def test_long_cyclic_and_broken_symlink_chains_fail(box):
    put_symlink(box, "l1", "c/target")
    put_symlink(box, "l2", "c/l1")
    put_symlink(box, "l3", "c/l2")
    assert box("GET", "c", "l2").body == b"hello"
    assert box("GET", "c", "l3").status == 409
    put_symlink(box, "x", "c/y")
    put_symlink(box, "y", "c/x")
    assert box("GET", "c", "x").status == 409
    put_symlink(box, "broken", "c/none")
    response = box("GET", "c", "broken")
    assert (response.status, response.header("content-location")) == (404, box.at("c", "none"))


def test_static_symlink_requires_matching_etag(box):
    etag = hashlib.md5(b"hello").hexdigest()
    assert put_symlink(box, "s", "c/target", X_Symlink_Target_Etag="bad").status == 409
    assert put_symlink(box, "s", "c/none", X_Symlink_Target_Etag=etag).status == 409
    assert put_symlink(box, "s", "c/target", X_Symlink_Target_Etag=f'"{etag}"').status == 201
    assert box("GET", "c", "s").body == b"hello"
    box("PUT", "c", "target", body=b"other")
    assert box("GET", "c", "s").status == 409


@pytest.mark.parametrize(
    ("target", "status"),
    [("c", 412), ("/c/o", 412), ("c/", 412), ("%ff/o", 412), ("c/l", 400), ("c/a%2Fb", 201)],
)
def test_symlink_target_validation(box, target, status):
    assert put_symlink(box, "l", target).status == status


def test_symlink_rejects_body_and_redirects_post(box):
    assert box("PUT", "c", "l", body=b"x", headers={"X-Symlink-Target": "c/target"}).status == 400
    put_symlink(box, "l", "c/target")
    response = box("POST", "c", "l", headers={"X-Object-Meta-B": "2"})
    assert (response.status, response.header("location")) == (307, box.at("c", "target"))
    assert box("HEAD", "c", "l", query="symlink=get").header("x-object-meta-b") == "2"
    assert box("POST", "c", "target", headers={"X-Symlink-Target": "c/x"}).status == 400


def test_copy_follows_symlink_unless_symlink_get_is_set(box):
    put_symlink(box, "l", "c/target")
    box("COPY", "c", "l", headers={"Destination": "c/plain"})
    assert box("HEAD", "c", "plain").header("content-location") is None
    assert box("GET", "c", "plain").body == b"hello"
    box("COPY", "c", "l", query="symlink=get", headers={"Destination": "c/l2"})
    assert box("GET", "c", "l2", query="symlink=get").header("x-symlink-target") == "c/target"


def test_deleting_a_link_keeps_the_target(box):
    put_symlink(box, "l", "c/target")
    assert box("DELETE", "c", "l").status == 204
    assert box("GET", "c", "target").body == b"hello"
