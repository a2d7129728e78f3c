"""The planner, which turns a host's desired state into its complete plan. Pure.

An invalid item, such as a malformed address or rule, is omitted and reported under its ID, and
never blocks the rest. A network or router whose new definition is invalid keeps its previous one.
An omitted guest port has a tap that passes no traffic.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import TypeVar

import msgspec

from networkd.contract import (
    BALANCER_OWNERS,
    BALANCER_PREFIX,
    Group,
    HostState,
    Network,
    Port,
    Router,
    is_guest,
)
from networkd.plan import (
    balancer,
    conntrack_limits,
    dhcp,
    groups,
    host_firewall,
    names,
    network,
    port_security,
    router,
    router_advertisements,
    router_claims,
    stale_ports,
    uplink_spoofing,
    values,
)
from networkd.plan import nat as nat_rules
from networkd.plan.host_config import HostConfig
from networkd.plan.plan import (
    MACHINE,
    VXLAN,
    Claim,
    Link,
    Listener,
    Namespace,
    Plan,
    Service,
    Table,
)

Item = TypeVar("Item", Network, Router)
Part = TypeVar("Part")
INVALID_INPUT_ERRORS = (ValueError, KeyError)


class PlanBuilder:
    """A plan under construction."""

    def __init__(self, state: HostState, host_config: HostConfig) -> None:
        self.state, self.host_config = state, host_config
        self.host = host_config.host_space
        self.faults: dict[str, str] = {}
        self.networks: dict[str, Network] = {}
        self.links: dict[str, Link] = {}
        self.floods: dict[str, frozenset[str]] = {}
        self.machine_links: dict[str, Link] = {}
        self.machine_addresses: dict[str, frozenset[str]] = {}
        self.spaces: dict[str, Namespace] = {}
        self.services: dict[str, Service] = {}
        self.listeners: dict[str, Listener] = {}
        self.guests: dict[str, Port] = {}
        self.router_ports: dict[
            str, tuple[str, str]
        ] = {}  # Project and network, by router port ID.
        self.ports: dict[str, tuple[str, str]] = {}
        self.routers: dict[str, str] = {}
        self.translations: dict[str, Router] = {}
        self.holders: dict[str, frozenset[tuple[str, str]]] = {}

    def add(
        self, plan_resource: Callable[[Item], None], resource: Item, before: Item | None
    ) -> None:
        """Plan a network or router, falling back to `before` if the new one is invalid."""
        try:
            plan_resource(resource)
        except INVALID_INPUT_ERRORS as error:
            self.faults[resource.id] = str(error)
            if before is not None and before != resource:
                self.add(plan_resource, before, None)

    def valid_parts(
        self, parts: Iterable[Part], check: Callable[[Part], object], owner: str = ""
    ) -> tuple[Part, ...]:
        """Return the items of `parts` that pass `check`, and record a fault for each other item.

        The fault is recorded under `owner`, or under the item's own ID if `owner` is empty.
        """
        valid = []
        for part in parts:
            try:
                check(part)
            except INVALID_INPUT_ERRORS as error:
                self.faults[owner or getattr(part, "id", "")] = str(error)
            else:
                valid.append(part)
        return tuple(valid)

    def add_network(self, desired: Network) -> None:
        """Plan a network's bridge, uplinks, guests and DHCP. Bad values raise ValueError."""
        subnets = self.valid_parts(desired.subnets, dhcp.check)
        net = msgspec.structs.replace(desired, subnets=subnets)
        links = [network.bridge(net)]
        tunnel = network.tunnel(net, self.host_config)
        uplink = network.uplink(net, self.host_config)
        space = network.service_namespace(net, self.host_config)
        service = None
        if space is not None and dhcp.served_subnets(net):
            service = dhcp.service(net, space.name, self.host_config.name_servers)
        if tunnel is not None:
            links.append(tunnel[0])
            self.floods[tunnel[0].name] = tunnel[1]
        if uplink is not None:
            bridge_end, machine_end, addresses = uplink
            links.append(bridge_end)
            self.machine_links[machine_end.name] = machine_end
            self.machine_addresses[machine_end.name] = addresses
        self.networks[net.id] = net
        self.links |= {link.name: link for link in links}
        if space is not None:
            self.add_dhcp_namespace(net, space)
        if service is not None:
            self.services[service[0].id] = service[0]
            self.faults |= service[1]
        for port in net.ports:
            if is_guest(port, self.state.host):
                self.add_guest(net, port)

    def add_dhcp_namespace(self, net: Network, space: Namespace) -> None:
        """Plan the namespace for a network's DHCP and metadata."""
        port = network.dhcp_port(net)
        assert port is not None
        link = network.bridge_veth(net, port.id, port.id, up=port.up)
        self.links[link.name] = link
        self.spaces[space.name] = space
        device, boot_addresses = names.namespace_veth(port.id), dhcp.boot_addresses(net).values()
        self.listeners[port.id] = Listener(space.name, device, net.id, tuple(boot_addresses))
        self.ports[port.id] = (space.name, device)
        for other in net.ports:
            if other.is_bare_metal and other.host == self.state.host and other.up and net.up:
                self.ports[other.id] = (space.name, device)

    def add_guest(self, net: Network, port: Port) -> None:
        """Plan a guest's tap if its rules are valid, otherwise record a fault."""
        try:
            link = network.tap(net, port)
            (
                port_security.egress_chains
                if port.port_security
                else port_security.unsecured_port_chains
            )(1, port)
        except ValueError as error:
            self.faults[port.id] = str(error)
            return
        self.links[link.name] = link
        self.guests[port.id] = port
        if port.up and net.up:
            self.ports[port.id] = (self.host, link.name)

    def add_balancers(self) -> None:
        """Plan the namespace of each load balancer that has ports on this host."""
        ports_by_balancer = defaultdict(list)
        for port in self.guests.values():
            if port.owner in BALANCER_OWNERS:
                ports_by_balancer[port.device_id.removeprefix(BALANCER_PREFIX)].append(port)
        for balancer_id, ports in ports_by_balancer.items():
            try:
                space = balancer.namespace(balancer_id, ports, self.networks, self.host_config)
            except INVALID_INPUT_ERRORS as error:
                for port in ports:
                    self.faults[port.id] = str(error)
                    del self.links[names.tap(port.id)]
            else:
                self.spaces[space.name] = space

    def add_router(self, desired: Router) -> None:
        """Plan a router's namespace and ports. Bad values raise ValueError."""
        valid_router = msgspec.structs.replace(
            desired,
            forwardings=self.valid_parts(desired.forwardings, nat_rules.forwarding_rule),
            floating=self.valid_parts(desired.floating, nat_rules.address_pair),
            routes=self.valid_parts(desired.routes, router.check, desired.id),
        )
        space = router.namespace(valid_router, self.networks, self.host_config)
        links = router.host_links(valid_router, self.networks)
        service = router_advertisements.service(valid_router, self.networks, space.name)
        self.links |= links
        self.spaces[space.name] = space
        if service is not None:
            self.services[service.id] = service
        for port_ref in router.all_ports(valid_router):
            if port_ref.network_id in self.networks:
                self.router_ports[port_ref.port_id] = (valid_router.project_id, port_ref.network_id)
        for port_ref in valid_router.ports:
            device = names.namespace_veth(port_ref.port_id)
            if valid_router.up and device in space.links:
                self.listeners[port_ref.port_id] = Listener(space.name, device, port_ref.network_id)
        self.routers[valid_router.id] = space.name
        self.translations[space.name] = valid_router
        self.holders[space.name] = frozenset(
            (address.address, port.id)
            for port_ref in valid_router.ports
            if port_ref.network_id in self.networks
            for port in self.networks[port_ref.network_id].ports
            for address in port.addresses
        )
        if valid_router.up:
            attached = [
                port_ref
                for port_ref in router.all_ports(valid_router)
                if port_ref.network_id in self.networks
            ]
            self.ports |= {
                port_ref.port_id: (space.name, names.namespace_veth(port_ref.port_id))
                for port_ref in attached
            }

    def numbers(self) -> dict[str, int]:
        """Return the number that identifies each guest and router port in conntrack marks.

        Raises:
            ValueError: There are too many ports.
        """
        return names.assign_numbers([*self.guests, *self.router_ports])

    def tables(self) -> tuple[Table, ...]:
        """Return the nftables tables of the host's namespace, or raise ValueError."""
        numbers = self.numbers()
        zones = names.assign_numbers(names.bridge(network_id) for network_id in self.networks)
        secured_ports = {key: port for key, port in self.guests.items() if port.port_security}
        members = {
            values.identifier(key): valid_cidrs(addresses)
            for key, addresses in self.state.members.items()
        }
        served = [
            net
            for net in self.networks.values()
            if names.vxlan(net.id) in self.links and dhcp.served_subnets(net)
        ]
        nodes = {device.local for device in self.links.values() if device.local}.union(
            *self.floods.values()
        )
        mtus = {name: link.mtu for name, link in self.links.items() if link.kind == VXLAN}
        non_guest_links = defaultdict(list)
        guest_links = set(map(names.tap, self.guests))
        for link in self.links.values():
            if link.name not in guest_links:
                non_guest_links[link.master].append(link.name)
        return (
            port_security.table(
                self.guests,
                numbers,
                served,
                port_security.Tunnels(frozenset(nodes), self.host_config.tunnel_port, mtus),
                self.router_ports,
                non_guest_links,
            ),
            groups.table(secured_ports, numbers, self.valid_groups(members), members, zones),
            conntrack_limits.table(
                self.guests,
                numbers,
                self.networks.values(),
                self.host_config.conntrack_max,
                self.router_ports,
            ),
            *uplink_spoofing.tables(self.networks.values(), self.guests.values(), self.listeners),
            *stale_ports.uplink_tables(self.networks.values(), self.state.host),
        )

    def valid_groups(self, members: dict[str, list[str]]) -> dict[str, Group]:
        """Return the security groups with only their valid rules, recording faults."""
        valid_groups: dict[str, Group] = {}
        for group in self.state.groups:
            rules = []
            for rule in group.rules:
                try:
                    groups.match(rule, members)
                except INVALID_INPUT_ERRORS as error:
                    self.faults[group.id] = str(error)
                else:
                    rules.append(rule)
            valid_groups[values.identifier(group.id)] = msgspec.structs.replace(
                group, rules=tuple(rules)
            )
        return valid_groups


def valid_cidrs(addresses: Iterable[str]) -> list[str]:
    """Return the valid addresses and networks as CIDRs, dropping the rest."""
    cidrs = []
    for address in addresses:
        try:
            cidrs.append(values.cidr(address))
        except ValueError:
            continue
    return cidrs


def plan(
    state: HostState,
    host_config: HostConfig,
    before: Mapping[str, Network | Router] = MappingProxyType({}),
) -> Plan:
    """Return the complete plan for a host.

    `before` holds the networks and routers of the previous plan (`Plan.resources`).
    """
    builder = PlanBuilder(state, host_config)
    for net in sorted(state.networks, key=lambda network: network.id):
        previous = before.get(net.id)
        builder.add(builder.add_network, net, previous if isinstance(previous, Network) else None)
    for desired_router in sorted(state.routers, key=lambda candidate: candidate.id):
        previous = before.get(desired_router.id)
        builder.add(
            builder.add_router, desired_router, previous if isinstance(previous, Router) else None
        )
    builder.add_balancers()
    bridged = router_claims.bridged_routers(
        builder.translations.values(), builder.networks, host_config
    )
    claims = {
        entry.router.id: Claim(
            builder.routers[entry.router.id],
            names.namespace_veth(entry.gateway_port_id),
            router_claims.frame(entry, host_config),
        )
        for entry in bridged
    }
    host = Namespace(
        builder.host,
        links=builder.links,
        floods=builder.floods,
        settings=network.HOST_SETTINGS | conntrack_limits.SETTINGS,
        tables=builder.tables() + router_claims.tables(bridged, host_config),
    )
    nat = host_firewall.masqueraded_networks(host_config, builder.machine_addresses.values())
    stale = stale_ports.tunnel_senders(builder.networks.values())
    machine = Namespace(
        MACHINE,
        links=builder.machine_links,
        addresses=builder.machine_addresses,
        settings=host_firewall.SETTINGS if nat else {},
        tables=(host_firewall.table(host_config, builder.links, builder.floods, nat, stale),),
    )
    return Plan(
        state.version,
        builder.host,
        {builder.host: host, MACHINE: machine, **builder.spaces},
        builder.services,
        builder.listeners,
        builder.ports,
        builder.routers,
        builder.translations,
        builder.holders,
        nat,
        builder.networks
        | {planned_router.id: planned_router for planned_router in builder.translations.values()},
        builder.numbers(),
        builder.faults,
        claims,
    )
