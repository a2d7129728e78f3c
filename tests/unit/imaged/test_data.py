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
from tests.support.services.image_harness import MIB, OCTETS, ImageHarness


def patterned_data(size: int, seed: int = 7) -> bytes:
    """Return test data that differs between blocks and includes runs of zeros."""
    blocks = [
        bytes(4096) if number % 5 == 3 else bytes([(number * seed) % 251 + 1]) * 4096
        for number in range(-(-size // 4096))
    ]
    return b"".join(blocks)[:size]


def test_uploaded_data_is_downloaded_unchanged(harness: ImageHarness) -> None:
    """The size and both hashes match, and zeros use no space.

    The volume is a snapshot with a name that the service chose.
    """
    data = patterned_data(9 * MIB + 123)
    image = harness.image(data)
    assert image["status"] == "active"
    assert image["size"] == image["virtual_size"] == len(data)
    assert image["checksum"] == hashlib.md5(data).hexdigest()
    assert image["os_hash_algo"] == "sha512"
    assert image["os_hash_value"] == hashlib.sha512(data).hexdigest()
    download = harness.call("GET", f"/v2/images/{image['id']}/file")
    assert download.status == 200
    assert download.raw == data
    assert download.headers["content-md5"] == image["checksum"]
    assert download.headers["content-type"] == OCTETS["content-type"]
    volume = harness.volume_of(image["id"])
    assert image["id"] not in volume
    info = harness.run(harness.volumes.describe(volume))
    assert info.size == -(-len(data) // 4096) * 4096
    assert [snapshot.id for snapshot in info.snapshots] == [volume]
    disk = harness.run(harness.volumes.view(volume))
    extents = harness.run(disk.extents(0, 20 * 4096))
    assert [extent.data for extent in extents][:4] == [True, False, True, False]


@pytest.mark.parametrize("size", [0, 1, 4096, 4 * MIB, 4 * MIB + 1])
def test_upload_of_any_size_round_trips(harness: ImageHarness, size: int) -> None:
    """The sizes include zero."""
    data = patterned_data(size)
    image = harness.image(data)
    assert image["size"] == size
    assert harness.call("GET", f"/v2/images/{image['id']}/file").raw == data


def test_queued_image_has_no_data(harness: ImageHarness) -> None:
    """A download returns 204, and no hash is shown before the image is active."""
    image = harness.image()
    reply = harness.call("GET", f"/v2/images/{image['id']}/file")
    assert (reply.status, reply.raw) == (204, b"")
    assert harness.call("GET", "/v2/images/x/file").status == 404


@pytest.mark.parametrize(
    ("byte_range", "begin", "end"),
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
    harness: ImageHarness, byte_range: str, begin: int, end: int
) -> None:
    """A single range returns 206 with a Content-Range header."""
    data = bytes(range(100))
    image = harness.image(data)["id"]
    reply = harness.call("GET", f"/v2/images/{image}/file", headers={"range": byte_range})
    assert (reply.status, reply.raw) == (206, data[begin:end])
    assert reply.headers["content-range"] == f"bytes {begin}-{end - 1}/100"


@pytest.mark.parametrize(
    "byte_range",
    ["bytes=100-", "bytes=5-4", "bytes=-0", "bytes=-", "bytes=0-1,3-4", "lines=1-2", "x"],
)
def test_invalid_range_is_rejected(harness: ImageHarness, byte_range: str) -> None:
    """The response is 416 and includes the size."""
    image = harness.image(bytes(100))["id"]
    reply = harness.call("GET", f"/v2/images/{image}/file", headers={"range": byte_range})
    assert reply.status == 416
    assert reply.headers["content-range"] == "bytes */100"


def test_legacy_content_range_request_header_is_accepted(harness: ImageHarness) -> None:
    """Earlier versions of the API used this header for range requests."""
    image = harness.image(bytes(range(100)))["id"]
    headers = {"content-range": "bytes 10-19/100"}
    reply = harness.call("GET", f"/v2/images/{image}/file", headers=headers)
    assert (reply.status, reply.raw) == (206, bytes(range(10, 20)))


def test_data_can_be_uploaded_only_once(harness: ImageHarness) -> None:
    """A second upload is a conflict and changes nothing."""
    image = harness.image(b"first")["id"]
    assert harness.upload(image, b"second").status == 409
    assert harness.stage(image, b"second").status == 409
    assert harness.call("GET", f"/v2/images/{image}/file").raw == b"first"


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
    harness: ImageHarness, headers: dict[str, str], status: int
) -> None:
    """The upload can be retried afterwards."""
    image = harness.image()["id"]
    path = f"/v2/images/{image}/file"
    assert harness.call("PUT", path, raw=b"data", headers=headers).status == status
    assert harness.upload(image, b"data").status == 204


def test_upload_requires_permission_and_formats(harness: ImageHarness) -> None:
    """Only project members and administrators may upload, and the formats must be set."""
    image = harness.image(visibility="community")["id"]
    assert harness.upload(image, b"x", who="member@other").status == 403
    assert harness.upload(image, b"x", who="reader").status == 403
    without_formats = harness.call("POST", "/v2/images", {"name": "vague"}).body["id"]
    assert harness.upload(without_formats, b"x").status == 400
    assert harness.upload(image, b"x").status == 204


def test_oversized_image_is_rejected(tmp_path: Any) -> None:
    """The response is 413, whether or not the size was declared."""
    harness = ImageHarness(tmp_path, settings={"image_bytes_max": 1000})
    image = harness.image()["id"]
    assert harness.upload(image, bytes(1001)).status == 413
    assert harness.upload(image, bytes(1000)).status == 204
    harness.close()


def test_interrupted_upload_leaves_the_image_queued(harness: ImageHarness) -> None:
    """A client disconnect leaves no data behind, and another upload succeeds."""
    image = harness.image()["id"]
    headers = {b"x-auth-token": b"member", b"content-type": b"application/octet-stream"}
    request = Request("PUT", f"/image/v2/images/{image}/file", "", headers)
    request.body = Body(None, None)
    request.body.feed(patterned_data(5 * MIB))
    request.body.fail("the client closed the connection")
    with pytest.raises(BodyTruncated):
        harness.run(harness.app.handle(request))
    assert harness.show(image)["status"] == "queued"
    assert harness.show(image)["size"] is None
    assert harness.upload(image, b"whole").status == 204


def test_deleting_an_image_aborts_its_upload(harness: ImageHarness) -> None:
    """The upload gets 410, and nothing remains of the image."""
    image = harness.image()["id"]
    headers = {b"x-auth-token": b"member", b"content-type": b"application/octet-stream"}
    request = Request("PUT", f"/image/v2/images/{image}/file", "", headers)
    request.body = Body(None, None)

    async def both() -> tuple[int, int]:
        uploading = asyncio.ensure_future(harness.app.handle(request))
        request.body.feed(b"first half")
        while (await harness.acall("GET", f"/v2/images/{image}")).body["status"] != "saving":
            await asyncio.sleep(0)
        deleted = await harness.acall("DELETE", f"/v2/images/{image}")
        request.body.feed(b"second half")
        request.body.finish()
        return (await uploading).status, deleted.status

    assert harness.run(both()) == (410, 204)
    harness.run_until_idle()
    assert fetch_image_row(harness, image) is None
    assert volume_ids(harness) == set()


def fetch_image_row(harness: ImageHarness, image_id: str) -> Any:
    async def fetch_row() -> Any:
        async with harness.database.read() as db:
            return await images.rows.by_id(db, images.TABLE, image_id)

    return harness.run(fetch_row())


def volume_ids(harness: ImageHarness) -> set[str]:
    return set(harness.volumes._volumes)  # type: ignore[attr-defined]


def test_staged_data_is_imported(harness: ImageHarness) -> None:
    """The image becomes active, and its task reports success."""
    data = patterned_data(3 * MIB)
    image = harness.image()["id"]
    path = f"/v2/images/{image}/import"
    direct = {"method": {"name": "glance-direct"}}
    assert harness.call("POST", path, direct).status == 409
    assert harness.stage(image, data).status == 204
    staged = harness.show(image)
    assert (staged["status"], staged["size"], staged["checksum"]) == ("uploading", len(data), None)
    assert harness.call("POST", path, direct).status == 202
    assert harness.show(image)["os_glance_import_task"]
    assert harness.call("POST", path, direct).status == 409
    harness.run_until_idle()
    image_view = harness.show(image)
    assert (image_view["status"], image_view["stores"]) == ("active", "ringstack")
    assert image_view["os_hash_value"] == hashlib.sha512(data).hexdigest()
    tasks = harness.call("GET", f"/v2/images/{image}/tasks").body["tasks"]
    assert [(task["status"], task["type"]) for task in tasks] == [("success", "api_image_import")]
    assert harness.call("GET", f"/v2/images/{image}/file").raw == data
    assert harness.call("POST", path, direct).status == 409
    copy = {"method": {"name": "copy-image"}}
    assert harness.call("POST", path, copy).status == 403
    assert harness.call("POST", path, copy, who="admin").status == 400
    assert harness.call("POST", path, {**copy, "all_stores": True}, who="admin").status == 202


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
def test_invalid_import_request_is_rejected(harness: ImageHarness, body: object) -> None:
    """The response is 400, and the image is unchanged."""
    image = harness.image()["id"]
    assert harness.call("POST", f"/v2/images/{image}/import", body).status == 400
    assert harness.show(image)["status"] == "queued"


def test_volume_snapshot_becomes_an_image_without_a_copy(harness: ImageHarness) -> None:
    """A service registers a snapshot as the location, and the hash then includes its holes.

    The source volume can be deleted afterwards.
    """
    data = patterned_data(MIB) + bytes(MIB)

    async def freeze() -> None:
        await harness.volumes.create("vol", 2 * MIB)
        disk = await harness.volumes.attach("vol", "test")
        await disk.write(0, data[:MIB])
        await disk.close()
        await harness.volumes.snapshot("vol", "snap")

    harness.run(freeze())
    image = harness.image()["id"]
    path = f"/v2/images/{image}/locations"
    body = {"url": "ringstack://vol/snap", "validation_data": {}}
    assert harness.call("POST", path, body).status == 403
    assert harness.call("POST", path, {"url": "http://example.org/x"}).status == 400
    assert harness.call("POST", path, {"url": "ringstack://vol/other"}, who="admin").status == 400
    assert harness.show(image)["status"] == "queued"
    assert harness.call("POST", path, body, who="admin").status == 202
    assert harness.show(image)["status"] == "importing"
    tasks = f"/v2/images/{image}/tasks"
    assert [task["status"] for task in harness.call("GET", tasks).body["tasks"]] == ["pending"]
    harness.run_until_idle()
    image_view = harness.show(image)
    assert (image_view["status"], image_view["size"]) == ("active", 2 * MIB)
    assert harness.show(image)["os_hash_value"] == hashlib.sha512(data).hexdigest()
    assert harness.show(image)["checksum"] == hashlib.md5(data).hexdigest()
    assert [task["status"] for task in harness.call("GET", tasks).body["tasks"]] == ["success"]
    assert harness.call("GET", path).status == 403
    locations = harness.call("GET", path, who="admin").body
    volume = harness.volume_of(image)
    assert [location["url"] for location in locations] == [f"ringstack://{volume}/{volume}"]
    assert locations[0]["metadata"] == {"store": "ringstack", "form": "raw", "size": 2 * MIB}

    assert harness.call("POST", f"/v2/images/{image}/actions/deactivate").status == 204
    assert harness.call("GET", path, who="admin").body == []
    assert harness.call("POST", f"/v2/images/{image}/actions/reactivate").status == 204

    async def forget() -> None:
        await harness.volumes.drop_snapshot("vol", "snap")
        await harness.volumes.delete("vol")

    harness.run(forget())
    assert harness.call("GET", f"/v2/images/{image}/file").raw == data


def test_location_with_a_hash_is_active_only_after_verification(harness: ImageHarness) -> None:
    """The image is importing until then.

    On a mismatch it returns to queued, and its task gives the reason.
    """
    data = patterned_data(MIB)

    async def freeze() -> None:
        await harness.volumes.create("vol", MIB)
        disk = await harness.volumes.attach("vol", "test")
        await disk.write(0, data)
        await disk.close()
        await harness.volumes.snapshot("vol", "snap")

    harness.run(freeze())
    correct_hash = hashlib.sha512(data).hexdigest()
    for value, end, result in (
        (correct_hash, "active", "success"),
        ("0" * 128, "queued", "failure"),
    ):
        image = harness.image()["id"]
        validation_data = {"os_hash_algo": "sha512", "os_hash_value": value}
        body = {"url": "ringstack://vol/snap", "validation_data": validation_data}
        path = f"/v2/images/{image}"
        assert harness.call("POST", f"{path}/locations", body, who="service").status == 202
        assert harness.show(image)["status"] == "importing"
        assert harness.call("GET", f"{path}/file").status == 204
        harness.run_until_idle()
        image_view = harness.show(image)
        assert (image_view["status"], image_view["size"]) == (end, MIB if end == "active" else None)
        (task,) = harness.call("GET", f"{path}/tasks").body["tasks"]
        assert task["status"] == result
        assert ("not matched" in task["message"]) is (result == "failure")


def test_clones_outlive_the_image(harness: ImageHarness) -> None:
    """A cloned volume stays readable after the image is deleted. The image ID is never reused."""
    data = patterned_data(MIB)
    image = harness.image(data)["id"]
    volume = harness.volume_of(image)
    harness.run(harness.volumes.clone("server-disk", volume, volume, size=4 * MIB))
    assert harness.call("DELETE", f"/v2/images/{image}").status == 204
    harness.run_until_idle()
    assert fetch_image_row(harness, image) is None
    disk = harness.run(harness.volumes.view("server-disk"))
    assert harness.run(disk.read(0, MIB)) == data
    assert harness.call("POST", "/v2/images", {"id": image}).status == 409


@pytest.mark.parametrize("where", ["file", "stage"])
def test_upload_is_rolled_back_after_a_process_crash(harness: ImageHarness, where: str) -> None:
    """The next process on the same machine resets the image and deletes the partial data."""
    image = harness.image()["id"]
    harness.start_stalled_upload(image, b"half", where)
    harness.start()
    harness.run_until_idle()
    assert harness.show(image)["status"] == "queued"
    assert volume_ids(harness) == set()
    assert harness.upload(image, b"again").status == 204


def test_another_machine_waits_for_the_lease_to_end(harness: ImageHarness) -> None:
    """An upload on another machine is not rolled back until its lease expires."""
    image = harness.image()["id"]
    harness.start_stalled_upload(image, b"half")
    harness.start("node-2")
    harness.run_until_idle()
    assert harness.show(image)["status"] == "saving"
    harness.env.advance(60)
    harness.run_until_idle()
    assert harness.show(image)["status"] == "queued"


@pytest.mark.parametrize("ends", ["cancelled", "late"])
def test_superseded_upload_does_not_affect_the_image(harness: ImageHarness, ends: str) -> None:
    """A second upload has made the image active before the first one ends.

    However the first ends, the image is intact and no volume leaks.
    """
    image = harness.image()["id"]
    first = harness.start_stalled_upload(image, b"firs")
    harness.env.advance(70)
    harness.run_until_idle()
    assert harness.upload(image, b"second").status == 204
    if ends == "cancelled":
        first.cancel()
    else:
        harness.late.feed(b"t")
        harness.late.finish()
    (reply,) = harness.run(asyncio.wait_for(asyncio.gather(first, return_exceptions=True), 10))
    assert isinstance(reply, asyncio.CancelledError) or reply.status >= 400
    harness.run_until_idle()
    assert harness.show(image)["status"] == "active"
    assert harness.call("GET", f"/v2/images/{image}/file").raw == b"second"
    assert volume_ids(harness) == {harness.volume_of(image)}


def crash_with_claimed_jobs(harness: ImageHarness) -> None:
    """Claim all jobs for a process that dies, then restart on the same machine."""

    async def claim() -> None:
        async with harness.database.write() as db:
            await JOBS.claim(db, "node-1/dead", harness.env.wall_us(), 10)

    harness.run(claim())
    harness.start()


def test_crashed_import_fails_and_can_be_repeated(harness: ImageHarness) -> None:
    """The staged data is still available."""
    image = harness.image()["id"]
    harness.stage(image, b"staged")
    path, direct = f"/v2/images/{image}/import", {"method": {"name": "glance-direct"}}
    assert harness.call("POST", path, direct).status == 202
    crash_with_claimed_jobs(harness)
    harness.run_until_idle()
    image_view = harness.show(image)
    assert (image_view["status"], image_view["os_glance_failed_import"]) == (
        "uploading",
        "ringstack",
    )
    assert harness.call("GET", f"/v2/images/{image}/tasks").body["tasks"][0]["status"] == "failure"
    assert harness.call("POST", path, direct).status == 202
    harness.run_until_idle()
    assert harness.show(image)["status"] == "active"
    assert harness.call("GET", f"/v2/images/{image}/file").raw == b"staged"


def test_deletion_is_retried_if_a_late_upload_takes_its_snapshot(
    harness: ImageHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The job drops the snapshot, the upload takes it, and then the job deletes the volume."""
    image, volumes = harness.image(b"x")["id"], harness.library.volumes
    volume_id, delete = fetch_image_row(harness, image)["volume_id"], volumes.delete

    async def snapshot_then_delete(name: str) -> None:
        if name == volume_id:
            monkeypatch.undo()
            await volumes.snapshot(name, name)
        await delete(name)

    monkeypatch.setattr(volumes, "delete", snapshot_then_delete)
    harness.call("DELETE", f"/v2/images/{image}")
    harness.run_until_idle()
    harness.env.advance(60)
    harness.run_until_idle()
    assert fetch_image_row(harness, image) is None
    assert volume_ids(harness) == set()


def test_a_deletion_is_finished_after_a_restart(harness: ImageHarness) -> None:
    """The row remains, invisible to clients, until the volumes are deleted."""
    image = harness.image(b"x")["id"]
    harness.call("DELETE", f"/v2/images/{image}")
    crash_with_claimed_jobs(harness)
    assert fetch_image_row(harness, image) is not None
    harness.run_until_idle()
    assert fetch_image_row(harness, image) is None
    assert volume_ids(harness) == set()


def test_disk_format_of_an_active_image_cannot_be_changed(harness: ImageHarness) -> None:
    """A patch must never turn an active raw image into qcow2 (CVE-2024-40767)."""
    image = harness.image(b"x")["id"]
    assert (
        harness.patch(image, {"op": "replace", "path": "/disk_format", "value": "qcow2"}).status
        == 403
    )
    queued = harness.image()["id"]
    assert (
        harness.patch(queued, {"op": "replace", "path": "/disk_format", "value": "qcow2"}).status
        == 200
    )


def test_properties_are_protected_by_role(tmp_path: Any) -> None:
    """The first matching rule decides, and a property without a rule is denied to all."""
    rules = [
        {"pattern": "licence.*", "create": ["admin"], "read": ["admin", "member"]},
        {"pattern": "secret", "create": ["@"], "read": ["admin"], "update": ["!"], "delete": ["@"]},
    ]
    harness = ImageHarness(tmp_path, settings={"property_protection": rules})
    assert harness.call("POST", "/v2/images", {"licence_key": "1"}).status == 403
    assert harness.call("POST", "/v2/images", {"unnamed": "1"}).status == 403
    image_id = harness.call("POST", "/v2/images", {"licence_key": "1"}, who="admin@demo").body["id"]
    assert harness.show(image_id)["licence_key"] == "1"
    assert "licence_key" not in harness.show(image_id, who="reader")
    assert (
        harness.patch(image_id, {"op": "replace", "path": "/licence_key", "value": "2"}).status
        == 403
    )
    assert harness.patch(image_id, {"op": "add", "path": "/secret", "value": "2"}).status == 200
    assert "secret" not in harness.show(image_id)
    assert harness.patch(image_id, {"op": "replace", "path": "/secret", "value": "3"}).status == 403
    assert harness.patch(image_id, {"op": "remove", "path": "/secret"}).status == 200
    harness.close()


def test_project_quotas_are_enforced(harness: ImageHarness) -> None:
    """Images, bytes and uploads in progress are counted.

    Exceeding a limit returns 413, and the usage API shows the counts.
    """
    harness.limit(image_count_total=2, image_size_total=3, image_stage_total=1)
    first, second = harness.image(bytes(2 * MIB)), harness.image()
    assert harness.call("POST", "/v2/images", {}).status == 413
    assert harness.stage(second["id"], bytes(2 * MIB)).status == 413
    assert harness.upload(second["id"], bytes(2 * MIB)).status == 413
    usage = harness.call("GET", "/v2/info/usage").body["usage"]
    assert usage["image_size_total"] == {"usage": 2, "limit": 3}
    assert usage["image_count_total"] == {"usage": 2, "limit": 2}
    harness.call("DELETE", f"/v2/images/{first['id']}")
    assert harness.upload(second["id"], bytes(2 * MIB)).status == 204


@pytest.mark.parametrize("where", ["file", "stage"])
def test_upload_without_a_declared_size_stops_at_the_quota(
    harness: ImageHarness, where: str
) -> None:
    """The rejection does not wait for the end of the body."""
    harness.limit(image_size_total=1, image_stage_total=1)
    image = harness.image()["id"]
    upload = harness.start_stalled_upload(image, b"x", where, announced=False)
    harness.late.feed(bytes(MIB))
    assert harness.run(asyncio.wait_for(upload, 10)).status == 413
    assert (harness.show(image)["status"], harness.volume_of(image)) == ("queued", "")


@pytest.mark.parametrize("where", ["file", "stage"])
def test_later_of_two_concurrent_uploads_over_quota_is_rejected(
    harness: ImageHarness, where: str
) -> None:
    """Data counts once it is stored, so the quota is checked again at completion."""
    harness.limit(image_size_total=3, image_stage_total=3)
    slow, quick = harness.image()["id"], harness.image()["id"]
    upload = harness.start_stalled_upload(slow, bytes(2 * MIB - 1), where)
    assert (harness.upload if where == "file" else harness.stage)(
        quick, bytes(2 * MIB)
    ).status == 204
    harness.late.feed(b"x")
    harness.late.finish()
    assert harness.run(upload).status == 413
    assert (harness.show(slow)["status"], harness.volume_of(slow)) == ("queued", "")
