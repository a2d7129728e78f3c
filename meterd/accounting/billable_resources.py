"""What projects hold now, as far as a bill depends on it: from the rows of the services that keep it."""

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

AT_ONCE = 500


class Holding(NamedTuple):
    """`product`: the name of its flavor or volume type. `quantity`: GiB of volumes and snapshots, bytes of images, and 1 of others."""

    name: str
    project_id: str
    product: str
    quantity: int
    details: Row
    since_us: int

    @property
    def facts(self) -> Row:
        """What begins a new row of usage when it changes."""
        names = "project_id", "product", "quantity", "details"
        return {name: getattr(self, name) for name in names}


def _server(row: Row) -> Holding:
    flavor = row["flavor"]
    sizes = {name: flavor[name] for name in ("vcpus", "ram_mb", "disk_gb")}
    return Holding(row["name"], row["project_id"], flavor["name"], 1, sizes, row["launched_us"])


def _volume(row: Row) -> Holding:
    product = row["type_name"] or ""
    name, owner = row["name"] or "", row["project_id"]
    return Holding(name, owner, product, row["size"], {}, row["created_us"])


def _image(row: Row) -> Holding:
    name, owner = row["name"] or "", row["owner"] or ""
    return Holding(name, owner, "", row["size"] or 0, {}, row["created_us"])


def _floating_ip(row: Row) -> Holding:
    return Holding(row["floating_ip_address"], row["project_id"], "", 1, {}, row["created_us"])


def _with_type(table: sa.Table) -> sa.Select[Any]:
    kinds = volume_type.c.id == table.c.volume_type_id
    found = sa.select(table, volume_type.c.name.label("type_name")).outerjoin(volume_type, kinds)
    # what the service itself has are disks of servers: their flavors say how large
    return found.where(table.c.consumes_quota, table.c.project_id != SERVICE.project_id)


# A server counts from its first start to its removal, also while it is off; not while it is shelved, when it holds no host.
RUNNING = (
    server.c.deleted_us == 0,
    server.c.launched_us.is_not(None),
    server.c.vm_state != states.OFFLOADED,
)
Kind = tuple[sa.Table, sa.Select[Any], Callable[[Row], Holding]]
KINDS: Mapping[str, Kind] = {
    "server": (server, sa.select(server).where(*RUNNING), _server),
    "volume": (volume, _with_type(volume).where(volume.c.placed), _volume),
    "snapshot": (snapshot, _with_type(snapshot), _volume),
    "image": (image, sa.select(image).where(image.c.status.in_(READABLE)), _image),
    "floating_ip": (floatingip, sa.select(floatingip), _floating_ip),
}


async def held(
    db: Connection, kind: str, names: Collection[str] | None = None
) -> dict[str, Holding]:
    """Things of a kind that somebody holds, by id: all, or those of some ids."""
    table, statement, read = KINDS[kind]
    if names is None:
        return {row["id"]: read(row) for row in await rows.fetch_all(db, statement)}
    found: dict[str, Holding] = {}
    ordered = sorted(names)
    for at in range(0, len(ordered), AT_ONCE):
        some = statement.where(table.c.id.in_(ordered[at : at + AT_ONCE]))
        found |= {row["id"]: read(row) for row in await rows.fetch_all(db, some)}
    return found
