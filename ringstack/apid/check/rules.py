"""Consistency rules: a query and a message for each type of difference. Pure.

The rules hold when no operation is in progress. Queries are SQLite SQL over the tables of
`ringstack.apid.check.facts`, and each returned row is a difference.

Columns ending in `id` identify resources. A row is ignored while a job is active on one of them.
The `certain` column is 0 where the repair may be wrong.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple


class Rule(NamedTuple):
    """A consistency rule: a query, a message and an optional repair.

    `text` has the columns of `query` in braces, and `repair` describes the repair. If
    `needs_confirmation` is true, the repair must be requested by ID. That applies to repairs that
    destroy unreferenced resources, because the database may have been restored from an older
    backup.
    """

    text: str
    query: str
    repair: str = ""
    needs_confirmation: bool = False


VIEWS: Mapping[str, str] = {
    "server": "SELECT * FROM compute_server WHERE deleted_us = 0",
    "disk": """
        SELECT d.*, s.name AS server, s.vm_state, s.host
        FROM compute_disk d JOIN server s ON s.id = d.server_id""",
    "interface": """
        SELECT n.*, s.name AS server, s.vm_state, s.host
        FROM compute_nic n JOIN server s ON s.id = n.server_id""",
    "job": """
        SELECT * FROM compute_job UNION ALL SELECT * FROM block_job
        UNION ALL SELECT * FROM image_job""",
    "has_address": """
        SELECT port_id, address FROM network_address UNION ALL
        SELECT port_id, floating_ip_address FROM network_floatingip WHERE port_id IS NOT NULL""",
    # Pins that block storage creates internally, and the resource that each is for.
    "own_pin": """
        SELECT p.volume_id, p.id AS pin, substr(p.id, instr(p.id, '-') + 1) AS for_id
        FROM seen.pin p JOIN seen.data d ON d.id = p.volume_id
        WHERE d.service = 'block-storage' AND substr(p.id, 1, instr(p.id, '-'))
        IN ('copy-', 'upload-', 'backup-', 'restore-')""",
}

BUSY = """
    SELECT id FROM job, seen.now WHERE deadline_us + 300000000 > us UNION
    SELECT subject_id FROM job, seen.now WHERE deadline_us + 300000000 > us UNION
    SELECT value FROM job, seen.now, json_tree(parameters)
    WHERE type = 'text' AND deadline_us + 300000000 > us"""

VOLUMES: Mapping[str, Rule] = {
    "volume-without-data": Rule(
        "volume {name} ({id}) is {status}, but the ring has no volume {engine_id}: its data "
        "is lost",
        """SELECT id, name, status, engine_id FROM block_volume WHERE status NOT LIKE 'error%'
        AND status != 'creating' AND engine_id NOT IN (SELECT id FROM seen.data)""",
    ),
    "snapshot-without-data": Rule(
        "snapshot {name} ({id}) of volume {volume_id} is available, but the ring has no such "
        "snapshot: its data is lost",
        """SELECT id, name, volume_id FROM block_snapshot WHERE status = 'available'
        AND (engine_id, engine_snapshot_id) NOT IN (SELECT volume_id, id FROM seen.pin)""",
    ),
    "backup-without-data": Rule(
        "backup {name} ({id}) of volume {volume_id} is available, but {container}/{prefix} "
        "has no manifest",
        """SELECT id, name, volume_id, container, prefix FROM block_backup
        WHERE status = 'available' AND id NOT IN (SELECT id FROM seen.backup)""",
    ),
    "image-without-data": Rule(
        "image {name} ({id}) is {status}, but the ring has no volume {volume_id}: its data is lost",
        """SELECT id, name, status, volume_id FROM image_image WHERE size > 0
        AND status IN ('active', 'deactivated') AND volume_id NOT IN (SELECT id FROM seen.data)""",
    ),
    "orphaned-volume-data": Rule(
        "the ring stores volume {id} ({size} bytes) for block storage, but no volume or "
        "snapshot references it",
        """SELECT id, size FROM seen.data WHERE service = 'block-storage' AND id NOT IN (
        SELECT engine_id FROM block_volume UNION ALL SELECT engine_id FROM block_snapshot
        UNION ALL SELECT engine_id FROM block_unmanaged)""",
        "the volume is removed with its data, unless it is referenced by then",
        needs_confirmation=True,
    ),
    "orphaned-image-data": Rule(
        "the ring stores volume {id} ({size} bytes) for the image service, but no image "
        "references it",
        """SELECT id, size FROM seen.data WHERE service = 'images' AND id NOT IN (
        SELECT volume_id FROM image_image UNION ALL SELECT volume_id || '-raw' FROM image_image)""",
        "the volume is removed with its data, unless an image references it by then",
        needs_confirmation=True,
    ),
    "orphaned-pin": Rule(
        "the ring retains pin {pin} of volume {volume_id} for {for_id}, which no longer needs it",
        """SELECT volume_id, pin, for_id FROM own_pin
        WHERE volume_id IN (SELECT engine_id FROM block_volume) AND (volume_id, pin) NOT IN (
        SELECT engine_id, engine_snapshot_id FROM block_backup
        WHERE engine_id IS NOT NULL AND engine_snapshot_id IS NOT NULL)""",
        "the pin is deleted",
    ),
    "volume-status": Rule(
        "volume {name} ({id}) is {status}, but its attachments imply status {resting}",
        """SELECT * FROM (SELECT v.id, v.name, v.status, CASE WHEN a.id IS NULL THEN 'available'
            WHEN sum(a.status = 'attached') THEN 'in-use' WHEN sum(a.status = 'attaching')
            THEN 'attaching' WHEN sum(a.status = 'reserved') THEN 'reserved'
            ELSE 'detaching' END AS resting
            FROM block_volume v LEFT JOIN block_attachment a ON a.volume_id = v.id
            WHERE v.status IN ('available', 'reserved', 'attaching', 'detaching', 'in-use')
            GROUP BY v.id) WHERE status != resting""",
        "the status is reset to match the attachments",
    ),
    "volume-stuck": Rule(
        "volume {name} ({id}) is {status}, but no job is processing it",
        """SELECT id, name, status, group_id FROM block_volume
        WHERE status IN ('creating', 'deleting',
        'extending', 'reverting', 'downloading', 'uploading', 'restoring-backup') OR
        (status = 'backing-up' AND id NOT IN (
        SELECT volume_id FROM block_backup WHERE status = 'creating'))""",
        "the deletion resumes, or the status is set to an error status",
    ),
    "snapshot-stuck": Rule(
        "snapshot {name} ({id}) of volume {volume_id} is {status}, but no job is processing it",
        """SELECT id, name, volume_id, status, group_snapshot_id FROM block_snapshot
        WHERE status IN ('creating', 'deleting', 'backing-up', 'restoring')""",
        "the deletion resumes, or the status is set to an error status",
    ),
    "backup-stuck": Rule(
        "backup {name} ({id}) of volume {volume_id} is {status}, but no job is processing it",
        """SELECT id, name, volume_id, status FROM block_backup
        WHERE status IN ('creating', 'deleting', 'restoring')""",
        "the deletion resumes, or the status is set to an error status",
    ),
    "image-stuck": Rule(
        "image {name} ({id}) is {status}, but no job is processing it",
        """SELECT id, name, status, status != 'importing' AS certain FROM image_image
        WHERE status IN ('saving', 'importing', 'deleted')""",
        "leftover data of a deleted image is removed; a partially uploaded image is queued again",
    ),
    "image-queued": Rule(
        "image {name} ({id}) is queued, but no upload is pending",
        """SELECT i.id, i.name FROM image_image i, seen.now WHERE status = 'queued'
        AND (created_us < us - 86400000000 OR json_extract(properties, '$.image_type') IS NOT
        NULL)""",
    ),
}

ATTACHMENTS: Mapping[str, Rule] = {
    "disk-without-volume": Rule(
        "server {server} ({server_id}) has volume {volume_id} as {device}, but there is no "
        "such volume",
        """SELECT id, server_id, server, device, volume_id FROM disk WHERE vm_state != 'error'
        AND volume_id NOT IN (SELECT id FROM block_volume)""",
    ),
    "disk-without-attachment": Rule(
        "server {server} ({server_id}) has volume {volume_id} as {device}, but the volume is "
        "not attached to it",
        """SELECT id, server_id, server, device, volume_id FROM disk WHERE vm_state != 'error'
        AND volume_id IN (SELECT id FROM block_volume)
        AND attachment_id NOT IN (SELECT id FROM block_attachment)""",
    ),
    "attachment-of-deleted-server": Rule(
        "volume {volume} ({volume_id}) is attached to server {server} ({server_id}), which "
        "was deleted",
        """SELECT a.id, a.volume_id, v.name AS volume, s.id AS server_id, s.name AS server
        FROM block_attachment a JOIN block_volume v ON v.id = a.volume_id
        JOIN compute_server s ON s.id = a.instance_id WHERE s.deleted_us > 0""",
        "the attachment is deleted",
    ),
    "attachment-of-unknown-server": Rule(
        "volume {volume} ({volume_id}) is attached to {server_id}, which is not a known server",
        """SELECT a.id, a.volume_id, v.name AS volume, a.instance_id AS server_id
        FROM block_attachment a JOIN block_volume v ON v.id = a.volume_id
        WHERE a.instance_id IS NOT NULL AND a.instance_id NOT IN (SELECT id FROM compute_server)""",
    ),
    "attachment-unknown-to-server": Rule(
        "volume {volume} ({volume_id}) is {status} for server {server} ({server_id}), but the "
        "server does not list the volume",
        """SELECT a.id, a.volume_id, v.name AS volume, a.status, s.id AS server_id, s.name AS
        server,
        a.status = 'reserved' AS certain FROM block_attachment a
        JOIN block_volume v ON v.id = a.volume_id JOIN server s ON s.id = a.instance_id
        WHERE a.id NOT IN (SELECT attachment_id FROM compute_disk
        WHERE attachment_id IS NOT NULL)""",
        "the attachment is deleted",
    ),
    "attachment-without-export": Rule(
        "volume {volume_id} is attached to {server_id}, but the block daemon of node {node} "
        "does not serve it",
        """SELECT * FROM (SELECT id, volume_id, instance_id AS server_id,
            json_extract(connection, '$.data.node') AS node
            FROM block_attachment WHERE status = 'attached')
        WHERE node IN (SELECT name FROM seen.node) AND id NOT IN (SELECT id FROM seen.export)""",
    ),
    "orphaned-export": Rule(
        "the block daemon of node {node} serves volume {volume_id} for attachment {id}, which "
        "has ended",
        """SELECT id, volume_id, node, clients = 0 AS certain FROM seen.export
        WHERE NOT read_only AND id NOT IN (SELECT id FROM block_attachment)""",
        "the volume is no longer exported",
    ),
}

INTERFACES: Mapping[str, Rule] = {
    "interface-without-port": Rule(
        "server {server} ({server_id}) has an interface {mac} on port {port_id}, but there is "
        "no such port",
        """SELECT id, server_id, server, mac, port_id FROM interface
        WHERE port_id != '' AND port_id NOT IN (SELECT id FROM network_port)""",
        "the interface is removed, as when a port is deleted",
    ),
    "interface-on-unassigned-port": Rule(
        "server {server} ({server_id}) has an interface on port {port_id}, but the port is "
        "not assigned to any device",
        """SELECT n.id, n.server_id, n.server, n.port_id FROM interface n
        JOIN network_port p ON p.id = n.port_id WHERE p.device_id = '' AND n.vm_state != 'error'""",
        "the port is reassigned to the server",
    ),
    "interface-port-owner-mismatch": Rule(
        "server {server} ({server_id}) has an interface on port {port_id}, but the port "
        "belongs to {device_id}",
        """SELECT n.id, n.server_id, n.server, n.port_id, p.device_id FROM interface n
        JOIN network_port p ON p.id = n.port_id WHERE p.device_id NOT IN ('', n.server_id)
        AND n.vm_state != 'error'""",
    ),
    "interface-addresses": Rule(
        "the addresses of server {server} ({server_id}) on port {port_id} differ from the "
        "port's addresses",
        """SELECT id, server_id, server, port_id FROM interface n
        WHERE port_id IN (SELECT id FROM network_port) AND (
            EXISTS (SELECT address FROM has_address a WHERE a.port_id = n.port_id
            AND address NOT IN (SELECT json_extract(value, '$.addr') FROM json_each(n.addresses)))
            OR EXISTS (SELECT value FROM json_each(n.addresses) WHERE json_extract(value, '$.addr')
            NOT IN (SELECT address FROM has_address a WHERE a.port_id = n.port_id)))""",
        "the server's addresses are updated to match the port",
    ),
    "port-of-deleted-server": Rule(
        "port {name} ({id}) belongs to server {server} ({server_id}), which was deleted",
        """SELECT p.id, p.name, s.id AS server_id, s.name AS server FROM network_port p
        JOIN compute_server s ON s.id = p.device_id WHERE s.deleted_us > 0
        AND p.device_owner LIKE 'compute:%' AND p.id NOT IN (SELECT port_id FROM interface
        WHERE port_id IS NOT NULL)""",
        "the port is released; delete it if you do not need it",
    ),
    "port-of-unknown-server": Rule(
        "port {name} ({id}) belongs to {server_id}, which is not a known server",
        """SELECT id, name, device_id AS server_id FROM network_port
        WHERE device_owner LIKE 'compute:%' AND device_id != '' AND device_id NOT IN (SELECT id
        FROM compute_server)""",
    ),
    "port-unknown-to-server": Rule(
        "port {name} ({id}) belongs to server {server} ({server_id}), which has no interface "
        "on that port",
        """SELECT p.id, p.name, s.id AS server_id, s.name AS server,
        (s.id, p.id) NOT IN (SELECT server_id, device_id FROM seen.plugged) AS certain
        FROM network_port p JOIN server s ON s.id = p.device_id
        WHERE p.device_owner LIKE 'compute:%' AND p.id NOT IN (SELECT port_id FROM compute_nic
        WHERE port_id IS NOT NULL)""",
        "the port is released; delete it if you do not need it",
    ),
    "port-unknown": Rule(
        "host {host} has a port or router {id} that is not in the database",
        """SELECT DISTINCT host, iif(owner LIKE 'network:%', device_id, port_id) AS id FROM (
            SELECT host, key AS port_id, json_extract(value, '$.owner') AS owner,
            json_extract(value, '$.device_id') AS device_id FROM network_host, json_each(retained))
        WHERE owner != 'network:dhcp' AND port_id NOT IN (SELECT id FROM network_port)""",
        "the host removes it",
        needs_confirmation=True,
    ),
    "port-without-device": Rule(
        "port {id} serves as {device_owner} for {device_id}, which does not exist",
        """SELECT id, device_owner, device_id FROM network_port WHERE
        (device_owner = 'network:floatingip' AND id NOT IN (
            SELECT floating_port_id FROM network_floatingip))
        OR (device_owner IN ('network:router_interface', 'network:router_gateway')
            AND device_id NOT IN (SELECT id FROM network_router))""",
        "the port is removed",
    ),
    "floating-ip-without-port": Rule(
        "floating IP {address} ({id}) is associated with port {port_id}, but there is no such port",
        """SELECT id, floating_ip_address AS address, port_id FROM network_floatingip
        WHERE port_id NOT IN (SELECT id FROM network_port)""",
        "the floating IP is disassociated and can be reused",
    ),
}

HOSTS: Mapping[str, Rule] = {
    # The host of a bare-metal server is the ID of its node's resource provider.
    "server-on-unknown-host": Rule(
        "server {name} ({id}) is on host {host}, but there is no such host",
        """SELECT id, name, host FROM server
        WHERE host != '' AND host NOT IN (SELECT name FROM compute_host)
        AND host NOT IN (SELECT provider_id FROM compute_inventory)""",
    ),
    "server-stuck": Rule(
        "server {name} ({id}) is {vm_state} and {task}, but no job is processing it",
        """SELECT id, name, vm_state, coalesce(task_state, 'not yet created') AS task,
        task_state = 'deleting' AS certain FROM server
        WHERE task_state IS NOT NULL OR vm_state = 'building'""",
        "the deletion resumes",
    ),
    "guest-missing": Rule(
        "server {name} ({id}) is {vm_state} on host {host}, but the host does not have its "
        "guest{fault}",
        """SELECT id, name, vm_state, host,
        iif(observed_fault = '', '', ': ' || observed_fault) AS fault
        FROM server
        WHERE vm_state IN ('active', 'stopped', 'paused') AND host IN (SELECT name FROM seen.host)
        AND (id, host) NOT IN (SELECT server_id, host FROM seen.machine)""",
    ),
    "guest-unknown": Rule(
        "host {host} has a guest {id}, but there is no such server",
        """SELECT server_id AS id, host FROM seen.machine
        WHERE server_id NOT IN (SELECT id FROM server)""",
        "the host removes the guest",
        needs_confirmation=True,
    ),
    "guest-on-wrong-host": Rule(
        "host {host} has a guest for server {name} ({server_id}), which is on {place}",
        """SELECT m.server_id, m.host, s.name, coalesce(s.host, 'no host') AS place
        FROM seen.machine m JOIN server s ON s.id = m.server_id
        WHERE m.host NOT IN (coalesce(s.host, ''), coalesce(s.old_host, ''))""",
    ),
    "guest-not-removed": Rule(
        "host {host} has not completed the requested removal of the guest of server {name} "
        "({server_id})",
        """SELECT t.server_id, t.host, s.name FROM seen.now, compute_sent_state t
        JOIN compute_server s ON s.id = t.server_id
        WHERE t.host IN (SELECT name FROM seen.host) AND s.updated_us < us - 120000000
        AND (s.deleted_us > 0 OR t.host NOT IN (coalesce(s.host, ''), coalesce(s.old_host, '')))""",
    ),
    "guest-lacks-disk": Rule(
        "server {server} ({server_id}) has volume {volume_id} as {device}, but its guest on "
        "host {host} does not",
        """SELECT d.id, d.server_id, d.server, d.volume_id, d.device, d.host FROM disk d
        JOIN seen.machine m ON m.server_id = d.server_id AND m.host = d.host
        WHERE d.vm_state != 'error' AND d.plugged AND d.host IN (SELECT name FROM seen.host)
        AND (d.attachment_id, m.host) NOT IN (SELECT device_id, host FROM seen.plugged)""",
    ),
    "guest-lacks-interface": Rule(
        "server {server} ({server_id}) has an interface on port {port_id}, but its guest on "
        "host {host} does not",
        """SELECT n.id, n.server_id, n.server, n.port_id, n.host FROM interface n
        JOIN seen.machine m ON m.server_id = n.server_id AND m.host = n.host
        WHERE n.vm_state != 'error' AND n.host IN (SELECT name FROM seen.host)
        AND (n.port_id, m.host) NOT IN (SELECT device_id, host FROM seen.plugged)""",
    ),
    "guest-has-unknown-device": Rule(
        "the guest of server {server} ({server_id}) on host {host} has a device {device_id} "
        "that the server does not list",
        """SELECT p.server_id, s.name AS server, p.host, p.device_id FROM seen.plugged p
        JOIN server s ON s.id = p.server_id AND s.host = p.host WHERE s.vm_state != 'error'
        AND p.host IN (SELECT name FROM seen.host) AND p.device_id NOT IN (
        SELECT attachment_id FROM compute_disk WHERE attachment_id IS NOT NULL UNION ALL
        SELECT port_id FROM compute_nic WHERE port_id IS NOT NULL)""",
    ),
    "server-without-allocation": Rule(
        "server {name} ({id}) is on host {host}, but has no resource allocation there",
        """SELECT id, name, host FROM server WHERE host IN (SELECT name FROM compute_host)
        AND vm_state != 'error' AND id NOT IN (SELECT consumer_id FROM compute_allocation)""",
        "resources are allocated for the server's flavor",
    ),
    # The allocation from before a resize is kept until the resize is confirmed.
    "orphaned-allocation": Rule(
        "host {host} still has an allocation for {consumer_id}, a deleted server or finished "
        "migration",
        """SELECT DISTINCT a.consumer_id, coalesce(h.name, a.provider_id) AS host
        FROM compute_allocation a LEFT JOIN compute_host h ON h.id = a.provider_id
        WHERE consumer_id IN (SELECT id FROM compute_server WHERE deleted_us > 0 UNION ALL
        SELECT id FROM compute_migration WHERE server_id NOT IN (
        SELECT id FROM server WHERE old_flavor IS NOT NULL AND old_flavor != 'null'))""",
        "the allocation is released",
    ),
    "usage-mismatch": Rule(
        "host {host} counts {used} {resource_class} as used, but its servers use {sum}",
        """SELECT i.id, i.provider_id, i.resource_class, i.used, coalesce(sum(a.used), 0) AS sum,
        coalesce(h.name, i.provider_id) AS host FROM compute_inventory i
        LEFT JOIN compute_allocation a USING (provider_id, resource_class)
        LEFT JOIN compute_host h ON h.id = i.provider_id
        GROUP BY i.id HAVING i.used != coalesce(sum(a.used), 0)""",
        "the usage is recalculated",
    ),
    "job-overdue": Rule(
        "{kind} of {subject} is past its deadline",
        """SELECT kind, subject_id AS subject FROM job, seen.now
        WHERE deadline_us + 300000000 < us""",
    ),
    "orphaned-job": Rule(
        "{kind} of {subject} is still pending, but {subject} does not exist",
        """SELECT kind, subject_id AS subject FROM job, seen.now WHERE lease_us < us - 60000000
        AND kind NOT IN ('volume.tidy', 'volume.unpin', 'volume.discard') AND subject_id NOT IN (
        SELECT id FROM server UNION ALL SELECT id FROM block_volume UNION ALL
        SELECT id FROM block_snapshot UNION ALL SELECT id FROM block_backup UNION ALL
        SELECT id FROM block_attachment UNION ALL SELECT id FROM block_group UNION ALL
        SELECT id FROM block_group_snapshot UNION ALL SELECT id FROM image_image)""",
        "the job is removed from the queue",
    ),
}

RULES: Mapping[str, Rule] = {**VOLUMES, **ATTACHMENTS, **INTERFACES, **HOSTS}
