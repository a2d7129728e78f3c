"""Cleanup of exports that a daemon opened after their attachment had ended.

An attachment row exists before any daemon receives its name, and names are never reused. An export
without a row and without clients can therefore always be closed.

An export with clients is kept, because the database may have been restored from an older copy. The
operator decides in that case (`ringstack check cloud`).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping

import sqlalchemy as sa

from blockd.db import attachments
from blockd.service import Service
from core.errors import RingstackError

log = logging.getLogger("ringstack.block")

INTERVAL_S = 20.0


async def _find_stale(service: Service, node: str) -> set[str]:
    """Return the names of a node's exports that have no client and no attachment.

    Raises:
        Unavailable: The node's block daemon is unreachable.
    """
    exports = await service.nodes.exports(node).rows()
    # Read-only views have no attachment row.
    unused = {export.name for export in exports if not (export.clients or export.read_only)}
    if not unused:
        return unused
    column = attachments.TABLE.c.id
    async with service.database.read() as db:
        return unused - set(
            (await db.execute(sa.select(column).where(column.in_(unused)))).scalars()
        )


async def close_stale(
    service: Service, previously_stale: Mapping[str, set[str]]
) -> dict[str, set[str]]:
    """Return the stale exports of each node, and close those that were already stale.

    An export must be stale in two consecutive passes, because a client may be reconnecting.
    """
    stale = {}
    for node in service.nodes.names():
        try:
            stale[node] = await _find_stale(service, node)
            for name in sorted(stale[node] & previously_stale.get(node, set())):
                log.warning("attachment %s has ended: node %s no longer serves it", name, node)
                await service.nodes.exports(node).close(name)
        except (RingstackError, sa.exc.SQLAlchemyError) as error:
            log.info("could not check the exports that node %s serves, will retry: %s", node, error)
    return stale


async def run_forever(service: Service) -> None:
    """Close stale exports every `INTERVAL_S` seconds."""
    stale: dict[str, set[str]] = {}
    while True:
        await asyncio.sleep(INTERVAL_S)
        stale = await close_stale(service, stale)
