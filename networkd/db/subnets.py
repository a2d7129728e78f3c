"""Validation and allocation of subnets.

This module does the SQL lookups, and `networkd.ipam.addresses` does the range arithmetic.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from typing import TypedDict

import sqlalchemy as sa

from core.sql import rows
from core.sql.callbacks import Event
from core.sql.database import Connection
from networkd.db import ports
from networkd.fault import NetworkFault, bad_request, in_use, invalid, resource_not_found
from networkd.ipam.addresses import (
    AUTOMATIC_MODES,
    SLAAC_PREFIX,
    FixedIp,
    Net,
    collapse_prefixes,
    eui64,
    first_free_cidr,
    first_overlap,
    first_uncovered,
    format_address,
    is_host,
    number,
    space_of,
)
from networkd.service import Service
from networkd.tables import network, port
from networkd.tables.network import StaticRoute, SubnetpoolRow, SubnetRow
from networkd.tables.port import AddressRow

TABLE = network.subnet
POOLS = network.subnetpool
AUTO_DELETE_PORT_OWNERS = (ports.DHCP,)
NAMESERVERS_MAX = 5
ROUTES_MAX = 20
PREFIXES_MAX = 1000  # Per subnet pool.
MTU_MIN = {4: 68, 6: 1280}


async def get(db: Connection, subnet_id: str) -> SubnetRow:
    """Return a subnet without checking access, or raise a 404 fault."""
    row = await rows.by_id(db, TABLE, subnet_id)
    if row is None:
        raise resource_not_found("Subnet", subnet_id)
    return row


def check_cidr(net: Net, version: int) -> None:
    """Raise a 400 fault if a CIDR cannot be used for a subnet of this IP version."""
    if net.version != version:
        raise invalid(f"ip_version {version} does not match the cidr {net}")
    if net.prefixlen == 0:
        raise invalid("0 is not allowed as CIDR prefix length")
    if net.is_multicast or net.network_address.is_multicast:
        raise invalid(f"Multicast network {net} is not allowed for subnets")
    if net.is_loopback or net.network_address.is_loopback:
        raise invalid(f"Loopback network {net} is not allowed for subnets")
    if net.version == 4 and net.network_address.is_link_local:
        raise invalid(f"Link-local network {net} is not allowed for subnets")


def check_mtu(mtu: int, version: int) -> None:
    """Raise a 409 fault if an MTU is too small for an IP version (RFC 791, RFC 8200)."""
    minimum = MTU_MIN[version]
    if mtu < minimum:
        raise in_use(
            "NetworkMTUSubnetConflict",
            f"Invalid network MTU {mtu}: a subnet of IPv{version} needs at least {minimum}.",
        )


def check_modes(net: Net, ra_mode: str | None, mode: str | None, *, dhcp: bool) -> None:
    """Raise a 400 fault if IPv6 modes conflict with each other, DHCP or the prefix."""
    if ra_mode is None and mode is None:
        return
    if net.version == 4:
        raise invalid("ipv6_ra_mode or ipv6_address_mode cannot be set when ip_version is not 6")
    if not dhcp:
        raise invalid(
            "ipv6_ra_mode or ipv6_address_mode cannot be set when enable_dhcp is set to False"
        )
    if ra_mode is not None and mode is not None and ra_mode != mode:
        raise invalid(
            f"ipv6_ra_mode set to '{ra_mode}' with ipv6_address_mode set to '{mode}' is "
            "not valid. If both attributes are set, they must be the same value"
        )
    if net.prefixlen != SLAAC_PREFIX and AUTOMATIC_MODES & {ra_mode, mode}:
        raise invalid(
            f"Invalid CIDR {net} for IPv6 address mode. OpenStack uses the EUI-64 address "
            "format, which requires the prefix to be /64"
        )


def check_gateway(net: Net, gateway: str | None) -> None:
    """Raise a 400 fault if a gateway has the wrong IP version or is not a host address."""
    if gateway is None:
        return
    if ipaddress.ip_address(gateway).version != net.version:
        raise invalid(f"gateway_ip {gateway} does not match the IP version of {net}")
    if ipaddress.ip_address(gateway) in net and not is_host(net, number(gateway)):
        raise invalid(f"Gateway is not valid on subnet {net}: {gateway}")


def check_dns_and_routes(
    net: Net, nameservers: Sequence[str], routes: Sequence[StaticRoute]
) -> None:
    """Raise a 400 fault if name servers or routes are too many or of the wrong version."""
    if len(nameservers) > NAMESERVERS_MAX:
        raise bad_request(
            "Unable to complete operation. The number of DNS nameservers exceeds the limit "
            f"{NAMESERVERS_MAX}.",
            "DNSNameServersExhausted",
        )
    if len(routes) > ROUTES_MAX:
        raise bad_request(
            "Unable to complete operation. The number of host routes exceeds the limit "
            f"{ROUTES_MAX}.",
            "HostRoutesExhausted",
        )
    for text in nameservers:
        if ipaddress.ip_address(text).version != net.version:
            raise invalid(f"name server {text} does not match the IP version of {net}")
    for route in routes:
        versions = {
            ipaddress.ip_network(route["destination"]).version,
            ipaddress.ip_address(route["nexthop"]).version,
        }
        if versions != {net.version}:
            raise invalid(f"host route {route} does not match the IP version of {net}")


async def check_no_overlap(db: Connection, network_id: str, net: Net) -> None:
    """Raise a 400 fault if a CIDR overlaps another subnet of the network."""
    others = [ipaddress.ip_network(row["cidr"]) for row in await ports.get_subnets(db, network_id)]
    if first_overlap(net, others) is not None:
        raise invalid(
            f"Requested subnet with cidr: {net} for network: {network_id} overlaps with "
            "another subnet"
        )


async def check_unused(db: Connection, row: SubnetRow) -> None:
    """Raise a 409 fault if ports use a subnet, ignoring DHCP and EUI-64 addresses."""
    table, addresses = port.port, ports.ADDRESSES
    conditions = [
        addresses.c.subnet_id == row["id"],
        table.c.device_owner.not_in(AUTO_DELETE_PORT_OWNERS),
    ]
    if space_of(row).automatic:
        conditions.append(table.c.device_owner.in_(ports.ROUTER_OWNERS))
    statement = (
        sa.select(table.c.id).join(addresses, addresses.c.port_id == table.c.id).where(*conditions)
    )
    if (await db.execute(statement.limit(1))).first() is not None:
        raise in_use(
            "SubnetInUse",
            f"Unable to complete operation on subnet {row['id']}: One or more ports have an "
            "IP allocation from this subnet.",
        )


async def check_gateway_free(db: Connection, row: SubnetRow) -> None:
    """Raise a 409 fault if a router interface uses a subnet's gateway address."""
    table, addresses = port.port, ports.ADDRESSES
    statement = (
        sa.select(table.c.id)
        .join(addresses, addresses.c.port_id == table.c.id)
        .where(
            addresses.c.subnet_id == row["id"],
            addresses.c.address == row["gateway_ip"],
            table.c.device_owner == ports.INTERFACE,
        )
    )
    port_id = (await db.execute(statement)).scalar()
    if port_id is not None:
        raise in_use(
            "GatewayIpInUse",
            f"Current gateway ip {row['gateway_ip']} already in use by port {port_id}. Unable "
            "to update.",
        )


async def add_automatic_addresses(db: Connection, service: Service, row: SubnetRow) -> None:
    """Add EUI-64 addresses in a new autoconfigured subnet to the existing ports."""
    space = space_of(row)
    if not space.automatic:
        return
    table = port.port
    statement = sa.select(table).where(
        table.c.network_id == row["network_id"], table.c.device_owner.not_in(ports.ROUTER_OWNERS)
    )
    port_rows = await rows.fetch_all(db, statement)
    current = await ports.get_addresses(db, [port_row["id"] for port_row in port_rows])
    added: list[AddressRow] = []
    for port_row in port_rows:
        address = format_address(eui64(space.net, port_row["mac_address"]), space.net)
        with_new = [*current.get(port_row["id"], ()), FixedIp(row["id"], address)]
        added.append(ports.address_rows(port_row["id"], with_new)[-1])
    await rows.insert_all(db, ports.ADDRESSES, added)
    await ports.notify_subscribers(
        db, service, Event.AFTER_UPDATE, *(port_row["id"] for port_row in port_rows)
    )


async def remove(db: Connection, service: Service, row: SubnetRow) -> None:
    """Delete a subnet together with the automatic addresses that ports have in it.

    Raises:
        Fault: 409 if other addresses are in use.
    """
    await check_unused(db, row)
    table = ports.ADDRESSES
    statement = sa.select(table.c.port_id).where(table.c.subnet_id == row["id"])
    port_ids = await rows.fetch_values(db, statement)
    # The deletion cascades to the subnet's addresses.
    await rows.delete(db, TABLE, TABLE.c.id == row["id"])
    await ports.notify_subscribers(db, service, Event.AFTER_UPDATE, *port_ids)


# Subnet pools.


class PoolRequest(TypedDict):
    """The values of a new subnet that determine its allocation from a pool."""

    project_id: str
    cidr: str | None
    prefixlen: int | None
    subnetpool_id: str | None
    use_default_subnetpool: bool


async def get_pool(db: Connection, values: PoolRequest, version: int) -> SubnetpoolRow | None:
    """Return the pool from which a new subnet is allocated, or None.

    Raises:
        Fault: 400 for conflicting options, a missing default pool or the wrong IP version, or 404
            if the pool is not found.
    """
    name = values.get("subnetpool_id")
    if values.get("use_default_subnetpool"):
        if name or values.get("cidr"):
            raise bad_request("subnetpool_id and use_default_subnetpool cannot both be specified")
        default_pools = await rows.filter_by(db, POOLS, is_default=True, ip_version=version)
        if not default_pools:
            raise bad_request(f"No default subnetpool found for IPv{version}")
        return default_pools[0]
    if name is None:
        return None
    row = await rows.by_id(db, POOLS, name)
    if row is None:
        raise NetworkFault(404, "SubnetPoolNotFound", f"Subnet pool {name} could not be found.")
    if row["ip_version"] != version:
        raise bad_request(
            "Cannot allocate requested subnet from the available set of prefixes: wrong version"
        )
    return row


async def get_pool_subnets(db: Connection, pool_id: str) -> list[SubnetRow]:
    """Return the subnets that are allocated from a pool."""
    return await rows.filter_by(db, TABLE, subnetpool_id=pool_id)


async def allocate_from_pool(db: Connection, pool: SubnetpoolRow, values: PoolRequest) -> str:
    """Return the requested CIDR, or the lowest free one, from a subnet pool.

    Raises:
        Fault: 400 for a disallowed prefix length, or 409 if the range is unavailable or the pool
            quota is exceeded.
    """
    allocated = await get_pool_subnets(db, pool["id"])
    requested_cidr = values.get("cidr")
    length = values.get("prefixlen")
    if requested_cidr is not None:
        length = ipaddress.ip_network(requested_cidr).prefixlen
    length = pool["default_prefixlen"] if length is None else length
    check_length(pool, length)
    _check_quota(pool, allocated, values["project_id"], length)
    used_cidrs = [row["cidr"] for row in allocated]
    if requested_cidr is None:
        free_cidr = first_free_cidr(pool["prefixes"], used_cidrs, length)
        if free_cidr is None:
            raise _allocation_error(f"Insufficient prefix space to allocate subnet size /{length}")
        return free_cidr
    clash = first_overlap(
        ipaddress.ip_network(requested_cidr), map(ipaddress.ip_network, used_cidrs)
    )
    if clash is not None or first_uncovered([requested_cidr], pool["prefixes"]):
        raise _allocation_error(
            "Cannot allocate requested subnet from the available set of prefixes"
        )
    return requested_cidr


def _allocation_error(reason: str) -> NetworkFault:
    return NetworkFault(409, "SubnetAllocationError", f"Failed to allocate subnet: {reason}.")


def check_length(pool: SubnetpoolRow, length: int) -> None:
    """Raise a 400 fault if a prefix length is outside a pool's bounds."""
    if length < pool["min_prefixlen"]:
        raise bad_request(
            f"Unable to allocate subnet with prefix length {length}, minimum allowed prefix "
            f"is {pool['min_prefixlen']}.",
            "MinPrefixSubnetAllocationError",
        )
    if length > pool["max_prefixlen"]:
        raise bad_request(
            f"Unable to allocate subnet with prefix length {length}, maximum allowed prefix "
            f"is {pool['max_prefixlen']}.",
            "MaxPrefixSubnetAllocationError",
        )


def _check_quota(
    pool: SubnetpoolRow, allocated: list[SubnetRow], project_id: str, length: int
) -> None:
    if pool["default_quota"] is None:
        return
    # The quota counts addresses for IPv4 and /64 networks for IPv6.
    unit = 32 if pool["ip_version"] == 4 else 64

    def size(bits: int) -> int:
        return 1 << max(0, unit - bits)

    used = sum(
        size(ipaddress.ip_network(row["cidr"]).prefixlen)
        for row in allocated
        if row["project_id"] == project_id
    )
    if used + size(length) > pool["default_quota"]:
        raise NetworkFault(
            409, "SubnetPoolQuotaExceeded", "Per-project subnet pool prefix quota exceeded."
        )


def check_prefixes(pool: SubnetpoolRow) -> list[str]:
    """Return a pool's prefixes in compacted form.

    Raises:
        Fault: 400 if the prefixes are empty, too many or of mixed versions, or if the length bounds
            are invalid.
    """
    if len(pool["prefixes"]) > PREFIXES_MAX:
        raise bad_request(f"A subnet pool can have at most {PREFIXES_MAX} prefixes.")
    nets = [ipaddress.ip_network(prefix) for prefix in pool["prefixes"]]
    if not nets:
        raise bad_request("Empty subnet pool prefix list.", "EmptySubnetPoolPrefixList")
    if len({net.version for net in nets}) > 1:
        raise bad_request(
            "Cannot mix IPv4 and IPv6 prefixes in a subnet pool.", "PrefixVersionMismatch"
        )
    minimum, maximum = pool["min_prefixlen"], pool["max_prefixlen"]
    default = pool["default_prefixlen"]
    if not 0 <= minimum <= default <= maximum <= nets[0].max_prefixlen:
        raise bad_request(
            f"Illegal prefix bounds: min_prefixlen={minimum}, default_prefixlen={default}, "
            f"max_prefixlen={maximum}.",
            "IllegalSubnetPoolPrefixBounds",
        )
    return collapse_prefixes(str(net) for net in nets)
