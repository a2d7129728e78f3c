"""MTU limits that the underlay between hosts imposes on networks. Pure.

A tunnel adds headers to each frame (RFC 7348 section 5). Frames that exceed the path MTU are
dropped silently, because a bridge sends no ICMP errors. The path MTU is that of the tunnel's
interface, unless the operator configures a lower one.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import ip_interface

from networkd.plan import names, values
from networkd.plan.host_config import HostConfig
from networkd.plan.plan import Link

OVERHEAD = {4: 50, 6: 70}  # Outer IP, UDP, VXLAN and inner Ethernet headers.
TUNNELS = ""


def _device(host_config: HostConfig, addresses: Mapping[str, frozenset[str]]) -> str:
    """Return the name of the interface on which tunnels terminate."""
    local = values.address(host_config.tunnel_address)
    candidates = (
        link
        for link, link_addresses in sorted(addresses.items())
        if any(str(ip_interface(address).ip) == local for address in link_addresses)
    )
    return host_config.tunnel_device or next(candidates, "")


def mtus(
    host_config: HostConfig, links: Mapping[str, Link], addresses: Mapping[str, frozenset[str]]
) -> dict[str, int]:
    """Return the usable MTU by physical network, and that of tunnels under `TUNNELS`.

    `links` and `addresses` are those of the machine.
    """
    limits: dict[str, int] = {}
    if host_config.tunnel_address:
        device = links.get(_device(host_config, addresses))
        size = host_config.tunnel_mtu or (device.mtu if device else 0)
        if size:
            limits[TUNNELS] = size - OVERHEAD[values.version(host_config.tunnel_address)]
    agent_prefix = f"rs{names.cloud_suffix(host_config.host_space)}"
    for physical, bridge in host_config.bridges.items():
        # Ignore the bridge's own MTU, which follows that of the agent's veth.
        carriers = [
            link.mtu
            for link in links.values()
            if link.master == bridge and not link.name.startswith(agent_prefix)
        ]
        if carriers:
            limits[physical] = min(carriers)
    return limits
