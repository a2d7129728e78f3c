"""Compares what the services' tables, the hosts, storage and the users say of one cloud; it never asks the APIs."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Mapping
from typing import Any

import xxhash

from apid.check import compare, facts
from apid.check.rules import RULES
from sim.plane import rules
from sim.plane.ledger import MARK_BLOCK, Ledger
from sim.plane.site import SimCloud
from volume.contract import Fenced

SEEN = {
    **facts.SEEN,
    "mark": "id, mark",  # what is written where guests write
    "fenced": "id",  # attachments that cannot write
    "object": "id",
    "file": "path",
    "made": "kind, id, may_go",
    "gone": "id",
    "there": "id",
    "written": "volume_id, mark",
}
THERE = """
    SELECT id FROM block_volume UNION ALL SELECT id FROM block_snapshot UNION ALL SELECT id FROM block_backup
    UNION ALL SELECT id FROM compute_server WHERE deleted_us = 0 UNION ALL SELECT id FROM network_port
    UNION ALL SELECT id FROM network_floatingip UNION ALL SELECT id FROM image_image WHERE status != 'deleted'"""


class InvariantChecker:
    """Of one history."""

    def __init__(self, site: SimCloud, ledger: Ledger) -> None:
        self._site, self._ledger = site, ledger
        self._db = sqlite3.connect(site.data / "cloud.db")
        self._db.execute("ATTACH ':memory:' AS seen")
        for table, columns in SEEN.items():
            self._db.execute(f"CREATE TABLE seen.{table} ({columns})")
        compare.add_views(self._db, rules.VIEWS)

    def close(self) -> None:
        """Let go of the database."""
        self._db.close()

    def rows(self, query: str, *values: str) -> list[tuple[Any, ...]]:
        """What a query finds."""
        return self._db.execute(query, values).fetchall()

    def check(self, named: Mapping[str, str]) -> list[str]:
        """What is wrong by these rules, each as `rule: what`."""
        return [f"{name}: {what}" for name, query in named.items() for (what,) in self.rows(query)]

    async def glance(self) -> list[str]:
        """See `sim.plane.users.Observer`."""
        return self.check(rules.ALWAYS)

    def compare(self) -> list[str]:
        """What services, hosts and storage say differently."""
        return [f"{one.code}: {one.text}" for one in compare.differences(self._db, RULES)]

    def left(self) -> list[str]:
        """What is there although everything was deleted."""
        tables = {f"left in {table}": f"SELECT id FROM {table}" for table in rules.EMPTY_TABLES}  # noqa: S608
        return self.check({**tables, **rules.EMPTY})

    def digest(self, trace: xxhash.xxh3_128) -> str:
        """Of the history and all that it has left in the database."""
        for line in sorted(self._db.iterdump()):
            trace.update(line.encode())
        return trace.hexdigest()

    def told_gone(self, name: str) -> None:
        """The removal of something has been acknowledged."""
        self._db.execute("INSERT INTO seen.gone VALUES (?)", (name,))
        self._db.commit()

    async def look(self) -> None:
        """Take down what hosts, storage and users know."""
        for table, found in (await self._seen()).items():
            self._db.execute(f"DELETE FROM seen.{table}")  # noqa: S608 - our own names
            compare.fill(self._db, f"seen.{table}", found)
        self._db.execute("DELETE FROM seen.there")
        self._db.execute(f"INSERT INTO seen.there {THERE}")
        self._db.commit()

    async def _seen(self) -> dict[str, Iterable[tuple[object, ...]]]:
        site, ledger = self._site, self._ledger
        machines = [
            (host, server_id, machine)
            for host, hypervisor in site.hypervisors.items()
            for server_id, machine in hypervisor.machines.items()
        ]
        volumes, chunks = site.volumes._volumes, {name for _, name in site.chunks.objects}
        backups = self.rows("SELECT id, prefix FROM block_backup")
        exports = await site.exports.rows()
        return {
            "now": [(site.envs[site.nodes[0]].wall_us(),)],
            "host": [(host,) for host in site.hosts],
            "machine": [(server_id, host, one.power) for host, server_id, one in machines],
            "plugged": [
                (server_id, host, name)
                for host, server_id, one in machines
                for name in (*one.disks, *one.interfaces)
            ],
            "fenced": [
                (name,)
                for _, _, one in machines
                for name in one.disks
                if not await self._writable(name)
            ],
            "data": [(name, one.service, one.image.size) for name, one in volumes.items()],
            "mark": [
                (name, one.image.blocks.get(MARK_BLOCK, b"")[:8]) for name, one in volumes.items()
            ],
            "pin": [(name, pin) for name, one in volumes.items() for pin in one.pins],
            "backup": [(name,) for name, prefix in backups if f"{prefix}/manifest" in chunks],
            "node": [("",), ("node1",)],
            "export": [(one.name, one.volume_id, "node1", False, one.clients) for one in exports],
            "object": [("/".join(name),) for name in site.chunks.objects],
            "file": [(str(path),) for path in (site.data / "scratch").rglob("*") if path.is_file()],
            "made": [
                (kind, name, ledger.may_go(name))
                for kind, names in ledger.made.items()
                for name in names
            ],
            "gone": [(name,) for name in ledger.gone],
            "written": list(ledger.written.items()),
        }

    async def _writable(self, attachment_id: str) -> bool:
        disk = self._site.exports.disk_of(attachment_id)
        try:
            return disk is not None and await disk.flush() >= 0
        except Fenced:
            return False
