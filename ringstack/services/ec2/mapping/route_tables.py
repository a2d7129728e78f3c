"""Route tables, which are views of the one router of a VPC.

A table's record has `vpc`, `is_main`, `associations` (subnet UUIDs by association UUID) and
`routes` (targets by destination). A target is `{"gateway": UUID}`, `{"nat_gateway": UUID}` or
`{"nexthop": address}`. Only the last form adds a route to the router, where it affects all subnets.

A network that was not created as a VPC has an implied main table, with a record once it is changed.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import ip_network

from core.errors import Conflict, NotFound, Refused
from core.json_types import JsonObject
from ringstack.services.ec2.mapping import gateways, ids, records, resources, vpcs
from ringstack.services.ec2.mapping.cloud import NETWORK, Cloud
from ringstack.services.ec2.mapping.tags import set_tags

TABLE = ids.ROUTE_TABLE
ASSOCIATION = ids.Kind("route-table-association", "rtbassoc", "InvalidAssociationID")
DEFAULT_ROUTE = "0.0.0.0/0"
ROUTES_MAX = 50
TABLES_MAX = 200  # In a VPC.
TARGETS = ("GatewayId", "NatGatewayId", "InstanceId", "NetworkInterfaceId")


async def of_vpc(cloud: Cloud, network_id: str) -> list[JsonObject]:
    """Return a VPC's route tables, starting with the main one.

    The main table also shows the routes that were added through the Networking API.
    """
    tables = [each for each in await resources.fetch_all(cloud, TABLE) if each["vpc"] == network_id]
    if not any(table["is_main"] for table in tables):
        gateway_id = await gateways.of_vpc(cloud, network_id)
        routes = {DEFAULT_ROUTE: {"gateway": gateway_id}} if gateway_id else {}
        implied = {"id": vpcs.derived_uuid(TABLE.name, network_id), "vpc": network_id}
        tables.append(implied | {"is_main": True, "routes": routes, "associations": {}})
    tables.sort(key=lambda table: not table["is_main"])
    router = await vpcs.router_of(cloud, network_id)
    for route in router["routes"] if router else ():
        destination, target = route["destination"], {"nexthop": route["nexthop"]}
        is_listed = any(table["routes"].get(destination) == target for table in tables)
        if not is_listed and ":" not in destination:
            tables[0]["routes"] = tables[0]["routes"] | {destination: target}
    return tables


async def list_tables(cloud: Cloud) -> list[JsonObject]:
    """Return the route tables of all VPCs."""
    networks = await vpcs.list_vpcs(cloud)
    return [table for network in networks for table in await of_vpc(cloud, network["id"])]


async def fetch(cloud: Cloud, table_id: str) -> JsonObject:
    """Return a route table in the form of `of_vpc`. Raises NotFound."""
    ec2_id = TABLE.normalize(table_id)
    try:
        candidates = await of_vpc(cloud, (await resources.fetch(cloud, TABLE, table_id))["vpc"])
    except NotFound:  # An implied table has no record.
        candidates = await list_tables(cloud)
    for table in candidates:
        if TABLE.ec2_id(table["id"]) == ec2_id:
            return table
    raise TABLE.not_found(table_id)


async def _save(cloud: Cloud, table: JsonObject) -> None:
    fields = {name: table[name] for name in ("vpc", "is_main", "routes", "associations")}
    await records.update(cloud, TABLE, table["id"], **fields)


async def create(
    cloud: Cloud, network_id: str, tags: Mapping[str, str], *, is_main: bool = False
) -> str:
    """Create a route table and return its UUID. Raises Refused if the VPC has too many."""
    networks = {network["id"] for network in await vpcs.list_vpcs(cloud)}
    existing = await resources.fetch_all(cloud, TABLE)
    for table in existing:
        if table["vpc"] not in networks:  # The network was deleted through the Networking API.
            await records.delete(cloud, table["id"])
    if sum(table["vpc"] == network_id for table in existing) >= TABLES_MAX:
        text = "The maximum number of route tables has been reached."
        raise Refused("RouteTableLimitExceeded", text)
    table_id = await records.create(
        cloud, TABLE, vpc=network_id, is_main=is_main, routes={}, associations={}
    )
    await set_tags(cloud, TABLE, {"id": table_id}, tags)
    return table_id


async def delete(cloud: Cloud, table: JsonObject) -> None:
    """Delete a route table. Raises Conflict if it is the main table or has associations."""
    subnets = {subnet["id"] for subnet in await vpcs.subnets_of(cloud, table["vpc"])}
    if table["is_main"] or subnets.intersection(table["associations"].values()):
        raise vpcs.dependency_violation(TABLE, table["id"])
    for destination in list(table["routes"]):
        await delete_route(cloud, table, destination)
    await records.delete(cloud, table["id"])


async def port_of(cloud: Cloud, instance_id: str | None, interface_id: str | None) -> JsonObject:
    """Return an interface's port, or else the port of an instance's first interface.

    Raises:
        Refused: Neither ID is given, or the interface has no IPv4 address.
        NotFound: The interface or the instance does not exist.
    """
    if not interface_id:
        if not instance_id:
            text = "Either instance ID or network interface id must be specified"
            raise Refused("MissingParameter", text)
        server = await resources.fetch(cloud, ids.INSTANCE, instance_id)
        path = f"{ids.INSTANCE.collection}/{server['id']}/os-interface"
        ports = [each["port_id"] for each in await cloud.get(path, "interfaceAttachments")]
        if not ports:
            text = f"The instance {instance_id} has no network interface."
            raise Refused("IncorrectInstanceState", text)
        interface_id = str(ports[0])
    port = await resources.fetch(cloud, ids.INTERFACE, interface_id)
    if not vpcs.ipv4_addresses(port):
        raise Refused("InvalidParameterValue", f"The interface {interface_id} has no IPv4 address.")
    return port


def other_network(table: JsonObject, other: str) -> Refused:
    """Return EC2's error for a resource that is not in the VPC of a table."""
    text = f"route table {TABLE.ec2_id(table['id'])} and {other} belong to different networks"
    return Refused("InvalidParameterValue", text)


async def _target(cloud: Cloud, table: JsonObject, values: Mapping[str, str | None]) -> JsonObject:
    targets = [str(values[name]) for name in TARGETS if values.get(name)]
    if len(targets) != 1:
        text = f"The request must contain exactly one of {', '.join(TARGETS)}"
        raise Refused("InvalidParameterCombination" if targets else "MissingParameter", text)
    # EC2 also accepts a NAT gateway as `GatewayId`.
    if values.get("NatGatewayId") or await gateways.is_nat_gateway(cloud, targets[0]):
        gateway = await gateways.fetch_nat_gateway(cloud, targets[0])
        if "deleted_us" in gateway:
            raise ids.NAT_GATEWAY.not_found(targets[0])
        network_id, target = gateway["vpc"], {"nat_gateway": gateway["id"]}
    elif values.get("GatewayId"):
        gateway = await gateways.fetch(cloud, targets[0])
        network_id, target = gateway["vpc"] or table["vpc"], {"gateway": gateway["id"]}
    else:
        port = await port_of(cloud, values.get("InstanceId"), values.get("NetworkInterfaceId"))
        network_id = port["network_id"]
        target = {"nexthop": vpcs.ipv4_addresses(port)[0]["ip_address"]}
    if network_id != table["vpc"]:
        raise other_network(table, targets[0])
    return target


def _conflicts(first: tuple[str, JsonObject], second: tuple[str, JsonObject]) -> bool:
    """Return True if one router cannot implement both (destination, target) pairs."""
    if first[0] == second[0]:
        return bool(first[1].get("nexthop") != second[1].get("nexthop"))
    # The router has no entry for a route to a gateway, so a wider entry would take its traffic.
    inner, outer = sorted((first, second), key=lambda route: -ip_network(route[0]).prefixlen)
    overlaps = ip_network(inner[0]).overlaps(ip_network(outer[0]))
    return overlaps and "nexthop" not in inner[1] and "nexthop" in outer[1]


async def _change_router(
    cloud: Cloud, table: JsonObject, verb: str, destination: str, target: JsonObject
) -> None:
    if "nexthop" in target and (router := await vpcs.router_of(cloud, table["vpc"])):
        body = {"router": {"routes": [{"destination": destination, **target}]}}
        await cloud.request("PUT", f"{NETWORK}/routers/{router['id']}/{verb}_extraroutes", body)


async def create_route(
    cloud: Cloud, table: JsonObject, cidr: str, values: Mapping[str, str | None]
) -> None:
    """Add a route to the target that one of the `TARGETS` in `values` names.

    Raises:
        Refused: The route exists, is invalid, conflicts with a route of any table of the VPC, or
            makes a subnet with public addresses private.
    """
    block = vpcs.parse_cidr(cidr, "destinationCidrBlock")
    destination, target = str(block), await _target(cloud, table, values)
    if table["routes"].get(destination, target) != target:
        text = f"The route identified by {destination} already exists."
        raise Refused("RouteAlreadyExists", text)
    for local in await vpcs.cidr_blocks(cloud, table["vpc"]):
        if block.subnet_of(vpcs.parse_cidr(local)):
            text = f"The destination {destination} is within the VPC's CIDR block {local}."
            raise Refused("InvalidParameterValue", text)
    for other in await of_vpc(cloud, table["vpc"]):
        for route in other["routes"].items():
            if _conflicts(route, (destination, target)):
                text = (
                    f"The route to {destination} conflicts with the route to {route[0]} in "
                    f"{TABLE.ec2_id(other['id'])}. All route tables of a VPC share one router, so "
                    "they cannot send the same traffic to different targets."
                )
                raise Refused("UnsupportedOperation", text)
    table["routes"] = table["routes"] | {destination: target}
    if len(table["routes"]) > ROUTES_MAX:
        raise Refused("RouteLimitExceeded", "The maximum number of routes has been reached.")
    if "nexthop" in target:
        await vpcs.connect_router(cloud, await vpcs.fetch(cloud, table["vpc"]))
    await _change_router(cloud, table, "add", destination, target)
    await _save(cloud, table)
    await _check_no_public_addresses(cloud, table)


async def delete_route(cloud: Cloud, table: JsonObject, cidr: str) -> None:
    """Remove a route. Raises NotFound if the table has none for this destination."""
    destination = cidr if cidr in table["routes"] else str(vpcs.parse_cidr(cidr))
    if destination not in table["routes"]:
        text = (
            f"no route with destination-cidr-block {destination} in route table "
            f"{TABLE.ec2_id(table['id'])}"
        )
        raise NotFound("InvalidRoute.NotFound", text)
    table["routes"] = dict(table["routes"])
    target = table["routes"].pop(destination)
    others = [each for each in await of_vpc(cloud, table["vpc"]) if each["id"] != table["id"]]
    if all(other["routes"].get(destination) != target for other in others):
        await _change_router(cloud, table, "remove", destination, target)
    await _save(cloud, table)


def _table_of(tables: list[JsonObject], subnet_id: str) -> JsonObject:
    return next((each for each in tables if subnet_id in each["associations"].values()), tables[0])


def _is_private(table: JsonObject) -> bool:
    return "nat_gateway" in table["routes"].get(DEFAULT_ROUTE, {})


def _private_subnet(subnet_id: str, table: JsonObject) -> Conflict:
    text = (
        f"The subnet {ids.SUBNET.ec2_id(subnet_id)} cannot have both public addresses and the "
        f"default route of {TABLE.ec2_id(table['id'])} to a NAT gateway, because the addresses "
        "would be reachable from outside."
    )
    return Conflict("InvalidParameterCombination", text)


async def check_public(cloud: Cloud, network_id: str, subnet_id: str) -> None:
    """Raise Conflict if a subnet's default route leads to a NAT gateway."""
    table = _table_of(await of_vpc(cloud, network_id), subnet_id)
    if _is_private(table):
        raise _private_subnet(subnet_id, table)


async def _check_no_public_addresses(cloud: Cloud, table: JsonObject) -> None:
    if not _is_private(table):
        return
    tables = await of_vpc(cloud, table["vpc"])
    public_ports = {address["port_id"] for address in await vpcs.find(cloud, "floatingips")}
    for port in await vpcs.find(cloud, "ports", network_id=table["vpc"]):
        for address in vpcs.ipv4_addresses(port) if port["id"] in public_ports else ():
            if _table_of(tables, address["subnet_id"])["id"] == table["id"]:
                raise _private_subnet(address["subnet_id"], table)


async def associate(
    cloud: Cloud, table: JsonObject, subnet: JsonObject, association_id: str = ""
) -> str:
    """Associate a subnet with a table, and return the association's UUID.

    Raises:
        Refused: The subnet is in another VPC or has another table, or it has public addresses and
            the table is private.
    """
    if subnet["network_id"] != table["vpc"]:
        raise other_network(table, f"subnet {ids.SUBNET.ec2_id(subnet['id'])}")
    for other in await of_vpc(cloud, table["vpc"]):
        for existing_id, subnet_id in other["associations"].items():
            if subnet_id == subnet["id"]:
                if other["id"] == table["id"]:
                    return str(existing_id)
                text = (
                    f"the specified association for route table {TABLE.ec2_id(table['id'])} "
                    "conflicts with an existing association"
                )
                raise Refused("Resource.AlreadyAssociated", text)
    association_id = association_id or cloud.service.new_id()
    subnets = {each["id"] for each in await vpcs.subnets_of(cloud, table["vpc"])}
    current = {key: value for key, value in table["associations"].items() if value in subnets}
    table["associations"] = current | {association_id: subnet["id"]}
    await _save(cloud, table)
    await _check_no_public_addresses(cloud, table)
    return association_id


async def find_association(cloud: Cloud, association_id: str) -> tuple[JsonObject, str | None]:
    """Return an association's table and subnet UUID. Raises NotFound.

    The main association has no subnet, and has the UUID of its table.
    """
    ec2_id = ASSOCIATION.normalize(association_id)
    for table in await list_tables(cloud):
        main = {table["id"]: None} if table["is_main"] else {}
        for candidate, subnet_id in (table["associations"] | main).items():
            if ASSOCIATION.ec2_id(candidate) == ec2_id:
                return table, subnet_id
    raise ASSOCIATION.not_found(association_id)


async def disassociate(cloud: Cloud, table: JsonObject, subnet_id: str) -> None:
    """Return a subnet from this table to the main table."""
    associations = table["associations"].items()
    table["associations"] = {key: value for key, value in associations if value != subnet_id}
    await _save(cloud, table)


async def replace_main(cloud: Cloud, main: JsonObject, table: JsonObject) -> None:
    """Make `table` the main table instead of `main`. Raises Refused as `associate` does."""
    if main["vpc"] != table["vpc"]:
        raise other_network(table, TABLE.ec2_id(main["id"]))
    await _save(cloud, main | {"is_main": False})
    await _save(cloud, table | {"is_main": True})
    await _check_no_public_addresses(cloud, table)
