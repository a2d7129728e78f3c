"""IPv6 router advertisements (RFC 4861), sent by a dnsmasq in the router's namespace. Pure.

The router advertises instead of the network's DHCP server, because the sender becomes the default
gateway. If a network has several routers, only the one with the subnet's gateway address
advertises. With stateful DHCPv6, this dnsmasq would also answer DHCP requests, so the router's
rules block them.
"""

from __future__ import annotations

from ipaddress import ip_network

from networkd.contract import Network, Router, RouterPort, Subnet
from networkd.plan import names, values
from networkd.plan.plan import Service

MTU_MIN = 1280  # Minimum IPv6 MTU (RFC 8200 section 5). dnsmasq rejects lower values.
MODES = {"slaac": "ra-only", "dhcpv6-stateless": "ra-stateless", "dhcpv6-stateful": "static"}


def _is_gateway(router_port: RouterPort, subnet: Subnet) -> bool:
    """Return True if a router port has the subnet's gateway address."""
    addresses = {values.address(address) for address, _ in router_port.addresses}
    return bool(subnet.gateway) and values.address(subnet.gateway) in addresses


def service(router: Router, networks: dict[str, Network], space: str) -> Service | None:
    """Return a router's advertisement service, or None if no subnet needs one.

    Raises:
        ValueError: An ID or address is invalid.
    """
    lines: list[str] = []
    for router_port in router.ports:
        network = networks.get(router_port.network_id)
        if network is None:
            continue
        ranges = [
            (
                f"dhcp-range={parsed.network_address},{MODES[subnet.ipv6_ra_mode]},"
                f"{max(parsed.prefixlen, 64)},1800s"
            )
            for subnet in network.subnets
            if subnet.ipv6_ra_mode in MODES and _is_gateway(router_port, subnet)
            for parsed in [ip_network(subnet.cidr)]
            if parsed.version == 6
        ]
        if ranges:
            device = names.namespace_veth(router_port.port_id)
            servers = [
                f"[{values.address(server)}]"
                for subnet in network.subnets
                if subnet.ipv6_ra_mode in MODES and _is_gateway(router_port, subnet)
                for server in subnet.nameservers
            ]
            if servers:  # RFC 8106. DHCP clients also get the name servers through DHCP.
                lines.append(f"dhcp-option=tag:{device},option6:dns-server,{','.join(servers)}")
            lines += [
                f"interface={device}",
                f"ra-param={device},mtu:{max(int(network.mtu), MTU_MIN)},10,1800",
                *ranges,
            ]
    if not lines:
        return None
    return Service(router.id, space, ("port=0", "enable-ra", *lines), {})
