"""Background purge of revocations after all affected tokens have expired."""

from __future__ import annotations

import asyncio
import logging

import sqlalchemy as sa

from authd import revocations
from authd.service import Service
from core.auth.identity_wire import REVOCATION_RETENTION_US
from core.errors import Unavailable

log = logging.getLogger("ringstack.authd")

INTERVAL_S = 600.0


async def purge_revocations(service: Service) -> int:
    """Delete obsolete revocations and return the number of deleted rows."""
    before_us = service.now_us() - REVOCATION_RETENTION_US
    async with service.database.write() as db:
        deleted = await revocations.purge_before(db, before_us)
    service.revoked.purge_before(before_us)
    return deleted


async def run_forever(service: Service) -> None:
    """Purge periodically. A failure is logged, and the next run tries again."""
    while True:
        await asyncio.sleep(INTERVAL_S)
        try:
            await purge_revocations(service)
        except (Unavailable, sa.exc.SQLAlchemyError) as error:
            log.warning("old revocations could not be removed: %s", error)
