"""Comparison of desired and observed state to produce kernel steps. Pure.

Objects that the agent did not create are left alone: interfaces with other names, and the kernel's
own addresses and routes. Rules are loaded after interfaces exist and before taps go up. The kernel
is read again after the steps, so a pass need not predict side effects, such as a route disappearing
with its interface.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from ipaddress import ip_interface

import msgspec

from networkd.plan import names
from networkd.plan.plan import MACHINE, TAP, VXLAN, Link, Namespace, Path, Table
from networkd.plan.step import (
    AddAddress,
    AddFlood,
    AddLink,
    AddNamespace,
    RemoveAddress,
    RemoveFlood,
    RemoveLink,
    RemoveRoute,
    Rules,
    SetLink,
    SetRoute,
    Setting,
    Step,
)

TABLE_PREFIX = "rs_"  # Name prefix of the agent's nftables tables.


class ObservedNamespace(msgspec.Struct, frozen=True):
    """The observed state of a namespace.

    `tables` maps each of the agent's tables to its digest, which is empty if the contents are
    unknown. `loaded` holds the tables with known contents.
    """

    links: dict[str, Link] = {}
    addresses: dict[str, frozenset[str]] = {}
    paths: frozenset[Path] = frozenset()
    floods: dict[str, frozenset[str]] = {}
    settings: dict[str, str] = {}
    tables: dict[tuple[str, str], str] = {}
    loaded: tuple[Table, ...] = ()


EMPTY_NAMESPACE = ObservedNamespace(links={"lo": Link("lo", "", 65_536, up=False)})


def is_managed_link(name: str, space: str, host_space: str) -> bool:
    """Return True if the agent created the interface with this name."""
    if space == MACHINE:
        return name.startswith(f"rs{names.cloud_suffix(host_space)}")
    return name.startswith(names.LINK_PREFIXES)


def can_update_in_place(desired: Link, observed: Link) -> bool:
    """Return True if an interface can be updated in place instead of recreated."""
    if desired.kind != observed.kind:
        return False
    return desired.kind != VXLAN or _tunnel(observed) == _tunnel(desired)


def _tunnel(link: Link) -> tuple[object, ...]:
    return link.number, link.local, link.port, link.device


def _removed_links(
    desired: Namespace, observed: ObservedNamespace, host_space: str
) -> Iterator[Step]:
    for name, link in sorted(observed.links.items()):
        if name not in desired.links and is_managed_link(name, desired.name, host_space):
            yield RemoveLink(desired.name, name, desired.owner)
        elif name in desired.links and not can_update_in_place(desired.links[name], link):
            yield RemoveLink(desired.name, name, desired.links[name].owner)


def _added_links(desired: Namespace, observed: ObservedNamespace) -> Iterator[Step]:
    for name, link in desired.links.items():
        is_created_here = link.kind != "veth" or link.peer
        if is_created_here and (
            name not in observed.links or not can_update_in_place(link, observed.links[name])
        ):
            yield AddLink(desired.name, link, link.owner)


def _link_update(space: str, link: Link, observed: Link | None) -> SetLink | None:
    """Return the step that corrects an interface's MTU, MAC, bridge and up state.

    Return None if they already match. If `observed` is None, the interface is new, and the step
    sets every attribute that `link` specifies.
    """
    mtu = None if observed is not None and observed.mtu == link.mtu else link.mtu
    mac = link.mac if link.mac and (observed is None or observed.mac != link.mac) else None
    master = None if observed is not None and observed.master == link.master else link.master
    up = None if observed is not None and observed.up == link.up else link.up
    if observed is None and not link.master:
        master = None
    if all(value is None for value in (mtu, mac, master, up)):
        return None
    return SetLink(space, link.name, link.owner, mtu=mtu, mac=mac, master=master, up=up)


def _link_updates(desired: Namespace, observed: ObservedNamespace) -> Iterator[Step]:
    if not observed.links.get("lo", Link("lo", "", 0)).up:
        yield SetLink(desired.name, "lo", desired.owner, up=True)
    for name, link in desired.links.items():
        existing = observed.links.get(name)
        change = _link_update(
            desired.name,
            link,
            existing if existing and can_update_in_place(link, existing) else None,
        )
        if change is not None:
            yield change


def address_conflicts(
    desired: Namespace, observed: ObservedNamespace
) -> dict[tuple[str, str], str]:
    """Return the machine's desired addresses that overlap another interface's network.

    The result maps (interface, address) to an error message.
    """
    conflicts: dict[tuple[str, str], str] = {}
    if desired.name != MACHINE:
        return conflicts
    for link, addresses in desired.addresses.items():
        for address in addresses - observed.addresses.get(link, frozenset()):
            network = ip_interface(address).network
            for other, other_addresses in sorted(observed.addresses.items()):
                same_version = [
                    existing
                    for existing in other_addresses
                    if ip_interface(existing).network.version == network.version
                ]
                if other != link and any(
                    network.overlaps(ip_interface(existing).network) for existing in same_version
                ):
                    conflicts[link, address] = (
                        f"{address} is skipped: interface {other} on this machine is already "
                        "in that network"
                    )
    return conflicts


def is_unmanaged(address: str, link: str) -> bool:
    """Return True for a link-local or loopback address, which must not be removed."""
    return link == "lo" or ip_interface(address).is_link_local


def _addresses(desired: Namespace, observed: ObservedNamespace) -> Iterator[Step]:
    conflicts = address_conflicts(desired, observed)
    for link in [*desired.links, *(("lo",) if "lo" in desired.addresses else ())]:
        owner = desired.links[link].owner if link in desired.links else desired.owner
        planned, actual = (
            desired.addresses.get(link, frozenset()),
            observed.addresses.get(link, frozenset()),
        )
        for address in sorted(actual - planned):
            if not is_unmanaged(address, link):
                yield RemoveAddress(desired.name, link, address, owner)
        for address in sorted(planned - actual):
            if (link, address) not in conflicts:
                yield AddAddress(desired.name, link, address, owner)


def connected_routes(desired: Namespace, observed: ObservedNamespace) -> Iterator[Path]:
    """Yield the connected routes of existing addresses.

    The kernel creates these only when an address is added, and does not restore them.
    """
    for link, addresses in desired.addresses.items():
        if link in observed.links and observed.links[link].up and link in desired.links:
            for address in addresses & observed.addresses.get(link, frozenset()):
                network = ip_interface(address).network
                if network.prefixlen < network.max_prefixlen:
                    yield Path(str(network), "", link)


def _routes(paths: Iterable[Path]) -> dict[tuple[str, int], tuple[Path, ...]]:
    """Group paths by destination and metric."""
    grouped: dict[tuple[str, int], tuple[Path, ...]] = {}
    for path in sorted(paths):
        key = path.destination, path.metric
        grouped[key] = (*grouped.get(key, ()), path)
    return grouped


def _paths(desired: Namespace, observed: ObservedNamespace) -> Iterator[Step]:
    if desired.name == MACHINE:
        return
    planned, actual = (
        _routes({*desired.paths, *connected_routes(desired, observed)}),
        _routes(observed.paths),
    )
    for key, paths in actual.items():
        # The kernel removes such a route with its address.
        is_connected = all(not path.via and not path.on_link for path in paths)
        link_is_removed = any(path.link and path.link not in desired.links for path in paths)
        if key not in planned and not is_connected and not link_is_removed:
            yield RemoveRoute(desired.name, paths, desired.owner)
    for key, paths in planned.items():
        if actual.get(key) != paths and all(desired.links[path.link].up for path in paths):
            yield SetRoute(desired.name, paths, desired.owner)


def _floods(desired: Namespace, observed: ObservedNamespace) -> Iterator[Step]:
    for link, planned in desired.floods.items():
        owner = desired.links[link].owner
        actual = observed.floods.get(link, frozenset())
        yield from (
            RemoveFlood(desired.name, link, peer, owner) for peer in sorted(actual - planned)
        )
        yield from (AddFlood(desired.name, link, peer, owner) for peer in sorted(planned - actual))


def _rules(desired: Namespace, observed: ObservedNamespace) -> Iterator[Step]:
    planned = {(table.family, table.name): table for table in desired.tables}
    changed = tuple(
        table for key, table in planned.items() if observed.tables.get(key) != table.digest
    )
    stale = tuple(sorted(observed.tables.keys() - planned.keys()))
    if changed or stale:
        unchanged_since_load = tuple(
            table
            for table in observed.loaded
            if observed.tables.get((table.family, table.name)) == table.digest
        )
        yield Rules(desired.name, changed, stale, desired.owner, unchanged_since_load)


def steps(
    desired: Namespace, observed: ObservedNamespace | None, host_space: str
) -> tuple[list[Step], list[Step]]:
    """Return the steps that turn the observed namespace into the desired one, in two lists.

    The creation steps cover the namespace, its kernel settings, interfaces and nftables rules. The
    wiring steps cover VXLAN peers, addresses, interface attributes and routes. Run the creation
    steps of all namespaces before any wiring steps.
    """
    creation: list[Step] = []
    if observed is None:
        creation.append(AddNamespace(desired.name, desired.owner))
    current = observed or EMPTY_NAMESPACE
    creation += _removed_links(desired, current, host_space)
    creation += [
        Setting(desired.name, key, value, desired.owner)
        for key, value in desired.settings.items()
        if current.settings.get(key) != value
    ]
    creation += _added_links(desired, current)
    creation += _rules(desired, current)
    wiring: list[Step] = []
    wiring += _floods(desired, current)
    changes = list(_link_updates(desired, current))
    # Bring taps up last, when their network is ready.
    changes.sort(key=lambda step: isinstance(step, SetLink) and _is_tap(desired, step.name))
    wiring += _addresses(desired, current)
    wiring += changes
    wiring += _paths(desired, current)
    return creation, wiring


def _is_tap(desired: Namespace, name: str) -> bool:
    return name in desired.links and desired.links[name].kind == TAP
