"""Tests of the in-process image API, which runs in the caller's transaction."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from core.auth.service_token import SERVICE
from core.errors import Conflict, NotFound, Refused
from core.sql import rows
from core.sql.database import Connection
from imaged import job_queue
from imaged.db import images
from imaged.image_api import ImageAPI, Location
from imaged.job_queue import JOBS
from imaged.worker import CONCURRENT_JOBS
from tests.support.services.image_harness import MIB, PROJECTS, ImageHarness

RAW_IMAGE = {"name": "made", "disk_format": "raw", "container_format": "bare"}


class Aborted(Exception):
    """Simulated failure in the rest of the caller's transaction."""


def in_transaction(
    harness: ImageHarness,
    work: Callable[[ImageAPI, Connection], Awaitable[Any]],
    *,
    fails: bool = False,
) -> Any:
    """Run `work` in a write transaction, and abort the transaction if `fails` is set."""

    async def run() -> Any:
        async with harness.database.write() as db:
            result = await work(ImageAPI(harness.library), db)
            if fails:
                raise Aborted
            return result

    return harness.run(run())


def create_snapshot(harness: ImageHarness, data: bytes) -> Location:
    """Create a volume with `data` and return the location of its snapshot."""

    async def work() -> None:
        await harness.volumes.create("vol", MIB)
        disk = await harness.volumes.attach("vol", "test")
        await disk.write(0, data)
        await disk.close()
        await harness.volumes.snapshot("vol", "snap")

    harness.run(work())
    return Location("vol", "snap")


def test_image_lookup_respects_visibility(harness: ImageHarness) -> None:
    """An image is found by ID or unique name.

    Other projects' private images and protected properties are hidden.
    """
    image_id = harness.image(bytes(MIB), name="mine", visibility="private", os_distro="debian")[
        "id"
    ]
    harness.image(name="twice"), harness.image(name="twice")

    def look_up(caller: str, image: str) -> Any:
        return in_transaction(
            harness, lambda api, db: api.image(db, harness.context(caller), image)
        )

    details = look_up("member", image_id)
    assert (details.id, details.status, details.size, details.disk_format) == (
        image_id,
        "active",
        MIB,
        "raw",
    )
    assert details.properties == {"os_distro": "debian"}
    assert look_up("member", "mine") == details
    for caller, image in (
        ("member@other", image_id),
        ("member@other", "mine"),
        ("member", "nothing"),
    ):
        with pytest.raises(NotFound):
            look_up(caller, image)
    with pytest.raises(Conflict, match="Multiple"):
        look_up("member", "twice")


def test_image_creation_is_part_of_the_callers_transaction(harness: ImageHarness) -> None:
    """A rollback leaves nothing behind. After a commit, a job fills the image from the snapshot."""
    source = create_snapshot(harness, b"contents")

    async def make(api: ImageAPI, db: Connection) -> str:
        image = await api.create(db, harness.context("member"), RAW_IMAGE)
        await api.fill(db, image.id, source)
        return image.id

    with pytest.raises(Aborted):
        in_transaction(harness, make, fails=True)
    assert harness.call("GET", "/v2/images").body["images"] == []
    image = in_transaction(harness, make)
    assert harness.show(image)["status"] == "importing"
    with pytest.raises(Conflict):
        in_transaction(harness, lambda api, db: api.fill(db, image, source))
    harness.run_until_idle()
    image_view = harness.show(image)
    assert (image_view["status"], image_view["size"], image_view["name"]) == ("active", MIB, "made")
    assert harness.call("GET", f"/v2/images/{image}/file").raw[:8] == b"contents"
    location = harness.run(ImageAPI(harness.library).location(image))
    assert (location.volume_id, location.snapshot_id) == (harness.volume_of(image),) * 2


def test_missing_source_snapshot_kills_the_image(harness: ImageHarness) -> None:
    """The image never stays in an intermediate state, and no volume leaks."""
    image = harness.image()["id"]
    in_transaction(harness, lambda api, db: api.fill(db, image, Location("vol", "gone")))
    harness.run_until_idle()
    assert harness.show(image)["status"] == "killed"
    (task,) = harness.call("GET", f"/v2/images/{image}/tasks").body["tasks"]
    assert task["status"] == "failure"
    assert not harness.volumes._volumes  # type: ignore[attr-defined]
    with pytest.raises(Refused):
        harness.run(ImageAPI(harness.library).location(image))


def test_fill_is_completed_after_a_process_crash(harness: ImageHarness) -> None:
    """The next worker uses a new volume and deletes the crashed worker's partial one."""
    source = create_snapshot(harness, b"contents")
    image = harness.image()["id"]
    in_transaction(harness, lambda api, db: api.fill(db, image, source))
    harness.run(harness.volumes.clone("image-half", "vol", "snap"))
    in_transaction(harness, lambda _, db: JOBS.claim(db, "node-1/dead", harness.env.wall_us(), 10))
    partial_volume = {"volume_id": "image-half"}
    in_transaction(harness, lambda _, db: rows.update(db, images.TABLE, image, partial_volume))
    harness.start()
    harness.run_until_idle()
    assert harness.show(image)["status"] == "active"
    assert harness.call("GET", f"/v2/images/{image}/file").raw[:8] == b"contents"
    assert set(harness.volumes._volumes) == {"vol", harness.volume_of(image)}  # type: ignore[attr-defined]


def test_empty_image_is_described_by_its_properties(harness: ImageHarness) -> None:
    """Compute uses this for images of volume-backed servers.

    Such an image is active, empty, and marked by a property that a service adds.
    """

    async def make(api: ImageAPI, db: Connection) -> str:
        image = await api.create(db, harness.context("member"), RAW_IMAGE)
        service_context = harness.context("member").elevated(harness.library.policy)
        await api.update(db, service_context, image.id, {"bdm_v2": "True"})
        await api.fill_empty(db, image.id)
        return image.id

    image = in_transaction(harness, make)
    image_view = harness.show(image)
    assert (image_view["status"], image_view["size"], image_view["bdm_v2"]) == ("active", 0, "True")
    assert harness.call("GET", f"/v2/images/{image}/file").raw == b""
    with pytest.raises(Conflict):
        in_transaction(harness, lambda api, db: api.fill_empty(db, image))
    in_transaction(harness, lambda api, db: api.delete(db, image))
    in_transaction(harness, lambda api, db: api.delete(db, image))
    harness.run_until_idle()
    assert harness.call("GET", f"/v2/images/{image}").status == 404


def test_quota_applies_to_projects_but_not_to_the_service(harness: ImageHarness) -> None:
    """Exceeding the quota raises `OverQuota` and leaves nothing from the transaction."""
    harness.limit(image_count_total=1)
    harness.image()
    for _ in range(2):
        with pytest.raises(Refused) as refused:
            in_transaction(
                harness, lambda api, db: api.create(db, harness.context("member"), RAW_IMAGE)
            )
        assert refused.value.code == "OverQuota"
    service_context = harness.context("member").elevated(harness.library.policy)
    assert service_context.identity is SERVICE
    for _ in range(2):
        assert (
            in_transaction(
                harness, lambda api, db: api.create(db, service_context, RAW_IMAGE)
            ).status
            == "queued"
        )


def test_concurrent_volume_images_share_the_size_quota(harness: ImageHarness) -> None:
    """Each image fits when requested.

    The one that exceeds the quota when filled is killed, and its task gives the reason.
    """
    harness.limit(image_size_total=1)
    source, image_ids = (
        create_snapshot(harness, b"contents"),
        [harness.image()["id"] for _ in range(2)],
    )

    async def fill(api: ImageAPI, db: Connection) -> None:
        for image in image_ids:
            await api.fill(db, image, source)

    in_transaction(harness, fill)
    harness.run_until_idle()
    by_status = {harness.show(image)["status"]: image for image in image_ids}
    assert set(by_status) == {"active", "killed"}
    (task,) = harness.call("GET", f"/v2/images/{by_status['killed']}/tasks").body["tasks"]
    assert "image_size_total" in task["message"]
    assert harness.call("GET", "/v2/info/usage").body["usage"]["image_size_total"]["usage"] == 1


def test_fill_jobs_do_not_wait_for_hash_jobs(harness: ImageHarness) -> None:
    """Each hash job takes minutes, and one project may have many."""
    source, image = create_snapshot(harness, b"contents"), harness.image()["id"]
    owner = PROJECTS["demo"]

    async def begin(api: ImageAPI, db: Connection) -> list[str]:
        for number in range(20):
            await job_queue.add(db, harness.library, job_queue.HASH, f"{number}", owner)
        await api.fill(db, image, source)
        claimed = await job_queue.JOBS.claim(
            db, "node/me", harness.library.now_us(), CONCURRENT_JOBS
        )
        return [row["kind"] for row in claimed]

    assert job_queue.CLONE in in_transaction(harness, begin)
