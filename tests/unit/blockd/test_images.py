"""Tests of zero-copy conversion between images and volumes."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from blockd.operations.create_volume import root_snapshot
from core.errors import NotFound
from imaged.image_api import Image
from tests.support.services.block_harness import BlockStorageHarness

GIB = 1 << 30
IMAGE_DATA = b"bootable"


@pytest.fixture
def image(harness: BlockStorageHarness) -> str:
    """Return the ID of an active 2 GiB image."""
    attributes = {
        "name": "linux",
        "size": 2 * GIB,
        "min_disk": 1,
        "properties": {"os_distro": "minix"},
    }
    return harness.images.add(IMAGE_DATA, **attributes)


@pytest.mark.parametrize("reference", ["{}", "linux", "http://cloud.test/v2/images/{}"])
def test_volume_is_created_from_image_by_id_name_or_url(
    harness: BlockStorageHarness, image: str, reference: str
) -> None:
    """The volume is bootable, has the image's properties and must be large enough."""
    image_ref = reference.format(image)
    row = harness.create("volume", imageRef=image_ref, size=3)
    assert harness.read(row["id"], 0, 8) == IMAGE_DATA
    assert row["bootable"] == "true"
    assert row["volume_image_metadata"]["image_id"] == image
    assert row["volume_image_metadata"]["os_distro"] == "minix"
    parent = harness.run(harness.volumes.describe(row["id"])).parent
    image_row = harness.images.row(image)
    assert image_row is not None
    assert parent == image_row["volume_id"]  # The volume is a clone, so no data was copied.
    small = {"volume": {"imageRef": image_ref, "size": 1}}
    assert harness.call("POST", "/volumes", small).status == 400


def test_volume_backed_image_resolves_to_its_root_snapshot(harness: BlockStorageHarness) -> None:
    """The image has no data. Its `block_device_mapping` property is untrusted."""
    volume = harness.create("volume", size=1)
    harness.write(volume["id"], 0, b"root")
    snapshot = harness.create("snapshot", volume_id=volume["id"])
    disk = {"source_type": "snapshot", "boot_index": 0, "snapshot_id": snapshot["id"]}
    mapping = msgspec.json.encode([{"boot_index": None}, disk]).decode()
    image = harness.images.add(properties={"block_device_mapping": mapping})
    row = harness.create("volume", imageRef=image, size=1)
    assert row["snapshot_id"] == snapshot["id"]
    assert harness.read(row["id"], 0, 4) == b"root"
    for other in ("", "{}", '[{"boot_index": "x"}]', "[1]", "[]"):
        assert (
            root_snapshot(Image("i", "active", properties={"block_device_mapping": other})) is None
        )


def test_unknown_ambiguous_or_inactive_image_is_rejected(
    harness: BlockStorageHarness, image: str
) -> None:
    for _ in range(2):
        harness.images.add(IMAGE_DATA, name="twice")
    harness.images.add(status="queued", name="raw")
    for reference, status in (("none", 400), ("twice", 409), ("raw", 400)):
        body = {"volume": {"imageRef": reference, "size": 3}}
        assert harness.call("POST", "/volumes", body).status == status, reference


def test_encrypted_volume_from_plain_image_is_encrypted(
    harness: BlockStorageHarness, image: str
) -> None:
    """The data is copied into a volume with its own key, rather than cloned."""
    volume_type = harness.admin("POST", "/types", {"volume_type": {"name": "sealed"}}).body[
        "volume_type"
    ]
    encryption = {"provider": "luks", "control_location": "back-end", "cipher": "aes-xts-plain64"}
    path = f"/types/{volume_type['id']}/encryption"
    assert harness.admin("POST", path, {"encryption": encryption}).status == 200
    row = harness.create("volume", imageRef=image, size=2, volume_type="sealed")
    assert row["encrypted"] is True
    assert row["encryption_key_id"]
    info = harness.run(harness.volumes.describe(row["id"]))
    assert (info.encrypted, info.parent) == (True, None)
    assert harness.read(row["id"], 0, 8) == b"bootable"


def test_image_is_created_from_volume(harness: BlockStorageHarness) -> None:
    """The image has the volume's data at that time, and survives its deletion."""
    row = harness.create("volume", size=1)
    harness.write(row["id"], 0, b"image me")
    action = {"os-volume_upload_image": {"image_name": "mine", "visibility": "private"}}
    reply = harness.call("POST", f"/volumes/{row['id']}/action", action)
    assert reply.status == 202
    image_id = reply.body["os-volume_upload_image"]["image_id"]
    image_row = harness.images.row(image_id)
    assert image_row is not None
    assert (image_row["status"], image_row["size"]) == ("active", GIB)
    assert harness.read(image_row["volume_id"], 0, 8) == b"image me"
    assert harness.status("volume", row["id"]) == "available"
    assert harness.run(harness.volumes.describe(row["id"])).snapshots == ()
    assert harness.call("DELETE", f"/volumes/{row['id']}").status == 202
    assert harness.read(image_row["volume_id"], 0, 8) == b"image me"
    other = harness.create("volume", size=1)
    public = {"os-volume_upload_image": {"image_name": "mine", "visibility": "public"}}
    assert harness.call("POST", f"/volumes/{other['id']}/action", public).status == 403
    qcow2 = {"os-volume_upload_image": {"image_name": "mine", "disk_format": "qcow2"}}
    assert harness.call("POST", f"/volumes/{other['id']}/action", qcow2).status == 501


def upload(harness: BlockStorageHarness, volume: str) -> str:
    """Request an image of a volume and return the image's ID."""
    action = {"os-volume_upload_image": {"image_name": "mine"}}
    reply = harness.call("POST", f"/volumes/{volume}/action", action)
    assert reply.status == 202
    return str(reply.body["os-volume_upload_image"]["image_id"])


def test_failed_image_upload_deletes_the_image(harness: BlockStorageHarness) -> None:
    """The volume is unchanged, with no leftover snapshot, and a message is recorded."""
    row = harness.create("volume", size=1)
    harness.settles = False
    image = upload(harness, row["id"])
    # Take the snapshot, but do not run the image service yet.
    harness.run(harness.worker.run_until_idle())
    (snapshot,) = harness.run(harness.volumes.describe(row["id"])).snapshots
    harness.run(harness.volumes.drop_snapshot(row["id"], snapshot.id))
    harness.run_until_idle()
    assert harness.images.row(image) is None
    assert harness.status("volume", row["id"]) == "available"
    assert harness.run(harness.volumes.describe(row["id"])).snapshots == ()
    assert len(harness.call("GET", "/messages").body["messages"]) == 1


def test_rejected_image_upload_leaves_volume_unchanged(harness: BlockStorageHarness) -> None:
    """The image is created and the upload started atomically."""
    row = harness.create("volume", size=1)
    bad = {"os-volume_upload_image": {"image_name": "mine", "visibility": "public"}}
    assert harness.call("POST", f"/volumes/{row['id']}/action", bad).status == 403
    rules = harness.policy_file.with_name("image.yaml")
    rules.parent.mkdir(exist_ok=True)
    rules.write_text('{"add_image": "!"}')
    action = {"os-volume_upload_image": {"image_name": "mine"}}
    assert harness.call("POST", f"/volumes/{row['id']}/action", action).status == 400
    assert harness.status("volume", row["id"]) == "available"


def test_volume_can_be_reimaged(harness: BlockStorageHarness, image: str) -> None:
    """From microversion 3.68. The old data is kept only while a snapshot needs it."""
    row = harness.create("volume", size=2)
    harness.write(row["id"], 0, b"old data")
    snapshot = harness.create("snapshot", volume_id=row["id"])
    assert reimage(harness, row["id"], image, version="3.67").status == 404
    assert reimage(harness, row["id"], image).status == 202
    volume_body = harness.call("GET", f"/volumes/{row['id']}").body["volume"]
    assert (volume_body["status"], volume_body["bootable"]) == ("available", "true")
    from_snapshot = harness.create("volume", snapshot_id=snapshot["id"])
    assert harness.read(from_snapshot["id"], 0, 8) == b"old data"
    attach_args = {"instance_uuid": row["id"], "mountpoint": "/dev/vdb"}
    harness.call("POST", f"/volumes/{row['id']}/action", {"os-attach": attach_args})
    assert harness.call("DELETE", f"/snapshots/{snapshot['id']}").status == 202
    with pytest.raises(NotFound):
        harness.run(harness.volumes.describe(row["id"]))  # Nothing refers to the old data any more.


def reimage(harness: BlockStorageHarness, volume: str, image: str, **more: Any) -> Any:
    """Request that a volume be reimaged."""
    action = {"os-reimage": {"image_id": image}}
    return harness.call("POST", f"/volumes/{volume}/action", action, **more)


def test_failed_reimage_keeps_the_old_data(harness: BlockStorageHarness, image: str) -> None:
    """The old data is removed only after it is replaced, and no partial volume stays."""
    row = harness.create("volume", size=2)
    harness.write(row["id"], 0, b"precious")
    image_row = harness.images.row(image)
    assert image_row is not None
    harness.settles = False
    assert reimage(harness, row["id"], image).status == 202
    # Simulate losing the image's data.
    harness.run(harness.library.drop_snapshot(image_row["volume_id"], image_row["volume_id"]))
    harness.run_until_idle()
    assert harness.status("volume", row["id"]) == "error"
    reset_status = {"os-reset_status": {"status": "available"}}
    assert harness.admin("POST", f"/volumes/{row['id']}/action", reset_status).status == 202
    for _ in range(3):
        harness.env.advance(7300)
        harness.run_until_idle()
    assert harness.read(row["id"], 0, 8) == b"precious"
    assert set(harness.volumes._volumes) == {row["id"], image_row["volume_id"]}


def test_volume_cannot_be_attached_during_reimage(harness: BlockStorageHarness, image: str) -> None:
    """A later attachment sees the new data, and an attached volume cannot be reimaged."""
    row = harness.create("volume", size=2)
    harness.settles = False
    assert reimage(harness, row["id"], image).status == 202
    attributes = {
        "volume_uuid": row["id"],
        "instance_uuid": row["id"],
        "connector": {"host": "node1"},
    }
    assert harness.call("POST", "/attachments", {"attachment": attributes}).status == 400
    harness.run_until_idle()
    attachment_id = harness.call("POST", "/attachments", {"attachment": attributes}).body[
        "attachment"
    ]["id"]
    assert harness.read(harness.exports.open_exports[attachment_id][0], 0, 8) == IMAGE_DATA
    assert reimage(harness, row["id"], image).status == 400


def test_volume_is_created_even_if_image_is_deleted_meanwhile(
    harness: BlockStorageHarness, image: str
) -> None:
    """The image disappears immediately, but its data stays until the volume is cloned."""
    image_row = harness.images.row(image)
    assert image_row is not None
    harness.settles = False
    volume = harness.call("POST", "/volumes", {"volume": {"imageRef": image, "size": 2}})
    harness.images.delete(image)
    assert harness.images.row(image) is None
    harness.run(harness.images.worker.run_until_idle())
    name = volume.body["volume"]["id"]
    harness.run_until_idle()
    assert harness.status("volume", name) == "available"
    assert harness.read(name, 0, 8) == IMAGE_DATA
    harness.env.advance(60)
    harness.run_until_idle()
    assert set(harness.volumes._volumes) == {name}
