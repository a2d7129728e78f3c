"""`AWS::EC2::*` compute types: instances, volumes and key pairs."""

from __future__ import annotations

import base64
import contextlib
import itertools
from collections.abc import Collection, Mapping, Sequence
from typing import Any, ClassVar

from core.errors import Conflict, NotFound
from ringstack.services.ec2.mapping import (
    block_devices,
    ids,
    instance_types,
    instances,
    key_pairs,
    resources,
    zones,
)
from ringstack.services.ec2.mapping.addresses import assign_automatic
from ringstack.services.ec2.mapping.interfaces import create as create_port
from ringstack.services.orchestration.db.stacks import FAILED
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources import ec2_ids, volume
from ringstack.services.orchestration.resources.aws import instance_updates, roles
from ringstack.services.orchestration.resources.aws.common import (
    TAGS,
    Translated,
    name_and_tags,
    tags_of,
    validate_map,
)
from ringstack.services.orchestration.resources.aws.mapped import fetch
from ringstack.services.orchestration.resources.aws.network import default_network
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    UNSUPPORTED,
    Disruption,
    Property,
    ResourceContext,
    ResourceType,
    not_implemented,
)
from ringstack.services.orchestration.resources.network import BASE as NETWORKS
from ringstack.services.orchestration.resources.nova.key_pair import KeyPair
from ringstack.services.orchestration.resources.nova.server import Server, launch
from ringstack.services.orchestration.resources.nova.server_interfaces import attached_interfaces
from ringstack.services.orchestration.resources.nova.server_properties import NetworkSpec
from ringstack.services.orchestration.resources.nova_api import BASE
from ringstack.services.orchestration.template import user_data as user_data_format
from ringstack.services.orchestration.template import value_checks
from ringstack.services.orchestration.template.hot import section
from ringstack.services.orchestration.template.resolver import UNKNOWN, has_unknown

DISK_KEYS = ("DeleteOnTermination", "Encrypted", "Iops", "SnapshotId", "VolumeSize", "VolumeType")
INTERFACE_KEYS = (
    *("AssociatePublicIpAddress", "DeleteOnTermination", "Description", "DeviceIndex", "GroupSet"),
    *("NetworkInterfaceId", "PrivateIpAddress", "SubnetId"),
)
REQUIRED_KEYS = {
    "NetworkInterfaces": ("SubnetId",),
    "NovaSchedulerHints": ("Key", "Value"),
    "Volumes": ("VolumeId",),
}


class Instance(ResourceType):
    """AWS::EC2::Instance: a server, with ports and floating IPs that it owns."""

    properties: ClassVar = {
        "ImageId": Property(required=True, change=REPLACE, refers="image"),
        "InstanceType": Property(default=instance_types.DEFAULT_TYPE, change=IN_PLACE),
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
        "NovaSchedulerHints": Property(
            "list", description="a list of Key and Value pairs", change=REPLACE
        ),
        "Tags": TAGS,
        **roles.INSTANCE_PROPERTIES,
        **not_implemented("DisableApiTermination", "KernelId", "Monitoring", "PlacementGroupName"),
        **not_implemented("RamDiskId", "Tenancy"),
    }
    attributes: ClassVar = {
        "InstanceId": "",
        "PrivateIp": "",
        "PublicIp": "",
        "PrivateDnsName": "",
        "PublicDnsName": "",
        "AvailabilityZone": "",
    }
    reapplied_properties: ClassVar[tuple[str, ...]] = ("NetworkInterfaces",)
    _server = Server()

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties, rejecting unsupported disk and network settings."""
        validated = super().validate_properties(values, location)
        # Heat templates list only interface IDs.
        if isinstance(interfaces := validated["NetworkInterfaces"], list):
            validated["NetworkInterfaces"] = [
                {"NetworkInterfaceId": interface} if isinstance(interface, str) else interface
                for interface in interfaces
            ]
        for name, allowed_keys in (
            ("NetworkInterfaces", INTERFACE_KEYS),
            ("BlockDeviceMappings", ("DeviceName", "Ebs")),
            ("Volumes", ("Device", "VolumeId")),
            ("NovaSchedulerHints", ("Key", "Value")),
        ):
            for entry in validated[name] if isinstance(validated[name], list) else ():
                _check_entry(name, entry, allowed_keys, f"{location}.{name}")
        if validated["NetworkInterfaces"] and (
            validated["SubnetId"] or validated["SecurityGroupIds"]
        ):
            text = (
                "SubnetId and SecurityGroupIds cannot be combined with NetworkInterfaces; set "
                "them on the interfaces"
            )
            raise TemplateFault(text, location)
        return validated

    def update_behaviours(
        self, before: Mapping[str, Any], after: Mapping[str, Any]
    ) -> dict[str, str]:
        """Return the update behaviour of each changed property.

        Two changes are UNSUPPORTED: changing only `DeleteOnTermination` in `BlockDeviceMappings`,
        and giving a volume in `Volumes` another device name.
        """
        changes = super().update_behaviours(before, after)
        for name, needs_rejection in (
            ("BlockDeviceMappings", instance_updates.differ_only_in_termination),
            ("Volumes", instance_updates.moves_device),
        ):
            is_known = name in changes and not has_unknown(after[name])
            if is_known and needs_rejection(before[name] or [], after[name] or []):
                changes[name] = UNSUPPORTED
        return changes

    async def adopt(self, context: ResourceContext) -> str:
        """Adopt an existing server and return its ID.

        Adoption data from Heat lists no owned ports or floating IPs, so both default to empty.
        """
        await self.live_properties(context)
        context.data |= {name: context.data.get(name, []) for name in ("ports", "addresses")}
        return context.id

    async def live_properties(self, context: ResourceContext) -> dict[str, Any]:
        """Verify that the server exists. Raises NotFound."""
        await self._server.show(context)
        return {}

    async def create(self, context: ResourceContext) -> str:
        """Create the server with its ports and, if requested, a floating IP."""
        context = await ec2_ids.resolve(context)
        values, cloud = context.properties, context.cloud
        image = await resources.fetch(
            cloud, ids.AMI, await volume.resolve_image(context, values["ImageId"])
        )
        flavor = await instance_types.flavor_of(cloud, values["InstanceType"])
        server: dict[str, Any] = {
            "name": tags_of(values).get("Name") or context.generated_name(),
            "flavorRef": flavor["id"],
            "imageRef": image["id"],
            "metadata": {name: str(value) for name, value in tags_of(values).items()},
        }
        server |= {"key_name": values["KeyName"]} if values["KeyName"] else {}
        if text := _user_data(values["UserData"] or "", context.row["metadata"]):
            server["user_data"] = text
        if zone := values["AvailabilityZone"]:
            server["availability_zone"] = await zones.compute_zone(cloud, zone)
        context.data |= {"ports": [], "addresses": []}
        if interfaces := _interfaces(values):
            server["networks"] = [
                await self._interface(context, interface) for interface in interfaces
            ]
        else:
            if network := await default_network(context):
                server["networks"] = [{"uuid": network}]
            if groups := values["SecurityGroupIds"] or values["SecurityGroups"]:
                server["security_groups"] = [{"name": group_name} for group_name in groups]
        mappings, volumes = values["BlockDeviceMappings"] or (), values["Volumes"] or ()
        for entry in mappings:
            validate_map(entry.get("Ebs") or {}, DISK_KEYS, "BlockDeviceMappings")
        if disks := await block_devices.nova_mappings(cloud, image, flavor, mappings, volumes):
            server["block_device_mapping_v2"] = disks
        request = {"server": server}
        if hints := values["NovaSchedulerHints"]:
            request["os:scheduler_hints"] = {hint["Key"]: hint["Value"] for hint in hints}
        server_id = await launch(context, request)
        await instances.record_type(cloud, server_id, values["InstanceType"], flavor)
        await instances.record_zone(cloud, server_id, zone)
        return await roles.configure_instance(context, server_id)

    async def _interface(
        self, context: ResourceContext, interface: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Return an existing port, or create one that is deleted with the instance."""
        if interface.get("NetworkInterfaceId"):
            return {"port": interface["NetworkInterfaceId"]}
        port = await create_port(
            context.cloud,
            await fetch(context, ids.SUBNET, str(interface["SubnetId"])),
            groups=interface.get("GroupSet") or (),
            address=interface.get("PrivateIpAddress"),
            name=context.generated_name(),
        )
        context.data["ports"].append(port["id"])
        public = interface.get("AssociatePublicIpAddress")
        requested = None if public is None else str(public).lower() == "true"
        if floating_ip_id := await assign_automatic(context.cloud, port, requested):
            context.data["addresses"].append(floating_ip_id)
        return {"port": port["id"]}

    async def check_create_complete(self, context: ResourceContext) -> bool:
        """Return True once the server is running with the requested interfaces and volumes."""
        return await self._server.check_create_complete(
            context
        ) and await instance_updates.sync_volumes(context)

    def disruption(self, after: Mapping[str, Any], changed: Collection[str]) -> Disruption | None:
        """Return "resize" if the instance type changes."""
        del after
        return "resize" if "InstanceType" in changed else None

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Start the in-place update.

        `check_create_complete` attaches and detaches interfaces and volumes.
        """
        context = await ec2_ids.resolve(context)
        path, properties = f"{BASE}/servers/{context.id}", context.properties
        if context.row["status"] != FAILED:  # A failed update is resumed from its plan.
            context.data.pop("interfaces", None)
            context.data.pop(instance_updates.VOLUME_PLAN, None)
        if changed.keys() & {"NetworkInterfaces", "SubnetId"}:
            await self._plan_interfaces(context)
        if (
            changed.keys() & {"NetworkInterfaces", "SecurityGroupIds", "SecurityGroups"}
            and not properties["NetworkInterfaces"]
        ):
            names = properties["SecurityGroupIds"] or properties["SecurityGroups"]
            await instance_updates.set_security_groups(context, names or ["default"])
        if "UserData" in changed:
            user_data = _user_data(properties["UserData"] or "", context.row["metadata"])
            await context.request("PUT", path, {"server": {"user_data": user_data or None}})
        await roles.update_instance(context, changed)
        if "Volumes" in changed:
            instance_updates.plan_volumes(context)
        if "Tags" in changed:
            tags = {name: str(value) for name, value in tags_of(context.properties).items()}
            await context.request("PUT", f"{path}/metadata", {"metadata": tags})
            if tags.get("Name"):
                await context.request("PUT", path, {"server": {"name": tags["Name"]}})
        if "InstanceType" in changed:  # Last, because a resizing server rejects other changes.
            flavor = await instance_types.flavor_of(context.cloud, changed["InstanceType"])
            await instances.record_type(context.cloud, context.id, changed["InstanceType"], flavor)
            if flavor["id"] != (await self._server.show(context))["flavor"]["id"]:
                await context.request(
                    "POST", f"{path}/action", {"resize": {"flavorRef": flavor["id"]}}
                )

    async def _plan_interfaces(self, context: ResourceContext) -> None:
        """Store the requested ports in the resource data, reusing the attached ports that match."""
        requested = _interfaces(context.properties) or await _default_interfaces(context)
        previous = _interfaces(context.row["properties"])
        supplied = {interface.get("NetworkInterfaceId") for interface in previous}
        attached = await attached_interfaces(context)
        # Without interfaces in the previous template, Nova created the first port.
        owned = set(context.data["ports"]) if previous else {nic["port_id"] for nic in attached[:1]}
        reusable = [nic for nic in attached if nic["port_id"] in owned]
        ports = []
        for interface in requested:
            spec = NetworkSpec(
                interface.get("NetworkInterfaceId") or "",
                subnet=interface.get("SubnetId") or "",
                address=interface.get("PrivateIpAddress") or "",
            )
            match = None if spec.port else next(filter(spec.matches, reusable), None)
            if match is None:
                ports.append((await self._interface(context, interface))["port"])
                continue
            reusable.remove(match)
            ports.append(match["port_id"])
            context.data["ports"] = list(dict.fromkeys([*context.data["ports"], match["port_id"]]))
            await instance_updates.update_port(context, match["port_id"], interface)
        await instance_updates.move_floating_ips(
            context, [nic["port_id"] for nic in reusable], ports
        )
        managed = {*owned, *supplied, *ports}
        unmanaged = [nic["port_id"] for nic in attached if nic["port_id"] not in managed]
        context.data["interfaces"] = ports + unmanaged

    async def release_for_replacement(self, context: ResourceContext) -> bool:
        """Free the ports and fixed IPs that the replacement needs; return True when done."""
        interfaces = _interfaces((await ec2_ids.resolve(context)).properties)
        exclusive_ports = {interface.get("NetworkInterfaceId") for interface in interfaces} - {None}
        if any(interface.get("PrivateIpAddress") for interface in interfaces):
            exclusive_ports |= set(context.data["ports"])
        path = f"{BASE}/servers/{context.id}/os-interface"
        ports = [interface["port_id"] for interface in await attached_interfaces(context)]
        attached = [port_id for port_id in ports if port_id in exclusive_ports]
        if attached:
            with contextlib.suppress(Conflict):  # The server is busy.
                await context.request("DELETE", f"{path}/{attached[0]}")
            return False
        await self._delete_ports(
            context, [port_id for port_id in context.data["ports"] if port_id in exclusive_ports]
        )
        return True

    async def remove(self, context: ResourceContext) -> None:
        """Delete the server. `is_deleted` deletes its ports and floating IPs afterwards."""
        try:
            await context.request("DELETE", f"{BASE}/servers/{context.id}")
        except NotFound:
            if not context.data["ports"]:
                raise

    async def is_deleted(self, context: ResourceContext) -> bool:
        """If the server is gone, delete the floating IPs and ports it owned, and return True."""
        if not await self._server.is_deleted(context):
            return False
        for floating_ip_id in context.data["addresses"]:
            with contextlib.suppress(NotFound):
                await context.request("DELETE", f"{NETWORKS}/floatingips/{floating_ip_id}")
        await self._delete_ports(context, context.data["ports"])
        return True

    async def _delete_ports(self, context: ResourceContext, ports: Sequence[str]) -> None:
        for port_id in ports:
            with contextlib.suppress(NotFound):
                await context.request("DELETE", f"{NETWORKS}/ports/{port_id}")

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the instance's attributes, with its first fixed and floating IPs.

        Without a floating IP, the public address is the fixed IP.
        """
        server = await context.get(f"{BASE}/servers/{context.id}", "server")
        first: dict[str, str] = {}  # The first address of each type.
        for address in itertools.chain(*server["addresses"].values()):
            first.setdefault(address["OS-EXT-IPS:type"], address["addr"])
        private = first.get("fixed", "")
        public = first.get("floating") or private
        return {
            "InstanceId": context.id,
            "PrivateIp": private,
            "PublicIp": public,
            "PrivateDnsName": private,
            "PublicDnsName": public,
            "AvailabilityZone": server.get("OS-EXT-AZ:availability_zone") or "",
        }


def _check_entry(name: str, entry: Any, allowed_keys: Sequence[str], location: str) -> None:
    """Raise TemplateFault if an item of the instance's list property `name` is malformed."""
    fields = validate_map(entry, allowed_keys, location)
    for key in fields.keys() - {"Ebs", "GroupSet", "Value"}:
        value_checks.check_scalar(fields[key], f"{location}.{key}")
    value_checks.check_integer(fields.get("DeviceIndex"), f"{location}.DeviceIndex")
    value_checks.check_scalar_list(fields.get("GroupSet") or [], f"{location}.GroupSet")
    if fields.get("Ebs") and fields["Ebs"] is not UNKNOWN:
        disk = section(fields["Ebs"], f"{location}.Ebs")
        value_checks.check_integer(disk.get("VolumeSize"), f"{location}.Ebs.VolumeSize")
        value_checks.check_scalar(disk.get("VolumeType"), f"{location}.Ebs.VolumeType")
    if not fields.get("NetworkInterfaceId"):
        value_checks.check_required(entry, REQUIRED_KEYS.get(name, ()), location)


def _user_data(user_data: str, metadata: Mapping[str, Any]) -> str:
    """Return the guest's user data in Base64.

    HOT templates may supply plain text. Any metadata is embedded for `cfn-init`.
    """
    try:
        text = base64.b64decode(user_data, validate=True)
    except ValueError:
        text = user_data.encode()
    if metadata:
        text = user_data_format.with_metadata(text.decode(errors="replace"), metadata).encode()
    return base64.b64encode(text).decode()


def _interfaces(values: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """Return the instance's interfaces in order, from NetworkInterfaces or SubnetId."""
    if values["NetworkInterfaces"]:
        return sorted(
            values["NetworkInterfaces"],
            key=lambda interface: int(interface.get("DeviceIndex") or 0),
        )
    if not values["SubnetId"]:
        return []
    subnet_interface = {
        "SubnetId": values["SubnetId"],
        "PrivateIpAddress": values["PrivateIpAddress"],
    }
    return [
        {**subnet_interface, "GroupSet": values["SecurityGroupIds"] or values["SecurityGroups"]}
    ]


async def _default_interfaces(context: ResourceContext) -> list[Mapping[str, Any]]:
    """Return the interface of an instance whose template names no subnet."""
    network_id = await default_network(context)
    if network_id is None:
        return []
    network = await context.get(f"{NETWORKS}/networks/{network_id}", "network")
    groups = context.properties["SecurityGroupIds"] or context.properties["SecurityGroups"]
    return [{"SubnetId": network["subnets"][0], "GroupSet": groups}]


class Volume(Translated):
    """AWS::EC2::Volume: a block storage volume."""

    native = volume.Volume()
    properties: ClassVar = {
        "Size": Property("integer", change=IN_PLACE),
        "AvailabilityZone": Property(change=UNSUPPORTED),
        "SnapshotId": Property(change=UNSUPPORTED),
        "VolumeType": Property(change=IN_PLACE),
        "Tags": TAGS,
    }
    attributes: ClassVar = {"VolumeId": ""}

    def translate(self, values: Mapping[str, Any]) -> dict[str, Any]:
        names = {
            "Size": "size",
            "SnapshotId": "snapshot_id",
            "AvailabilityZone": "availability_zone",
        }
        native_properties = {
            native_name: values[name]
            for name, native_name in names.items()
            if values[name] is not None
        }
        native_properties["metadata"] = {
            name: str(value) for name, value in tags_of(values).items()
        }
        native_properties |= block_devices.native_type(values["VolumeType"])
        name = name_and_tags(values).get("name")
        return native_properties | ({"name": name} if name else {})

    def native_context(self, context: ResourceContext) -> ResourceContext:
        return super().native_context(ec2_ids.with_uuids(context))

    async def create(self, context: ResourceContext) -> str:
        """Create the volume, and record its AWS volume type for the EC2 API."""
        resolved, zone = await ec2_ids.resolve(context), context.properties["AvailabilityZone"]
        if zone and await zones.compute_zone(context.cloud, zone) != zone:
            native_zone = await zones.volume_zone(context.cloud, zone)
            resolved.properties = {**resolved.properties, "AvailabilityZone": native_zone}
        volume_id = await super().create(resolved)
        created = await resources.fetch(context.cloud, ids.EBS_VOLUME, volume_id)
        await block_devices.record_type(context.cloud, created, context.properties["VolumeType"])
        return volume_id

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        await super().update(ec2_ids.with_uuids(context), changed)
        if "VolumeType" in changed:
            current = await resources.fetch(context.cloud, ids.EBS_VOLUME, context.id)
            await block_devices.record_type(context.cloud, current, changed["VolumeType"])

    def map_attributes(
        self, context: ResourceContext, native_attributes: Mapping[str, Any]
    ) -> dict[str, Any]:
        del native_attributes
        return {"VolumeId": context.id}


class VolumeAttachment(Translated):
    """AWS::EC2::VolumeAttachment: the attachment of a volume to an instance."""

    native = volume.VolumeAttachment()
    is_association = True
    properties: ClassVar = {
        "InstanceId": Property(required=True, change=REPLACE),
        "VolumeId": Property(required=True, change=REPLACE),
        "Device": Property(change=REPLACE),
    }

    def translate(self, values: Mapping[str, Any]) -> dict[str, Any]:
        native_properties = {"instance_uuid": values["InstanceId"], "volume_id": values["VolumeId"]}
        return native_properties | ({"mountpoint": values["Device"]} if values["Device"] else {})

    def native_context(self, context: ResourceContext) -> ResourceContext:
        return super().native_context(ec2_ids.with_uuids(context))

    async def create(self, context: ResourceContext) -> str:
        """Attach the volume under the requested device name."""
        values = (await ec2_ids.resolve(context)).properties
        # Raises Unavailable while another server is attaching or detaching.
        await volume.is_multiattach(context, values["VolumeId"])
        await block_devices.attach(
            context.cloud, values["InstanceId"], values["VolumeId"], values["Device"]
        )
        return str(values["VolumeId"])


class Ec2KeyPair(Translated):
    """AWS::EC2::KeyPair: a key pair imported from a public key."""

    native = KeyPair()
    properties: ClassVar = {
        "KeyName": Property(required=True, change=REPLACE),
        "PublicKeyMaterial": Property(required=True, change=REPLACE),
    }
    attributes: ClassVar = {"KeyPairId": ""}

    def translate(self, values: Mapping[str, Any]) -> dict[str, Any]:
        return {"name": values["KeyName"], "public_key": values["PublicKeyMaterial"]}

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the key pair's ID in the EC2 API, which lists only the stack owner's SSH keys."""
        listed = await key_pairs.list_key_pairs(context.cloud)
        uuids = {key_pair["name"]: key_pair["id"] for key_pair in listed}
        uuid = uuids.get(context.id)
        return {"KeyPairId": uuid and ids.KEY_PAIR.ec2_id(uuid)}


RESOURCE_TYPES: dict[str, ResourceType] = {
    "AWS::EC2::Volume": Volume(),
    "AWS::EC2::VolumeAttachment": VolumeAttachment(),
    "AWS::EC2::KeyPair": Ec2KeyPair(),
}
