"""Other services of the cloud use images inside their own transaction, under the image service's own rules."""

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
from imaged.worker import SIDE_BY_SIDE
from tests.support.image_harness import MIB, PROJECTS, ImageHarness

RAW = {"name": "made", "disk_format": "raw", "container_format": "bare"}


class Aborted(Exception):
    """The rest of the caller's transaction fails."""


def writing(
    site: ImageHarness,
    work: Callable[[ImageAPI, Connection], Awaitable[Any]],
    *,
    fails: bool = False,
) -> Any:
    """Do something in a transaction of ours."""

    async def run() -> Any:
        async with site.database.write() as db:
            found = await work(ImageAPI(site.library), db)
            if fails:
                raise Aborted
            return found

    return site.run(run())


def frozen(site: ImageHarness, data: bytes) -> Location:
    """A snapshot of a volume."""

    async def work() -> None:
        await site.volumes.create("vol", MIB)
        disk = await site.volumes.attach("vol", "test")
        await disk.write(0, data)
        await disk.close()
        await site.volumes.snapshot("vol", "snap")

    site.run(work())
    return Location("vol", "snap")


def test_an_image_is_found_by_whoever_may_see_it(site: ImageHarness) -> None:
    """By id or by a name that only one has; another project's private one is not there; properties that are protected are not told."""
    mine = site.image(bytes(MIB), name="mine", visibility="private", os_distro="debian")["id"]
    site.image(name="twice"), site.image(name="twice")

    def look(who: str, image: str) -> Any:
        return writing(site, lambda api, db: api.image(db, site.context(who), image))

    found = look("member", mine)
    assert (found.id, found.status, found.size, found.disk_format) == (mine, "active", MIB, "raw")
    assert found.properties == {"os_distro": "debian"}
    assert look("member", "mine") == found
    for who, image in (("member@other", mine), ("member@other", "mine"), ("member", "nothing")):
        with pytest.raises(NotFound):
            look(who, image)
    with pytest.raises(Conflict, match="Multiple"):
        look("member", "twice")


def test_an_image_and_its_contents_are_begun_in_the_callers_transaction(site: ImageHarness) -> None:
    """With it they come, without it nothing is left; the contents are those of the snapshot, by a job of the image service."""
    source = frozen(site, b"contents")

    async def make(api: ImageAPI, db: Connection) -> str:
        image = await api.create(db, site.context("member"), RAW)
        await api.fill(db, image.id, source)
        return image.id

    with pytest.raises(Aborted):
        writing(site, make, fails=True)
    assert site.call("GET", "/v2/images").body["images"] == []
    image = writing(site, make)
    assert site.show(image)["status"] == "importing"
    with pytest.raises(Conflict):
        writing(site, lambda api, db: api.fill(db, image, source))
    site.settle()
    shown = site.show(image)
    assert (shown["status"], shown["size"], shown["name"]) == ("active", MIB, "made")
    assert site.call("GET", f"/v2/images/{image}/file").raw[:8] == b"contents"
    place = site.run(ImageAPI(site.library).location(image))
    assert (place.volume_id, place.snapshot_id) == (site.volume_of(image),) * 2


def test_contents_that_are_gone_kill_the_image(site: ImageHarness) -> None:
    """It never stays between two states, and nothing of the attempt is left."""
    image = site.image()["id"]
    writing(site, lambda api, db: api.fill(db, image, Location("vol", "gone")))
    site.settle()
    assert site.show(image)["status"] == "killed"
    (task,) = site.call("GET", f"/v2/images/{image}/tasks").body["tasks"]
    assert task["status"] == "failure"
    assert not site.volumes._volumes  # type: ignore[attr-defined]
    with pytest.raises(Refused):
        site.run(ImageAPI(site.library).location(image))


def test_a_process_that_dies_does_not_lose_the_contents(site: ImageHarness) -> None:
    """Whoever finds the job goes on with a volume of its own; the half-made one of the dead goes."""
    source = frozen(site, b"contents")
    image = site.image()["id"]
    writing(site, lambda api, db: api.fill(db, image, source))
    site.run(site.volumes.clone("image-half", "vol", "snap"))
    writing(site, lambda _, db: JOBS.claim(db, "node-1/dead", site.env.wall_us(), 10))
    left = {"volume_id": "image-half"}
    writing(site, lambda _, db: rows.update(db, images.TABLE, image, left))
    site.start()
    site.settle()
    assert site.show(image)["status"] == "active"
    assert site.call("GET", f"/v2/images/{image}/file").raw[:8] == b"contents"
    assert set(site.volumes._volumes) == {"vol", site.volume_of(image)}  # type: ignore[attr-defined]


def test_an_image_without_bytes_says_what_it_is_in_its_properties(site: ImageHarness) -> None:
    """As Compute's images of servers on volumes: active, empty, and told apart by a property that a service adds."""

    async def make(api: ImageAPI, db: Connection) -> str:
        image = await api.create(db, site.context("member"), RAW)
        own = site.context("member").elevated(site.library.policy)
        await api.update(db, own, image.id, {"bdm_v2": "True"})
        await api.fill_empty(db, image.id)
        return image.id

    image = writing(site, make)
    shown = site.show(image)
    assert (shown["status"], shown["size"], shown["bdm_v2"]) == ("active", 0, "True")
    assert site.call("GET", f"/v2/images/{image}/file").raw == b""
    with pytest.raises(Conflict):
        writing(site, lambda api, db: api.fill_empty(db, image))
    writing(site, lambda api, db: api.delete(db, image))
    writing(site, lambda api, db: api.delete(db, image))
    site.settle()
    assert site.call("GET", f"/v2/images/{image}").status == 404


def test_a_project_is_held_to_its_limits_and_the_service_to_none(site: ImageHarness) -> None:
    """What is over is refused with `OverQuota`, and nothing of the transaction is there."""
    site.limit(image_count_total=1)
    site.image()
    for _ in range(2):
        with pytest.raises(Refused) as refused:
            writing(site, lambda api, db: api.create(db, site.context("member"), RAW))
        assert refused.value.code == "OverQuota"
    own = site.context("member").elevated(site.library.policy)
    assert own.identity is SERVICE
    for _ in range(2):
        assert writing(site, lambda api, db: api.create(db, own, RAW)).status == "queued"


def test_images_of_volumes_that_are_begun_together_share_the_room(site: ImageHarness) -> None:
    """Each fitted when it was asked for; the one that is over when its contents come is killed, and its task says why."""
    site.limit(image_size_total=1)
    source, both = frozen(site, b"contents"), [site.image()["id"] for _ in range(2)]

    async def fill(api: ImageAPI, db: Connection) -> None:
        for image in both:
            await api.fill(db, image, source)

    writing(site, fill)
    site.settle()
    by_status = {site.show(image)["status"]: image for image in both}
    assert set(by_status) == {"active", "killed"}
    (task,) = site.call("GET", f"/v2/images/{by_status['killed']}/tasks").body["tasks"]
    assert "image_size_total" in task["message"]
    assert site.call("GET", "/v2/info/usage").body["usage"]["image_size_total"]["usage"] == 1


def test_contents_do_not_wait_for_the_hashes_of_other_images(site: ImageHarness) -> None:
    """Those take minutes each, and one project may have many."""
    source, image = frozen(site, b"contents"), site.image()["id"]
    owner = PROJECTS["demo"]

    async def begin(api: ImageAPI, db: Connection) -> list[str]:
        for number in range(20):
            hashing = job_queue.job(site.library, job_queue.HASH, f"{number}", owner)
            await job_queue.add(db, site.library, hashing)
        await api.fill(db, image, source)
        claimed = await job_queue.JOBS.claim(db, "node/me", site.library.now_us(), SIDE_BY_SIDE)
        return [row["kind"] for row in claimed]

    assert job_queue.ADOPT in writing(site, begin)
