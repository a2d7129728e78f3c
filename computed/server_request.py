"""The arguments for creating servers, independent of any wire format. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal

import msgspec

from computed.tables.server_json import SchedulerHints


class BlockDevice(msgspec.Struct, frozen=True):
    """A disk of a new server: an existing volume, a new volume or a local disk."""

    source: Literal["volume", "snapshot", "image", "blank"]
    source_id: str = ""
    local: bool = False  # The flavor provides the disk. Otherwise, it is a volume of the project.
    boot_index: int = -1  # 0 for the root disk; -1 for a disk that is not booted from.
    size: int = 0  # MiB for swap, otherwise GiB. 0 selects the size of the source or flavor.
    delete_on_termination: bool = False
    device_name: str | None = None
    device_type: str = "disk"  # Either disk or cdrom.
    bus: str = ""
    guest_format: str = ""  # The file system of a blank local disk, or swap.
    volume_type: str | None = None
    tag: str | None = None


class NetworkRequest(msgspec.Struct, frozen=True):
    """An interface of a server: an existing port, or a new port on a network."""

    network_id: str = ""
    port_id: str = ""
    fixed_ip: str = ""
    tag: str | None = None
    delete_on_termination: bool = False  # Delete an existing port like one that compute created.


class ServerRequest(msgspec.Struct, frozen=True):
    """Parameters for creating one or more servers.

    Without `image_id`, one of `block_devices` must have the boot index 0.
    """

    name: str
    flavor_id: str
    image_id: str = ""
    block_devices: Sequence[BlockDevice] = ()
    networks: Sequence[NetworkRequest] | None = None  # None: the project's only network, if any.
    security_groups: Sequence[str] = ()  # Names or IDs. They apply to new ports only.
    key_name: str | None = None
    user_data: str | None = None  # Base64.
    metadata: Mapping[str, str] = {}
    tags: Sequence[str] = ()
    min_count: int = 1
    max_count: int | None = None  # Defaults to `min_count`.
    availability_zone: str = ""  # Administrators may force a host with `zone:host`.
    host: str = ""
    hints: SchedulerHints | None = None
    hostname: str = ""  # Derived from the name by default.
    description: str | None = None
    name_as_description: bool = False
    config_drive: bool = False
    files: Mapping[str, str] = {}  # Base64 contents by path.
    admin_password: str = ""  # Stored on the config drive. Random by default.
    # The text of `ringstack/guest.json`, which only the config drive has. It is stored encrypted.
    guest_file: str = ""
    access_ipv4: str | None = None
    access_ipv6: str | None = None
    disk_config: Literal["AUTO", "MANUAL"] = "MANUAL"
    allow_multiattach: bool = True  # Accept a multiattach volume that is already in use.
