"""Plan of a load balancer's namespace, which follows from its ports on this host. Pure.

On the bridge, a load balancer's port is a guest port: it has a tap's name, port security and
connection limits. The interface is a veth that leads to the namespace. The namespace's firewall
allows new connections only to the attached subnets and to the subnets behind their routers.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import ip_address, ip_network

from networkd.contract import BALANCER_OWNER, Network, Port, Subnet
from networkd.plan import names, network, values
from networkd.plan.host_config import HostConfig
from networkd.plan.plan import VETH, Link, Namespace, Path, Table
from networkd.plan.port_security import nft_operand

SETTINGS = network.SETTINGS | {
    # A client in a member subnet reaches the VIP through a router, on the VIP's interface.
    "ipv4/conf/all/rp_filter": "2",
    # Several ports can be on one network.
    "ipv4/conf/all/arp_ignore": "1",
    "ipv4/conf/all/arp_announce": "2",
    "ipv4/tcp_tw_reuse": "1",
}
LINK_LOCAL = ("169.254.0.0/16", "fe80::/10")
DEFAULT_ROUTES = {4: "0.0.0.0/0", 6: "::/0"}
OUTPUT_CHAIN = """chain output { type filter hook output priority 0; policy accept;
  jump sources
  tcp flags & (syn | ack) == syn goto members
  meta l4proto != { tcp, icmp, ipv6-icmp } drop
}"""


def namespace(
    balancer_id: str, ports: Sequence[Port], networks: Mapping[str, Network], config: HostConfig
) -> Namespace:
    """Return the namespace of a load balancer. Bad values raise ValueError or KeyError."""
    links: dict[str, Link] = {}
    addresses: dict[str, frozenset[str]] = {}
    attached: dict[str, tuple[Subnet, str]] = {}  # Each subnet and its interface, by CIDR.
    denied = list(LINK_LOCAL)
    foreign: list[str] = []  # The interfaces in other projects' networks.
    # The VIP port is first, so it takes priority for subnets and routes.
    for port in sorted(ports, key=lambda port: (port.owner != BALANCER_OWNER, port.id)):
        net, device = networks[port.network_id], names.namespace_veth(port.id)
        links[device] = Link(
            device,
            VETH,
            network.mtu(net),
            owner=balancer_id,
            mac=values.mac(port.mac),
            peer=names.tap(port.id),
            peer_space=config.host_space,
        )
        subnets = {subnet.id: subnet for subnet in net.subnets}
        addresses[device] = frozenset()
        for fixed_ip in port.addresses:
            subnet = subnets[fixed_ip.subnet_id]
            if attached.setdefault(values.cidr(subnet.cidr), (subnet, device))[1] == device:
                prefixed = f"{fixed_ip.address}/{values.length(subnet.cidr)}"
                addresses[device] |= {values.interface(prefixed)}
        if net.project_id != port.project_id:
            foreign.append(device)
        if net.kind == "flat":  # The gateway of a physical network may be a host.
            gateways = (subnet.gateway for subnet in net.subnets)
            denied += filter(None, (*gateways, *net.peers, config.tunnel_address))
    paths: dict[str, Path] = {}
    for subnet, device in attached.values():
        for path in _paths(subnet, device):
            if path.destination not in attached:
                paths.setdefault(path.destination, path)
    routed = [cidr for subnet, _ in attached.values() for cidr in subnet.routed_cidrs]
    return Namespace(
        names.balancer_namespace(config.host_space, balancer_id),
        owner=balancer_id,
        links=links,
        addresses=addresses,
        paths=frozenset(paths.values()),
        settings=SETTINGS,
        tables=(_firewall([*attached, *routed], denied, _source_rules(addresses, foreign)),),
    )


def _paths(subnet: Subnet, device: str) -> Iterator[Path]:
    """Yield a subnet's host routes, and the routes through its gateway."""
    cidr = ip_network(subnet.cidr)
    for route in subnet.routes:
        if ip_address(route.nexthop) in cidr:
            yield Path(values.cidr(route.destination), values.address(route.nexthop), device)
    if subnet.gateway:
        gateway = values.address(subnet.gateway)
        is_off_subnet = ip_address(gateway) not in cidr and not ip_address(gateway).is_link_local
        for destination in (DEFAULT_ROUTES[cidr.version], *subnet.routed_cidrs):
            yield Path(values.cidr(destination), gateway, device, on_link=is_off_subnet)


def _source_rules(addresses: Mapping[str, frozenset[str]], devices: Sequence[str]) -> Iterator[str]:
    """Yield rules that stop each of `devices` from sending with another interface's address.

    The ports may lack port security. The owner could otherwise spoof an address of its choice on a
    shared network, by sending an echo request with a forged source to the VIP.
    """
    for device in devices:
        others = {item for name in addresses.keys() - {device} for item in addresses[name]}
        for version, header in ((4, "ip"), (6, "ip6")):
            if merged := values.collapsed((item.partition("/")[0] for item in others), version):
                yield f'oifname "{device}" {header} saddr {nft_operand(merged)} drop'


def _firewall(allowed: Sequence[str], denied: Sequence[str], source_rules: Iterable[str]) -> Table:
    lines = ["chain sources {", *source_rules, "}", "chain members {", 'oifname "lo" drop']
    for cidrs, verdict in ((denied, "drop"), (allowed, "accept")):
        for version, header in ((4, "ip"), (6, "ip6")):
            if merged := values.collapsed(cidrs, version):
                lines.append(f"{header} daddr {nft_operand(merged)} {verdict}")
    return Table("inet", "rs_balancer", "\n".join([*lines, "drop", "}", OUTPUT_CHAIN]))
