"""The `[network]` table, which configures the network agent of one host. Pure."""

from __future__ import annotations

from ipaddress import ip_address
from typing import Annotated

import msgspec
from msgspec import Meta

TUNNEL_PORT = 4789  # RFC 7348
Interface = Annotated[str, Meta(pattern=r"^([A-Za-z0-9][A-Za-z0-9_.-]{0,14})?\Z")]


class NetworkSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """NAT, bridges and tunnels of this host's guest networks."""

    nat: Annotated[
        bool,
        Meta(
            description="Give guests outbound access through this machine's address. "
            "`ringstack nat on` sets this without a restart."
        ),
    ] = False
    name_servers: Annotated[
        tuple[str, ...],
        Meta(description="The DNS servers of guests behind NAT. Empty means the machine's own."),
    ] = ()
    bridges: Annotated[
        dict[str, Interface],
        Meta(
            description="The bridge for each physical network that leaves this machine, such as "
            '`{public = "br-ex"}`.'
        ),
    ] = {}
    tunnel_address: Annotated[
        str,
        Meta(
            description="The IP address of this host's VXLAN tunnels, which are not encrypted. "
            "Empty means the address in `cluster_listen`."
        ),
    ] = ""
    tunnel_device: Annotated[
        Interface,
        Meta(description="The interface for tunnel traffic. Empty leaves the choice to routing."),
    ] = ""
    tunnel_port: Annotated[
        int, Meta(ge=1, le=65_535, description="The UDP port of the tunnels.")
    ] = TUNNEL_PORT
    tunnel_mtu: Annotated[
        int,
        Meta(
            ge=0,
            le=65_535,
            description="The path MTU between hosts. 0 means the MTU of their interfaces.",
        ),
    ] = 0

    def __post_init__(self) -> None:
        addresses = {"tunnel_address": (self.tunnel_address,), "name_servers": self.name_servers}
        for name, values in addresses.items():
            for value in filter(None, values):
                try:
                    ip_address(value)
                except ValueError:
                    raise ValueError(f"{name} has the invalid IP address {value[:80]!r}") from None
