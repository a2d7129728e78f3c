"""Exports that are served for nobody: a daemon heard of their attachments when these were over already.

An attachment has its row before any daemon hears of it, and its name is never given again. So what is served under the name of no row, and
used by no client, can end, whoever asked for it and whenever that was heard. What a client uses stays: an older copy of the database may
have been put back, and the operator decides then (`ringstack check cloud`).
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

EVERY_S = 20.0


async def _leftovers_of(service: Service, node: str) -> set[str]:
    """Names of exports that a node serves to no client, and for no attachment. Raises Unavailable."""
    served = await service.nodes.exports(node).rows()
    unused = {one.name for one in served if not (one.clients or one.read_only)}  # views have no row
    if not unused:
        return unused
    column = attachments.TABLE.c.id
    async with service.database.read() as db:
        return unused - set(
            (await db.execute(sa.select(column).where(column.in_(unused)))).scalars()
        )


async def end_leftovers(service: Service, before: Mapping[str, set[str]]) -> dict[str, set[str]]:
    """Look at all nodes: what is left over on each. What an earlier look has found there as well is ended; a client may just be connecting again."""
    left = {}
    for node in service.nodes.names():
        try:
            left[node] = await _leftovers_of(service, node)
            for name in sorted(left[node] & before.get(node, set())):
                log.warning("attachment %s is over: node %s serves it no longer", name, node)
                await service.nodes.exports(node).close(name)
        except (RingstackError, sa.exc.SQLAlchemyError) as error:
            log.info("what node %s serves is looked at later: %s", node, error)
    return left


async def run_for_ever(service: Service) -> None:
    """Do so now and then."""
    left: dict[str, set[str]] = {}
    while True:
        await asyncio.sleep(EVERY_S)
        left = await end_leftovers(service, left)
