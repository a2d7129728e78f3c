"""Servers on `fake-hardware` nodes and diskless nodes, through the public APIs in virtual time."""

from __future__ import annotations

import base64
import io
import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from pycdlib.pycdlib import PyCdlib

from core.errors import Refused
from core.json_types import JsonObject
from core.sql import rows
from ringstack.apid.check.compare import compare
from ringstack.apid.check.gather import gather
from ringstack.services.baremetal import app as baremetal_app
from ringstack.services.baremetal import diskless, tables
from ringstack.services.baremetal.conductor.instance import config_drive
from ringstack.services.baremetal.service import Service
from tests.support.services.compute_dependencies import IMAGE
from tests.support.services.guest_harness import NETWORK, PROJECTS, GuestHarness
from tests.support.services.identity_harness import Reply

SPECS = {f"resources:{name}": "0" for name in ("VCPU", "MEMORY_MB", "DISK_GB")}
SPECS |= {"resources:CUSTOM_GPU_SMALL": "1"}
MAC = "52:54:00:00:00:01"
BOOT_VOLUME = {"boot_index": 0, "source_type": "image", "uuid": IMAGE, "volume_size": 1}
BOOT_VOLUME |= {"destination_type": "volume", "delete_on_termination": False}


class MetalHarness(GuestHarness):
    """A cloud with one host, one available node `node_id`, and the flavor `metal`."""

    definitions = (baremetal_app.DEFINITION,)

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, hosts=1)
        self.metal = self.context.require(Service)
        self.add_flavor("metal", SPECS)
        self.node_id = self.add_node(MAC)

    def add_flavor(self, name: str, specs: dict[str, str]) -> None:
        sizes = {"name": name, "id": name, "ram": 1024, "vcpus": 2, "disk": 0}
        assert self.admin("POST", "/flavors", {"flavor": sizes}).status == 200
        reply = self.admin("POST", f"/flavors/{name}/os-extra_specs", {"extra_specs": specs})
        assert reply.status == 200, reply

    def request(self, method: str, path: str, body: Any = None, who: str = "admin") -> Reply:
        return self.call(
            method, path, body, who=who, prefix="/baremetal/v1", version="baremetal 1.89"
        )

    def ironic(self, method: str, path: str, body: Any = None) -> Any:
        reply = self.request(method, path, body)
        assert reply.status < 300, reply
        return reply.body

    def add_node(self, mac: str) -> str:
        fields = {"driver": "fake-hardware", "resource_class": "gpu.small"}
        node_id: str = self.ironic("POST", "/nodes", fields)["uuid"]
        self.ironic("POST", "/ports", {"node_uuid": node_id, "address": mac})
        self.provision("manage", "manageable", node_id)
        self.provision("provide", "available", node_id)
        return node_id

    def node(self, node_id: str = "") -> JsonObject:
        return dict(self.ironic("GET", f"/nodes/{node_id or self.node_id}"))

    def provision(self, verb: str, state: str, node_id: str = "") -> None:
        self.ironic("PUT", f"/nodes/{node_id or self.node_id}/states/provision", {"target": verb})
        self.wait_until(lambda: self.node(node_id)["provision_state"] == state)

    def change_node(self, **columns: Any) -> None:
        changes: Any = columns
        self.transact(lambda db: rows.update(db, tables.node, self.node_id, changes))

    def use_ramdisk(self) -> None:
        """Make deployment and cleaning fail, because the cloud has no provisioning network."""
        [row] = self.networks.rows(tables.node)
        self.change_node(interfaces=row["interfaces"] | {"deploy": "direct"})

    def placement(self, suffix: str) -> Reply:
        path = f"/resource_providers/{self.node_id}{suffix}"
        return self.admin("GET", path, prefix="/placement", version="placement 1.29")

    def reserved(self) -> int:
        return int(self.placement("/inventories/CUSTOM_GPU_SMALL").body["reserved"])

    def delete(self, server_id: str) -> None:
        assert self.call("DELETE", f"/servers/{server_id}").status == 204
        self.wait_until(lambda: self.status(server_id) == "gone")

    def export(self) -> diskless.RootExport | None:
        return self.transact(lambda db: diskless.root_export(db, self.metal, self.node_id))

    def block(self, method: str, path: str, body: Any = None) -> Reply:
        return self.call(method, path, body, prefix="/volume/v3", version="volume 3.54")

    def volume_status(self, volume_id: str) -> str:
        return str(self.block("GET", f"/volumes/{volume_id}").body["volume"]["status"])

    def drive_file(self, name: str) -> bytes:
        row: Any = self.networks.rows(tables.node)[0]
        image, contents = PyCdlib(), io.BytesIO()
        image.open_fp(io.BytesIO(config_drive(self.metal, row) or b""))
        image.get_file_from_iso_fp(contents, rr_path=f"/openstack/latest/{name}")
        return contents.getvalue()

    def inconsistent_servers(self) -> list[object]:
        """Return the findings of `ringstack check` that concern a server."""
        facts = self.run(gather(self.volumes.service)).facts
        server_ids = {server[0] for server in facts["compute_server"]}
        return [difference for difference in compare(facts) if difference.ids & server_ids]


@pytest.fixture
def cloud(tmp_path: Path) -> Iterator[MetalHarness]:
    with closing(MetalHarness(tmp_path)) as harness:
        yield harness


def test_life_of_a_server(cloud: MetalHarness) -> None:
    assert cloud.reserved() == 0
    key = cloud.call("POST", "/os-keypairs", {"keypair": {"name": "k"}}, version="2.1").body
    user_data = base64.b64encode(b"#cloud-config\n").decode()
    server = cloud.boot(flavorRef="metal", key_name="k", user_data=user_data)
    server_id = server["id"]
    assert (server["status"], server["OS-EXT-STS:power_state"]) == ("ACTIVE", 1)
    assert server["OS-EXT-SRV-ATTR:hypervisor_hostname"] == cloud.node_id
    assert (cloud.node()["instance_uuid"], cloud.reserved()) == (server_id, 1)
    assert cloud.placement("/usages").body["usages"] == {"CUSTOM_GPU_SMALL": 1}
    public_keys = json.loads(cloud.drive_file("meta_data.json"))["public_keys"]
    assert public_keys == {"k": key["keypair"]["public_key"]}
    assert cloud.drive_file("user_data") == b"#cloud-config\n"
    [link] = json.loads(cloud.drive_file("network_data.json"))["links"]
    assert link["ethernet_mac_address"] == MAC
    assert cloud.call("GET", "/limits").body["limits"]["absolute"]["totalCoresUsed"] == 2
    assert cloud.inconsistent_servers() == []

    second = cloud.boot(flavorRef="metal")
    assert second["fault"]["message"].startswith("No valid host was found.")

    rebuild = {"imageRef": IMAGE, "user_data": base64.b64encode(b"new").decode()}
    for action, body, status, power in (
        ("os-stop", None, "SHUTOFF", "power off"),
        ("rebuild", rebuild, "SHUTOFF", "power off"),
        ("os-start", None, "ACTIVE", "power on"),
        ("reboot", {"type": "SOFT"}, "ACTIVE", "power on"),
        ("reboot", {"type": "HARD"}, "ACTIVE", "power on"),
        ("rebuild", rebuild, "ACTIVE", "power on"),
    ):
        assert cloud.act(server_id, action, body).status == 202
        assert (cloud.status(server_id), cloud.node()["power_state"]) == (status, power)
    assert cloud.drive_file("user_data") == b"new"
    cloud.ironic("PUT", f"/nodes/{cloud.node_id}/states/power", {"target": "power off"})
    assert cloud.status(server_id) == "SHUTOFF"

    cloud.delete(server_id)
    cloud.wait_until(lambda: cloud.reserved() == 0)
    assert (cloud.node()["instance_uuid"], cloud.node()["provision_state"]) == (None, "available")
    assert not any(port.device_id == server_id for port in cloud.networks.ports.values())
    assert cloud.inconsistent_servers() == []
    cloud.ironic("DELETE", f"/nodes/{cloud.node_id}")
    assert cloud.placement("").status == 404


@pytest.mark.long
def test_scheduling(cloud: MetalHarness) -> None:
    def fault(flavor: str) -> str:
        return str(cloud.boot(flavorRef=flavor)["fault"]["message"])

    assert cloud.boot()["OS-EXT-SRV-ATTR:host"] == "host1"
    cloud.add_flavor("other", {"resources:VCPU": "0", "resources:CUSTOM_LARGE": "1"})
    assert "must set resources:MEMORY_MB=0" in fault("other")
    cloud.add_flavor("mixed", {"resources:CUSTOM_GPU_SMALL": "1"})
    sizes = {"imageRef": IMAGE, "flavorRef": "mixed", "who": "admin"}
    assert "CUSTOM_GPU_SMALL short by 1" in cloud.boot(**sizes)["fault"]["message"]
    cloud.change_node(owner=PROJECTS["admin"])
    assert "no node has the resource class" in fault("metal")
    cloud.change_node(owner=None)
    cloud.ironic("PUT", f"/nodes/{cloud.node_id}/maintenance", {"reason": "fan"})
    assert ("in maintenance" in fault("metal"), cloud.reserved()) == (True, 1)
    cloud.ironic("DELETE", f"/nodes/{cloud.node_id}/maintenance")
    cloud.add_flavor("fast", SPECS | {"trait:CUSTOM_FAST": "required"})
    assert "it lacks CUSTOM_FAST" in fault("fast")
    cloud.ironic("PUT", f"/nodes/{cloud.node_id}/traits/CUSTOM_FAST")
    assert cloud.placement("/traits").body["traits"] == ["CUSTOM_FAST"]
    two_ports = cloud.boot(flavorRef="fast", networks=[{"uuid": NETWORK}] * 2)
    assert "not enough free physical ports" in two_ports["fault"]["message"]
    assert (cloud.node()["instance_uuid"], cloud.reserved()) == (None, 0)
    other_id = cloud.add_node("52:54:00:00:00:02")
    cloud.boot(flavorRef="metal", min_count=2, max_count=2)
    assert cloud.node()["instance_uuid"] not in {None, cloud.node(other_id)["instance_uuid"]}


@pytest.mark.long
def test_unsupported_requests_are_refused(cloud: MetalHarness) -> None:
    server_id = cloud.boot(flavorRef="metal")["id"]
    actions: dict[str, Any] = {
        **dict.fromkeys(("pause", "suspend", "shelve", "migrate", "injectNetworkInfo")),
        **{name: {} for name in ("rescue", "evacuate", "os-getConsoleOutput")},
        "resize": {"flavorRef": "1"},
        "os-migrateLive": {"host": None, "block_migration": "auto"},
        "createImage": {"name": "copy"},
        "changePassword": {"adminPass": "secret"},
        "addSecurityGroup": {"name": "default"},
    }
    requests = [("action", {name: body}) for name, body in actions.items()] + [
        ("os-volume_attachments", {"volumeAttachment": {"volumeId": IMAGE}}),
        ("os-interface", {"interfaceAttachment": {"net_id": NETWORK}}),
        ("remote-consoles", {"remote_console": {"protocol": "vnc", "type": "novnc"}}),
    ]
    for path, body in requests:
        reply = cloud.admin("POST", f"/servers/{server_id}/{path}", body)
        assert (reply.status, b"not supported on bare metal" in reply.raw) == (400, True), body
    assert cloud.status(server_id) == "ACTIVE"
    assert cloud.act(cloud.boot()["id"], "resize", {"flavorRef": "metal"}).status == 400
    fields = {"name": "a", "flavorRef": "metal", "imageRef": IMAGE, "networks": "none"}
    body = {"server": {**fields, "block_device_mapping_v2": [BOOT_VOLUME | {"boot_index": -1}]}}
    assert b"only a root disk" in cloud.call("POST", "/servers", body).raw
    body = {"server": {**fields, "security_groups": [{"name": "web"}]}}
    assert b"not supported on bare metal" in cloud.call("POST", "/servers", body).raw


@pytest.mark.long
def test_failed_deployment_reports_the_reason_and_withholds_the_node(cloud: MetalHarness) -> None:
    cloud.use_ramdisk()
    server = cloud.boot(flavorRef="metal")
    assert server["status"] == "ERROR"
    assert "flat provider networks match 'provisioning'" in server["fault"]["message"]
    cloud.wait_until(lambda: cloud.node()["provision_state"] == "clean failed")
    assert (cloud.node()["instance_uuid"], cloud.reserved()) == (None, 1)
    assert "clean failed" in cloud.boot(flavorRef="metal")["fault"]["message"]
    cloud.delete(server["id"])
    assert cloud.inconsistent_servers() == []


@pytest.mark.long
def test_server_of_a_protected_node_can_be_deleted_later(cloud: MetalHarness) -> None:
    server_id = cloud.boot(flavorRef="metal")["id"]
    cloud.change_node(protected=True)
    cloud.call("DELETE", f"/servers/{server_id}")
    cloud.run_until_idle()
    assert "is protected" in cloud.show(server_id)["fault"]["message"]
    cloud.change_node(protected=False)
    cloud.delete(server_id)


@pytest.mark.long
def test_build_and_deletion_survive_a_crash_at_each_step(cloud: MetalHarness) -> None:
    for step in range(1, 25):
        server_id = cloud.begin(
            flavorRef="metal", imageRef=None, block_device_mapping_v2=[BOOT_VOLUME]
        )
        cloud.crash_at(step, 10)
        cloud.run_until_idle()
        assert cloud.status(server_id) == "ACTIVE", step
        [volume] = cloud.show(server_id)["os-extended-volumes:volumes_attached"]
        cloud.call("DELETE", f"/servers/{server_id}")
        cloud.crash_at(step, 10)
        cloud.run_until_idle()
        cloud.wait_until(lambda: cloud.reserved() == 0)
        assert (cloud.status(server_id), cloud.export()) == ("gone", None), step
        assert cloud.block("DELETE", f"/volumes/{volume['id']}").status == 202
        cloud.run_until_idle()


@pytest.mark.long
def test_diskless_server(cloud: MetalHarness) -> None:
    server = cloud.boot(flavorRef="metal", imageRef=None, block_device_mapping_v2=[BOOT_VOLUME])
    [volume] = server["os-extended-volumes:volumes_attached"]
    export = cloud.export()
    assert export is not None
    assert (server["status"], cloud.volume_status(volume["id"])) == ("ACTIVE", "in-use")
    assert cloud.block("DELETE", f"/attachments/{export.name}").status == 409
    assert cloud.inconsistent_servers() == []
    assert cloud.act(server["id"], "rebuild", {"imageRef": IMAGE}).status == 202
    rebuilt = cloud.export()
    assert rebuilt is not None
    assert (cloud.status(server["id"]), rebuilt.key == export.key) == ("ACTIVE", False)
    cloud.delete(server["id"])
    assert (cloud.export(), cloud.volume_status(volume["id"])) == (None, "available")


@pytest.mark.long
def test_volume_target(cloud: MetalHarness) -> None:
    body = {"volume": {"size": 1, "imageRef": IMAGE}}
    volume_id = cloud.block("POST", "/volumes", body).body["volume"]["id"]
    cloud.run_until_idle()
    target = {"node_uuid": cloud.node_id, "volume_type": "nbd", "boot_index": 0}
    assert cloud.request("POST", "/volume/targets", target | {"volume_id": IMAGE}).status == 400
    created = cloud.ironic("POST", "/volume/targets", target | {"volume_id": volume_id})
    assert not {"attachment_id", "volume_project_id"} & created.keys()
    cloud.provision("active", "active")
    export = cloud.export()
    assert export is not None
    assert cloud.volume_status(volume_id) == "in-use"
    cloud.ironic("PUT", f"/nodes/{cloud.node_id}/states/power", {"target": "power off"})
    assert cloud.request("DELETE", f"/volume/targets/{created['uuid']}").status == 409

    # The owner moves the volume to a server, and the node's tear-down leaves it there.
    assert cloud.block("DELETE", f"/attachments/{export.name}").status == 200
    assert cloud.export() is None
    path = f"/servers/{cloud.boot()['id']}/os-volume_attachments"
    assert cloud.call("POST", path, {"volumeAttachment": {"volumeId": volume_id}}).status == 200
    cloud.run_until_idle()
    cloud.provision("rebuild", "deploy failed")
    assert "must be available" in cloud.node()["last_error"]
    cloud.provision("deleted", "available")
    assert cloud.volume_status(volume_id) == "in-use"


@pytest.mark.long
def test_a_project_cannot_name_the_volume_of_another(cloud: MetalHarness) -> None:
    reply = cloud.admin("POST", "/volumes", {"volume": {"size": 1}}, prefix="/volume/v3")
    volume_id = reply.body["volume"]["id"]
    cloud.run_until_idle()
    target: Any = {"volume_type": "nbd", "volume_id": volume_id, "attachment_id": None}
    with pytest.raises(Refused, match="could not be found"):
        cloud.transact(lambda db: diskless.authorize(db, cloud.metal, cloud.volumes.demo, target))


@pytest.mark.long
def test_a_project_cannot_boot_the_volume_of_an_earlier_holder(cloud: MetalHarness) -> None:
    reply = cloud.admin("POST", "/volumes", {"volume": {"size": 1}}, prefix="/volume/v3")
    cloud.run_until_idle()
    target = {"node_uuid": cloud.node_id, "volume_type": "nbd", "boot_index": 0}
    cloud.ironic("POST", "/volume/targets", target | {"volume_id": reply.body["volume"]["id"]})
    cloud.change_node(owner=PROJECTS["demo"])
    path = f"/nodes/{cloud.node_id}/states/provision"
    reply = cloud.request("PUT", path, {"target": "active"}, who="demo")
    assert (reply.status, b"could not be found" in reply.raw) == (400, True)


@pytest.mark.long
def test_a_server_avoids_nodes_that_another_project_controls(cloud: MetalHarness) -> None:
    cloud.change_node(owner="another", lessee=PROJECTS["demo"])
    assert "no node has the resource class" in cloud.boot(flavorRef="metal")["fault"]["message"]
    cloud.change_node(owner=None)
    cloud.ironic("POST", f"/nodes/{cloud.node_id}/vifs", {"id": "earlier"})
    assert "has a VIF" in cloud.boot(flavorRef="metal")["fault"]["message"]
    cloud.ironic("DELETE", f"/nodes/{cloud.node_id}/vifs/earlier")
    assert cloud.boot(flavorRef="metal")["status"] == "ACTIVE"


@pytest.mark.long
@pytest.mark.parametrize("flag", ["protected", "maintenance"])
def test_refused_rebuild_leaves_the_root_volume_alone(cloud: MetalHarness, flag: str) -> None:
    server = cloud.boot(flavorRef="metal", imageRef=None, block_device_mapping_v2=[BOOT_VOLUME])
    export = cloud.export()
    cloud.change_node(**{flag: True})
    reply = cloud.act(server["id"], "rebuild", {"imageRef": IMAGE})
    assert (reply.status, flag.encode() in reply.raw) == (409, True)
    assert (cloud.status(server["id"]), cloud.export()) == ("ACTIVE", export)


@pytest.mark.long
def test_released_node_retains_no_port_of_a_deleted_server(cloud: MetalHarness) -> None:
    server_id = cloud.boot(flavorRef="metal")["id"]
    cloud.change_node(instance_id=None)
    cloud.delete(server_id)
    assert cloud.ironic("GET", f"/nodes/{cloud.node_id}/vifs") == {"vifs": []}
    assert (cloud.node()["provision_state"], cloud.reserved()) == ("active", 1)
