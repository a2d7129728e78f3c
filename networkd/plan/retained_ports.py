"""Retention of guest ports and routers that the desired state no longer mentions. Pure.

A host keeps everything that it was sent and never ordered to remove. After the database is restored
from an older copy, this covers all newer resources. They keep their last known networks, security
groups and rules.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from networkd.contract import HostState, Network, RetainedPort, Router, is_guest


def local_part(state: HostState) -> HostState:
    """Return the part of a state that is local to this host, for the state file."""
    needed = set(_used_network_ids(state))
    networks = tuple(
        msgspec.structs.replace(
            network,
            ports=tuple(p for p in network.ports if state.host in {p.host, p.migrating_to}),
            stale_ports=(),
        )
        for network in state.networks
        if network.id in needed
    )
    return msgspec.structs.replace(state, version="", networks=networks, gone=())


def with_retained(state: HostState, previous: HostState) -> HostState:
    """Return `state` plus the host's existing ports and routers that it omits without deleting.

    Their networks and security groups are added too. `previous` is the `local_part` of the previous
    state.
    """
    if state.gone is None:
        return state
    ports = {port.id for network in state.networks for port in network.ports}
    retained = _without(previous, ports | {router.id for router in state.routers} | {*state.gone})
    networks = {network.id: network for network in state.networks}
    used_vxlan_ids = {network.number for network in state.networks if network.number}
    usable = {
        network.id
        for network in retained.networks
        if network.id in networks or network.number not in used_vxlan_ids
    }
    routers = tuple(
        router for router in retained.routers if usable.issuperset(_networks_of(router))
    )
    retained = msgspec.structs.replace(retained, routers=routers)
    needed = usable.intersection(_used_network_ids(retained))
    if not needed:
        return state
    for old_network in retained.networks:
        if old_network.id in needed:
            networks[old_network.id] = (
                _merge_network(networks[old_network.id], old_network)
                if old_network.id in networks
                else old_network
            )
    groups = {group.id: group for group in (*retained.groups, *state.groups)}
    return msgspec.structs.replace(
        state,
        networks=tuple(networks.values()),
        routers=(*state.routers, *routers),
        groups=tuple(groups.values()),
        members=retained.members | state.members,
    )


def unlisted_ports(completed: HostState, desired: HostState) -> dict[str, RetainedPort]:
    """Return the ports that the host retains although the desired state omits them, by ID.

    `completed` is the result of `with_retained` for the desired state `desired`.
    """
    desired_ids = {port.id for network in desired.networks for port in network.ports}
    return {
        port.id: RetainedPort(
            network.id, network.number, port.owner, port.device_id, port.addresses
        )
        for network in (completed.networks if completed is not desired else ())
        for port in network.ports
        if port.id not in desired_ids
    }


def _without(state: HostState, ids: set[str]) -> HostState:
    """Return a state without the given ports and routers."""
    networks = tuple(
        msgspec.structs.replace(network, ports=tuple(p for p in network.ports if p.id not in ids))
        for network in state.networks
    )
    routers = tuple(router for router in state.routers if router.id not in ids)
    return msgspec.structs.replace(state, networks=networks, routers=routers)


def _used_network_ids(state: HostState) -> Iterator[str]:
    """Yield the IDs of the networks that the host's guests and routers use."""
    for network in state.networks:
        if any(is_guest(port, state.host) for port in network.ports):
            yield network.id
    for router in state.routers:
        yield from _networks_of(router)


def _networks_of(router: Router) -> Iterator[str]:
    yield from (
        router_port.network_id
        for router_port in (*router.ports, router.gateway)
        if router_port is not None
    )


def _merge_network(network: Network, retained: Network) -> Network:
    """Return `network` plus the ports and tunnel peers of `retained`, an earlier copy of it."""
    return msgspec.structs.replace(
        network,
        ports=(*network.ports, *retained.ports),
        peers=tuple(sorted({*network.peers, *retained.peers})),
        dhcp_port=network.dhcp_port or retained.dhcp_port,
    )
