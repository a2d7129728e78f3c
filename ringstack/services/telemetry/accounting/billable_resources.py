"""Current billable resources of projects, read from each service's tables."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial
from typing import Any, Final, NamedTuple

import sqlalchemy as sa

from blockd.read_model import SnapshotRow, VolumeRow, snapshot, volume, volume_type
from computed import states
from computed.read_model import server
from core.auth.service_token import SERVICE
from core.sql import rows
from core.sql.database import Connection, Database
from core.sql.rows import Condition
from core.sql.table import Table
from imaged.read_model import image
from imaged.states import READABLE
from networkd.read_model import floatingip

BATCH_SIZE = 500


class BillableState(NamedTuple):
    """Billable state of one resource.

    `product` is the name of its flavor or volume type. `quantity` is GiB for volumes and snapshots,
    bytes for images and 1 otherwise.
    """

    name: str
    project_id: str
    product: str
    quantity: int
    details: dict[str, int]
    since_us: int


StatesById = dict[str, BillableState]


async def _servers(db: Connection, selected: Condition) -> StatesById:
    # A server is billed from first boot to deletion, even while stopped. It is not billed while
    # shelved and offloaded from its host.
    is_billable = server.c.deleted_us == 0, server.c.vm_state != states.OFFLOADED
    sizes: Final = "vcpus", "ram_mb", "disk_gb"
    return {
        row["id"]: BillableState(
            row["name"],
            row["project_id"],
            row["flavor"]["name"],
            1,
            {name: row["flavor"][name] for name in sizes},
            row["launched_us"],
        )
        for row in await rows.fetch_all(db, sa.select(server).where(*is_billable, selected))
        if row["launched_us"] is not None
    }


async def _volumes(db: Connection, selected: Condition) -> StatesById:
    return await _with_type(volume, db, volume.c.placed & selected)


async def _with_type(
    table: Table[VolumeRow] | Table[SnapshotRow], db: Connection, selected: Condition
) -> StatesById:
    c = table.c
    statement = (
        sa.select(c.id, c.name, c.project_id, volume_type.c.name, c.size, c.created_us)
        .select_from(table)
        .outerjoin(volume_type, volume_type.c.id == c.volume_type_id)
        # Service-owned volumes are server disks, which are billed through the flavor.
        .where(c.consumes_quota, c.project_id != SERVICE.project_id, selected)
    )
    billable = await rows.fetch_tuples(db, statement)
    return {
        resource_id: BillableState(name or "", project_id, type_name or "", size, {}, created_us)
        for resource_id, name, project_id, type_name, size, created_us in billable
    }


async def _images(db: Connection, selected: Condition) -> StatesById:
    statement = sa.select(image).where(image.c.status.in_(READABLE), selected)
    return {
        row["id"]: BillableState(
            row["name"] or "", row["owner"] or "", "", row["size"] or 0, {}, row["created_us"]
        )
        for row in await rows.fetch_all(db, statement)
    }


async def _floating_ips(db: Connection, selected: Condition) -> StatesById:
    return {
        row["id"]: BillableState(
            row["floating_ip_address"], row["project_id"], "", 1, {}, row["created_us"]
        )
        for row in await rows.fetch_all(db, sa.select(floatingip).where(selected))
    }


# Each type's table, and the function that reads the billable states of selected rows.
Kind = tuple[Table[Any], Callable[[Connection, Condition], Awaitable[StatesById]]]
KINDS: Mapping[str, Kind] = {
    "server": (server, _servers),
    "volume": (volume, _volumes),
    "snapshot": (snapshot, partial(_with_type, snapshot)),
    "image": (image, _images),
    "floating_ip": (floatingip, _floating_ips),
}


async def billable_resources(
    db: Connection, database: Database, kind: str, resource_ids: Collection[str] | None = None
) -> StatesById:
    """Return billable resources of one type by ID, limited to `resource_ids` if given."""
    table, read_states = KINDS[kind]
    ordered = sorted(resource_ids or ())
    batches = [ordered[at : at + BATCH_SIZE] for at in range(0, len(ordered), BATCH_SIZE)]
    states_by_id: StatesById = {}
    for batch in [None] if resource_ids is None else batches:
        states_by_id |= await read_states(db, table.c.id.in_(batch) if batch else sa.true())
        for billed_kind, id_column, project_column in database.billed_resources:
            if billed_kind != kind:
                continue
            owners = sa.select(id_column, project_column)
            owners = owners.where(id_column.in_(batch)) if batch else owners
            for resource_id, project_id in await rows.fetch_tuples(db, owners):
                if state := states_by_id.get(resource_id):
                    states_by_id[resource_id] = state._replace(project_id=project_id)
    return states_by_id
