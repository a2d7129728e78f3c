"""Which node serves a volume, and what is asked of it.

A volume has one writer, in the block daemon of one node: the host of its first attachment when that is a node of the
cluster. Later attachments go to the same one; guests reach sockets of their own host alone, so on another node its daemon hands on
what they say. A volume that nobody has attached is served nowhere, so no daemon is asked and all may be down.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence

import msgspec
import sqlalchemy as sa

from blockd.contract import ExportInfo, Limits
from blockd.service import Service
from blockd.states import AttachmentEvent
from blockd.tables.attachment import attachment as attachment_table
from blockd.tables.volume import volume as volume_table
from core.errors import Conflict, NotFound, Unavailable
from core.sql import rows
from core.sql.rows import Row

log = logging.getLogger("ringstack.block")

NOBODY = "nobody"  # for whom a volume is attached that only has to be taken from somebody


def node_of(row: Row) -> str:
    """The node that serves an attachment; "" is the API's own. Pure."""
    return _told(row, "node")


def _told(row: Row, name: str) -> str:
    data = (row["connection"] or {}).get("data") or {}
    return str(data.get(name) or "")


async def nodes_of(service: Service, engine_ids: Sequence[str]) -> dict[str, str]:
    """Where volumes of the library are served, those that are."""
    held, used = volume_table.c, attachment_table.c
    statement = (
        sa.select(held.engine_id, used.connection)
        .select_from(attachment_table.join(volume_table, held.id == used.volume_id))
        .where(held.engine_id.in_(engine_ids), used.status != "reserved")
    )
    async with service.database.read() as db:
        found = await rows.fetch_all(db, statement)
    found.sort(key=lambda row: row["connection"] is not None)  # who was told a way counts most
    return {row["engine_id"]: node_of(row) for row in found}


async def open_export(
    service: Service, volume: Row, row: Row, host: str, *, read_only: bool, limits: Limits
) -> ExportInfo:
    """Serve a volume to an attachment of a host. Raises NotFound, Unavailable."""
    table = attachment_table
    statement = sa.select(table).where(table.c.volume_id == volume["id"])
    async with service.database.read() as db:
        told = [one for one in await rows.fetch_all(db, statement) if one["connection"]]
    near, own = service.nodes.near(host), service.nodes.near("")
    others = [node_of(one) or own for one in told if one["id"] != row["id"]]
    node = others[0] if others else near
    for one in told:
        if one["id"] == row["id"] and (node_of(one) or own) != node:  # it was to be used elsewhere
            await close_export(service, one)
    known = await service.volumes.describe(volume["engine_id"])
    info = await service.nodes.exports(node).open(
        volume["engine_id"], row["id"], read_only=read_only, limits=limits, after=known.writer
    )
    if near == host and near != node:
        socket = (await service.nodes.exports(near).relay(row["id"], info)).unix_socket
        info = msgspec.structs.replace(info, unix_socket=socket, via=near)
    async with service.database.read() as db:
        now = await rows.by_id(db, table, row["id"])
    if now is None or now["status"] == AttachmentEvent.EXPIRED.value.to:
        # whoever ends the attachment may have closed the export before there was one
        for name in {near, node}:
            await _close_at(service, name, row["id"])
        raise NotFound("Over", f"attachment {row['id']} is over")
    return info


async def close_export(service: Service, row: Row, host: str = "") -> None:
    """End an attachment's export. Raises Unavailable while the daemon of a living node is away.

    `host`: where it was to be used, for one that may have been opened without anybody having written that down.

    A node that does not answer as a whole is not waited for: the volume is taken from it, and nothing that it or a guest of
    its may still send can be written (its daemon lets go when it notices).
    """
    via = _told(row, "via")
    if via:
        await _close_at(service, via, row["id"])
    node = node_of(row) if row["connection"] else service.nodes.near(host)
    reason = await _close_at(service, node, row["id"])
    if not reason:
        return
    async with service.database.read() as db:
        volume = await rows.by_id(db, volume_table, row["volume_id"])
    if volume is not None:
        log.warning("volume %s is taken from a node: %s", volume["id"], reason)
        before = await service.volumes.describe(volume["engine_id"])
        taken = await service.volumes.attach(before.id, f"{NOBODY} after {before.writer}")
        await taken.close()
        await _end_ways(service, volume["id"], node)


async def _end_ways(service: Service, volume_id: str, node: str) -> None:
    """Whoever else had a volume by a dead node is told another way when he asks again: for a server, at its next start.

    Nobody goes on by himself: what he had written there and not flushed is lost.
    """
    table = attachment_table
    async with service.database.read() as db:
        told = await rows.filter_by(db, table, volume_id=volume_id)
    lost = [one for one in told if one["connection"] and node_of(one) == node]
    for one in lost:
        if _told(one, "via"):
            await _close_at(service, _told(one, "via"), one["id"])
    async with service.database.write() as db:
        ids = [one["id"] for one in lost]
        await rows.update_where(db, table, {"connection": None}, table.c.id.in_(ids))


async def _close_at(service: Service, node: str, name: str) -> str:
    """End an export; why not, when the whole node is away. Raises Unavailable."""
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
    """Make durable what clients have written. Raises Unavailable while the daemon of an attached volume is away."""
    for node in (await nodes_of(service, [engine_id])).values():
        await service.nodes.exports(node).flush(engine_id)


async def resize(service: Service, engine_id: str, size: int) -> None:
    """Grow a volume, served or not. Raises Conflict("Shrink"), Unavailable."""
    served = await nodes_of(service, [engine_id])
    if engine_id in served:
        await service.nodes.exports(served[engine_id]).resize(engine_id, size)
    else:
        await service.volumes.resize(engine_id, size)


async def snapshot_together(service: Service, pairs: Sequence[tuple[str, str]]) -> None:
    """One cut through several volumes, each (engine id, snapshot id): no write that came after one that is in it is missing.

    Where several nodes serve them, all hold their clients' writes until the last has remembered its part. What nobody
    serves is remembered by one that serves others. The snapshot ids are new ones: what an earlier attempt has left is of another moment.
    """
    served = await nodes_of(service, [engine_id for engine_id, _ in pairs])
    nodes = sorted(set(served.values()))
    parts: dict[str, list[tuple[str, str]]] = {node: [] for node in nodes}
    for engine_id, snapshot_id in pairs:
        if nodes:
            parts[served.get(engine_id, nodes[0])].append((engine_id, snapshot_id))
        else:
            await service.volumes.snapshot(engine_id, snapshot_id)
    if len(nodes) == 1:
        await service.nodes.exports(nodes[0]).snapshot_together(parts[nodes[0]])
    elif nodes:
        await _snapshot_across(service, parts)


async def _snapshot_across(service: Service, parts: dict[str, list[tuple[str, str]]]) -> None:
    lines = [(service.nodes.exports(node), part) for node, part in parts.items()]
    held = [(line, [engine_id for engine_id, _ in part]) for line, part in lines]
    try:
        await asyncio.gather(*(line.hold(engine_ids) for line, engine_ids in held))
        await asyncio.gather(*(line.snapshot_together(part) for line, part in lines))
    finally:
        ends = [line.release(engine_ids) for line, engine_ids in held]
        ended = await asyncio.gather(*ends, return_exceptions=True)
    for one in ended:
        if isinstance(one, Conflict):  # not one cut: it is made anew
            raise Unavailable(one.code, one.message)
        if isinstance(one, BaseException):
            raise one
