"""Tests of the image pages, on an in-process control plane."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from ringstack.dashboard.pages.compute.images import infer_name_and_format, state_of
from tests.support.servers.web_server import WebServer
from tests.support.services.console_harness import ConsoleHarness, ConsoleUser

API_CALLS_MAX = 6


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsoleHarness]:
    harness = ConsoleHarness(tmp_path_factory.mktemp("images"))
    yield harness
    harness.close()


@pytest.fixture(scope="module")
def admin(harness: ConsoleHarness) -> ConsoleUser:
    return ConsoleUser(harness)


def upload_image(user: ConsoleUser, name: str, data: bytes = bytes(512)) -> str:
    """Create an image with this data, and return the path of its page."""
    image_path = user.post("/console/images", name=name, format="raw").path
    assert user.put(f"{image_path}/file", data).status == 204
    return image_path


def test_image_import_from_url(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    """The image is named after its file, and its page offers to start a server."""
    web = WebServer()
    web.files["/debian%2012.raw"] = bytes(4096)
    image_path = admin.post("/console/images", url=f"{web.url}/debian%2012.raw").path
    page = admin.until(image_path, "Active")
    web.close()
    assert len(harness.calls) <= API_CALLS_MAX
    assert page.values("//h1/text()") == ["debian 12"]
    [start] = page.values("//a[text()='Create server']/@href")
    assert start == f"/console/servers/new?image={image_path.rpartition('/')[2]}"
    assert "debian 12 Active 4.10 KB" in admin.get("/console/images").main
    assert len(harness.calls) <= API_CALLS_MAX


def test_failed_url_import_shows_error(admin: ConsoleUser) -> None:
    """Immediate errors appear next to the form, and later ones on the image's page."""
    rejected = admin.post("/console/images", url="http://example.org/disk", name="unknown")
    assert "Select a format" in rejected.values("//p[@role='alert']/text()")[0]
    rejected = admin.post("/console/images", url="file:///etc/passwd", format="raw", name="secret")
    assert rejected.values("//input[@name='url']/@value") == ["file:///etc/passwd"]
    assert "secret" not in admin.get("/console/images").main
    image_path = admin.post("/console/images", url="http://does-not.invalid/a.raw").path
    assert "cannot be found" in admin.until(image_path, "The image import failed").main


def test_image_upload_from_file(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    """The upload is streamed, and a format mismatch shows the service's error message."""
    image_path = upload_image(admin, "own")
    assert "Active" in admin.get(image_path).main
    queued = admin.post("/console/images", name="wrong", format="qcow2").path
    assert "has no data" in admin.get(queued).main
    rejected = admin.put(f"{queued}/file", bytes(512))
    assert rejected.status == 415
    assert "qcow2" in rejected.text


def test_image_sharing(harness: ConsoleHarness, admin: ConsoleUser) -> None:
    """An image is offered to a project by name, accepted there, and then unshared."""
    image_path = upload_image(admin, "shared")
    unknown = admin.post(f"{image_path}/share", project="nowhere")
    assert "Project nowhere was not found" in unknown.values("//p[@role='alert']/text()")[0]
    assert "demo pending" in admin.post(f"{image_path}/share", project="demo").main
    demo = ConsoleUser(harness, "demo", "demo")
    assert "Shared with demo" in demo.get("/console/images").main
    assert "Shared with demo" in demo.get(image_path).main
    demo.post(f"{image_path}/accept")
    assert "Shared (another project)" in demo.get("/console/images").main
    assert demo.get(image_path).values("//button[text()='Delete…']") == []
    [member] = admin.get(image_path).values("//input[@name='member']/@value")
    admin.post(f"{image_path}/unshare", member=[member])
    assert demo.get(image_path).status == 404
    admin.post(f"{image_path}/open", visibility="public")
    assert "Public" in demo.get("/console/images").main


def test_resources_created_from_image_are_listed(
    harness: ConsoleHarness, admin: ConsoleUser
) -> None:
    """They appear on the image's page and in the delete confirmation."""
    image_path = upload_image(admin, "base")
    image = image_path.rpartition("/")[2]
    attributes = {"name": "grown", "size": 1, "imageRef": image}
    reply = harness.call_api(
        admin, "POST", f"/volume/v3/{'a' * 32}/volumes", {"volume": attributes}
    )
    assert reply.status == 202
    assert "grown volume" in admin.until(image_path, "grown").main
    confirmation = admin.post("/console/images/delete", image=[image])
    assert (
        "Delete this image permanently? base volume grown was created from it and is not deleted"
        in confirmation.main
    )
    assert "base" not in admin.post("/console/images/delete", image=[image], sure="yes").main


@pytest.mark.parametrize(
    ("url", "found"),
    [
        ("https://example.org/noble-amd64.img", ("noble-amd64", "qcow2")),
        ("https://example.org/a/debian%2012.QCOW2?x=1.iso", ("debian 12", "qcow2")),
        ("https://example.org/disk.tar.gz", ("disk.tar.gz", "")),
        ("https://example.org", ("", "")),
        ("http://[::1/disk.iso#x", ("disk", "iso")),
        ("", ("", "")),
    ],
)
def test_name_and_format_are_derived_from_url(url: str, found: tuple[str, str]) -> None:
    assert infer_name_and_format(url) == found


def test_failed_import_is_distinguished_from_pending() -> None:
    image = {"status": "queued", "os_glance_failed_import": "", "os_glance_import_task": "t"}
    assert state_of(image).is_transient
    assert state_of({"status": "queued", "os_glance_failed_import": "ring"}).label == "Failed"
    assert state_of({"status": "queued"}).label == "Queued"
    assert state_of({"status": "killed"}).severity == "bad"
