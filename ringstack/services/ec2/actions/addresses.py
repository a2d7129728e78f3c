"""The actions on Elastic IPs."""

from __future__ import annotations

from core.errors import Conflict, Refused
from core.json_types import JsonObject
from ringstack.services.ec2.actions.base import Action, Ec2Request
from ringstack.services.ec2.mapping import addresses, gateways, ids, route_tables, tags, vpcs
from ringstack.services.ec2.mapping.ids import ADDRESS

FILTERS = {
    "allocation-id": "AllocationId",
    "association-id": "AssociationId",
    "domain": "Domain",
    "instance-id": "InstanceId",
    "network-border-group": "NetworkBorderGroup",
    "network-interface-id": "NetworkInterfaceId",
    "network-interface-owner-id": "NetworkInterfaceOwnerId",
    "private-ip-address": "PrivateIpAddress",
    "public-ip": "PublicIp",
}


def _identity(address: JsonObject) -> JsonObject:
    return {
        "AllocationId": ADDRESS.ec2_id(address["id"]),
        "PublicIp": address["floating_ip_address"],
    }


def _allocation(request: Ec2Request, address: JsonObject) -> JsonObject:
    pool = {"Domain": "vpc", "PublicIpv4Pool": "amazon", "NetworkBorderGroup": request.cloud.region}
    return _identity(address) | pool


async def _address(request: Ec2Request) -> JsonObject:
    if "AllocationId" not in request.parameters and "PublicIp" in request.parameters:
        return await addresses.by_public_ip(request.cloud, request.parameters["PublicIp"])
    return await request.fetch(ADDRESS, "AllocationId")


async def _elastic_ips(request: Ec2Request) -> list[tuple[JsonObject, JsonObject]]:
    """Return the listed addresses. An automatic one appears once its port is gone."""
    listed = await request.fetch_listed(ADDRESS, "AllocationIds")
    return [each for each in listed if not addresses.is_automatic(*each)]


async def allocate_address(request: Ec2Request) -> JsonObject:
    """Allocate an Elastic IP."""
    return _allocation(request, await addresses.allocate(request.cloud, request.tags_for(ADDRESS)))


async def describe_addresses(request: Ec2Request) -> JsonObject:
    """List the Elastic IPs."""
    cloud, views = request.cloud, []
    public_ips = set(request.parameters.get("PublicIps", ()))
    address_ids = {(await addresses.by_public_ip(cloud, each))["id"] for each in public_ips}
    nat_gateways = await gateways.nat_gateways_by_address(cloud)
    for address, record in await _elastic_ips(request):
        view = _allocation(request, address) | {"Tags": tags.tag_list(ADDRESS, address, record)}
        if holder_id := address["port_id"] or nat_gateways.get(address["id"]):
            view["AssociationId"] = addresses.association_id(address, holder_id)
        if address["port_id"]:
            server_id = vpcs.server_of(address["port_details"])
            view |= {
                "InstanceId": server_id and ids.INSTANCE.ec2_id(server_id),
                "NetworkInterfaceId": ids.INTERFACE.ec2_id(address["port_id"]),
                "NetworkInterfaceOwnerId": request.account_number,
                "PrivateIpAddress": address["fixed_ip_address"],
            }
        if not address_ids or address["id"] in address_ids:
            views.append(view)
    return request.describe("Addresses", views, "AllocationId", FILTERS)


async def describe_addresses_attribute(request: Ec2Request) -> JsonObject:
    """List the Elastic IPs, none of which has a reverse DNS record."""
    views = [_identity(address) for address, _ in await _elastic_ips(request)]
    return request.describe("Addresses", views, "AllocationId", {})


async def associate_address(request: Ec2Request) -> JsonObject:
    """Associate an Elastic IP with an instance or an interface."""
    values, address = request.parameters, await _address(request)
    port = await route_tables.port_of(
        request.cloud, values.get("InstanceId"), values.get("NetworkInterfaceId")
    )
    if values.get("AllowReassociation") is False and address["port_id"] not in {None, port["id"]}:
        text = (
            f"resource {ADDRESS.ec2_id(address['id'])} is already associated with associate-id "
            f"{addresses.association_id(address, address['port_id'])}"
        )
        raise Refused("Resource.AlreadyAssociated", text)
    await addresses.associate(request.cloud, address, port, values.get("PrivateIpAddress"))
    return {"AssociationId": addresses.association_id(address, port["id"])}


async def disassociate_address(request: Ec2Request) -> None:
    """Disassociate an Elastic IP."""
    cloud = request.cloud
    if "AssociationId" not in request.parameters and "PublicIp" in request.parameters:
        await addresses.disassociate(cloud, await _address(request))
        return
    association_id = addresses.ASSOCIATION.normalize(request.required("AssociationId"))
    for address in await vpcs.find(cloud, "floatingips"):
        if (
            address["port_id"]
            and addresses.association_id(address, address["port_id"]) == association_id
        ):
            await addresses.disassociate(cloud, address)
            return
    raise addresses.ASSOCIATION.not_found(association_id)


async def release_address(request: Ec2Request) -> None:
    """Release an Elastic IP that is not associated."""
    address = await _address(request)
    if address["port_id"]:
        text = f"Address {address['floating_ip_address']} is in use."
        raise Conflict("InvalidIPAddress.InUse", text)
    await addresses.release(request.cloud, address)


def _in_region(action: Action) -> Action:
    """Return an action that also accepts the region as `NetworkBorderGroup`."""

    async def handler(request: Ec2Request) -> JsonObject:
        region = request.cloud.region
        if request.parameters.get("NetworkBorderGroup", region) != region:
            raise Refused("InvalidParameterValue", f"NetworkBorderGroup must be {region}.")
        return dict(await action.handler(request) or {})

    return Action(handler, f"{action.parameters} NetworkBorderGroup")


ACTIONS = {
    "AllocateAddress": _in_region(
        Action(allocate_address, "Domain=vpc|standard PublicIpv4Pool=amazon TagSpecifications")
    ),
    "DescribeAddresses": Action(describe_addresses, "AllocationIds PublicIps Filters"),
    "DescribeAddressesAttribute": Action(
        describe_addresses_attribute, "AllocationIds Attribute=domain-name MaxResults NextToken"
    ),
    "AssociateAddress": Action(
        associate_address,
        "AllocationId PublicIp InstanceId NetworkInterfaceId PrivateIpAddress AllowReassociation",
    ),
    "DisassociateAddress": Action(disassociate_address, "AssociationId PublicIp"),
    "ReleaseAddress": _in_region(Action(release_address, "AllocationId PublicIp")),
}
