"""Resource claims on hosts, stored as Placement allocations.

Claims change in the caller's transaction, together with the server that they are for.

Each inventory row stores the sum of its allocations. Only this module changes either.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NotRequired, TypedDict

import sqlalchemy as sa

from computed.service import Service
from computed.tables import provider as tables
from computed.tables.provider import AllocationRow, ConsumerRow
from core.sql import rows
from core.sql.connection import Parameters
from core.sql.database import Connection

Amounts = Mapping[str, Mapping[str, int]]  # Maps provider ID to resource class to amount.


class Owner(TypedDict):
    """The project and user of a consumer. Without `kind`, a consumer keeps its current kind."""

    project_id: str
    user_id: str
    kind: NotRequired[str]


async def get_allocations(db: Connection, consumer_id: str) -> dict[str, dict[str, int]]:
    """Return a consumer's allocations as amounts by provider and resource class."""
    amounts: dict[str, dict[str, int]] = {}
    table = tables.allocation
    for row in await rows.fetch_all(db, sa.select(table).where(table.c.consumer_id == consumer_id)):
        amounts.setdefault(row["provider_id"], {})[row["resource_class"]] = row["used"]
    return amounts


async def set_allocations(
    db: Connection, service: Service, consumer_id: str, desired: Amounts, *, owner: Owner
) -> None:
    """Replace all allocations of a consumer.

    The caller must have checked capacity in the same transaction. A consumer with no allocations
    left is deleted.
    """
    now_us = service.now_us()
    current = await get_allocations(db, consumer_id)
    changes: list[Parameters] = []
    for provider_id in current.keys() | desired.keys():
        before, after = current.get(provider_id, {}), desired.get(provider_id, {})
        for name in before.keys() | after.keys():
            change = after.get(name, 0) - before.get(name, 0)
            if change:
                changes.append({"host": provider_id, "name": name, "change": change})
    if changes:
        await db.execute(ADD_USED, changes)
    table = tables.allocation
    if current:
        await rows.delete(db, table, table.c.consumer_id == consumer_id)
    allocation_rows: list[AllocationRow] = [
        {
            "id": service.new_id(),
            "consumer_id": consumer_id,
            "provider_id": provider_id,
            "resource_class": name,
            "used": used,
            "updated_us": now_us,
        }
        for provider_id, amounts in desired.items()
        for name, used in amounts.items()
        if used
    ]
    await rows.insert_all(db, table, allocation_rows)
    await _update_consumer(db, consumer_id, owner, now_us, keep=bool(allocation_rows))


ADD_USED = (
    sa.update(tables.inventory)
    .where(tables.inventory.c.provider_id == sa.bindparam("host"))
    .where(tables.inventory.c.resource_class == sa.bindparam("name"))
    .values(used=tables.inventory.c.used + sa.bindparam("change"))
)


async def _update_consumer(
    db: Connection, consumer_id: str, owner: Owner, now_us: int, *, keep: bool
) -> None:
    table = tables.consumer
    row = await rows.by_id(db, table, consumer_id)
    if not keep:
        await rows.delete(db, table, table.c.id == consumer_id)
        return
    consumer: ConsumerRow = {
        "id": consumer_id,
        "project_id": owner["project_id"],
        "user_id": owner["user_id"],
        "kind": owner.get("kind") or (row["kind"] if row else None),
        "generation": row["generation"] + 1 if row else 1,
        "updated_us": now_us,
    }
    if row is None:
        await rows.insert(db, table, consumer)
    else:
        await rows.update(db, table, consumer_id, consumer)


async def release(db: Connection, service: Service, consumer_id: str) -> None:
    """Release all allocations of a consumer."""
    await set_allocations(db, service, consumer_id, {}, owner={"project_id": "", "user_id": ""})


async def move(db: Connection, service: Service, source: str, target: str, *, owner: Owner) -> None:
    """Transfer all Placement allocations from consumer `source` to consumer `target`.

    A resize transfers the server's allocations to the migration. The old resources thus stay
    reserved in case the resize is reverted.
    """
    amounts = await get_allocations(db, source)
    await set_allocations(db, service, target, amounts, owner=owner)
    await release(db, service, source)


async def recount(db: Connection, provider_id: str, resource_class: str) -> None:
    """Recompute an inventory's `used` total from its allocations."""
    inventory_columns, claimed = tables.inventory.c, tables.allocation.c
    allocation_conditions = (
        claimed.provider_id == provider_id,
        claimed.resource_class == resource_class,
    )
    used = (
        sa.select(sa.func.coalesce(sa.func.sum(claimed.used), 0))
        .where(*allocation_conditions)
        .scalar_subquery()
    )
    inventory_conditions = (
        inventory_columns.provider_id == provider_id,
        inventory_columns.resource_class == resource_class,
    )
    await rows.update_where(db, tables.inventory, {"used": used}, *inventory_conditions)
