"""Reading of a namespace's interfaces, addresses, routes, VXLAN peers and settings.

Every function must run in a thread inside the namespace.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path as File
from socket import AF_INET, AF_INET6
from types import MappingProxyType
from typing import Any

from pyroute2.iproute.linux import IPRoute

from networkd.plan.diff import ObservedNamespace
from networkd.plan.plan import VXLAN, Link, Path

UP = 1  # IFF_UP
MAIN_TABLE = 254
ON_LINK = 4  # RTNH_F_ONLINK
RTPROT_KERNEL, RTPROT_RA = 2, 9  # RTPROT_KERNEL, RTPROT_RA
UNICAST = 1  # RTN_UNICAST
# Metrics of routes that were added without one. The kernel's own IPv6 routes have 256.
DEFAULT_METRICS = frozenset({None, 1024})
SYSCTL_ROOT = File("/proc/sys/net")
FLOOD_MAC = "00:00:00:00:00:00"
DEFAULT_DESTINATION = {AF_INET: "0.0.0.0", AF_INET6: "::"}  # noqa: S104 - the default route's destination


def links(
    kernel: Any, devices: Mapping[int, str] = MappingProxyType({})
) -> tuple[dict[str, Link], dict[int, str]]:
    """Return the interfaces by name, and the interface names by index.

    `devices` maps the machine's interface indexes to names.
    """
    messages = list(kernel.get_links())
    indexes = {message["index"]: message.get_attr("IFLA_IFNAME") for message in messages}
    return {
        indexes[message["index"]]: _link(message, indexes, devices) for message in messages
    }, indexes


def _link(message: Any, indexes: dict[int, str], devices: Mapping[int, str]) -> Link:
    info = message.get_attr("IFLA_LINKINFO")
    kind = str(info.get_attr("IFLA_INFO_KIND") or "") if info else ""
    data = info.get_attr("IFLA_INFO_DATA") if info and kind == VXLAN else None
    return Link(
        indexes[message["index"]],
        kind,
        message.get_attr("IFLA_MTU") or 0,
        master=indexes.get(message.get_attr("IFLA_MASTER"), ""),
        mac=message.get_attr("IFLA_ADDRESS") or "",
        up=bool(message["flags"] & UP),
        number=data.get_attr("IFLA_VXLAN_ID") if data else 0,
        local=(data.get_attr("IFLA_VXLAN_LOCAL") or data.get_attr("IFLA_VXLAN_LOCAL6") or "")
        if data
        else "",
        device=devices.get(data.get_attr("IFLA_VXLAN_LINK") or 0, "") if data else "",
        port=data.get_attr("IFLA_VXLAN_PORT") if data else 0,
    )


def addresses(kernel: Any, indexes: dict[int, str]) -> dict[str, frozenset[str]]:
    """Return the addresses with their prefix lengths, by interface name."""
    by_link: dict[str, set[str]] = {}
    for message in kernel.get_addr():
        address = message.get_attr("IFA_LOCAL") or message.get_attr("IFA_ADDRESS")
        by_link.setdefault(indexes.get(message["index"], ""), set()).add(
            f"{address}/{message['prefixlen']}"
        )
    return {name: frozenset(values) for name, values in by_link.items()}


def paths(kernel: Any, indexes: dict[int, str]) -> frozenset[Path]:
    """Return all routes of the main table except those from router advertisements."""
    return frozenset(
        path
        for family in (AF_INET, AF_INET6)
        for route in kernel.get_routes(family=family, table=MAIN_TABLE)
        if route["proto"] != RTPROT_RA
        for path in _paths(
            route,
            f"{route.get_attr('RTA_DST') or DEFAULT_DESTINATION[family]}/{route['dst_len']}",
            indexes,
        )
    )


def _paths(route: Any, destination: str, indexes: dict[int, str]) -> Iterator[Path]:
    """Yield the next hops of a route. A non-unicast route yields a path with no link."""
    is_kernel_route, metric = route["proto"] == RTPROT_KERNEL, route.get_attr("RTA_PRIORITY")
    metric = 0 if is_kernel_route or metric in DEFAULT_METRICS else metric
    if route["type"] != UNICAST:
        if not is_kernel_route:
            yield Path(destination, "", "", on_link=True, metric=metric)
        return
    for hop in route.get_attr("RTA_MULTIPATH") or [route]:
        via = hop.get_attr("RTA_GATEWAY") or ""
        index = hop["oif"] if "oif" in hop else hop.get_attr("RTA_OIF")
        on_link = bool(hop["flags"] & ON_LINK) if via else not is_kernel_route
        yield Path(destination, via, indexes.get(index, ""), on_link=on_link, metric=metric)


def floods(
    kernel: Any, observed_links: dict[str, Link], indexes: dict[int, str]
) -> dict[str, frozenset[str]]:
    """Return the flood destinations of each VXLAN device.

    This dumps all forwarding tables once, because the kernel cannot return a subset.
    """
    peers_by_link: dict[str, set[str]] = {
        name: set() for name, link in observed_links.items() if link.kind == VXLAN
    }
    for entry in kernel.fdb("dump") if peers_by_link else ():
        name = indexes.get(entry["ifindex"], "")
        peer = entry.get_attr("NDA_DST")
        if peer and name in peers_by_link and entry.get_attr("NDA_LLADDR") == FLOOD_MAC:
            peers_by_link[name].add(str(peer))
    return {name: frozenset(peers) for name, peers in peers_by_link.items()}


def settings(keys: Iterable[str]) -> dict[str, str]:
    """Read settings under /proc/sys/net, omitting those that do not exist."""
    values = {}
    for key in keys:
        try:
            values[key] = (SYSCTL_ROOT / key).read_text().strip()
        except OSError:
            continue
    return values


def read_namespace(
    keys: Iterable[str], devices: Mapping[int, str] = MappingProxyType({})
) -> ObservedNamespace:
    """Return the state of the calling thread's namespace, except its rules.

    Raises:
        OSError: A system call failed.
        NetlinkError: The kernel rejected a request.
    """
    with IPRoute() as kernel:
        observed_links, indexes = links(kernel, devices)
        return ObservedNamespace(
            links=observed_links,
            addresses=addresses(kernel, indexes),
            paths=paths(kernel, indexes),
            floods=floods(kernel, observed_links, indexes),
            settings=settings(keys),
        )
