"""Database operations for ports: addresses, service ports and deletion."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Sequence
from typing import NamedTuple

import sqlalchemy as sa

from core.sql import rows
from core.sql.callbacks import Event
from core.sql.database import Connection
from core.sql.table import Partial
from networkd.db.standard import standard_row
from networkd.fault import NetworkFault, in_use, resource_not_found
from networkd.fields import FixedIpRequest
from networkd.ipam import quarantine
from networkd.ipam.addresses import (
    AddressRequest,
    FixedIp,
    allocate_all,
    eui64,
    format_address,
    space_of,
)
from networkd.ipam.allocation import free_in, used_among
from networkd.service import Service
from networkd.states import DOWN, PortEvent
from networkd.tables import network, port, router
from networkd.tables.network import SubnetRow
from networkd.tables.port import AddressRow, PortGroupRow, PortRow
from networkd.tables.router import FloatingipRow

TABLE = port.port
ADDRESSES = port.address
GROUPS = port.port_group
MAC_BASE = "fa:16:3e"
MAC_TRIES = 20
SQL_IN_MAX = 5000

DHCP = "network:dhcp"
INTERFACE = "network:router_interface"
GATEWAY = "network:router_gateway"
FLOATING = "network:floatingip"
ROUTER_OWNERS = (INTERFACE, GATEWAY, FLOATING)
DISASSOCIATED: Partial[FloatingipRow] = {
    "port_id": None,
    "fixed_ip_address": None,
    "router_id": None,
}


class PortRequest(NamedTuple):
    """A request to create a service port, such as a router or DHCP port."""

    network_id: str
    owner: str
    device_id: str
    project_id: str = ""
    fixed_ips: Sequence[FixedIpRequest] | None = None
    host: str = ""
    name: str = ""
    status: str = DOWN


async def get(db: Connection, port_id: str) -> PortRow:
    """Return a port without checking access, or raise a 404 fault."""
    row = await rows.by_id(db, TABLE, port_id)
    if row is None:
        raise resource_not_found("Port", port_id)
    return row


def dhcp_hosts_of(row: PortRow) -> set[str]:
    """Return the hosts whose DHCP ports the guest of a port needs."""
    return {row["host"], row["migrating_to"], *row["former_hosts"].split()} - {""}


def rebinding_columns(row: PortRow, host: str) -> Partial[PortRow]:
    """Return the columns that bind a port to another host.

    The port is DOWN until that host wires it, unless a live migration has already done so.
    """
    if host and host == row["migrating_to"]:
        former_hosts = " ".join(sorted(dhcp_hosts_of(row) - {host}))
        return {"host": host, "migrating_to": "", "former_hosts": former_hosts}
    status = PortEvent.BOUND.value.to
    return {"host": host, "migrating_to": "", "former_hosts": "", "status": status}


async def notify_subscribers(
    db: Connection, service: Service, event: Event, *port_ids: str | None
) -> None:
    """Notify subscribed services of a port event, within the current transaction.

    Events cover changes to addresses (including floating IPs), security groups and the device.

    Raises:
        Fault: A subscriber rejected the change.
    """
    for part in chunk_ids(port_id for port_id in port_ids if port_id):
        await service.callbacks.notify(db, "port", event, part)


def chunk_ids(names: Iterable[str]) -> Iterable[list[str]]:
    """Split IDs into chunks that fit in one SQL statement."""
    all_names = list(names)
    return (all_names[at : at + SQL_IN_MAX] for at in range(0, len(all_names), SQL_IN_MAX))


async def get_addresses(db: Connection, port_ids: Iterable[str]) -> dict[str, list[FixedIp]]:
    """Return the fixed IPs of each port in their stored order, by port ID."""
    by_port: dict[str, list[FixedIp]] = {}
    for part in chunk_ids(port_ids):
        for row in await rows.filter_in(db, ADDRESSES, "port_id", part, "port_id", "position"):
            choice = FixedIp(row["subnet_id"], row["address"])
            by_port.setdefault(row["port_id"], []).append(choice)
    return by_port


async def addresses_of(db: Connection, port_id: str) -> list[FixedIp]:
    """Return the fixed IPs of one port in their stored order."""
    return (await get_addresses(db, [port_id])).get(port_id, [])


def fixed_ips_of(addresses: Iterable[FixedIp]) -> list[FixedIpRequest]:
    """Return addresses in the form of the `fixed_ips` attribute."""
    return [{"subnet_id": item.subnet_id, "ip_address": item.address} for item in addresses]


async def get_group_ids(db: Connection, port_ids: Iterable[str]) -> dict[str, list[str]]:
    """Return the security group IDs of each port, by port ID."""
    by_port: dict[str, list[str]] = {}
    for part in chunk_ids(port_ids):
        for row in await rows.filter_in(db, GROUPS, "port_id", part, "group_id"):
            by_port.setdefault(row["port_id"], []).append(row["group_id"])
    return by_port


async def get_subnets(db: Connection, network_id: str) -> list[SubnetRow]:
    """Return the subnets of a network, oldest first."""
    return await rows.filter_in(db, network.subnet, "network_id", [network_id], "created_us", "id")


async def choose_addresses(
    db: Connection, request: AddressRequest, requested: Sequence[FixedIpRequest] | None
) -> list[FixedIp]:
    """Choose free addresses for a port.

    Raises:
        Fault: 400 for an invalid request, or 409 if an address is in use or none is free.
    """
    return (await choose_addresses_bulk(db, request.network_id, [(request, requested)]))[0]


async def choose_addresses_bulk(
    db: Connection,
    network_id: str,
    requests: Sequence[tuple[AddressRequest, Sequence[FixedIpRequest] | None]],
) -> list[list[FixedIp]]:
    """Choose addresses for several ports that are created together on one network.

    Only the relevant allocations are read: the requested and EUI-64 addresses, and the lowest free
    ones.
    """
    spaces = [space_of(subnet) for subnet in await get_subnets(db, network_id)]
    explicit = {
        fixed_ip["ip_address"]
        for _, requested in requests
        for fixed_ip in requested or ()
        if "ip_address" in fixed_ip
    }
    derived = {
        format_address(eui64(space.net, request.mac), space.net)
        for space in spaces
        if space.automatic
        for request, _ in requests
    }
    quarantined = await quarantine.get_addresses(
        db, spaces, {request.port_id for request, _ in requests}
    )
    unavailable = {
        subnet_id: values | quarantined[subnet_id]
        for subnet_id, values in (await used_among(db, spaces, explicit | derived)).items()
    }
    count = sum(len(requested or ()) or 1 for _, requested in requests) + sum(
        map(len, quarantined.values())
    )
    free = [space._replace(pools=await free_in(db, space, count)) for space in spaces]
    return allocate_all(free, unavailable, requests)


async def put_addresses(db: Connection, port_id: str, choices: Sequence[FixedIp]) -> None:
    """Replace a port's addresses and quarantine those that it loses."""
    lost = ADDRESSES.c.address.not_in([fixed_ip.address for fixed_ip in choices])
    await quarantine.add_ports(db, TABLE.c.id == port_id, lost)
    await rows.delete(db, ADDRESSES, ADDRESSES.c.port_id == port_id)
    await rows.insert_all(db, ADDRESSES, address_rows(port_id, choices))


def address_rows(port_id: str, choices: Sequence[FixedIp]) -> list[AddressRow]:
    """Return the address table rows for a port."""
    return [
        {
            "subnet_id": choice.subnet_id,
            "address": choice.address,
            "packed": ipaddress.ip_address(choice.address).packed.hex(),
            "port_id": port_id,
            "position": position,
        }
        for position, choice in enumerate(choices)
    ]


async def put_groups(db: Connection, port_id: str, group_ids: Sequence[str]) -> None:
    """Replace a port's security groups."""
    await rows.delete(db, GROUPS, GROUPS.c.port_id == port_id)
    await rows.insert_all(db, GROUPS, group_rows(port_id, group_ids))


def group_rows(port_id: str, group_ids: Sequence[str]) -> list[PortGroupRow]:
    """Return the security group membership rows for a port."""
    return [{"port_id": port_id, "group_id": group_id} for group_id in group_ids]


async def mac_for(db: Connection, service: Service, network_id: str, requested: str = "") -> str:
    """Return the requested MAC, or a random one, that is unused on a network.

    Raises:
        Fault: 409 if the requested MAC is in use, or 503 if no unused MAC could be generated.
    """
    return (await macs_for(db, service, network_id, [requested]))[0]


async def macs_for(
    db: Connection, service: Service, network_id: str, requested: Sequence[str]
) -> list[str]:
    """Return unused MACs for several ports that are created together.

    An empty string in `requested` stands for a random MAC.
    """
    assigned = dict.fromkeys(range(len(requested)), "")
    for _ in range(MAC_TRIES):
        candidates = {
            at: requested[at] or f"{MAC_BASE}:{service.env.random_bytes(3).hex(':')}"
            for at, mac in assigned.items()
            if not mac
        }
        used = await _macs_among(db, network_id, set(candidates.values())) | set(assigned.values())
        for at, mac in candidates.items():
            if mac not in used:
                assigned[at] = mac
                used.add(mac)
            elif requested[at]:
                raise in_use(
                    "MacAddressInUse",
                    f"Unable to complete operation for network {network_id}. The mac address "
                    f"{mac} is in use.",
                )
        if all(assigned.values()):
            return list(assigned.values())
    raise NetworkFault(
        503,
        "MacAddressGenerationFailure",
        f"Unable to generate unique mac on network {network_id}.",
    )


async def _macs_among(db: Connection, network_id: str, macs: set[str]) -> set[str]:
    """Return the subset of `macs` that ports on a network use."""
    statement = sa.select(TABLE.c.mac_address).where(
        TABLE.c.network_id == network_id, TABLE.c.mac_address.in_(macs)
    )
    return set(await rows.fetch_values(db, statement))


def service_port_row(service: Service, request: PortRequest) -> PortRow:
    """Return the row of a new service port, with port security disabled."""
    standard = standard_row(service, request.project_id)
    return {
        **standard,
        "name": request.name,
        "network_id": request.network_id,
        "mac_address": "",
        "admin_state_up": True,
        "status": request.status,
        "device_id": request.device_id,
        "device_owner": request.owner,
        "host": request.host,
        "migrating_to": "",
        "former_hosts": "",
        "vnic_type": "normal",
        "profile": {},
        "port_security_enabled": False,
        "allowed_address_pairs": [],
        "extra_dhcp_opts": [],
        "dns_name": "",
        "dns_name_set_us": standard["created_us"],
    }


async def create(
    db: Connection, service: Service, request: PortRequest
) -> tuple[PortRow, list[FixedIp]]:
    """Create a service port and return its row and addresses.

    Raises:
        Fault: 409 if no address is available.
    """
    row = service_port_row(service, request)
    row["mac_address"] = await mac_for(db, service, request.network_id)
    address_request = AddressRequest(request.network_id, row["mac_address"], request.owner)
    choices = await choose_addresses(db, address_request, request.fixed_ips)
    await rows.insert(db, TABLE, row)
    await rows.insert_all(db, ADDRESSES, address_rows(row["id"], choices))
    return row, choices


async def update_floating_ips(
    db: Connection, columns: Partial[FloatingipRow], *conditions: sa.ColumnElement[bool]
) -> None:
    """Set `columns` on the floating IPs that match `conditions`.

    If a floating IP's router changes, the address is quarantined: it cannot be reallocated until
    the old router's host has applied the change.
    """
    table = router.floatingip
    if "router_id" in columns:
        leaving = table.c.router_id.is_distinct_from(columns["router_id"])
        await quarantine.add_floating(db, leaving, *conditions)
    await rows.update_where(db, table, columns, *conditions)


async def delete_port(db: Connection, port_id: str) -> None:
    """Delete a port and quarantine its addresses.

    Its floating IPs are disassociated and its port forwardings are deleted.
    """
    await quarantine.add_ports(db, TABLE.c.id == port_id)
    await update_floating_ips(db, DISASSOCIATED, router.floatingip.c.port_id == port_id)
    table = router.forwarding
    if await rows.delete(db, table, table.c.internal_port_id == port_id):
        await _detach_idle_floating_ips(db)
    await rows.delete(db, TABLE, TABLE.c.id == port_id)


async def release_lost_addresses(db: Connection, port_id: str, remaining: set[str]) -> None:
    """Remove floating IP associations and forwardings to a port's former addresses."""
    await update_floating_ips(
        db,
        DISASSOCIATED,
        router.floatingip.c.port_id == port_id,
        router.floatingip.c.fixed_ip_address.not_in(remaining),
    )
    table = router.forwarding
    stale = (table.c.internal_port_id == port_id, table.c.internal_ip_address.not_in(remaining))
    if await rows.delete(db, table, *stale):
        await _detach_idle_floating_ips(db)


async def _detach_idle_floating_ips(db: Connection) -> None:
    """Clear the router of floating IPs that have neither a port nor a forwarding."""
    table = router.floatingip
    await update_floating_ips(
        db,
        {"router_id": None},
        table.c.port_id.is_(None),
        table.c.router_id.is_not(None),
        table.c.id.not_in(sa.select(router.forwarding.c.floatingip_id)),
    )
