"""How large packets of networks may be, by what carries them between hosts. Pure.

A tunnel adds its own headers to each frame (RFC 7348 section 5), and what is larger than the way between the hosts is lost without a word:
a bridge sends no errors. The way's own size is that of the interface at which tunnels end, or what the operator knows to be less.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import ip_interface

from networkd.plan import names, values
from networkd.plan.host_config import HostConfig
from networkd.plan.plan import Link

OVERHEAD = {4: 50, 6: 70}  # outer IP, UDP, VXLAN, inner Ethernet
TUNNELS = ""


def _device(ground: HostConfig, addresses: Mapping[str, frozenset[str]]) -> str:
    """The interface at which tunnels end."""
    own = values.address(ground.tunnel_address)
    found = (
        link
        for link, held in sorted(addresses.items())
        if any(str(ip_interface(one).ip) == own for one in held)
    )
    return ground.tunnel_device or next(found, "")


def mtus(
    ground: HostConfig, links: Mapping[str, Link], addresses: Mapping[str, frozenset[str]]
) -> dict[str, int]:
    """What fits, by physical network, and into tunnels under `TUNNELS`, from interfaces and addresses of the machine."""
    found: dict[str, int] = {}
    if ground.tunnel_address:
        device = links.get(_device(ground, addresses))
        size = ground.tunnel_mtu or (device.mtu if device else 0)
        if size:
            found[TUNNELS] = size - OVERHEAD[values.version(ground.tunnel_address)]
    own = f"rs{names.mark(ground.host_space)}"
    for physical, bridge in ground.bridges.items():
        # not the bridge's own, which follows ours
        carriers = [
            one.mtu
            for one in links.values()
            if one.master == bridge and not one.name.startswith(own)
        ]
        if carriers:
            found[physical] = min(carriers)
    return found
