"""Invariant checker that compares service tables, hosts, storage and user records.

It never calls the APIs.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Mapping
from typing import Any

import xxhash

from ringstack.apid.check import compare, facts
from ringstack.apid.check.rules import RULES
from sim.plane import rules
from sim.plane.ledger import MARK_BLOCK, Ledger
from sim.plane.sim_cloud import SimCloud
from volume.contract import Fenced

OBSERVED_TABLES = {
    **facts.OBSERVED,
    "mark": "id, mark",  # Contents of the block that guests write.
    "fenced": "id",  # Attachments that cannot write.
    "object": "id",
    "file": "path",
    "made": "kind, id, may_go",
    "gone": "id",
    "there": "id",
    "written": "volume_id, mark",
}
EXISTING_IDS_QUERY = """
    SELECT id FROM block_volume UNION ALL SELECT id FROM block_snapshot UNION ALL SELECT id
    FROM block_backup
    UNION ALL SELECT id FROM compute_server WHERE deleted_us = 0 UNION ALL SELECT id
    FROM network_port
    UNION ALL SELECT id FROM network_floatingip UNION ALL SELECT id FROM image_image
    WHERE status != 'deleted'"""


class InvariantChecker:
    """Invariant checker for one simulation run."""

    def __init__(self, cloud: SimCloud, ledger: Ledger) -> None:
        self._cloud, self._ledger = cloud, ledger
        self._db = sqlite3.connect(cloud.data / "cloud.db")
        self._db.execute("ATTACH ':memory:' AS seen")
        for table, columns in OBSERVED_TABLES.items():
            self._db.execute(f"CREATE TABLE seen.{table} ({columns})")
        compare.add_views(self._db, rules.VIEWS)

    def close(self) -> None:
        """Close the database connection."""
        self._db.close()

    def rows(self, query: str, *values: str) -> list[tuple[Any, ...]]:
        """Return the rows of a query."""
        return self._db.execute(query, values).fetchall()

    def check(self, queries: Mapping[str, str]) -> list[str]:
        """Run the invariant queries and return each violation as `rule: detail`."""
        return [
            f"{name}: {detail}" for name, query in queries.items() for (detail,) in self.rows(query)
        ]

    async def check_invariants(self) -> list[str]:
        return self.check(rules.ALWAYS)

    def compare(self) -> list[str]:
        """Return the inconsistencies between services, hosts and storage."""
        return [
            f"{difference.code}: {difference.text}"
            for difference in compare.differences(self._db, RULES)
        ]

    def leftovers(self) -> list[str]:
        """Return the leftovers that remain after everything was deleted."""
        tables = {f"left in {table}": f"SELECT id FROM {table}" for table in rules.EMPTY_TABLES}  # noqa: S608
        return self.check({**tables, **rules.EMPTY})

    def digest(self, trace: xxhash.xxh3_128) -> str:
        """Return a digest of the run's trace and the final database contents."""
        for line in sorted(self._db.iterdump()):
            trace.update(line.encode())
        return trace.hexdigest()

    def record_deleted(self, name: str) -> None:
        """Record that the deletion of a resource was acknowledged."""
        self._db.execute("INSERT INTO seen.gone VALUES (?)", (name,))
        self._db.commit()

    async def observe(self) -> None:
        """Copy the state of hosts, storage and users into SQL tables for the invariant queries.

        The tables are in the schema `seen`.
        """
        for table, table_rows in (await self._observed_rows()).items():
            self._db.execute(f"DELETE FROM seen.{table}")  # noqa: S608 - our own names
            compare.insert_rows(self._db, f"seen.{table}", table_rows)
        self._db.execute("DELETE FROM seen.there")
        self._db.execute(f"INSERT INTO seen.there {EXISTING_IDS_QUERY}")
        self._db.commit()

    async def _observed_rows(self) -> dict[str, Iterable[tuple[object, ...]]]:
        cloud, ledger = self._cloud, self._ledger
        machines = [
            (host, server_id, machine)
            for host, hypervisor in cloud.hypervisors.items()
            for server_id, machine in hypervisor.machines.items()
        ]
        volumes, chunks = cloud.volumes._volumes, {name for _, name in cloud.chunks.objects}
        backups = self.rows("SELECT id, prefix FROM block_backup")
        exports = await cloud.exports.rows()
        return {
            "now": [(cloud.envs[cloud.nodes[0]].wall_us(),)],
            "host": [(host,) for host in cloud.hosts],
            "machine": [(server_id, host, machine.power) for host, server_id, machine in machines],
            "plugged": [
                (server_id, host, name)
                for host, server_id, machine in machines
                for name in (*machine.disks, *machine.interfaces)
            ],
            "fenced": [
                (name,)
                for _, _, machine in machines
                for name in machine.disks
                if not await self._writable(name)
            ],
            "data": [(name, volume.service, volume.image.size) for name, volume in volumes.items()],
            "mark": [
                (name, volume.image.blocks.get(MARK_BLOCK, b"")[:8])
                for name, volume in volumes.items()
            ],
            "pin": [(name, pin) for name, volume in volumes.items() for pin in volume.pins],
            "backup": [(name,) for name, prefix in backups if f"{prefix}/manifest" in chunks],
            "node": [("",), ("node1",)],
            "export": [
                (export.name, export.volume_id, "node1", False, export.clients)
                for export in exports
            ],
            "object": [("/".join(name),) for name in cloud.chunks.objects],
            "file": [
                (str(path),) for path in (cloud.data / "scratch").rglob("*") if path.is_file()
            ],
            "made": [
                (kind, name, ledger.may_be_deleted(name))
                for kind, names in ledger.created.items()
                for name in names
            ],
            "gone": [(name,) for name in ledger.deleted],
            "written": list(ledger.written.items()),
        }

    async def _writable(self, attachment_id: str) -> bool:
        disk = self._cloud.exports.disk_of(attachment_id)
        try:
            return disk is not None and await disk.flush() >= 0
        except Fenced:
            return False
