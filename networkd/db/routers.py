"""Database operations for routers: interfaces, gateways and extra routes."""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from typing import NamedTuple

import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial
from networkd.db import networks, ports
from networkd.db.ports import GATEWAY, INTERFACE, PortRequest
from networkd.fault import NetworkFault, bad_request, in_use, resource_not_found
from networkd.fields import FixedIpRequest, GatewayInfo
from networkd.hostsync import agent_scheduler
from networkd.hostsync.invalidation import changing
from networkd.ipam.addresses import AddressRequest, FixedIp, first_overlap
from networkd.service import Service
from networkd.states import PortEvent
from networkd.tables import network, port, router
from networkd.tables.network import StaticRoute, SubnetRow
from networkd.tables.port import PortRow
from networkd.tables.router import RouterRow

TABLE = router.router
FLOATING = router.floatingip
SUBNETS = network.subnet
ROUTES_MAX = 30


class RouterInterface(NamedTuple):
    """A router port with its addresses and their subnets."""

    port: PortRow
    addresses: list[FixedIp]
    subnets: list[SubnetRow]


async def get(db: Connection, router_id: str) -> RouterRow:
    """Return a router without checking access, or raise a 404 fault."""
    row = await rows.by_id(db, TABLE, router_id)
    if row is None:
        raise resource_not_found("Router", router_id)
    return row


async def subnet_rows(db: Connection, names: set[str]) -> dict[str, SubnetRow]:
    """Return the rows of the given subnets, by ID."""
    return {row["id"]: row for row in await rows.filter_in(db, SUBNETS, "id", names)}


async def get_interfaces(db: Connection, router_id: str, *owners: str) -> list[RouterInterface]:
    """Return a router's ports whose `device_owner` is in `owners`, oldest first.

    By default, return the interface ports and the gateway port.
    """
    table = port.port
    statement = (
        sa.select(table)
        .where(
            table.c.device_id == router_id, table.c.device_owner.in_(owners or (INTERFACE, GATEWAY))
        )
        .order_by(table.c.created_us, table.c.id)
    )
    port_rows = await rows.fetch_all(db, statement)
    addresses = await ports.get_addresses(db, [row["id"] for row in port_rows])
    names = {choice.subnet_id for choices in addresses.values() for choice in choices}
    subnets = await subnet_rows(db, names)
    return [
        RouterInterface(
            row,
            addresses.get(row["id"], []),
            [subnets[fixed_ip.subnet_id] for fixed_ip in addresses.get(row["id"], [])],
        )
        for row in port_rows
    ]


async def check_overlap(
    db: Connection, router_id: str, new_subnets: Sequence[SubnetRow], *, ignore_port: str = ""
) -> None:
    """Raise a 400 fault if new subnets overlap a router's existing subnets.

    The port with ID `ignore_port` is ignored.
    """
    for interface in await get_interfaces(db, router_id):
        if interface.port["id"] == ignore_port:
            continue
        for attached in interface.subnets:
            for subnet in new_subnets:
                if attached["id"] == subnet["id"]:
                    raise bad_request(f"Router already has a port on subnet {subnet['id']}")
                nets = [ipaddress.ip_network(attached["cidr"])]
                if first_overlap(ipaddress.ip_network(subnet["cidr"]), nets):
                    raise bad_request(
                        f"Cidr {subnet['cidr']} of subnet {subnet['id']} overlaps with cidr "
                        f"{attached['cidr']} of subnet {attached['id']}."
                    )


# External gateway.


async def set_gateway(
    db: Connection, service: Service, row: RouterRow, info: GatewayInfo | None
) -> None:
    """Set, change or clear a router's external gateway.

    Raises:
        Fault: 400 for an invalid gateway, 404 if the network is not found, or 409 if the old
            gateway or an address is in use.
    """
    if not info:
        await clear_gateway(db, row)
        return
    name = info.get("network_id")
    if name is None:
        raise bad_request("external_gateway_info needs a network_id.")
    external = await networks.get(db, name)
    if not external["external"]:
        raise bad_request(f"Network {name} is not an external network")
    snat = info.get("enable_snat", True)
    fixed_ips = info.get("external_fixed_ips")
    if row["gateway_network_id"] == name:
        if fixed_ips:
            await _move_gateway(db, row, fixed_ips)
        await rows.update(db, TABLE, row["id"], {"enable_snat": snat})
        return
    await clear_gateway(db, row)
    port_request = PortRequest(name, GATEWAY, row["id"], "", fixed_ips or None, row["host"])
    gateway_port, choices = await ports.create(db, service, port_request)
    await check_overlap(
        db, row["id"], await subnets_of(db, choices), ignore_port=gateway_port["id"]
    )
    columns: Partial[RouterRow] = {
        "gateway_port_id": gateway_port["id"],
        "gateway_network_id": name,
        "enable_snat": snat,
    }
    await rows.update(db, TABLE, row["id"], columns)
    await agent_scheduler.schedule_router(db, service, row["id"])


async def subnets_of(db: Connection, addresses: Sequence[FixedIp]) -> list[SubnetRow]:
    """Return the distinct subnets of the given addresses."""
    return await rows.filter_in(db, SUBNETS, "id", {item.subnet_id for item in addresses})


async def _move_gateway(
    db: Connection, row: RouterRow, fixed_ips: Sequence[FixedIpRequest]
) -> None:
    gateway_port = await ports.get(db, row["gateway_port_id"] or "")
    current = await ports.addresses_of(db, gateway_port["id"])
    request = AddressRequest(
        gateway_port["network_id"],
        gateway_port["mac_address"],
        GATEWAY,
        tuple(current),
        gateway_port["id"],
    )
    chosen = await ports.choose_addresses(db, request, fixed_ips)
    await ports.put_addresses(db, gateway_port["id"], chosen)


async def add_gateway_addresses(db: Connection, subnet: SubnetRow) -> None:
    """Give router gateway ports an address in a new subnet of their external network.

    Gateway ports that already have an address of the subnet's IP version are skipped. This step is
    needed because a gateway can be created before the network has a subnet.
    """
    table = port.port
    gateways = await rows.filter_by(
        db, table, network_id=subnet["network_id"], device_owner=GATEWAY
    )
    addresses = await ports.get_addresses(db, [gateway["id"] for gateway in gateways])
    for gateway in sorted(gateways, key=lambda row: row["id"]):
        current = addresses.get(gateway["id"], [])
        if any(
            ipaddress.ip_address(fixed_ip.address).version == subnet["ip_version"]
            for fixed_ip in current
        ):
            continue
        request = AddressRequest(
            subnet["network_id"], gateway["mac_address"], GATEWAY, tuple(current)
        )
        retained = ports.fixed_ips_of(current)
        chosen = await ports.choose_addresses(db, request, [*retained, {"subnet_id": subnet["id"]}])
        await ports.put_addresses(db, gateway["id"], chosen)


async def clear_gateway(db: Connection, row: RouterRow) -> None:
    """Remove a router's gateway, or raise a 409 fault if floating IPs need it."""
    if row["gateway_port_id"] is None:
        return
    external_id = row["gateway_network_id"]
    needed = await rows.count(
        db,
        FLOATING,
        FLOATING.c.router_id == row["id"],
        FLOATING.c.floating_network_id == external_id,
    )
    if needed:
        raise in_use(
            "RouterExternalGatewayInUseByFloatingIp",
            f"Gateway cannot be updated for router {row['id']}, since a gateway to external "
            f"network {external_id} is required by one or more floating IPs.",
        )
    columns: Partial[RouterRow] = {
        "gateway_port_id": None,
        "gateway_network_id": None,
        "enable_snat": True,
    }
    await rows.update(db, TABLE, row["id"], columns)
    await ports.delete_port(db, row["gateway_port_id"])


# Router interfaces.


async def add_subnet(
    db: Connection, service: Service, row: RouterRow, subnet: SubnetRow
) -> PortRow:
    """Attach a router to a subnet at the gateway address and return the port."""
    gateway = subnet["gateway_ip"]
    if gateway is None:
        raise bad_request(
            f"Subnet for router interface must have a gateway IP: {subnet['id']} has none."
        )
    await check_overlap(db, row["id"], [subnet])
    fixed_ips: list[FixedIpRequest] = [{"subnet_id": subnet["id"], "ip_address": gateway}]
    for interface in await get_interfaces(db, row["id"], INTERFACE):
        is_same_network = (
            interface.port["network_id"] == subnet["network_id"] and subnet["ip_version"] == 6
        )
        if is_same_network and all(attached["ip_version"] == 6 for attached in interface.subnets):
            retained = ports.fixed_ips_of(interface.addresses)
            request = AddressRequest(
                subnet["network_id"],
                interface.port["mac_address"],
                INTERFACE,
                tuple(interface.addresses),
            )
            choices = await ports.choose_addresses(db, request, retained + fixed_ips)
            await ports.put_addresses(db, interface.port["id"], choices)
            return interface.port
    port_request = PortRequest(
        subnet["network_id"], INTERFACE, row["id"], row["project_id"], fixed_ips, row["host"]
    )
    new_port, _ = await ports.create(db, service, port_request)
    await agent_scheduler.schedule_router(db, service, row["id"])
    return new_port


async def add_port(
    db: Connection, service: Service, row: RouterRow, port_row: PortRow
) -> list[str]:
    """Turn an existing port into a router interface and return its subnet IDs.

    Raises:
        Fault: 400 if the port's addresses are unsuitable, or 409 if the port is in use.
    """
    if port_row["device_id"] or port_row["device_owner"]:
        raise in_use(
            "PortInUse",
            f"Unable to complete operation on port {port_row['id']} for network "
            f"{port_row['network_id']}. Port already has an attached device "
            f"{port_row['device_id']}.",
        )
    choices = await ports.addresses_of(db, port_row["id"])
    subnets = await subnet_rows(db, {choice.subnet_id for choice in choices})
    if not choices:
        raise bad_request(f"Port {port_row['id']} has no fixed IPs: a router port needs one.")
    if sum(1 for fixed_ip in choices if subnets[fixed_ip.subnet_id]["ip_version"] == 4) > 1:
        raise bad_request("Cannot have multiple IPv4 subnets on router port")
    await check_overlap(db, row["id"], list(subnets.values()))
    columns: Partial[PortRow] = {
        "device_id": row["id"],
        "device_owner": INTERFACE,
        "host": row["host"],
        "port_security_enabled": False,
        "allowed_address_pairs": [],
        "status": PortEvent.BOUND.value.to,
    }
    # The port leaves its security groups and its host.
    async with changing(db, service, "port", port_row["id"]):
        await rows.update(db, ports.TABLE, port_row["id"], columns)
        await ports.put_groups(db, port_row["id"], [])
    await agent_scheduler.schedule_router(db, service, row["id"])
    return [choice.subnet_id for choice in choices]


async def remove_subnet(
    db: Connection, row: RouterRow, interface: RouterInterface, subnet_id: str
) -> None:
    """Remove a subnet from a router interface, deleting the port with its last subnet.

    Raises:
        Fault: 409 if a route or floating IP needs the subnet.
    """
    await check_removable(db, row, interface, {subnet_id})
    rest = [choice for choice in interface.addresses if choice.subnet_id != subnet_id]
    if rest:
        await ports.put_addresses(db, interface.port["id"], rest)
    else:
        await ports.delete_port(db, interface.port["id"])


async def check_removable(
    db: Connection, row: RouterRow, interface: RouterInterface, subnet_ids: set[str]
) -> None:
    """Raise a 409 fault if floating IPs or extra routes need any of the subnets."""
    nets = [
        ipaddress.ip_network(subnet["cidr"])
        for subnet in interface.subnets
        if subnet["id"] in subnet_ids
    ]
    for route in row["routes"]:
        if any(ipaddress.ip_address(route["nexthop"]) in net for net in nets):
            raise in_use(
                "RouterInterfaceInUseByRoute",
                f"Router interface for subnet {min(subnet_ids)} on router {row['id']} cannot "
                "be deleted, as it is required by one or more routes.",
            )
    floating_rows = await rows.filter_by(db, FLOATING, router_id=row["id"])
    fixed = [address for item in floating_rows if (address := item["fixed_ip_address"])]
    fixed += await _forwarded_addresses(db, row["id"])
    if any(ipaddress.ip_address(text) in net for text in fixed for net in nets):
        raise in_use(
            "RouterInterfaceInUseByFloatingIP",
            f"Router interface for subnet {min(subnet_ids)} on router {row['id']} cannot be "
            "deleted, as it is required by one or more floating IPs.",
        )


async def _forwarded_addresses(db: Connection, router_id: str) -> list[str]:
    table = router.forwarding
    statement = (
        sa.select(table.c.internal_ip_address)
        .join(FLOATING, FLOATING.c.id == table.c.floatingip_id)
        .where(FLOATING.c.router_id == router_id)
    )
    return await rows.fetch_values(db, statement)


# Extra routes.


async def check_routes(db: Connection, row: RouterRow, routes: Sequence[StaticRoute]) -> None:
    """Raise a 400 fault if a next hop is unreachable or is the router's own address."""
    if len(routes) > ROUTES_MAX:
        raise bad_request(
            f"Unable to complete operation for {row['id']}. The number of routes exceeds the "
            f"maximum {ROUTES_MAX}.",
            "RoutesExhausted",
        )
    interfaces = await get_interfaces(db, row["id"])
    router_addresses = {
        choice.address for interface in interfaces for choice in interface.addresses
    }
    nets = [
        ipaddress.ip_network(subnet["cidr"])
        for interface in interfaces
        for subnet in interface.subnets
    ]
    for route in routes:
        hop = ipaddress.ip_address(route["nexthop"])
        if ipaddress.ip_network(route["destination"]).version != hop.version:
            raise _invalid_route(
                route, "the destination and the nexthop have different IP versions"
            )
        if not any(hop in net for net in nets):
            raise _invalid_route(route, "the nexthop is not connected with router")
        if str(hop) in router_addresses:
            raise _invalid_route(route, "the nexthop is used by router")


def _invalid_route(route: StaticRoute, reason: str) -> NetworkFault:
    return bad_request(f"Invalid format for routes: {dict(route)}, {reason}", "InvalidRoutes")
