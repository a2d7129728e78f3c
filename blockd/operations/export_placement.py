"""Placement of volume exports on nodes, and requests to those nodes.

A volume has one writer, in the block daemon of one node. That node is the host of the first
attachment, if the host is a cluster node.

Later attachments use the same node. Guests can reach only sockets on their own host, so the daemon
on any other host relays their requests. An unattached volume has no export, so operations on it
work even if all daemons are down.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from typing import Literal

import msgspec
import sqlalchemy as sa

from blockd.contract import ExportInfo, Limits
from blockd.service import Service
from blockd.states import AttachmentEvent
from blockd.tables.attachment import AttachmentRow, ConnectionInfo
from blockd.tables.attachment import attachment as attachment_table
from blockd.tables.volume import VolumeRow
from blockd.tables.volume import volume as volume_table
from core.errors import Conflict, NotFound, Unavailable
from core.sql import rows

log = logging.getLogger("ringstack.block")

# The owner name used to attach a volume only to fence its previous writer.
FENCING_OWNER = "nobody"


def node_of(row: AttachmentRow) -> str:
    """Return the node that exports an attachment, where "" means the API's node."""
    return _connection_field(row["connection"], "node")


def migration_target_of(row: AttachmentRow) -> str:
    """Return the host to which an attachment is being live-migrated, or an empty string."""
    return _connection_field(row["connection"], "migrating_to")


def _connection_field(
    connection: ConnectionInfo | None, name: Literal["node", "via", "migrating_to"]
) -> str:
    return connection["data"].get(name, "") if connection else ""


async def get_export_nodes(service: Service, engine_ids: Sequence[str]) -> dict[str, str]:
    """Map each exported engine volume in `engine_ids` to its node."""
    volume_columns, attachment_columns = volume_table.c, attachment_table.c
    statement = (
        sa.select(volume_columns.engine_id, attachment_columns.connection)
        .select_from(
            attachment_table.join(volume_table, volume_columns.id == attachment_columns.volume_id)
        )
        .where(volume_columns.engine_id.in_(engine_ids), attachment_columns.status != "reserved")
    )
    async with service.database.read() as db:
        connections = await rows.fetch_tuples(db, statement)
    # Rows with connection info sort last, so they take precedence.
    ordered = sorted(connections, key=lambda pair: pair[1] is not None)
    return {engine_id: _connection_field(connection, "node") for engine_id, connection in ordered}


async def open_export(
    service: Service,
    volume: VolumeRow,
    row: AttachmentRow,
    host: str,
    *,
    read_only: bool,
    limits: Limits,
) -> ExportInfo:
    """Export a volume for an attachment on `host`, and return the export's address.

    Raises:
        NotFound: The volume does not exist or the attachment has ended.
        Unavailable: The node's block daemon is unreachable.
    """
    table = attachment_table
    statement = sa.select(table).where(table.c.volume_id == volume["id"])
    async with service.database.read() as db:
        connected_rows = [
            attachment_row
            for attachment_row in await rows.fetch_all(db, statement)
            if attachment_row["connection"]
        ]
    host_node, api_node = service.nodes.node_for_host(host), service.nodes.node_for_host("")
    other_nodes = [
        node_of(attachment_row) or api_node
        for attachment_row in connected_rows
        if attachment_row["id"] != row["id"]
    ]
    node = other_nodes[0] if other_nodes else host_node
    # A live migration fences the old export instead, because its guest is running.
    for attachment_row in () if migration_target_of(row) == host != "" else connected_rows:
        # The attachment was previously connected through another node.
        if attachment_row["id"] == row["id"] and (node_of(attachment_row) or api_node) != node:
            await close_export(service, attachment_row)
    volume_info = await service.volumes.describe(volume["engine_id"])
    # If this process was paused, `volume_info` may name the writer of a later attachment.
    if (current_row := await _current_row(service, row)) is None:
        raise NotFound("Over", f"attachment {row['id']} has ended")
    if migration_target_of(row) not in {"", migration_target_of(current_row)}:
        raise Unavailable("Late", f"the migration of attachment {row['id']} has ended")
    info = await service.nodes.exports(node).open(
        volume["engine_id"], row["id"], read_only=read_only, limits=limits, after=volume_info.writer
    )
    if host_node == host and host_node != node:
        socket = (await service.nodes.exports(host_node).relay(row["id"], info)).unix_socket
        info = msgspec.structs.replace(info, unix_socket=socket, via=host_node)
    current_row = await _current_row(service, row)
    if current_row is None or current_row["status"] == AttachmentEvent.EXPIRED.value.to:
        # A concurrent detach may have tried to close the export before it existed.
        for name in {host_node, node}:
            await _close_on_node(service, name, row["id"])
        raise NotFound("Over", f"attachment {row['id']} has ended")
    return info


async def _current_row(service: Service, row: AttachmentRow) -> AttachmentRow | None:
    async with service.database.read() as db:
        return await rows.by_id(db, attachment_table, row["id"])


async def close_export(service: Service, row: AttachmentRow, host: str = "") -> None:
    """Close an attachment's export.

    `host` is the intended host, used if the export may be open but its connection was never
    recorded.

    If the whole node is unreachable, the volume is fenced instead, so that neither the node nor its
    guests can write. The node's daemon releases the volume when it detects the fence.

    Raises:
        Unavailable: The node is up but its block daemon is unreachable, or the volume's writer
            changed during the call.
    """
    via = _connection_field(row["connection"], "via")
    if via:
        await _close_on_node(service, via, row["id"])
    node = node_of(row) if row["connection"] else service.nodes.node_for_host(host)
    reason = await _close_on_node(service, node, row["id"])
    if target := migration_target_of(row):
        target_reason = await _close_on_node(
            service, service.nodes.node_for_host(target), row["id"]
        )
        async with service.database.read() as db:
            same_volume = attachment_table.c.volume_id == row["volume_id"]
            if await rows.count(db, attachment_table, same_volume) == 1:
                reason = reason or target_reason  # The target may already be the writer.
    if not reason:
        return
    async with service.database.read() as db:
        volume = await rows.by_id(db, volume_table, row["volume_id"])
    if volume is None:
        return
    info = await service.volumes.describe(volume["engine_id"])
    # Another process may have fenced the node and connected a new writer meanwhile. It changes this
    # row first, so an unchanged row proves that `info` does not name the new writer.
    current_row = await _current_row(service, row)
    if current_row is None or (row["connection"] and not current_row["connection"]):
        return
    if current_row["connection"] != row["connection"]:
        raise Unavailable("Late", f"attachment {row['id']} has been connected again")
    log.warning("forcibly detaching volume %s from a node: %s", volume["id"], reason)
    owner = f"{FENCING_OWNER} after {info.writer}"
    await (await service.volumes.attach(info.id, owner, info.writer)).close()
    await _clear_connections(service, volume["id"], node)


async def _clear_connections(service: Service, volume_id: str, node: str) -> None:
    """Clear the connections of all attachments that used a dead node.

    Each client gets a new connection on its next request, which for a server is its next start. No
    client fails over automatically, because its unflushed writes are lost.
    """
    table = attachment_table
    async with service.database.read() as db:
        attachment_rows = await rows.filter_by(db, table, volume_id=volume_id)
    lost = [row for row in attachment_rows if row["connection"] and node_of(row) == node]
    for attachment_row in lost:
        if via := _connection_field(attachment_row["connection"], "via"):
            await _close_on_node(service, via, attachment_row["id"])
    async with service.database.write() as db:
        ids = [attachment_row["id"] for attachment_row in lost]
        await rows.update_where(db, table, {"connection": None}, table.c.id.in_(ids))


async def _close_on_node(service: Service, node: str, name: str) -> str:
    """Close an export on a node.

    Return "" on success, or the reason if the whole node is unreachable.

    Raises:
        Unavailable: The node is up but its block daemon is unreachable.
    """
    try:
        await service.nodes.exports(node).close(name)
    except NotFound as error:
        return error.message
    except Unavailable as error:
        if error.code != "NoNode":
            raise
        return error.message
    return ""


async def flush(service: Service, engine_id: str) -> None:
    """Make the client writes to a volume durable.

    Raises:
        Unavailable: The volume is attached and its block daemon is unreachable.
    """
    for node in (await get_export_nodes(service, [engine_id])).values():
        await service.nodes.exports(node).flush(engine_id)


async def resize(service: Service, engine_id: str, size: int) -> None:
    """Grow a volume to `size` bytes, whether or not it is exported.

    Raises:
        Conflict: The size is smaller than the current one (code "Shrink").
        Unavailable: The volume or its block daemon is unreachable.
    """
    query = (
        sa.select(attachment_table)
        .join(volume_table, volume_table.c.id == attachment_table.c.volume_id)
        .where(volume_table.c.engine_id == engine_id)
    )
    async with service.database.read() as db:
        if any(map(migration_target_of, await rows.fetch_all(db, query))):
            raise Unavailable("Migrating", "the volume's server is being live-migrated")
    export_nodes = await get_export_nodes(service, [engine_id])
    if engine_id in export_nodes:
        await service.nodes.exports(export_nodes[engine_id]).resize(engine_id, size)
    else:
        await service.volumes.resize(engine_id, size)


async def snapshot_together(service: Service, pairs: Sequence[tuple[str, str]]) -> None:
    """Snapshot several volumes at one consistent point in time.

    `pairs` holds (engine ID, snapshot ID) tuples. The snapshots preserve write order across the
    volumes.

    If several nodes export the volumes, all of them hold client writes until the last has taken its
    snapshots. One of these nodes also snapshots the unexported volumes. The snapshot IDs must be
    new, because snapshots left by an earlier attempt are from another time.
    """
    export_nodes = await get_export_nodes(service, [engine_id for engine_id, _ in pairs])
    nodes = sorted(set(export_nodes.values()))
    pairs_by_node: dict[str, list[tuple[str, str]]] = {node: [] for node in nodes}
    for engine_id, snapshot_id in pairs:
        if nodes:
            pairs_by_node[export_nodes.get(engine_id, nodes[0])].append((engine_id, snapshot_id))
        else:
            await service.volumes.snapshot(engine_id, snapshot_id)
    if len(nodes) == 1:
        await service.nodes.exports(nodes[0]).snapshot_together(pairs_by_node[nodes[0]])
    elif nodes:
        await _snapshot_across_nodes(service, pairs_by_node)


async def _snapshot_across_nodes(
    service: Service, pairs_by_node: dict[str, list[tuple[str, str]]]
) -> None:
    clients = [
        (service.nodes.exports(node), node_pairs) for node, node_pairs in pairs_by_node.items()
    ]
    holds = [(client, [engine_id for engine_id, _ in node_pairs]) for client, node_pairs in clients]
    try:
        await asyncio.gather(*(client.hold(engine_ids) for client, engine_ids in holds))
        await asyncio.gather(
            *(client.snapshot_together(node_pairs) for client, node_pairs in clients)
        )
    finally:
        releases = [client.release(engine_ids) for client, engine_ids in holds]
        results = await asyncio.gather(*releases, return_exceptions=True)
    for result in results:
        # The hold expired, so the snapshots are inconsistent and the job must retry.
        if isinstance(result, Conflict):
            raise Unavailable(result.code, result.message)
        if isinstance(result, BaseException):
            raise result
