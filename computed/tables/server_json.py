"""Types of the JSON columns of servers, their disks and interfaces, and their actions."""

from __future__ import annotations

from typing import NotRequired, TypedDict


class PendingCommand(TypedDict):
    """A one-time action for the host, stored like a `computed.contract.Command`."""

    id: int
    kind: str
    argument: NotRequired[str]


class ObservedDevices(TypedDict):
    """The IDs of the attachments and ports that are plugged into a guest."""

    disks: list[str]
    interfaces: list[str]


class EmbeddedImage(TypedDict, total=False):
    """A server's copy of its image's attributes. A boot volume supplies only `properties`."""

    name: str
    min_disk: int
    min_ram: int
    disk_format: str
    container_format: str
    properties: dict[str, str]


class EmbeddedFlavor(TypedDict):
    """A server's copy of its flavor."""

    id: str
    name: str
    ram_mb: int
    vcpus: int
    disk_gb: int
    ephemeral_gb: int
    swap_mb: int
    extra_specs: dict[str, str]
    rxtx_factor: float


class SchedulerHints(TypedDict, total=False):
    """The hints of the create request, and the ID of the image that shelving created."""

    group: str
    same_host: str | list[str]
    different_host: str | list[str]
    shelved_image: str


class Rescue(TypedDict):
    """The disk that a rescued server boots from."""

    disk_id: str


class ServerFault(TypedDict):
    """The reason for a server's last failure."""

    code: int
    message: str
    created_us: int


class DiskConnection(TypedDict, total=False):
    """The keys of Block Storage's connection info that hosts need, plus `at` and `lost`."""

    export: str
    unix_socket: str | None
    host: str | None
    port: int | None
    read_only: bool
    at: str  # The compute host that the disk is connected to.
    lost: bool  # The exporting node has died, and the connection will be replaced.


class DiskFilesystem(TypedDict):
    """The file system of an ephemeral or swap disk; see `computed.create.local_disks`."""

    type: str
    label: str
    size_mb: int


class PortRequest(TypedDict, total=False):
    """The requested settings of an interface's port."""

    address: str
    group_ids: list[str]
    user_id: str  # The port's creator. Empty if the compute service creates the port.
    bound: str  # The port's host, once it is bound.


class NicAddress(TypedDict):
    """An IP address of an interface."""

    addr: str
    type: str  # Either fixed or floating.


class ActionEvent(TypedDict):
    """A step of an instance action."""

    event: str
    start_us: int
    finish_us: int | None
    result: str | None
    traceback: str | None
    host: str | None
    details: str | None
