"""`AWS::EC2::*` of networks: a VPC is a network with a router of its own.

All subnets of a VPC reach each other, and the outer network once a gateway is attached, whatever route tables say: these hold
further routes alone. docs/guides/cloudformation.md says so to users.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any, ClassVar
from urllib.parse import quote

import sqlalchemy as sa

from core.errors import NotFound, Refused
from core.sql import rows
from core.sql.rows import Row
from stackd.db import stacks
from stackd.fault import TemplateFault
from stackd.resources import network
from stackd.resources.amazon import TAGS, Translated, made, named, parts
from stackd.resources.base import (
    IN_PLACE,
    REPLACE,
    UNSUPPORTED,
    Property,
    ResourceContext,
    ResourceType,
    replacing,
    texts,
)
from stackd.resources.network import BASE

VPC, TABLE, GATEWAY = "AWS::EC2::VPC", "AWS::EC2::RouteTable", "AWS::EC2::InternetGateway"
SUBNET = "AWS::EC2::Subnet"
NETWORK_TYPES = (VPC, "OS::Neutron::Net", "OS::Neutron::ProviderNet")


class Vpc(ResourceType):
    """AWS::EC2::VPC."""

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
        "DefaultSecurityGroup": "the project's own, which admits its members",
    }

    async def create(self, task: ResourceContext) -> str:
        """A network, and the router that its subnets will share."""
        about = {"name": task.own_name(), **named(task.properties)}
        tags, found = about.pop("tags"), {}
        for one in ("network", "router"):
            done = await task.ask("POST", f"{BASE}/{one}s", {one: about})
            found[one] = str(done[one]["id"])
            if tags:
                await task.ask("PUT", f"{BASE}/{one}s/{found[one]}/tags", {"tags": tags})
        task.data["router"] = found["router"]
        return found["network"]

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Its tags."""
        if "Tags" in changed:
            tags = {"tags": named(task.properties)["tags"]}
            await task.ask("PUT", f"{BASE}/networks/{task.id}/tags", tags)

    async def remove(self, task: ResourceContext) -> None:
        """Both, when nothing is in them."""
        with contextlib.suppress(NotFound):
            await task.ask("DELETE", f"{BASE}/routers/{task.data['router']}")
        await task.ask("DELETE", f"{BASE}/networks/{task.id}")

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """Its range, and the group that servers have unless they name others."""
        found = await task.ask("GET", f"{BASE}/security-groups?name=default")
        default = [one["id"] for one in found["security_groups"]]
        return {
            "VpcId": task.id,
            "CidrBlock": task.properties["CidrBlock"],
            "DefaultSecurityGroup": default[0] if default else "",
        }


async def router_of(task: ResourceContext, vpc: str) -> str:
    """The router of a VPC. Raises NotFound."""
    return str((await made(task, vpc, VPC))["data"]["router"])


class Subnet(ResourceType):
    """AWS::EC2::Subnet."""

    properties: ClassVar = {
        "VpcId": Property(required=True, change=REPLACE),
        "CidrBlock": Property(required=True, change=REPLACE),
        "AvailabilityZone": Property(change=REPLACE),
        "MapPublicIpOnLaunch": Property("boolean", default=False, change=IN_PLACE),
        "Tags": TAGS,
    }
    attributes: ClassVar = {"SubnetId": "", "VpcId": "", "CidrBlock": "", "AvailabilityZone": ""}

    async def create(self, task: ResourceContext) -> str:
        """In the VPC's network, with a leg of its router."""
        given = task.properties
        about = {"name": task.own_name(), **named(given)}
        tags = about.pop("tags")
        router = await router_of(task, given["VpcId"])
        about |= {"network_id": given["VpcId"], "cidr": given["CidrBlock"], "ip_version": 4}
        subnet = str((await task.ask("POST", f"{BASE}/subnets", {"subnet": about}))["subnet"]["id"])
        if tags:
            await task.ask("PUT", f"{BASE}/subnets/{subnet}/tags", {"tags": tags})
        leg = {"subnet_id": subnet}
        await task.ask("PUT", f"{BASE}/routers/{router}/add_router_interface", leg)
        task.data["router"] = router
        return subnet

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Its tags."""
        if "Tags" in changed:
            tags = {"tags": named(task.properties)["tags"]}
            await task.ask("PUT", f"{BASE}/subnets/{task.id}/tags", tags)

    async def remove(self, task: ResourceContext) -> None:
        """With its leg."""
        path = f"{BASE}/routers/{task.data['router']}/remove_router_interface"
        with contextlib.suppress(NotFound):
            await task.ask("PUT", path, {"subnet_id": task.id})
        await task.ask("DELETE", f"{BASE}/subnets/{task.id}")

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """As it was asked for."""
        given = task.properties
        told = {name: given[name] for name in ("VpcId", "CidrBlock")}
        return {
            **told,
            "SubnetId": task.id,
            "AvailabilityZone": given["AvailabilityZone"] or "nova",
        }


class InternetGateway(ResourceType):
    """AWS::EC2::InternetGateway: a name for the way to the outer network."""

    properties: ClassVar = {"Tags": TAGS}
    attributes: ClassVar = {"InternetGatewayId": ""}

    async def create(self, task: ResourceContext) -> str:
        """Its own id."""
        return str(task.row["id"])

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """Its own id."""
        return {"InternetGatewayId": task.id}


class VpcGatewayAttachment(ResourceType):
    """AWS::EC2::VPCGatewayAttachment: the VPC's router gets a gateway to the outer network."""

    properties: ClassVar = {
        "VpcId": Property(required=True, change=REPLACE),
        "InternetGatewayId": Property(required=True, change=IN_PLACE),
    }

    async def create(self, task: ResourceContext) -> str:
        """Give it one."""
        given = task.properties
        await made(task, given["InternetGatewayId"], GATEWAY)
        router = await router_of(task, given["VpcId"])
        gateway = {"external_gateway_info": {"network_id": await outer_network(task)}}
        await task.ask("PUT", f"{BASE}/routers/{router}", {"router": gateway})
        task.data["router"] = router
        return str(task.row["id"])

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Verify the new gateway. All gateways lead to the same external network."""
        del changed
        await made(task, task.properties["InternetGatewayId"], GATEWAY)

    async def remove(self, task: ResourceContext) -> None:
        """Take it away, when no floating address needs it."""
        body: dict[str, Any] = {"router": {"external_gateway_info": {}}}
        await task.ask("PUT", f"{BASE}/routers/{task.data['router']}", body)


async def outer_network(task: ResourceContext) -> str:
    """The network that leads out. Raises Refused."""
    found = (await task.ask("GET", f"{BASE}/networks?router:external=true"))["networks"]
    if not found:
        raise Refused("NoOuterNetwork", "the cloud has no external network")
    return str(found[0]["id"])


async def default_network(task: ResourceContext) -> str | None:
    """What stands for Amazon's default VPC: the one network for the project's servers that no stack has made, if any. Raises Refused if there are several."""
    found: dict[str, Row] = {}
    for whose in (f"project_id={task.stack['project_id']}", "shared=true"):
        asked = f"{BASE}/networks?{whose}&router:external=false&admin_state_up=true"
        found |= {one["id"]: one for one in (await task.ask("GET", asked))["networks"]}
    held, home = stacks.RESOURCES.c, stacks.TABLE.c
    mine = sa.select(home.id).where(home.project_id == task.stack["project_id"])
    statement = sa.select(held.physical_id).where(
        held.stack_id.in_(mine), held.kind.in_(NETWORK_TYPES)
    )
    async with task.service.database.read() as db:
        of_stacks = {row["physical_id"] for row in await rows.fetch_all(db, statement)}
    others = [name for name, one in found.items() if one["subnets"] and name not in of_stacks]
    if len(others) > 1:
        names = ", ".join(sorted(found[one]["name"] or one for one in others))
        text = f"no subnet is named, and several networks could stand for the default VPC: {names}"
        raise Refused("NoDefaultVpc", text)
    return others[0] if others else None


class RouteTable(ResourceType):
    """AWS::EC2::RouteTable: a name for routes of the VPC's router."""

    properties: ClassVar = {"VpcId": Property(required=True, change=REPLACE), "Tags": TAGS}
    attributes: ClassVar = {"RouteTableId": ""}

    async def create(self, task: ResourceContext) -> str:
        """Its own id."""
        task.data["router"] = await router_of(task, task.properties["VpcId"])
        return str(task.row["id"])

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """Its own id."""
        return {"RouteTableId": task.id}


class SubnetRouteTableAssociation(ResourceType):
    """AWS::EC2::SubnetRouteTableAssociation: both are of one VPC, whose router has them already."""

    properties: ClassVar = {
        "SubnetId": Property(required=True, change=IN_PLACE),
        "RouteTableId": Property(required=True, change=IN_PLACE),
    }

    async def create(self, task: ResourceContext) -> str:
        """See that they belong together."""
        given = task.properties
        subnet = await made(task, given["SubnetId"], SUBNET)
        table = await made(task, given["RouteTableId"], TABLE)
        if subnet["data"]["router"] != table["data"]["router"]:
            raise Refused("OtherVpc", "the route table and the subnet are of different VPCs")
        return str(task.row["id"])

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """The same."""
        del changed
        await self.create(task)


class Route(ResourceType):
    """AWS::EC2::Route."""

    properties: ClassVar = {
        "RouteTableId": Property(required=True, change=REPLACE),
        "DestinationCidrBlock": Property(required=True, change=REPLACE),
        "GatewayId": Property(change=IN_PLACE),
        "InstanceId": Property(change=IN_PLACE),
        "NetworkInterfaceId": Property(change=IN_PLACE),
    }

    def checked(self, given: Mapping[str, Any], place: str) -> dict[str, Any]:
        """It leads to one thing."""
        found = super().checked(given, place)
        ways = ("GatewayId", "InstanceId", "NetworkInterfaceId")
        if sum(found[name] is not None for name in ways) != 1:
            raise TemplateFault(f"it needs one of {', '.join(ways)}", place)
        return found

    async def create(self, task: ResourceContext) -> str:
        """The way out is the gateway's own; others are routes of the router."""
        given = task.properties
        router = (await made(task, given["RouteTableId"], TABLE))["data"]["router"]
        if given["GatewayId"]:
            await made(task, given["GatewayId"], GATEWAY)
            if given["DestinationCidrBlock"] not in {"0.0.0.0/0", "::/0"}:
                text = "a gateway leads everywhere: its DestinationCidrBlock is 0.0.0.0/0"
                raise Refused("NotSupported", text)
            return str(task.row["id"])
        port = await port_of(task, given["InstanceId"], given["NetworkInterfaceId"])
        hop = port["fixed_ips"][0]["ip_address"]
        route = {"destination": given["DestinationCidrBlock"], "nexthop": hop}
        body = {"router": {"routes": [route]}}
        await task.ask("PUT", f"{BASE}/routers/{router}/add_extraroutes", body)
        task.data |= {"router": router, "route": route}
        return str(task.row["id"])

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Point the route at its new target."""
        del changed
        await self.remove(task)
        task.data.pop("route", None)
        await self.create(task)

    async def remove(self, task: ResourceContext) -> None:
        """Take it away."""
        if "route" in task.data:
            body = {"router": {"routes": [task.data["route"]]}}
            path = f"{BASE}/routers/{task.data['router']}/remove_extraroutes"
            await task.ask("PUT", path, body)


async def port_of(task: ResourceContext, server: str | None, port: str | None) -> Row:
    """A port by its id, or the first one of a server. Raises NotFound."""
    if port:
        found: Row = (await task.ask("GET", f"{BASE}/ports/{quote(port, safe='')}"))["port"]
        return found
    several = (await task.ask("GET", f"{BASE}/ports?device_id={quote(str(server), safe='')}"))[
        "ports"
    ]
    if not several:
        raise NotFound("NotFound", f"the instance {str(server)[:80]} has no port")
    return dict(several[0])


RULE = ("IpProtocol", "FromPort", "ToPort", "CidrIp", "CidrIpv6", "Description")
OTHERS = {
    "ingress": ("SourceSecurityGroupId", "SourceSecurityGroupName"),
    "egress": ("DestinationSecurityGroupId",),
}


def rule_of(one: Mapping[str, Any], direction: str) -> dict[str, Any]:
    """A rule of a security group by our own names. Pure."""
    found: dict[str, Any] = {"direction": direction}
    protocol = str(one.get("IpProtocol", "-1"))
    if protocol != "-1":
        # In EC2, 0 is one protocol. In Neutron, it would allow all of them.
        is_zero = set(protocol) == {"0"} or protocol.lower() == "ip"
        found["protocol"] = "hopopt" if is_zero else protocol
        for name, ours in (("FromPort", "port_range_min"), ("ToPort", "port_range_max")):
            if one.get(name) is not None and str(one[name]) != "-1":
                found[ours] = one[name]
    found["ethertype"] = "IPv6" if one.get("CidrIpv6") else "IPv4"
    if prefix := one.get("CidrIpv6") or one.get("CidrIp"):
        found["remote_ip_prefix"] = prefix
    if one.get("Description"):
        found["description"] = one["Description"]
    names = (*OTHERS[direction], *OTHERS["ingress"])  # Heat has the latter for both ways
    if other := next((one[name] for name in names if one.get(name)), None):
        found["remote_group"] = other
    return found


class SecurityGroup(Translated):
    """AWS::EC2::SecurityGroup."""

    native = network.SecurityGroup()
    properties: ClassVar = {
        "GroupDescription": Property(required=True, change=IN_PLACE),
        "GroupName": Property(change=IN_PLACE),
        "VpcId": Property(change=REPLACE),
        "SecurityGroupIngress": Property("list", default=[], change=IN_PLACE),
        "SecurityGroupEgress": Property("list", default=[], change=IN_PLACE),
        "Tags": TAGS,
    }
    attributes: ClassVar = {"GroupId": "", "Id": "", "VpcId": ""}

    def translated(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """See `Translated`."""
        rules = []
        for direction, name in (
            ("ingress", "SecurityGroupIngress"),
            ("egress", "SecurityGroupEgress"),
        ):
            for one in given[name] or ():
                rule = rule_of(
                    parts(one, (*RULE, *OTHERS["ingress"], *OTHERS[direction]), name), direction
                )
                if other := rule.pop("remote_group", None):
                    rule |= {"remote_mode": "remote_group_id", "remote_group_id": other}
                rules.append(rule)
        called = given["GroupName"] or named(given).get("name")
        found = {"description": given["GroupDescription"], "rules": rules}
        return found | ({"name": called} if called else {})

    def told(self, task: ResourceContext, seen: Mapping[str, Any]) -> dict[str, Any]:
        """See `Translated`."""
        del seen
        return {"GroupId": task.id, "Id": task.id, "VpcId": task.properties["VpcId"] or ""}


class SecurityGroupIngress(Translated):
    """AWS::EC2::SecurityGroupIngress."""

    native = network.SecurityGroupRule()
    direction: ClassVar = "ingress"
    properties: ClassVar = {
        "GroupId": Property(change=REPLACE, refers="security_group"),
        "GroupName": Property(change=REPLACE, refers="security_group", alias_of="GroupId"),
        **replacing(texts(*RULE, *OTHERS["ingress"])),
        "Description": Property(change=UNSUPPORTED),
    }

    def translated(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """See `Translated`."""
        group = given.get("GroupId") or given.get("GroupName")
        if not group:
            raise TemplateFault("it needs a GroupId")
        return {"protocol": "", **rule_of(given, self.direction), "security_group": group}


class SecurityGroupEgress(SecurityGroupIngress):
    """AWS::EC2::SecurityGroupEgress."""

    direction: ClassVar = "egress"
    properties: ClassVar = {
        "GroupId": Property(required=True, change=REPLACE),
        **replacing(texts(*RULE, *OTHERS["egress"])),
        "Description": Property(change=UNSUPPORTED),
    }


async def network_of(task: ResourceContext, subnet: str) -> str:
    """The network of a subnet by its id. Raises NotFound."""
    found = await task.ask("GET", f"{BASE}/subnets/{quote(subnet, safe='')}")
    return str(found["subnet"]["network_id"])


class NetworkInterface(Translated):
    """AWS::EC2::NetworkInterface."""

    native = network.Port()
    properties: ClassVar = {
        "SubnetId": Property(required=True, change=REPLACE),
        "Description": Property(change=IN_PLACE),
        "GroupSet": Property("list", change=IN_PLACE),
        "PrivateIpAddress": Property(change=REPLACE),
        "Tags": TAGS,
    }
    attributes: ClassVar = {"Id": "", "PrimaryPrivateIpAddress": "", "PrivateIpAddress": "the same"}

    def translated(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """See `Translated`. Its network is that of the subnet, which `create` looks up."""
        address = {"subnet": given["SubnetId"]}
        if given["PrivateIpAddress"]:
            address["ip_address"] = given["PrivateIpAddress"]
        found: dict[str, Any] = {"network": "", "fixed_ips": [address], **named(given)}
        if given["GroupSet"] is not None:
            found["security_groups"] = given["GroupSet"]
        if given["Description"]:
            found["value_specs"] = {"description": given["Description"]}
        return found

    async def create(self, task: ResourceContext) -> str:
        """In the subnet's network."""
        inside = self.inside(task)
        network = await network_of(task, task.properties["SubnetId"])
        inside.properties = {**inside.properties, "network": network}
        return await self.native.create(inside)

    def told(self, task: ResourceContext, seen: Mapping[str, Any]) -> dict[str, Any]:
        """See `Translated`."""
        address = seen["fixed_ips"][0]["ip_address"]
        return {"Id": task.id, "PrimaryPrivateIpAddress": address, "PrivateIpAddress": address}


class Eip(ResourceType):
    """AWS::EC2::EIP: its reference is the address."""

    properties: ClassVar = {
        "Domain": Property(allowed=("vpc", "standard"), change=IN_PLACE),
        "InstanceId": Property(change=IN_PLACE),
        "Tags": TAGS,
    }
    attributes: ClassVar = {"AllocationId": "", "PublicIp": ""}

    async def create(self, task: ResourceContext) -> str:
        """An address of the outer network, which may lead to an instance at once."""
        body = {"floating_network_id": await outer_network(task)}
        if server := task.properties["InstanceId"]:
            body["port_id"] = (await port_of(task, server, None))["id"]
        asked = {"floatingip": body}
        return str((await task.ask("POST", f"{BASE}/floatingips", asked))["floatingip"]["id"])

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Where it leads, and its tags."""
        if "InstanceId" in changed:
            server = changed["InstanceId"]
            port = (await port_of(task, server, None))["id"] if server else None
            body = {"floatingip": {"port_id": port}}
            await task.ask("PUT", f"{BASE}/floatingips/{task.id}", body)
        if "Tags" in changed:
            tags = {"tags": named(task.properties)["tags"]}
            await task.ask("PUT", f"{BASE}/floatingips/{task.id}/tags", tags)

    async def remove(self, task: ResourceContext) -> None:
        """Give it back."""
        await task.ask("DELETE", f"{BASE}/floatingips/{task.id}")

    async def tell(self, task: ResourceContext) -> dict[str, Any]:
        """Id and address."""
        seen = await task.ask("GET", f"{BASE}/floatingips/{task.id}")
        return {"AllocationId": task.id, "PublicIp": seen["floatingip"]["floating_ip_address"]}

    def reference(self, row: Row) -> Any:
        """The address."""
        return row["attributes"].get("PublicIp")


class EipAssociation(ResourceType):
    """AWS::EC2::EIPAssociation."""

    is_association = True
    properties: ClassVar = {
        "AllocationId": Property(change=IN_PLACE),
        "EIP": Property(change=IN_PLACE),
        "InstanceId": Property(change=IN_PLACE),
        "NetworkInterfaceId": Property(change=IN_PLACE),
    }

    async def create(self, task: ResourceContext) -> str:
        """Point the address at the instance."""
        given = task.properties
        address = given["AllocationId"] or await self._found(task)
        port = await port_of(task, given["InstanceId"], given["NetworkInterfaceId"])
        body = {"floatingip": {"port_id": port["id"]}}
        await task.ask("PUT", f"{BASE}/floatingips/{quote(address, safe='')}", body)
        task.data |= {"address": address, "port": port["id"]}
        return str(task.row["id"])

    async def _found(self, task: ResourceContext) -> str:
        wanted = task.properties["EIP"]
        path = f"{BASE}/floatingips?floating_ip_address={quote(str(wanted), safe='')}"
        found = (await task.ask("GET", path))["floatingips"] if wanted else []
        if not found:
            raise NotFound("NotFound", f"there is no address {str(wanted)[:80]}")
        return str(found[0]["id"])

    async def update(self, task: ResourceContext, changed: Mapping[str, Any]) -> None:
        """Associate the requested address and port, and disassociate a previous address."""
        if changed.keys() & {"AllocationId", "EIP"}:
            with contextlib.suppress(NotFound):  # The previous address was already released.
                await self.remove(task)
        await self.create(task)

    async def remove(self, task: ResourceContext) -> None:
        """Point it nowhere, if it still leads there."""
        path = f"{BASE}/floatingips/{task.data['address']}"
        if (await task.ask("GET", path))["floatingip"]["port_id"] == task.data["port"]:
            await task.ask("PUT", path, {"floatingip": {"port_id": None}})


KINDS: dict[str, ResourceType] = {
    VPC: Vpc(),
    SUBNET: Subnet(),
    GATEWAY: InternetGateway(),
    TABLE: RouteTable(),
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
