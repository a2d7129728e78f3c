"""Simulator invariants as SQL queries. Pure.

Each returned row describes a violation.

`ringstack.apid.check.rules` checks that services, hosts and storage agree at rest. This module adds
checks on data that only the simulator and its users have. The queries use the service tables and
the `seen` tables (`sim.plane.invariant_checker`), which hold the state of hosts, storage and users.

`ALWAYS` applies at every moment. `STUCK` and `WHEN_IDLE` apply once no operation is in progress.
`EMPTY` applies after everything was deleted.
"""

from __future__ import annotations

from collections.abc import Mapping

from ringstack.apid.check import rules

VIEWS: Mapping[str, str] = {
    **rules.VIEWS,
    # Jobs scheduled for later do not count as in progress.
    "work": """
        SELECT * FROM job WHERE kind NOT IN ('volume.tidy', 'volume.unstick',
        'attachment.expire')""",
}

ALWAYS: Mapping[str, str] = {
    "one device, two volumes": """
        SELECT server_id || ' ' || device FROM disk WHERE device != ''
        AND (boot_index = 0 OR NOT hidden) -- a root disk that takes the place of another
        GROUP BY server_id, device HAVING count(*) > 1""",
    "one port, two interfaces": """
        SELECT port_id FROM interface WHERE port_id != '' GROUP BY 1 HAVING count(*) > 1""",
    "one MAC address, two interfaces": """
        SELECT mac FROM interface WHERE mac != '' GROUP BY 1 HAVING count(*) > 1""",
    "one address, two interfaces": """
        SELECT json_extract(a.value, '$.addr') FROM interface n, json_each(n.addresses) a
        GROUP BY 1 HAVING count(*) > 1""",
    "one volume, two servers": """
        SELECT volume_id FROM block_attachment a JOIN block_volume v ON v.id = a.volume_id
        WHERE NOT v.multiattach GROUP BY 1 HAVING count(DISTINCT instance_id) > 1""",
    "one floating IP, two ports": """
        SELECT floating_ip_address FROM network_floatingip GROUP BY 1 HAVING count(*) > 1""",
    "one port, two floating IPs": """
        SELECT port_id FROM network_floatingip WHERE port_id != ''
        GROUP BY port_id, fixed_ip_address HAVING count(*) > 1""",
    "deleted server is still active": """
        SELECT id || ' ' || vm_state || ' ' || coalesce(task_state, '') FROM server
        WHERE id IN (SELECT id FROM seen.gone) AND coalesce(task_state, '') != 'deleting'""",
    "deleted volume is still active": """
        SELECT id || ' ' || status FROM block_volume
        WHERE id IN (SELECT id FROM seen.gone) AND status NOT IN ('deleting', 'error_deleting')""",
    "deleted resource exists": """
        SELECT id FROM seen.gone WHERE id IN (SELECT id FROM network_port UNION ALL
        SELECT id FROM network_floatingip UNION ALL
        SELECT id FROM image_image WHERE status NOT IN ('deleted', 'pending_delete'))""",
}

IN_PROGRESS: Mapping[str, str] = {
    "work": "SELECT kind || ' of ' || subject_id || ' ' || attempts FROM work",
    "a machine without a server": """
        SELECT server_id || ' on ' || host FROM seen.machine
        WHERE server_id NOT IN (SELECT id FROM server)""",
    "detached disk still plugged in": """
        SELECT p.server_id || ' ' || p.device_id FROM seen.plugged p
        JOIN server s ON s.id = p.server_id AND s.host = p.host
        WHERE s.vm_state = 'active' AND p.device_id IN (SELECT id FROM seen.fenced)
        AND p.device_id NOT IN (SELECT coalesce(attachment_id, '') FROM disk)""",
}

STUCK: Mapping[str, str] = {
    **IN_PROGRESS,
    "volume": """
        SELECT id || ' ' || status FROM block_volume WHERE status LIKE '%ing'
        AND status NOT LIKE 'error%'""",
    "snapshot": """
        SELECT id || ' ' || status FROM block_snapshot WHERE status LIKE '%ing'
        AND status NOT LIKE 'error%'""",
    "backup": """
        SELECT id || ' ' || status FROM block_backup WHERE status LIKE '%ing'
        AND status NOT LIKE 'error%'""",
    "attachment": "SELECT id || ' ' || status FROM block_attachment WHERE status != 'attached'",
    "server": """
        SELECT id || ' ' || vm_state || ' ' || coalesce(task_state, '') FROM server
        WHERE task_state IS NOT NULL OR vm_state = 'building'""",
    "image": """
        SELECT id || ' ' || status || ' ' || name FROM image_image WHERE status NOT IN
        ('active', 'deactivated') AND NOT (status = 'queued' AND name = 'uploaded')""",
}

WHEN_IDLE: Mapping[str, str] = {
    "lost": """
        SELECT kind || ' ' || id || ' is missing but was never deleted' FROM seen.made
        WHERE NOT may_go AND id NOT IN (SELECT id FROM seen.there)""",
    "acknowledged delete lost": """
        SELECT kind || ' ' || id || ' was deleted but still exists' FROM seen.made
        WHERE id IN (SELECT id FROM seen.gone) AND id IN (SELECT id FROM seen.there)
        AND id NOT IN (SELECT id FROM block_volume WHERE status = 'error_deleting')
        AND id NOT IN (SELECT id FROM block_snapshot WHERE status = 'error_deleting')
        AND id NOT IN (SELECT id FROM block_backup WHERE status = 'error_deleting')""",
    "lost write": """
        SELECT v.id || ' ' || v.status || ' lacks the last write of its guest'
        FROM seen.written w JOIN block_volume v ON v.id = w.volume_id
        JOIN seen.mark m ON m.id = v.engine_id
        WHERE v.status NOT LIKE 'error%' AND m.mark != w.mark""",
    "volume created for a server but not recorded as its disk": """
        SELECT id || ' ' || status FROM block_volume WHERE name LIKE 'server-disk-%'
        AND id NOT IN (SELECT coalesce(volume_id, '') FROM disk)""",
    "disk that cannot be written": """
        SELECT p.server_id || ' ' || p.device_id FROM seen.plugged p
        JOIN server s ON s.id = p.server_id AND s.host = p.host
        WHERE s.vm_state = 'active' AND p.device_id IN (SELECT id FROM seen.fenced)""",
}

# Tables that must be empty after everything was deleted.
EMPTY_TABLES = (
    *("block_volume", "block_snapshot", "block_backup", "block_attachment", "block_job"),
    *("compute_job", "compute_allocation", "compute_consumer", "network_floatingip"),
    *("image_job", "compute_sent_state"),
)
EMPTY: Mapping[str, str] = {
    "server left": "SELECT id || ' ' || vm_state FROM server",
    "port left": """
        SELECT id || ' ' || device_owner FROM network_port
        WHERE device_owner NOT LIKE 'network:%'""",
    "machine left": "SELECT server_id || ' on ' || host FROM seen.machine",
    "data left": """
        SELECT id FROM seen.data WHERE id NOT IN (SELECT volume_id FROM image_image)
        AND id NOT IN (SELECT volume_id || '-raw' FROM image_image)""",
    "export left": "SELECT volume_id FROM seen.export",
    "object left": "SELECT id FROM seen.object",
    "file left": "SELECT path FROM seen.file",
}

# Pending transfers, which block the deletion of their volumes.
PENDING_TRANSFERS = "SELECT id FROM block_transfer WHERE NOT accepted"
# Remaining resources to delete, by kind. Resources from the initial setup stay.
TO_DELETE: Mapping[str, str] = {
    "server": "SELECT id FROM server",
    "floatingip": "SELECT id FROM network_floatingip",
    "port": "SELECT id FROM network_port WHERE device_owner = ''",
    "backup": "SELECT id FROM block_backup",
    "snapshot": "SELECT id FROM block_snapshot",
    "volume": "SELECT id FROM block_volume",
    "image": "SELECT id FROM image_image WHERE status != 'deleted' AND owner != 'admin'",
}
