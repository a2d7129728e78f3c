"""Names and objectd addresses for a node's new devices. Pure.

Each device gets its own objectd until there are `objectd_count`. Further devices go to the objectd
with the fewest devices. On a networked node, the node daemon listens on "tls:HOST:PORT" and the
objectd processes use the ports above it. A single-node cloud uses Unix sockets in its run
directory.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence

from core.errors import Bug, Refused
from core.node_ports import OBJECTD_OFFSET_MAX
from ring.device import Device
from ring.local import objectd_name

WEIGHT = 100.0
PORT_MAX = 65_535


def next_address(listen: str, existing: Sequence[Device], objectd_count: int | None) -> str:
    """Return the objectd address for a new device, given the node's current devices.

    `listen` is "tls:HOST:PORT", "tcp:HOST:PORT" or "unix:DIRECTORY".

    Raises:
        Refused: No port is left.
    """
    used = Counter(device.address for device in existing)
    if objectd_count is not None and len(used) >= objectd_count:
        return min(used, key=lambda address: used[address])
    names = {objectd_name(address) for address in used}
    kind, _, rest = listen.partition(":")
    for number in range(len(used) + 1):
        if kind == "unix":
            address = f"unix:{rest}/objectd-{number}.sock"
        else:
            host, _, port = rest.rpartition(":")
            if number >= OBJECTD_OFFSET_MAX or int(port) + 1 + number > PORT_MAX:
                raise Refused("NoPort", f"no port above {port} is available for another device")
            address = f"{kind}:{host}:{int(port) + 1 + number}"
        if objectd_name(address) not in names:
            return address
    raise Bug("NoAddress", "all addresses are in use")


def new_devices(
    paths: Sequence[str],
    *,
    node: str,
    zone: int,
    region: int,
    listen: str,
    objectd_count: int | None = None,
    first_id: int = 0,
) -> tuple[Device, ...]:
    """Create equally weighted devices for one node.

    On a networked node, device names start with the node name.
    """
    devices: list[Device] = []
    for number, path in enumerate(paths):
        address = next_address(listen, devices, objectd_count)
        name = next_name(node, address, devices)
        devices.append(Device(first_id + number, name, region, zone, node, address, path, WEIGHT))
    return tuple(devices)


def next_name(node: str, address: str, existing: Sequence[Device]) -> str:
    """Return an unused device name that continues the node's series, such as `d4` after `d3`.

    A new series has the node's name as its prefix, unless the address is a local socket.
    """
    names = (device.name for device in existing if device.node == node)
    prefix = next(
        (match[1] for name in names if (match := re.fullmatch(r"(.{1,40}-d|d)[0-9]+", name))),
        "d" if address.startswith("unix:") else f"{node[:40]}-d",
    )
    suffixes = (device.name[len(prefix) :] for device in existing if device.name.startswith(prefix))
    return f"{prefix}{max((int(text) for text in suffixes if text.isdecimal()), default=-1) + 1}"
