"""Tests of Swift object versioning: enable, list, read, restore and delete."""

from __future__ import annotations

import hmac

import pytest
from msgspec import structs

DELETE_MARKER_TYPE = "application/x-deleted;swift_versions_deleted=1"


@pytest.fixture
def box(swift):
    """Create a container `c` with versioning enabled."""
    assert swift("PUT", "c", headers={"X-Versions-Enabled": "true"}).status == 201
    return swift


def put_version(box, body, name="o", **headers):
    response = box("PUT", "c", name, body=body, headers=headers)
    assert response.status == 201
    return response.header("x-object-version-id")


def list_versions(box, query=""):
    return box("GET", "c", query=f"versions&{query}").json()


def version_ids(box, query=""):
    return [row["version_id"] for row in list_versions(box, query)]


def test_container_reports_versioning_state(swift):
    swift("PUT", "c")
    assert swift("HEAD", "c").header("x-versions-enabled") is None
    assert "x-object-version-id" not in dict(swift("PUT", "c", "o", body=b"1").headers)
    for sent, expected in (("true", "True"), ("false", "False"), ("on", "True")):
        assert swift("POST", "c", headers={"X-Versions-Enabled": sent}).status == 204
        assert swift("HEAD", "c").header("x-versions-enabled") == expected
    assert swift("GET", "c", "o").header("x-object-version-id") == "null"


def test_disabling_versioning_on_unversioned_container_is_a_no_op(swift):
    assert swift("PUT", "c", headers={"X-Versions-Enabled": "false"}).status == 201
    assert swift("POST", "c", headers={"X-Versions-Enabled": "false"}).status == 204
    swift("PUT", "c", "o", body=b"1")
    assert swift("DELETE", "c", "o").status == 204
    assert swift("DELETE", "c").status == 204


def test_every_put_creates_a_readable_version(box):
    first, second = put_version(box, b"one", **{"X-Object-Meta-A": "1"}), put_version(box, b"two")
    assert box("GET", "c", "o").header("x-object-version-id") == second
    old = box("GET", "c", "o", query=f"version-id={first}")
    assert (old.body, old.header("x-object-version-id")) == (b"one", first)
    assert old.header("x-object-meta-a") == "1"
    assert box("HEAD", "c", "o", query=f"version-id={first}").header("content-length") == "3"
    rows = list_versions(box)
    assert [(r["version_id"], r["is_latest"], r["bytes"]) for r in rows] == [
        (second, True, 3),
        (first, False, 3),
    ]
    assert box("GET", "c").body == b"o\n"
    assert box("HEAD", "c").header("x-container-object-count") == "1"


def test_delete_creates_a_removable_delete_marker(box):
    first = put_version(box, b"one")
    deleted = box("DELETE", "c", "o")
    marker = deleted.header("x-object-version-id")
    assert (deleted.status, box("GET", "c", "o").status, box("DELETE", "c", "o").status) == (
        204,
        404,
        404,
    )
    newest = list_versions(box)[0]
    assert (newest["version_id"], newest["content_type"]) == (marker, DELETE_MARKER_TYPE)
    assert version_ids(box) == [marker, first]
    response = box("GET", "c", "o", query=f"version-id={marker}")
    assert (response.status, response.header("x-object-version-id")) == (404, marker)
    assert box("DELETE", "c").status == 409
    marker_deleted = box("DELETE", "c", "o", query=f"version-id={marker}")
    assert marker_deleted.header("x-object-current-version-id") == first
    assert box("GET", "c", "o").body == b"one"


def test_delete_by_version_id_is_permanent(box):
    first, second = put_version(box, b"one"), put_version(box, b"two")
    response = box("DELETE", "c", "o", query=f"version-id={first}")
    assert (response.status, response.header("x-object-version-id")) == (204, first)
    assert response.header("x-object-current-version-id") == second
    assert box("DELETE", "c", "o", query=f"version-id={first}").status == 404
    last = box("DELETE", "c", "o", query=f"version-id={second}")
    assert last.header("x-object-current-version-id") == "null"
    assert box("DELETE", "c").status == 204


def test_a_version_is_restored_by_a_put_without_a_body(box):
    first = put_version(box, b"one", **{"X-Object-Meta-A": "1", "Content-Type": "a/b"})
    put_version(box, b"two")
    query = f"version-id={first}"
    assert box("PUT", "c", "o", query=query, body=b"x").status == 400
    restored = box("PUT", "c", "o", query=query, body=b"")
    assert restored.status == 201
    current = box("GET", "c", "o")
    assert (current.body, current.header("x-object-meta-a")) == (b"one", "1")
    assert current.header("content-type") == "a/b"
    assert (
        current.header("x-object-version-id")
        == restored.header("x-object-version-id")
        == version_ids(box)[0]
    )
    assert len(version_ids(box)) == 3


def test_specific_version_can_be_copied(box):
    first = put_version(box, b"one")
    put_version(box, b"two")
    query, destination = f"version-id={first}", {"Destination": "c/p"}
    assert box("COPY", "c", "o", query=query, headers=destination).status == 201
    assert box("GET", "c", "p").body == b"one"
    copy_from_headers = {"X-Copy-From": "c/o"}
    assert box("PUT", "c", "q", query=query, headers=copy_from_headers, body=b"").status == 201
    assert box("GET", "c", "q").body == b"one"


def test_expired_version_can_be_copied_and_restored(box, harness):
    """An expired object remains available as an ordinary version."""
    first = put_version(box, b"one", **{"X-Delete-After": "1000"})
    (object_name,) = [name for name in harness.store._objects if name.account == box.account]
    entry = harness.store._objects[object_name]
    record = structs.replace(entry.record, expires_s=1)
    harness.store._objects[object_name] = entry._replace(record=record)
    assert box("GET", "c", "o").status == 404
    query = f"version-id={first}"
    assert box("COPY", "c", "o", query=query, headers={"Destination": "c/p"}).status == 201
    assert box("GET", "c", "p").body == b"one"
    assert box("PUT", "c", "o", query=query, body=b"").status == 201
    assert box("GET", "c", "o").body == b"one"


def test_versions_are_listed_in_pages(box):
    for name in "ab":
        for body in (b"1", b"2", b"3"):
            put_version(box, body, name)
    everything = list_versions(box)
    listed, query = [], "limit=2"
    while page := list_versions(box, query):
        listed += page
        last = page[-1]
        query = f"limit=2&marker={last['name']}&version_marker={last['version_id']}"
    assert listed == everything
    assert {row["name"] for row in list_versions(box, "marker=a")} == {"b"}
    assert list_versions(box, "limit=0") == []
    put_version(box, b"1", "dir/x")
    assert {"subdir": "dir/"} in list_versions(box, "delimiter=/")


@pytest.mark.parametrize(
    "query",
    ["version_marker=null", "marker=o&version_marker=yesterday", "path=a", "format=xml"],
)
def test_invalid_version_listing_queries_are_rejected(box, query):
    status = box("GET", "c", query=f"versions&{query}").status
    assert status == (406 if "format" in query else 400)


def test_invalid_version_requests_return_400(box):
    put_version(box, b"one")
    box("PUT", "plain")
    box("PUT", "plain", "o", body=b"1")
    unknown = "0" * 32
    assert box("GET", "c", "o", query=f"version-id={unknown}").status == 404
    assert box("GET", "c", "o", query="version-id=yesterday").status == 400
    assert box("POST", "c", "o", query=f"version-id={unknown}").status == 400
    for method in ("GET", "HEAD", "DELETE"):
        assert box(method, "plain", "o", query=f"version-id={unknown}").status == 400
    assert box("GET", "plain", "o", query="version-id=null").body == b"1"
    assert box("DELETE", "plain", "o", query="version-id=null").status == 204


def test_version_id_is_rejected_with_temp_url_or_segment_delete(box):
    """A temporary URL signs only the path, and segment deletion uses only the newest manifest."""
    version = put_version(box, b"one")
    query = f"version-id={version}&multipart-manifest=delete"
    assert box("DELETE", "c", "o", query=query).status == 501
    box("POST", "c", headers={"X-Container-Meta-Temp-Url-Key": "k"})
    text = f"GET\n9999999999\n/v1/{box.account}/c/o"
    temp_url_query = (
        "temp_url_expires=9999999999&temp_url_sig="
        f"{hmac.new(b'k', text.encode(), 'sha256').hexdigest()}"
    )
    assert box("GET", "c", "o", query=temp_url_query, token=False).body == b"one"
    with_version = f"{temp_url_query}&version-id={version}"
    assert box("GET", "c", "o", query=with_version, token=False).status == 400


def test_suspending_keeps_old_versions_and_writes_null_versions(box):
    first = put_version(box, b"one")
    box("POST", "c", headers={"X-Versions-Enabled": "false"})
    assert put_version(box, b"two") == put_version(box, b"three") == "null"
    assert version_ids(box) == ["null", first]
    assert box("GET", "c", "o", query=f"version-id={first}").body == b"one"


def test_large_objects_have_versions(box):
    put_version(box, b"part", "s")
    for path in ("s", "s"):
        body = b'[{"path": "/c/%s"}]' % path.encode()
        response = box("PUT", "c", "big", query="multipart-manifest=put", body=body)
    assert response.header("x-object-version-id") == version_ids(box, "prefix=big")[0]
    old = version_ids(box, "prefix=big")[1]
    assert box("GET", "c", "big", query=f"version-id={old}").body == b"part"
    assert "slo_etag" in list_versions(box, "prefix=big")[1]


def test_post_changes_metadata_but_not_version_or_lock(box, harness):
    version = put_version(box, b"one")
    preserved = {"s3:owner": "AUTH_x", "s3:acl": "", "s3:tags": "a=b"}
    objects = harness.store._objects
    (object_name,) = [name for name in objects if name.account == box.account]
    objects[object_name].record.attributes.update(preserved)
    assert box("POST", "c", "o", headers={"X-Object-Meta-New": "1"}).status == 202
    assert version_ids(box) == [version]
    assert objects[object_name].record.attributes == {**preserved, "meta:new": "1"}
    objects[object_name].record.attributes["lock:hold"] = "ON"
    assert box("POST", "c", "o", headers={"X-Object-Meta-New": "2"}).status == 403
    assert objects[object_name].record.attributes == {
        **preserved,
        "meta:new": "1",
        "lock:hold": "ON",
    }
    assert box("DELETE", "c", "o", query=f"version-id={version}").status == 403


def test_new_versions_get_bucket_default_retention(box, harness):
    lock = '{"mode":"COMPLIANCE","days":1}'
    harness.run(harness.store.update_container(box.account, "c", {"s3:object-lock": lock}))
    version = put_version(box, b"one", **{"X-Delete-After": "1000"})
    assert box("DELETE", "c", "o", query=f"version-id={version}").status == 403
    assert box("DELETE", "c", "o").status == 204
    assert box("GET", "c", "o", query=f"version-id={version}").body == b"one"
    assert box("POST", "c", headers={"X-Versions-Enabled": "false"}).status == 409
