"""Schema of the compared data: service tables and observed state. Pure.

The observed state comes from the hosts, the block daemons and the ring. Service tables keep their
names. The tables of `OBSERVED` are in the SQL schema `seen`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

# Rows by table name, with values in column order.
Facts = Mapping[str, Iterable[tuple[object, ...]]]

JOB = "id, kind, subject_id, parameters, lease_us, deadline_us"
COLUMNS: Mapping[str, str] = {
    "compute_server": """id, name, vm_state, task_state, host, old_host, old_flavor,
        observed_power, observed, observed_fault, present, updated_us, deleted_us""",
    "compute_disk": "id, server_id, volume_id, attachment_id, device, plugged, boot_index, hidden",
    "compute_nic": "id, server_id, port_id, mac, addresses",
    "compute_host": "id, name, heartbeat_us, unknown_guests",
    "compute_sent_state": "host, server_id",
    "compute_migration": "id, server_id",
    "compute_inventory": "id, provider_id, resource_class, used",
    "compute_allocation": "consumer_id, provider_id, resource_class, used",
    "compute_job": JOB,
    "block_volume": "id, name, status, engine_id, group_id",
    "block_snapshot": (
        "id, name, volume_id, status, engine_id, engine_snapshot_id, group_snapshot_id"
    ),
    "block_attachment": "id, volume_id, instance_id, status, connection",
    "block_backup": "id, name, volume_id, status, container, prefix, engine_id, engine_snapshot_id",
    "block_unmanaged": "engine_id",
    "block_group": "id",
    "block_group_snapshot": "id",
    "block_job": JOB,
    "image_image": "id, name, status, size, volume_id, properties, created_us",
    "image_job": JOB,
    "network_port": "id, name, device_id, device_owner",
    "network_address": "port_id, address",
    "network_floatingip": "id, floating_ip_address, floating_port_id, port_id",
    "network_router": "id",
    "network_host": "host, retained",
}

OBSERVED: Mapping[str, str] = {
    "now": "us",
    "host": "name",  # Hosts that reported recently.
    "machine": "server_id, host, power",
    "plugged": "server_id, host, device_id",  # Attachments and ports that a guest has.
    "data": "id, service, size",  # Volumes in the ring.
    "pin": "volume_id, id",  # Pins (retained snapshots) of those volumes.
    "backup": "id",  # Backups with an existing manifest.
    "node": "name",  # Nodes with a responding block daemon; "" is the API's node.
    "export": "id, volume_id, node, read_only, clients",
}
