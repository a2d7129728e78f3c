"""Node-local view of the ring: a node's devices and their objectd processes. Pure.

The ring is the only list of devices. One objectd serves all devices with the same address. Its name
derives from that address, so every local process can find its Unix socket without a lookup.
"""

from __future__ import annotations

from collections.abc import Iterable

from ring.device import Device


def devices_of(devices: Iterable[Device], node: str) -> tuple[Device, ...]:
    """Return the devices of one node, in their original order."""
    return tuple(device for device in devices if device.node == node)


def objectd_name(address: str) -> str:
    """Return the name of the objectd at an address.

    For unix:RUN/objectd-0.sock this is "objectd-0". A network address is named after its port.
    """
    kind, _, rest = address.partition(":")
    if kind == "unix":
        name = rest.rpartition("/")[2]
        return name.removesuffix(".sock")
    return f"objectd-{rest.rpartition(':')[2]}"


def objectd_names(devices: Iterable[Device], node: str) -> tuple[str, ...]:
    """Return a node's objectd names, ordered by the first device of each."""
    return tuple(
        dict.fromkeys(objectd_name(device.address) for device in devices_of(devices, node))
    )


def served_by(devices: Iterable[Device], node: str, name: str) -> tuple[Device, ...]:
    """Return the devices served by one objectd on a node."""
    return tuple(
        device for device in devices_of(devices, node) if objectd_name(device.address) == name
    )
