"""Tables for networks, subnets and subnet pools."""

from __future__ import annotations

from typing import Annotated, Any

from core.sql.table import Indexed, Name, column, define_table, reference
from networkd.tables.metadata import StandardRow, metadata


class NetworkRow(StandardRow):
    """A row of `network_network`."""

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
    availability_zone_hints: Any


network = define_table("network_network", metadata, NetworkRow)


class SubnetRow(StandardRow):
    """A row of `network_subnet`."""

    network_id: Annotated[str, reference("network_network.id", index=True)]
    ip_version: int
    cidr: str
    gateway_ip: str | None
    enable_dhcp: bool
    ipv6_ra_mode: str | None
    ipv6_address_mode: str | None
    subnetpool_id: Indexed | None
    allocation_pools: Any
    dns_nameservers: Any
    host_routes: Any
    service_types: Any


subnet = define_table("network_subnet", metadata, SubnetRow)


class SubnetpoolRow(StandardRow):
    """A row of `network_subnetpool`."""

    ip_version: int
    prefixes: Any
    min_prefixlen: int
    max_prefixlen: int
    default_prefixlen: int
    default_quota: int | None
    shared: bool
    is_default: bool


subnetpool = define_table("network_subnetpool", metadata, SubnetpoolRow)
