"""The actions on internet gateways, NAT gateways and route tables."""

from __future__ import annotations

from core.errors import Refused
from core.json_types import JsonObject
from ringstack.services.ec2.actions.base import LISTING, Action, Ec2Request
from ringstack.services.ec2.actions.vpcs import select_listed
from ringstack.services.ec2.mapping import (
    addresses,
    gateways,
    ids,
    resources,
    route_tables,
    tags,
    vpcs,
)
from ringstack.services.ec2.mapping.gateways import IGW, NAT
from ringstack.services.ec2.mapping.route_tables import ASSOCIATION, TABLE

ASSOCIATED = {"State": "associated"}
GATEWAY_FILTERS = {
    "attachment.state": "Attachments.State",
    "attachment.vpc-id": "Attachments.VpcId",
    "internet-gateway-id": "InternetGatewayId",
    "owner-id": "OwnerId",
}
NAT_FILTERS = {
    "nat-gateway-id": "NatGatewayId",
    "state": "State",
    "subnet-id": "SubnetId",
    "vpc-id": "VpcId",
}
TABLE_FILTERS = {
    "association.gateway-id": "Associations.GatewayId",
    "association.main": "Associations.Main",
    "association.route-table-association-id": "Associations.RouteTableAssociationId",
    "association.route-table-id": "Associations.RouteTableId",
    "association.subnet-id": "Associations.SubnetId",
    "owner-id": "OwnerId",
    "route-table-id": "RouteTableId",
    "route.destination-cidr-block": "Routes.DestinationCidrBlock",
    "route.gateway-id": "Routes.GatewayId",
    "route.instance-id": "Routes.InstanceId",
    "route.nat-gateway-id": "Routes.NatGatewayId",
    "route.origin": "Routes.Origin",
    "route.state": "Routes.State",
    "vpc-id": "VpcId",
}


def _gateway_view(request: Ec2Request, gateway: JsonObject) -> JsonObject:
    network_id = gateway.get("vpc")
    attachments = (
        [{"VpcId": ids.VPC.ec2_id(network_id), "State": "available"}] if network_id else []
    )
    return {
        "InternetGatewayId": IGW.ec2_id(gateway["id"]),
        "OwnerId": request.account_number,
        "Attachments": attachments,
        "Tags": tags.tag_list(IGW, gateway, gateway),
    }


async def _gateway(request: Ec2Request) -> JsonObject:
    return await gateways.fetch(request.cloud, request.required("InternetGatewayId"))


async def create_internet_gateway(request: Ec2Request) -> JsonObject:
    """Create an internet gateway."""
    gateway_id = await gateways.create(request.cloud, request.tags_for(IGW))
    gateway = await resources.fetch(request.cloud, IGW, gateway_id)
    return {"InternetGateway": _gateway_view(request, gateway)}


async def describe_internet_gateways(request: Ec2Request) -> JsonObject:
    """List the internet gateways."""
    all_gateways = await gateways.list_gateways(request.cloud)
    listed = select_listed(request, IGW, "InternetGatewayIds", all_gateways)
    views = [_gateway_view(request, gateway) for gateway in listed]
    return request.describe("InternetGateways", views, "InternetGatewayId", GATEWAY_FILTERS)


async def _vpc_with_own_router(request: Ec2Request) -> JsonObject:
    """Return the request's VPC. Raises Refused if its router also serves another network."""
    network = await vpcs.fetch(request.cloud, request.required("VpcId"))
    if router := await vpcs.router_of(request.cloud, network["id"]):
        interfaces = {"device_id": router["id"], "device_owner": vpcs.ROUTER_INTERFACE}
        for port in await vpcs.find(request.cloud, "ports", **interfaces):
            if port["network_id"] != network["id"]:
                text = (
                    f"The VPC shares the router {router['id']} with "
                    f"{ids.VPC.ec2_id(port['network_id'])}. Change the gateway of both with the "
                    "Networking API."
                )
                raise Refused("DependencyViolation", text)
    return network


async def attach_internet_gateway(request: Ec2Request) -> None:
    """Attach an internet gateway to a VPC."""
    network = await _vpc_with_own_router(request)
    await gateways.attach(request.cloud, await _gateway(request), network)


async def detach_internet_gateway(request: Ec2Request) -> None:
    """Detach an internet gateway from its VPC."""
    network = await _vpc_with_own_router(request)
    await gateways.detach(request.cloud, await _gateway(request), network["id"])


async def delete_internet_gateway(request: Ec2Request) -> None:
    """Delete a detached internet gateway."""
    await gateways.delete(request.cloud, await _gateway(request))


async def _nat_view(request: Ec2Request, gateway: JsonObject) -> JsonObject:
    return {
        "NatGatewayId": NAT.ec2_id(gateway["id"]),
        "VpcId": ids.VPC.ec2_id(gateway["vpc"]),
        "SubnetId": ids.SUBNET.ec2_id(gateway["subnet"]),
        "State": "deleted" if "deleted_us" in gateway else "available",
        "ConnectivityType": "public",
        "CreateTime": gateway["created_us"],
        "DeleteTime": gateway.get("deleted_us"),
        "NatGatewayAddresses": [
            {
                "AllocationId": ids.ADDRESS.ec2_id(address["id"]),
                "AssociationId": addresses.association_id(address, gateway["id"]),
                "PublicIp": address["floating_ip_address"],
                "IsPrimary": True,
                "Status": "succeeded",
            }
            for address in await vpcs.find(request.cloud, "floatingips", id=gateway["address"])
        ],
        "Tags": tags.tag_list(NAT, gateway, gateway),
    }


async def create_nat_gateway(request: Ec2Request) -> JsonObject:
    """Create a public NAT gateway."""
    cloud, subnet = request.cloud, await request.fetch(ids.SUBNET, "SubnetId")
    address = await request.fetch(ids.ADDRESS, "AllocationId")
    gateway_id = await gateways.create_nat_gateway(cloud, subnet, address, request.tags_for(NAT))
    view = await _nat_view(request, await gateways.fetch_nat_gateway(cloud, gateway_id))
    return {"NatGateway": view, "ClientToken": request.parameters.get("ClientToken")}


async def describe_nat_gateways(request: Ec2Request) -> JsonObject:
    """List the NAT gateways."""
    gateway_ids = dict.fromkeys(request.parameters.get("NatGatewayIds", ()))
    nat_gateways = [await gateways.fetch_nat_gateway(request.cloud, each) for each in gateway_ids]
    nat_gateways = nat_gateways or await gateways.list_nat_gateways(request.cloud)
    views = [await _nat_view(request, gateway) for gateway in nat_gateways]
    # Only this action names its filters `Filter`.
    request.parameters["Filters"] = request.parameters.get("Filter", ())
    return request.describe("NatGateways", views, "NatGatewayId", NAT_FILTERS)


async def delete_nat_gateway(request: Ec2Request) -> JsonObject:
    """Delete a NAT gateway."""
    gateway = await gateways.fetch_nat_gateway(request.cloud, request.required("NatGatewayId"))
    await gateways.delete_nat_gateway(request.cloud, gateway)
    return {"NatGatewayId": NAT.ec2_id(gateway["id"])}


async def _target_view(request: Ec2Request, network_id: str, target: JsonObject) -> JsonObject:
    cloud, view = request.cloud, {}
    if gateway_id := target.get("gateway"):
        view["GatewayId"] = IGW.ec2_id(gateway_id)
        is_active = gateway_id == await gateways.of_vpc(cloud, network_id)
    elif gateway_id := target.get("nat_gateway"):
        view["NatGatewayId"] = NAT.ec2_id(gateway_id)
        is_active = gateway_id in (await gateways.nat_gateways_by_address(cloud)).values()
    else:
        address = f"ip_address={target['nexthop']}"
        ports = await vpcs.find(cloud, "ports", network_id=network_id, fixed_ips=address)
        is_active = bool(ports and ports[0]["device_id"])
        for port in ports:
            view["NetworkInterfaceId"] = ids.INTERFACE.ec2_id(port["id"])
            if server_id := vpcs.server_of(port):
                view["InstanceId"] = ids.INSTANCE.ec2_id(server_id)
                view["InstanceOwnerId"] = request.account_number
    return view | {"State": "active" if is_active else "blackhole", "Origin": "CreateRoute"}


async def _table_view(request: Ec2Request, table: JsonObject) -> JsonObject:
    network_id, table_id = table["vpc"], TABLE.ec2_id(table["id"])
    local = {"GatewayId": "local", "Origin": "CreateRouteTable", "State": "active"}
    routes = dict.fromkeys(await vpcs.cidr_blocks(request.cloud, network_id), local)
    for destination, target in table["routes"].items():
        routes[destination] = await _target_view(request, network_id, target)
    subnets = {subnet["id"] for subnet in await vpcs.subnets_of(request.cloud, network_id)}
    associations = {key: value for key, value in table["associations"].items() if value in subnets}
    if table["is_main"]:
        associations[table["id"]] = None
    return {
        "RouteTableId": table_id,
        "VpcId": ids.VPC.ec2_id(network_id),
        "OwnerId": request.account_number,
        "Routes": [{"DestinationCidrBlock": cidr, **route} for cidr, route in routes.items()],
        "Associations": [
            {
                "RouteTableAssociationId": ASSOCIATION.ec2_id(association_id),
                "RouteTableId": table_id,
                "SubnetId": subnet_id and ids.SUBNET.ec2_id(subnet_id),
                "Main": subnet_id is None,
                "AssociationState": ASSOCIATED,
            }
            for association_id, subnet_id in associations.items()
        ],
        "PropagatingVgws": [],
        "Tags": tags.tag_list(TABLE, table, table),
    }


async def _table(request: Ec2Request) -> JsonObject:
    return await route_tables.fetch(request.cloud, request.required("RouteTableId"))


async def create_route_table(request: Ec2Request) -> JsonObject:
    """Create a route table."""
    cloud = request.cloud
    network = await vpcs.fetch(cloud, request.required("VpcId"))
    table_id = await route_tables.create(cloud, network["id"], request.tags_for(TABLE))
    return {"RouteTable": await _table_view(request, await route_tables.fetch(cloud, table_id))}


async def describe_route_tables(request: Ec2Request) -> JsonObject:
    """List the route tables."""
    tables = await route_tables.list_tables(request.cloud)
    listed = select_listed(request, TABLE, "RouteTableIds", tables)
    views = [await _table_view(request, table) for table in listed]
    return request.describe("RouteTables", views, "RouteTableId", TABLE_FILTERS)


async def delete_route_table(request: Ec2Request) -> None:
    """Delete a route table."""
    await route_tables.delete(request.cloud, await _table(request))


async def create_route(request: Ec2Request) -> JsonObject:
    """Add a route. Unlike in a stack, an internet gateway must already be attached."""
    cloud, table = request.cloud, await _table(request)
    cidr = request.required("DestinationCidrBlock")
    await route_tables.create_route(cloud, table, cidr, request.parameters)
    gateway_id = table["routes"][str(vpcs.parse_cidr(cidr))].get("gateway")
    if gateway_id and gateway_id != await gateways.of_vpc(cloud, table["vpc"]):
        raise route_tables.other_network(table, f"network gateway {IGW.ec2_id(gateway_id)}")
    return {"Return": True}


async def delete_route(request: Ec2Request) -> None:
    """Remove a route."""
    cidr = request.required("DestinationCidrBlock")
    await route_tables.delete_route(request.cloud, await _table(request), cidr)


async def replace_route(request: Ec2Request) -> None:
    """Change the target of a route."""
    await delete_route(request)
    await create_route(request)


async def associate_route_table(request: Ec2Request) -> JsonObject:
    """Associate a subnet with a route table."""
    subnet = await request.fetch(ids.SUBNET, "SubnetId")
    association_id = await route_tables.associate(request.cloud, await _table(request), subnet)
    return {"AssociationId": ASSOCIATION.ec2_id(association_id), "AssociationState": ASSOCIATED}


async def disassociate_route_table(request: Ec2Request) -> None:
    """Return a subnet to the main route table."""
    association_id = request.required("AssociationId")
    table, subnet_id = await route_tables.find_association(request.cloud, association_id)
    if subnet_id is None:
        text = f"cannot disassociate the main route table association {association_id}"
        raise Refused("InvalidParameterValue", text)
    await route_tables.disassociate(request.cloud, table, subnet_id)


async def replace_route_table_association(request: Ec2Request) -> JsonObject:
    """Give a subnet another route table, or a VPC another main table."""
    cloud = request.cloud
    old, subnet_id = await route_tables.find_association(cloud, request.required("AssociationId"))
    if subnet_id is None:
        table = await _table(request)
        await route_tables.replace_main(cloud, old, table)
        new_id = table["id"]
    else:
        await route_tables.disassociate(cloud, old, subnet_id)
        subnet = await resources.fetch(cloud, ids.SUBNET, subnet_id)
        new_id = await route_tables.associate(cloud, await _table(request), subnet)
    return {"NewAssociationId": ASSOCIATION.ec2_id(new_id), "AssociationState": ASSOCIATED}


ROUTE = "RouteTableId DestinationCidrBlock"
ROUTE_WITH_TARGET = " ".join((ROUTE, *route_tables.TARGETS))
ACTIONS = {
    "CreateInternetGateway": Action(create_internet_gateway, "TagSpecifications"),
    "DescribeInternetGateways": Action(describe_internet_gateways, f"InternetGatewayIds {LISTING}"),
    "AttachInternetGateway": Action(attach_internet_gateway, "InternetGatewayId VpcId"),
    "DetachInternetGateway": Action(detach_internet_gateway, "InternetGatewayId VpcId"),
    "DeleteInternetGateway": Action(delete_internet_gateway, "InternetGatewayId"),
    "CreateNatGateway": Action(
        create_nat_gateway, "SubnetId AllocationId TagSpecifications ConnectivityType=public"
    ),
    "DescribeNatGateways": Action(
        describe_nat_gateways, "NatGatewayIds Filter MaxResults NextToken"
    ),
    "DeleteNatGateway": Action(delete_nat_gateway, "NatGatewayId"),
    "CreateRouteTable": Action(create_route_table, "VpcId TagSpecifications"),
    "DescribeRouteTables": Action(describe_route_tables, f"RouteTableIds {LISTING}"),
    "DeleteRouteTable": Action(delete_route_table, "RouteTableId"),
    "CreateRoute": Action(create_route, ROUTE_WITH_TARGET),
    "ReplaceRoute": Action(replace_route, ROUTE_WITH_TARGET),
    "DeleteRoute": Action(delete_route, ROUTE),
    "AssociateRouteTable": Action(associate_route_table, "RouteTableId SubnetId"),
    "DisassociateRouteTable": Action(disassociate_route_table, "AssociationId"),
    "ReplaceRouteTableAssociation": Action(
        replace_route_table_association, "AssociationId RouteTableId"
    ),
}
