"""Composition of a host's complete desired state from database rows. Pure.

Equal rows produce an equal state and version, regardless of their order. A host whose state is
unchanged therefore receives no update, and a restart on either side is harmless.
"""

from __future__ import annotations

import hashlib
import ipaddress
from collections.abc import Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import NamedTuple

import msgspec

from networkd.contract import (
    BARE_METAL,
    Address,
    AllowedPair,
    DhcpOption,
    FloatingIp,
    Forwarding,
    Group,
    HostState,
    Network,
    Port,
    Route,
    Router,
    RouterPort,
    Rule,
    StalePort,
    Subnet,
)
from networkd.ipam.addresses import FixedIp
from networkd.tables.network import NetworkRow, StaticRoute, SubnetRow
from networkd.tables.port import PortRow
from networkd.tables.router import FloatingipRow, ForwardingRow, RouterRow
from networkd.tables.security_group import AddressGroupRow, SecurityGroupRow, SecurityGroupRuleRow

DHCP = "network:dhcp"
INTERFACE = "network:router_interface"
GATEWAY = "network:router_gateway"


class RoutedForwarding(ForwardingRow):
    """A port forwarding with the address (`outside`) and the router of its floating IP."""

    outside: str
    router_id: str | None


class Rows(NamedTuple):
    """The database rows from which a host's desired state is composed."""

    networks: Mapping[str, NetworkRow]
    subnets: Mapping[str, SubnetRow]
    ports: Mapping[str, PortRow]  # All ports of these networks.
    addresses: Mapping[str, list[FixedIp]]  # By port.
    port_groups: Mapping[str, list[str]]  # By port.
    routers: Mapping[str, RouterRow]  # Routers scheduled to the host.
    floating: Iterable[FloatingipRow]  # Floating IPs of these routers.
    forwardings: Iterable[RoutedForwarding]
    groups: Mapping[str, SecurityGroupRow]
    rules: Mapping[str, Sequence[SecurityGroupRuleRow]]  # By security group.
    address_groups: Mapping[str, AddressGroupRow]
    members: Mapping[str, tuple[str, ...]]  # Member addresses, by security group.
    tunnels: Mapping[str, str]  # Tunnel addresses, by host.
    # Hosts with retained ports that the database lacks, by network.
    retaining_hosts: Mapping[str, set[str]]
    known_ids: frozenset[str]  # Ports and routers that the host is known to have.
    # The ports in each host's latest report, by host.
    wired_ports: Mapping[str, Sequence[str]] = MappingProxyType({})
    # The CIDRs behind each subnet's gateway, by subnet. Only load balancers need them.
    routed_cidrs: Mapping[str, tuple[str, ...]] = MappingProxyType({})
    billed_projects: Mapping[str, str] = MappingProxyType({})  # By port.


def compose(host: str, rows: Rows) -> HostState:
    """Return the desired state of a host. Its version is a digest of the content."""
    stale_ports = _stale_ports(host, rows)
    state = HostState(
        "",
        host,
        tuple(
            _network(host, rows, rows.networks[name], stale_ports.get(name, ()))
            for name in sorted(rows.networks)
        ),
        tuple(_router(rows, rows.routers[name]) for name in sorted(_routers_with_ports(rows))),
        tuple(_group(rows, rows.groups[name]) for name in sorted(rows.groups)),
        {name: tuple(sorted(rows.members[name])) for name in sorted(rows.members)},
    )
    state = msgspec.structs.replace(state, gone=tuple(sorted(rows.known_ids - state.local_ids)))
    digest = hashlib.sha256(msgspec.json.encode(state)).hexdigest()[:32]
    return msgspec.structs.replace(state, version=digest)


def _routers_with_ports(rows: Rows) -> set[str]:
    """Return the IDs of routers with a port. Other routers need nothing on a host."""
    return rows.routers.keys() & {port["device_id"] for port in rows.ports.values()}


def _stale_ports(host: str, rows: Rows) -> dict[str, list[StalePort]]:
    """Return the ports that other hosts last reported but must no longer have, by network."""
    by_network: dict[str, list[StalePort]] = {}
    for name, port_ids in rows.wired_ports.items():
        for port_id in rows.ports.keys() & port_ids if name != host else ():
            port = rows.ports[port_id]
            if name not in {port["host"], port["migrating_to"]}:
                stale = StalePort(port_id, port["mac_address"], rows.tunnels.get(name, ""))
                by_network.setdefault(port["network_id"], []).append(stale)
    return by_network


def _network(host: str, rows: Rows, row: NetworkRow, stale_ports: Iterable[StalePort]) -> Network:
    ports = [
        rows.ports[name]
        for name in sorted(rows.ports)
        if rows.ports[name]["network_id"] == row["id"]
    ]
    subnets = [
        rows.subnets[name]
        for name in sorted(rows.subnets)
        if rows.subnets[name]["network_id"] == row["id"]
    ]
    peer_hosts = {port["host"] for port in ports} | rows.retaining_hosts.get(row["id"], set())
    peer_hosts |= {port["migrating_to"] for port in ports}
    peer_hosts -= {host, ""}
    dhcp_port_ids = [
        port["id"] for port in ports if port["device_owner"] == DHCP and port["host"] == host
    ]
    return Network(
        id=row["id"],
        kind=row["kind"],
        number=row["number"] or 0,
        physical=row["physical"],
        mtu=row["mtu"],
        external=row["external"],
        project_id=row["project_id"],
        subnets=tuple(subnet_of(item, rows.routed_cidrs.get(item["id"], ())) for item in subnets),
        ports=tuple(_port(rows, port) for port in ports),
        peers=tuple(sorted(rows.tunnels[name] for name in peer_hosts if rows.tunnels.get(name))),
        dhcp_port=dhcp_port_ids[0] if dhcp_port_ids else "",
        up=row["admin_state_up"],
        stale_ports=tuple(sorted(stale_ports)),
    )


def subnet_of(row: SubnetRow, routed_cidrs: tuple[str, ...] = ()) -> Subnet:
    """Convert a subnet row to its contract type."""
    return Subnet(
        id=row["id"],
        cidr=row["cidr"],
        ip_version=row["ip_version"],
        gateway=row["gateway_ip"] or "",
        dhcp=row["enable_dhcp"],
        nameservers=tuple(row["dns_nameservers"]),
        routes=_routes(row["host_routes"]),
        ipv6_ra_mode=row["ipv6_ra_mode"] or "",
        ipv6_address_mode=row["ipv6_address_mode"] or "",
        routed_cidrs=routed_cidrs,
    )


def _routes(routes: Iterable[StaticRoute]) -> tuple[Route, ...]:
    pairs = sorted((route["destination"], route["nexthop"]) for route in routes)
    return tuple(Route(destination, nexthop) for destination, nexthop in pairs)


def _port(rows: Rows, row: PortRow) -> Port:
    return Port(
        id=row["id"],
        network_id=row["network_id"],
        mac=row["mac_address"],
        addresses=tuple(
            Address(fixed_ip.subnet_id, fixed_ip.address)
            for fixed_ip in rows.addresses.get(row["id"], ())
        ),
        owner=row["device_owner"],
        device_id=row["device_id"],
        host=row["host"],
        up=row["admin_state_up"],
        port_security=row["port_security_enabled"],
        pairs=tuple(
            AllowedPair(pair["mac_address"], pair["ip_address"])
            for pair in row["allowed_address_pairs"]
        ),
        groups=tuple(sorted(rows.port_groups.get(row["id"], ()))),
        options=tuple(
            DhcpOption(option["opt_name"], option["opt_value"], int(option["ip_version"]))
            for option in row["extra_dhcp_opts"]
        ),
        hostname=row["dns_name"],
        project_id=row["project_id"],
        hostname_set_us=row["dns_name_set_us"] if row["dns_name"] else 0,
        migrating_to=row["migrating_to"],
        former_hosts=tuple(row["former_hosts"].split()),
        billed_project_id=rows.billed_projects.get(row["id"], ""),
        # Any project can create an unbound port of this type, which must not enable network boot.
        is_bare_metal=row["vnic_type"] == BARE_METAL and bool(row["host"]),
    )


def _router_port(rows: Rows, row: PortRow) -> RouterPort:
    choices = rows.addresses.get(row["id"], ())
    cidrs = [rows.subnets[fixed_ip.subnet_id]["cidr"] for fixed_ip in choices]
    lengths = [ipaddress.ip_network(cidr).prefixlen for cidr in cidrs]
    return RouterPort(
        port_id=row["id"],
        network_id=row["network_id"],
        mac=row["mac_address"],
        addresses=tuple(
            (fixed_ip.address, bits) for fixed_ip, bits in zip(choices, lengths, strict=True)
        ),
        cidrs=tuple(sorted(set(cidrs))),
    )


def _router(rows: Rows, row: RouterRow) -> Router:
    router_ports = [
        rows.ports[name]
        for name in sorted(rows.ports)
        if rows.ports[name]["device_id"] == row["id"]
    ]
    gateway_port = next((port for port in router_ports if port["device_owner"] == GATEWAY), None)
    hops = []
    if gateway_port is not None:
        for choice in rows.addresses.get(gateway_port["id"], ()):
            hop = rows.subnets[choice.subnet_id]["gateway_ip"]
            if hop is not None and hop not in hops:
                hops.append(hop)
    return Router(
        id=row["id"],
        up=row["admin_state_up"],
        ports=tuple(
            _router_port(rows, port) for port in router_ports if port["device_owner"] == INTERFACE
        ),
        gateway=None if gateway_port is None else _router_port(rows, gateway_port),
        gateway_addresses=tuple(hops),
        translate=row["enable_snat"],
        routes=_routes(row["routes"]),
        floating=tuple(
            FloatingIp(entry["id"], entry["floating_ip_address"], entry["fixed_ip_address"])
            for entry in sorted(rows.floating, key=lambda candidate: candidate["id"])
            if entry["router_id"] == row["id"] and entry["fixed_ip_address"]
        ),
        forwardings=tuple(
            Forwarding(
                entry["id"],
                entry["outside"],
                entry["protocol"],
                (entry["external_first"], entry["external_last"]),
                entry["internal_ip_address"],
                (entry["internal_first"], entry["internal_last"]),
            )
            for entry in sorted(rows.forwardings, key=lambda candidate: candidate["id"])
            if entry["router_id"] == row["id"]
        ),
        project_id=row["project_id"],
    )


def _group(rows: Rows, row: SecurityGroupRow) -> Group:
    rules = sorted(rows.rules.get(row["id"], ()), key=lambda rule_row: rule_row["id"])
    return Group(
        id=row["id"],
        stateful=row["stateful"],
        rules=tuple(_rule(rows, rule_row) for rule_row in rules),
    )


def _rule(rows: Rows, row: SecurityGroupRuleRow) -> Rule:
    version = 4 if row["ethertype"] == "IPv4" else 6
    cidrs: list[str] = []
    if row["remote_ip_prefix"] is not None:
        cidrs = [str(ipaddress.ip_network(row["remote_ip_prefix"], strict=False))]
    group = rows.address_groups.get(row["remote_address_group_id"] or "")
    remote = row["remote_group_id"] or ""
    if group is not None:
        cidrs = sorted(cidr for cidr in group["addresses"] if (":" in cidr) == (version == 6))
        # An empty address group must match no address, whereas an empty CIDR list would match all.
        if not cidrs:
            remote = group["id"]
    return Rule(
        direction=row["direction"],
        ethertype=row["ethertype"],
        protocol=row["protocol"] or "",
        port_min=row["port_range_min"],
        port_max=row["port_range_max"],
        remote_cidrs=tuple(cidrs),
        remote_group=remote,
    )
