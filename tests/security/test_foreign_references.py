"""References to another project's resources in the body of an allowed request.

This is the class of CVE-2023-2088 and CVE-2026-40213.

A caller names a foreign resource as a source, network or target. The response must be the same as
for a missing resource, and nothing may be created.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from tests.support.services.block_harness import BlockStorageHarness
from tests.support.services.network_harness import NetworkHarness

INSTANCE = "11111111-1111-4111-8111-111111111111"


def test_block_storage_rejects_foreign_references(tmp_path: Path) -> None:
    """This covers the sources of volumes, snapshots, backups, transfers and attachments."""
    harness = BlockStorageHarness(tmp_path)
    volume = harness.create("volume", size=1)["id"]
    snapshot = harness.create("snapshot", volume_id=volume)["id"]
    backup = harness.create("backup", volume_id=volume)["id"]
    attacker_volume = harness.create("volume", size=1, who="other")["id"]
    attempts: list[tuple[str, dict[str, Any]]] = [
        ("/volumes", {"volume": {"size": 1, "source_volid": volume}}),
        ("/volumes", {"volume": {"size": 1, "snapshot_id": snapshot}}),
        ("/volumes", {"volume": {"size": 1, "backup_id": backup}}),
        ("/snapshots", {"snapshot": {"volume_id": volume, "force": True}}),
        ("/backups", {"backup": {"volume_id": volume, "force": True}}),
        ("/backups", {"backup": {"volume_id": attacker_volume, "snapshot_id": snapshot}}),
        (f"/backups/{backup}/restore", {"restore": {"volume_id": attacker_volume}}),
        ("/volume-transfers", {"transfer": {"volume_id": volume}}),
        ("/attachments", {"attachment": {"volume_uuid": volume, "instance_uuid": INSTANCE}}),
        (f"/volumes/{attacker_volume}/action", {"revert": {"snapshot_id": snapshot}}),
    ]
    for path, body in attempts:
        reply = harness.call("POST", path, body, who="other")
        assert reply.status in {400, 404}, (path, body, reply)
    attacker_volumes = harness.call("GET", "/volumes", who="other").body["volumes"]
    assert [row["id"] for row in attacker_volumes] == [attacker_volume]
    own_backup = harness.create("backup", volume_id=attacker_volume, who="other")["id"]
    restore_body = {"restore": {"volume_id": volume}}
    assert (
        harness.call("POST", f"/backups/{own_backup}/restore", restore_body, who="other").status
        == 404
    )
    harness.close()


def test_networking_rejects_foreign_references(tmp_path: Path) -> None:
    """This covers every body field that names a network, subnet, group, pool or port."""
    harness = NetworkHarness(tmp_path)
    net, subnet = harness.network()
    external = harness.create("network", who="admin", **{"router:external": True})
    external_subnet = {"network_id": external["id"], "ip_version": 4, "cidr": "203.0.113.0/24"}
    harness.create("subnet", who="admin", **external_subnet)
    port = harness.create("port", network_id=net["id"])
    group = harness.create("security_group", name="g")
    addresses = harness.create("address_group", name="a")
    pool = harness.create("subnetpool", name="p", prefixes=["10.0.0.0/8"])
    own_net, own_subnet = harness.network("10.66.0.0/24", who="other")
    own_port = harness.create("port", network_id=own_net["id"], who="other")
    own_group = harness.create("security_group", name="g", who="other")
    rule = {"security_group_id": own_group["id"], "direction": "ingress"}
    mixed = [{"subnet_id": subnet["id"]}]
    attempts: list[tuple[str, str, dict[str, Any]]] = [
        ("subnets", "subnet", {"network_id": net["id"], "ip_version": 4, "cidr": "10.3.0.0/24"}),
        (
            "subnets", "subnet",
            {"network_id": own_net["id"], "ip_version": 4, "subnetpool_id": pool["id"]},
        ),
        ("ports", "port", {"network_id": net["id"]}),
        ("ports", "port", {"network_id": own_net["id"], "fixed_ips": mixed}),
        ("ports", "port", {"network_id": own_net["id"], "security_groups": [group["id"]]}),
        (
            "floatingips", "floatingip",
            {"floating_network_id": external["id"], "port_id": port["id"]},
        ),
        ("routers", "router", {"external_gateway_info": {"network_id": net["id"]}}),
        ("security-group-rules", "security_group_rule", {**rule, "security_group_id": group["id"]}),
        (
            "security-group-rules", "security_group_rule",
            {**rule, "remote_address_group_id": addresses["id"]},
        ),
        (
            "rbac-policies", "rbac_policy",
            {
                "object_type": "network", "object_id": net["id"], "target_tenant": "e" * 32,
                "action": "access_as_shared",
            },
        ),
    ]  # fmt: skip
    for path, kind, attributes in attempts:
        reply = harness.call("POST", f"/{path}", {kind: attributes}, who="other")
        assert reply.status in {400, 403, 404, 409}, (path, attributes, reply)
    for attributes in ({"fixed_ips": mixed}, {"security_groups": [group["id"]]}):
        reply = harness.call("PUT", f"/ports/{own_port['id']}", {"port": attributes}, who="other")
        assert reply.status in {400, 404}, (attributes, reply)
    assert len(harness.list("port", f"network_id={net['id']}&device_owner=", who="admin")) == 1
    assert own_subnet["id"] != subnet["id"]
    harness.close()


def test_image_property_cannot_expose_foreign_snapshot(tmp_path: Path) -> None:
    """Images of volume-backed servers name a snapshot in a user-writable property.

    Compute creates server disks with service privileges, so booting or rebuilding from such an
    image used to expose any snapshot that it named.
    """
    harness = BlockStorageHarness(tmp_path)
    volume = harness.create("volume", size=1)["id"]
    snapshot = harness.create("snapshot", volume_id=volume)["id"]
    mapping = json.dumps([{"source_type": "snapshot", "boot_index": 0, "snapshot_id": snapshot}])
    for name, data in (("empty", b""), ("bytes", bytes(4096))):
        harness.images.add(data, name=name, properties={"block_device_mapping": mapping})
    created = harness.create("volume", size=1, imageRef="empty")
    assert created["snapshot_id"] == snapshot
    for caller in ("admin", "other"):
        body = {"volume": {"size": 1, "imageRef": "empty"}}
        assert harness.call("POST", "/volumes", body, who=caller).status == 404
    for caller in ("admin", "demo"):
        created = harness.create("volume", who=caller, size=1, imageRef="bytes")
        assert (created["status"], created["snapshot_id"]) == ("available", None)
    kind = {"name": "reserved", "os-volume-type-access:is_public": False}
    assert harness.admin("POST", "/types", {"volume_type": kind}).status == 200
    typed = {"cinder_img_volume_type": "reserved"}
    harness.images.add(bytes(4096), name="typed", properties=typed)
    for caller in ("admin", "demo"):
        body = {"volume": {"size": 1, "imageRef": "typed"}}
        assert harness.call("POST", "/volumes", body, who=caller).status == 404
    harness.close()
