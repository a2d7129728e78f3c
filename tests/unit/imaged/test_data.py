"""Bytes of images: up, aside, imported, down in ranges, by location, hashed, gone; and what a crash leaves."""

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


def patterned(size: int, seed: int = 7) -> bytes:
    """Bytes that differ from block to block, with long runs of zeros among them."""
    blocks = [
        bytes(4096) if number % 5 == 3 else bytes([(number * seed) % 251 + 1]) * 4096
        for number in range(-(-size // 4096))
    ]
    return b"".join(blocks)[:size]


def test_what_goes_up_comes_down(site: ImageHarness) -> None:
    """Exact bytes, size and both hashes; zeros take no room; the volume is frozen, under a name of the service's own."""
    data = patterned(9 * MIB + 123)
    image = site.image(data)
    assert image["status"] == "active"
    assert image["size"] == image["virtual_size"] == len(data)
    assert image["checksum"] == hashlib.md5(data).hexdigest()
    assert image["os_hash_algo"] == "sha512"
    assert image["os_hash_value"] == hashlib.sha512(data).hexdigest()
    got = site.call("GET", f"/v2/images/{image['id']}/file")
    assert got.status == 200
    assert got.raw == data
    assert got.headers["content-md5"] == image["checksum"]
    assert got.headers["content-type"] == OCTETS["content-type"]
    volume = site.volume_of(image["id"])
    assert image["id"] not in volume
    info = site.run(site.volumes.describe(volume))
    assert info.size == -(-len(data) // 4096) * 4096
    assert [pin.id for pin in info.snapshots] == [volume]
    disk = site.run(site.volumes.view(volume))
    extents = site.run(disk.extents(0, 20 * 4096))
    assert [extent.data for extent in extents][:4] == [True, False, True, False]


@pytest.mark.parametrize("size", [0, 1, 4096, 4 * MIB, 4 * MIB + 1])
def test_every_size_fits(site: ImageHarness, size: int) -> None:
    """Also none at all."""
    data = patterned(size)
    image = site.image(data)
    assert image["size"] == size
    assert site.call("GET", f"/v2/images/{image['id']}/file").raw == data


def test_a_queued_image_has_no_bytes(site: ImageHarness) -> None:
    """204, and no hash is shown before the image is active."""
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
def test_ranges(site: ImageHarness, wanted: str, begin: int, end: int) -> None:
    """One run of bytes: 206 with its place."""
    data = bytes(range(100))
    image = site.image(data)["id"]
    reply = site.call("GET", f"/v2/images/{image}/file", headers={"range": wanted})
    assert (reply.status, reply.raw) == (206, data[begin:end])
    assert reply.headers["content-range"] == f"bytes {begin}-{end - 1}/100"


@pytest.mark.parametrize(
    "wanted", ["bytes=100-", "bytes=5-4", "bytes=-0", "bytes=-", "bytes=0-1,3-4", "lines=1-2", "x"]
)
def test_a_range_that_is_none_is_refused(site: ImageHarness, wanted: str) -> None:
    """416 with the size."""
    image = site.image(bytes(100))["id"]
    reply = site.call("GET", f"/v2/images/{image}/file", headers={"range": wanted})
    assert reply.status == 416
    assert reply.headers["content-range"] == "bytes */100"


def test_an_old_client_asks_with_content_range(site: ImageHarness) -> None:
    """As the API once had it."""
    image = site.image(bytes(range(100)))["id"]
    headers = {"content-range": "bytes 10-19/100"}
    reply = site.call("GET", f"/v2/images/{image}/file", headers=headers)
    assert (reply.status, reply.raw) == (206, bytes(range(10, 20)))


def test_bytes_are_given_once(site: ImageHarness) -> None:
    """A second upload is a conflict, and changes nothing."""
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
def test_uploads_that_contradict_themselves(
    site: ImageHarness, headers: dict[str, str], status: int
) -> None:
    """Refused, and the image can be tried again."""
    image = site.image()["id"]
    path = f"/v2/images/{image}/file"
    assert site.call("PUT", path, raw=b"data", headers=headers).status == status
    assert site.upload(image, b"data").status == 204


def test_only_who_may_uploads(site: ImageHarness) -> None:
    """The owner's members and administrators; formats must be known."""
    image = site.image(visibility="community")["id"]
    assert site.upload(image, b"x", who="member@other").status == 403
    assert site.upload(image, b"x", who="reader").status == 403
    vague = site.call("POST", "/v2/images", {"name": "vague"}).body["id"]
    assert site.upload(vague, b"x").status == 400
    assert site.upload(image, b"x").status == 204


def test_too_large_an_image_is_refused(tmp_path: Any) -> None:
    """413, whether it says so or not."""
    site = ImageHarness(tmp_path, settings={"image_bytes_max": 1000})
    image = site.image()["id"]
    assert site.upload(image, bytes(1001)).status == 413
    assert site.upload(image, bytes(1000)).status == 204
    site.close()


def test_an_upload_that_breaks_off_leaves_a_queued_image(site: ImageHarness) -> None:
    """The client goes away in the middle: nothing of it stays, and another upload works."""
    image = site.image()["id"]
    sent = {b"x-auth-token": b"member", b"content-type": b"application/octet-stream"}
    request = Request("PUT", f"/image/v2/images/{image}/file", "", sent)
    request.body = Body(None, None)
    request.body.feed(patterned(5 * MIB))
    request.body.fail("the client closed the connection")
    with pytest.raises(BodyTruncated):
        site.run(site.app.handle(request))
    assert site.show(image)["status"] == "queued"
    assert site.show(image)["size"] is None
    assert site.upload(image, b"whole").status == 204


def test_deleting_while_bytes_come_in_ends_the_upload(site: ImageHarness) -> None:
    """The upload is told 410; nothing is left of the image."""
    image = site.image()["id"]
    sent = {b"x-auth-token": b"member", b"content-type": b"application/octet-stream"}
    request = Request("PUT", f"/image/v2/images/{image}/file", "", sent)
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
    site.settle()
    assert row_of(site, image) is None
    assert volumes_of(site) == set()


def row_of(site: ImageHarness, image_id: str) -> Any:
    async def look() -> Any:
        async with site.database.read() as db:
            return await images.rows.by_id(db, images.TABLE, image_id)

    return site.run(look())


def volumes_of(site: ImageHarness) -> set[str]:
    return set(site.volumes._volumes)  # type: ignore[attr-defined]


def test_staged_bytes_are_imported(site: ImageHarness) -> None:
    """Stage, import, active: with a task that says so."""
    data = patterned(3 * MIB)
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
    site.settle()
    shown = site.show(image)
    assert (shown["status"], shown["stores"]) == ("active", "ringstack")
    assert shown["os_hash_value"] == hashlib.sha512(data).hexdigest()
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
def test_imports_that_are_none_are_refused(site: ImageHarness, body: object) -> None:
    """400, and the image stays as it is."""
    image = site.image()["id"]
    assert site.call("POST", f"/v2/images/{image}/import", body).status == 400
    assert site.show(image)["status"] == "queued"


def test_a_volume_becomes_an_image_without_a_copy(site: ImageHarness) -> None:
    """Services name a frozen volume: active at once, its hash follows, holes included; the volume may go."""
    data = patterned(MIB) + bytes(MIB)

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
    assert [one["status"] for one in site.call("GET", tasks).body["tasks"]] == ["pending"]
    site.settle()
    shown = site.show(image)
    assert (shown["status"], shown["size"]) == ("active", 2 * MIB)
    assert site.show(image)["os_hash_value"] == hashlib.sha512(data).hexdigest()
    assert site.show(image)["checksum"] == hashlib.md5(data).hexdigest()
    assert [one["status"] for one in site.call("GET", tasks).body["tasks"]] == ["success"]
    assert site.call("GET", path).status == 403
    found = site.call("GET", path, who="admin").body
    volume = site.volume_of(image)
    assert [one["url"] for one in found] == [f"ringstack://{volume}/{volume}"]
    assert found[0]["metadata"] == {"store": "ringstack", "form": "raw", "size": 2 * MIB}

    assert site.call("POST", f"/v2/images/{image}/actions/deactivate").status == 204
    assert site.call("GET", path, who="admin").body == []
    assert site.call("POST", f"/v2/images/{image}/actions/reactivate").status == 204

    async def forget() -> None:
        await site.volumes.drop_snapshot("vol", "snap")
        await site.volumes.delete("vol")

    site.run(forget())
    assert site.call("GET", f"/v2/images/{image}/file").raw == data


def test_a_location_with_a_hash_is_active_when_its_bytes_have_proved_it(site: ImageHarness) -> None:
    """Importing until then; with another hash it is queued again, and its task says why."""
    data = patterned(MIB)

    async def freeze() -> None:
        await site.volumes.create("vol", MIB)
        disk = await site.volumes.attach("vol", "test")
        await disk.write(0, data)
        await disk.close()
        await site.volumes.snapshot("vol", "snap")

    site.run(freeze())
    right = hashlib.sha512(data).hexdigest()
    for value, end, result in ((right, "active", "success"), ("0" * 128, "queued", "failure")):
        image = site.image()["id"]
        proof = {"os_hash_algo": "sha512", "os_hash_value": value}
        body = {"url": "ringstack://vol/snap", "validation_data": proof}
        path = f"/v2/images/{image}"
        assert site.call("POST", f"{path}/locations", body, who="service").status == 202
        assert site.show(image)["status"] == "importing"
        assert site.call("GET", f"{path}/file").status == 204
        site.settle()
        shown = site.show(image)
        assert (shown["status"], shown["size"]) == (end, MIB if end == "active" else None)
        (task,) = site.call("GET", f"{path}/tasks").body["tasks"]
        assert task["status"] == result
        assert ("not matched" in task["message"]) is (result == "failure")


def test_clones_outlive_the_image(site: ImageHarness) -> None:
    """A volume that began from an image reads on after the image is gone, whose id nobody gets again."""
    data = patterned(MIB)
    image = site.image(data)["id"]
    volume = site.volume_of(image)
    site.run(site.volumes.clone("server-disk", volume, volume, size=4 * MIB))
    assert site.call("DELETE", f"/v2/images/{image}").status == 204
    site.settle()
    assert row_of(site, image) is None
    disk = site.run(site.volumes.view("server-disk"))
    assert site.run(disk.read(0, MIB)) == data
    assert site.call("POST", "/v2/images", {"id": image}).status == 409


@pytest.mark.parametrize("where", ["file", "stage"])
def test_an_upload_that_died_with_its_process_is_undone(site: ImageHarness, where: str) -> None:
    """Whoever starts on the same machine puts the image back; bytes of it go."""
    image = site.image()["id"]
    site.dawdle(image, b"half", where)
    site.start()
    site.settle()
    assert site.show(image)["status"] == "queued"
    assert volumes_of(site) == set()
    assert site.upload(image, b"again").status == 204


def test_another_machine_waits_for_the_lease_to_end(site: ImageHarness) -> None:
    """What a process elsewhere works on is left alone until it has been silent for too long."""
    image = site.image()["id"]
    site.dawdle(image, b"half")
    site.start("node-2")
    site.settle()
    assert site.show(image)["status"] == "saving"
    site.env.advance(60)
    site.settle()
    assert site.show(image)["status"] == "queued"


@pytest.mark.parametrize("ends", ["cancelled", "late"])
def test_an_upload_that_was_taken_for_dead_touches_nothing(site: ImageHarness, ends: str) -> None:
    """Another one has made the image active; the first ends, in one way or the other: the image is whole, nothing is left over."""
    image = site.image()["id"]
    first = site.dawdle(image, b"firs")
    site.env.advance(70)
    site.settle()
    assert site.upload(image, b"second").status == 204
    if ends == "cancelled":
        first.cancel()
    else:
        site.late.feed(b"t")
        site.late.finish()
    (reply,) = site.run(asyncio.wait_for(asyncio.gather(first, return_exceptions=True), 10))
    assert isinstance(reply, asyncio.CancelledError) or reply.status >= 400
    site.settle()
    assert site.show(image)["status"] == "active"
    assert site.call("GET", f"/v2/images/{image}/file").raw == b"second"
    assert volumes_of(site) == {site.volume_of(image)}


def die_at_work(site: ImageHarness) -> None:
    """A process takes all jobs there are and dies; another one starts on the same machine."""

    async def claim() -> None:
        async with site.database.write() as db:
            await JOBS.claim(db, "node-1/dead", site.env.wall_us(), 10)

    site.run(claim())
    site.start()


def test_an_import_that_died_fails_and_can_be_repeated(site: ImageHarness) -> None:
    """The staged bytes are still there."""
    image = site.image()["id"]
    site.stage(image, b"staged")
    path, direct = f"/v2/images/{image}/import", {"method": {"name": "glance-direct"}}
    assert site.call("POST", path, direct).status == 202
    die_at_work(site)
    site.settle()
    shown = site.show(image)
    assert (shown["status"], shown["os_glance_failed_import"]) == ("uploading", "ringstack")
    assert site.call("GET", f"/v2/images/{image}/tasks").body["tasks"][0]["status"] == "failure"
    assert site.call("POST", path, direct).status == 202
    site.settle()
    assert site.show(image)["status"] == "active"
    assert site.call("GET", f"/v2/images/{image}/file").raw == b"staged"


def test_a_deletion_is_finished_after_a_restart(site: ImageHarness) -> None:
    """The row stays until the volumes are gone, and nobody sees it."""
    image = site.image(b"x")["id"]
    site.call("DELETE", f"/v2/images/{image}")
    die_at_work(site)
    assert row_of(site, image) is not None
    site.settle()
    assert row_of(site, image) is None
    assert volumes_of(site) == set()


def test_formats_stay_what_the_bytes_were_screened_as(site: ImageHarness) -> None:
    """An active raw image never becomes a qcow2 one by a patch (CVE-2024-40767)."""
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
    """The first rule that fits decides; what no rule names is nobody's."""
    rules = [
        {"pattern": "licence.*", "create": ["admin"], "read": ["admin", "member"]},
        {"pattern": "secret", "create": ["@"], "read": ["admin"], "update": ["!"], "delete": ["@"]},
    ]
    site = ImageHarness(tmp_path, settings={"property_protection": rules})
    assert site.call("POST", "/v2/images", {"licence_key": "1"}).status == 403
    assert site.call("POST", "/v2/images", {"unnamed": "1"}).status == 403
    made = site.call("POST", "/v2/images", {"licence_key": "1"}, who="admin@demo").body["id"]
    assert site.show(made)["licence_key"] == "1"
    assert "licence_key" not in site.show(made, who="reader")
    assert site.patch(made, {"op": "replace", "path": "/licence_key", "value": "2"}).status == 403
    assert site.patch(made, {"op": "add", "path": "/secret", "value": "2"}).status == 200
    assert "secret" not in site.show(made)
    assert site.patch(made, {"op": "replace", "path": "/secret", "value": "3"}).status == 403
    assert site.patch(made, {"op": "remove", "path": "/secret"}).status == 200
    site.close()


def test_a_project_is_held_to_its_limits(site: ImageHarness) -> None:
    """Images, bytes and uploads under way are counted; what is over is 413, and usage says so."""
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
def test_bytes_that_nobody_announced_end_at_the_limit(site: ImageHarness, where: str) -> None:
    """The end of the body is not waited for."""
    site.limit(image_size_total=1, image_stage_total=1)
    image = site.image()["id"]
    upload = site.dawdle(image, b"x", where, announced=False)
    site.late.feed(bytes(MIB))
    assert site.run(asyncio.wait_for(upload, 10)).status == 413
    assert (site.show(image)["status"], site.volume_of(image)) == ("queued", "")


@pytest.mark.parametrize("where", ["file", "stage"])
def test_of_two_uploads_that_fit_alone_the_later_one_is_refused(
    site: ImageHarness, where: str
) -> None:
    """Bytes count when they are there, so room is asked for again then."""
    site.limit(image_size_total=3, image_stage_total=3)
    slow, quick = site.image()["id"], site.image()["id"]
    upload = site.dawdle(slow, bytes(2 * MIB - 1), where)
    assert (site.upload if where == "file" else site.stage)(quick, bytes(2 * MIB)).status == 204
    site.late.feed(b"x")
    site.late.finish()
    assert site.run(upload).status == 413
    assert (site.show(slow)["status"], site.volume_of(slow)) == ("queued", "")
