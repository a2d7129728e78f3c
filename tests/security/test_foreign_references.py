"""Ids of another project's things in the body of an allowed request: the class of CVE-2023-2088 and CVE-2026-40213.

Whoever may create a thing of their own names somebody else's as its source, its network or its target. The answer is the one for a
thing that is not there, and nothing is made.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from tests.support.block_harness import BlockStorageHarness
from tests.support.network_harness import NetworkHarness

INSTANCE = "11111111-1111-4111-8111-111111111111"


def test_volumes_begin_from_nothing_of_others(tmp_path: Path) -> None:
    """Sources of volumes, snapshots, backups, groups, transfers and attachments."""
    site = BlockStorageHarness(tmp_path)
    volume = site.make("volume", size=1)["id"]
    pin = site.make("snapshot", volume_id=volume)["id"]
    backup = site.make("backup", volume_id=volume)["id"]
    own = site.make("volume", size=1, who="other")["id"]
    tries: list[tuple[str, dict[str, Any]]] = [
        ("/volumes", {"volume": {"size": 1, "source_volid": volume}}),
        ("/volumes", {"volume": {"size": 1, "snapshot_id": pin}}),
        ("/volumes", {"volume": {"size": 1, "backup_id": backup}}),
        ("/snapshots", {"snapshot": {"volume_id": volume, "force": True}}),
        ("/backups", {"backup": {"volume_id": volume, "force": True}}),
        ("/backups", {"backup": {"volume_id": own, "snapshot_id": pin}}),
        (f"/backups/{backup}/restore", {"restore": {"volume_id": own}}),
        ("/volume-transfers", {"transfer": {"volume_id": volume}}),
        ("/attachments", {"attachment": {"volume_uuid": volume, "instance_uuid": INSTANCE}}),
        (f"/volumes/{own}/action", {"revert": {"snapshot_id": pin}}),
    ]
    for path, body in tries:
        reply = site.call("POST", path, body, who="other")
        assert reply.status in {400, 404}, (path, body, reply)
    theirs = site.call("GET", "/volumes", who="other").body["volumes"]
    assert [row["id"] for row in theirs] == [own]
    own_backup = site.make("backup", volume_id=own, who="other")["id"]
    onto = {"restore": {"volume_id": volume}}
    assert site.call("POST", f"/backups/{own_backup}/restore", onto, who="other").status == 404
    site.close()


def test_networks_join_nothing_of_others(tmp_path: Path) -> None:
    """Networks, subnets, groups, pools and ports of others, wherever a body can name one."""
    site = NetworkHarness(tmp_path)
    net, subnet = site.network()
    outside = site.make("network", who="admin", **{"router:external": True})
    outside_subnet = {"network_id": outside["id"], "ip_version": 4, "cidr": "203.0.113.0/24"}
    site.make("subnet", who="admin", **outside_subnet)
    port = site.make("port", network_id=net["id"])
    group = site.make("security_group", name="g")
    addresses = site.make("address_group", name="a")
    pool = site.make("subnetpool", name="p", prefixes=["10.0.0.0/8"])
    own, own_subnet = site.network("10.66.0.0/24", who="other")
    own_port = site.make("port", network_id=own["id"], who="other")
    own_group = site.make("security_group", name="g", who="other")
    rule = {"security_group_id": own_group["id"], "direction": "ingress"}
    mixed = [{"subnet_id": subnet["id"]}]
    tries: list[tuple[str, str, dict[str, Any]]] = [
        ("subnets", "subnet", {"network_id": net["id"], "ip_version": 4, "cidr": "10.3.0.0/24"}),
        ("subnets", "subnet", {"network_id": own["id"], "ip_version": 4, "subnetpool_id": pool["id"]}),
        ("ports", "port", {"network_id": net["id"]}),
        ("ports", "port", {"network_id": own["id"], "fixed_ips": mixed}),
        ("ports", "port", {"network_id": own["id"], "security_groups": [group["id"]]}),
        ("floatingips", "floatingip", {"floating_network_id": outside["id"], "port_id": port["id"]}),
        ("routers", "router", {"external_gateway_info": {"network_id": net["id"]}}),
        ("security-group-rules", "security_group_rule", {**rule, "security_group_id": group["id"]}),
        ("security-group-rules", "security_group_rule", {**rule, "remote_address_group_id": addresses["id"]}),
        ("rbac-policies", "rbac_policy", {"object_type": "network", "object_id": net["id"], "target_tenant": "e" * 32, "action": "access_as_shared"}),
    ]  # fmt: skip
    for path, kind, given in tries:
        reply = site.call("POST", f"/{path}", {kind: given}, who="other")
        assert reply.status in {400, 403, 404, 409}, (path, given, reply)
    for given in ({"fixed_ips": mixed}, {"security_groups": [group["id"]]}):
        reply = site.call("PUT", f"/ports/{own_port['id']}", {"port": given}, who="other")
        assert reply.status in {400, 404}, (given, reply)
    assert len(site.list("port", f"network_id={net['id']}&device_owner=", who="admin")) == 1
    assert own_subnet["id"] != subnet["id"]
    site.close()


def test_an_image_leads_nobody_to_a_snapshot_of_another_project(tmp_path: Path) -> None:
    """Images of servers on volumes name a snapshot in a property, which anybody may write, and privileged callers read.

    Compute makes the disks of servers with a service's rights: a server of such an image, or rebuilt with it, had the data of
    whatever snapshot it named.
    """
    site = BlockStorageHarness(tmp_path)
    volume = site.make("volume", size=1)["id"]
    pin = site.make("snapshot", volume_id=volume)["id"]
    told = json.dumps([{"source_type": "snapshot", "boot_index": 0, "snapshot_id": pin}])
    for name, data in (("empty", b""), ("bytes", bytes(4096))):
        site.images.add(data, name=name, properties={"block_device_mapping": told})
    made = site.make("volume", size=1, imageRef="empty")
    assert made["snapshot_id"] == pin
    for who in ("admin", "other"):
        body = {"volume": {"size": 1, "imageRef": "empty"}}
        assert site.call("POST", "/volumes", body, who=who).status == 404
    for who in ("admin", "demo"):
        made = site.make("volume", who=who, size=1, imageRef="bytes")
        assert (made["status"], made["snapshot_id"]) == ("available", None)
    kind = {"name": "reserved", "os-volume-type-access:is_public": False}
    assert site.admin("POST", "/types", {"volume_type": kind}).status == 200
    typed = {"cinder_img_volume_type": "reserved"}
    site.images.add(bytes(4096), name="typed", properties=typed)
    for who in ("admin", "demo"):
        body = {"volume": {"size": 1, "imageRef": "typed"}}
        assert site.call("POST", "/volumes", body, who=who).status == 404
    site.close()
