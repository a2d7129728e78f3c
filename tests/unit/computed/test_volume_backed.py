"""Servers that boot from volumes of their users: images of them, and what rebuilding does to the volume."""

from __future__ import annotations

import asyncio
import json

import pytest

from authd.catalog import services
from authd.resource import limits
from computed.agent.fake_hypervisor import Machine
from computed.db import servers
from core.sql import rows
from core.sql.database import Connection
from tests.support.compute_harness import IMAGE, ComputeHarness
from tests.unit.computed.test_crash import each_step

OTHER = "11111111-0000-4000-8000-000000000002"


def booted(site: ComputeHarness, **volume: object) -> tuple[str, str]:
    """A server on a volume made of IMAGE, with another one beside it; its id and the volume's."""
    properties = {"image_id": IMAGE}
    root = site.volumes.add(size_gb=2, bootable=True, image_properties=properties, **volume)
    data = site.volumes.add(size_gb=3)
    mapping = [
        {"uuid": one.id, "source_type": "volume", "destination_type": "volume", "boot_index": at}
        for at, one in ((0, root), (-1, data))
    ]
    row = site.boot(imageRef=None, block_device_mapping_v2=mapping)
    assert (row["status"], row["image"]) == ("ACTIVE", "")
    return row["id"], root.id


def test_an_image_of_volumes_names_their_snapshots_and_boots(small: ComputeHarness) -> None:
    """Nova's properties: no bytes, a mapping in its second form, the root device; each boot has volumes of its own."""
    name, root = booted(small)
    reply = small.act(name, "createImage", {"name": "saved", "metadata": {"a": "b"}})
    image = small.images.held[reply.body["image_id"]]
    assert (image.status, image.size, image.min_disk) == ("active", 0, 0)
    assert (image.properties["bdm_v2"], image.properties["root_device_name"]) == (
        "True",
        "/dev/vda",
    )
    mapping = json.loads(image.properties["block_device_mapping"])
    assert [(one["boot_index"], one["volume_size"]) for one in mapping] == [(0, 2), (None, 3)]
    assert {one["snapshot_id"] for one in mapping} == set(small.volumes.snapshots)
    assert small.volumes.snapshots[mapping[0]["snapshot_id"]][0] == root
    again = small.boot(imageRef=image.id)
    assert (again["status"], again["image"]) == ("ACTIVE", "")
    assert len(again["os-extended-volumes:volumes_attached"]) == 2
    # clients send the image as a mapping as well
    sent = {"uuid": image.id, "source_type": "image", "destination_type": "local", "boot_index": 0}
    assert small.boot(imageRef=image.id, block_device_mapping_v2=[sent])["status"] == "ACTIVE"


def test_a_disk_that_is_over_the_limit_of_images_is_refused_at_once(small: ComputeHarness) -> None:
    """Of a server or a volume; the image of a server on volumes has no bytes, and is made."""
    server, volume = small.boot()["id"], small.volumes.add().id
    on_volumes, _ = booted(small)

    async def limit(db: Connection) -> None:
        service = {"id": "images", "type": "image", "enabled": True, "extra": {}}
        await rows.insert(db, services.TABLE, service)
        most = {"resource_name": "image_size_total", "default_limit": 100}
        where = {"id": "size", "service_id": "images", "region_id": ""}
        await rows.insert(db, limits.REGISTERED, {**where, **most})

    small.images.do(limit)
    upload = {"os-volume_upload_image": {"image_name": "saved"}}
    for reply in (
        small.call("POST", f"/servers/{server}/action", {"createImage": {"name": "saved"}}),
        small.call("POST", f"/volumes/{volume}/action", upload, prefix="/volume/v3"),
    ):
        assert (reply.status, "image_size_total" in str(reply.body)) == (400, True)
    reply = small.act(on_volumes, "createImage", {"name": "saved"})
    assert small.images.held[reply.body["image_id"]].status == "active"


def test_a_guest_has_its_hardware_wherever_its_disk_comes_from(small: ComputeHarness) -> None:
    """The image is in the volume, and so is what it needs; images made of such servers say it again."""
    small.images.add(
        OTHER, name="old", properties={"hw_firmware_type": "uefi", "hw_disk_bus": "sata"}
    )
    properties = {**small.images.held[OTHER].properties, "image_id": OTHER, "min_disk": "0"}
    root = small.volumes.add(bootable=True, image_properties=properties)
    asked = {"snapshot": {"volume_id": root.id, "name": "then"}}
    snapshot = small.call("POST", "/snapshots", asked, prefix="/volume/v3").body["snapshot"]["id"]
    small.settle()

    def boot(kind: str, uuid: str) -> str:
        disk = {"source_type": kind, "destination_type": "volume", "uuid": uuid, "boot_index": 0}
        mapping = [{**disk, "volume_size": 1}]
        return str(small.boot(imageRef=None, block_device_mapping_v2=mapping)["id"])

    for kind, uuid in (("image", OTHER), ("snapshot", snapshot), ("volume", root.id)):
        name = boot(kind, uuid)
        (domain,) = [
            fake.machines[name].domain for fake in small.fakes.values() if name in fake.machines
        ]
        assert (domain.firmware, domain.disks[0].bus) == ("uefi", "sata"), kind
    made = small.act(name, "createImage", {"name": "saved"}).body["image_id"]
    assert small.images.held[made].properties["hw_firmware_type"] == "uefi"
    assert "image_id" not in small.images.held[made].properties


def test_an_image_without_a_disk_neither_rescues_nor_rebuilds(small: ComputeHarness) -> None:
    """It names snapshots, of which a server that is there makes nothing: its own disk would be gone, or become empty."""
    name, _ = booted(small)
    image_id = small.act(name, "createImage", {"name": "saved"}).body["image_id"]
    own = small.boot()["id"]
    for server in (own, name):
        for action in (
            {"rescue": {"rescue_image_ref": image_id}},
            {"rebuild": {"imageRef": image_id}},
        ):
            reply = small.call("POST", f"/servers/{server}/action", action, version="2.93")
            assert (reply.status, "has no disk" in str(reply.body)) == (400, True), action


def test_what_somebody_wrote_into_an_image_is_refused_clearly(small: ComputeHarness) -> None:
    """Its mapping is a property like any other, so it may hold anything."""
    small.images.add(OTHER, name="odd")
    odd = [{"snapshot_id": "../x"}, {"volume_size": 10**30}, {"tag": "x" * 999}, {"tag": "a,b"}]
    usual = {"snapshot_id": OTHER, "boot_index": 0}
    mappings = [json.dumps([usual | one]) for one in odd]
    for told in ("{", "[1]", '[{"snapshot_id": 7}]', *mappings):
        small.images.change(OTHER, properties={"block_device_mapping": told, "bdm_v2": "True"})
        body = {"name": "odd", "flavorRef": "1", "imageRef": OTHER, "networks": "none"}
        reply = small.call("POST", "/servers", {"server": body})
        assert (reply.status, "Mapping is Invalid" in str(reply.body)) == (400, True), told


def test_an_image_of_volumes_that_dies_at_any_step_is_made_once(small: ComputeHarness) -> None:
    name, _ = booted(small)
    made: list[str] = []
    small.volumes.lift_quotas()

    def begin() -> str:
        reply = small.call("POST", f"/servers/{name}/action", {"createImage": {"name": "saved"}})
        assert reply.status == 202, reply
        return str(reply.body["image_id"])

    def check(image_id: str) -> None:
        assert small.images.held[image_id].status == "active"
        assert small.show(name)["OS-EXT-STS:task_state"] is None
        mapping = json.loads(small.images.held[image_id].properties["block_device_mapping"])
        assert {one["snapshot_id"] for one in mapping} <= set(small.volumes.snapshots)
        made.append(image_id)
        assert len(small.volumes.snapshots) == 2 * len(made)

    assert each_step(small, begin, check) >= 2


def test_an_image_that_is_deleted_while_it_is_made_leaves_the_server_as_it_was(
    small: ComputeHarness,
) -> None:
    """Its snapshots are there, and are its user's."""
    name, _ = booted(small)
    path = f"/servers/{name}/action"
    image_id = small.call("POST", path, {"createImage": {"name": "saved"}}).body["image_id"]
    assert small.call("DELETE", f"/images/{image_id}", prefix="/image/v2").status == 204
    small.settle()
    assert len(small.volumes.snapshots) == 2
    assert small.show(name)["OS-EXT-STS:task_state"] is None


def test_rebuilding_keeps_the_volume_and_gives_it_the_image_from_2_93_on(
    small: ComputeHarness,
) -> None:
    small.images.add(OTHER, name="other")
    name, root = booted(small)
    refused = small.act(name, "rebuild", {"imageRef": OTHER}, version="2.92")
    assert refused.status == 400
    assert "different image for a volume-backed" in refused.body["badRequest"]["message"]
    assert small.act(name, "rebuild", {"imageRef": IMAGE}, version="2.92").status == 202
    assert small.volumes.held[root].image_properties == {"image_id": IMAGE}
    assert small.status(name) == "ACTIVE"
    assert small.act(name, "rebuild", {"imageRef": OTHER}, version="2.93").status == 202
    assert (small.status(name), small.show(name)["image"]) == ("ACTIVE", "")
    assert small.volumes.held[root].image_properties["image_id"] == OTHER
    assert small.volumes.held[root].status == "in-use"


def test_a_volume_with_another_image_is_plugged_in_as_that_one_says(small: ComputeHarness) -> None:
    small.images.add(OTHER, name="old", properties={"hw_disk_bus": "sata"})
    name, root = booted(small)
    assert small.act(name, "rebuild", {"imageRef": OTHER}, version="2.93").status == 202
    (domain,) = [one.machines[name].domain for one in small.fakes.values() if name in one.machines]
    (disk,) = [one for one in domain.disks if one.volume_id == root]
    assert (disk.bus, disk.device) == ("sata", "sda")
    assert small.show(name)["OS-EXT-SRV-ATTR:root_device_name"] == "/dev/sda"


@pytest.mark.long
def test_a_rebuild_that_dies_at_any_step_ends_well(small: ComputeHarness) -> None:
    name, root = booted(small)

    def begin() -> str:
        reply = small.call("POST", f"/servers/{name}/action", {"rebuild": {"imageRef": IMAGE}})
        assert reply.status == 202, reply
        return name

    def check(_: str) -> None:
        row = small.show(name)
        assert (row["status"], row["OS-EXT-STS:task_state"]) == ("ACTIVE", None)
        assert small.volumes.held[root].status == "in-use"
        assert len(small.volumes.attachments) == 2

    assert each_step(small, begin, check) >= 4


def test_passwords_are_set_by_the_agent_that_an_image_promises(small: ComputeHarness) -> None:
    body = {"adminPass": "s3cret"}
    silent = small.boot()["id"]
    refused = small.act(silent, "changePassword", body)
    assert (refused.status, refused.body["conflictingRequest"]["message"]) == (
        409,
        "QEMU guest agent is not enabled",
    )
    told = {"hw_qemu_guest_agent": "yes", "os_admin_user": "me"}
    small.images.add(OTHER, name="agent", properties=told)
    name = small.boot(imageRef=OTHER)["id"]
    assert small.act(name, "changePassword", body).status == 202
    machine = next(fake.machines[name] for fake in small.fakes.values() if name in fake.machines)
    assert machine.passwords == {"me": "s3cret"}


def machine_of(site: ComputeHarness, name: str) -> Machine:
    return next(one.machines[name] for one in site.fakes.values() if name in one.machines)


@pytest.mark.parametrize(
    ("action", "body", "end"),
    [("reboot", {"type": "HARD"}, "ACTIVE"), ("rescue", {"rescue_image_ref": IMAGE}, "RESCUE")],
)
def test_a_server_whose_volume_gets_no_other_image_has_what_it_had(
    small: ComputeHarness, action: str, body: object, end: str
) -> None:
    """The server tells of the failure; the volume is whole, and the machine is the one for the guest that is in it."""
    uefi = {"hw_firmware_type": "uefi"}
    small.images.add(OTHER, name="no disk", container_format="docker", properties=uefi)
    name, root = booted(small)
    assert small.act(name, "rebuild", {"imageRef": OTHER}).status == 202
    assert small.status(name) == "ERROR"
    assert small.act(name, action, body).status in {200, 202}
    assert (small.status(name), machine_of(small, name).domain.firmware) == (end, "")
    held = small.volumes.held[root]
    assert (held.status, held.image_properties) == ("in-use", {"image_id": IMAGE})


@pytest.mark.parametrize(("min_disk", "status"), [(5, "in-use"), (1, "backing-up")])
def test_a_rebuild_that_its_volume_would_refuse_is_refused_at_once(
    small: ComputeHarness, min_disk: int, status: str
) -> None:
    """The image is too large, or something else is being done with the volume: the machine goes on running."""
    small.images.add(OTHER, name="other", min_disk=min_disk)
    name, root = booted(small)
    small.volumes.change(root, status=status)
    assert small.act(name, "rebuild", {"imageRef": OTHER}).status == 400
    assert (small.status(name), machine_of(small, name).power) == ("ACTIVE", "running")


def test_a_shelved_server_keeps_the_volume_that_it_boots_from(small: ComputeHarness) -> None:
    """No volume that is attached later would take its place."""
    name, root = booted(small)
    small.act(name, "shelve")
    assert small.call("DELETE", f"/servers/{name}/os-volume_attachments/{root}").status == 403


@pytest.mark.parametrize("version", ["2.92", "2.93"])
def test_a_server_that_has_lost_its_root_volume_is_not_rebuilt(
    small: ComputeHarness, version: str
) -> None:
    """Earlier releases let it be detached."""
    name, root = booted(small)
    small.volumes.do(lambda db: rows.delete(db, servers.DISKS, servers.DISKS.c.volume_id == root))
    assert small.act(name, "rebuild", {"imageRef": IMAGE}, version=version).status == 409


@pytest.mark.parametrize("imaged", [False, True])
@pytest.mark.parametrize("end", ["deadline", "reset"])
def test_a_rebuild_that_has_ended_leaves_volume_and_machine_with_one_image(
    small: ComputeHarness, end: str, imaged: bool
) -> None:
    """Block storage is late. What it has not done by then it does not do; for what it has done the machine is made."""
    small.images.add(OTHER, name="other", properties={"hw_firmware_type": "uefi"})
    name, root = booted(small)
    small.call("POST", f"/servers/{name}/action", {"rebuild": {"imageRef": OTHER}})
    loops = (small.worker, *small.agents.values())
    tasks: list[asyncio.Task[None]] = [small.loop.create_task(one.run_for_ever()) for one in loops]
    small.wait_for(lambda: small.volumes.held[root].status == "downloading")
    small.run(small._stop(tasks))
    if imaged:
        small.run(small.volumes.worker.run_until_idle())
    if end == "reset":
        small.admin("POST", f"/servers/{name}/action", {"os-resetState": {"state": "error"}})
    else:
        small.env.advance(1000)
        small.run(small.worker.run_until_idle())
    assert small.status(name) == "ERROR"
    small.settle()
    small.act(name, "reboot", {"type": "HARD"})
    held, firmware = small.volumes.held[root], machine_of(small, name).domain.firmware
    assert (small.status(name), held.status) == ("ACTIVE", "in-use")
    assert (held.image_properties["image_id"], firmware) == (
        (OTHER, "uefi") if imaged else (IMAGE, "")
    )
