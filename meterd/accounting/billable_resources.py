"""Current billable resources of projects, read from each service's tables."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Any, NamedTuple

import sqlalchemy as sa

from blockd.tables.snapshot import snapshot
from blockd.tables.volume import volume
from blockd.tables.volume_type import volume_type
from computed import states
from computed.tables.server import server
from core.auth.service_token import SERVICE
from core.sql import rows
from core.sql.database import Connection
from core.sql.rows import Row
from imaged.states import READABLE
from imaged.tables.image import image
from networkd.tables.router import floatingip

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
    details: Row
    since_us: int

    @property
    def billable_fields(self) -> Row:
        """The fields whose change starts a new usage row."""
        resource_ids = "project_id", "product", "quantity", "details"
        return {name: getattr(self, name) for name in resource_ids}


def _server(row: Row) -> BillableState:
    flavor = row["flavor"]
    sizes = {name: flavor[name] for name in ("vcpus", "ram_mb", "disk_gb")}
    return BillableState(
        row["name"], row["project_id"], flavor["name"], 1, sizes, row["launched_us"]
    )


def _volume(row: Row) -> BillableState:
    product = row["type_name"] or ""
    name, owner = row["name"] or "", row["project_id"]
    return BillableState(name, owner, product, row["size"], {}, row["created_us"])


def _image(row: Row) -> BillableState:
    name, owner = row["name"] or "", row["owner"] or ""
    return BillableState(name, owner, "", row["size"] or 0, {}, row["created_us"])


def _floating_ip(row: Row) -> BillableState:
    return BillableState(
        row["floating_ip_address"], row["project_id"], "", 1, {}, row["created_us"]
    )


def _with_type(table: sa.Table) -> sa.Select[Any]:
    type_join = volume_type.c.id == table.c.volume_type_id
    statement = sa.select(table, volume_type.c.name.label("type_name")).outerjoin(
        volume_type, type_join
    )
    # Service-owned volumes are server disks, which are billed through the flavor.
    return statement.where(table.c.consumes_quota, table.c.project_id != SERVICE.project_id)


# A server is billed from first boot to deletion, even while stopped. It is not billed while shelved
# and offloaded from its host.
IS_BILLABLE_SERVER = (
    server.c.deleted_us == 0,
    server.c.launched_us.is_not(None),
    server.c.vm_state != states.OFFLOADED,
)
Kind = tuple[sa.Table, sa.Select[Any], Callable[[Row], BillableState]]
KINDS: Mapping[str, Kind] = {
    "server": (server, sa.select(server).where(*IS_BILLABLE_SERVER), _server),
    "volume": (volume, _with_type(volume).where(volume.c.placed), _volume),
    "snapshot": (snapshot, _with_type(snapshot), _volume),
    "image": (image, sa.select(image).where(image.c.status.in_(READABLE)), _image),
    "floating_ip": (floatingip, sa.select(floatingip), _floating_ip),
}


async def billable_resources(
    db: Connection, kind: str, resource_ids: Collection[str] | None = None
) -> dict[str, BillableState]:
    """Return billable resources of one type by ID, limited to `resource_ids` if given."""
    table, statement, to_state = KINDS[kind]
    if resource_ids is None:
        return {row["id"]: to_state(row) for row in await rows.fetch_all(db, statement)}
    states_by_id: dict[str, BillableState] = {}
    ordered = sorted(resource_ids)
    for at in range(0, len(ordered), BATCH_SIZE):
        batch_query = statement.where(table.c.id.in_(ordered[at : at + BATCH_SIZE]))
        states_by_id |= {row["id"]: to_state(row) for row in await rows.fetch_all(db, batch_query)}
    return states_by_id
