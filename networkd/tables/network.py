"""Tables for networks, subnets and subnet pools."""

from __future__ import annotations

from typing import Annotated, TypedDict

from core.api.validation import closed
from core.sql.table import Indexed, Name, column, define_table, reference
from networkd.fields import Address, Cidr
from networkd.tables.metadata import StandardRow, metadata


@closed
class AllocationPool(TypedDict):
    """An inclusive range of addresses that ports get automatically."""

    start: Address
    end: Address


@closed
class StaticRoute(TypedDict):
    """A host route of a subnet, or an extra route of a router."""

    destination: Cidr
    nexthop: Address


class NetworkRow(StandardRow):
    """A network. `number` is its VXLAN ID."""

    admin_state_up: bool
    shared: bool
    external: bool
    is_default: bool
    port_security_enabled: bool
    mtu: int
    kind: str
    physical: Name
    number: Annotated[int | None, column(unique=True)]
    dns_domain: Name
    availability_zone_hints: list[str]


network = define_table("network_network", metadata, NetworkRow)


class SubnetRow(StandardRow):
    """An address range of a network."""

    network_id: Annotated[str, reference("network_network.id", index=True)]
    ip_version: int
    cidr: str
    gateway_ip: str | None
    enable_dhcp: bool
    ipv6_ra_mode: str | None
    ipv6_address_mode: str | None
    subnetpool_id: Indexed | None
    allocation_pools: list[AllocationPool]
    dns_nameservers: list[str]
    host_routes: list[StaticRoute]
    service_types: list[str]


subnet = define_table("network_subnet", metadata, SubnetRow)


class SubnetpoolRow(StandardRow):
    """A pool of prefixes from which subnets are allocated."""

    ip_version: int
    prefixes: list[str]
    min_prefixlen: int
    max_prefixlen: int
    default_prefixlen: int
    default_quota: int | None
    shared: bool
    is_default: bool


subnetpool = define_table("network_subnetpool", metadata, SubnetpoolRow)
