"""`AWS::EC2::*` network types.

A VPC is a network with its own router.

All subnets of a VPC can reach each other, and the external network once a gateway is attached,
regardless of route tables. Route tables only hold additional routes. docs/guides/cloudformation.md
explains this to users.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any, ClassVar
from urllib.parse import quote

import sqlalchemy as sa

from core.errors import NotFound, Refused
from core.json_types import JsonObject
from core.sql import rows
from stackd.db import stacks
from stackd.fault import TemplateFault
from stackd.resources import network
from stackd.resources.amazon import TAGS, Translated, find_stack_resource, name_and_tags
from stackd.resources.amazon_security_group import (
    SecurityGroup,
    SecurityGroupEgress,
    SecurityGroupIngress,
)
from stackd.resources.base import IN_PLACE, REPLACE, Property, ResourceContext, ResourceType
from stackd.resources.network import BASE
from stackd.tables.resource import ResourceRow

VPC, ROUTE_TABLE, GATEWAY = "AWS::EC2::VPC", "AWS::EC2::RouteTable", "AWS::EC2::InternetGateway"
SUBNET = "AWS::EC2::Subnet"
NETWORK_TYPES = (VPC, "OS::Neutron::Net", "OS::Neutron::ProviderNet")


async def _set_tags(context: ResourceContext, path: str) -> None:
    """Replace the tags of the Neutron resource at `path` with the `Tags` property."""
    tags = name_and_tags(context.properties)["tags"]
    await context.request("PUT", f"{BASE}/{path}/tags", {"tags": tags})


class Vpc(ResourceType):
    """AWS::EC2::VPC: a network with its own router."""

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
            "the project's default security group, which allows traffic between its members"
        ),
    }

    async def create(self, context: ResourceContext) -> str:
        """Create the network and the router that its subnets will share."""
        fields = {"name": context.generated_name(), **name_and_tags(context.properties)}
        tags, created_ids = fields.pop("tags"), {}
        for resource_type in ("network", "router"):
            created_ids[resource_type] = await context.create(
                f"{BASE}/{resource_type}s", resource_type, fields
            )
            if tags:
                await _set_tags(context, f"{resource_type}s/{created_ids[resource_type]}")
        context.data["router"] = created_ids["router"]
        return created_ids["network"]

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Update the network's tags."""
        if "Tags" in changed:
            await _set_tags(context, f"networks/{context.id}")

    async def remove(self, context: ResourceContext) -> None:
        """Delete the router and the network, which must be empty."""
        with contextlib.suppress(NotFound):
            await context.request("DELETE", f"{BASE}/routers/{context.data['router']}")
        await context.request("DELETE", f"{BASE}/networks/{context.id}")

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the VPC's ID, CIDR block and default security group."""
        response = await context.request("GET", f"{BASE}/security-groups?name=default")
        default = [group["id"] for group in response["security_groups"]]
        return {
            "VpcId": context.id,
            "CidrBlock": context.properties["CidrBlock"],
            "DefaultSecurityGroup": default[0] if default else "",
        }


async def get_vpc_router(context: ResourceContext, vpc: str) -> str:
    """Return the ID of a VPC's router. Raises NotFound."""
    return str((await find_stack_resource(context, vpc, VPC))["data"]["router"])


class Subnet(ResourceType):
    """AWS::EC2::Subnet: a subnet connected to its VPC's router."""

    properties: ClassVar = {
        "VpcId": Property(required=True, change=REPLACE),
        "CidrBlock": Property(required=True, change=REPLACE),
        "AvailabilityZone": Property(change=REPLACE),
        "MapPublicIpOnLaunch": Property("boolean", default=False, change=IN_PLACE),
        "Tags": TAGS,
    }
    attributes: ClassVar = {"SubnetId": "", "VpcId": "", "CidrBlock": "", "AvailabilityZone": ""}

    async def create(self, context: ResourceContext) -> str:
        """Create the subnet in the VPC's network and add a router interface."""
        values = context.properties
        fields = {"name": context.generated_name(), **name_and_tags(values)}
        tags = fields.pop("tags")
        router = await get_vpc_router(context, values["VpcId"])
        fields |= {"network_id": values["VpcId"], "cidr": values["CidrBlock"], "ip_version": 4}
        subnet = await context.create(f"{BASE}/subnets", "subnet", fields)
        if tags:
            await _set_tags(context, f"subnets/{subnet}")
        interface = {"subnet_id": subnet}
        await context.request("PUT", f"{BASE}/routers/{router}/add_router_interface", interface)
        context.data["router"] = router
        return subnet

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Update the subnet's tags."""
        if "Tags" in changed:
            await _set_tags(context, f"subnets/{context.id}")

    async def remove(self, context: ResourceContext) -> None:
        """Remove the router interface and delete the subnet."""
        path = f"{BASE}/routers/{context.data['router']}/remove_router_interface"
        with contextlib.suppress(NotFound):
            await context.request("PUT", path, {"subnet_id": context.id})
        await context.request("DELETE", f"{BASE}/subnets/{context.id}")

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the attributes, taken from the subnet's properties."""
        values = context.properties
        copied = {name: values[name] for name in ("VpcId", "CidrBlock")}
        return {
            **copied,
            "SubnetId": context.id,
            "AvailabilityZone": values["AvailabilityZone"] or "nova",
        }


class InternetGateway(ResourceType):
    """AWS::EC2::InternetGateway: a placeholder for the external network."""

    properties: ClassVar = {"Tags": TAGS}
    attributes: ClassVar = {"InternetGatewayId": ""}

    async def create(self, context: ResourceContext) -> str:
        """Create nothing, and return the stack resource's database ID as its physical ID."""
        return str(context.row["id"])

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        return {"InternetGatewayId": context.id}


class VpcGatewayAttachment(ResourceType):
    """AWS::EC2::VPCGatewayAttachment: an external gateway on the VPC's router."""

    properties: ClassVar = {
        "VpcId": Property(required=True, change=REPLACE),
        "InternetGatewayId": Property(required=True, change=IN_PLACE),
    }

    async def create(self, context: ResourceContext) -> str:
        """Set the external gateway of the VPC's router."""
        values = context.properties
        await find_stack_resource(context, values["InternetGatewayId"], GATEWAY)
        router = await get_vpc_router(context, values["VpcId"])
        gateway = {"external_gateway_info": {"network_id": await external_network(context)}}
        await context.request("PUT", f"{BASE}/routers/{router}", {"router": gateway})
        context.data["router"] = router
        return str(context.row["id"])

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Check that the new internet gateway exists.

        The router needs no change, because all internet gateways use the same external network.
        """
        del changed
        await find_stack_resource(context, context.properties["InternetGatewayId"], GATEWAY)

    async def remove(self, context: ResourceContext) -> None:
        """Clear the router's external gateway. This fails while a floating IP uses the gateway."""
        body: dict[str, Any] = {"router": {"external_gateway_info": {}}}
        await context.request("PUT", f"{BASE}/routers/{context.data['router']}", body)


async def external_network(context: ResourceContext) -> str:
    """Return the ID of the external network. Raises Refused if there is none."""
    networks = await context.get(f"{BASE}/networks?router:external=true", "networks")
    if not networks:
        raise Refused("NoOuterNetwork", "the cloud has no external network")
    return str(networks[0]["id"])


async def default_network(context: ResourceContext) -> str | None:
    """Return the ID of the network that acts as the default VPC, or None.

    This is the project's own or shared internal network that no stack created.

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
    unmanaged_ids = [
        name
        for name, candidate in networks.items()
        if candidate["subnets"] and name not in stack_network_ids
    ]
    if len(unmanaged_ids) > 1:
        names = ", ".join(
            sorted(networks[network_id]["name"] or network_id for network_id in unmanaged_ids)
        )
        text = f"no subnet is specified, and several networks could be the default VPC: {names}"
        raise Refused("NoDefaultVpc", text)
    return unmanaged_ids[0] if unmanaged_ids else None


class RouteTable(ResourceType):
    """AWS::EC2::RouteTable: a placeholder for routes on the VPC's router."""

    properties: ClassVar = {"VpcId": Property(required=True, change=REPLACE), "Tags": TAGS}
    attributes: ClassVar = {"RouteTableId": ""}

    async def create(self, context: ResourceContext) -> str:
        """Store the VPC's router ID, and return the resource's database ID as its physical ID."""
        context.data["router"] = await get_vpc_router(context, context.properties["VpcId"])
        return str(context.row["id"])

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        return {"RouteTableId": context.id}


class SubnetRouteTableAssociation(ResourceType):
    """AWS::EC2::SubnetRouteTableAssociation: links a subnet to a route table.

    Nothing is created, because all subnets and route tables of a VPC share one router. The resource
    only checks that the subnet and the route table belong to the same VPC.
    """

    properties: ClassVar = {
        "SubnetId": Property(required=True, change=IN_PLACE),
        "RouteTableId": Property(required=True, change=IN_PLACE),
    }

    async def create(self, context: ResourceContext) -> str:
        """Check that the subnet and the route table belong to the same VPC."""
        values = context.properties
        subnet = await find_stack_resource(context, values["SubnetId"], SUBNET)
        table = await find_stack_resource(context, values["RouteTableId"], ROUTE_TABLE)
        if subnet["data"]["router"] != table["data"]["router"]:
            raise Refused("OtherVpc", "the route table and the subnet belong to different VPCs")
        return str(context.row["id"])

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Repeat the check of `create` for the new properties."""
        del changed
        await self.create(context)


class Route(ResourceType):
    """AWS::EC2::Route: a route on the VPC's router."""

    properties: ClassVar = {
        "RouteTableId": Property(required=True, change=REPLACE),
        "DestinationCidrBlock": Property(required=True, change=REPLACE),
        "GatewayId": Property(change=IN_PLACE),
        "InstanceId": Property(change=IN_PLACE),
        "NetworkInterfaceId": Property(change=IN_PLACE),
    }

    def validate_properties(self, values: Mapping[str, Any], location: str) -> dict[str, Any]:
        """Validate the properties, requiring exactly one route target."""
        validated = super().validate_properties(values, location)
        target_names = ("GatewayId", "InstanceId", "NetworkInterfaceId")
        if sum(validated[name] is not None for name in target_names) != 1:
            raise TemplateFault(f"exactly one of {', '.join(target_names)} is required", location)
        return validated

    async def create(self, context: ResourceContext) -> str:
        """Add an extra route to the router. A route to the internet gateway needs none."""
        values = context.properties
        table = await find_stack_resource(context, values["RouteTableId"], ROUTE_TABLE)
        router = table["data"]["router"]
        if values["GatewayId"]:
            await find_stack_resource(context, values["GatewayId"], GATEWAY)
            if values["DestinationCidrBlock"] not in {"0.0.0.0/0", "::/0"}:
                text = (
                    "a route to a gateway must be a default route: set DestinationCidrBlock "
                    "to 0.0.0.0/0"
                )
                raise Refused("NotSupported", text)
            return str(context.row["id"])
        port = await get_port(context, values["InstanceId"], values["NetworkInterfaceId"])
        next_hop = port["fixed_ips"][0]["ip_address"]
        route = {"destination": values["DestinationCidrBlock"], "nexthop": next_hop}
        body = {"router": {"routes": [route]}}
        await context.request("PUT", f"{BASE}/routers/{router}/add_extraroutes", body)
        context.data |= {"router": router, "route": route}
        return str(context.row["id"])

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Point the route at its new target."""
        del changed
        await self.remove(context)
        context.data.pop("route", None)
        await self.create(context)

    async def remove(self, context: ResourceContext) -> None:
        """Remove the extra route from the router, if one was added."""
        if "route" in context.data:
            body = {"router": {"routes": [context.data["route"]]}}
            path = f"{BASE}/routers/{context.data['router']}/remove_extraroutes"
            await context.request("PUT", path, body)


async def get_port(context: ResourceContext, server: str | None, port: str | None) -> JsonObject:
    """Return a port by ID, or else the server's first port. Raises NotFound."""
    if port:
        return dict(await context.get(f"{BASE}/ports/{quote(port, safe='')}", "port"))
    server_ports = await context.get(
        f"{BASE}/ports?device_id={quote(str(server), safe='')}", "ports"
    )
    if not server_ports:
        raise NotFound("NotFound", f"the instance {str(server)[:80]} has no port")
    return dict(server_ports[0])


async def get_subnet_network(context: ResourceContext, subnet: str) -> str:
    """Return the ID of a subnet's network. Raises NotFound."""
    response = await context.request("GET", f"{BASE}/subnets/{quote(subnet, safe='')}")
    return str(response["subnet"]["network_id"])


class NetworkInterface(Translated):
    """AWS::EC2::NetworkInterface: a port in a subnet."""

    native = network.Port()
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

    def translate(self, values: Mapping[str, Any]) -> dict[str, Any]:
        """Return the port's properties. `create` fills in the network from the subnet."""
        address = {"subnet": values["SubnetId"]}
        if values["PrivateIpAddress"]:
            address["ip_address"] = values["PrivateIpAddress"]
        native_properties: dict[str, Any] = {
            "network": "",
            "fixed_ips": [address],
            **name_and_tags(values),
        }
        if values["GroupSet"] is not None:
            native_properties["security_groups"] = values["GroupSet"]
        if values["Description"]:
            native_properties["value_specs"] = {"description": values["Description"]}
        return native_properties

    async def create(self, context: ResourceContext) -> str:
        """Create the port in the subnet's network."""
        native_context = self.native_context(context)
        network = await get_subnet_network(context, context.properties["SubnetId"])
        native_context.properties = {**native_context.properties, "network": network}
        return await self.native.create(native_context)

    def map_attributes(
        self, context: ResourceContext, native_attributes: Mapping[str, Any]
    ) -> dict[str, Any]:
        address = native_attributes["fixed_ips"][0]["ip_address"]
        return {"Id": context.id, "PrimaryPrivateIpAddress": address, "PrivateIpAddress": address}


class Eip(ResourceType):
    """AWS::EC2::EIP: a floating IP, whose reference is its address."""

    properties: ClassVar = {
        "Domain": Property(allowed=("vpc", "standard"), change=IN_PLACE),
        "InstanceId": Property(change=IN_PLACE),
        "Tags": TAGS,
    }
    attributes: ClassVar = {"AllocationId": "", "PublicIp": ""}

    async def create(self, context: ResourceContext) -> str:
        """Allocate and tag a floating IP, associating it with an instance if one is given."""
        body = {"floating_network_id": await external_network(context)}
        if server := context.properties["InstanceId"]:
            body["port_id"] = (await get_port(context, server, None))["id"]
        floating_ip_id = await context.create(f"{BASE}/floatingips", "floatingip", body)
        if context.properties["Tags"]:
            await _set_tags(context, f"floatingips/{floating_ip_id}")
        return floating_ip_id

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Update the floating IP's association and tags."""
        if "InstanceId" in changed:
            server = changed["InstanceId"]
            port = (await get_port(context, server, None))["id"] if server else None
            body = {"floatingip": {"port_id": port}}
            await context.request("PUT", f"{BASE}/floatingips/{context.id}", body)
        if "Tags" in changed:
            await _set_tags(context, f"floatingips/{context.id}")

    async def remove(self, context: ResourceContext) -> None:
        """Release the floating IP."""
        await context.request("DELETE", f"{BASE}/floatingips/{context.id}")

    async def get_attributes(self, context: ResourceContext) -> dict[str, Any]:
        """Return the floating IP's ID and address."""
        response = await context.request("GET", f"{BASE}/floatingips/{context.id}")
        return {
            "AllocationId": context.id,
            "PublicIp": response["floatingip"]["floating_ip_address"],
        }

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
        values = context.properties
        address = values["AllocationId"] or await self._floating_ip_id(context)
        port = await get_port(context, values["InstanceId"], values["NetworkInterfaceId"])
        body = {"floatingip": {"port_id": port["id"]}}
        await context.request("PUT", f"{BASE}/floatingips/{quote(address, safe='')}", body)
        context.data |= {"address": address, "port": port["id"]}
        return str(context.row["id"])

    async def _floating_ip_id(self, context: ResourceContext) -> str:
        address = context.properties["EIP"]
        path = f"{BASE}/floatingips?floating_ip_address={quote(str(address), safe='')}"
        matches = await context.get(path, "floatingips") if address else []
        if not matches:
            raise NotFound("NotFound", f"there is no address {str(address)[:80]}")
        return str(matches[0]["id"])

    async def update(self, context: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Associate the requested address and port, and disassociate a previous address."""
        if changed.keys() & {"AllocationId", "EIP"}:
            with contextlib.suppress(NotFound):  # The previous address was already released.
                await self.remove(context)
        await self.create(context)

    async def remove(self, context: ResourceContext) -> None:
        """Disassociate the floating IP if it still points to this port."""
        path = f"{BASE}/floatingips/{context.data['address']}"
        if (await context.get(path, "floatingip"))["port_id"] == context.data["port"]:
            await context.request("PUT", path, {"floatingip": {"port_id": None}})


RESOURCE_TYPES: dict[str, ResourceType] = {
    VPC: Vpc(),
    SUBNET: Subnet(),
    GATEWAY: InternetGateway(),
    ROUTE_TABLE: RouteTable(),
    "AWS::EC2::VPCGatewayAttachment": VpcGatewayAttachment(),
    "AWS::EC2::SubnetRouteTableAssociation": SubnetRouteTableAssociation(),
    "AWS::EC2::Route": Route(),
    "AWS::EC2::SecurityGroup": SecurityGroup(),
    "AWS::EC2::SecurityGroupIngress": SecurityGroupIngress(),
    "AWS::EC2::SecurityGroupEgress": SecurityGroupEgress(),
    "AWS::EC2::NetworkInterface": NetworkInterface(),
    "AWS::EC2::EIP": Eip(),
    "AWS::EC2::EIPAssociation": EipAssociation(),
}
