"""Plan of one network on a host: its bridge, its uplink and its DHCP namespace. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import ip_address, ip_network

from networkd.contract import BALANCER_OWNERS, Network, Port, is_guest
from networkd.plan import metadata_limits, names, values
from networkd.plan.host_config import HostConfig
from networkd.plan.plan import BRIDGE, TAP, VETH, VXLAN, Link, Namespace, Path

METADATA = "169.254.169.254/32"
# Settings for a namespace that never forwards and ignores router advertisements.
SETTINGS = {
    "ipv4/ip_forward": "0",
    "ipv6/conf/all/accept_ra": "0",
    "ipv6/conf/default/accept_ra": "0",
    "ipv6/conf/all/autoconf": "0",
    "ipv6/conf/default/autoconf": "0",
}
# ARP requests must not name an inherited address, or the guests of its own host would switch to it.
INHERITED_SETTINGS = {"ipv4/conf/all/arp_announce": "2"}
# All guests share one fragment reassembly buffer. With 4 MiB and 30 s, one guest filled it at 155
# incomplete packets per second.
FRAGMENTS_BYTES, FRAGMENTS_S = str(256 << 20), "2"
HOST_SETTINGS = {
    "ipv4/ipfrag_high_thresh": FRAGMENTS_BYTES,
    "ipv4/ipfrag_time": FRAGMENTS_S,
    "netfilter/nf_conntrack_frag6_high_thresh": FRAGMENTS_BYTES,
    "netfilter/nf_conntrack_frag6_timeout": FRAGMENTS_S,
    "bridge/bridge-nf-call-iptables": "1",
    "bridge/bridge-nf-call-ip6tables": "1",
    "bridge/bridge-nf-call-arptables": "0",
    "bridge/bridge-nf-filter-vlan-tagged": "0",
    "ipv4/ip_forward": "0",
    "ipv6/conf/all/disable_ipv6": "1",
    "ipv6/conf/default/disable_ipv6": "1",
    "ipv6/conf/lo/disable_ipv6": "0",
}


def mtu(network: Network) -> int:
    """Return the network's MTU, raising ValueError if it is out of range."""
    if not 68 <= network.mtu <= 65_535:
        raise ValueError(f"{network.mtu} is not a valid MTU")
    return network.mtu


def bridge(network: Network) -> Link:
    """Return the bridge of a network."""
    return Link(names.bridge(network.id), BRIDGE, mtu(network), owner=network.id, up=network.up)


def tap(network: Network, port: Port) -> Link:
    """Return the tap of a guest port, which is down if the port is.

    For a load balancer's port, it is the bridge-side end of a veth pair.
    """
    return Link(
        names.tap(port.id),
        VETH if port.owner in BALANCER_OWNERS else TAP,
        mtu(network),
        owner=port.id,
        master=names.bridge(network.id),
        up=port.up,
    )


def bridge_veth(network: Network, port_id: str, owner: str, *, up: bool = True) -> Link:
    """Return the bridge-side veth of a router or DHCP port."""
    return Link(
        names.bridge_veth(port_id),
        VETH,
        mtu(network),
        owner=owner,
        master=names.bridge(network.id),
        up=up,
    )


def tunnel(network: Network, host_config: HostConfig) -> tuple[Link, frozenset[str]] | None:
    """Return a network's VXLAN device and flood peers, or None if it has no tunnel."""
    if network.kind != "vxlan" or not host_config.tunnel_address:
        return None
    if not 1 <= network.number < 1 << 24:
        raise ValueError(f"{network.number} is not a valid VXLAN ID")
    local = values.address(host_config.tunnel_address)
    link = Link(
        names.vxlan(network.id),
        VXLAN,
        mtu(network),
        owner=network.id,
        master=names.bridge(network.id),
        number=network.number,
        local=local,
        device=values.device(host_config.tunnel_device) if host_config.tunnel_device else "",
        port=host_config.tunnel_port,
    )
    return link, frozenset(values.address(peer) for peer in network.peers) - {local}


def uplink(network: Network, host_config: HostConfig) -> tuple[Link, Link, frozenset[str]] | None:
    """Return a flat network's bridge-side veth, machine-side veth and machine addresses.

    Return None for other network types.
    """
    if network.kind != "flat":
        return None
    bridge_end_name = names.uplink_veth(network.physical)
    machine_bridge = host_config.bridges.get(network.physical, "")
    bridge_end = Link(
        bridge_end_name, VETH, mtu(network), owner=network.id, master=names.bridge(network.id)
    )
    machine_end = Link(
        names.machine_veth(host_config.host_space, network.physical),
        VETH,
        mtu(network),
        owner=network.id,
        master=values.device(machine_bridge) if machine_bridge else "",
        peer=bridge_end_name,
        peer_space=host_config.host_space,
    )
    addresses = (
        frozenset() if machine_bridge or not network.external else frozenset(_gateways(network))
    )
    return bridge_end, machine_end, addresses


def _gateways(network: Network) -> Iterator[str]:
    for subnet in network.subnets:
        if subnet.gateway:
            yield values.interface(f"{subnet.gateway}/{ip_network(subnet.cidr).prefixlen}")


def dhcp_port(network: Network) -> Port | None:
    """Return the network's DHCP port on this host, or None."""
    return next((port for port in network.ports if port.id == network.dhcp_port), None)


def service_namespace(network: Network, host_config: HostConfig) -> Namespace | None:
    """Return the namespace for DHCP, DNS and metadata, or None without a DHCP port.

    Raises:
        ValueError: An ID, address or MTU is invalid.
    """
    port = dhcp_port(network)
    if port is None:
        return None
    name = names.network_namespace(host_config.host_space, network.id)
    device = names.namespace_veth(port.id)
    lengths = {subnet.id: ip_network(subnet.cidr).prefixlen for subnet in network.subnets}
    link = Link(
        device,
        VETH,
        mtu(network),
        owner=port.id,
        mac=values.mac(port.mac),
        up=port.up,
        peer=names.bridge_veth(port.id),
        peer_space=host_config.host_space,
    )
    port_addresses = frozenset(
        values.interface(f"{fixed_ip.address}/{lengths[fixed_ip.subnet_id]}")
        for fixed_ip in port.addresses
        if fixed_ip.subnet_id in lengths
    )
    inherited = frozenset(f"{address}/32" for address in inherited_addresses(network))
    return Namespace(
        name,
        owner=network.id,
        links={device: link},
        addresses={device: port_addresses, "lo": inherited | {METADATA}},
        paths=frozenset(_default_route(network, port, device)),
        settings=SETTINGS | INHERITED_SETTINGS if inherited else SETTINGS,
        tables=(metadata_limits.table(),),
    )


def inherited_addresses(network: Network) -> Iterator[str]:
    """Yield the IPv4 addresses of the DHCP ports on the former hosts of live-migrated guests.

    A guest uses such an address for DNS and metadata until it renews its lease. All DHCP ports of a
    network give the same answers, so this host answers too, in case the former host is off.
    """
    if (local_port := dhcp_port(network)) is None:
        return
    former_hosts = {
        name
        for port in network.ports
        if is_guest(port, local_port.host)
        for name in port.former_hosts
    }
    for port in network.ports:
        if port.owner == local_port.owner and port.host in former_hosts and port != local_port:
            for fixed_ip in port.addresses:
                if values.version(fixed_ip.address) == 4:
                    yield values.address(fixed_ip.address)


def _default_route(network: Network, port: Port, device: str) -> Iterator[Path]:
    """Yield a default route via the gateway, for DNS replies to routed subnets."""
    subnet_ids = {fixed_ip.subnet_id for fixed_ip in port.addresses}
    for subnet in network.subnets:
        if subnet.gateway and subnet.ip_version == 4 and subnet.id in subnet_ids:
            gateway = ip_address(subnet.gateway)
            is_off_subnet = gateway not in ip_network(subnet.cidr)
            yield Path("0.0.0.0/0", str(gateway), device, on_link=is_off_subnet)
            return
