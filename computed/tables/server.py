"""Tables for servers, their disks and interfaces, and their action history.

A server's row remains after deletion (`deleted_us`), so that `changes-since` queries can report it.
`power` and `commands` are the desired state. `observed` and the `observed_*` columns are the state
that the host last reported.
"""

from __future__ import annotations

from typing import Annotated, TypedDict

import sqlalchemy as sa

from computed.tables.metadata import metadata
from computed.tables.server_json import (
    ActionEvent,
    DiskConnection,
    DiskFilesystem,
    EmbeddedFlavor,
    EmbeddedImage,
    NicAddress,
    ObservedDevices,
    PendingCommand,
    PortRequest,
    Rescue,
    SchedulerHints,
    ServerFault,
)
from core.json_types import JsonObject
from core.sql.table import Id, Indexed, Name, Text, column, define_table, reference


class ServerRow(TypedDict):
    """A server with its desired and observed state."""

    id: Id
    number: Annotated[int, column(unique=True)]  # Determines the instance name on the host.
    project_id: str
    user_id: str
    name: Name
    hostname: Name
    description: Name | None
    vm_state: Indexed
    task_state: str | None
    power: Annotated[str, column(16)]
    commands: list[PendingCommand]
    command_number: int
    present: bool  # The guest should exist on its host.
    observed_power: Annotated[str, column(16)]
    observed_command: int
    observed: ObservedDevices
    observed_fault: Annotated[str, column(1000)]
    observed_vnc: int
    image_id: str
    image: EmbeddedImage
    flavor: EmbeddedFlavor
    flavor_id: Annotated[Name, column(index=True)]
    old_flavor: EmbeddedFlavor | None  # Set while a resize is unconfirmed.
    old_host: Name | None
    key_name: Name | None
    key_data: Text | None
    user_data: Text | None
    config_drive: bool
    drive_secrets: dict[str, str] | None  # See `computed.guest.drive_secrets`.
    files: dict[str, str]  # Base64 contents by path.
    availability_zone: Name
    pinned_zone: Name | None
    host: Annotated[Name | None, column(index=True)]
    metadata: dict[str, str]
    tags: list[str]
    security_groups: list[str]
    hints: SchedulerHints
    rescue: Rescue | None
    locked: bool
    locked_reason: Name | None
    locked_by: Annotated[str | None, column(16)]
    access_ipv4: str | None
    access_ipv6: str | None
    disk_config: Annotated[str, column(16)]
    reservation_id: str
    launch_index: int
    root_device: Annotated[str, column(32)]
    group_id: Indexed | None
    fault: ServerFault | None
    password: Text | None  # Set and encrypted by the guest.
    progress: int
    created_us: int
    updated_us: Annotated[int, column(index=True)]
    launched_us: int | None
    terminated_us: int | None
    deleted_us: int  # 0 if not deleted.


server = define_table(
    "compute_server",
    metadata,
    ServerRow,
    sa.Index(None, "project_id", "deleted_us"),  # Lets queries skip the many deleted servers.
)


class DiskRow(TypedDict):
    """A local disk or an attached volume of a server."""

    id: Id
    server_id: Annotated[str, reference("compute_server.id", index=True)]
    volume_id: Indexed | None
    attachment_id: str | None
    source: Annotated[str, column(16)]  # image, volume, snapshot, blank, rescue or replaced.
    source_id: str
    size_gb: int
    device: str
    boot_index: int
    tag: Name | None
    bus: Annotated[str, column(16)]
    kind: Annotated[str, column(16)]
    volume_type: Name | None
    delete_with_server: bool
    hidden: bool  # A local disk of the server, not a tenant's volume.
    plugged: bool
    connection: DiskConnection | None
    filesystem: DiskFilesystem | None  # Local disks only.
    # 20 for disks from older releases; NULL: no limit
    serial_chars: Annotated[int | None, column(sa.Integer())]
    position: int
    created_us: int


disk = define_table("compute_disk", metadata, DiskRow)


class NicRow(TypedDict):
    """A network interface of a server."""

    id: Id
    server_id: Annotated[str, reference("compute_server.id", index=True)]
    port_id: Indexed | None
    network_id: str
    network_name: Name
    mac: Annotated[str, column(32)]
    mtu: int
    requested: PortRequest
    addresses: list[NicAddress]
    tag: Name | None
    owns_port: bool  # The service created the port and will delete it.
    plugged: bool
    position: int
    created_us: int


nic = define_table("compute_nic", metadata, NicRow)


class ActionRow(TypedDict):
    """An instance action: one request in a server's history."""

    id: Id
    server_id: Indexed
    request_id: str
    action: str
    project_id: str
    user_id: str
    message: Name | None
    events: list[ActionEvent]
    start_us: int
    updated_us: int


action = define_table("compute_action", metadata, ActionRow)


class ConsoleRow(TypedDict):
    """A token that gives access to a server's VNC or serial console."""

    id: Id  # Digest of the token.
    server_id: Indexed
    kind: Annotated[str, column(16)]
    host: Name
    port: int
    # The requester's encoded `Identity`. The console closes when that login is revoked.
    identity: JsonObject
    expires_us: int


console = define_table("compute_console", metadata, ConsoleRow)


class BackupRow(TypedDict):
    """An image that `createBackup` created and that rotation may delete."""

    id: Id  # The image ID.
    server_id: Annotated[str, reference("compute_server.id", index=True)]
    project_id: str  # The project that owns the image.
    kind: Name
    created_us: int


backup = define_table("compute_backup", metadata, BackupRow)


class FirmwareRow(TypedDict):
    """The UEFI variables of a server."""

    id: Annotated[str, reference("compute_server.id", primary_key=True)]
    variables: bytes  # Compressed.


firmware = define_table("compute_firmware", metadata, FirmwareRow)


class SchedulingResultRow(TypedDict):
    """The scheduler's latest decision for a server."""

    id: Id  # The server ID.
    reasons: list[list[str]]  # Each is a host, a filter name or `weight`, and a message.
    host: Name | None
    created_us: int


scheduling_result = define_table("compute_scheduling_result", metadata, SchedulingResultRow)
