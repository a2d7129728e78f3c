"""A router's advertisements (RFC 4861): a dnsmasq in its namespace that does nothing else. Pure.

The router advertises, not the network's DHCP, because an advertisement's sender is the default gateway. So of several routers on a
network only the one speaks that has the address which the subnet names as its gateway. With addresses by
DHCP dnsmasq would also answer DHCP here, so the router's rules keep such requests from it.
"""

from __future__ import annotations

from ipaddress import ip_network

from networkd.contract import Network, Router, RouterPort, Subnet
from networkd.plan import names, values
from networkd.plan.plan import Service

MTU_MIN = 1280  # of version 6 (RFC 8200 section 5); dnsmasq refuses less
MODES = {"slaac": "ra-only", "dhcpv6-stateless": "ra-stateless", "dhcpv6-stateful": "static"}


def _leads(leg: RouterPort, subnet: Subnet) -> bool:
    """The leg is the subnet's gateway."""
    own = {values.address(address) for address, _ in leg.addresses}
    return bool(subnet.gateway) and values.address(subnet.gateway) in own


def service(router: Router, networks: dict[str, Network], space: str) -> Service | None:
    """The advertisements of a router's legs; None when no subnet wants any. Raises ValueError."""
    lines: list[str] = []
    for leg in router.ports:
        network = networks.get(leg.network_id)
        if network is None:
            continue
        found = [
            f"dhcp-range={parsed.network_address},{MODES[subnet.ipv6_ra_mode]},{max(parsed.prefixlen, 64)},1800s"
            for subnet in network.subnets
            if subnet.ipv6_ra_mode in MODES and _leads(leg, subnet)
            for parsed in [ip_network(subnet.cidr)]
            if parsed.version == 6
        ]
        if found:
            device = names.inner(leg.port_id)
            servers = [
                f"[{values.address(one)}]"
                for subnet in network.subnets
                if subnet.ipv6_ra_mode in MODES and _leads(leg, subnet)
                for one in subnet.nameservers
            ]
            if servers:  # RFC 8106; whoever asks DHCP is told there as well
                lines.append(f"dhcp-option=tag:{device},option6:dns-server,{','.join(servers)}")
            lines += [
                f"interface={device}",
                f"ra-param={device},mtu:{max(int(network.mtu), MTU_MIN)},10,1800",
                *found,
            ]
    if not lines:
        return None
    return Service(router.id, space, ("port=0", "enable-ra", *lines), {})
