"""Client-chosen image IDs never address stored data and are never reused.

IDs are not secret, because they appear in logs.
"""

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
from tests.support.services.block_harness import PROJECTS as OWNERS
from tests.support.services.block_harness import BlockStorageHarness
from tests.support.services.image_harness import MIB, ImageHarness

VICTIM = "11111111-2222-4333-8444-555555555555"
DATA = b"payroll ".ljust(4096, b".")


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[ImageHarness]:
    harness = ImageHarness(tmp_path)
    yield harness
    harness.close()


@pytest.fixture
def blocks(tmp_path: Path) -> Iterator[BlockStorageHarness]:
    harness = BlockStorageHarness(tmp_path)
    yield harness
    harness.close()


def write_volume(harness: ImageHarness, volume_id: str) -> None:
    """Write test data to a volume as its guest would."""

    async def work() -> None:
        disk = await harness.volumes.attach(volume_id, "guest")
        await disk.write(0, DATA)
        await disk.close()

    harness.run(work())


def read_volume(harness: ImageHarness, volume_id: str) -> bytes:
    async def work() -> bytes:
        return bytes(await (await harness.volumes.view(volume_id)).read(0, len(DATA)))

    data: bytes = harness.run(work())
    return data


@pytest.mark.parametrize("how", ["upload", "stage", "delete", "location"])
def test_image_with_volume_id_does_not_affect_the_volume(harness: ImageHarness, how: str) -> None:
    """Knowing a volume's ID must not allow replacing or deleting its data."""
    harness.run(harness.volumes.create(VICTIM, MIB))
    write_volume(harness, VICTIM)
    harness.image(id=VICTIM)
    if how == "upload":
        assert harness.upload(VICTIM, b"evil" * 1024).status == 204
    elif how == "stage":
        assert harness.stage(VICTIM, b"evil" * 1024).status == 204
    elif how == "location":
        harness.run(harness.volumes.create("other", MIB))
        harness.run(harness.volumes.snapshot("other", "snap"))
        body = {"url": "ringstack://other/snap"}
        path = f"/v2/images/{VICTIM}/locations"
        assert harness.call("POST", path, body, who="service").status == 202
    harness.run_until_idle()
    assert read_volume(harness, VICTIM) == DATA
    assert harness.call("DELETE", f"/v2/images/{VICTIM}").status == 204
    harness.run_until_idle()
    assert read_volume(harness, VICTIM) == DATA


def test_staged_image_with_volume_id_does_not_read_the_volume(
    harness: ImageHarness,
) -> None:
    """Zeros staged before the guest writes are still zeros when they are imported."""
    harness.run(harness.volumes.create(VICTIM, MIB))
    harness.image(id=VICTIM)
    assert harness.stage(VICTIM, bytes(MIB)).status == 204
    write_volume(harness, VICTIM)
    body = {"method": {"name": "glance-direct"}}
    assert harness.call("POST", f"/v2/images/{VICTIM}/import", body).status == 202
    harness.run_until_idle()
    assert harness.call("GET", f"/v2/images/{VICTIM}/file").raw == bytes(MIB)


def test_id_of_deleted_image_is_never_reused(harness: ImageHarness) -> None:
    """Templates name images by ID and must not boot another tenant's data (OSSN-0075)."""
    image = harness.image(DATA)["id"]
    assert harness.call("DELETE", f"/v2/images/{image}").status == 204
    for _ in ("while its bytes go", "when they have gone"):
        for spelling in (image, image.upper()):
            response = harness.call("POST", "/v2/images", {"id": spelling}, who="member@other")
            assert response.status == 409, response
        harness.run_until_idle()
        harness.env.advance(365 * 86400)


def test_lookup_by_id_ignores_images_named_like_the_id(harness: ImageHarness) -> None:
    """A deleted image's ID must not resolve to an image that uses it as a name."""
    image = harness.image(DATA)["id"]
    assert harness.call("DELETE", f"/v2/images/{image}").status == 204
    for spelling in (image, image.upper()):
        harness.image(DATA, name=spelling, visibility="public", who="admin")

        async def look_up_image(reference: str = spelling) -> None:
            async with harness.database.read() as db:
                await ImageAPI(harness.library).image(db, harness.context("member"), reference)

        with pytest.raises(NotFound):
            harness.run(look_up_image())


def test_each_upload_attempt_uses_a_new_volume(harness: ImageHarness) -> None:
    """After a rejected and an abandoned upload, only the last attempt's volume remains."""
    image = harness.image()["id"]
    assert harness.upload(image, b"QFI\xfb" + bytes(MIB)).status == 415
    assert harness.volume_of(image) == ""

    harness.start_stalled_upload(image, b"half")
    abandoned_volume = harness.volume_of(image)
    harness.start()
    harness.run_until_idle()
    assert harness.upload(image, DATA).status == 204
    assert harness.volume_of(image) not in {"", abandoned_volume}
    assert set(harness.volumes._volumes) == {harness.volume_of(image)}  # type: ignore[attr-defined]


def test_migration_keeps_image_volumes_except_for_queued_images(tmp_path: Path) -> None:
    """Older releases named volumes by image ID, and a queued image may have any ID."""
    database = Database(f"sqlite:///{tmp_path}/cloud.db")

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
            image_rows = await rows.fetch_all(db, sa.select(images.TABLE))
        await database.close()
        return {row["id"]: row["volume_id"] for row in image_rows}

    assert asyncio.run(work()) == {"active": "active", "uploading": "uploading", "queued": ""}


def test_tenant_metadata_cannot_set_image_attributes() -> None:
    """Every attribute of the Image API is filtered out, for any calling service."""
    attribute_names = {*attributes.WRITABLE, *attributes.READ_ONLY, *attributes.RESERVED}
    assert attribute_names <= ATTRIBUTES
    assert attributes.RESERVED_PREFIX == RESERVED_PREFIX
    metadata = {**dict.fromkeys(attribute_names, VICTIM), "os_glance_x": "1", "os_distro": "debian"}
    assert new_image(metadata, {"name": "copy"}) == {"os_distro": "debian", "name": "copy"}


def test_volume_metadata_cannot_choose_image_id(
    blocks: BlockStorageHarness,
) -> None:
    """The attacker sets `id` with `os-set_image_metadata` and uploads the volume."""
    volume = blocks.create("volume", size=1)["id"]
    path = f"/volumes/{volume}/action"
    planted = {"id": VICTIM, "owner": "e" * 32, "os_distro": "debian"}
    assert blocks.call("POST", path, {"os-set_image_metadata": {"metadata": planted}}).status == 200
    body = {"os-volume_upload_image": {"image_name": "copy"}}
    response = blocks.call("POST", path, body)
    assert response.status == 202
    row = blocks.images.row(response.body["os-volume_upload_image"]["image_id"])
    assert row is not None
    assert (row["properties"]["os_distro"], row["owner"]) == ("debian", OWNERS["demo"])
    assert row["id"] != VICTIM


def test_policy_override_defines_image_administrators(harness: ImageHarness) -> None:
    """With a custom `context_is_admin`, the new role has full access and `admin` none."""
    (harness.directory / "image.yaml").write_text('context_is_admin: "role:cloud_admin"\n')
    image = harness.image(DATA, visibility="private")["id"]
    path = f"/v2/images/{image}"
    change_owner = {"op": "replace", "path": "/owner", "value": "e" * 32}
    assert harness.call("GET", path, who="admin").status == 404
    assert harness.call("GET", "/v2/images", who="admin").body["images"] == []
    assert harness.patch(image, change_owner, who="admin@demo").status == 403
    harness.run(harness.volumes.create("disk", MIB))
    harness.run(harness.volumes.snapshot("disk", "snap"))
    second_image = harness.image()["id"]
    location = {"url": "ringstack://disk/snap"}
    response = harness.call(
        "POST", f"/v2/images/{second_image}/locations", location, who="admin@demo"
    )
    assert response.status == 403
    assert harness.call("GET", path, who="cloud_admin@admin").status == 200
    assert len(harness.call("GET", "/v2/images", who="cloud_admin@admin").body["images"]) == 2
    # Services keep their access to all projects' images.
    for suffix in ("", "/file", "/locations"):
        assert harness.call("GET", path + suffix, who="service").status == 200
    assert harness.patch(image, change_owner, who="cloud_admin@admin").status == 200
