"""Pages of images, over the whole control plane in this process."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from dashboard.pages.compute.images import described, state_of
from tests.support.console_harness import ConsoleSite, Person
from tests.support.web_server import WebServer

API_CALLS_MAX = 6


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsoleSite]:
    opened = ConsoleSite(tmp_path_factory.mktemp("images"))
    yield opened
    opened.close()


@pytest.fixture(scope="module")
def admin(site: ConsoleSite) -> Person:
    return Person(site)


def uploaded(person: Person, name: str, data: bytes = bytes(512)) -> str:
    """The page of an image with these bytes."""
    place = person.post("/console/images", name=name, format="raw").path
    assert person.put(f"{place}/file", data).status == 204
    return place


def test_an_image_from_an_address(site: ConsoleSite, admin: Person) -> None:
    """It is fetched, named as its file, and a server can begin from it."""
    web = WebServer()
    web.files["/debian%2012.raw"] = bytes(4096)
    place = admin.post("/console/images", url=f"{web.url}/debian%2012.raw").path
    page = admin.until(place, "Ready")
    web.close()
    assert len(site.calls) <= API_CALLS_MAX
    assert page.values("//h1/text()") == ["debian 12"]
    [start] = page.values("//a[text()='Start a server']/@href")
    assert start == f"/console/servers/new?image={place.rpartition('/')[2]}"
    assert "debian 12 Ready 4.10 KB" in admin.get("/console/images").main
    assert len(site.calls) <= API_CALLS_MAX


def test_an_address_that_gives_nothing(admin: Person) -> None:
    """What is refused at once is said beside the form, what fails later on the image's page."""
    refused = admin.post("/console/images", url="http://example.org/disk", name="unknown")
    assert "choose it" in refused.values("//p[@role='alert']/text()")[0]
    refused = admin.post("/console/images", url="file:///etc/passwd", format="raw", name="secret")
    assert refused.values("//input[@name='url']/@value") == ["file:///etc/passwd"]
    assert "secret" not in admin.get("/console/images").main
    place = admin.post("/console/images", url="http://does-not.invalid/a.raw").path
    assert "cannot be found" in admin.until(place, "Its bytes could not be had").main


def test_an_image_from_a_file(site: ConsoleSite, admin: Person) -> None:
    """Bytes go on as they come; what they are not is said in the service's words."""
    place = uploaded(admin, "own")
    assert "Ready" in admin.get(place).main
    queued = admin.post("/console/images", name="wrong", format="qcow2").path
    assert "have not come yet" in admin.get(queued).main
    refused = admin.put(f"{queued}/file", bytes(512))
    assert refused.status == 415
    assert "qcow2" in refused.text


def test_an_image_is_shared(site: ConsoleSite, admin: Person) -> None:
    """Offered to a project by name, taken there, and taken back here."""
    place = uploaded(admin, "shared")
    unknown = admin.post(f"{place}/share", project="nowhere")
    assert "No project named nowhere" in unknown.values("//p[@role='alert']/text()")[0]
    assert "demo not answered" in admin.post(f"{place}/share", project="demo").main
    demo = Person(site, "demo", "demo")
    assert "Offered to demo" in demo.get("/console/images").main
    assert "Offered to demo" in demo.get(place).main
    demo.post(f"{place}/accept")
    assert "shared with you" in demo.get("/console/images").main
    assert demo.get(place).values("//button[text()='Delete…']") == []
    [member] = admin.get(place).values("//input[@name='member']/@value")
    admin.post(f"{place}/unshare", member=[member])
    assert demo.get(place).status == 404
    admin.post(f"{place}/open", visibility="public")
    assert "all projects" in demo.get("/console/images").main


def test_what_began_from_an_image_is_named(site: ConsoleSite, admin: Person) -> None:
    """On its page and before it goes."""
    place = uploaded(admin, "base")
    image = place.rpartition("/")[2]
    wanted = {"name": "grown", "size": 1, "imageRef": image}
    reply = site.ask(admin, "POST", f"/volume/v3/{'a' * 32}/volumes", {"volume": wanted})
    assert reply.status == 202
    assert "grown volume" in admin.until(place, "grown").main
    asked = admin.post("/console/images/delete", image=[image])
    assert "Delete this image for good? base volume grown began from it, and stays" in asked.main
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
def test_what_an_address_tells(url: str, found: tuple[str, str]) -> None:
    assert described(url) == found


def test_a_failed_import_is_told_from_one_that_waits() -> None:
    image = {"status": "queued", "os_glance_failed_import": "", "os_glance_import_task": "t"}
    assert state_of(image).passing
    assert state_of({"status": "queued", "os_glance_failed_import": "ring"}).word == "Failed"
    assert state_of({"status": "queued"}).word == "Empty"
    assert state_of({"status": "killed"}).sign == "bad"
