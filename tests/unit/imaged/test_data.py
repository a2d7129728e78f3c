"""Tests of image data: upload, import, download, locations, deletion and crashes."""

from __future__ import annotations

import asyncio
import hashlib
from typing import Any

import pytest

from core.http.message import Body, BodyTruncated
from core.http.server import Request
from imaged.db import images
from imaged.job_queue import JOBS
from tests.support.image_harness import MIB, OCTETS, ImageHarness


def patterned_data(size: int, seed: int = 7) -> bytes:
    """Return test data that differs between blocks and includes runs of zeros."""
    blocks = [
        bytes(4096) if number % 5 == 3 else bytes([(number * seed) % 251 + 1]) * 4096
        for number in range(-(-size // 4096))
    ]
    return b"".join(blocks)[:size]


def test_uploaded_data_is_downloaded_unchanged(site: ImageHarness) -> None:
    """The size and both hashes match, and zeros use no space.

    The volume is a snapshot with a name that the service chose.
    """
    data = patterned_data(9 * MIB + 123)
    image = site.image(data)
    assert image["status"] == "active"
    assert image["size"] == image["virtual_size"] == len(data)
    assert image["checksum"] == hashlib.md5(data).hexdigest()
    assert image["os_hash_algo"] == "sha512"
    assert image["os_hash_value"] == hashlib.sha512(data).hexdigest()
    download = site.call("GET", f"/v2/images/{image['id']}/file")
    assert download.status == 200
    assert download.raw == data
    assert download.headers["content-md5"] == image["checksum"]
    assert download.headers["content-type"] == OCTETS["content-type"]
    volume = site.volume_of(image["id"])
    assert image["id"] not in volume
    info = site.run(site.volumes.describe(volume))
    assert info.size == -(-len(data) // 4096) * 4096
    assert [snapshot.id for snapshot in info.snapshots] == [volume]
    disk = site.run(site.volumes.view(volume))
    extents = site.run(disk.extents(0, 20 * 4096))
    assert [extent.data for extent in extents][:4] == [True, False, True, False]


@pytest.mark.parametrize("size", [0, 1, 4096, 4 * MIB, 4 * MIB + 1])
def test_upload_of_any_size_round_trips(site: ImageHarness, size: int) -> None:
    """The sizes include zero."""
    data = patterned_data(size)
    image = site.image(data)
    assert image["size"] == size
    assert site.call("GET", f"/v2/images/{image['id']}/file").raw == data


def test_queued_image_has_no_data(site: ImageHarness) -> None:
    """A download returns 204, and no hash is shown before the image is active."""
    image = site.image()
    reply = site.call("GET", f"/v2/images/{image['id']}/file")
    assert (reply.status, reply.raw) == (204, b"")
    assert site.call("GET", "/v2/images/x/file").status == 404


@pytest.mark.parametrize(
    ("wanted", "begin", "end"),
    [
        ("bytes=0-0", 0, 1),
        ("bytes=10-19", 10, 20),
        ("bytes=90-", 90, 100),
        ("bytes=-5", 95, 100),
        ("bytes=-500", 0, 100),
        ("bytes=50-500", 50, 100),
    ],
)
def test_range_request_returns_partial_content(
    site: ImageHarness, wanted: str, begin: int, end: int
) -> None:
    """A single range returns 206 with a Content-Range header."""
    data = bytes(range(100))
    image = site.image(data)["id"]
    reply = site.call("GET", f"/v2/images/{image}/file", headers={"range": wanted})
    assert (reply.status, reply.raw) == (206, data[begin:end])
    assert reply.headers["content-range"] == f"bytes {begin}-{end - 1}/100"


@pytest.mark.parametrize(
    "wanted", ["bytes=100-", "bytes=5-4", "bytes=-0", "bytes=-", "bytes=0-1,3-4", "lines=1-2", "x"]
)
def test_invalid_range_is_rejected(site: ImageHarness, wanted: str) -> None:
    """The response is 416 and includes the size."""
    image = site.image(bytes(100))["id"]
    reply = site.call("GET", f"/v2/images/{image}/file", headers={"range": wanted})
    assert reply.status == 416
    assert reply.headers["content-range"] == "bytes */100"


def test_legacy_content_range_request_header_is_accepted(site: ImageHarness) -> None:
    """Earlier versions of the API used this header for range requests."""
    image = site.image(bytes(range(100)))["id"]
    headers = {"content-range": "bytes 10-19/100"}
    reply = site.call("GET", f"/v2/images/{image}/file", headers=headers)
    assert (reply.status, reply.raw) == (206, bytes(range(10, 20)))


def test_data_can_be_uploaded_only_once(site: ImageHarness) -> None:
    """A second upload is a conflict and changes nothing."""
    image = site.image(b"first")["id"]
    assert site.upload(image, b"second").status == 409
    assert site.stage(image, b"second").status == 409
    assert site.call("GET", f"/v2/images/{image}/file").raw == b"first"


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"content-type": "application/json"}, 415),
        ({**OCTETS, "x-openstack-image-size": "many"}, 400),
        ({**OCTETS, "x-openstack-image-size": "3"}, 400),
        ({**OCTETS, "x-image-meta-store": "elsewhere"}, 400),
    ],
)
def test_upload_with_inconsistent_headers_is_rejected(
    site: ImageHarness, headers: dict[str, str], status: int
) -> None:
    """The upload can be retried afterwards."""
    image = site.image()["id"]
    path = f"/v2/images/{image}/file"
    assert site.call("PUT", path, raw=b"data", headers=headers).status == status
    assert site.upload(image, b"data").status == 204


def test_upload_requires_permission_and_formats(site: ImageHarness) -> None:
    """Only project members and administrators may upload, and the formats must be set."""
    image = site.image(visibility="community")["id"]
    assert site.upload(image, b"x", who="member@other").status == 403
    assert site.upload(image, b"x", who="reader").status == 403
    without_formats = site.call("POST", "/v2/images", {"name": "vague"}).body["id"]
    assert site.upload(without_formats, b"x").status == 400
    assert site.upload(image, b"x").status == 204


def test_oversized_image_is_rejected(tmp_path: Any) -> None:
    """The response is 413, whether or not the size was declared."""
    site = ImageHarness(tmp_path, settings={"image_bytes_max": 1000})
    image = site.image()["id"]
    assert site.upload(image, bytes(1001)).status == 413
    assert site.upload(image, bytes(1000)).status == 204
    site.close()


def test_interrupted_upload_leaves_the_image_queued(site: ImageHarness) -> None:
    """A client disconnect leaves no data behind, and another upload succeeds."""
    image = site.image()["id"]
    headers = {b"x-auth-token": b"member", b"content-type": b"application/octet-stream"}
    request = Request("PUT", f"/image/v2/images/{image}/file", "", headers)
    request.body = Body(None, None)
    request.body.feed(patterned_data(5 * MIB))
    request.body.fail("the client closed the connection")
    with pytest.raises(BodyTruncated):
        site.run(site.app.handle(request))
    assert site.show(image)["status"] == "queued"
    assert site.show(image)["size"] is None
    assert site.upload(image, b"whole").status == 204


def test_deleting_an_image_aborts_its_upload(site: ImageHarness) -> None:
    """The upload gets 410, and nothing remains of the image."""
    image = site.image()["id"]
    headers = {b"x-auth-token": b"member", b"content-type": b"application/octet-stream"}
    request = Request("PUT", f"/image/v2/images/{image}/file", "", headers)
    request.body = Body(None, None)

    async def both() -> tuple[int, int]:
        uploading = asyncio.ensure_future(site.app.handle(request))
        request.body.feed(b"first half")
        while (await site.acall("GET", f"/v2/images/{image}")).body["status"] != "saving":
            await asyncio.sleep(0)
        deleted = await site.acall("DELETE", f"/v2/images/{image}")
        request.body.feed(b"second half")
        request.body.finish()
        return (await uploading).status, deleted.status

    assert site.run(both()) == (410, 204)
    site.run_until_idle()
    assert fetch_image_row(site, image) is None
    assert volume_ids(site) == set()


def fetch_image_row(site: ImageHarness, image_id: str) -> Any:
    async def fetch_row() -> Any:
        async with site.database.read() as db:
            return await images.rows.by_id(db, images.TABLE, image_id)

    return site.run(fetch_row())


def volume_ids(site: ImageHarness) -> set[str]:
    return set(site.volumes._volumes)  # type: ignore[attr-defined]


def test_staged_data_is_imported(site: ImageHarness) -> None:
    """The image becomes active, and its task reports success."""
    data = patterned_data(3 * MIB)
    image = site.image()["id"]
    path = f"/v2/images/{image}/import"
    direct = {"method": {"name": "glance-direct"}}
    assert site.call("POST", path, direct).status == 409
    assert site.stage(image, data).status == 204
    staged = site.show(image)
    assert (staged["status"], staged["size"], staged["checksum"]) == ("uploading", len(data), None)
    assert site.call("POST", path, direct).status == 202
    assert site.show(image)["os_glance_import_task"]
    assert site.call("POST", path, direct).status == 409
    site.run_until_idle()
    image_view = site.show(image)
    assert (image_view["status"], image_view["stores"]) == ("active", "ringstack")
    assert image_view["os_hash_value"] == hashlib.sha512(data).hexdigest()
    tasks = site.call("GET", f"/v2/images/{image}/tasks").body["tasks"]
    assert [(task["status"], task["type"]) for task in tasks] == [("success", "api_image_import")]
    assert site.call("GET", f"/v2/images/{image}/file").raw == data
    assert site.call("POST", path, direct).status == 409
    copy = {"method": {"name": "copy-image"}}
    assert site.call("POST", path, copy).status == 403
    assert site.call("POST", path, copy, who="admin").status == 400
    assert site.call("POST", path, {**copy, "all_stores": True}, who="admin").status == 202


@pytest.mark.parametrize(
    "body",
    [
        {},
        {"method": "web-download"},
        {"method": {}},
        {"method": {"name": "magic"}},
        {"method": {"name": "web-download"}},
        {"method": {"name": "web-download", "uri": 1}},
        {"method": {"name": "web-download", "uri": "file:///etc/passwd"}},
        {"method": {"name": "web-download", "uri": "http://127.0.0.1/x"}},
        {"method": {"name": "web-download", "uri": "http://x"}, "all_stores": "yes"},
    ],
)
def test_invalid_import_request_is_rejected(site: ImageHarness, body: object) -> None:
    """The response is 400, and the image is unchanged."""
    image = site.image()["id"]
    assert site.call("POST", f"/v2/images/{image}/import", body).status == 400
    assert site.show(image)["status"] == "queued"


def test_volume_snapshot_becomes_an_image_without_a_copy(site: ImageHarness) -> None:
    """A service registers a snapshot as the location, and the hash then includes its holes.

    The source volume can be deleted afterwards.
    """
    data = patterned_data(MIB) + bytes(MIB)

    async def freeze() -> None:
        await site.volumes.create("vol", 2 * MIB)
        disk = await site.volumes.attach("vol", "test")
        await disk.write(0, data[:MIB])
        await disk.close()
        await site.volumes.snapshot("vol", "snap")

    site.run(freeze())
    image = site.image()["id"]
    path = f"/v2/images/{image}/locations"
    body = {"url": "ringstack://vol/snap", "validation_data": {}}
    assert site.call("POST", path, body).status == 403
    assert site.call("POST", path, {"url": "http://example.org/x"}).status == 400
    assert site.call("POST", path, {"url": "ringstack://vol/other"}, who="admin").status == 400
    assert site.show(image)["status"] == "queued"
    assert site.call("POST", path, body, who="admin").status == 202
    assert site.show(image)["status"] == "importing"
    tasks = f"/v2/images/{image}/tasks"
    assert [task["status"] for task in site.call("GET", tasks).body["tasks"]] == ["pending"]
    site.run_until_idle()
    image_view = site.show(image)
    assert (image_view["status"], image_view["size"]) == ("active", 2 * MIB)
    assert site.show(image)["os_hash_value"] == hashlib.sha512(data).hexdigest()
    assert site.show(image)["checksum"] == hashlib.md5(data).hexdigest()
    assert [task["status"] for task in site.call("GET", tasks).body["tasks"]] == ["success"]
    assert site.call("GET", path).status == 403
    locations = site.call("GET", path, who="admin").body
    volume = site.volume_of(image)
    assert [location["url"] for location in locations] == [f"ringstack://{volume}/{volume}"]
    assert locations[0]["metadata"] == {"store": "ringstack", "form": "raw", "size": 2 * MIB}

    assert site.call("POST", f"/v2/images/{image}/actions/deactivate").status == 204
    assert site.call("GET", path, who="admin").body == []
    assert site.call("POST", f"/v2/images/{image}/actions/reactivate").status == 204

    async def forget() -> None:
        await site.volumes.drop_snapshot("vol", "snap")
        await site.volumes.delete("vol")

    site.run(forget())
    assert site.call("GET", f"/v2/images/{image}/file").raw == data


def test_location_with_a_hash_is_active_only_after_verification(site: ImageHarness) -> None:
    """The image is importing until then.

    On a mismatch it returns to queued, and its task gives the reason.
    """
    data = patterned_data(MIB)

    async def freeze() -> None:
        await site.volumes.create("vol", MIB)
        disk = await site.volumes.attach("vol", "test")
        await disk.write(0, data)
        await disk.close()
        await site.volumes.snapshot("vol", "snap")

    site.run(freeze())
    correct_hash = hashlib.sha512(data).hexdigest()
    for value, end, result in (
        (correct_hash, "active", "success"),
        ("0" * 128, "queued", "failure"),
    ):
        image = site.image()["id"]
        validation_data = {"os_hash_algo": "sha512", "os_hash_value": value}
        body = {"url": "ringstack://vol/snap", "validation_data": validation_data}
        path = f"/v2/images/{image}"
        assert site.call("POST", f"{path}/locations", body, who="service").status == 202
        assert site.show(image)["status"] == "importing"
        assert site.call("GET", f"{path}/file").status == 204
        site.run_until_idle()
        image_view = site.show(image)
        assert (image_view["status"], image_view["size"]) == (end, MIB if end == "active" else None)
        (task,) = site.call("GET", f"{path}/tasks").body["tasks"]
        assert task["status"] == result
        assert ("not matched" in task["message"]) is (result == "failure")


def test_clones_outlive_the_image(site: ImageHarness) -> None:
    """A cloned volume stays readable after the image is deleted. The image ID is never reused."""
    data = patterned_data(MIB)
    image = site.image(data)["id"]
    volume = site.volume_of(image)
    site.run(site.volumes.clone("server-disk", volume, volume, size=4 * MIB))
    assert site.call("DELETE", f"/v2/images/{image}").status == 204
    site.run_until_idle()
    assert fetch_image_row(site, image) is None
    disk = site.run(site.volumes.view("server-disk"))
    assert site.run(disk.read(0, MIB)) == data
    assert site.call("POST", "/v2/images", {"id": image}).status == 409


@pytest.mark.parametrize("where", ["file", "stage"])
def test_upload_is_rolled_back_after_a_process_crash(site: ImageHarness, where: str) -> None:
    """The next process on the same machine resets the image and deletes the partial data."""
    image = site.image()["id"]
    site.start_stalled_upload(image, b"half", where)
    site.start()
    site.run_until_idle()
    assert site.show(image)["status"] == "queued"
    assert volume_ids(site) == set()
    assert site.upload(image, b"again").status == 204


def test_another_machine_waits_for_the_lease_to_end(site: ImageHarness) -> None:
    """An upload on another machine is not rolled back until its lease expires."""
    image = site.image()["id"]
    site.start_stalled_upload(image, b"half")
    site.start("node-2")
    site.run_until_idle()
    assert site.show(image)["status"] == "saving"
    site.env.advance(60)
    site.run_until_idle()
    assert site.show(image)["status"] == "queued"


@pytest.mark.parametrize("ends", ["cancelled", "late"])
def test_superseded_upload_does_not_affect_the_image(site: ImageHarness, ends: str) -> None:
    """A second upload has made the image active before the first one ends.

    However the first ends, the image is intact and no volume leaks.
    """
    image = site.image()["id"]
    first = site.start_stalled_upload(image, b"firs")
    site.env.advance(70)
    site.run_until_idle()
    assert site.upload(image, b"second").status == 204
    if ends == "cancelled":
        first.cancel()
    else:
        site.late.feed(b"t")
        site.late.finish()
    (reply,) = site.run(asyncio.wait_for(asyncio.gather(first, return_exceptions=True), 10))
    assert isinstance(reply, asyncio.CancelledError) or reply.status >= 400
    site.run_until_idle()
    assert site.show(image)["status"] == "active"
    assert site.call("GET", f"/v2/images/{image}/file").raw == b"second"
    assert volume_ids(site) == {site.volume_of(image)}


def crash_with_claimed_jobs(site: ImageHarness) -> None:
    """Claim all jobs for a process that dies, then restart on the same machine."""

    async def claim() -> None:
        async with site.database.write() as db:
            await JOBS.claim(db, "node-1/dead", site.env.wall_us(), 10)

    site.run(claim())
    site.start()


def test_crashed_import_fails_and_can_be_repeated(site: ImageHarness) -> None:
    """The staged data is still available."""
    image = site.image()["id"]
    site.stage(image, b"staged")
    path, direct = f"/v2/images/{image}/import", {"method": {"name": "glance-direct"}}
    assert site.call("POST", path, direct).status == 202
    crash_with_claimed_jobs(site)
    site.run_until_idle()
    image_view = site.show(image)
    assert (image_view["status"], image_view["os_glance_failed_import"]) == (
        "uploading",
        "ringstack",
    )
    assert site.call("GET", f"/v2/images/{image}/tasks").body["tasks"][0]["status"] == "failure"
    assert site.call("POST", path, direct).status == 202
    site.run_until_idle()
    assert site.show(image)["status"] == "active"
    assert site.call("GET", f"/v2/images/{image}/file").raw == b"staged"


def test_deletion_is_retried_if_a_late_upload_takes_its_snapshot(
    site: ImageHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The job drops the snapshot, the upload takes it, and then the job deletes the volume."""
    image, volumes = site.image(b"x")["id"], site.library.volumes
    volume_id, delete = fetch_image_row(site, image)["volume_id"], volumes.delete

    async def snapshot_then_delete(name: str) -> None:
        if name == volume_id:
            monkeypatch.undo()
            await volumes.snapshot(name, name)
        await delete(name)

    monkeypatch.setattr(volumes, "delete", snapshot_then_delete)
    site.call("DELETE", f"/v2/images/{image}")
    site.run_until_idle()
    site.env.advance(60)
    site.run_until_idle()
    assert fetch_image_row(site, image) is None
    assert volume_ids(site) == set()


def test_a_deletion_is_finished_after_a_restart(site: ImageHarness) -> None:
    """The row remains, invisible to clients, until the volumes are deleted."""
    image = site.image(b"x")["id"]
    site.call("DELETE", f"/v2/images/{image}")
    crash_with_claimed_jobs(site)
    assert fetch_image_row(site, image) is not None
    site.run_until_idle()
    assert fetch_image_row(site, image) is None
    assert volume_ids(site) == set()


def test_disk_format_of_an_active_image_cannot_be_changed(site: ImageHarness) -> None:
    """A patch must never turn an active raw image into qcow2 (CVE-2024-40767)."""
    image = site.image(b"x")["id"]
    assert (
        site.patch(image, {"op": "replace", "path": "/disk_format", "value": "qcow2"}).status == 403
    )
    queued = site.image()["id"]
    assert (
        site.patch(queued, {"op": "replace", "path": "/disk_format", "value": "qcow2"}).status
        == 200
    )


def test_properties_are_protected_by_role(tmp_path: Any) -> None:
    """The first matching rule decides, and a property without a rule is denied to all."""
    rules = [
        {"pattern": "licence.*", "create": ["admin"], "read": ["admin", "member"]},
        {"pattern": "secret", "create": ["@"], "read": ["admin"], "update": ["!"], "delete": ["@"]},
    ]
    site = ImageHarness(tmp_path, settings={"property_protection": rules})
    assert site.call("POST", "/v2/images", {"licence_key": "1"}).status == 403
    assert site.call("POST", "/v2/images", {"unnamed": "1"}).status == 403
    image_id = site.call("POST", "/v2/images", {"licence_key": "1"}, who="admin@demo").body["id"]
    assert site.show(image_id)["licence_key"] == "1"
    assert "licence_key" not in site.show(image_id, who="reader")
    assert (
        site.patch(image_id, {"op": "replace", "path": "/licence_key", "value": "2"}).status == 403
    )
    assert site.patch(image_id, {"op": "add", "path": "/secret", "value": "2"}).status == 200
    assert "secret" not in site.show(image_id)
    assert site.patch(image_id, {"op": "replace", "path": "/secret", "value": "3"}).status == 403
    assert site.patch(image_id, {"op": "remove", "path": "/secret"}).status == 200
    site.close()


def test_project_quotas_are_enforced(site: ImageHarness) -> None:
    """Images, bytes and uploads in progress are counted.

    Exceeding a limit returns 413, and the usage API shows the counts.
    """
    site.limit(image_count_total=2, image_size_total=3, image_stage_total=1)
    first, second = site.image(bytes(2 * MIB)), site.image()
    assert site.call("POST", "/v2/images", {}).status == 413
    assert site.stage(second["id"], bytes(2 * MIB)).status == 413
    assert site.upload(second["id"], bytes(2 * MIB)).status == 413
    usage = site.call("GET", "/v2/info/usage").body["usage"]
    assert usage["image_size_total"] == {"usage": 2, "limit": 3}
    assert usage["image_count_total"] == {"usage": 2, "limit": 2}
    site.call("DELETE", f"/v2/images/{first['id']}")
    assert site.upload(second["id"], bytes(2 * MIB)).status == 204


@pytest.mark.parametrize("where", ["file", "stage"])
def test_upload_without_a_declared_size_stops_at_the_quota(site: ImageHarness, where: str) -> None:
    """The rejection does not wait for the end of the body."""
    site.limit(image_size_total=1, image_stage_total=1)
    image = site.image()["id"]
    upload = site.start_stalled_upload(image, b"x", where, announced=False)
    site.late.feed(bytes(MIB))
    assert site.run(asyncio.wait_for(upload, 10)).status == 413
    assert (site.show(image)["status"], site.volume_of(image)) == ("queued", "")


@pytest.mark.parametrize("where", ["file", "stage"])
def test_later_of_two_concurrent_uploads_over_quota_is_rejected(
    site: ImageHarness, where: str
) -> None:
    """Data counts once it is stored, so the quota is checked again at completion."""
    site.limit(image_size_total=3, image_stage_total=3)
    slow, quick = site.image()["id"], site.image()["id"]
    upload = site.start_stalled_upload(slow, bytes(2 * MIB - 1), where)
    assert (site.upload if where == "file" else site.stage)(quick, bytes(2 * MIB)).status == 204
    site.late.feed(b"x")
    site.late.finish()
    assert site.run(upload).status == 413
    assert (site.show(slow)["status"], site.volume_of(slow)) == ("queued", "")
