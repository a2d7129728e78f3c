"""The action RunInstances."""

from __future__ import annotations

from dataclasses import replace

from core.errors import Refused
from core.json_types import JsonObject
from ringstack.services.ec2.actions import instance_view
from ringstack.services.ec2.actions.base import Action, Ec2Request
from ringstack.services.ec2.actions.instances import check_user_data
from ringstack.services.ec2.mapping import (
    addresses,
    block_devices,
    ids,
    instance_settings,
    instance_types,
    instances,
    interfaces,
    key_pairs,
    launch_templates,
    records,
    resources,
    tags,
    vpcs,
    zones,
)
from ringstack.services.ec2.mapping.cloud import COMPUTE, Cloud
from ringstack.services.ec2.mapping.ids import EBS_VOLUME, INSTANCE, INTERFACE
from ringstack.services.ec2.protocol.request import reject_unsupported

COUNT_MAX = 100  # Per request, because other database writers wait for the request.
INTERFACES_MAX = 16
HOSTNAME_VERSION = "compute 2.90"
TAGGED_KINDS = (INSTANCE, EBS_VOLUME, INTERFACE)
PARAMETERS = """
    ImageId InstanceType MinCount MaxCount KeyName UserData TagSpecifications DisableApiTermination
    IamInstanceProfile MetadataOptions SubnetId PrivateIpAddress SecurityGroupIds SecurityGroups
    Placement.AvailabilityZone Placement.Tenancy=default
    BlockDeviceMappings.DeviceName BlockDeviceMappings.Ebs.DeleteOnTermination
    BlockDeviceMappings.Ebs.SnapshotId BlockDeviceMappings.Ebs.VolumeSize
    BlockDeviceMappings.Ebs.VolumeType BlockDeviceMappings.Ebs.Encrypted=false
    BlockDeviceMappings.Ebs.Iops BlockDeviceMappings.Ebs.Throughput
    NetworkInterfaces.DeviceIndex NetworkInterfaces.NetworkInterfaceId NetworkInterfaces.SubnetId
    NetworkInterfaces.PrivateIpAddress NetworkInterfaces.Groups NetworkInterfaces.Description
    NetworkInterfaces.AssociatePublicIpAddress NetworkInterfaces.DeleteOnTermination
    NetworkInterfaces.NetworkCardIndex=0 NetworkInterfaces.InterfaceType=interface
    NetworkInterfaces.Ipv6AddressCount=0 Ipv6AddressCount=0
    Monitoring.Enabled=false EbsOptimized=false DisableApiStop=false EnclaveOptions.Enabled=false
    HibernationOptions.Configured=false InstanceInitiatedShutdownBehavior=stop
    CreditSpecification.CpuCredits=unlimited
"""


async def _count(cloud: Cloud, parameters: JsonObject, flavor: JsonObject) -> int:
    """Return the largest number of instances, up to `MaxCount`, that the quotas allow."""
    minimum, maximum = parameters["MinCount"], parameters["MaxCount"]
    if not 1 <= minimum <= maximum:
        raise Refused("InvalidParameterValue", "MinCount must be between 1 and MaxCount.")
    limits = (await cloud.get(f"{COMPUTE}/limits", "limits"))["absolute"]
    allowed = COUNT_MAX
    for limit, used, amount in (
        ("maxTotalInstances", "totalInstancesUsed", 1),
        ("maxTotalCores", "totalCoresUsed", flavor["vcpus"]),
        ("maxTotalRAMSize", "totalRAMUsed", flavor["ram"]),
    ):
        if limits[limit] >= 0:
            allowed = min(allowed, max(0, limits[limit] - limits[used]) // amount)
    if allowed < minimum:
        text = f"Your quota allows for {allowed} more instance(s), not {minimum}."
        raise Refused("InstanceLimitExceeded", text)
    return int(min(allowed, maximum))


def _interface_specifications(parameters: JsonObject) -> list[JsonObject]:
    """Return `NetworkInterfaces` in device order, or the equivalent of the shorter parameters."""
    primary = {name: parameters.get(name) for name in ("SubnetId", "PrivateIpAddress")}
    primary["Groups"] = parameters.get("SecurityGroupIds", []) + parameters.get(
        "SecurityGroups", []
    )
    specifications = parameters.get("NetworkInterfaces") or [primary]
    if parameters.get("NetworkInterfaces") and any(primary.values()):
        text = (
            "Network interfaces and an instance-level subnet ID, private IP address or security "
            "groups may not be specified on the same request"
        )
        raise Refused("InvalidParameterCombination", text)
    by_index = {each.get("DeviceIndex", 0): each for each in specifications}
    if sorted(by_index) != list(range(len(specifications))) or len(by_index) > INTERFACES_MAX:
        text = f"Device indexes must be consecutive, from 0 to at most {INTERFACES_MAX - 1}."
        raise Refused("InvalidParameterValue", text)
    return [by_index[index] for index in sorted(by_index)]


async def _network(request: Ec2Request, specification: JsonObject, *, is_only: bool) -> JsonObject:
    """Find or create the port of an interface, and return Nova's `networks` entry for it."""
    cloud, port_id = request.cloud, specification.get("NetworkInterfaceId")
    if port_id:
        for name in (
            "SubnetId",
            "PrivateIpAddress",
            "Groups",
            "AssociatePublicIpAddress",
            "Description",
        ):
            if specification.get(name):
                text = f"{name} may not be specified for an existing network interface."
                raise Refused("InvalidParameterCombination", text)
        port = await resources.fetch(cloud, INTERFACE, port_id)
        if port["device_id"]:
            raise Refused("InvalidNetworkInterface.InUse", f"Interface: [{port_id}] in use.")
    else:
        if subnet_id := specification.get("SubnetId"):
            subnet = await resources.fetch(cloud, ids.SUBNET, subnet_id)
        else:
            subnet = await vpcs.default_subnet(cloud)
        port = await interfaces.create(
            cloud,
            subnet,
            groups=specification.get("Groups") or [],
            address=specification.get("PrivateIpAddress") or "",
            description=specification.get("Description") or "",
            tags=request.tags_for(INTERFACE, *TAGGED_KINDS),
        )
        is_public = specification.get("AssociatePublicIpAddress", None if is_only else False)
        await addresses.assign_automatic(cloud, port, is_public)
    is_deleted = specification.get("DeleteOnTermination", not port_id)
    await records.update(
        cloud, INTERFACE, port["id"], delete_on_termination=None if is_deleted else False
    )
    return {"port": port["id"], "delete_on_termination": is_deleted}


async def _server_fields(
    cloud: Cloud, parameters: JsonObject, image: JsonObject, flavor: JsonObject
) -> JsonObject:
    """Return the fields of Nova's request that all instances of a launch share."""
    fields = {"imageRef": image["id"], "flavorRef": flavor["id"]}
    if image["status"] != "active":
        text = f"The image '{ids.AMI.ec2_id(image['id'])}' is not available."
        raise Refused("InvalidAMIID.Unavailable", text)
    if name := parameters.get("KeyName"):
        if all(each["name"] != name for each in await key_pairs.list_key_pairs(cloud)):
            raise key_pairs.not_found(name)
        fields["key_name"] = name
    if user_data := parameters.get("UserData"):
        fields["user_data"] = check_user_data(user_data)
    mappings = parameters.get("BlockDeviceMappings", ())
    if any(not mapping.get("DeviceName") or "Ebs" not in mapping for mapping in mappings):
        raise Refused("InvalidBlockDeviceMapping", "Each mapping needs DeviceName and Ebs.")
    for mapping in mappings:
        block_devices.check_performance(mapping["Ebs"], mapping["Ebs"].get("VolumeType"))
    if disks := await block_devices.nova_mappings(cloud, image, flavor, mappings):
        fields["block_device_mapping_v2"] = disks
    return fields


async def _zone(cloud: Cloud, port: JsonObject, requested: str | None) -> str | None:
    """Return the requested zone, or else the zone of the primary interface's subnet.

    Raises:
        Refused: The subnet was created in another zone.
    """
    if not port["fixed_ips"]:
        return requested
    subnet_id = port["fixed_ips"][0]["subnet_id"]
    zone: str | None = (await records.get(cloud, ids.SUBNET, subnet_id)).get("zone")
    if requested and zone and requested != zone:
        # An alias matches the name of its compute zone, but not another alias.
        natives = [await zones.compute_zone(cloud, name) for name in (requested, zone)]
        if natives[0] != zone and natives[1] != requested:
            text = (
                f"Value ({requested[:80]}) for parameter availabilityZone is invalid. "
                f"Subnet '{ids.SUBNET.ec2_id(subnet_id)}' is in the availability zone {zone}"
            )
            raise Refused("InvalidParameterValue", text)
    return requested or zone


async def _create_server(
    request: Ec2Request, parameters: JsonObject, fields: JsonObject
) -> JsonObject:
    """Create one server with its ports, and tag it and its volumes."""
    cloud, specifications = request.cloud, _interface_specifications(parameters)
    networks = [
        await _network(request, each, is_only=len(specifications) == 1) for each in specifications
    ]
    port = await resources.fetch(cloud, INTERFACE, networks[0]["port"])
    zone = await _zone(cloud, port, parameters.get("Placement", {}).get("AvailabilityZone"))
    for address in vpcs.ipv4_addresses(port)[:1]:
        # Names are not unique, and Ansible's inventory merges instances with equal DNS names.
        fields = fields | {"hostname": "ip-" + address["ip_address"].replace(".", "-")}
    if zone:
        fields = fields | {"availability_zone": await zones.compute_zone(cloud, zone)}
    created = await cloud.create(
        INSTANCE.collection, "server", fields | {"networks": networks}, version=HOSTNAME_VERSION
    )
    server = await resources.fetch(cloud, INSTANCE, created["id"])
    if server["status"] == "ERROR":  # No host has room. The transaction is rolled back.
        raise Refused("InsufficientInstanceCapacity", server["fault"]["message"])
    await instances.record_zone(cloud, server["id"], zone)
    profile, options = parameters.get("IamInstanceProfile"), parameters.get("MetadataOptions")
    await instance_settings.launch(cloud, server["id"], profile, options)
    await tags.set_tags(cloud, INSTANCE, server, request.tags_for(*TAGGED_KINDS))
    types = {
        each["DeviceName"]: each["Ebs"].get("VolumeType")
        for each in parameters.get("BlockDeviceMappings", ())
    }
    for device, attachment in (await block_devices.attachments_of(cloud, server)).items():
        volume = await resources.fetch(cloud, EBS_VOLUME, attachment["volumeId"])
        await tags.set_tags(cloud, EBS_VOLUME, volume, request.tags_for(EBS_VOLUME, *TAGGED_KINDS))
        await block_devices.record_type(cloud, volume, types.get(device))
    return server


async def _template_tags(request: Ec2Request) -> dict[str, str] | None:
    """Return the tags with which EC2 marks an instance's launch template, or None."""
    if (specification := request.parameters.get("LaunchTemplate")) is None:
        return None
    template = await launch_templates.find(request.cloud, specification)
    version = launch_templates.version_number(template, specification.get("Version"))
    return {
        "aws:ec2launchtemplate:id": ids.LAUNCH_TEMPLATE.ec2_id(template["id"]),
        "aws:ec2launchtemplate:version": version,
    }


async def run_instances(request: Ec2Request) -> JsonObject:
    """Launch as many instances, from `MinCount` to `MaxCount`, as the quotas allow."""
    cloud, system_tags = request.cloud, await _template_tags(request)
    parameters = await launch_templates.apply(cloud, request.parameters)
    reject_unsupported("RunInstances", parameters, f"{PARAMETERS} DryRun ClientToken")
    request = replace(request, parameters=parameters)
    image = await request.fetch(ids.AMI, "ImageId")
    instance_type = parameters.get("InstanceType") or instance_types.DEFAULT_TYPE
    flavor = await instance_types.flavor_of(cloud, instance_type)
    fields = await _server_fields(cloud, parameters, image, flavor)
    reservation = "r-" + cloud.service.new_id().replace("-", "")[: ids.DIGITS]
    name = request.tags_for(*TAGGED_KINDS).get("Name", "")
    is_valid_name = name == name.strip() and name.isprintable() and 0 < len(name) <= 200
    servers = []
    for index in range(await _count(cloud, parameters, flavor)):
        fields["name"] = name if is_valid_name else f"{reservation}-{index}"
        server = await _create_server(request, parameters, fields)
        await instances.record_type(cloud, server["id"], instance_type, flavor)
        await records.update(
            cloud,
            INSTANCE,
            server["id"],
            reservation=reservation,
            launch_index=index,
            system_tags=system_tags,
            client_token=parameters.get("ClientToken"),
            protected=parameters.get("DisableApiTermination") or None,
            image=None if server["image"] else image["id"],
        )
        servers.append(server)
    return instance_view.reservations(request, await instance_view.describe(request, servers))[0]


ACTIONS = {"RunInstances": Action(run_instances, f"{PARAMETERS} LaunchTemplate")}
