"""`AWS::EC2::*` network types, which call the mapping of the EC2 API."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any, ClassVar

import sqlalchemy as sa

from core.errors import NotFound, Refused
from core.json_types import JsonObject
from core.sql import rows
from ringstack.services.ec2.mapping import (
    addresses,
    gateways,
    ids,
    interfaces,
    records,
    route_tables,
    security_groups,
    vpc_lifecycle,
    vpcs,
)
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.fault import TemplateFault
from ringstack.services.orchestration.resources.aws import security_group
from ringstack.services.orchestration.resources.aws.common import TAGS
from ringstack.services.orchestration.resources.aws.mapped import (
    ASSOCIATION,
    ATTACHMENT,
    GATEWAY,
    ROUTE,
    ROUTE_TABLE,
    SUBNET,
    VPC,
    Mapped,
    fetch,
    project_resources,
    text_tags,
)
from ringstack.services.orchestration.resources.base import (
    IN_PLACE,
    REPLACE,
    Property,
    ResourceContext,
    ResourceType,
)
from ringstack.services.orchestration.resources.network import BASE
from ringstack.services.orchestration.tables.resource import ResourceRow

NETWORK_TYPES = (VPC, "OS::Neutron::Net", "OS::Neutron::ProviderNet")


async def default_network(context: ResourceContext) -> str | None:
    """Return the ID of the network that acts as the default VPC, or None.

    This is the project's own or shared internal network that neither a stack nor
    `CreateVpc` created.

    Raises:
        Refused: Several networks qualify.
    """
    networks: dict[str, JsonObject] = {}
    for owner_filter in (f"project_id={context.stack['project_id']}", "shared=true"):
        path = f"{BASE}/networks?{owner_filter}&router:external=false&admin_state_up=true"
        networks |= {
            candidate["id"]: candidate for candidate in await context.get(path, "networks")
        }
    columns, stack_columns = stacks.RESOURCES.c, stacks.TABLE.c
    project_stacks = sa.select(stack_columns.id).where(
        stack_columns.project_id == context.stack["project_id"]
    )
    statement = sa.select(columns.physical_id).where(
        columns.stack_id.in_(project_stacks), columns.resolved_type.in_(NETWORK_TYPES)
    )
    async with context.service.database.read() as db:
        stack_network_ids = set(await rows.fetch_values(db, statement))
    recorded = await records.by_uuid(context.cloud, ids.VPC)
    unmanaged_ids = [
        name
        for name, candidate in networks.items()
        if candidate["subnets"]
        and name not in stack_network_ids
        and "cidr" not in recorded.get(name, {})
    ]
    if len(unmanaged_ids) > 1:
        names = ", ".join(
            sorted(networks[network_id]["name"] or network_id for network_id in unmanaged_ids)
        )
        text = f"no subnet is specified, and several networks could be the default VPC: {names}"
        raise Refused("NoDefaultVpc", text)
    return unmanaged_ids[0] if unmanaged_ids else None


class Vpc(Mapped):
    """AWS::EC2::VPC: a network with its own router."""

    kind = ids.VPC
    properties: ClassVar = {
        "CidrBlock": Property(required=True, change=REPLACE),
        "EnableDnsSupport": Property("boolean", default=True, allowed=(True,), change=IN_PLACE),
        "EnableDnsHostnames": Property("boolean", default=True, change=IN_PLACE),
        "InstanceTenancy": Property(default="default", allowed=("default",), change=IN_PLACE),
        "Tags": TAGS,
    }
    attributes: ClassVar = {
        "VpcId": "",
        "CidrBlock": "",
        "DefaultSecurityGroup": (
            "the VPC's default security group, which allows traffic between its members"
        ),
    }

    async def build(self, context: ResourceContext) -> str:
        values, name = context.properties, context.generated_name()
        network = await vpc_lifecycle.create_vpc(
            context.cloud, values["CidrBlock"], text_tags(values), name
        )
        await self.change(context, network, values)
        return str(network["id"])

    async def change(
        self, context: ResourceContext, resource: JsonObject, changed: Mapping[str, Any]
    ) -> None:
        if "EnableDnsHostnames" in changed:
            enabled = context.properties["EnableDnsHostnames"]
            await records.update(context.cloud, ids.VPC, resource["id"], dns_hostnames=enabled)

    async def destroy(self, context: ResourceContext, resource: JsonObject) -> None:
        await vpc_lifecycle.delete_vpc(context.cloud, resource)

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the VPC's ID, CIDR block and default security group."""
        groups = await security_groups.find_by_name(
            context.cloud, security_groups.DEFAULT, context.id
        )
        return {
            "VpcId": context.id,
            "CidrBlock": context.properties["CidrBlock"],
            "DefaultSecurityGroup": groups[0]["id"] if groups else "",
        }


class Subnet(Mapped):
    """AWS::EC2::Subnet: a subnet connected to its VPC's router."""

    kind = ids.SUBNET
    properties: ClassVar = {
        "VpcId": Property(required=True, change=REPLACE),
        "CidrBlock": Property(required=True, change=REPLACE),
        "AvailabilityZone": Property(change=REPLACE),
        "MapPublicIpOnLaunch": Property("boolean", default=False, change=IN_PLACE),
        "Tags": TAGS,
    }
    attributes: ClassVar = {"SubnetId": "", "VpcId": "", "CidrBlock": "", "AvailabilityZone": ""}

    async def build(self, context: ResourceContext) -> str:
        cloud, values = context.cloud, context.properties
        network = await fetch(context, ids.VPC, values["VpcId"])
        subnet = await vpc_lifecycle.create_subnet(
            cloud, network, values["CidrBlock"], text_tags(values), context.generated_name()
        )
        await records.update(cloud, ids.SUBNET, subnet["id"], zone=values["AvailabilityZone"])
        await self.change(context, subnet, values)
        return str(subnet["id"])

    async def change(
        self, context: ResourceContext, resource: JsonObject, changed: Mapping[str, Any]
    ) -> None:
        if "MapPublicIpOnLaunch" in changed:
            enabled = context.properties["MapPublicIpOnLaunch"]
            await records.update(context.cloud, ids.SUBNET, resource["id"], map_public_ip=enabled)

    async def destroy(self, context: ResourceContext, resource: JsonObject) -> None:
        await vpc_lifecycle.delete_subnet(context.cloud, resource)

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the attributes, taken from the subnet's properties."""
        values = context.properties
        copied = {name: values[name] for name in ("VpcId", "CidrBlock")}
        return {
            **copied,
            "SubnetId": context.id,
            "AvailabilityZone": values["AvailabilityZone"] or "nova",
        }


class InternetGateway(Mapped):
    """AWS::EC2::InternetGateway: a gateway to the external network."""

    kind = ids.INTERNET_GATEWAY
    properties: ClassVar = {"Tags": TAGS}
    attributes: ClassVar = {"InternetGatewayId": ""}

    async def build(self, context: ResourceContext) -> str:
        return await gateways.create(context.cloud, text_tags(context.properties))

    async def destroy(self, context: ResourceContext, resource: JsonObject) -> None:
        await gateways.delete(context.cloud, resource)


class VpcGatewayAttachment(ResourceType):
    """AWS::EC2::VPCGatewayAttachment: an external gateway on the VPC's router."""

    properties: ClassVar = {
        "VpcId": Property(required=True, change=REPLACE),
        "InternetGatewayId": Property(required=True, change=IN_PLACE),
    }

    async def create(self, context: ResourceContext) -> str:
        """Attach the gateway.

        A replacement takes the gateway from its predecessor, whose VPC stays connected until the
        predecessor is deleted.
        """
        values = context.properties
        gateway = await fetch(context, ids.INTERNET_GATEWAY, values["InternetGatewayId"])
        if any(
            (row["stack_id"], row["name"]) == (context.stack["id"], context.row["name"])
            and row["properties"]["InternetGatewayId"] == values["InternetGatewayId"]
            for row in await project_resources(context, ATTACHMENT)
        ):
            gateway["vpc"] = None
        await gateways.attach(
            context.cloud, gateway, await fetch(context, ids.VPC, values["VpcId"])
        )
        return str(context.row["id"])

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Exchange the gateway. The router needs no change, so public addresses stay."""
        gateway = await fetch(context, ids.INTERNET_GATEWAY, changed["InternetGatewayId"])
        network = await fetch(context, ids.VPC, context.properties["VpcId"])
        if gateway["vpc"] not in {None, network["id"]}:
            raise Refused("Resource.AlreadyAssociated", "the gateway is attached to another VPC")
        await gateways.record_attachment(context.cloud, gateway["id"], network["id"])

    async def remove(self, context: ResourceContext) -> None:
        """Detach the VPC's gateway. This fails while an interface has a public address."""
        cloud = context.cloud
        network = await fetch(context, ids.VPC, context.properties["VpcId"])
        if gateway_id := await gateways.of_vpc(cloud, network["id"]):
            gateway = await gateways.fetch(cloud, gateway_id)
            await gateways.detach(cloud, gateway, network["id"])
            if "created_us" not in gateway:  # Only the router implied this gateway.
                await records.delete(cloud, gateway_id)


class NatGateway(Mapped):
    """AWS::EC2::NatGateway: a route target for private subnets."""

    kind = ids.NAT_GATEWAY
    properties: ClassVar = {
        "SubnetId": Property(required=True, change=REPLACE),
        "AllocationId": Property(required=True, change=REPLACE),
        "ConnectivityType": Property(
            default="public", allowed=("public",), unsupported_values=("private",), change=REPLACE
        ),
        "Tags": TAGS,
    }
    attributes: ClassVar = {"NatGatewayId": ""}

    async def build(self, context: ResourceContext) -> str:
        values = context.properties
        subnet = await fetch(context, ids.SUBNET, values["SubnetId"])
        address = await fetch(context, ids.ADDRESS, values["AllocationId"])
        return await gateways.create_nat_gateway(context.cloud, subnet, address, text_tags(values))

    async def destroy(self, context: ResourceContext, resource: JsonObject) -> None:
        await gateways.delete_nat_gateway(context.cloud, resource)


class RouteTable(Mapped):
    """AWS::EC2::RouteTable: a set of routes on the VPC's router."""

    kind = ids.ROUTE_TABLE
    properties: ClassVar = {"VpcId": Property(required=True, change=REPLACE), "Tags": TAGS}
    attributes: ClassVar = {"RouteTableId": ""}

    async def build(self, context: ResourceContext) -> str:
        network = await fetch(context, ids.VPC, context.properties["VpcId"])
        return await route_tables.create(
            context.cloud, network["id"], text_tags(context.properties)
        )

    async def destroy(self, context: ResourceContext, resource: JsonObject) -> None:
        await route_tables.delete(context.cloud, resource)


class TableEntry(ResourceType):
    """Base class for the routes and associations of a route table."""

    async def drop(self, context: ResourceContext, table: JsonObject) -> None:
        """Remove the entry, as the stored properties describe it. May raise NotFound."""
        raise NotImplementedError

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Replace the entry."""
        del changed
        with contextlib.suppress(NotFound):  # It was removed through the EC2 API.
            await self.remove(context)
        await self.create(context)

    async def remove(self, context: ResourceContext) -> None:
        """Remove the entry."""
        table_id = context.row["properties"]["RouteTableId"]
        await self.drop(context, await fetch(context, ids.ROUTE_TABLE, table_id))


class SubnetRouteTableAssociation(TableEntry):
    """AWS::EC2::SubnetRouteTableAssociation: the route table of a subnet."""

    properties: ClassVar = {
        "SubnetId": Property(required=True, change=IN_PLACE),
        "RouteTableId": Property(required=True, change=IN_PLACE),
    }

    async def create(self, context: ResourceContext) -> str:
        """Associate the subnet, which must have no association."""
        values, own_id = context.properties, str(context.row["id"])
        subnet = await fetch(context, ids.SUBNET, values["SubnetId"])
        table = await fetch(context, ids.ROUTE_TABLE, values["RouteTableId"])
        if (
            table["associations"].get(own_id) is None
            and subnet["id"] in table["associations"].values()
        ):
            raise Refused("Resource.AlreadyAssociated", "the subnet already has this route table")
        return await route_tables.associate(context.cloud, table, subnet, own_id)

    async def drop(self, context: ResourceContext, table: JsonObject) -> None:
        subnet_id = await ids.resolve(
            context.cloud, ids.SUBNET, context.row["properties"]["SubnetId"]
        )
        await route_tables.disassociate(context.cloud, table, subnet_id)


class Route(TableEntry):
    """AWS::EC2::Route: a route of a route table."""

    properties: ClassVar = {
        "RouteTableId": Property(required=True, change=REPLACE),
        "DestinationCidrBlock": Property(required=True, change=REPLACE),
        "GatewayId": Property(change=IN_PLACE),
        "NatGatewayId": Property(change=IN_PLACE),
        "InstanceId": Property(change=IN_PLACE),
        "NetworkInterfaceId": Property(change=IN_PLACE),
    }

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties, requiring exactly one route target."""
        validated = super().validate_properties(values, location)
        target_names = route_tables.TARGETS
        if sum(validated[name] is not None for name in target_names) != 1:
            raise TemplateFault(f"exactly one of {', '.join(target_names)} is required", location)
        return validated

    async def create(self, context: ResourceContext) -> str:
        """Add the route. The table must have none for its destination."""
        values, cidr = context.properties, context.properties["DestinationCidrBlock"]
        table = await fetch(context, ids.ROUTE_TABLE, values["RouteTableId"])
        if str(vpcs.parse_cidr(cidr)) in table["routes"]:
            raise Refused("RouteAlreadyExists", f"The route identified by {cidr} already exists.")
        if values["GatewayId"] and not await gateways.is_nat_gateway(
            context.cloud, values["GatewayId"]
        ):
            await fetch(context, ids.INTERNET_GATEWAY, values["GatewayId"])
        await route_tables.create_route(context.cloud, table, cidr, values)
        return str(context.row["id"])

    async def drop(self, context: ResourceContext, table: JsonObject) -> None:
        cidr = context.row["properties"]["DestinationCidrBlock"]
        if ":" not in cidr or cidr in table["routes"]:  # Earlier releases accepted `::/0`.
            await route_tables.delete_route(context.cloud, table, cidr)


class NetworkInterface(Mapped):
    """AWS::EC2::NetworkInterface: a port in a subnet."""

    kind = ids.INTERFACE
    properties: ClassVar = {
        "SubnetId": Property(required=True, change=REPLACE),
        "Description": Property(change=IN_PLACE),
        "GroupSet": Property("list", change=IN_PLACE),
        "PrivateIpAddress": Property(change=REPLACE),
        "Tags": TAGS,
    }
    attributes: ClassVar = {
        "Id": "",
        "PrimaryPrivateIpAddress": "",
        "PrivateIpAddress": "an alias of `PrimaryPrivateIpAddress`",
    }

    async def build(self, context: ResourceContext) -> str:
        values = context.properties
        port = await interfaces.create(
            context.cloud,
            await fetch(context, ids.SUBNET, values["SubnetId"]),
            groups=values["GroupSet"] or (),
            address=values["PrivateIpAddress"],
            description=values["Description"],
            tags=text_tags(values),
            name=context.generated_name(),
        )
        await records.update(context.cloud, ids.INTERFACE, port["id"], delete_on_termination=False)
        return str(port["id"])

    async def change(
        self, context: ResourceContext, resource: JsonObject, changed: Mapping[str, Any]
    ) -> None:
        if "Description" in changed:
            await interfaces.update(
                context.cloud, resource, description=changed["Description"] or ""
            )
        if "GroupSet" in changed:
            await interfaces.set_groups(context.cloud, resource, changed["GroupSet"] or ())

    async def destroy(self, context: ResourceContext, resource: JsonObject) -> None:
        await interfaces.delete(context.cloud, resource)

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the port's ID and its first address."""
        address = (await fetch(context, ids.INTERFACE, context.id))["fixed_ips"][0]["ip_address"]
        return {"Id": context.id, "PrimaryPrivateIpAddress": address, "PrivateIpAddress": address}


class Eip(Mapped):
    """AWS::EC2::EIP: a floating IP, whose reference is its address."""

    kind = ids.ADDRESS
    properties: ClassVar = {
        "Domain": Property(allowed=("vpc", "standard"), change=IN_PLACE),
        "InstanceId": Property(change=IN_PLACE),
        "Tags": TAGS,
    }
    attributes: ClassVar = {"AllocationId": "", "PublicIp": ""}

    async def build(self, context: ResourceContext) -> str:
        address = await addresses.allocate(context.cloud, text_tags(context.properties))
        await self.change(context, address, context.properties)
        return str(address["id"])

    async def change(
        self, context: ResourceContext, resource: JsonObject, changed: Mapping[str, Any]
    ) -> None:
        if changed.get("InstanceId"):
            port = await route_tables.port_of(context.cloud, changed["InstanceId"], None)
            await addresses.associate(context.cloud, resource, port)
        elif "InstanceId" in changed and resource["port_id"]:
            await addresses.disassociate(context.cloud, resource)

    async def destroy(self, context: ResourceContext, resource: JsonObject) -> None:
        await addresses.release(context.cloud, resource)

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the floating IP's ID and address."""
        address = await fetch(context, ids.ADDRESS, context.id)
        return {"AllocationId": context.id, "PublicIp": address["floating_ip_address"]}

    def reference(self, row: ResourceRow) -> Any:
        """Return the IP address."""
        return row["attributes"].get("PublicIp")


class EipAssociation(ResourceType):
    """AWS::EC2::EIPAssociation: the association of a floating IP with a port."""

    is_association = True
    properties: ClassVar = {
        "AllocationId": Property(change=IN_PLACE),
        "EIP": Property(change=IN_PLACE),
        "InstanceId": Property(change=IN_PLACE),
        "NetworkInterfaceId": Property(change=IN_PLACE),
    }

    async def create(self, context: ResourceContext) -> str:
        """Associate the floating IP with the instance or interface."""
        cloud, values = context.cloud, context.properties
        if values["AllocationId"]:
            address = await fetch(context, ids.ADDRESS, values["AllocationId"])
        else:
            address = await addresses.by_public_ip(cloud, values["EIP"] or "")
        port = await route_tables.port_of(cloud, values["InstanceId"], values["NetworkInterfaceId"])
        await addresses.associate(cloud, address, port)
        context.data |= {"address": address["id"], "port": port["id"]}
        return str(context.row["id"])

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Associate the requested address and port, and disassociate a previous address."""
        if changed.keys() & {"AllocationId", "EIP"}:
            with contextlib.suppress(NotFound):  # The previous address was already released.
                await self.remove(context)
        await self.create(context)

    async def remove(self, context: ResourceContext) -> None:
        """Disassociate the floating IP if it still points to this port."""
        address = await fetch(context, ids.ADDRESS, context.data["address"])
        if address["port_id"] == context.data["port"]:
            await addresses.disassociate(context.cloud, address)

    def reference(self, row: ResourceRow) -> Any:
        """Return the association's ID in the EC2 API. Adoption data from Heat has none."""
        data = row["data"]
        if not {"address", "port"} <= data.keys():
            return row["physical_id"]
        return addresses.association_id({"id": data["address"]}, data["port"])


RESOURCE_TYPES: dict[str, ResourceType] = {
    VPC: Vpc(),
    SUBNET: Subnet(),
    GATEWAY: InternetGateway(),
    ROUTE_TABLE: RouteTable(),
    ATTACHMENT: VpcGatewayAttachment(),
    ASSOCIATION: SubnetRouteTableAssociation(),
    ROUTE: Route(),
    "AWS::EC2::NatGateway": NatGateway(),
    "AWS::EC2::SecurityGroup": security_group.SecurityGroup(),
    "AWS::EC2::SecurityGroupIngress": security_group.SecurityGroupIngress(),
    "AWS::EC2::SecurityGroupEgress": security_group.SecurityGroupEgress(),
    "AWS::EC2::NetworkInterface": NetworkInterface(),
    "AWS::EC2::EIP": Eip(),
    "AWS::EC2::EIPAssociation": EipAssociation(),
}
