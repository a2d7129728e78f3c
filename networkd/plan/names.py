"""Names of the namespaces and interfaces that the agent creates. Pure.

A namespace name starts with that of its host (`core.runtime.netns`), and an interface name starts
with its type. The rest comes from the ID of the resource.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable

from networkd.contract import tap_name
from networkd.plan.values import identifier

# Interface name prefixes in the agent's namespaces.
LINK_PREFIXES = ("br", "vx", "tap", "leg", "phy", "port")
NUMBER_MAX = 0x7FFF  # Marks and zones range from 1 to this value.


def bridge(network_id: str) -> str:
    """Return the name of a network's bridge in the host's namespace."""
    return f"br{identifier(network_id)[:11]}"


def vxlan(network_id: str) -> str:
    """Return the name of a network's VXLAN device."""
    return f"vx{identifier(network_id)[:11]}"


def tap(port_id: str) -> str:
    """Return the name of a guest port's tap."""
    return tap_name(identifier(port_id))


def bridge_veth(port_id: str) -> str:
    """Return the name of the bridge-side veth of a router or DHCP port."""
    return f"leg{identifier(port_id)[:11]}"


def namespace_veth(port_id: str) -> str:
    """Return the name of a router or DHCP port's veth inside its own namespace."""
    return f"port{identifier(port_id)[:11]}"


def uplink_veth(physical: str) -> str:
    """Return the name of the bridge-side veth that leads to a physical network."""
    return f"phy{digest(physical)[:8]}"


def machine_veth(host_space: str, physical: str) -> str:
    """Return the name of the machine-side veth of a physical network."""
    return f"rs{cloud_suffix(host_space)}{digest(physical)[:4]}"


def cloud_suffix(host_space: str) -> str:
    """Return the eight-character suffix that identifies this cloud in kernel object names.

    The suffix comes from the namespace name `host_space`, and lets several clouds share a machine.
    """
    return host_space.rpartition("-")[2][:8]


def network_namespace(host_space: str, network_id: str) -> str:
    """Return the name of the namespace for a network's DHCP, DNS and metadata."""
    return f"{host_space}-n-{identifier(network_id)[:8]}"


def router_namespace(host_space: str, router_id: str) -> str:
    """Return the name of a router's namespace."""
    return f"{host_space}-r-{identifier(router_id)[:8]}"


def balancer_namespace(host_space: str, balancer_id: str) -> str:
    """Return the name of a load balancer's namespace."""
    return f"{host_space}-b-{identifier(balancer_id)}"


def symbol(identity: str) -> str:
    """Convert an ID for use in an nftables identifier."""
    return identifier(identity).replace("-", "_")


def digest(text: str) -> str:
    """Return a short digest of 16 hexadecimal digits."""
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def assign_numbers(ids: Iterable[str]) -> dict[str, int]:
    """Assign each ID a non-zero 15-bit number from its hash, probing on collisions.

    A number therefore stays stable as other IDs come and go, except after a collision, which
    happens about once in thousands.

    Raises:
        ValueError: There are too many IDs.
    """
    sorted_ids = sorted(set(ids))
    if len(sorted_ids) > NUMBER_MAX // 2:
        raise ValueError(f"{len(sorted_ids)} IDs exceed the per-host limit of {NUMBER_MAX // 2}")
    used: set[int] = set()
    number_by_id: dict[str, int] = {}
    for identity in sorted_ids:
        number = int(digest(identity), 16) % NUMBER_MAX
        while number + 1 in used:
            number = (number + 1) % NUMBER_MAX
        used.add(number + 1)
        number_by_id[identity] = number + 1
    return number_by_id
