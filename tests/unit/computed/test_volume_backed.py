"""Tests of snapshots and rebuilds of volume-backed servers."""

from __future__ import annotations

import asyncio
import json

import pytest

from authd.catalog import services
from authd.resource import limits
from computed.agent.fake_hypervisor import FakeGuest
from computed.db import servers
from core.sql import rows
from core.sql.database import Connection
from tests.support.services.compute_harness import IMAGE, ComputeHarness
from tests.unit.computed.crashes import crash_at_each_step

OTHER_IMAGE = "11111111-0000-4000-8000-000000000002"


def boot_from_volume(harness: ComputeHarness, **volume: object) -> tuple[str, str]:
    """Boot a server from a volume of IMAGE, with a data volume.

    Return the IDs of the server and the root volume.
    """
    properties = {"image_id": IMAGE}
    root = harness.volumes.add(size_gb=2, bootable=True, image_properties=properties, **volume)
    data = harness.volumes.add(size_gb=3)
    mapping = [
        {"uuid": disk.id, "source_type": "volume", "destination_type": "volume", "boot_index": at}
        for at, disk in ((0, root), (-1, data))
    ]
    row = harness.boot(imageRef=None, block_device_mapping_v2=mapping)
    assert (row["status"], row["image"]) == ("ACTIVE", "")
    return row["id"], root.id


def test_image_of_volume_backed_server_lists_snapshots_and_boots(
    sqlite_harness: ComputeHarness,
) -> None:
    """As in Nova, the image has no data, but has a v2 block device mapping and a root device.

    Each server booted from it gets its own volumes.
    """
    server_id, root = boot_from_volume(sqlite_harness)
    reply = sqlite_harness.act(server_id, "createImage", {"name": "saved", "metadata": {"a": "b"}})
    image = sqlite_harness.images.all_images[reply.body["image_id"]]
    assert (image.status, image.size, image.min_disk) == ("active", 0, 0)
    assert (image.properties["bdm_v2"], image.properties["root_device_name"]) == (
        "True",
        "/dev/vda",
    )
    mapping = json.loads(image.properties["block_device_mapping"])
    assert [(entry["boot_index"], entry["volume_size"]) for entry in mapping] == [(0, 2), (None, 3)]
    assert {entry["snapshot_id"] for entry in mapping} == set(sqlite_harness.volumes.snapshots)
    assert sqlite_harness.volumes.snapshots[mapping[0]["snapshot_id"]][0] == root
    from_image = sqlite_harness.boot(imageRef=image.id)
    assert (from_image["status"], from_image["image"]) == ("ACTIVE", "")
    assert len(from_image["os-extended-volumes:volumes_attached"]) == 2
    # Clients may also send the image as a block device mapping.
    image_mapping = {
        "uuid": image.id,
        "source_type": "image",
        "destination_type": "local",
        "boot_index": 0,
    }
    assert (
        sqlite_harness.boot(imageRef=image.id, block_device_mapping_v2=[image_mapping])["status"]
        == "ACTIVE"
    )


def test_disk_over_the_image_size_limit_is_rejected_immediately(
    sqlite_harness: ComputeHarness,
) -> None:
    """The limit applies to servers and volumes.

    The image of a volume-backed server has no data, so it is still created.
    """
    server, volume = sqlite_harness.boot()["id"], sqlite_harness.volumes.add().id
    on_volumes, _ = boot_from_volume(sqlite_harness)

    async def limit(db: Connection) -> None:
        service = {"id": "images", "type": "image", "enabled": True, "extra": {}}
        await rows.insert(db, services.TABLE, service)
        limit_values = {"resource_name": "image_size_total", "default_limit": 100}
        where = {"id": "size", "service_id": "images", "region_id": ""}
        await rows.insert(db, limits.REGISTERED, {**where, **limit_values})

    sqlite_harness.images.transact(limit)
    upload = {"os-volume_upload_image": {"image_name": "saved"}}
    for reply in (
        sqlite_harness.call(
            "POST", f"/servers/{server}/action", {"createImage": {"name": "saved"}}
        ),
        sqlite_harness.call("POST", f"/volumes/{volume}/action", upload, prefix="/volume/v3"),
    ):
        assert (reply.status, "image_size_total" in str(reply.body)) == (400, True)
    reply = sqlite_harness.act(on_volumes, "createImage", {"name": "saved"})
    assert sqlite_harness.images.all_images[reply.body["image_id"]].status == "active"


def test_image_hardware_properties_apply_to_every_boot_source(
    sqlite_harness: ComputeHarness,
) -> None:
    """A volume carries the properties of its image, and images of such a server inherit them."""
    sqlite_harness.images.add(
        OTHER_IMAGE, name="old", properties={"hw_firmware_type": "uefi", "hw_disk_bus": "sata"}
    )
    properties = {
        **sqlite_harness.images.all_images[OTHER_IMAGE].properties,
        "image_id": OTHER_IMAGE,
        "min_disk": "0",
    }
    root = sqlite_harness.volumes.add(bootable=True, image_properties=properties)
    snapshot_body = {"snapshot": {"volume_id": root.id, "name": "then"}}
    snapshot = sqlite_harness.call("POST", "/snapshots", snapshot_body, prefix="/volume/v3").body[
        "snapshot"
    ]["id"]
    sqlite_harness.run_until_idle()

    def boot(kind: str, uuid: str) -> str:
        disk = {"source_type": kind, "destination_type": "volume", "uuid": uuid, "boot_index": 0}
        mapping = [{**disk, "volume_size": 1}]
        return str(sqlite_harness.boot(imageRef=None, block_device_mapping_v2=mapping)["id"])

    for kind, uuid in (("image", OTHER_IMAGE), ("snapshot", snapshot), ("volume", root.id)):
        server_id = boot(kind, uuid)
        (domain,) = [
            fake.machines[server_id].domain
            for fake in sqlite_harness.fakes.values()
            if server_id in fake.machines
        ]
        assert (domain.firmware, domain.disks[0].bus) == ("uefi", "sata"), kind
    image_id = sqlite_harness.act(server_id, "createImage", {"name": "saved"}).body["image_id"]
    assert sqlite_harness.images.all_images[image_id].properties["hw_firmware_type"] == "uefi"
    assert "image_id" not in sqlite_harness.images.all_images[image_id].properties


def test_image_without_data_cannot_be_used_for_rescue_or_rebuild(
    sqlite_harness: ComputeHarness,
) -> None:
    """Such an image only lists snapshots, which an existing server cannot use.

    The server's disk would be lost or emptied.
    """
    server_id, _ = boot_from_volume(sqlite_harness)
    image_id = sqlite_harness.act(server_id, "createImage", {"name": "saved"}).body["image_id"]
    image_backed = sqlite_harness.boot()["id"]
    for server in (image_backed, server_id):
        for action in (
            {"rescue": {"rescue_image_ref": image_id}},
            {"rebuild": {"imageRef": image_id}},
        ):
            reply = sqlite_harness.call("POST", f"/servers/{server}/action", action, version="2.93")
            assert (reply.status, "has no disk" in str(reply.body)) == (400, True), action


def test_invalid_mapping_in_an_image_gives_a_clear_error(sqlite_harness: ComputeHarness) -> None:
    """The mapping is an ordinary image property, so it may contain anything."""
    sqlite_harness.images.add(OTHER_IMAGE, name="odd")
    invalid_overrides = [
        {"snapshot_id": "../x"},
        {"volume_size": 10**30},
        {"tag": "x" * 999},
        {"tag": "a,b"},
    ]
    defaults = {"snapshot_id": OTHER_IMAGE, "boot_index": 0}
    mappings = [json.dumps([defaults | override]) for override in invalid_overrides]
    for mapping_text in ("{", "[1]", '[{"snapshot_id": 7}]', *mappings):
        sqlite_harness.images.change(
            OTHER_IMAGE, properties={"block_device_mapping": mapping_text, "bdm_v2": "True"}
        )
        body = {"name": "odd", "flavorRef": "1", "imageRef": OTHER_IMAGE, "networks": "none"}
        reply = sqlite_harness.call("POST", "/servers", {"server": body})
        assert (reply.status, "Mapping is Invalid" in str(reply.body)) == (400, True), mapping_text


def test_volume_backed_image_is_created_once_despite_crashes(
    sqlite_harness: ComputeHarness,
) -> None:
    server_id, _ = boot_from_volume(sqlite_harness)
    image_ids: list[str] = []
    sqlite_harness.volumes.lift_quotas()

    def begin() -> str:
        reply = sqlite_harness.call(
            "POST", f"/servers/{server_id}/action", {"createImage": {"name": "saved"}}
        )
        assert reply.status == 202, reply
        return str(reply.body["image_id"])

    def check(image_id: str) -> None:
        assert sqlite_harness.images.all_images[image_id].status == "active"
        assert sqlite_harness.show(server_id)["OS-EXT-STS:task_state"] is None
        mapping = json.loads(
            sqlite_harness.images.all_images[image_id].properties["block_device_mapping"]
        )
        assert {entry["snapshot_id"] for entry in mapping} <= set(sqlite_harness.volumes.snapshots)
        image_ids.append(image_id)
        assert len(sqlite_harness.volumes.snapshots) == 2 * len(image_ids)

    assert crash_at_each_step(sqlite_harness, begin, check) >= 2


def test_deleting_an_image_during_creation_leaves_the_server_intact(
    sqlite_harness: ComputeHarness,
) -> None:
    """The snapshots remain and belong to the user."""
    server_id, _ = boot_from_volume(sqlite_harness)
    path = f"/servers/{server_id}/action"
    image_id = sqlite_harness.call("POST", path, {"createImage": {"name": "saved"}}).body[
        "image_id"
    ]
    assert sqlite_harness.call("DELETE", f"/images/{image_id}", prefix="/image/v2").status == 204
    sqlite_harness.run_until_idle()
    assert len(sqlite_harness.volumes.snapshots) == 2
    assert sqlite_harness.show(server_id)["OS-EXT-STS:task_state"] is None


def test_rebuild_keeps_the_volume_and_reimages_it_from_2_93(
    sqlite_harness: ComputeHarness,
) -> None:
    sqlite_harness.images.add(OTHER_IMAGE, name="other")
    server_id, root = boot_from_volume(sqlite_harness)
    refused = sqlite_harness.act(server_id, "rebuild", {"imageRef": OTHER_IMAGE}, version="2.92")
    assert refused.status == 400
    assert "different image for a volume-backed" in refused.body["badRequest"]["message"]
    assert (
        sqlite_harness.act(server_id, "rebuild", {"imageRef": IMAGE}, version="2.92").status == 202
    )
    assert sqlite_harness.volumes.all_volumes[root].image_properties == {"image_id": IMAGE}
    assert sqlite_harness.status(server_id) == "ACTIVE"
    assert (
        sqlite_harness.act(server_id, "rebuild", {"imageRef": OTHER_IMAGE}, version="2.93").status
        == 202
    )
    assert (sqlite_harness.status(server_id), sqlite_harness.show(server_id)["image"]) == (
        "ACTIVE",
        "",
    )
    assert sqlite_harness.volumes.all_volumes[root].image_properties["image_id"] == OTHER_IMAGE
    assert sqlite_harness.volumes.all_volumes[root].status == "in-use"


def test_rebuild_applies_the_disk_bus_of_the_new_image(sqlite_harness: ComputeHarness) -> None:
    sqlite_harness.images.add(OTHER_IMAGE, name="old", properties={"hw_disk_bus": "sata"})
    server_id, root = boot_from_volume(sqlite_harness)
    assert (
        sqlite_harness.act(server_id, "rebuild", {"imageRef": OTHER_IMAGE}, version="2.93").status
        == 202
    )
    (domain,) = [
        fake.machines[server_id].domain
        for fake in sqlite_harness.fakes.values()
        if server_id in fake.machines
    ]
    (disk,) = [candidate for candidate in domain.disks if candidate.volume_id == root]
    assert (disk.bus, disk.device) == ("sata", "sda")
    assert sqlite_harness.show(server_id)["OS-EXT-SRV-ATTR:root_device_name"] == "/dev/sda"


@pytest.mark.long
def test_rebuild_completes_after_a_crash_at_any_step(sqlite_harness: ComputeHarness) -> None:
    server_id, root = boot_from_volume(sqlite_harness)

    def begin() -> str:
        reply = sqlite_harness.call(
            "POST", f"/servers/{server_id}/action", {"rebuild": {"imageRef": IMAGE}}
        )
        assert reply.status == 202, reply
        return server_id

    def check(_: str) -> None:
        row = sqlite_harness.show(server_id)
        assert (row["status"], row["OS-EXT-STS:task_state"]) == ("ACTIVE", None)
        assert sqlite_harness.volumes.all_volumes[root].status == "in-use"
        assert len(sqlite_harness.volumes.attachments) == 2

    assert crash_at_each_step(sqlite_harness, begin, check) >= 4


def test_password_change_requires_the_guest_agent_property(sqlite_harness: ComputeHarness) -> None:
    body = {"adminPass": "s3cret"}
    without_agent = sqlite_harness.boot()["id"]
    refused = sqlite_harness.act(without_agent, "changePassword", body)
    assert (refused.status, refused.body["conflictingRequest"]["message"]) == (
        409,
        "QEMU guest agent is not enabled",
    )
    agent_properties = {"hw_qemu_guest_agent": "yes", "os_admin_user": "me"}
    sqlite_harness.images.add(OTHER_IMAGE, name="agent", properties=agent_properties)
    server_id = sqlite_harness.boot(imageRef=OTHER_IMAGE)["id"]
    assert sqlite_harness.act(server_id, "changePassword", body).status == 202
    machine = next(
        fake.machines[server_id]
        for fake in sqlite_harness.fakes.values()
        if server_id in fake.machines
    )
    assert machine.passwords == {"me": "s3cret"}


def machine_of(harness: ComputeHarness, server_id: str) -> FakeGuest:
    return next(
        fake.machines[server_id] for fake in harness.fakes.values() if server_id in fake.machines
    )


@pytest.mark.parametrize(
    ("action", "body", "end"),
    [("reboot", {"type": "HARD"}, "ACTIVE"), ("rescue", {"rescue_image_ref": IMAGE}, "RESCUE")],
)
def test_failed_reimage_leaves_volume_and_domain_unchanged(
    sqlite_harness: ComputeHarness, action: str, body: object, end: str
) -> None:
    """The server reports the error.

    The volume is intact, and the domain still matches the guest on it.
    """
    uefi = {"hw_firmware_type": "uefi"}
    sqlite_harness.images.add(
        OTHER_IMAGE, name="no disk", container_format="docker", properties=uefi
    )
    server_id, root = boot_from_volume(sqlite_harness)
    assert sqlite_harness.act(server_id, "rebuild", {"imageRef": OTHER_IMAGE}).status == 202
    assert sqlite_harness.status(server_id) == "ERROR"
    assert sqlite_harness.act(server_id, action, body).status in {200, 202}
    assert (
        sqlite_harness.status(server_id),
        machine_of(sqlite_harness, server_id).domain.firmware,
    ) == (end, "")
    volume = sqlite_harness.volumes.all_volumes[root]
    assert (volume.status, volume.image_properties) == ("in-use", {"image_id": IMAGE})


@pytest.mark.parametrize(("min_disk", "status"), [(5, "in-use"), (1, "backing-up")])
def test_rebuild_is_rejected_early_if_the_volume_cannot_be_reimaged(
    sqlite_harness: ComputeHarness, min_disk: int, status: str
) -> None:
    """The image is too large or the volume is busy. In both cases the guest keeps running."""
    sqlite_harness.images.add(OTHER_IMAGE, name="other", min_disk=min_disk)
    server_id, root = boot_from_volume(sqlite_harness)
    sqlite_harness.volumes.change(root, status=status)
    assert sqlite_harness.act(server_id, "rebuild", {"imageRef": OTHER_IMAGE}).status == 400
    assert (sqlite_harness.status(server_id), machine_of(sqlite_harness, server_id).power) == (
        "ACTIVE",
        "running",
    )


def test_root_volume_of_a_shelved_server_cannot_be_detached(sqlite_harness: ComputeHarness) -> None:
    """A volume that is attached later would not become the root volume."""
    server_id, root = boot_from_volume(sqlite_harness)
    sqlite_harness.act(server_id, "shelve")
    assert (
        sqlite_harness.call("DELETE", f"/servers/{server_id}/os-volume_attachments/{root}").status
        == 403
    )


@pytest.mark.parametrize("version", ["2.92", "2.93"])
def test_server_without_its_root_volume_cannot_be_rebuilt(
    sqlite_harness: ComputeHarness, version: str
) -> None:
    """Earlier releases allowed the root volume to be detached."""
    server_id, root = boot_from_volume(sqlite_harness)
    sqlite_harness.volumes.transact(
        lambda db: rows.delete(db, servers.DISKS, servers.DISKS.c.volume_id == root)
    )
    assert (
        sqlite_harness.act(server_id, "rebuild", {"imageRef": IMAGE}, version=version).status == 409
    )


@pytest.mark.parametrize("imaged", [False, True])
@pytest.mark.parametrize("end", ["deadline", "reset"])
def test_aborted_rebuild_keeps_volume_and_domain_on_the_same_image(
    sqlite_harness: ComputeHarness, end: str, imaged: bool
) -> None:
    """Block storage is slow.

    An unfinished reimage is cancelled, and a finished one is reflected in the domain.
    """
    sqlite_harness.images.add(OTHER_IMAGE, name="other", properties={"hw_firmware_type": "uefi"})
    server_id, root = boot_from_volume(sqlite_harness)
    sqlite_harness.call(
        "POST", f"/servers/{server_id}/action", {"rebuild": {"imageRef": OTHER_IMAGE}}
    )
    loops = (
        sqlite_harness.worker.run_forever(),
        *(agent.run_forever() for agent in sqlite_harness.agents.values()),
    )
    tasks: list[asyncio.Task[None]] = [sqlite_harness.loop.create_task(loop) for loop in loops]
    sqlite_harness.wait_for(
        lambda: sqlite_harness.volumes.all_volumes[root].status == "downloading"
    )
    sqlite_harness.run(sqlite_harness._stop(tasks))
    if imaged:
        sqlite_harness.run(sqlite_harness.volumes.worker.run_until_idle())
    if end == "reset":
        sqlite_harness.admin(
            "POST", f"/servers/{server_id}/action", {"os-resetState": {"state": "error"}}
        )
    else:
        sqlite_harness.env.advance(1000)
        sqlite_harness.run(sqlite_harness.worker.run_until_idle())
    assert sqlite_harness.status(server_id) == "ERROR"
    sqlite_harness.run_until_idle()
    sqlite_harness.act(server_id, "reboot", {"type": "HARD"})
    volume, firmware = (
        sqlite_harness.volumes.all_volumes[root],
        machine_of(sqlite_harness, server_id).domain.firmware,
    )
    assert (sqlite_harness.status(server_id), volume.status) == ("ACTIVE", "in-use")
    assert (volume.image_properties["image_id"], firmware) == (
        (OTHER_IMAGE, "uefi") if imaged else (IMAGE, "")
    )
