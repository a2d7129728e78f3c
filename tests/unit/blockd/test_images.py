"""Volumes of images and images of volumes: nothing is copied."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from blockd.operations.create_volume import root_snapshot
from core.errors import NotFound
from imaged.image_api import Image
from tests.support.block_harness import BlockStorageHarness

GIB = 1 << 30
BYTES = b"bootable"


@pytest.fixture
def image(site: BlockStorageHarness) -> str:
    """An active image of a disk of 2 GiB."""
    about = {"name": "linux", "size": 2 * GIB, "min_disk": 1, "properties": {"os_distro": "minix"}}
    return site.images.add(BYTES, **about)


@pytest.mark.parametrize("reference", ["{}", "linux", "http://cloud.test/v2/images/{}"])
def test_a_volume_begins_as_an_image(site: BlockStorageHarness, image: str, reference: str) -> None:
    """By id, unique name or address; bootable, at least as large, with the image's properties."""
    named = reference.format(image)
    row = site.make("volume", imageRef=named, size=3)
    assert site.read(row["id"], 0, 8) == BYTES
    assert row["bootable"] == "true"
    assert row["volume_image_metadata"]["image_id"] == image
    assert row["volume_image_metadata"]["os_distro"] == "minix"
    parent = site.run(site.volumes.describe(row["id"])).parent
    held = site.images.row(image)
    assert held is not None
    assert parent == held["volume_id"]  # a clone: no byte was copied
    small = {"volume": {"imageRef": named, "size": 1}}
    assert site.call("POST", "/volumes", small).status == 400


def test_an_image_of_a_server_on_volumes_stands_for_its_snapshot(site: BlockStorageHarness) -> None:
    """It has no bytes of its own, and tells by a property, which may as well be anybody's."""
    volume = site.make("volume", size=1)
    site.write(volume["id"], 0, b"root")
    snapshot = site.make("snapshot", volume_id=volume["id"])
    disk = {"source_type": "snapshot", "boot_index": 0, "snapshot_id": snapshot["id"]}
    mapping = msgspec.json.encode([{"boot_index": None}, disk]).decode()
    image = site.images.add(properties={"block_device_mapping": mapping})
    row = site.make("volume", imageRef=image, size=1)
    assert row["snapshot_id"] == snapshot["id"]
    assert site.read(row["id"], 0, 4) == b"root"
    for other in ("", "{}", '[{"boot_index": "x"}]', "[1]", "[]"):
        assert (
            root_snapshot(Image("i", "active", properties={"block_device_mapping": other})) is None
        )


def test_an_image_that_cannot_be_used_is_refused(site: BlockStorageHarness, image: str) -> None:
    """Unknown, ambiguous or not active."""
    for _ in range(2):
        site.images.add(BYTES, name="twice")
    site.images.add(status="queued", name="raw")
    for reference, status in (("none", 400), ("twice", 409), ("raw", 400)):
        body = {"volume": {"imageRef": reference, "size": 3}}
        assert site.call("POST", "/volumes", body).status == status, reference


def test_an_encrypted_volume_of_a_plain_image_is_encrypted(
    site: BlockStorageHarness, image: str
) -> None:
    """The bytes are the same, in a volume with a key of its own."""
    kind = site.admin("POST", "/types", {"volume_type": {"name": "sealed"}}).body["volume_type"]
    given = {"provider": "luks", "control_location": "back-end", "cipher": "aes-xts-plain64"}
    path = f"/types/{kind['id']}/encryption"
    assert site.admin("POST", path, {"encryption": given}).status == 200
    row = site.make("volume", imageRef=image, size=2, volume_type="sealed")
    assert row["encrypted"] is True
    assert row["encryption_key_id"]
    info = site.run(site.volumes.describe(row["id"]))
    assert (info.encrypted, info.parent) == (True, None)
    assert site.read(row["id"], 0, 8) == b"bootable"


def test_an_image_is_made_of_a_volume(site: BlockStorageHarness) -> None:
    """Active, with the bytes of that moment; the volume is as before and may go."""
    row = site.make("volume", size=1)
    site.write(row["id"], 0, b"image me")
    given = {"os-volume_upload_image": {"image_name": "mine", "visibility": "private"}}
    reply = site.call("POST", f"/volumes/{row['id']}/action", given)
    assert reply.status == 202
    made = reply.body["os-volume_upload_image"]["image_id"]
    held = site.images.row(made)
    assert held is not None
    assert (held["status"], held["size"]) == ("active", GIB)
    assert site.read(held["volume_id"], 0, 8) == b"image me"
    assert site.status("volume", row["id"]) == "available"
    assert site.run(site.volumes.describe(row["id"])).snapshots == ()
    assert site.call("DELETE", f"/volumes/{row['id']}").status == 202
    assert site.read(held["volume_id"], 0, 8) == b"image me"
    other = site.make("volume", size=1)
    public = {"os-volume_upload_image": {"image_name": "mine", "visibility": "public"}}
    assert site.call("POST", f"/volumes/{other['id']}/action", public).status == 403
    qcow2 = {"os-volume_upload_image": {"image_name": "mine", "disk_format": "qcow2"}}
    assert site.call("POST", f"/volumes/{other['id']}/action", qcow2).status == 501


def upload(site: BlockStorageHarness, volume: str) -> str:
    """Ask for an image of a volume; its id."""
    given = {"os-volume_upload_image": {"image_name": "mine"}}
    reply = site.call("POST", f"/volumes/{volume}/action", given)
    assert reply.status == 202
    return str(reply.body["os-volume_upload_image"]["image_id"])


def test_an_image_that_comes_to_nothing_is_removed(site: BlockStorageHarness) -> None:
    """The volume is as before, with nothing left in it, and its project is told."""
    row = site.make("volume", size=1)
    site.settles = False
    image = upload(site, row["id"])
    site.run(site.worker.run_until_idle())  # frozen; the image service has not looked yet
    (pin,) = site.run(site.volumes.describe(row["id"])).snapshots
    site.run(site.volumes.drop_snapshot(row["id"], pin.id))
    site.settle()
    assert site.images.row(image) is None
    assert site.status("volume", row["id"]) == "available"
    assert site.run(site.volumes.describe(row["id"])).snapshots == ()
    assert len(site.call("GET", "/messages").body["messages"]) == 1


def test_an_image_that_is_refused_leaves_the_volume_alone(site: BlockStorageHarness) -> None:
    """An image and its upload are begun together or not at all."""
    row = site.make("volume", size=1)
    bad = {"os-volume_upload_image": {"image_name": "mine", "visibility": "public"}}
    assert site.call("POST", f"/volumes/{row['id']}/action", bad).status == 403
    rules = site.policy_file.with_name("image.yaml")
    rules.parent.mkdir(exist_ok=True)
    rules.write_text('{"add_image": "!"}')
    given = {"os-volume_upload_image": {"image_name": "mine"}}
    assert site.call("POST", f"/volumes/{row['id']}/action", given).status == 400
    assert site.status("volume", row["id"]) == "available"


def test_a_volume_begins_again_with_an_image(site: BlockStorageHarness, image: str) -> None:
    """From 3.68 on; what it held goes, unless a snapshot of it is kept."""
    row = site.make("volume", size=2)
    site.write(row["id"], 0, b"old data")
    pin = site.make("snapshot", volume_id=row["id"])
    assert reimage(site, row["id"], image, version="3.67").status == 404
    assert reimage(site, row["id"], image).status == 202
    shown = site.call("GET", f"/volumes/{row['id']}").body["volume"]
    assert (shown["status"], shown["bootable"]) == ("available", "true")
    back = site.make("volume", snapshot_id=pin["id"])
    assert site.read(back["id"], 0, 8) == b"old data"
    given = {"instance_uuid": row["id"], "mountpoint": "/dev/vdb"}
    site.call("POST", f"/volumes/{row['id']}/action", {"os-attach": given})
    assert site.call("DELETE", f"/snapshots/{pin['id']}").status == 202
    with pytest.raises(NotFound):
        site.run(site.volumes.describe(row["id"]))  # nothing stands for the old contents any more


def reimage(site: BlockStorageHarness, volume: str, image: str, **more: Any) -> Any:
    """Ask for it."""
    action = {"os-reimage": {"image_id": image}}
    return site.call("POST", f"/volumes/{volume}/action", action, **more)


def test_a_volume_that_gets_no_other_image_keeps_what_it_had(
    site: BlockStorageHarness, image: str
) -> None:
    """For good: what is to be removed is decided when the new contents have its place, and nothing is left of them."""
    row = site.make("volume", size=2)
    site.write(row["id"], 0, b"precious")
    held = site.images.row(image)
    assert held is not None
    site.settles = False
    assert reimage(site, row["id"], image).status == 202
    site.run(site.library.drop_snapshot(held["volume_id"], held["volume_id"]))  # its bytes are lost
    site.settle()
    assert site.status("volume", row["id"]) == "error"
    again = {"os-reset_status": {"status": "available"}}
    assert site.admin("POST", f"/volumes/{row['id']}/action", again).status == 202
    for _ in range(3):
        site.env.advance(7300)
        site.settle()
    assert site.read(row["id"], 0, 8) == b"precious"
    assert set(site.volumes._volumes) == {row["id"], held["volume_id"]}


def test_a_volume_that_is_given_an_image_belongs_to_nobody_else(
    site: BlockStorageHarness, image: str
) -> None:
    """It cannot be attached meanwhile, nor can the way to the old contents be opened."""
    row = site.make("volume", size=2)
    site.settles = False
    assert reimage(site, row["id"], image).status == 202
    given = {"volume_uuid": row["id"], "instance_uuid": row["id"], "connector": {"host": "node1"}}
    assert site.call("POST", "/attachments", {"attachment": given}).status == 400
    site.settle()
    one = site.call("POST", "/attachments", {"attachment": given}).body["attachment"]["id"]
    assert site.read(site.exports.open_ones[one][0], 0, 8) == BYTES
    assert reimage(site, row["id"], image).status == 400


def test_an_image_that_is_deleted_too_soon_is_still_the_volume_that_was_promised(
    site: BlockStorageHarness, image: str
) -> None:
    """Nobody finds it any more; its bytes go when the volume has begun."""
    held = site.images.row(image)
    assert held is not None
    site.settles = False
    volume = site.call("POST", "/volumes", {"volume": {"imageRef": image, "size": 2}})
    site.images.delete(image)
    assert site.images.row(image) is None
    site.run(site.images.worker.run_until_idle())
    name = volume.body["volume"]["id"]
    site.settle()
    assert site.status("volume", name) == "available"
    assert site.read(name, 0, 8) == BYTES
    site.env.advance(60)
    site.settle()
    assert set(site.volumes._volumes) == {name}
