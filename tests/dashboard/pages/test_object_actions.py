"""In-process tests of folders, renaming, ZIP downloads, shared links and the version list."""

from __future__ import annotations

import asyncio
import base64
import datetime as dt
import hashlib
import io
import zipfile
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote, urlencode

import pytest

from core.api.server import ApiServer
from core.errors import Refused, RingstackError
from core.http.client import Reply
from core.http.message import Request, Response
from core.rpc.service_server import read_response_body
from ringstack.dashboard.login import validate_token
from ringstack.dashboard.pages.storage import object_move, zip_download
from ringstack.dashboard.pages.storage.object_rename import find_obstacle
from ringstack.dashboard.pages.storage.s3_client import Bucket, get_or_create_account
from ringstack.dashboard.pages.storage.zip_names import entry_names
from ringstack.dashboard.request_context import PageRequest, encode_form_name
from tests.dashboard.api_setup import add_user
from tests.dashboard.console_client import LoadedPage
from tests.support.services.console_harness import (
    ADDRESS,
    TOKEN_COOKIE,
    ConsoleHarness,
    ConsoleUser,
)

HOSTILE_NAME = "a+b %41?'<img src=x>é\n.txt"
SSE = "x-amz-server-side-encryption"


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConsoleHarness]:
    harness = ConsoleHarness(tmp_path_factory.mktemp("objects"), objects=True)
    yield harness
    harness.close()


@pytest.fixture(scope="module")
def admin(harness: ConsoleHarness) -> ConsoleUser:
    return ConsoleUser(harness)


class BucketFixture:
    """A new bucket, with its console pages and direct access through both APIs."""

    def __init__(self, harness: ConsoleHarness, admin: ConsoleUser, name: str) -> None:
        self.harness, self.admin, self.name = harness, admin, name
        self.url = admin.post("/console/buckets", name=name).path
        self.context = self.context_of(admin)
        self.client = Bucket(self.context, harness.run(get_or_create_account(self.context)), name)

    def context_of(self, user: ConsoleUser) -> PageRequest:
        context = PageRequest(
            self.harness.console_context, Request("GET", "/", "", {}), {"bucket": self.name}
        )
        context.set_session(self.harness.run(validate_token(context, user.token)))
        return context

    def s3(self, method: str, key: str, body: bytes = b"", **query: str) -> Reply:
        reply: Reply = self.harness.run(self.client.request(method, key, query=query, body=body))
        return reply

    def swift(self, method: str, *key: str, **options: Any) -> Any:
        return self.harness.run(self.context.objects(method, self.name, *key, **options))

    def fill(self, *keys: str) -> None:
        """Create objects whose content is their name. Folder markers are empty."""
        for key in keys:
            self.s3("PUT", key, b"" if key.endswith("/") else key.encode())

    def contents(self) -> dict[str, str]:
        names = [entry["name"] for entry in self.swift("GET").body or []]
        return {name: self.s3("GET", name).body.decode() for name in names}

    def post(self, action: str, **fields: str | list[str]) -> LoadedPage:
        return self.admin.post(f"{self.url}/{action}", **fields)

    def rename(self, source: str, target: str) -> LoadedPage:
        return self.post("move", object=encode_form_name(source), name=target, sure="yes")

    def open_zip(self, user: ConsoleUser, **fields: list[str]) -> Any:
        context = self.context_of(user)
        context.form = fields
        return self.harness.run(zip_download.download_zip(context))


@pytest.fixture
def bucket(
    harness: ConsoleHarness, admin: ConsoleUser, request: pytest.FixtureRequest
) -> BucketFixture:
    return BucketFixture(harness, admin, hashlib.md5(request.node.name.encode()).hexdigest())


def alert_of(page: LoadedPage) -> str:
    assert page.status == 400, page.main
    return "".join(page.values("//*[@role='alert']//text()"))


def test_bucket_is_created_with_the_chosen_policy(admin: ConsoleUser) -> None:
    form = admin.get("/console/buckets")
    assert form.values("//input[@name='policy'][@checked]/@value") == ["gold"]
    assert "Uses 1.5 GB per GB stored" in form.main
    assert "can lose 1 of its 3 fragments" in form.main
    created = admin.post("/console/buckets", name="cold", policy="erasure-2-1")
    assert "Storage policy: Erasure-coded, 2+1" in created.main
    again = admin.post("/console/buckets", name="cold", policy="erasure-2-1")
    assert "already has a bucket named cold" in alert_of(again)
    assert again.values("//input[@name='policy'][@checked]/@value") == ["erasure-2-1"]
    unknown = admin.post("/console/buckets", name="other", policy="<none>")
    assert "unknown storage policy" in alert_of(unknown)


def test_folder_is_created_and_deleted(bucket: BucketFixture) -> None:
    assert "This folder is empty" in bucket.post("folder", prefix="a/", name=" b/ ").main
    assert bucket.contents() == {"a/b/": ""}
    for name, reason in {
        "a": "exists",
        "/": "Enter",
        "x/../y": "not a valid",
        "\0": "control",
    }.items():
        assert reason in alert_of(bucket.post("folder", name=name))
    assert "No objects yet" in bucket.post("delete", folder="a/b/", sure="yes").main


def test_rename_preserves_all_properties(bucket: BucketFixture) -> None:
    """The object's own encryption also takes precedence over the bucket's default."""
    bucket.post("protection/encryption", method="AES256")
    properties = {
        "x-amz-meta-note": "kept",
        "x-amz-tagging": "team=blue",
        "x-amz-acl": "public-read",
        "x-amz-storage-class": "STANDARD_IA",
        "x-amz-website-redirect-location": "/elsewhere",
        SSE: "aws:kms",
    }
    headers = {"Content-Type": "text/csv", "Cache-Control": "no-cache"}
    bucket.harness.run(
        bucket.client.request("PUT", HOSTILE_NAME, query=properties, headers=headers, body=b"1,2")
    )

    def describe(key: str) -> Any:
        reply = bucket.s3("GET", key)
        varying = ("last-modified", "etag", "x-amz-request-id", "x-amz-id-2")
        stable = {name: value for name, value in reply.headers.items() if name not in varying}
        documents = [bucket.s3("GET", key, b"", **{name: ""}).body for name in ("acl", "tagging")]
        return reply.body, stable, documents

    before = describe(HOSTILE_NAME)
    assert "1 object renamed or moved" in bucket.rename(HOSTILE_NAME, "new.csv").main
    assert describe("new.csv") == before
    assert list(bucket.contents()) == ["new.csv"]


def test_rename_never_overwrites(bucket: BucketFixture) -> None:
    bucket.fill("a", "b")
    rejected = bucket.rename("a", "b")
    assert "named b already exists" in alert_of(rejected)
    assert rejected.values("//input[@name='name']/@value") == ["b"]
    assert "different name" in alert_of(bucket.rename("a", "a"))
    assert "no longer exists" in alert_of(bucket.rename("missing", "c"))
    assert bucket.contents() == {"a": "a", "b": "b"}


@pytest.mark.parametrize(
    ("step", "expected"), [("PUT", {"a": "newer"}), ("DELETE", {"a": "newer", "b": "a"})]
)
def test_concurrent_write_survives_rename(
    bucket: BucketFixture, monkeypatch: pytest.MonkeyPatch, step: str, expected: dict[str, str]
) -> None:
    bucket.fill("a")
    call = bucket.harness.store.call

    async def write_first(method: str, path: str, *args: Any, **options: Any) -> Reply:
        if method == step:
            monkeypatch.undo()
            await bucket.client.request("PUT", "a", body=b"newer")
        return await call(method, path, *args, **options)

    monkeypatch.setattr(bucket.harness.store, "call", write_first)
    assert "It changed" in alert_of(bucket.rename("a", "b"))
    assert bucket.contents() == expected


def test_objects_that_a_copy_would_damage_are_rejected(bucket: BucketFixture) -> None:
    bucket.fill("part")
    key = b"k" * 32
    customer_key = {
        f"{SSE}-customer-algorithm": "AES256",
        f"{SSE}-customer-key": base64.b64encode(key).decode(),
        f"{SSE}-customer-key-md5": base64.b64encode(hashlib.md5(key).digest()).decode(),
    }
    bucket.s3("PUT", "SSE-C", b"x", **customer_key)
    bucket.swift("PUT", "link", headers={"X-Symlink-Target": f"{bucket.name}/part"})
    bucket.swift("PUT", "dynamic", headers={"X-Object-Manifest": f"{bucket.name}/part"})
    bucket.swift("PUT", "expiry", headers={"X-Delete-After": "9999"})
    manifest = f'[{{"path": "{bucket.name}/part"}}]'.encode()
    bucket.swift("PUT", "static", query={"multipart-manifest": "put"}, body=manifest)
    for name in ("SSE-C", "link", "dynamic", "expiry", "static"):
        assert alert_of(bucket.rename(name, "new")).count(name) == 2
    now, size = dt.datetime(2030, 1, 1, tzinfo=dt.UTC), {"content-length": "1"}
    assert "5 GiB" in find_obstacle({"content-length": str(6 << 30)}, now)
    assert "legal hold" in find_obstacle(size | {"x-amz-object-lock-legal-hold": "ON"}, now)
    for year, is_retained in ((2029, False), (2031, True)):
        retention = {"x-amz-object-lock-retain-until-date": f"{year}-01-01T00:00:00Z"}
        assert bool(find_obstacle(size | retention, now)) == is_retained


def test_rename_destroys_no_version(bucket: BucketFixture) -> None:
    """With versioning suspended, a write or deletion would replace an older `null` version."""
    bucket.fill("a", "b", "c")
    bucket.post("versions/keep")
    bucket.fill("a")
    assert bucket.rename("b", "d").status == 200
    bucket.post("versions/suspend")
    for source, target in (("a", "new"), ("c", "b")):
        assert "Enable versioning first" in alert_of(bucket.rename(source, target))
    assert bucket.rename("c", "e").status == 200
    assert [bucket.s3("GET", key, versionId="null").body for key in "abe"] == [b"a", b"b", b"c"]


def test_folder_moves_in_batches(bucket: BucketFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    """Merging is explicit. A conflict pauses the move and leaves both objects unchanged."""
    monkeypatch.setattr(object_move, "MOVE_BATCH_SIZE", 2)
    bucket.fill("old/", "old/1", "old/2", "old/sub/3", "older", "to/new/", "to/new/2")
    move = {"folder": "old/", "name": "new", "destination": "/to", "sure": "yes"}
    assert "into itself" in alert_of(bucket.post("move", **move | {"destination": "old"}))
    assert "its parent" in alert_of(bucket.post("move", folder="old/sub/", name="old", sure="yes"))
    assert "to/new/ already exists" in alert_of(bucket.post("move", **move))
    page, steps = bucket.post("move", **move, merge="yes"), []
    while names := page.values("//main//form/input/@name | //main//li/input/@name"):
        steps.append((page.values("//h1/text()")[0], bool(page.values("//@data-goes-on"))))
        values = page.values("//main//form/input/@value | //main//li/input/@value")
        page = bucket.post("move", **dict(zip(names, values, strict=True)))
    assert steps == [
        ("2 objects moved so far", True),
        ("3 objects moved so far, 1 not moved", False),
    ]
    assert page.values("//h1/text()") == ["3 objects moved, 1 not moved"]
    assert bucket.contents() == {
        "old/2": "old/2",
        "older": "older",
        "to/new/": "",
        "to/new/1": "old/1",
        "to/new/2": "to/new/2",
        "to/new/sub/3": "old/sub/3",
    }


def test_reader_downloads_a_zip(bucket: BucketFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    """Small limits exercise listing pages, ranges and ZIP64."""
    monkeypatch.setattr(zip_download, "RANGE_BYTES", 4)
    monkeypatch.setattr(zip_download, "LISTING_PAGE_SIZE", 2)
    monkeypatch.setattr(zipfile, "ZIP64_LIMIT", 8)
    bucket.fill("p/é.txt", "p/d/../../up", "p/d/empty/", "p/d/1234", "p/other")
    bucket.s3("PUT", "p/d/zero")
    reader = ConsoleUser(bucket.harness, "rita", add_user(bucket.admin, "rita", "reader"))
    assert "Download ZIP" in reader.get(bucket.url).main
    response = bucket.open_zip(reader, object=["p/é.txt"], folder=["p/d/"])
    archive = zipfile.ZipFile(io.BytesIO(bucket.harness.run(read_response_body(response))))
    assert {name: archive.read(name).decode() for name in archive.namelist()} == {
        "é.txt": "p/é.txt",
        "d/._/._/up": "p/d/../../up",
        "d/1234": "p/d/1234",
        "d/empty/": "",
        "d/zero": "",
    }
    monkeypatch.setattr(zip_download, "ENTRIES_MAX", 3)
    assert "at most 3 objects" in alert_of(bucket.post("zip", folder="p/"))
    assert bucket.post("zip", object="missing").status == 404


@pytest.mark.parametrize(("method", "key"), [("PUT", "first"), ("DELETE", "second")])
def test_change_breaks_the_zip_download(
    bucket: BucketFixture, monkeypatch: pytest.MonkeyPatch, method: str, key: str
) -> None:
    monkeypatch.setattr(zip_download, "RANGE_BYTES", 4)
    bucket.fill("first", "second")
    response, received = bucket.open_zip(bucket.admin, object=["first", "second"]), io.BytesIO()
    bucket.s3(method, key, b"FIRST" * (method == "PUT"))

    async def receive() -> None:
        async for piece in response.body:
            received.write(piece)

    with pytest.raises(RingstackError):
        bucket.harness.run(receive())
    assert not zipfile.is_zipfile(received)


def test_zip_download_stops_when_the_browser_disconnects(
    bucket: BucketFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server normally produces the whole response to a POST, even without a client."""
    monkeypatch.setattr(zip_download, "RANGE_BYTES", 1)
    harness, size, ended = bucket.harness, 300, asyncio.Event()
    bucket.s3("PUT", "large", bytes(size))
    read_range = zip_download._read_range
    starts: list[int] = []

    async def read_and_yield(context: PageRequest, name: str, start: int, etag: str = "") -> Reply:
        starts.append(start)
        await asyncio.sleep(0)
        return await read_range(context, name, start, etag)

    async def handle(request: Request) -> Response:
        task = asyncio.current_task()
        assert task is not None
        task.add_done_callback(lambda _: ended.set())
        return await harness.console.handle(request)

    async def cancel_download() -> None:
        server = ApiServer(handle)
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", await server.listen("127.0.0.1", 0)
        )
        writer.write(
            f"POST {bucket.url}/zip HTTP/1.1\r\nHost: {ADDRESS.removeprefix('http://')}\r\n"
            f"Origin: {ADDRESS}\r\nCookie: {TOKEN_COOKIE}={bucket.admin.token}\r\n"
            "Content-Length: 12\r\n\r\nobject=large".encode()
        )
        assert b" 200 " in await reader.readline()
        writer.transport.abort()
        await ended.wait()
        await server.stop()

    monkeypatch.setattr(zip_download, "_read_range", read_and_yield)
    harness.run(cancel_download())
    assert len(starts) < size / 2
    assert not harness.console_context.zip_downloads


def test_open_zip_downloads_are_limited_per_user(bucket: BucketFixture) -> None:
    """Failed, finished and never started responses all release their slot."""
    bucket.fill("one")
    harness, admin = bucket.harness, bucket.admin
    assert bucket.post("zip", object="missing").status == 404
    first, *others = (bucket.open_zip(admin, object=["one"]) for _ in range(4))
    with pytest.raises(Refused, match="4 ZIP downloads"):
        bucket.open_zip(admin, object=["one"])
    harness.run(read_response_body(first))
    for response in (*others, bucket.open_zip(admin, object=["one"])):
        harness.run(response.body.aclose())
    assert not harness.console_context.zip_downloads


def test_zip_entry_names_are_safe_and_distinct() -> None:
    expected = {
        "/etc/passwd": "_/etc/passwd",
        "..\\x": ".._x",
        "C:/x": "C_/x",
        ".. /nul.txt": ".._/_nul.txt",
        "a.txt": "a.txt",
        "A.txt": "A (3).txt",
        "a (2).txt": "a (2).txt",
        "dir": "dir (2)",
        "dir/line\n": "dir/line_",
    }
    assert entry_names(list(expected)) == list(expected.values())


@pytest.mark.parametrize(("duration", "unit"), [("7", "days"), ("3", "years")])
def test_link_works_until_it_expires(
    bucket: BucketFixture, monkeypatch: pytest.MonkeyPatch, duration: str, unit: str
) -> None:
    bucket.fill(HOSTILE_NAME)
    name, harness = encode_form_name(HOSTILE_NAME), bucket.harness
    for invalid in ("", "0", "1.5", "9" * 18):
        assert "whole number" in alert_of(
            bucket.post("share", name=name, duration=invalid, unit=unit)
        )
    link = bucket.post("share", name=name, duration=duration, unit=unit).values("//pre/text()")[0]
    life_s, statuses = int(duration) * {"days": 1, "years": 365}[unit] * 86_400, []
    for elapsed_s in (life_s - 600, life_s + 600):
        monkeypatch.setattr(harness.env, "ahead_us", elapsed_s * 1_000_000)
        target, headers = link.removeprefix("http://cloud.test:8080"), {"Host": "cloud.test:8080"}
        statuses.append(harness.run(harness.store.call("GET", target, headers=headers)).status)
    assert statuses == [200, 403]


def test_version_list_restores_and_deletes(bucket: BucketFixture) -> None:
    bucket.post("versions/keep")
    for body in (b"first", b"second"):
        bucket.s3("PUT", HOSTILE_NAME, body)
    bucket.s3("DELETE", HOSTILE_NAME)
    bucket.fill("other")
    page = bucket.admin.get(f"{bucket.url}/versions?begins={quote('a+')}")
    assert page.values("//tbody/tr/td[3]/text()") == ["Delete marker", "Older", "Older"]
    undeleted = bucket.post("versions/undelete", mark=page.values("//button[@name='mark']/@value"))
    assert "The deletion was undone" in undeleted.main
    restore_url = page.values("//tbody//@formaction")[-1]
    bucket.admin.post(restore_url)
    assert bucket.contents()[HOSTILE_NAME] == "first"
    bucket.post("versions/suspend")
    assert "permanently replaces" in bucket.admin.post(restore_url).main
    older = page.values("//input[@name='version']/@value")[1:]
    assert "these 2 versions?" in bucket.post("versions/remove", version=older).main
    remaining = bucket.post("versions/remove", version=older, begins="a+", sure="yes")
    assert urlencode({"begins": "a+"}) in remaining.url
    assert remaining.values("//tbody/tr/td[3]/text()") == ["Current"]


def test_restored_version_has_all_its_properties(bucket: BucketFixture) -> None:
    bucket.post("versions/keep")
    properties = {
        "x-amz-storage-class": "STANDARD_IA",
        "x-amz-website-redirect-location": "/elsewhere",
        SSE: "aws:kms",
    }
    old = bucket.s3("PUT", "a", b"old", **properties, **{"x-amz-acl": "public-read"})
    acl = bucket.s3("GET", "a", acl="").body
    bucket.fill("a")
    bucket.post("version/restore", name="a", id=old.headers["x-amz-version-id"])
    restored = bucket.s3("GET", "a")
    assert restored.body == b"old"
    assert {name: restored.headers.get(name) for name in properties} == properties
    assert bucket.s3("GET", "a", acl="").body == acl


@pytest.mark.parametrize("action", ["undelete", "purge", "remove"])
def test_stale_version_list_deletes_no_newer_content(bucket: BucketFixture, action: str) -> None:
    """While versioning is suspended, a new object takes the ID `null` from the delete marker."""
    bucket.post("versions/keep")
    bucket.fill("a")
    bucket.post("versions/suspend")
    bucket.s3("DELETE", "a")
    marker = bucket.admin.get(f"{bucket.url}/versions").values("//button[@name='mark']/@value")
    bucket.s3("PUT", "a", b"newer")
    page = bucket.post(f"versions/{action}", mark=marker, version=marker, sure="yes")
    assert (page.status, bucket.contents()) == (400, {"a": "newer"})
    if action == "remove":
        current = bucket.admin.get(f"{bucket.url}/versions").values("//@value[../@name='version']")
        bucket.post("versions/remove", version=current[0], sure="yes")
        assert bucket.contents() == {"a": "a"}


def test_stale_version_page_deletes_no_newer_content(bucket: BucketFixture) -> None:
    bucket.fill("a")
    bucket.post("versions/keep")
    fields = {"name": "a", "id": "null", "sure": "yes"}
    stale = bucket.post("version/remove", changed="Thu, 01 Jan 2015 00:00:00 GMT", **fields)
    assert (stale.status, bucket.contents()) == (400, {"a": "a"})
    bucket.post("version/remove", changed=bucket.s3("HEAD", "a").headers["last-modified"], **fields)
    assert bucket.contents() == {}
