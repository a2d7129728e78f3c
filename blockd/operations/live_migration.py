"""The move of an attachment to another host while its guest keeps running.

The attachment keeps its ID, and so its export keeps its name and the file name of its socket.

1. `begin` records the target in the connection's `migrating_to`.
2. `connect_target` gives the target a relay to the writer. Writes through a relay are durable
   before they are acknowledged.
3. QEMU flushes every disk after it has paused the guest on the source, and fails the migration if a
   flush fails. The writer therefore has no unflushed writes once the guest runs on the target.
4. `move_writer` replaces the relay with a new writer, which fences the old one. QEMU reconnects and
   repeats its unanswered requests.
5. `complete` records the new connection.

Methods with `db` run in the caller's transaction. The others call block daemons and are idempotent.
"""

from __future__ import annotations

import asyncio
import logging

from blockd.contract import ExportInfo
from blockd.db import attachments, volumes
from blockd.operations.export_placement import migration_target_of, node_of
from blockd.service import Service
from blockd.tables.attachment import AttachmentRow, ConnectionInfo
from core.api.fault import faults_as_errors
from core.errors import NotFound, Refused, Unavailable
from core.json_types import JsonObject
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

log = logging.getLogger("ringstack.block")

RELEASE_TIMEOUT_S = 5.0


class AttachmentMigration:
    """The steps of a live migration that concern a server's attachments."""

    def __init__(self, service: Service) -> None:
        self._service = service

    async def obstacle(self, db: Connection, attachment_id: str) -> str:
        """Return the reason why an attachment cannot move now, or an empty string."""
        row = await rows.by_id(db, attachments.TABLE, attachment_id)
        if row is None or row["connection"] is None:
            return "a disk of the server has lost its export; reboot the server first"
        volume_id, nodes = row["volume_id"], self._service.nodes
        others = [other for other in await volumes.get_attachments(db, volume_id) if other != row]
        if any(other["connection"] is None for other in others):
            return f"volume {volume_id} is being attached to another server; retry later"
        if others and node_of(row) == row["host"] == nodes.node_for_host(row["host"] or ""):
            return (
                f"the server's host serves the multiattach volume {volume_id} to other "
                "attachments; detach the volume from this server or from the others first"
            )
        return ""

    async def begin(self, db: Connection, attachment_id: str, host: str) -> None:
        """Record that an attachment is moving to `host`, or raise Refused if it cannot move."""
        if reason := await self.obstacle(db, attachment_id):
            raise Refused("CannotMove", reason)
        await _set_target(db, attachment_id, host)

    async def cancel(self, db: Connection, attachment_id: str) -> None:
        """Record that an attachment stays on its host."""
        await _set_target(db, attachment_id, "")

    async def _moving_row(self, attachment_id: str) -> AttachmentRow | None:
        async with self._service.database.read() as db:
            row = await rows.by_id(db, attachments.TABLE, attachment_id)
        return row if row is not None and migration_target_of(row) else None

    async def connect_target(self, attachment_id: str) -> None:
        """Make an attachment's export available at a socket of the target.

        Raises:
            Unavailable: The target's block daemon is unreachable.
            Refused: The target is no longer a node, or cannot relay the export.
        """
        if (row := await self._moving_row(attachment_id)) is None:
            return
        host, nodes = migration_target_of(row), self._service.nodes
        if nodes.node_for_host(host) == host != (node_of(row) or nodes.node_for_host("")):
            assert row["connection"] is not None
            data = row["connection"]["data"]
            await nodes.exports(host).relay(
                attachment_id, ExportInfo(data["export"], data["host"], data["port"])
            )

    async def disconnect_target(self, attachment_id: str) -> None:
        """Close the unused relay of a migration that has failed."""
        if (row := await self._moving_row(attachment_id)) is not None:
            await self._release(self._service.nodes.node_for_host(migration_target_of(row)), row)

    async def move_writer(self, attachment_id: str) -> attachments.Export | None:
        """Make the target independent of the source, and return the export for `complete`.

        The writer of a volume with other attachments stays on its node, which is not the source.
        Return None if the attachment has already moved.

        Raises:
            NotFound: The volume or the attachment no longer exists.
            Unavailable: The target's block daemon or the object store is unavailable.
        """
        if (row := await self._moving_row(attachment_id)) is None:
            return None
        nodes = self._service.nodes
        with faults_as_errors():
            async with self._service.database.read() as db:
                volume = await volumes.get(db, row["volume_id"])
            export = await attachments.connect(
                self._service, volume, row, {"host": migration_target_of(row)}
            )
        data = export["connection"]["data"]
        former_nodes = {node_of(row), nodes.node_for_host(row["host"] or "")}
        for node in sorted(former_nodes - {data["node"], data["via"]}):
            await self._release(node, row)
        return export

    async def complete(
        self, db: Connection, attachment_id: str, export: attachments.Export
    ) -> JsonObject:
        """Record the result of `move_writer` and return the connection info, or raise NotFound."""
        with faults_as_errors():
            row = await attachments.get(db, attachment_id)
        if host := migration_target_of(row):
            columns: Partial[AttachmentRow] = {
                "host": host,
                "connector": {**(row["connector"] or {}), "host": host},
                "connection": export["connection"],
            }
            await rows.update(db, attachments.TABLE, attachment_id, columns)
        return attachments.flatten_connection(export["connection"])

    async def _release(self, node: str, row: AttachmentRow) -> None:
        """Close a node's fenced export or unused relay, unless the node is unreachable.

        A daemon closes a fenced export at its next check, and an unused relay is only a socket.
        """
        try:
            async with asyncio.timeout(RELEASE_TIMEOUT_S):
                await self._service.nodes.exports(node).close_unused(row["id"])
        except (NotFound, Unavailable, TimeoutError) as error:
            log.info("node %s did not release attachment %s: %r", node, row["id"], error)


async def _set_target(db: Connection, attachment_id: str, host: str) -> None:
    row = await rows.by_id(db, attachments.TABLE, attachment_id)
    if row is None or row["connection"] is None:
        return
    data = row["connection"]["data"].copy()
    data.pop("migrating_to", None)
    if host:
        data["migrating_to"] = host
    connection: ConnectionInfo = {**row["connection"], "data": data}
    await rows.update(db, attachments.TABLE, attachment_id, {"connection": connection})
