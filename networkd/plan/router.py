"""Plan of a router: its namespace, interfaces, addresses, routes and rules. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import ip_address, ip_network

import msgspec

from networkd.contract import Network, Route, Router, RouterPort
from networkd.plan import names, nat, reverse_path, values
from networkd.plan.host_config import HostConfig
from networkd.plan.network import METADATA, bridge_veth, mtu
from networkd.plan.plan import VETH, Link, Namespace, Path

DEFAULT = {4: "0.0.0.0/0", 6: "::/0"}
SETTINGS = {
    "ipv4/ip_forward": "1",
    "ipv4/conf/all/rp_filter": "0",
    "ipv4/conf/default/rp_filter": "0",
    "ipv4/conf/all/send_redirects": "0",
    "ipv4/conf/default/send_redirects": "0",
    "ipv4/conf/all/arp_ignore": "1",
    "ipv4/conf/all/arp_announce": "2",
    "ipv6/conf/all/forwarding": "1",
    "ipv6/conf/all/accept_ra": "0",
    "ipv6/conf/default/accept_ra": "0",
}


def all_ports(router: Router) -> list[RouterPort]:
    """Return a router's ports, including the gateway port."""
    return [*router.ports, *([router.gateway] if router.gateway else [])]


def host_links(router: Router, networks: dict[str, Network]) -> dict[str, Link]:
    """Return the bridge-side veths of a router's ports. Bad values raise ValueError."""
    veths = [
        bridge_veth(networks[router_port.network_id], router_port.port_id, router.id, up=router.up)
        for router_port in all_ports(router)
        if router_port.network_id in networks
    ]
    return {link.name: link for link in veths}


def _link(
    router_port: RouterPort, router: Router, network: Network, host_config: HostConfig
) -> Link:
    return Link(
        names.namespace_veth(router_port.port_id),
        VETH,
        mtu(network),
        owner=router.id,
        mac=values.mac(router_port.mac),
        up=router.up,
        peer=names.bridge_veth(router_port.port_id),
        peer_space=host_config.host_space,
    )


def _addresses(router_port: RouterPort) -> frozenset[str]:
    return frozenset(
        values.interface(f"{address}/{length}") for address, length in router_port.addresses
    )


def extra_addresses(router: Router) -> frozenset[str]:
    """Return the floating and forwarded addresses that the gateway port also carries."""
    external = {values.address(floating_ip.outside) for floating_ip in router.floating}
    external |= {values.address(forwarding.outside) for forwarding in router.forwardings}
    gateway_addresses = (
        {values.address(address) for address, _ in router.gateway.addresses}
        if router.gateway
        else set()
    )
    return frozenset(
        f"{address}/{ip_address(address).max_prefixlen}" for address in external - gateway_addresses
    )


def _is_on_link(address: str, router_port: RouterPort) -> bool:
    """Return True if an address is in one of a router port's subnets."""
    return any(
        ip_address(address) in ip_network(f"{port_address}/{length}", strict=False)
        for port_address, length in router_port.addresses
    )


def check(route: Route) -> None:
    """Raise ValueError if a route is malformed or mixes IP versions."""
    if values.version(values.cidr(route.destination)) != values.version(route.nexthop):
        raise ValueError(
            f"destination {route.destination} and next hop {route.nexthop} have different IP "
            "versions"
        )


def _extra_routes(router: Router) -> dict[str, list[Path]]:
    """Return the paths of extra routes by destination, omitting unreachable next hops."""
    by_destination: dict[str, list[Path]] = {}
    for route in router.routes:
        destination, via = values.cidr(route.destination), values.address(route.nexthop)
        egress_port = next(
            (router_port for router_port in all_ports(router) if _is_on_link(via, router_port)),
            None,
        )
        if egress_port is not None:
            path = Path(destination, via, names.namespace_veth(egress_port.port_id))
            by_destination.setdefault(destination, []).append(path)
    return by_destination


def paths(router: Router) -> Iterator[Path]:
    """Yield a router's extra routes, and its default routes unless they are overridden.

    An extra route to an attached subnet (through a firewall, for example) is installed as the
    subnet's two halves. The halves take precedence over the connected route without replacing it.
    The connected route still resolves the next hop, and applies again when the extra route is
    removed.
    """
    extra = _extra_routes(router)
    attached = {
        values.cidr(f"{address}/{bits}")
        for router_port in all_ports(router)
        for address, bits in router_port.addresses
    }
    for destination in attached & extra.keys():
        network = ip_network(destination)
        if network.prefixlen < network.max_prefixlen:
            next_hops = extra.pop(destination)
            for half in map(str, network.subnets()):
                halves = [
                    msgspec.structs.replace(hop, destination=half, on_link=True)
                    for hop in next_hops
                ]
                extra.setdefault(half, halves)
    for next_hops in extra.values():
        yield from next_hops
    if router.gateway:
        hop_by_version = {
            values.version(text): values.address(text) for text in router.gateway_addresses[::-1]
        }
        for version, via in hop_by_version.items():
            if DEFAULT[version] not in extra:
                device = names.namespace_veth(router.gateway.port_id)
                yield Path(
                    DEFAULT[version], via, device, on_link=not _is_on_link(via, router.gateway)
                )


def namespace(router: Router, networks: dict[str, Network], host_config: HostConfig) -> Namespace:
    """Return a router's namespace, omitting ports on networks that this host lacks.

    Raises:
        ValueError: An ID, address or rule is invalid.
    """
    links: dict[str, Link] = {}
    addresses: dict[str, frozenset[str]] = {"lo": frozenset({METADATA})}
    router_ports = [
        candidate for candidate in all_ports(router) if candidate.network_id in networks
    ]
    for router_port in router_ports:
        link = _link(router_port, router, networks[router_port.network_id], host_config)
        links[link.name] = link
        addresses[link.name] = _addresses(router_port)
    if router.gateway in router_ports and router.gateway is not None:
        addresses[names.namespace_veth(router.gateway.port_id)] |= extra_addresses(router)
    return Namespace(
        names.router_namespace(host_config.host_space, router.id),
        owner=router.id,
        links=links,
        addresses=addresses,
        paths=frozenset(path for path in paths(router) if path.link in links),
        settings=SETTINGS,
        tables=(nat.table(router, reverse_path.lines(router_ports, networks)),),
    )
