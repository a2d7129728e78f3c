"""Tables for routers, floating IPs and port forwardings."""

from __future__ import annotations

from typing import Annotated

import sqlalchemy as sa

from core.sql.table import Indexed, Name, column, define_table, reference
from networkd.tables.metadata import StandardRow, metadata
from networkd.tables.network import StaticRoute


class RouterRow(StandardRow):
    """A router. `host` is empty while the router is unscheduled."""

    admin_state_up: bool
    enable_snat: bool
    gateway_port_id: str | None
    gateway_network_id: Indexed | None
    host: Annotated[Name, column(index=True)]
    up: bool
    routes: list[StaticRoute]
    availability_zone_hints: list[str]


router = define_table("network_router", metadata, RouterRow)


class FloatingipRow(StandardRow):
    """A floating IP, and the fixed IP with which it is associated."""

    floating_network_id: Annotated[str, reference("network_network.id", index=True)]
    floating_ip_address: str
    floating_port_id: Indexed
    port_id: Indexed | None
    fixed_ip_address: str | None
    router_id: Indexed | None
    dns_name: Name
    dns_domain: Name


floatingip = define_table(
    "network_floatingip",
    metadata,
    FloatingipRow,
    sa.UniqueConstraint("floating_network_id", "floating_ip_address"),
    sa.UniqueConstraint(
        "port_id",
        "fixed_ip_address",
        "floating_network_id",
        name="uq_network_floatingip_inside",
    ),
)


class ForwardingRow(StandardRow):
    """A range of ports that a floating IP forwards to a fixed IP."""

    floatingip_id: Annotated[str, reference("network_floatingip.id", index=True)]
    protocol: str
    external_first: int
    external_last: int
    internal_port_id: Indexed
    internal_ip_address: str
    internal_first: int
    internal_last: int


forwarding = define_table("network_forwarding", metadata, ForwardingRow)
