"""What a host keeps although nobody speaks of it: guests' ports and routers that it was told of and never told to remove. Pure.

After the cloud's database was put back to an older copy, that is all that is younger. It keeps its networks, groups and rules as they were.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from networkd.contract import HostState, Network, RetainedPort, Router, is_guest


def own_part(state: HostState) -> HostState:
    """As much of a state as is of this host alone: to be remembered."""
    needed = set(_needed(state))
    networks = tuple(
        msgspec.structs.replace(one, ports=tuple(p for p in one.ports if p.host == state.host))
        for one in state.networks
        if one.id in needed
    )
    return msgspec.structs.replace(state, version="", networks=networks, gone=())


def with_kept(state: HostState, has: HostState) -> HostState:
    """A state, and what the host has (`own_part` of what it was before) that is neither named there nor to go."""
    if state.gone is None:
        return state
    ports = {port.id for network in state.networks for port in network.ports}
    left = _without(has, ports | {one.id for one in state.routers} | {*state.gone})
    networks = {one.id: one for one in state.networks}
    taken = {one.number for one in state.networks if one.number}
    usable = {one.id for one in left.networks if one.id in networks or one.number not in taken}
    routers = tuple(one for one in left.routers if usable.issuperset(_networks_of(one)))
    left = msgspec.structs.replace(left, routers=routers)
    needed = usable.intersection(_needed(left))
    if not needed:
        return state
    for one in left.networks:
        if one.id in needed:
            networks[one.id] = _joined(networks[one.id], one) if one.id in networks else one
    groups = {one.id: one for one in (*left.groups, *state.groups)}
    return msgspec.structs.replace(
        state,
        networks=tuple(networks.values()),
        routers=(*state.routers, *routers),
        groups=tuple(groups.values()),
        members=left.members | state.members,
    )


def strange(found: HostState, told: HostState) -> dict[str, RetainedPort]:
    """Ports that a host has beside those that it was told of: of guests, and what serves them."""
    known = {port.id for one in told.networks for port in one.ports}
    return {
        port.id: RetainedPort(one.id, one.number, port.owner, port.device_id, port.addresses)
        for one in (found.networks if found is not told else ())
        for port in one.ports
        if port.id not in known
    }


def _without(state: HostState, named: set[str]) -> HostState:
    """The rest of a state without these ports and routers."""
    networks = tuple(
        msgspec.structs.replace(one, ports=tuple(p for p in one.ports if p.id not in named))
        for one in state.networks
    )
    routers = tuple(one for one in state.routers if one.id not in named)
    return msgspec.structs.replace(state, networks=networks, routers=routers)


def _needed(state: HostState) -> Iterator[str]:
    """Networks that guests and routers of the host are on."""
    for one in state.networks:
        if any(is_guest(port, state.host) for port in one.ports):
            yield one.id
    for router in state.routers:
        yield from _networks_of(router)


def _networks_of(router: Router) -> Iterator[str]:
    yield from (leg.network_id for leg in (*router.ports, router.gateway) if leg is not None)


def _joined(network: Network, kept: Network) -> Network:
    """A network with more ports, and the way to where their neighbours are."""
    return msgspec.structs.replace(
        network,
        ports=(*network.ports, *kept.ports),
        peers=tuple(sorted({*network.peers, *kept.peers})),
        dhcp_port=network.dhcp_port or kept.dhcp_port,
    )
