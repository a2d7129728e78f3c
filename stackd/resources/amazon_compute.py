"""`AWS::EC2::*` of machines: instances, volumes, key pairs."""

from __future__ import annotations

import base64
import contextlib
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar

from core.errors import Conflict, NotFound, Refused
from stackd.db.stacks import FAILED
from stackd.fault import TemplateFault
from stackd.resources import instance_updates, volume
from stackd.resources.amazon import TAGS, Translated, made, named, parts, tags_of
from stackd.resources.amazon_network import SUBNET, default_network, network_of, outer_network
from stackd.resources.base import (
    IN_PLACE,
    REPLACE,
    UNSUPPORTED,
    Property,
    ResourceContext,
    ResourceType,
    not_built,
)
from stackd.resources.network import BASE as NETWORKS
from stackd.resources.network import group
from stackd.resources.server import BASE, KeyPair, NetworkSpec, Server, launch
from stackd.template import user_data as guest_text
from stackd.template.functions import has_unknown

ROOTS = frozenset({"/dev/sda1", "/dev/xvda", "/dev/vda", "/dev/sda", "xvda", "vda", "sda1"})
MEMORY_MIB = {"nano": 512, "micro": 1024, "small": 2048, "medium": 4096, "large": 8192}
XLARGE_MIB = 16384
OUR_OWN = frozenset({"gp2", "gp3", "io1", "io2", "sc1", "st1", "standard"})  # all are our default
INTERFACE = (
    *("AssociatePublicIpAddress", "DeleteOnTermination", "Description", "DeviceIndex", "GroupSet"),
    *("NetworkInterfaceId", "PrivateIpAddress", "SubnetId"),
)


def fitting(flavors: Sequence[Mapping[str, Any]], wanted: str) -> str:
    """The id of the flavor with a name, or of the smallest that has the memory of Amazon's type of that name. Pure. Raises Refused."""
    for one in flavors:
        if wanted in {one["id"], one["name"]}:
            return str(one["id"])
    _, dot, size = wanted.partition(".")
    times = size.removesuffix("xlarge")
    memory_mib = MEMORY_MIB.get(size, 0) if dot else 0
    if dot and size.endswith("xlarge") and (not times or (times.isascii() and times.isdigit())):
        memory_mib = XLARGE_MIB * int(times[:4] or 1)
    enough = [one for one in flavors if memory_mib and one["ram"] >= memory_mib]
    if not enough:
        raise Refused("NoFlavor", f"there is no flavor {wanted[:80]}, nor one that is like it")
    return str(
        min(enough, key=lambda one: (one["ram"], one["vcpus"], one["disk"], one["id"]))["id"]
    )


class Instance(ResourceType):
    """AWS::EC2::Instance. What it needs of networks goes with it."""

    properties: ClassVar = {
        "ImageId": Property(required=True, change=REPLACE, refers="image"),
        "InstanceType": Property(default="m1.small", change=IN_PLACE),
        "KeyName": Property(change=REPLACE),
        "AvailabilityZone": Property(change=REPLACE),
        "SubnetId": Property(change=IN_PLACE),
        "PrivateIpAddress": Property(change=REPLACE),
        "SecurityGroupIds": Property("list", change=IN_PLACE),
        "SecurityGroups": Property("list", change=IN_PLACE),
        "NetworkInterfaces": Property("list", change=IN_PLACE),
        "BlockDeviceMappings": Property("list", change=REPLACE),
        "Volumes": Property("list", change=IN_PLACE),
        "UserData": Property(change=IN_PLACE),
        "NovaSchedulerHints": Property("list", description="Key and Value of each", change=REPLACE),
        "Tags": TAGS,
        **not_built("DisableApiTermination", "KernelId", "Monitoring", "PlacementGroupName"),
        **not_built("RamDiskId", "Tenancy"),
    }
    attributes: ClassVar = {
        "InstanceId": "",
        "PrivateIp": "",
        "PublicIp": "",
        "PrivateDnsName": "",
        "PublicDnsName": "",
        "AvailabilityZone": "",
    }
    reapplied: ClassVar[tuple[str, ...]] = ("NetworkInterfaces",)
    _server = Server()

    def checked(self, given: Mapping[str, Any], place: str) -> dict[str, Any]:
        """Nothing in its disks and networks that would be left out."""
        found = super().checked(given, place)
        if isinstance(several := found["NetworkInterfaces"], list):  # Heat has their ids alone
            found["NetworkInterfaces"] = [
                {"NetworkInterfaceId": one} if isinstance(one, str) else one for one in several
            ]
        for name, known in (
            ("NetworkInterfaces", INTERFACE),
            ("BlockDeviceMappings", ("DeviceName", "Ebs")),
            ("Volumes", ("Device", "VolumeId")),
            ("NovaSchedulerHints", ("Key", "Value")),
        ):
            for one in found[name] if isinstance(found[name], list) else ():
                parts(one, known, f"{place}.{name}")
        if found["NetworkInterfaces"] and (found["SubnetId"] or found["SecurityGroupIds"]):
            text = "SubnetId and SecurityGroupIds are those of its NetworkInterfaces, if it has any"
            raise TemplateFault(text, place)
        return found

    def change(self, before: Mapping[str, Any], after: Mapping[str, Any]) -> dict[str, str]:
        """Return the update behaviours, including those that depend on the changed part."""
        changes = super().change(before, after)
        for name, needs_rejection in (
            ("BlockDeviceMappings", instance_updates.differ_only_in_termination),
            ("Volumes", instance_updates.moves_device),
        ):
            is_known = name in changes and not has_unknown(after[name])
            if is_known and needs_rejection(before[name] or [], after[name] or []):
                changes[name] = UNSUPPORTED
        return changes

    async def adopt(self, task: ResourceContext) -> str:
        """Adopt an existing server. Heat's data does not list ports or addresses."""
        await self.live(task)
        task.data |= {name: task.data.get(name, []) for name in ("ports", "addresses")}
        return task.id

    async def live(self, task: ResourceContext) -> dict[str, Any]:
        """Verify that the server exists. Raises NotFound."""
        await self._server.seen(task)
        return {}

    async def create(self, task: ResourceContext) -> str:
        """With its ports, and an outer address where it is to have one."""
        given = task.properties
        flavors = (await task.ask("GET", f"{BASE}/flavors/detail"))["flavors"]
        image = await volume.image(task, given["ImageId"])
        server: dict[str, Any] = {
            "name": tags_of(given).get("Name") or task.own_name(),
            "flavorRef": fitting(flavors, given["InstanceType"]),
            "imageRef": image,
            "metadata": {name: str(one) for name, one in tags_of(given).items()},
        }
        server |= {"key_name": given["KeyName"]} if given["KeyName"] else {}
        if text := _user_data(given["UserData"] or "", task.row["metadata"]):
            server["user_data"] = text
        if given["AvailabilityZone"]:
            server["availability_zone"] = given["AvailabilityZone"]
        task.data |= {"ports": [], "addresses": []}
        if interfaces := _interfaces(given):
            server["networks"] = [await self._interface(task, one) for one in interfaces]
        else:
            if network := await default_network(task):
                server["networks"] = [{"uuid": network}]
            if groups := given["SecurityGroupIds"] or given["SecurityGroups"]:
                server["security_groups"] = [{"name": one} for one in groups]
        if disks := _disks(given, image):
            server["block_device_mapping_v2"] = disks
        request = {"server": server}
        if hints := given["NovaSchedulerHints"]:
            request["os:scheduler_hints"] = {one["Key"]: one["Value"] for one in hints}
        return await launch(task, request)

    async def _interface(self, task: ResourceContext, one: Mapping[str, Any]) -> dict[str, Any]:
        """A port that there is, or one that lives as long as the instance."""
        if one.get("NetworkInterfaceId"):
            return {"port": one["NetworkInterfaceId"]}
        subnet = str(one["SubnetId"])
        address = {"subnet_id": subnet}
        if one.get("PrivateIpAddress"):
            address["ip_address"] = one["PrivateIpAddress"]
        port: dict[str, Any] = {"network_id": await network_of(task, subnet)}
        port |= {"fixed_ips": [address], "name": task.own_name()}
        if one.get("GroupSet"):
            port["security_groups"] = [await group(task, name) for name in one["GroupSet"]]
        made_ = (await task.ask("POST", f"{NETWORKS}/ports", {"port": port}))["port"]["id"]
        task.data["ports"].append(made_)
        public = one.get("AssociatePublicIpAddress")
        if public is None:
            with contextlib.suppress(NotFound):
                public = (await made(task, subnet, SUBNET))["properties"]["MapPublicIpOnLaunch"]
        if public in {True, "true"}:
            body = {"floating_network_id": await outer_network(task), "port_id": made_}
            found = await task.ask("POST", f"{NETWORKS}/floatingips", {"floatingip": body})
            task.data["addresses"].append(found["floatingip"]["id"])
        return {"port": made_}

    async def is_ready(self, task: ResourceContext) -> bool:
        """Return True once the server is running with the requested interfaces and volumes."""
        return await self._server.is_ready(task) and await instance_updates.sync_volumes(task)

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Start the in-place update. `is_ready` attaches and detaches interfaces and volumes."""
        path, properties = f"{BASE}/servers/{task.id}", task.properties
        if task.row["status"] != FAILED:  # A failed update is resumed from its plan.
            task.data.pop("interfaces", None)
            task.data.pop(instance_updates.VOLUME_PLAN, None)
        if changed.keys() & {"NetworkInterfaces", "SubnetId"}:
            await self._plan_interfaces(task)
        if (
            changed.keys() & {"NetworkInterfaces", "SecurityGroupIds", "SecurityGroups"}
            and not properties["NetworkInterfaces"]
        ):
            names = properties["SecurityGroupIds"] or properties["SecurityGroups"]
            await instance_updates.set_security_groups(task, names or ["default"])
        if "UserData" in changed:
            user_data = _user_data(properties["UserData"] or "", task.row["metadata"])
            await task.ask("PUT", path, {"server": {"user_data": user_data or None}})
        if "Volumes" in changed:
            instance_updates.plan_volumes(task)
        if "Tags" in changed:
            tags = {name: str(one) for name, one in tags_of(task.properties).items()}
            await task.ask("PUT", f"{path}/metadata", {"metadata": tags})
            if tags.get("Name"):
                await task.ask("PUT", path, {"server": {"name": tags["Name"]}})
        if "InstanceType" in changed:  # Last, because a resizing server rejects other changes.
            flavors = (await task.ask("GET", f"{BASE}/flavors/detail"))["flavors"]
            flavor_id = fitting(flavors, changed["InstanceType"])
            if flavor_id != (await self._server.seen(task))["flavor"]["id"]:
                await task.ask("POST", f"{path}/action", {"resize": {"flavorRef": flavor_id}})

    async def _plan_interfaces(self, task: ResourceContext) -> None:
        """Store the requested ports in `task.data`, reusing the attached ports that match."""
        requested = _interfaces(task.properties) or await _default_interfaces(task)
        previous = _interfaces(task.row["properties"])
        supplied = {interface.get("NetworkInterfaceId") for interface in previous}
        attached = await instance_updates.attached_interfaces(task)
        # Without interfaces in the previous template, Nova created the first port.
        owned = set(task.data["ports"]) if previous else {nic["port_id"] for nic in attached[:1]}
        reusable = [nic for nic in attached if nic["port_id"] in owned]
        ports = []
        for interface in requested:
            place = NetworkSpec(
                interface.get("NetworkInterfaceId") or "",
                subnet=interface.get("SubnetId") or "",
                address=interface.get("PrivateIpAddress") or "",
            )
            match = None if place.port else next(filter(place.holds, reusable), None)
            if match is None:
                ports.append((await self._interface(task, interface))["port"])
                continue
            reusable.remove(match)
            ports.append(match["port_id"])
            task.data["ports"] = list(dict.fromkeys([*task.data["ports"], match["port_id"]]))
            await instance_updates.update_port(task, match["port_id"], interface)
        await instance_updates.move_floating_ips(task, [nic["port_id"] for nic in reusable], ports)
        managed = {*owned, *supplied, *ports}
        unmanaged = [nic["port_id"] for nic in attached if nic["port_id"] not in managed]
        task.data["interfaces"] = ports + unmanaged

    async def gives_room(self, task: ResourceContext) -> bool:
        """Interfaces of its template are in one instance at a time, and so is an address that it names."""
        given = task.properties
        several = _interfaces(given)
        named_ = {one.get("NetworkInterfaceId") for one in several} - {None}
        if any(one.get("PrivateIpAddress") for one in several):
            named_ |= set(task.data["ports"])
        path = f"{BASE}/servers/{task.id}/os-interface"
        ports = [one["port_id"] for one in (await task.ask("GET", path))["interfaceAttachments"]]
        held = [one for one in ports if one in named_]
        if held:
            with contextlib.suppress(Conflict):  # it is busy
                await task.ask("DELETE", f"{path}/{held[0]}")
            return False
        await self._let_go(task, [one for one in task.data["ports"] if one in named_])
        return True

    async def remove(self, task: ResourceContext) -> None:
        """The server first."""
        try:
            await task.ask("DELETE", f"{BASE}/servers/{task.id}")
        except NotFound:
            if not task.data["ports"]:
                raise

    async def is_gone(self, task: ResourceContext) -> bool:
        """With its addresses and ports."""
        if not await self._server.is_gone(task):
            return False
        for one in task.data["addresses"]:
            with contextlib.suppress(NotFound):
                await task.ask("DELETE", f"{NETWORKS}/floatingips/{one}")
        await self._let_go(task, task.data["ports"])
        return True

    async def _let_go(self, task: ResourceContext, ports: Sequence[str]) -> None:
        for one in ports:
            with contextlib.suppress(NotFound):
                await task.ask("DELETE", f"{NETWORKS}/ports/{one}")

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """Its first address inside, and the first outside; without one, where it can be reached is the first inside."""
        seen = (await task.ask("GET", f"{BASE}/servers/{task.id}"))["server"]
        every = [one for some in seen["addresses"].values() for one in some]
        first = {
            kind: next((one["addr"] for one in every if one["OS-EXT-IPS:type"] == kind), "")
            for kind in ("fixed", "floating")
        }
        public = first["floating"] or first["fixed"]
        return {
            "InstanceId": task.id,
            "PrivateIp": first["fixed"],
            "PublicIp": public,
            "PrivateDnsName": first["fixed"],
            "PublicDnsName": public,
            "AvailabilityZone": seen.get("OS-EXT-AZ:availability_zone") or "",
        }


def _user_data(given: str, metadata: Mapping[str, Any]) -> str:
    """What a guest is given, in base64: Heat's own language has it as plain text. With metadata, `cfn-init` finds that. Pure."""
    try:
        text = base64.b64decode(given, validate=True)
    except ValueError:
        text = given.encode()
    if metadata:
        text = guest_text.with_metadata(text.decode(errors="replace"), metadata).encode()
    return base64.b64encode(text).decode()


def _interfaces(given: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Its interfaces in order, whichever way the template says them. Pure."""
    if given["NetworkInterfaces"]:
        return sorted(given["NetworkInterfaces"], key=lambda one: int(one.get("DeviceIndex") or 0))
    if not given["SubnetId"]:
        return []
    own = {"SubnetId": given["SubnetId"], "PrivateIpAddress": given["PrivateIpAddress"]}
    return [{**own, "GroupSet": given["SecurityGroupIds"] or given["SecurityGroups"]}]


async def _default_interfaces(task: ResourceContext) -> list[Mapping[str, Any]]:
    """Return the interface of an instance whose template names no subnet."""
    network_id = await default_network(task)
    if network_id is None:
        return []
    network = (await task.ask("GET", f"{NETWORKS}/networks/{network_id}"))["network"]
    groups = task.properties["SecurityGroupIds"] or task.properties["SecurityGroups"]
    return [{"SubnetId": network["subnets"][0], "GroupSet": groups}]


def _disks(given: Mapping[str, Any], image: str) -> list[dict[str, Any]]:
    """Block devices for the Compute API; none when it has the image's own disk alone. Pure. Raises TemplateFault."""
    known = ("DeleteOnTermination", "Encrypted", "Iops", "SnapshotId", "VolumeSize", "VolumeType")
    root: dict[str, Any] = {"source_type": "image", "destination_type": "local", "uuid": image}
    root |= {"boot_index": 0, "delete_on_termination": True}
    others = []
    for one in given["BlockDeviceMappings"] or ():
        disk = parts(one.get("Ebs") or {}, known, "BlockDeviceMappings")
        keep = str(disk.get("DeleteOnTermination", True)).lower() == "false"
        found: dict[str, Any] = {"destination_type": "volume", "delete_on_termination": not keep}
        if disk.get("VolumeSize"):
            found["volume_size"] = int(disk["VolumeSize"])
        if disk.get("VolumeType") and disk["VolumeType"] not in OUR_OWN:
            found["volume_type"] = disk["VolumeType"]
        if one.get("DeviceName") in ROOTS:
            if disk:
                root = {"source_type": "image", "uuid": image, "boot_index": 0, **found}
            continue
        snapshot = disk.get("SnapshotId")
        source = (
            {"source_type": "snapshot", "uuid": snapshot} if snapshot else {"source_type": "blank"}
        )
        others.append({**source, **found, "boot_index": -1, "device_name": one.get("DeviceName")})
    for one in given["Volumes"] or ():
        found = {"source_type": "volume", "destination_type": "volume", "uuid": one["VolumeId"]}
        found |= {"boot_index": -1, "delete_on_termination": False}
        others.append({**found, "device_name": one.get("Device")})
    return [root, *others] if others or root["destination_type"] == "volume" else []


class Volume(Translated):
    """AWS::EC2::Volume."""

    native = volume.Volume()
    properties: ClassVar = {
        "Size": Property("integer", change=IN_PLACE),
        "AvailabilityZone": Property(change=UNSUPPORTED),
        "SnapshotId": Property(change=UNSUPPORTED),
        "VolumeType": Property(change=IN_PLACE),
        "Tags": TAGS,
    }
    attributes: ClassVar = {"VolumeId": ""}

    def translated(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """See `Translated`."""
        names = {
            "Size": "size",
            "SnapshotId": "snapshot_id",
            "AvailabilityZone": "availability_zone",
        }
        found = {ours: given[name] for name, ours in names.items() if given[name] is not None}
        found["metadata"] = {name: str(one) for name, one in tags_of(given).items()}
        if given["VolumeType"] and given["VolumeType"] not in OUR_OWN:
            found["volume_type"] = given["VolumeType"]
        name = named(given).get("name")
        return found | ({"name": name} if name else {})

    def told(self, task: ResourceContext, seen: Mapping[str, Any]) -> dict[str, Any]:
        """See `Translated`."""
        del seen
        return {"VolumeId": task.id}


class VolumeAttachment(Translated):
    """AWS::EC2::VolumeAttachment."""

    native = volume.VolumeAttachment()
    is_association = True
    properties: ClassVar = {
        "InstanceId": Property(required=True, change=REPLACE),
        "VolumeId": Property(required=True, change=REPLACE),
        "Device": Property(change=REPLACE),
    }

    def translated(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """See `Translated`."""
        found = {"instance_uuid": given["InstanceId"], "volume_id": given["VolumeId"]}
        return found | ({"mountpoint": given["Device"]} if given["Device"] else {})


class Key(Translated):
    """AWS::EC2::KeyPair, of a public key that its user has."""

    native = KeyPair()
    properties: ClassVar = {
        "KeyName": Property(required=True, change=REPLACE),
        "PublicKeyMaterial": Property(required=True, change=REPLACE),
    }
    attributes: ClassVar = {"KeyPairId": ""}

    def translated(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """See `Translated`."""
        return {"name": given["KeyName"], "public_key": given["PublicKeyMaterial"]}

    def told(self, task: ResourceContext, seen: Mapping[str, Any]) -> dict[str, Any]:
        """See `Translated`."""
        del seen
        return {"KeyPairId": task.id}


KINDS: dict[str, ResourceType] = {
    "AWS::EC2::Instance": Instance(),
    "AWS::EC2::Volume": Volume(),
    "AWS::EC2::VolumeAttachment": VolumeAttachment(),
    "AWS::EC2::KeyPair": Key(),
}
