"""Ownership checks for the ports, volumes and images of a server.

A caller can see more than its project owns, and other projects' resources can carry a server's ID.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.services.compute_harness import IMAGE, NETWORK, PROJECTS, ComputeHarness

OWN, OTHER = PROJECTS["demo"], PROJECTS["other"]
VICTIM = "11111111-2222-4333-8444-555555555555"


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[ComputeHarness]:
    harness = ComputeHarness(tmp_path)
    yield harness
    harness.close()


def test_server_accepts_only_ports_of_its_project(harness: ComputeHarness) -> None:
    """Administrators and the owners of shared networks can see other projects' ports."""
    port = harness.networks.add(project_id=OTHER).id
    body = {"name": "one", "flavorRef": "1", "imageRef": IMAGE, "networks": [{"port": port}]}
    for caller in ("demo", "admin"):
        rejected = harness.call("POST", "/servers", {"server": body}, who=caller)
        assert rejected.status == 400, rejected
        assert "not usable" in str(rejected.body) or "could not be found" in str(rejected.body)
    server = harness.boot()["id"]
    for caller in ("demo", "admin"):
        attach = {"interfaceAttachment": {"port_id": port}}
        rejected = harness.call("POST", f"/servers/{server}/os-interface", attach, who=caller)
        assert rejected.status in {400, 404}, rejected
    assert harness.networks.ports[port].device_id == ""
    own_port = harness.networks.add(project_id=OWN).id
    assert harness.boot(networks=[{"port": own_port}])["status"] == "ACTIVE"


def test_foreign_port_with_server_id_is_not_used_or_deleted(
    harness: ComputeHarness,
) -> None:
    """Any user can set any `device_id` on their own port."""
    server = harness.begin()
    planted = {"device_id": server, "device_owner": "compute:nova", "project_id": OTHER}
    port = harness.networks.add(**planted).id
    harness.run_until_idle()
    interfaces = harness.call("GET", f"/servers/{server}/os-interface").body["interfaceAttachments"]
    assert [interface["port_id"] for interface in interfaces] != [port]
    harness.call("DELETE", f"/servers/{server}")
    harness.run_until_idle()
    assert list(harness.networks.ports) == [port]


def test_foreign_port_with_server_id_does_not_join_its_groups(
    harness: ComputeHarness,
) -> None:
    """Otherwise a forged `device_id` would grant the access of the group's members."""
    name, prefix = harness.boot()["id"], "/network/v2.0"
    (server_port,) = harness.networks.ports
    foreign = harness.networks.add(PROJECTS["other"], device_id=name, device_owner="compute:nova")
    body = {"security_group": {"name": "web"}}
    group_id = harness.call("POST", "/security-groups", body, prefix=prefix).body["security_group"][
        "id"
    ]
    assert harness.act(name, "addSecurityGroup", {"name": "web"}).status == 202
    ports_by_id = harness.networks.ports
    assert group_id in ports_by_id[server_port].group_ids
    assert ports_by_id[foreign.id].group_ids == foreign.group_ids


def test_server_ports_are_created_with_the_users_rights(
    harness: ComputeHarness,
) -> None:
    """Compute also rejects a fixed address, such as the gateway's, on a foreign network."""
    chosen = [{"uuid": NETWORK, "fixed_ip": "10.0.0.1"}]
    rejected = harness.boot(networks=chosen)
    assert rejected["status"] == "ERROR"
    assert harness.networks.ports == {}
    by_admin = harness.boot(who="admin", networks=[{"uuid": NETWORK, "fixed_ip": "10.0.0.77"}])
    assert by_admin["addresses"]["private"][0]["addr"] == "10.0.0.77"


def test_backup_rotation_ignores_images_with_forged_properties(harness: ComputeHarness) -> None:
    """Users can write image properties, so the service must track its own backups."""
    server = harness.boot()["id"]
    forged_properties = {"instance_uuid": server, "image_type": "backup", "backup_type": "daily"}
    for number, owner in enumerate((OTHER, OWN)):
        name = VICTIM[:-1] + str(number)
        harness.images.add(name, name="mine", owner=owner, properties=forged_properties)
    before = set(harness.images.all_images)

    def back_up(kind: str = "daily") -> str:
        body = {"name": "b", "backup_type": kind, "rotation": 1}
        reply = harness.act(server, "createBackup", body)
        assert reply.status == 202, reply
        harness.env.advance(60)
        return str(reply.body["image_id"])

    first, weekly, reassigned = back_up(), back_up("weekly"), back_up()
    assert set(harness.images.all_images) == before | {weekly, reassigned}
    assert first not in harness.images.all_images
    harness.images.change(reassigned, owner=OTHER)  # As an administrator would.
    last = back_up()
    assert set(harness.images.all_images) == before | {weekly, reassigned, last}


def test_server_metadata_cannot_choose_image_id(harness: ComputeHarness) -> None:
    """`createImage` and `createBackup` ignore `id`, `owner` and `visibility` metadata."""
    server = harness.boot()["id"]
    planted = {"id": VICTIM, "owner": OTHER, "visibility": "public", "note": "kept"}
    more = {"backup_type": "daily", "rotation": 1}
    for action, body in (("createImage", {}), ("createBackup", more)):
        arguments = {"name": "copy", "metadata": planted, **body}
        assert harness.act(server, action, arguments).status == 202
        created = [image for image in harness.images.all_images.values() if image.name == "copy"][
            -1
        ]
        assert (created.properties["note"], created.owner) == ("kept", OWN)
        assert created.id != VICTIM
        image_body = harness.call("GET", f"/images/{created.id}", prefix="/image/v2").body
        assert image_body["visibility"] == "private"


def test_volume_transferred_before_attach_is_not_touched(
    harness: ComputeHarness,
) -> None:
    """Ownership is checked at reservation.

    A volume that a server never had is not deleted with it.
    """
    volume = harness.volumes.add().id
    data = {"uuid": volume, "source_type": "volume", "destination_type": "volume"}
    data["delete_on_termination"] = True
    root = {"uuid": IMAGE, "source_type": "image", "destination_type": "local", "boot_index": 0}
    harness.volumes.change(volume, project_id=OTHER)
    body = {"name": "one", "flavorRef": "1", "imageRef": IMAGE, "networks": "none"}
    body["block_device_mapping_v2"] = [root, data]
    for caller in ("demo", "admin"):
        assert harness.call("POST", "/servers", {"server": body}, who=caller).status in {202, 400}
        harness.run_until_idle()
        assert not [
            attachment
            for attachment in harness.volumes.attachments.values()
            if attachment[0] == volume
        ]
    assert volume in harness.volumes.all_volumes
    running = harness.boot()["id"]
    body = {"volumeAttachment": {"volumeId": volume}}
    path = f"/servers/{running}/os-volume_attachments"
    assert harness.call("POST", path, body, who="admin").status == 400
