"""The plan of a host: from what it is told to all that its kernel and daemons should have. Pure.

What is bad in itself (an address that is none, a rule that cannot be) is left out and reported under its id, and never stops
the rest. A network or router that cannot be made as it is now stays as it was. A guest's port that is left out has a tap that
passes nothing.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import TypeVar

import msgspec

from networkd.contract import Group, HostState, Network, Port, Router, is_guest
from networkd.plan import (
    conntrack_limits,
    dhcp,
    groups,
    host_firewall,
    names,
    network,
    port_security,
    router,
    router_advertisements,
    values,
)
from networkd.plan import nat as translation
from networkd.plan.host_config import HostConfig
from networkd.plan.plan import MACHINE, TAP, VXLAN, Link, Listener, Plan, Service, Space, Table

Thing = TypeVar("Thing", Network, Router)
Part = TypeVar("Part")
WRONG = (ValueError, KeyError)


class Draft:
    """A plan in the making."""

    def __init__(self, state: HostState, ground: HostConfig) -> None:
        self.state, self.ground = state, ground
        self.host = ground.host_space
        self.faults: dict[str, str] = {}
        self.networks: dict[str, Network] = {}
        self.links: dict[str, Link] = {}
        self.floods: dict[str, frozenset[str]] = {}
        self.machine_links: dict[str, Link] = {}
        self.machine_addresses: dict[str, frozenset[str]] = {}
        self.spaces: dict[str, Space] = {}
        self.services: dict[str, Service] = {}
        self.listeners: dict[str, Listener] = {}
        self.guests: dict[str, Port] = {}
        self.legs: dict[str, tuple[str, str]] = {}  # project and network, by port of a router
        self.ports: dict[str, tuple[str, str]] = {}
        self.routers: dict[str, str] = {}
        self.translations: dict[str, Router] = {}
        self.holders: dict[str, frozenset[tuple[str, str]]] = {}

    def add(self, make: Callable[[Thing], None], one: Thing, before: Thing | None) -> None:
        """A network or router, or what it was before when it cannot be as it is now."""
        try:
            make(one)
        except WRONG as error:
            self.faults[one.id] = str(error)
            if before is not None and before != one:
                self.add(make, before, None)

    def sound(
        self, parts: Iterable[Part], check: Callable[[Part], object], owner: str = ""
    ) -> tuple[Part, ...]:
        """Those parts that can be made. What is wrong with the others stands under their ids, or their owner's."""
        found = []
        for one in parts:
            try:
                check(one)
            except WRONG as error:
                self.faults[owner or getattr(one, "id", "")] = str(error)
            else:
                found.append(one)
        return tuple(found)

    def add_network(self, given: Network) -> None:
        """A network's bridge, ways out, guests, DHCP. Raises ValueError."""
        subnets = self.sound(given.subnets, dhcp.check)
        one = msgspec.structs.replace(given, subnets=subnets)
        links = [network.bridge(one)]
        tunnel = network.tunnel(one, self.ground)
        outlet = network.outlet(one, self.ground)
        space = network.service_space(one, self.ground)
        service = None
        if space is not None and dhcp.served(one):
            service = dhcp.service(one, space.name, self.ground.name_servers)
        if tunnel is not None:
            links.append(tunnel[0])
            self.floods[tunnel[0].name] = tunnel[1]
        if outlet is not None:
            near, far, addresses = outlet
            links.append(near)
            self.machine_links[far.name] = far
            self.machine_addresses[far.name] = addresses
        self.networks[one.id] = one
        self.links |= {link.name: link for link in links}
        if space is not None:
            self.add_service_space(one, space)
        if service is not None:
            self.services[service[0].id] = service[0]
            self.faults |= service[1]
        for port in one.ports:
            if is_guest(port, self.state.host):
                self.add_guest(one, port)

    def add_service_space(self, one: Network, space: Space) -> None:
        """The namespace of a network's DHCP and metadata."""
        port = network.dhcp_port(one)
        assert port is not None
        link = network.leg(one, port.id, port.id, up=port.up)
        self.links[link.name] = link
        self.spaces[space.name] = space
        self.listeners[port.id] = Listener(space.name, names.inner(port.id), one.id)
        self.ports[port.id] = (space.name, names.inner(port.id))

    def add_guest(self, one: Network, port: Port) -> None:
        """A guest's tap; with rules only when they can be made."""
        try:
            link = network.tap(one, port)
            (port_security.sending if port.guarded else port_security.unguarded)(1, port)
        except ValueError as error:
            self.faults[port.id] = str(error)
            return
        self.links[link.name] = link
        self.guests[port.id] = port
        if port.up and one.up:
            self.ports[port.id] = (self.host, link.name)

    def add_router(self, given: Router) -> None:
        """A router's namespace and legs. Raises ValueError."""
        one = msgspec.structs.replace(
            given,
            forwardings=self.sound(given.forwardings, translation.forwarding_rule),
            floating=self.sound(given.floating, translation.pair),
            routes=self.sound(given.routes, router.check, given.id),
        )
        space = router.space(one, self.networks, self.ground)
        links = router.host_links(one, self.networks)
        service = router_advertisements.service(one, self.networks, space.name)
        self.links |= links
        self.spaces[space.name] = space
        if service is not None:
            self.services[service.id] = service
        for leg in router.legs(one):
            if leg.network_id in self.networks:
                self.legs[leg.port_id] = (one.project_id, leg.network_id)
        for leg in one.ports:
            device = names.inner(leg.port_id)
            if one.up and device in space.links:
                self.listeners[leg.port_id] = Listener(space.name, device, leg.network_id)
        self.routers[one.id] = space.name
        self.translations[space.name] = one
        self.holders[space.name] = frozenset(
            (address.address, port.id)
            for leg in one.ports
            if leg.network_id in self.networks
            for port in self.networks[leg.network_id].ports
            for address in port.addresses
        )
        if one.up:
            known = [leg for leg in router.legs(one) if leg.network_id in self.networks]
            self.ports |= {leg.port_id: (space.name, names.inner(leg.port_id)) for leg in known}

    def numbers(self) -> dict[str, int]:
        """The numbers by which marks know the ports of guests and routers. Raises ValueError."""
        return names.numbered([*self.guests, *self.legs])

    def tables(self) -> tuple[Table, ...]:
        """The rules of the host's namespace. Raises ValueError."""
        numbers = self.numbers()
        zones = names.numbered(names.bridge(one) for one in self.networks)
        guarded = {key: port for key, port in self.guests.items() if port.guarded}
        members = {
            values.identifier(key): usable(found) for key, found in self.state.members.items()
        }
        served = [
            one
            for one in self.networks.values()
            if names.vxlan(one.id) in self.links and dhcp.served(one)
        ]
        nodes = {one.local for one in self.links.values() if one.local}.union(*self.floods.values())
        widths = {name: link.mtu for name, link in self.links.items() if link.kind == VXLAN}
        exits = defaultdict(list)
        for link in self.links.values():
            if link.kind != TAP:
                exits[link.master].append(link.name)
        return (
            port_security.table(
                self.guests,
                numbers,
                served,
                port_security.Tunnels(frozenset(nodes), self.ground.tunnel_port, widths),
                self.legs,
                exits,
            ),
            groups.table(guarded, numbers, self.good_groups(members), members, zones),
            conntrack_limits.table(
                self.guests, numbers, self.networks.values(), self.ground.tracked_max, self.legs
            ),
        )

    def good_groups(self, members: dict[str, list[str]]) -> dict[str, Group]:
        """The groups with those of their rules that can be made."""
        found: dict[str, Group] = {}
        for group in self.state.groups:
            rules = []
            for rule in group.rules:
                try:
                    groups.match(rule, members)
                except WRONG as error:
                    self.faults[group.id] = str(error)
                else:
                    rules.append(rule)
            found[values.identifier(group.id)] = msgspec.structs.replace(group, rules=tuple(rules))
        return found


def usable(addresses: Iterable[str]) -> list[str]:
    """Those that are addresses or networks."""
    found = []
    for one in addresses:
        try:
            found.append(values.cidr(one))
        except ValueError:
            continue
    return found


def plan(
    state: HostState,
    ground: HostConfig,
    before: Mapping[str, Network | Router] = MappingProxyType({}),
) -> Plan:
    """Everything that a host should have. `before`: the networks and routers of its last plan (`Plan.things`)."""
    draft = Draft(state, ground)
    for one in sorted(state.networks, key=lambda network: network.id):
        was = before.get(one.id)
        draft.add(draft.add_network, one, was if isinstance(was, Network) else None)
    for wanted in sorted(state.routers, key=lambda one: one.id):
        was = before.get(wanted.id)
        draft.add(draft.add_router, wanted, was if isinstance(was, Router) else None)
    host = Space(
        draft.host,
        links=draft.links,
        floods=draft.floods,
        settings=network.HOST_SETTINGS | conntrack_limits.SETTINGS,
        tables=draft.tables(),
    )
    nat = host_firewall.translated(ground, draft.machine_addresses.values())
    own = Space(
        MACHINE,
        links=draft.machine_links,
        addresses=draft.machine_addresses,
        settings=host_firewall.SETTINGS if nat else {},
        tables=(host_firewall.table(ground, draft.links, draft.floods, nat),),
    )
    return Plan(
        state.version,
        draft.host,
        {draft.host: host, MACHINE: own, **draft.spaces},
        draft.services,
        draft.listeners,
        draft.ports,
        draft.routers,
        draft.translations,
        draft.holders,
        nat,
        draft.networks | {one.id: one for one in draft.translations.values()},
        draft.numbers(),
        draft.faults,
    )
