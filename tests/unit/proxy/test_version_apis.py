"""Tests for version paging, batch deletion and small responses in S3 and Swift."""

from __future__ import annotations

import json
import re
from html import unescape

import msgspec
import pytest

from store.record import Versions
from tests.unit.proxy.harness import TEMP_URL_KEY, deny, object_name, temp_url_query


def write_versions(cloud, count: int, key: str = "k") -> list[str]:
    """Return the ids of `count` new versions, newest first."""
    cloud.configure({"versioning": "enabled"})
    replies = [cloud.s3("PUT", f"bkt/{key}", body=b"x") for _ in range(count)]
    return [reply.headers["x-amz-version-id"] for reply in reversed(replies)]


def use_random_ids(cloud) -> list[str]:
    """Give the versions of `k` ids without a time, as earlier releases did."""
    entries = [
        entry._replace(
            record=msgspec.structs.replace(
                entry.record, versions=Versions(bytes([n * 37 % 251]) * 16)
            )
        )
        for n, entry in enumerate(cloud.memory._all(object_name("k")), 1)
    ]
    cloud.memory._keep(object_name("k"), entries)
    return [entry.record.version_id.hex() for entry in entries]


def s3_pages(cloud):
    markers = ""
    while True:
        page = cloud.s3("GET", f"bkt?versions&max-keys=4{markers}")
        yield page.elements("VersionId")
        if page.elements("IsTruncated") == ["false"]:
            return
        markers = f"&key-marker=k&version-id-marker={page.elements('NextVersionIdMarker')[0]}"


def swift_pages(cloud, extra=""):
    markers = ""
    while rows := json.loads(cloud.swift("GET", f"bkt?versions&limit=4{markers}{extra}").body):
        yield [row["version_id"] for row in rows]
        markers = f"&marker=k&version_marker={rows[-1]['version_id']}"


@pytest.mark.parametrize("api", ["s3", "s3, random ids", "swift", "swift, reversed"])
def test_a_cleanup_job_sees_each_version_once(cloud, api):
    ids = write_versions(cloud, 10)
    if "random" in api:
        ids = use_random_ids(cloud)
    pages = s3_pages(cloud) if api.startswith("s3") else swift_pages(cloud)
    if "reversed" in api:
        ids, pages = ids[::-1], swift_pages(cloud, "&reverse=true")
    listed_ids = []
    for page in pages:
        for version in page:
            listed_ids.append(version)
            if len(listed_ids) > 3:
                assert cloud.s3("DELETE", f"bkt/k?versionId={version}").status == 204
    assert listed_ids == ids


def test_an_upload_marker_stays_valid_after_its_upload_is_aborted(cloud):
    uploads = sorted(cloud.start_upload(key) for key in "aaab")
    cloud.s3("DELETE", uploads[1])
    ids = [upload.partition("=")[2] for upload in uploads]
    page = cloud.s3("GET", f"bkt?uploads&key-marker=a&upload-id-marker={ids[1]}")
    assert page.elements("UploadId") == ids[2:]


def test_name_markers_stay_valid_after_their_row_is_deleted(cloud):
    for name in ("aaa", "ccc", "ddd"):
        cloud.s3("PUT", name)
        cloud.s3("PUT", f"bkt/{name}", body=b"x")
    [bucket_token] = cloud.s3("GET", "?max-buckets=3").elements("ContinuationToken")
    [key_token] = cloud.s3("GET", "bkt?list-type=2&max-keys=2").elements("NextContinuationToken")
    assert cloud.s3("DELETE", "ccc").status == cloud.s3("DELETE", "bkt/ccc").status == 204
    assert cloud.s3("GET", f"?continuation-token={bucket_token}").elements("Name") == ["ddd"]
    for query in (
        "marker=ccc",
        f"list-type=2&continuation-token={key_token}",
        "versions&key-marker=ccc",
    ):
        assert cloud.s3("GET", f"bkt?{query}").elements("Key") == ["ddd"]
    for container in ("", "bkt"):
        assert cloud.swift("GET", f"{container}?marker=ccc").body == b"ddd\n"


def test_a_part_marker_need_not_name_an_existing_part(cloud):
    upload = cloud.start_upload("k")
    for number in (1, 3):
        cloud.s3("PUT", f"{upload}&partNumber={number}", body=b"x")
    assert cloud.s3("GET", f"{upload}&part-number-marker=2").elements("PartNumber") == ["3"]


def test_delete_objects_changes_each_key_once(cloud):
    first, second = write_versions(cloud, 20), write_versions(cloud, 20, "j")
    entries = [pair for k, j in zip(first, second, strict=True) for pair in (("k", k), ("j", j))]
    entries.append(entries[0])
    batches = []
    delete_versions = cloud.memory.delete_versions

    async def counting(name, requests):
        batches.append((name.name, len(requests)))
        return await delete_versions(name, requests)

    cloud.memory.delete_versions = counting
    cloud.rebuild_apis()
    items = [f"<Object><Key>{key}</Key><VersionId>{v}</VersionId></Object>" for key, v in entries]
    reply = cloud.s3("POST", "bkt?delete", body=f"<Delete>{''.join(items)}</Delete>".encode())
    assert list(zip(reply.elements("Key"), reply.elements("VersionId"), strict=True)) == entries
    assert not reply.elements("Error")
    assert sorted(batches) == [("j", 20), ("k", 21)]
    assert not cloud.s3("GET", "bkt?versions").elements("VersionId")


def test_a_delete_marker_has_its_own_content_type_in_swift(cloud):
    write_versions(cloud, 1)
    marker = cloud.swift("DELETE", "bkt/k").headers["x-object-version-id"]
    reply = cloud.swift("HEAD", f"bkt/k?version-id={marker}")
    assert reply.status == 404
    assert reply.headers["content-type"] == "application/x-deleted;swift_versions_deleted=1"


def test_a_bulk_delete_of_a_missing_name_leaves_no_marker(cloud):
    cloud.configure({"versioning": "enabled"})
    reply = cloud.swift("POST", "?bulk-delete", {"accept": "application/json"}, b"bkt/none")
    assert json.loads(reply.body)["Number Not Found"] == 1
    assert not cloud.s3("GET", "bkt?versions").elements("VersionId")


def test_post_cannot_change_the_manifest_of_a_version(cloud):
    cloud.configure({"versioning": "enabled"})
    manifest = {"x-object-manifest": "bkt/part"}
    cloud.swift("PUT", "bkt/k", manifest)
    assert cloud.swift("POST", "bkt/k").status == 409
    assert cloud.swift("POST", "bkt/k", {"x-object-manifest": "bkt/other"}).status == 409
    assert cloud.swift("POST", "bkt/k", {**manifest, "x-object-meta-a": "1"}).status == 202


@pytest.mark.parametrize("name", ["abc-.x", "abc.-x"])
def test_a_bucket_name_consists_of_dns_labels(cloud, name):
    assert cloud.s3("PUT", name).elements("Code") == ["InvalidBucketName"]


def test_copy_object_rejects_a_range(cloud):
    cloud.s3("PUT", "bkt/k", body=b"xy")
    assert (
        cloud.s3("PUT", "bkt/c", {"x-amz-copy-source": "bkt/k", "range": "bytes=0-0"}).status == 400
    )


@pytest.fixture
def harness(cloud):
    settings = {"web-listings": "true", "web-error": "error.html", "temp-url-key": TEMP_URL_KEY}
    cloud.configure({f"meta:{name}": value for name, value in settings.items()})
    for name in ("dir/one", "dir/sub/two", "secret", "404error.html"):
        cloud.swift("PUT", f"bkt/{name}", body=name.encode())
    return cloud


def test_a_prefix_temp_url_opens_static_web_listings(harness):
    query = temp_url_query("GET", "dir/", is_prefix=True)
    page = harness.swift("GET", f"bkt/dir/{query}", who="")
    assert (page.status, page.headers["content-disposition"]) == (200, "inline")
    links = [unescape(link) for link in re.findall(r'<a href="(.*?)"', page.body.decode())]
    assert links == [f"./sub/{query}", f"./one{query}"]
    assert b'href="../?' in harness.swift("GET", f"bkt/dir/sub/{query}", who="").body
    harness.configure({"meta:web-index": "two"})
    assert harness.swift("GET", f"bkt/dir/sub/{query}", who="").body == b"dir/sub/two"
    everything = temp_url_query("GET", "", is_prefix=True)
    assert b"secret" in harness.swift("GET", f"bkt/{everything}", who="").body


def test_a_prefix_temp_url_opens_nothing_outside_its_prefix(harness):
    query = temp_url_query("GET", "dir/", is_prefix=True)
    for path in ("bkt/", "bkt/secret"):
        assert harness.swift("GET", path + query, who="").status == 401
    assert b"404error.html" not in harness.swift("GET", f"bkt/dir/none/{query}", who="").body
    assert harness.swift("GET", "bkt/dir/" + temp_url_query("GET", "dir/"), who="").status == 404
    harness.set_policy(deny("s3:ListBucket"))
    assert harness.swift("GET", f"bkt/dir/{query}", who="").status == 401


@pytest.mark.parametrize("method", ["GET", "PUT", "POST", "DELETE"])
def test_a_temp_url_never_reaches_the_container_api(cloud, method):
    cloud.configure({"meta:temp-url-key": TEMP_URL_KEY})
    query = temp_url_query(method, "", is_prefix=True)
    assert cloud.swift(method, f"bkt/{query}", who="").status == 401
