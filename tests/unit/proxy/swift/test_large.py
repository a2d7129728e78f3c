"""Tests of static and dynamic large objects, which read as concatenated segments."""

from __future__ import annotations

import base64
import hashlib
import json

import pytest

from proxy.large_objects import DEPTH_MAX
from store.object_lock import BUCKET, BucketLock, bucket_attribute


def md5(data: bytes) -> str:
    return hashlib.md5(data).hexdigest()


SEGMENTS = {"a": b"a" * 100_000, "b": b"b" * 70_000, "e": b"e"}


@pytest.fixture
def box(swift):
    assert swift("PUT", "c").status == 201
    assert swift("PUT", "s").status == 201
    for name, data in SEGMENTS.items():
        assert swift("PUT", "s", name, body=data).status == 201
    return swift


def put_manifest(box, name, items, query="multipart-manifest=put", **headers):
    return box("PUT", "c", name, query=query, body=json.dumps(items).encode(), headers=headers)


def put_static_large_object(box, name="big"):
    items = [{"path": f"/s/{n}", "etag": md5(d), "size_bytes": len(d)} for n, d in SEGMENTS.items()]
    return put_manifest(box, name, items)


FULL_BODY = b"".join(SEGMENTS.values())
ETAG = md5("".join(md5(d) for d in SEGMENTS.values()).encode())


def test_static_large_object_concatenates_segments(box):
    response = put_static_large_object(box)
    assert (response.status, response.header("etag")) == (201, f'"{ETAG}"')
    response = box("GET", "c", "big")
    assert response.status == 200
    assert response.body == FULL_BODY
    head = box("HEAD", "c", "big")
    assert head.header("content-length") == str(len(FULL_BODY))
    assert head.header("etag") == f'"{ETAG}"'
    assert head.header("x-static-large-object") == "True"
    raw = box("GET", "c", "big", query="multipart-manifest=get")
    assert head.header("x-manifest-etag") == raw.header("etag") == md5(raw.body)
    assert raw.header("content-type") == "application/json; charset=utf-8"
    first = raw.json()[0]
    assert first["name"] == "/s/a"
    assert first["hash"] == md5(SEGMENTS["a"])
    assert first["bytes"] == 100_000
    listed = [row for row in box("GET", "c", query="format=json").json() if row["name"] == "big"]
    assert listed[0]["bytes"] == len(FULL_BODY)
    assert listed[0]["slo_etag"] == f'"{ETAG}"'
    assert listed[0]["hash"] == md5(raw.body)


def test_the_raw_manifest_can_be_put_again(box):
    put_static_large_object(box)
    raw = box("GET", "c", "big", query="multipart-manifest=get&format=raw")
    assert put_manifest(box, "again", raw.json()).header("etag") == f'"{ETAG}"'


@pytest.mark.parametrize(
    ("span", "start", "end"),
    [
        ("0-9", 0, 10),
        ("99999-100000", 99_999, 100_001),
        ("-2", 169_999, 170_001),
        ("170000-", 170_000, 170_001),
    ],
)
def test_ranges_cross_segments(box, span, start, end):
    put_static_large_object(box)
    response = box("GET", "c", "big", headers={"Range": f"bytes={span}"})
    assert response.status == 206
    assert response.body == FULL_BODY[start:end]
    assert response.header("content-range") == f"bytes {start}-{end - 1}/{len(FULL_BODY)}"


def test_multiple_ranges_of_static_large_object(box):
    put_static_large_object(box)
    response = box("GET", "c", "big", headers={"Range": "bytes=99999-100000,170000-170000"})
    assert response.status == 206
    assert b"\r\n\r\nab\r\n" in response.body
    assert b"\r\n\r\ne\r\n" in response.body
    assert len(response.body) == int(response.header("content-length"))


def test_manifest_supports_ranges_inline_data_and_nesting(box):
    put_static_large_object(box)
    items = [
        {"data": base64.b64encode(b"<<").decode()},
        {"path": "/c/big", "range": "99998-100001"},
        {"path": "/s/e"},
        {"path": "c/big", "range": "-3"},
        {"data": base64.b64encode(b">>").decode()},
    ]
    response = put_manifest(box, "mixed", items)
    assert response.status == 201
    assert box("GET", "c", "mixed").body == b"<<aabbebbe>>"
    assert box("GET", "c", "mixed", headers={"Range": "bytes=1-4"}).body == b"<aab"
    expected = md5(
        (
            md5(b"<<") + f"{ETAG}:99998-100001;" + md5(b"e") + f"{ETAG}:169998-170000;" + md5(b">>")
        ).encode()
    )
    assert response.header("etag") == f'"{expected}"'


@pytest.mark.parametrize(
    ("items", "message"),
    [
        ({}, "Manifest must be a list.\n"),
        ([1], "Index 0: not a JSON object\n"),
        ([{}], "Index 0: expected keys to include one of 'data' or 'path'\n"),
        ([{"path": "/s/a", "teag": 1}], 'Index 0: extraneous keys "teag"\n'),
        ([{"path": 1}], 'Index 0: "path" must be a string\n'),
        (
            [{"path": "/s"}],
            (
                "Index 0: path does not refer to an object. Path must be of the form "
                "/container/object.\n"
            ),
        ),
        ([{"path": "/s/a", "size_bytes": "x"}], "Index 0: invalid size_bytes\n"),
        (
            [{"path": "/s/a", "size_bytes": 0}, {"path": "/s/a"}],
            "Index 0: too small; each segment must be at least 1 byte.\n",
        ),
        ([{"path": "/c/big"}], "Index 0: manifest must not include itself as a segment\n"),
        ([{"path": "/s/a", "range": "x"}], "Index 0: invalid range\n"),
        ([{"path": "/s/a", "range": "1-2,3-4"}], "Index 0: multiple ranges (only one allowed)\n"),
        ([{"path": "/s/a", "size_bytes": 5, "range": "9-"}], "Index 0: unsatisfiable range\n"),
        ([{"data": "!"}], "Index 0: data must be valid base64\n"),
        ([{"data": ""}], "Index 0: too small; each segment must be at least 1 byte.\n"),
        ([{"data": "eHg="}], "Inline data segments require at least one object-backed segment.\n"),
    ],
)
def test_invalid_manifest_error_identifies_the_item(box, items, message):
    response = put_manifest(box, "big", items)
    assert (response.status, response.text) == (400, message)


def test_each_mismatched_segment_is_reported(box):
    items = [
        {"path": "/s/none"},
        {"path": "/s/a", "etag": "not it"},
        {"path": "/s/b", "size_bytes": 1},
        {"path": "/s/b", "range": "70000-"},
    ]
    response = put_manifest(box, "big", items, Accept="application/json")
    assert response.status == 400
    assert response.json()["Errors"] == [
        ["/s/none", "404 Not Found"],
        ["/s/a", "Etag Mismatch"],
        ["/s/b", "Size Mismatch"],
        ["/s/b", "Unsatisfiable Range"],
    ]
    assert put_manifest(box, "big", items).text.startswith("Errors:\n/s/none, 404 Not Found\n")
    assert b"<object><name>/s/none</name>" in put_manifest(box, "b", items, Accept="text/xml").body


def test_an_etag_on_the_manifest_is_verified(box):
    items = [{"path": "/s/e"}]
    assert put_manifest(box, "big", items, ETag=md5(md5(b"e").encode())).status == 201
    assert put_manifest(box, "big", items, ETag="nope").status == 422
    assert put_manifest(box, "big", items, ETag=f'"{md5(md5(b"e").encode())}"').status == 201


def test_heartbeat_upload_returns_202_with_report(box):
    query = "multipart-manifest=put&heartbeat=on"
    response = put_manifest(box, "big", [{"path": "/s/e"}], query=query, Accept="application/json")
    assert response.status == 202
    assert response.json()["Response Status"] == "201 Created"
    response = put_manifest(box, "big", [{"path": "/s/x"}], query=query, Accept="application/json")
    assert response.status == 202
    assert response.json()["Response Status"] == "400 Bad Request"


def test_changed_segment_returns_409_or_aborts_a_started_response(box):
    put_static_large_object(box)
    box("PUT", "s", "a", body=b"x" * 100_000)
    assert box("GET", "c", "big").status == 409
    box("PUT", "s", "a", body=SEGMENTS["a"])
    box("DELETE", "s", "e")
    with pytest.raises(Exception, match=r"Incomplete|Connection"):
        box("GET", "c", "big")


def test_conditions_use_the_static_objects_etag(box):
    put_static_large_object(box)
    assert box("GET", "c", "big", headers={"If-None-Match": f'"{ETAG}"'}).status == 304
    assert box("GET", "c", "big", headers={"If-Match": ETAG}).status == 200
    assert box("HEAD", "c", "big", headers={"If-Match": "nope"}).status == 412


def test_parts_can_be_read_by_number(box):
    put_static_large_object(box)
    response = box("GET", "c", "big", query="part-number=2")
    assert (response.status, response.body) == (206, SEGMENTS["b"])
    assert response.header("x-parts-count") == "3"
    assert response.header("content-range") == f"bytes 100000-169999/{len(FULL_BODY)}"
    head = box("HEAD", "c", "big", query="part-number=3")
    assert (head.status, head.header("content-length")) == (206, "1")
    assert box("GET", "c", "big", query="part-number=4").status == 416
    assert box("GET", "c", "big", query="part-number=0").status == 400
    assert (
        box("GET", "c", "big", query="part-number=1", headers={"Range": "bytes=0-1"}).status == 400
    )


def test_deleting_a_manifest_with_its_segments(box):
    put_static_large_object(box)
    put_manifest(box, "outer", [{"path": "/c/big"}, {"path": "/s/e"}])
    response = box(
        "DELETE",
        "c",
        "outer",
        query="multipart-manifest=delete",
        headers={"Accept": "application/json"},
    )
    assert response.status == 200
    assert response.json() == {
        "Number Deleted": 5,
        "Number Not Found": 0,
        "Response Body": "",
        "Response Status": "200 OK",
        "Errors": [],
    }
    assert box("GET", "s").body == box("GET", "c").body == b""
    box("PUT", "c", "plain", body=b"x")
    response = box(
        "DELETE",
        "c",
        "plain",
        query="multipart-manifest=delete",
        headers={"Accept": "application/json"},
    )
    assert response.json()["Errors"] == [["/c/plain", "Not an SLO manifest"]]
    response = box(
        "DELETE",
        "c",
        "none",
        query="multipart-manifest=delete",
        headers={"Accept": "application/json"},
    )
    assert response.json()["Number Not Found"] == 1


def test_deleting_only_the_manifest_keeps_the_segments(box):
    put_static_large_object(box)
    assert box("DELETE", "c", "big").status == 204
    assert box("GET", "s", "a").status == 200


def test_a_post_keeps_a_static_manifest(box):
    put_static_large_object(box)
    assert box("POST", "c", "big", headers={"X-Object-Meta-A": "1"}).status == 202
    head = box("HEAD", "c", "big")
    assert head.header("etag") == f'"{ETAG}"'
    assert head.header("x-object-meta-a") == "1"
    assert box("GET", "c", "big").body == FULL_BODY


def test_nested_manifest_size_overflow_returns_413(box):
    path = "/s/a"
    for level in range(4):
        assert put_manifest(box, f"level{level}", [{"path": path}] * 1000).status == 201
        path = f"/c/level{level}"
    assert put_manifest(box, "much", [{"path": path}] * 93).status == 413
    assert put_manifest(box, "most", [{"path": path}] * 92).status == 201


def test_oversized_manifest_is_rejected(box):
    body = b"[" + b" " * (8 << 20) + b"]"
    assert box("PUT", "c", "big", query="multipart-manifest=put", body=body).status == 413


# -- Dynamic large objects ------------------------------------------------------------------------


def put_dynamic(box, name="dyn", target="s/", body=b"manifest"):
    return box("PUT", "c", name, body=body, headers={"X-Object-Manifest": target})


def test_dynamic_large_object_reflects_current_listing(box):
    assert put_dynamic(box, target="s/a").status == 201
    assert box("GET", "c", "dyn").body == SEGMENTS["a"]
    box("PUT", "s", "a2", body=b"more")
    response = box("GET", "c", "dyn")
    assert response.body == SEGMENTS["a"] + b"more"
    etag = md5((md5(SEGMENTS["a"]) + md5(b"more")).encode())
    assert response.header("etag") == f'"{etag}"'
    assert response.header("x-object-manifest") == "s/a"
    head = box("HEAD", "c", "dyn")
    assert head.header("content-length") == "100004"
    assert head.header("etag") == f'"{etag}"'
    assert box("GET", "c", "dyn", headers={"If-None-Match": etag}).status == 304


def test_ranges_of_a_dynamic_object(box):
    put_dynamic(box, target="s/a")
    box("PUT", "s", "a2", body=b"more")
    response = box("GET", "c", "dyn", headers={"Range": "bytes=99999-100001"})
    assert (response.status, response.body) == (206, b"amo")
    assert box("GET", "c", "dyn", headers={"Range": "bytes=-4"}).body == b"more"
    response = box("GET", "c", "dyn", headers={"Range": "bytes=200000-"})
    assert (response.status, response.header("content-range")) == (416, "bytes */100004")
    response = box("GET", "c", "dyn", headers={"Range": "bytes=0-0,2-2"})
    assert (response.status, len(response.body)) == (200, 100_004)


def test_dynamic_manifest_can_be_read_raw_and_changed_by_post(box):
    put_dynamic(box, target="s/e")
    assert box("GET", "c", "dyn", query="multipart-manifest=get").body == b"manifest"
    box("POST", "c", "dyn", headers={"X-Object-Manifest": "s/a"})
    assert box("GET", "c", "dyn").body == SEGMENTS["a"]
    box("POST", "c", "dyn")
    assert box("GET", "c", "dyn").body == b"manifest"


@pytest.mark.parametrize("value", ["s", "/s", "s//x", "s/x?y", "s/x&y", "/", "s/"])
def test_bad_dynamic_manifests_are_400(box, value):
    assert put_dynamic(box, target=value).status == 400


def test_nested_large_objects(box):
    put_dynamic(box, target="s/a")
    put_static_large_object(box)
    response = put_manifest(box, "outer", [{"path": "/c/dyn"}, {"path": "/c/big"}])
    assert response.status == 201
    assert box("GET", "c", "outer").body == SEGMENTS["a"] + FULL_BODY


def test_cyclic_manifests_return_409(box):
    put_manifest(box, "x", [{"path": "/s/e"}])
    put_manifest(box, "y", [{"path": "/c/x"}])
    put_manifest(box, "x", [{"path": "/c/y"}])
    assert box("GET", "c", "x").status == 409


def test_missing_segment_container_returns_404(box):
    put_dynamic(box, target="nowhere/x")
    assert box("GET", "c", "dyn").status == 404


# -- Copies ---------------------------------------------------------------------------------------


def test_copy_of_large_object_is_a_plain_object(box):
    put_static_large_object(box)
    response = box("COPY", "c", "big", headers={"Destination": "c/plain"})
    assert response.status == 201
    assert response.header("etag") == md5(FULL_BODY)
    copied = box("GET", "c", "plain")
    assert copied.body == FULL_BODY
    assert copied.header("x-static-large-object") is None
    put_dynamic(box, target="s/a")
    box("COPY", "c", "dyn", headers={"Destination": "c/plain"})
    assert box("HEAD", "c", "plain").header("x-object-manifest") is None
    assert box("GET", "c", "plain").body == SEGMENTS["a"]


def test_a_copy_of_the_manifest_is_a_large_object(box):
    put_static_large_object(box)
    source = box("GET", "c", "big", query="multipart-manifest=get")
    query = "multipart-manifest=get"
    headers = {"Destination": "c/twin", "X-Object-Meta-A": "1"}
    assert box("COPY", "c", "big", query=query, headers=headers).status == 201
    assert box("GET", "c", "twin", query="multipart-manifest=get").body == source.body
    assert box("GET", "c", "twin").body == FULL_BODY
    put_dynamic(box, target="s/a")
    assert box("COPY", "c", "dyn", query=query, headers={"Destination": "c/dyn2"}).status == 201
    assert box("HEAD", "c", "dyn2").header("x-object-manifest") == "s/a"
    assert box("GET", "c", "dyn2", query=query).body == b"manifest"


def test_one_part_or_range_can_be_copied(box):
    put_static_large_object(box)
    box("COPY", "c", "big", query="part-number=2", headers={"Destination": "c/part"})
    assert box("GET", "c", "part").body == SEGMENTS["b"]
    headers = {"X-Copy-From": "c/big", "Range": "bytes=99999-100000", "Content-Length": "0"}
    assert box("PUT", "c", "cut", headers=headers).status == 201
    assert box("GET", "c", "cut").body == b"ab"


def test_symlink_segment_of_dynamic_object_resolves_to_target(swift):
    """A symlink is listed with zero bytes, so using the listed size would abort the read there."""
    for name in ("c", "s"):
        swift("PUT", name)
    for name in ("elsewhere", "v/1", "v/3"):
        swift("PUT", "s", name, body=name[-1].encode() * 5)
    link = {"X-Symlink-Target": "s/elsewhere", "Content-Length": "0"}
    swift("PUT", "s", "v/2", headers=link)
    swift("PUT", "c", "d", headers={"X-Object-Manifest": "s/v/", "Content-Length": "0"})
    assert swift("HEAD", "c", "d").header("content-length") == "15"
    assert swift("GET", "c", "d").body == b"11111eeeee33333"
    swift("DELETE", "s", "elsewhere")
    assert swift("GET", "c", "d").status == 409


# -- Versions -------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_kept_from_the_start", [True, False])
def test_old_version_reads_its_original_segments(box, is_kept_from_the_start):
    """A versioned segment container keeps replaced and deleted segments readable.

    This includes segments written before versioning was enabled.
    """
    if not is_kept_from_the_start:
        put_static_large_object(box)
    for container in "cs":
        box("POST", container, headers={"X-Versions-Enabled": "true"})
    if is_kept_from_the_start:
        for name, data in SEGMENTS.items():
            box("PUT", "s", name, body=data)
        put_static_large_object(box)
    old = box("HEAD", "c", "big").header("x-object-version-id")
    box("PUT", "s", "a", body=b"new")
    box("DELETE", "s", "b")
    assert box("GET", "c", "big").body == FULL_BODY
    put_manifest(box, "big", [{"path": "/s/a"}])
    assert box("GET", "c", "big").body == b"new"
    assert box("GET", "c", "big", query=f"version-id={old}").body == FULL_BODY
    assert box("PUT", "c", "big", query=f"version-id={old}").status == 201
    assert box("GET", "c", "big").body == FULL_BODY


def test_replacing_unversioned_segment_breaks_versioned_manifest(box):
    box("POST", "c", headers={"X-Versions-Enabled": "true"})
    put_static_large_object(box)
    box("PUT", "s", "a", body=b"new")
    assert box("GET", "c", "big").status == 409


def test_object_lock_container_rejects_manifests_and_symlinks(box, harness):
    """Locking a manifest or symlink would protect no data, so every write path rejects them.

    A full copy of the data is accepted.
    """
    put_static_large_object(box)
    box("PUT", "c", "link", headers={"X-Symlink-Target": "s/a"})
    box("PUT", "c", "many", headers={"X-Object-Manifest": "s/a"})
    box("PUT", "l", headers={"X-Versions-Enabled": "true"})
    lock = {BUCKET: bucket_attribute(BucketLock())}
    harness.run(harness.store.update_container(box.account, "l", lock))
    box("PUT", "l", "plain", body=b"1")
    body = json.dumps([{"path": "/s/a"}]).encode()
    rejected = [
        box("PUT", "l", "o", query="multipart-manifest=put", body=body),
        box("PUT", "l", "o", headers={"X-Object-Manifest": "s/a"}),
        box("PUT", "l", "o", headers={"X-Symlink-Target": "s/a"}),
        box("POST", "l", "plain", headers={"X-Object-Manifest": "s/a"}),
        box("COPY", "c", "big", query="multipart-manifest=get", headers={"Destination": "l/o"}),
        box("COPY", "c", "many", query="multipart-manifest=get", headers={"Destination": "l/o"}),
        box("COPY", "c", "link", query="symlink=get", headers={"Destination": "l/o"}),
    ]
    assert {response.status for response in rejected} == {409}
    assert {response.body.partition(b":")[0] for response in rejected} == {
        b"Segmented objects and symlinks cannot be locked"
    }
    for name in ("big", "many", "link"):
        assert box("COPY", "c", name, headers={"Destination": f"l/{name}"}).status == 201
    box("DELETE", "s", "a")
    assert box("GET", "l", "big").body == FULL_BODY


def test_deletion_reaches_the_segments_of_the_deepest_readable_manifest(box, monkeypatch):
    """The nesting limit does not depend on the concurrency limit."""
    monkeypatch.setattr("proxy.swift.slo.CONCURRENCY", 1)
    path = "/s/e"
    for level in range(DEPTH_MAX):
        assert put_manifest(box, f"level{level}", [{"path": path}]).status == 201
        path = f"/c/level{level}"
    outermost = path.removeprefix("/c/")
    assert box("GET", "c", outermost).body == SEGMENTS["e"]
    assert box("DELETE", "c", outermost, query="multipart-manifest=delete").status == 200
    assert box("GET", "c").body == b""
    assert box("HEAD", "s", "e").status == 404
