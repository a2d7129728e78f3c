"""The quota `history`, which bounds the space that a project's restore windows occupy.

Each volume has a limit, which its writer enforces by dropping the oldest history. This loop only
divides the project's quota among the volumes, so the limits also hold while the API is down.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence

import sqlalchemy as sa

from core.errors import NotFound, RingstackError
from core.sql import rows
from ringstack.services.database.datastores import GIB, MIB
from ringstack.services.database.lifecycle.operations import restore_window
from ringstack.services.database.service import Service
from ringstack.services.database.tables import QUOTA, InstanceRow, instance
from volume.contract import VolumeInfo

log = logging.getLogger("ringstack.database")

INTERVAL_S = 10.0
STEP_BYTES = 16 * MIB  # Limits are rounded down to this, so that they change rarely.


def fair_limit(quota_bytes: int, others: Sequence[int]) -> int:
    """Return the max-min fair limit of a volume, given the history sizes of the other volumes.

    A volume may use all the space that the others leave, and at least an equal share.
    """
    remaining, count = quota_bytes, len(others) + 1
    for used in sorted(others):
        if used * count >= remaining:
            break
        remaining, count = remaining - used, count - 1
    return remaining // count // STEP_BYTES * STEP_BYTES


async def enforce_forever(service: Service) -> None:
    """Measure and limit the history of every project's instances until cancelled."""
    while True:
        project_ids: list[str] = []
        try:
            async with service.database.read() as db:
                owners = sa.select(instance.c.project_id).distinct()
                project_ids = await rows.fetch_values(db, owners)
        except RingstackError as error:
            log.warning("failed to list the database instances: %s", error.message)
        for project_id in project_ids:
            try:
                await _enforce(service, project_id)
            except RingstackError as error:
                log.warning("failed to limit the history of %s: %s", project_id, error.message)
            except Exception:  # Do not crash: the other services share this process.
                log.exception("failed to limit the history of %s", project_id)
        await asyncio.sleep(INTERVAL_S)


async def _enforce(service: Service, project_id: str) -> None:
    async with service.database.read() as db:
        quota_gb = (await QUOTA.get_limits(db, project_id))["history"]
        instances = await rows.filter_by(db, instance, project_id=project_id)
    sizes = {row["id"]: row["history_bytes"] for row in instances}
    for row in instances:
        if not (row["history_s"] and row["volume_id"]):
            continue
        others = [size for other_id, size in sizes.items() if other_id != row["id"]]
        limit = None if quota_gb < 0 else fair_limit(quota_gb * GIB, others)
        try:
            info = await service.volumes.limit_history(row["volume_id"], limit)
        except NotFound:
            continue  # The volume is being created or deleted.
        except RingstackError as error:
            log.warning("failed to limit the history of %s: %s", row["id"], error.message)
            continue
        sizes[row["id"]] = info.history_bytes
        await _record(service, row, info)


async def _record(service: Service, row: InstanceRow, info: VolumeInfo) -> None:
    """Store the size of the history, and its start if the limit has shortened the window."""
    now_us, is_row = service.now_us(), instance.c.id == row["id"]
    start_us = min(info.history_start_us, now_us)
    window = restore_window(row, now_us)
    is_shortened = window is not None and start_us > window[0]
    if is_shortened or info.history_bytes != row["history_bytes"]:
        async with service.database.write() as db:
            await rows.update_where(db, instance, {"history_bytes": info.history_bytes}, is_row)
            is_earlier = instance.c.restorable_us.between(1, start_us)
            await rows.update_where(db, instance, {"restorable_us": start_us}, is_row, is_earlier)
