"""Database operations for floating IPs.

A floating IP is allocated on an external network, and targets a port behind a router with a gateway
on that network.
"""

from __future__ import annotations

from typing import NamedTuple

import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection, changed, record_event
from networkd.db import networks, ports, routers
from networkd.db.ports import INTERFACE, PortRequest
from networkd.fault import NetworkFault, bad_request, in_use
from networkd.fields import FixedIpRequest
from networkd.ipam import quarantine
from networkd.ipam.addresses import FixedIp
from networkd.service import Service
from networkd.states import NOT_APPLICABLE
from networkd.tables import port, router
from networkd.tables.port import PortRow
from networkd.tables.router import FloatingipRow, ForwardingRow

TABLE = router.floatingip
FORWARDINGS = router.forwarding


class InternalTarget(NamedTuple):
    """The port, fixed IP and router with which a floating IP is associated."""

    port_id: str | None = None
    address: str | None = None
    router_id: str | None = None


async def create_external_port(
    db: Connection, service: Service, network_id: str, fixed_ip: FixedIpRequest
) -> tuple[PortRow, str]:
    """Create a floating IP's port on an external network.

    `fixed_ip` may specify `ip_address` and `subnet_id`.

    Returns:
        The port row and its IPv4 address.
    """
    external = await networks.get(db, network_id)
    if not external["external"]:
        raise bad_request(f"Network {network_id} is not a valid external network")
    ipv4_subnets = [
        subnet for subnet in await ports.get_subnets(db, network_id) if subnet["ip_version"] == 4
    ]
    if not ipv4_subnets:
        raise bad_request(
            f"Unable to find any IP address on external network {network_id}.",
            "ExternalIpAddressExhausted",
        )
    if fixed_ip.get("ip_address") in {subnet["gateway_ip"] for subnet in ipv4_subnets} - {None}:
        raise in_use(
            "IpAddressInUse",
            f"{fixed_ip['ip_address']} is the gateway's address on external network {network_id}.",
        )
    requests: list[FixedIpRequest] = (
        [fixed_ip] if fixed_ip else [{"subnet_id": subnet["id"]} for subnet in ipv4_subnets]
    )
    for number, request in enumerate(requests):
        port_request = PortRequest(
            network_id, ports.FLOATING, "", "", [request], status=NOT_APPLICABLE
        )
        try:
            port_row, choices = await ports.create(db, service, port_request)
        except NetworkFault as fault:
            if fault.kind != "IpAddressGenerationFailure" or number == len(requests) - 1:
                raise
            continue
        return port_row, _ipv4_only(choices)[0].address
    raise bad_request(f"Unable to find any IP address on external network {network_id}.")


def _ipv4_only(choices: list[FixedIp]) -> list[FixedIp]:
    return [choice for choice in choices if ":" not in choice.address]


async def resolve_target(
    db: Connection, network_id: str, port_row: PortRow, address: str | None, *, exclude_id: str = ""
) -> InternalTarget:
    """Resolve the target for associating a floating IP with the port `port_row`.

    Raises:
        Fault: 400 if the port has no suitable fixed IP, 404 if no router connects the networks, or
            409 if the fixed IP already has a floating IP.
    """
    ipv4_addresses = _ipv4_only(await ports.addresses_of(db, port_row["id"]))
    if not ipv4_addresses:
        raise bad_request(
            f"Cannot add floating IP to port {port_row['id']} that has no fixed IPv4 addresses"
        )
    if address is not None:
        chosen = next(
            (fixed_ip for fixed_ip in ipv4_addresses if fixed_ip.address == address), None
        )
        if chosen is None:
            raise bad_request(f"Port {port_row['id']} does not have fixed ip {address}")
    elif len(ipv4_addresses) > 1:
        raise bad_request(
            f"Port {port_row['id']} has multiple fixed IPv4 addresses.  Must provide a specific "
            "IPv4 address when assigning a floating IP"
        )
    else:
        chosen = ipv4_addresses[0]
    association_count = await rows.count(
        db,
        TABLE,
        TABLE.c.port_id == port_row["id"],
        TABLE.c.fixed_ip_address == chosen.address,
        TABLE.c.floating_network_id == network_id,
        TABLE.c.id != exclude_id,
    )
    if association_count:
        raise in_use(
            "FloatingIPPortAlreadyAssociated",
            f"Cannot associate floating IP with port {port_row['id']} using fixed IP "
            f"{chosen.address}, as that fixed IP already has a floating IP on external "
            f"network {network_id}.",
        )
    forwarded = await rows.count(
        db,
        FORWARDINGS,
        FORWARDINGS.c.internal_port_id == port_row["id"],
        FORWARDINGS.c.internal_ip_address == chosen.address,
    )
    if forwarded:
        raise bad_request(
            f"Address {chosen.address} of port {port_row['id']} is already used by a "
            "port forwarding.",
            "PortHasPortForwarding",
        )
    router_id = await router_between(db, network_id, port_row["id"], chosen)
    return InternalTarget(port_row["id"], chosen.address, router_id)


async def router_between(db: Connection, network_id: str, port_id: str, fixed_ip: FixedIp) -> str:
    """Return the ID of the router between a fixed IP's subnet and an external network.

    Raises:
        Fault: 404 if there is no such router.
    """
    table, addresses = port.port, ports.ADDRESSES
    statement = (
        sa.select(router.router.c.id, addresses.c.address)
        .join(table, table.c.device_id == router.router.c.id)
        .join(addresses, addresses.c.port_id == table.c.id)
        .where(
            table.c.device_owner == INTERFACE,
            addresses.c.subnet_id == fixed_ip.subnet_id,
            router.router.c.gateway_network_id == network_id,
        )
        .order_by(router.router.c.id)
    )
    candidates = (await db.execute(statement)).all()
    if not candidates:
        raise NetworkFault(
            404,
            "ExternalGatewayForFloatingIPNotFound",
            f"External network {network_id} is not reachable from subnet {fixed_ip.subnet_id}.  "
            f"Therefore, cannot associate Port {port_id} with a Floating IP.",
        )
    subnet = (await routers.subnet_rows(db, {fixed_ip.subnet_id}))[fixed_ip.subnet_id]
    first = next(
        (candidate for candidate in candidates if candidate[1] == subnet["gateway_ip"]),
        candidates[0],
    )
    return str(first[0])


async def get_forwardings(db: Connection, *floatingip_ids: str) -> list[ForwardingRow]:
    """Return the port forwardings of the given floating IPs, oldest first."""
    return await rows.filter_in(
        db, FORWARDINGS, "floatingip_id", floatingip_ids, "created_us", "id"
    )


async def remove(db: Connection, row: FloatingipRow) -> None:
    """Delete a floating IP and its port, and quarantine the address.

    The router's host may keep answering for the address until it receives the change.
    """
    await quarantine.add_floating(db, TABLE.c.id == row["id"])
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])
    changed(db, "floating_ip", row["id"])
    record_event(db, "floating_ip", "delete", row)
    await ports.delete_port(db, row["floating_port_id"])
