"""Purge of deleted stacks and their events.

A deleted stack is retained for a month if it is among its project's latest `RETAINED_MAX`. The cap
exists because some projects create and delete stacks continuously.
"""

from __future__ import annotations

import msgspec
import sqlalchemy as sa

from core.sql import rows
from core.sql.database import Connection
from ringstack.services.orchestration import quota
from ringstack.services.orchestration.db import stacks
from ringstack.services.orchestration.tables.documents import StoredDefinition
from ringstack.services.orchestration.template.definition import StackDefinition
from ringstack.services.orchestration.template.hot import VERSION_KEY, VERSIONS

RETENTION_US = 30 * 86_400 * 1_000_000
RETAINED_MAX = 1000
BATCH_SIZE = 500  # Rows per DELETE statement.


def retained_definition(definition: StoredDefinition) -> StoredDefinition:
    """Return the definition to retain for a deleted stack, without its files.

    A large definition is replaced by an empty one, so that deleted stacks use no more storage than
    the project's quota.
    """
    without_files: StoredDefinition = {**definition, "files": {}}
    is_small = quota.size_of(without_files) <= quota.QUOTA_BYTES // RETAINED_MAX
    empty: StoredDefinition = msgspec.to_builtins(StackDefinition({VERSION_KEY: VERSIONS[-1]}))
    # The last events of the stack are posted after its deletion.
    empty["environment"]["event_sinks"] = definition["environment"].get("event_sinks", [])
    return without_files if is_small else empty


async def purge_deleted(db: Connection, now_us: int, retained_max: int = RETAINED_MAX) -> None:
    """Purge the database rows of stacks that were deleted more than `RETENTION_US` ago.

    In addition, each project retains only its `retained_max` most recently deleted stacks.
    """
    table = stacks.TABLE
    rank = sa.func.row_number().over(
        partition_by=table.c.project_id, order_by=table.c.deleted_us.desc()
    )
    deleted = (
        sa.select(table.c.id, table.c.deleted_us, rank.label("place"))
        .where(table.c.deleted_us > 0)
        .subquery()
    )
    is_expired = (deleted.c.deleted_us < now_us - RETENTION_US) | (deleted.c.place > retained_max)
    expired_ids = await rows.fetch_values(db, sa.select(deleted.c.id).where(is_expired))
    for start in range(0, len(expired_ids), BATCH_SIZE):
        await rows.delete(db, table, table.c.id.in_(expired_ids[start : start + BATCH_SIZE]))
