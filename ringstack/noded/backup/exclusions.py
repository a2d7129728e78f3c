"""The ranges that `backup.exclude` omits from a backup. Excluded buckets are restored empty."""

from __future__ import annotations

import contextlib
import sqlite3
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

from core.aws.principal import ACCOUNT_PREFIX
from objectd import wire
from objectd.snapshot_wire import Body
from ring.epoch import account_range_id
from ringstack.noded.backup import destinations
from ringstack.noded.backup.job import Report
from ringstack.noded.backup.snapshot import table_names
from store import log_objects, names
from store.backup.reader import container_of, ranges_of
from store.backup.snapshot import RingSnapshot
from store.blob.blobs import Blobs
from store.record import OBJECTS, ContainerRecord
from volume.format import state as volume_state
from volume.state_store import STATE

# Only in the default domain does a name count. A domain's manager can give a project any name.
PROJECT_QUERY = """
    SELECT id FROM identity_project WHERE id = :key OR (name = :key AND domain_id = 'default')
    ORDER BY id != :key"""
VOLUME_QUERIES = {
    "block_volume": "SELECT engine_id FROM block_volume WHERE project_id = ?",
    "compute_disk": """
        SELECT engine_id FROM compute_disk JOIN block_volume ON block_volume.id = volume_id
        JOIN compute_server server ON server.id = server_id
        WHERE hidden AND server.project_id = ?""",
}


class Exclusions:
    """The exclusions in one snapshot. `matched` has the entries of the setting that apply."""

    def __init__(self, snapshot: RingSnapshot) -> None:
        self._snapshot = snapshot
        self.matched: list[str] = []
        self.volumes: set[str] = set()
        self.ranges: set[bytes] = set()

    async def resolve(self, entries: Sequence[str], database: Path, report: Report) -> None:
        """Find the ranges of the entries, given the database at the moment of the snapshot."""
        await self._exclude_containers(destinations.ACCOUNT, "")  # They describe the old machines.
        with contextlib.closing(sqlite3.connect(database)) as rows:
            for entry in entries:
                key, _, bucket = entry.partition("/")
                project = rows.execute(PROJECT_QUERY, {"key": key}).fetchone()
                if not project or not await self._exclude_containers(
                    ACCOUNT_PREFIX + project[0], bucket
                ):
                    report(f"warning: {entry} in backup.exclude matches no project or bucket")
                    continue
                self.matched.append(entry)
                for table in VOLUME_QUERIES.keys() & table_names(rows) if key == entry else ():
                    self.volumes.update(
                        row[0] for row in rows.execute(VOLUME_QUERIES[table], project)
                    )
        if self.volumes:
            await self._exclude_volumes()

    async def _bodies(self, range_id: bytes, first: bytes) -> AsyncIterator[Body]:
        async for rows in self._snapshot.scan(range_id, first):
            for start in range(0, len(rows), wire.ACCEPTS_MAX):
                batch = [(row, True) for row in rows[start : start + wire.ACCEPTS_MAX]]
                for body in (await self._snapshot.read(range_id, batch)).values():
                    yield body

    async def _containers(self, account: str) -> AsyncIterator[tuple[str, ContainerRecord]]:
        async for body in self._bodies(account_range_id(account), b"\0"):
            yield body.name.decode(), container_of(body.meta)

    async def _exclude_containers(self, account: str, only: str) -> bool:
        """Exclude one container, or for "" all of them. Return False if that one is missing."""
        records = [each async for name, each in self._containers(account) if only in {"", name}]
        self.ranges.update(*map(ranges_of, records))
        return bool(records) or not only

    async def _exclude_volumes(self) -> None:
        """Exclude the volumes, except those whose data an included clone reads."""
        containers = {
            name: record
            async for name, record in self._containers(log_objects.ACCOUNT)
            if name in self.volumes
        }
        clones = {name: await self._clones_of(record) for name, record in containers.items()}
        self.volumes = set(containers)
        while needed := {name for name in self.volumes if clones[name] - self.volumes}:
            self.volumes -= needed
        self.ranges.update(*(ranges_of(containers[name]) for name in self.volumes))

    async def _clones_of(self, container: ContainerRecord) -> set[str]:
        # A volume whose state cannot be read may have clones, so it is included.
        clones, blobs = {"unknown"}, Blobs(self._snapshot.cluster)
        range_id = names.container_range(container.incarnation, OBJECTS)
        async for body in self._bodies(range_id, STATE.encode()):
            parts = [await blobs.read(each, 0, each.length) for each in names.blobs_of(body.meta)]
            pins = volume_state.decode_state(body.inline + b"".join(parts)).pins
            clones.discard("unknown")
            clones.update(pin.id for pin in pins if pin.kind == volume_state.CLONE)
        return clones
