"""Tests of web imports, conversion to the boot format, and import tasks."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from core.http.download import Download
from core.json_types import JsonObject
from imaged.db import images
from imaged.ingest.importer import with_progress
from tests.support.images import disk_images
from tests.support.servers.web_server import WebServer
from tests.support.services.image_harness import MIB, OCTETS, PROJECTS, ImageHarness


@pytest.fixture
def web() -> Iterator[WebServer]:
    server = WebServer()
    yield server
    server.close()


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[ImageHarness]:
    """An image service that may download from loopback addresses."""
    harness = ImageHarness(tmp_path, settings={"download_allow": ["127.0.0.0/8"]})
    yield harness
    harness.close()


@pytest.mark.parametrize("manner", ["plain", "chunked", "endless", "hinted", "redirected"])
def test_image_is_imported_from_a_url(harness: ImageHarness, web: WebServer, manner: str) -> None:
    """The test covers every way of delimiting the body, and redirects."""
    data = bytes(range(256)) * 20_000
    web.files["/image"] = data
    if manner in {"chunked", "endless", "hinted"}:
        getattr(web, manner).add("/image")
    web.redirects["/go"] = "/on"
    web.redirects["/on"] = f"{web.url}/image?x=1"
    image = harness.fetch(web.url + ("/go" if manner == "redirected" else "/image"))
    assert (image["status"], image["size"]) == ("active", len(data))
    assert image["os_hash_value"] == hashlib.sha512(data).hexdigest()
    assert image["os_glance_importing_to_stores"] == image["os_glance_failed_import"] == ""
    assert harness.call("GET", f"/v2/images/{image['id']}/file").raw == data


@pytest.mark.parametrize(
    ("path", "reason"),
    [("/missing", "404"), ("/short", "too early"), ("/circle", "redirects"), ("/odd", "http")],
)
def test_failed_download_leaves_the_image_queued(
    harness: ImageHarness, web: WebServer, path: str, reason: str
) -> None:
    """The task gives the reason, and no data remains."""
    web.files["/short"] = bytes(MIB)
    web.short.add("/short")
    web.redirects["/circle"] = "/circle"
    web.redirects["/odd"] = "gopher://127.0.0.1/"
    image = harness.fetch(web.url + path)
    assert (image["status"], image["size"]) == ("queued", None)
    assert image["os_glance_failed_import"] == "ringstack"
    task = harness.call("GET", f"/v2/images/{image['id']}/tasks").body["tasks"][0]
    assert task["status"] == "failure"
    assert reason in task["message"]
    assert not harness.volumes._volumes  # type: ignore[attr-defined]


def test_task_reports_download_progress(harness: ImageHarness) -> None:
    """Progress is updated periodically, and omits the total if the server sends none."""

    def message() -> str:
        tasks = harness.call("GET", f"/v2/images/{image['id']}/tasks").body["tasks"]
        return str(tasks[0]["message"])

    async def pieces() -> AsyncIterator[bytes]:
        for pause_s in (3, 1, 0):
            yield bytes(2 * MIB)
            harness.env.advance(pause_s)

    async def take(length: int | None) -> int:
        download = Download(length, pieces())
        return sum(
            [len(chunk) async for chunk in with_progress(harness.library, task_id, download)]
        )

    image = harness.fetch("http://does-not.invalid/image")
    task_id = harness.call("GET", f"/v2/images/{image['id']}/tasks").body["tasks"][0]["id"]
    assert harness.run(take(6 * MIB)) == 6 * MIB
    assert message() == "Copied 4 of 6 MiB"
    harness.run(take(None))
    assert message() == "Copied 4 MiB"


def test_unresolvable_host_fails_the_import(harness: ImageHarness) -> None:
    """The failure appears in the task, because the name is resolved only then."""
    image = harness.fetch("http://does-not.invalid/image")
    assert image["os_glance_failed_import"] == "ringstack"


def test_upload_wins_over_a_pending_import(harness: ImageHarness) -> None:
    """The import fails and does not remain the image's active task."""
    image_id = harness.image()["id"]
    method = {"name": "web-download", "uri": "http://127.0.0.1:1/image"}
    assert harness.call("POST", f"/v2/images/{image_id}/import", {"method": method}).status == 202
    assert harness.upload(image_id, b"mine").status == 204
    harness.run_until_idle()
    assert harness.show(image_id)["status"] == "active"

    async def row() -> JsonObject | None:
        async with harness.database.read() as db:
            return await images.get(db, image_id)

    image_row = harness.run(row())
    assert image_row is not None
    assert image_row["task_id"] is None


def test_staged_data_survives_a_failed_web_import(harness: ImageHarness, web: WebServer) -> None:
    """The owner can still import the data that was staged in the meantime."""
    web.files["/short"] = bytes(MIB)
    web.short.add("/short")
    image_id = harness.image()["id"]
    path = f"/v2/images/{image_id}"
    method = {"name": "web-download", "uri": f"{web.url}/short"}
    assert harness.call("POST", f"{path}/import", {"method": method}).status == 202
    assert harness.stage(image_id, b"mine").status == 204
    harness.run_until_idle()
    staged = {"method": {"name": "glance-direct"}}
    assert harness.call("POST", f"{path}/import", staged).status == 202
    harness.run_until_idle()
    assert harness.show(image_id)["status"] == "active"
    assert harness.call("GET", f"{path}/file").raw == b"mine"
    assert len(harness.volumes._volumes) == 1  # type: ignore[attr-defined]


@pytest.mark.parametrize("resource", ["image_count_total", "image_size_total"])
def test_import_task_is_subject_to_quotas(
    harness: ImageHarness, web: WebServer, resource: str
) -> None:
    """The task creates and imports an image, so either quota results in 413."""
    harness.limit(**{resource: 0})
    task_input = {
        "import_from": f"{web.url}/disk",
        "import_from_format": "raw",
        "image_properties": {},
    }
    body = {"type": "import", "input": task_input}
    assert harness.call("POST", "/v2/tasks", body, who="admin").status == 413


@pytest.mark.parametrize("announced", [True, False])
def test_download_is_subject_to_the_size_quota(
    harness: ImageHarness, web: WebServer, announced: bool
) -> None:
    """A file that fits exactly is imported.

    One byte more leaves no data, and the task gives the reason.
    """
    harness.limit(image_size_total=2)
    web.files |= {"/fits": b"x" * (2 * MIB), "/more": b"x" * (2 * MIB + 1)}
    web.chunked |= set() if announced else set(web.files)
    image = harness.fetch(f"{web.url}/more")
    (task,) = harness.call("GET", f"/v2/images/{image['id']}/tasks").body["tasks"]
    assert (image["status"], harness.volume_of(image["id"])) == ("queued", "")
    assert "image_size_total" in task["message"]
    assert harness.fetch(f"{web.url}/fits")["status"] == "active"


@pytest.mark.parametrize("late", [False, True])
def test_staged_data_is_imported_only_within_quota(harness: ImageHarness, late: bool) -> None:
    """The import is rejected immediately, or later if the quota was used meanwhile.

    The data stays staged.
    """
    harness.limit(image_size_total=3)
    staged = harness.image()["id"]
    assert harness.stage(staged, bytes(2 * MIB)).status == 204
    import_call = ("POST", f"/v2/images/{staged}/import", {"method": {"name": "glance-direct"}})
    assert not late or harness.call(*import_call).status == 202
    harness.image(bytes(2 * MIB))
    assert late or harness.call(*import_call).status == 413
    harness.run_until_idle()
    assert harness.show(staged)["status"] == "uploading"


def test_download_checks_the_quota_again_at_the_end(harness: ImageHarness, web: WebServer) -> None:
    """Another upload uses up the quota during the download."""
    harness.limit(image_size_total=1)
    web.files["/disk"] = b"x" * 1000
    other = harness.image()["id"]
    harness.env.meanwhile.append(
        harness.acall("PUT", f"/v2/images/{other}/file", raw=b"y", headers=OCTETS)
    )
    image = harness.fetch(f"{web.url}/disk")
    assert (harness.show(other)["status"], image["status"]) == ("active", "queued")
    assert harness.volume_of(image["id"]) == ""


def test_import_task_creates_an_image(harness: ImageHarness, web: WebServer) -> None:
    """The legacy task API is for administrators, and the image belongs to their project."""
    web.files["/disk"] = disk_images.qcow2()
    task_input = {
        "import_from": f"{web.url}/disk",
        "import_from_format": "qcow2",
        "image_properties": {"name": "made", "os_distro": "debian"},
    }
    body = {"type": "import", "input": task_input}
    assert harness.call("POST", "/v2/tasks", body).status == 403
    created_task = harness.call("POST", "/v2/tasks", body, who="admin")
    assert (created_task.status, created_task.body["status"]) == (201, "pending")
    harness.run_until_idle()
    task = harness.call("GET", f"/v2/tasks/{created_task.body['id']}", who="admin").body
    assert task["status"] == "success", task
    image = harness.show(task["result"]["image_id"], who="admin")
    assert (image["name"], image["disk_format"], image["status"]) == ("made", "qcow2", "active")
    assert (image["owner"], image["os_distro"]) == (PROJECTS["admin"], "debian")
    listed = harness.call("GET", "/v2/tasks?status=success", who="admin").body["tasks"]
    assert [row["id"] for row in listed] == [task["id"]]
    assert harness.call("DELETE", f"/v2/tasks/{task['id']}", who="admin").status == 405
    task_input["import_from"] = f"{web.url}/missing"
    failing = harness.call("POST", "/v2/tasks", body, who="admin").body["id"]
    harness.run_until_idle()
    failed = harness.call("GET", f"/v2/tasks/{failing}", who="admin").body
    assert (failed["status"], "404" in failed["message"]) == ("failure", True)
    assert harness.show(failed["image_id"], who="admin")["status"] == "queued"
    harness.env.advance(49 * 3600)
    harness.run_until_idle()
    assert harness.call("GET", f"/v2/tasks/{task['id']}", who="admin").status == 404


@pytest.mark.parametrize(
    "body",
    [
        {},
        {"type": "import"},
        {"type": "export", "input": {}},
        {"type": "import", "input": {"import_from": "http://x"}},
        {
            "type": "import",
            "input": {
                "import_from": "file:///etc/passwd",
                "import_from_format": "raw",
                "image_properties": {},
            },
        },
    ],
)
def test_invalid_task_is_rejected(harness: ImageHarness, body: object) -> None:
    assert harness.call("POST", "/v2/tasks", body, who="admin").status == 400


@pytest.mark.slow
@pytest.mark.parametrize("disk_format", sorted(disk_images.QEMU_FORMATS))
def test_imported_disk_is_converted_to_the_boot_format(
    harness: ImageHarness, web: WebServer, tmp_path: Path, disk_format: str
) -> None:
    """The conversion runs in the sandbox and skips holes.

    Downloads still return the original data.
    """
    disk = disk_images.content()
    web.files["/disk"] = disk_images.converted_image(tmp_path, disk_format)
    image = harness.fetch(f"{web.url}/disk", disk_format=disk_format)
    assert image["status"] == "active"
    path = f"/v2/images/{image['id']}"
    locations = harness.call("GET", f"{path}/locations", who="service").body
    assert [location["metadata"]["form"] for location in locations] == [disk_format, "raw"]
    volume_id, snapshot_id = locations[-1]["url"].removeprefix("ringstack://").split("/")
    view = harness.run(harness.volumes.view(volume_id, snapshot_id=snapshot_id))
    assert harness.run(view.read(0, len(disk))) == disk
    assert (
        sum(extent.length for extent in harness.run(view.extents(0, view.size)) if extent.data)
        < MIB
    )
    assert harness.call("GET", f"{path}/file").raw == web.files["/disk"]
    assert harness.call("DELETE", path).status == 204
    harness.run_until_idle()
    assert not harness.volumes._volumes  # type: ignore[attr-defined]


@pytest.mark.slow
def test_uploaded_disk_is_converted_on_demand(harness: ImageHarness, tmp_path: Path) -> None:
    """The first request starts the conversion, and a later request finds the result."""
    image = harness.image(disk_images.converted_image(tmp_path, "qcow2"), disk_format="qcow2")
    assert image["virtual_size"] == 8 * MIB
    path = f"/v2/images/{image['id']}"
    first_reply = harness.call("POST", f"{path}/actions/boot-form", who="service")
    assert (first_reply.status, first_reply.body["boot_form"]) == (202, "wanted")
    harness.run_until_idle()
    ready = harness.call("POST", f"{path}/actions/boot-form", who="service").body
    assert (ready["boot_form"], len(ready["locations"])) == ("ready", 2)
    assert harness.call("POST", f"{path}/actions/boot-form").status == 403


@pytest.mark.slow
def test_unconvertible_disk_is_reported_as_impossible(harness: ImageHarness) -> None:
    """An image with a valid header but invalid data stays active.

    No volume can be created from it.
    """
    image = harness.image(disk_images.qcow2(), disk_format="qcow2")["id"]
    path = f"/v2/images/{image}"
    harness.call("POST", f"{path}/actions/boot-form", who="service")
    harness.run_until_idle()
    opaque = harness.image(b"layers", container_format="docker")["id"]
    boot_form = harness.call("POST", f"/v2/images/{opaque}/actions/boot-form", who="service").body
    assert boot_form["boot_form"] == "impossible"
    assert harness.call("GET", f"/v2/images/{opaque}/locations", who="service").status == 409
    assert harness.show(image)["status"] == "active"
