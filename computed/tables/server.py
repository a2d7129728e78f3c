"""Tables for servers, their disks and interfaces, and their action history.

A server's row remains after deletion (`deleted_us`), so that `changes-since` queries can report it.
`power` and `commands` are the desired state. `observed` and the `observed_*` columns are the state
that the host last reported.
"""

from __future__ import annotations

import sqlalchemy as sa

from computed.tables.metadata import metadata
from core.sql.columns import (
    NAME_CHARS,
    flag_column,
    id_column,
    number_column,
    object_column,
    reference,
    text_column,
    time_column,
)

server = sa.Table(
    "compute_server",
    metadata,
    id_column(),
    number_column("number", unique=True),  # Determines the instance name on the host.
    text_column("project_id"),
    text_column("user_id"),
    text_column("name", NAME_CHARS),
    text_column("hostname", NAME_CHARS),
    text_column("description", NAME_CHARS, nullable=True),
    text_column("vm_state", index=True),
    text_column("task_state", nullable=True),
    text_column("power", 16),
    object_column("commands"),
    number_column("command_number"),
    flag_column("present"),  # The guest should exist on its host.
    text_column("observed_power", 16),
    number_column("observed_command"),
    object_column("observed"),  # Attachment and port IDs plugged into the guest.
    text_column("observed_fault", 1000),
    number_column("observed_vnc"),
    text_column("image_id"),
    object_column("image"),  # Image properties and sizes, copied when the image was used.
    object_column("flavor"),
    text_column("flavor_id", NAME_CHARS, index=True),
    object_column("old_flavor", nullable=True),  # Set while a resize is unconfirmed.
    text_column("old_host", NAME_CHARS, nullable=True),
    text_column("key_name", NAME_CHARS, nullable=True),
    sa.Column("key_data", sa.Text),
    sa.Column("user_data", sa.Text),
    flag_column("config_drive"),
    object_column("drive_secrets", nullable=True),  # See `computed.guest.drive_secrets`.
    object_column("files"),
    text_column("availability_zone", NAME_CHARS),
    text_column("pinned_zone", NAME_CHARS, nullable=True),
    text_column("host", NAME_CHARS, nullable=True, index=True),
    object_column("metadata"),
    object_column("tags"),
    object_column("security_groups"),
    object_column("hints"),
    object_column("rescue", nullable=True),
    flag_column("locked"),
    text_column("locked_reason", NAME_CHARS, nullable=True),
    text_column("locked_by", 16, nullable=True),
    text_column("access_ipv4", nullable=True),
    text_column("access_ipv6", nullable=True),
    text_column("disk_config", 16),
    text_column("reservation_id"),
    number_column("launch_index"),
    text_column("root_device", 32),
    text_column("group_id", nullable=True, index=True),
    object_column("fault", nullable=True),
    sa.Column("password", sa.Text),  # Set and encrypted by the guest.
    number_column("progress"),
    time_column("created_us"),
    time_column("updated_us", index=True),
    time_column("launched_us", nullable=True),
    time_column("terminated_us", nullable=True),
    time_column("deleted_us"),  # 0 if not deleted.
    sa.Index(None, "project_id", "deleted_us"),  # Lets queries skip the many deleted servers.
)

disk = sa.Table(
    "compute_disk",
    metadata,
    id_column(),
    reference("server_id", "compute_server.id", index=True),
    text_column("volume_id", nullable=True, index=True),
    text_column("attachment_id", nullable=True),
    text_column("source", 16),  # image, volume, snapshot, blank, rescue or replaced.
    text_column("source_id"),
    number_column("size_gb"),
    text_column("device", 64),
    number_column("boot_index"),
    text_column("tag", NAME_CHARS, nullable=True),
    text_column("bus", 16),
    text_column("kind", 16),
    text_column("volume_type", NAME_CHARS, nullable=True),
    flag_column("delete_with_server"),
    flag_column("hidden"),  # A local disk of the server, not a tenant's volume.
    flag_column("plugged"),
    object_column("connection", nullable=True),
    object_column(
        "filesystem", nullable=True
    ),  # Local disks only; see `computed.create.local_disks`.
    sa.Column("serial_chars", sa.Integer),  # 20 for disks from older releases; NULL: no limit
    number_column("position"),
    time_column("created_us"),
)

nic = sa.Table(
    "compute_nic",
    metadata,
    id_column(),
    reference("server_id", "compute_server.id", index=True),
    text_column("port_id", nullable=True, index=True),
    text_column("network_id"),
    text_column("network_name", NAME_CHARS),
    text_column("mac", 32),
    number_column("mtu"),
    object_column("requested"),  # The port's requested settings, and its host once it is bound.
    object_column("addresses"),
    text_column("tag", NAME_CHARS, nullable=True),
    flag_column("owns_port"),  # The service created the port and will delete it.
    flag_column("plugged"),
    number_column("position"),
    time_column("created_us"),
)

action = sa.Table(
    "compute_action",
    metadata,
    id_column(),
    text_column("server_id", index=True),
    text_column("request_id"),
    text_column("action"),
    text_column("project_id"),
    text_column("user_id"),
    text_column("message", NAME_CHARS, nullable=True),
    object_column("events"),
    time_column("start_us"),
    time_column("updated_us"),
)

console = sa.Table(
    "compute_console",
    metadata,
    id_column(),  # Digest of the token.
    text_column("server_id", index=True),
    text_column("kind", 16),
    text_column("host", NAME_CHARS),
    number_column("port"),
    # The requester's identity. The console closes when that login is revoked.
    object_column("identity"),
    time_column("expires_us"),
)

backup = sa.Table(
    "compute_backup",
    metadata,
    id_column(),  # The image ID.
    reference("server_id", "compute_server.id", index=True),
    text_column("project_id"),  # The project that owns the image.
    text_column("kind", NAME_CHARS),
    time_column("created_us"),
)

firmware = sa.Table(
    "compute_firmware",
    metadata,
    reference("id", "compute_server.id", primary_key=True),
    sa.Column("variables", sa.LargeBinary, nullable=False),  # Compressed.
)

scheduling_result = sa.Table(
    "compute_scheduling_result",
    metadata,
    id_column(),  # The server ID.
    object_column("reasons"),
    text_column("host", NAME_CHARS, nullable=True),
    time_column("created_us"),
)
