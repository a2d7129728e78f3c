"""The changes to a restored database for a site in which none of its hosts exist.

The old hosts get new names, because a new machine may have the same name as an old one.
`computed.evacuation.lost_site` then moves their servers. Routers and load balancers move as they
do after any host failure.
"""

from __future__ import annotations

import contextlib
import json
import sqlite3
from collections.abc import Sequence
from pathlib import Path

from computed.repair import LOST_SITE
from ringstack.apid.rename_host import HOST_COLUMNS
from ringstack.noded.backup.snapshot import table_names

EMPTIED_TABLES = (
    *("balancer_host", "block_service", "compute_console", "compute_sent_state", "network_agent"),
    *("network_dhcp", "network_host", "network_quarantine", "network_sent_state"),
)
RENAMED_COLUMNS = (
    *HOST_COLUMNS.items(),
    *(("compute_server", "host"), ("compute_server", "old_host"), ("network_port", "migrating_to")),
    *(("compute_migration", "source"), ("compute_migration", "target")),
    *(("balancer_loadbalancer", "host"), ("block_attachment", "host")),
)
HOST_QUERIES = {
    "compute_host": "SELECT name FROM compute_host WHERE disabled_reason IS NOT :reason",
    "network_host": "SELECT host FROM network_host",
}
_ON_LOST_HOST = "host IN (SELECT name FROM compute_host WHERE disabled_reason = :reason)"
_EXCLUDED = ":volumes = 'null' OR engine_id IN (SELECT value FROM json_each(:volumes))"
# Only servers and bare-metal nodes connect to their volumes again.
DETACH_CLIENTS = (
    "DELETE FROM block_attachment WHERE instance_id IS NULL AND host NOT LIKE 'baremetal-%'",
    """UPDATE block_volume SET status = 'available' WHERE status IN ('in-use', 'attaching')
    AND id NOT IN (SELECT volume_id FROM block_attachment)""",
)
UPDATES = {
    "compute_host": "disabled = 1, forced_down = 1, heartbeat_us = 0, disabled_reason = :reason",
    "compute_server": f"""
        observed_power = 'absent', power = 'stopped', commands = '[]',
        vm_state = CASE WHEN vm_state IN ('active', 'paused', 'suspended') THEN 'stopped'
        ELSE vm_state END WHERE {_ON_LOST_HOST}""",
    "compute_disk": """
        connection = json_set(connection, '$.at', json_extract(connection, '$.at') || :suffix)
        WHERE json_extract(connection, '$.at') != ''""",
    "compute_nic": """
        requested = json_set(requested, '$.bound', json_extract(requested, '$.bound') || :suffix)
        WHERE json_extract(requested, '$.bound') != ''""",
    "network_port": """
        former_hosts = '', device_id = CASE WHEN device_owner = 'network:dhcp' AND host != ''
        THEN 'dhcp-' || host || '-' || network_id ELSE device_id END""",
    "compute_job": "deadline_us = created_us WHERE kind != 'server.delete'",
    "block_attachment": "connection = NULL",
    "block_volume": f"status = 'error' WHERE {_EXCLUDED}",
    "block_snapshot": f"status = 'error' WHERE {_EXCLUDED}",
    "image_image": "status = 'deactivated' WHERE status = 'active' AND :volumes = 'null'",
}


def mark_hosts_lost(path: Path, suffix: str, excluded_volumes: Sequence[str] | None) -> None:
    """Adjust a SQLite database: append `suffix` to the host names, and stop all servers.

    The volumes that the backup has omitted get the status `error`. None means that the backup has
    no data at all, so the images are deactivated too.
    """
    values = {"reason": LOST_SITE, "suffix": suffix, "volumes": json.dumps(excluded_volumes)}
    with contextlib.closing(sqlite3.connect(path)) as database, database:
        tables = set(table_names(database))
        queries = (HOST_QUERIES[table] for table in tables & HOST_QUERIES.keys())
        hosts = {row[0] for query in queries for row in database.execute(query, values)}
        for table in tables.intersection(EMPTIED_TABLES):
            database.execute(f"DELETE FROM {table}")  # noqa: S608
        for table, column in RENAMED_COLUMNS:
            if table in tables:
                rename = f"UPDATE {table} SET {column} = ? WHERE {column} = ?"  # noqa: S608
                database.executemany(rename, [(host + suffix, host) for host in hosts])
        for statement in DETACH_CLIENTS if "block_attachment" in tables else ():
            database.execute(statement)
        for table, change in UPDATES.items():
            if table in tables:
                database.execute(f"UPDATE {table} SET {change}", values)  # noqa: S608
