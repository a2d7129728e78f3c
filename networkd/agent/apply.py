"""Idempotent execution of plan steps through netlink, ioctl and sysctl settings.

Interfaces are created from the machine's namespace directly into their target namespace. Both ends
of a veth pair are therefore created together, and tunnel packets leave through the machine. All
other steps run in a thread inside the target namespace.
"""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Iterator
from contextlib import ExitStack
from functools import singledispatch
from ipaddress import ip_address, ip_interface, ip_network
from socket import AF_INET, AF_INET6
from typing import Any

from pyroute2.iproute.linux import IPRoute
from pyroute2.netlink.exceptions import NetlinkError

from networkd.agent import gratuitous_arp, tap
from networkd.agent.netns import call_in_namespace, path_of
from networkd.agent.observe import FLOOD_MAC, ON_LINK, RTPROT_KERNEL, SYSCTL_ROOT
from networkd.plan.plan import BRIDGE, MACHINE, TAP, VETH, VXLAN, Link, Path
from networkd.plan.step import (
    AddAddress,
    AddFlood,
    AddLink,
    RemoveAddress,
    RemoveFlood,
    RemoveLink,
    RemoveRoute,
    SetLink,
    SetRoute,
    Setting,
    Step,
)

# IFA_F_NODAD: skip duplicate address detection, because the agent's addresses are unique.
NO_DAD = 0x02
ALREADY_EXISTS = frozenset({errno.EEXIST})
ALREADY_GONE = frozenset({errno.ENOENT, errno.ENODEV, errno.EADDRNOTAVAIL, errno.ESRCH})
ANY_SCOPE = 255  # RT_SCOPE_NOWHERE, which matches any scope when deleting.
LINK_SCOPE = 253  # RT_SCOPE_LINK
CONNECTED_METRIC = {4: 0, 6: 256}  # Metrics that the kernel gives its own routes, by IP version.


@contextlib.contextmanager
def ignore_errors(codes: frozenset[int]) -> Iterator[None]:
    """Suppress netlink errors whose code means that the step is already done."""
    try:
        yield
    except NetlinkError as error:
        if error.code not in codes:
            raise


def index_of(kernel: Any, name: str) -> int:
    """Return the index of an interface, raising OSError if it does not exist."""
    indexes = kernel.link_lookup(ifname=name)
    if not indexes:
        raise OSError(errno.ENODEV, f"interface {name} does not exist")
    return int(indexes[0])


def _namespace_arguments(stack: ExitStack, name: str) -> dict[str, int]:
    """Return the netlink arguments that put a new interface in a namespace.

    The machine's namespace needs none.
    """
    if name == MACHINE:
        return {}
    file = os.open(path_of(name), os.O_RDONLY | os.O_CLOEXEC)
    stack.callback(os.close, file)
    return {"net_ns_fd": file}


def _remove_peer(link: Link) -> None:
    """Delete any leftover peer of an earlier veth pair."""

    def work() -> None:
        with IPRoute() as kernel, ignore_errors(ALREADY_GONE):
            for index in kernel.link_lookup(ifname=link.peer):
                kernel.link("del", index=index)

    call_in_namespace(link.peer_space, work)


def add_link(space: str, link: Link) -> None:
    """Create an interface. The calling thread must be in the machine's namespace."""
    if link.kind == TAP:
        call_in_namespace(space, lambda: tap.create(link.name))
        return
    if link.kind == VETH:
        _remove_peer(link)
    with ExitStack() as stack, IPRoute() as kernel, ignore_errors(ALREADY_EXISTS):
        options: dict[str, Any] = {"ifname": link.name, "kind": link.kind, "mtu": link.mtu}
        options |= _namespace_arguments(stack, space)
        if link.mac:
            options["address"] = link.mac
        if link.kind == BRIDGE:
            options |= {"br_mcast_snooping": 0, "br_forward_delay": 0}
        elif link.kind == VETH:
            peer_arguments = _namespace_arguments(stack, link.peer_space)
            options["peer"] = {"ifname": link.peer, "mtu": link.mtu, **peer_arguments}
        elif link.kind == VXLAN:
            key = "vxlan_local" if ip_address(link.local).version == 4 else "vxlan_local6"
            options |= {"vxlan_id": link.number, key: link.local, "vxlan_port": link.port}
            options["vxlan_learning"] = 1
            if link.device:
                options["vxlan_link"] = index_of(kernel, link.device)
        try:
            kernel.link("add", **options)
        except NetlinkError as error:
            if link.kind == VXLAN and error.code in ALREADY_EXISTS:
                message = (
                    f"VXLAN {link.number} on port {link.port} is already in use on this machine"
                )
                raise OSError(errno.EEXIST, message) from None
            raise


def _route(kernel: Any, paths: tuple[Path, ...]) -> dict[str, Any]:
    """Convert paths to pyroute2 route arguments. A missing interface raises OSError."""
    first = paths[0]
    version = ip_network(first.destination).version
    route: dict[str, Any] = {
        "family": AF_INET if version == 4 else AF_INET6,
        "dst": first.destination,
    }
    if first.metric:
        route["priority"] = first.metric
    if not first.link:  # The route has no next hop.
        return route | {"type": 0}
    hops: list[dict[str, Any]] = [
        {
            "oif": index_of(kernel, path.link),
            "gateway": path.via or None,
            "flags": ON_LINK if path.on_link and path.via else 0,
        }
        for path in paths
    ]
    if len(hops) > 1:
        return route | {"multipath": hops}
    if not first.via and not first.on_link:
        route |= _connected_route_attributes(kernel, first, hops[0]["oif"], version)
    return route | {key: value for key, value in hops[0].items() if value}


def _connected_route_attributes(
    kernel: Any, path: Path, index: int, version: int
) -> dict[str, Any]:
    """Return the extra attributes that the kernel sets on a connected route."""
    attributes: dict[str, Any] = {"proto": RTPROT_KERNEL, "priority": CONNECTED_METRIC[version]}
    if version == 4:
        link_addresses = [
            entry.get_attr("IFA_LOCAL") for entry in kernel.get_addr(index=index, family=AF_INET)
        ]
        sources = [
            address
            for address in link_addresses
            if ip_address(address) in ip_network(path.destination)
        ]
        attributes |= {"scope": LINK_SCOPE, "prefsrc": sources[0] if sources else None}
    return attributes


@singledispatch
def perform(step: Step, kernel: Any) -> None:
    """Execute a step in the calling thread's namespace.

    Raises:
        OSError: An interface or setting is missing or unwritable.
        NetlinkError: The kernel rejected the change.
    """
    del kernel
    raise TypeError(f"{type(step).__name__} is not a kernel step")


@perform.register
def _(step: RemoveLink, kernel: Any) -> None:
    with ignore_errors(ALREADY_GONE):
        for index in kernel.link_lookup(ifname=step.name):
            kernel.link("del", index=index)


@perform.register
def _(step: SetLink, kernel: Any) -> None:
    index = index_of(kernel, step.name)
    if step.mac is not None:
        kernel.link("set", index=index, address=step.mac)
    if step.master is not None:
        master = index_of(kernel, step.master) if step.master else 0
        kernel.link("set", index=index, master=master)
    if step.up is not None:
        kernel.link("set", index=index, state="up" if step.up else "down")
    # Set the MTU last. A tunnel device may reject it, and then still carries shorter frames.
    if step.mtu is not None:
        kernel.link("set", index=index, mtu=step.mtu)


@perform.register
def _(step: AddAddress, kernel: Any) -> None:
    parsed = ip_interface(step.address)
    values: dict[str, Any] = {"address": str(parsed.ip), "prefixlen": parsed.network.prefixlen}
    if parsed.version == 6:
        values["flags"] = NO_DAD
    with ignore_errors(ALREADY_EXISTS):
        kernel.addr("add", index=index_of(kernel, step.link), **values)


@perform.register
def _(step: RemoveAddress, kernel: Any) -> None:
    parsed = ip_interface(step.address)
    with ignore_errors(ALREADY_GONE):
        kernel.addr(
            "del",
            index=index_of(kernel, step.link),
            address=str(parsed.ip),
            prefixlen=parsed.network.prefixlen,
        )


@perform.register
def _(step: SetRoute, kernel: Any) -> None:
    kernel.route("replace", **_route(kernel, step.paths))


@perform.register
def _(step: RemoveRoute, kernel: Any) -> None:
    with ignore_errors(ALREADY_GONE):
        kernel.route("del", scope=ANY_SCOPE, **_route(kernel, step.paths))


@perform.register
def _(step: AddFlood, kernel: Any) -> None:
    with ignore_errors(ALREADY_EXISTS):
        kernel.fdb("append", ifindex=index_of(kernel, step.link), lladdr=FLOOD_MAC, dst=step.peer)


@perform.register
def _(step: RemoveFlood, kernel: Any) -> None:
    with ignore_errors(ALREADY_GONE):
        kernel.fdb("del", ifindex=index_of(kernel, step.link), lladdr=FLOOD_MAC, dst=step.peer)


@perform.register
def _(step: Setting, kernel: Any) -> None:
    del kernel
    (SYSCTL_ROOT / step.key).write_text(step.value)


def perform_all(steps: list[Step]) -> list[tuple[Step, str]]:
    """Execute steps in the calling thread's namespace.

    Return each failed step with its error message.
    """
    failed: list[tuple[Step, str]] = []
    with IPRoute() as kernel:
        for step in steps:
            try:
                perform(step, kernel)
            except (OSError, NetlinkError) as error:
                failed.append((step, str(error)))
    gratuitous_arp.send_all(addresses_to_announce(steps))
    return failed


def addresses_to_announce(steps: list[Step]) -> list[tuple[str, str]]:
    """Return the (interface, IPv4 address) pairs to announce with gratuitous ARP."""
    announcements = []
    for step in steps:
        if isinstance(step, AddAddress) and step.link != "lo":
            parsed = ip_interface(step.address)
            if parsed.version == 4:
                announcements.append((step.link, str(parsed.ip)))
    return announcements


def create_links(steps: list[AddLink]) -> list[tuple[Step, str]]:
    """Create interfaces from a thread in the machine's namespace.

    Return each failed step with its error message.
    """
    failed: list[tuple[Step, str]] = []
    for step in steps:
        try:
            add_link(step.space, step.link)
        except (OSError, NetlinkError) as error:
            failed.append((step, str(error)))
    return failed
