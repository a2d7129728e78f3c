"""Ids of images are chosen by clients and read in logs: they are no names of anybody's bytes, and are given once."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest
import sqlalchemy as sa
from alembic import command

from core.errors import NotFound
from core.image_attributes import ATTRIBUTES, RESERVED_PREFIX, new_image
from core.sql import rows
from core.sql.database import Database
from core.sql.migration import config_of, migrate_fully
from imaged import attributes
from imaged.db import images
from imaged.image_api import ImageAPI
from imaged.migrations import SCHEMA
from tests.support.block_harness import PROJECTS as OWNERS
from tests.support.block_harness import BlockStorageHarness
from tests.support.image_harness import MIB, ImageHarness

VICTIM = "11111111-2222-4333-8444-555555555555"
DATA = b"payroll ".ljust(4096, b".")


@pytest.fixture
def site(tmp_path: Path) -> Iterator[ImageHarness]:
    made_site = ImageHarness(tmp_path)
    yield made_site
    made_site.close()


@pytest.fixture
def blocks(tmp_path: Path) -> Iterator[BlockStorageHarness]:
    made_site = BlockStorageHarness(tmp_path)
    yield made_site
    made_site.close()


def write(site: ImageHarness, volume_id: str) -> None:
    """A guest writes to its volume."""

    async def work() -> None:
        disk = await site.volumes.attach(volume_id, "guest")
        await disk.write(0, DATA)
        await disk.close()

    site.run(work())


def read(site: ImageHarness, volume_id: str) -> bytes:
    async def work() -> bytes:
        return bytes(await (await site.volumes.view(volume_id)).read(0, len(DATA)))

    found: bytes = site.run(work())
    return found


@pytest.mark.parametrize("how", ["upload", "stage", "delete", "location"])
def test_an_image_with_the_id_of_a_volume_leaves_it_alone(site: ImageHarness, how: str) -> None:
    """Whoever knows the id of a volume can neither replace nor remove what is in it."""
    site.run(site.volumes.create(VICTIM, MIB))
    write(site, VICTIM)
    site.image(id=VICTIM)
    if how == "upload":
        assert site.upload(VICTIM, b"evil" * 1024).status == 204
    elif how == "stage":
        assert site.stage(VICTIM, b"evil" * 1024).status == 204
    elif how == "location":
        site.run(site.volumes.create("other", MIB))
        site.run(site.volumes.snapshot("other", "snap"))
        body = {"url": "ringstack://other/snap"}
        path = f"/v2/images/{VICTIM}/locations"
        assert site.call("POST", path, body, who="service").status == 202
    site.settle()
    assert read(site, VICTIM) == DATA
    assert site.call("DELETE", f"/v2/images/{VICTIM}").status == 204
    site.settle()
    assert read(site, VICTIM) == DATA


def test_what_is_staged_under_the_id_of_a_volume_is_not_what_its_guest_writes(
    site: ImageHarness,
) -> None:
    """Zeros staged before the guest writes are zeros when they are imported."""
    site.run(site.volumes.create(VICTIM, MIB))
    site.image(id=VICTIM)
    assert site.stage(VICTIM, bytes(MIB)).status == 204
    write(site, VICTIM)
    body = {"method": {"name": "glance-direct"}}
    assert site.call("POST", f"/v2/images/{VICTIM}/import", body).status == 202
    site.settle()
    assert site.call("GET", f"/v2/images/{VICTIM}/file").raw == bytes(MIB)


def test_the_id_of_a_deleted_image_is_never_given_again(site: ImageHarness) -> None:
    """Templates name images by id: they must not boot a stranger's bytes (OSSN-0075)."""
    image = site.image(DATA)["id"]
    assert site.call("DELETE", f"/v2/images/{image}").status == 204
    for _ in ("while its bytes go", "when they have gone"):
        for spelled in (image, image.upper()):
            taken = site.call("POST", "/v2/images", {"id": spelled}, who="member@other")
            assert taken.status == 409, taken
        site.settle()
        site.env.advance(365 * 86400)


def test_a_name_that_reads_like_an_id_is_none(site: ImageHarness) -> None:
    """Who makes a volume or a server of an image that was deleted gets none, whatever others have called theirs."""
    image = site.image(DATA)["id"]
    assert site.call("DELETE", f"/v2/images/{image}").status == 204
    for spelled in (image, image.upper()):
        site.image(DATA, name=spelled, visibility="public", who="admin")

        async def look(wanted: str = spelled) -> None:
            async with site.database.read() as db:
                await ImageAPI(site.library).image(db, site.context("member"), wanted)

        with pytest.raises(NotFound):
            site.run(look())


def test_an_attempt_never_writes_into_the_bytes_of_the_one_before(site: ImageHarness) -> None:
    """A refused upload, a dead one and the next have a volume each; only the last one's is left."""
    image = site.image()["id"]
    assert site.upload(image, b"QFI\xfb" + bytes(MIB)).status == 415
    assert site.volume_of(image) == ""

    site.dawdle(image, b"half")
    dead = site.volume_of(image)
    site.start()
    site.settle()
    assert site.upload(image, DATA).status == 204
    assert site.volume_of(image) not in {"", dead}
    assert set(site.volumes._volumes) == {site.volume_of(image)}  # type: ignore[attr-defined]


def test_images_of_before_keep_their_volumes_and_queued_ones_claim_none(tmp_path: Path) -> None:
    """An older cloud named volumes by images' ids; a queued image may have been given the id of any volume."""
    database = Database(f"sqlite+aiosqlite:///{tmp_path}/cloud.db")

    def older(connection: sa.Connection) -> None:
        command.upgrade(config_of(connection, SCHEMA), "0001")
        table = sa.Table("image_image", sa.MetaData(), autoload_with=connection)
        before = {"hash_due": False, "busy_kind": "", "busy_owner": "", "busy_until_us": 0}
        for name in ("active", "uploading", "queued"):
            row = {**images.new_row(name, 0), **before, "status": name}
            del row["volume_id"]
            connection.execute(sa.insert(table).values(row))

    async def work() -> dict[str, str]:
        async with database.write() as db:
            await db.run_sync(older)
        await migrate_fully(database, SCHEMA)
        async with database.read() as db:
            found = await rows.fetch_all(db, sa.select(images.TABLE))
        await database.close()
        return {row["id"]: row["volume_id"] for row in found}

    assert asyncio.run(work()) == {"active": "active", "uploading": "uploading", "queued": ""}


def test_no_text_of_a_tenant_becomes_an_attribute_of_an_image_that_a_service_makes() -> None:
    """All attributes that the Image API knows are kept out, whichever service asks."""
    known = {*attributes.GIVEN, *attributes.READ_ONLY, *attributes.RESERVED}
    assert known <= ATTRIBUTES
    assert attributes.RESERVED_PREFIX == RESERVED_PREFIX
    texts = {**dict.fromkeys(known, VICTIM), "os_glance_x": "1", "os_distro": "debian"}
    assert new_image(texts, {"name": "copy"}) == {"os_distro": "debian", "name": "copy"}


def test_metadata_of_a_volume_cannot_choose_the_id_of_its_image(
    blocks: BlockStorageHarness,
) -> None:
    """`os-set_image_metadata` with an `id`, then an image of the volume."""
    volume = blocks.make("volume", size=1)["id"]
    path = f"/volumes/{volume}/action"
    planted = {"id": VICTIM, "owner": "e" * 32, "os_distro": "debian"}
    assert blocks.call("POST", path, {"os-set_image_metadata": {"metadata": planted}}).status == 200
    asked = {"os-volume_upload_image": {"image_name": "copy"}}
    made = blocks.call("POST", path, asked)
    assert made.status == 202
    row = blocks.images.row(made.body["os-volume_upload_image"]["image_id"])
    assert row is not None
    assert (row["properties"]["os_distro"], row["owner"]) == ("debian", OWNERS["demo"])
    assert row["id"] != VICTIM


def test_the_operators_policy_says_who_administers_images(site: ImageHarness) -> None:
    """With another `context_is_admin`, the role `admin` of a project opens nothing, and the new one everything."""
    (site.directory / "image.yaml").write_text('context_is_admin: "role:cloud_admin"\n')
    image = site.image(DATA, visibility="private")["id"]
    path = f"/v2/images/{image}"
    give = {"op": "replace", "path": "/owner", "value": "e" * 32}
    assert site.call("GET", path, who="admin").status == 404
    assert site.call("GET", "/v2/images", who="admin").body["images"] == []
    assert site.patch(image, give, who="admin@demo").status == 403
    site.run(site.volumes.create("disk", MIB))
    site.run(site.volumes.snapshot("disk", "snap"))
    own = site.image()["id"]
    where = {"url": "ringstack://disk/snap"}
    found = site.call("POST", f"/v2/images/{own}/locations", where, who="admin@demo")
    assert found.status == 403
    assert site.call("GET", path, who="cloud_admin@admin").status == 200
    assert len(site.call("GET", "/v2/images", who="cloud_admin@admin").body["images"]) == 2
    for what in ("", "/file", "/locations"):  # services go on working for everybody
        assert site.call("GET", path + what, who="service").status == 200
    assert site.patch(image, give, who="cloud_admin@admin").status == 200
