"""Storage device description for the ring. Pure.

A device belongs to a named node (a machine) in a zone of a region. Region, zone and node are
failure domains: a partition's replicas are placed as far apart as possible, in that order.

The address is where the device's objectd listens, and devices of one node may share it. The weight
is the device's relative share of the data. A device of weight 0 receives no new data, and the next
epochs empty it. Every `Device` is validated on construction.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from core.errors import Refused

DEVICES_MAX = 65_535  # Tables store device list positions as 16-bit integers.
DEVICE_ID_MAX = 2**31 - 1
DOMAIN_MAX = 65_535
WEIGHT_MAX = 1e12
TEXT_CHARACTERS_MAX = 4096

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}\Z")
_UNIX = re.compile(r"unix:[^\x00-\x1f\x7f]{1,4000}\Z")
_HOST = re.compile(r"(?:tcp|tls):(\[[0-9A-Fa-f:.]{2,45}\]|[A-Za-z0-9._-]{1,253}):([0-9]{1,5})\Z")


@dataclass(frozen=True, slots=True)
class Device:
    """Storage device that holds replicas.

    `node` is a machine name. `address` is "unix:PATH", "tcp:HOST:PORT" or "tls:HOST:PORT". `path`
    is the device's directory on the node. `weight` is relative, finite and at least 0.

    Raises:
        Refused: "InvalidDevice" if a field is out of range.
    """

    id: int
    name: str
    region: int
    zone: int
    node: str
    address: str
    path: str
    weight: float

    def __post_init__(self) -> None:
        _require(
            _is_number(self.id, DEVICE_ID_MAX),
            f"device id {self.id!r} must be between 0 and 2^31-1",
        )
        prefix = f"device {self.id}: "
        _require(
            isinstance(self.name, str) and _NAME.match(self.name) is not None,
            prefix + f"name {self.name!r} is not 1 to 64 letters, digits, '.', '_' or '-'",
        )
        for field, value in (("region", self.region), ("zone", self.zone)):
            _require(
                _is_number(value, DOMAIN_MAX),
                prefix + f"{field} {value!r} is not a number from 0 to {DOMAIN_MAX}",
            )
        _require(
            isinstance(self.node, str) and _NAME.match(self.node) is not None,
            prefix + f"node {self.node!r} is not 1 to 64 letters, digits, '.', '_' or '-'",
        )
        _require(
            isinstance(self.address, str) and _is_address(self.address),
            prefix + f"address {self.address!r} must be unix:PATH, tcp:HOST:PORT or tls:HOST:PORT",
        )
        _require(
            isinstance(self.path, str)
            and 0 < len(self.path) <= TEXT_CHARACTERS_MAX
            and "\x00" not in self.path,
            prefix + f"path {self.path!r} is empty, too long or contains a NUL byte",
        )
        weight_is_number = isinstance(self.weight, (int, float)) and not isinstance(
            self.weight, bool
        )
        _require(
            weight_is_number and math.isfinite(self.weight) and 0 <= self.weight <= WEIGHT_MAX,
            prefix + f"weight {self.weight!r} is not a finite number from 0 to {WEIGHT_MAX:g}",
        )
        object.__setattr__(self, "weight", float(self.weight))


def check_devices(devices: tuple[Device, ...]) -> None:
    """Raise Refused on duplicate IDs or names, or on more than DEVICES_MAX devices."""
    _require(
        len(devices) <= DEVICES_MAX,
        f"{len(devices)} devices are too many; a ring supports at most {DEVICES_MAX}",
    )
    ids: set[int] = set()
    names: set[str] = set()
    for device in devices:
        _require(device.id not in ids, f"two devices have the id {device.id}")
        _require(device.name not in names, f"two devices have the name {device.name}")
        ids.add(device.id)
        names.add(device.name)


def readdressed(devices: Iterable[Device], addresses: Mapping[int, str]) -> tuple[Device, ...]:
    """Return the devices with new addresses from `addresses`, keyed by device ID."""
    return tuple(
        replace(device, address=addresses.get(device.id, device.address)) for device in devices
    )


def _is_number(value: object, limit: int) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and 0 <= value <= limit


def _is_address(text: str) -> bool:
    if _UNIX.match(text):
        return True
    match = _HOST.match(text)
    return match is not None and 0 < int(match[2]) <= 65_535


def _require(condition: bool, message: str) -> None:  # noqa: FBT001
    if not condition:
        raise Refused("InvalidDevice", message)
