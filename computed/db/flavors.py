"""Database access for flavors."""

from __future__ import annotations

from typing import Unpack

import sqlalchemy as sa

from computed.errors import not_found
from computed.service import Service
from computed.tables import flavor as tables
from computed.tables.flavor import FlavorRow
from computed.tables.server_json import EmbeddedFlavor
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

TABLE = tables.flavor
ACCESS = tables.flavor_access


def new_row(
    service: Service, flavor_id: str, name: str, /, **columns: Unpack[Partial[FlavorRow]]
) -> FlavorRow:
    """Return a new flavor row in which `columns` override the defaults."""
    return {
        "id": flavor_id,
        "name": name,
        "ram_mb": 0,
        "vcpus": 0,
        "disk_gb": 0,
        "ephemeral_gb": 0,
        "swap_mb": 0,
        "rxtx_factor": 1.0,
        "public": True,
        "disabled": False,
        "description": None,
        "extra_specs": {},
        "created_us": service.now_us(),
        **columns,
    }


async def get(db: Connection, flavor_id: str) -> FlavorRow:
    """Return a flavor row, or raise NotFound."""
    row = await rows.by_id(db, TABLE, flavor_id)
    if row is None:
        raise not_found(f"Flavor {flavor_id[:80]} could not be found.")
    return row


async def may_use(db: Connection, row: FlavorRow, project_id: str) -> bool:
    """Return True if a project may create servers with a flavor."""
    if row["public"]:
        return True
    conditions = (ACCESS.c.flavor_id == row["id"], ACCESS.c.project_id == project_id)
    return await rows.count(db, ACCESS, *conditions) > 0


def visible_to(project_id: str) -> sa.ColumnElement[bool]:
    """Return an SQL condition for the flavors that a project may use."""
    granted_ids = sa.select(ACCESS.c.flavor_id).where(ACCESS.c.project_id == project_id)
    return sa.or_(TABLE.c.public, TABLE.c.id.in_(granted_ids))


def embedded_flavor(row: FlavorRow) -> EmbeddedFlavor:
    """Return the copy of a flavor that a server stores, unaffected by later changes.

    This function is pure.
    """
    return {
        "id": row["id"],
        "name": row["name"],
        "ram_mb": row["ram_mb"],
        "vcpus": row["vcpus"],
        "disk_gb": row["disk_gb"],
        "ephemeral_gb": row["ephemeral_gb"],
        "swap_mb": row["swap_mb"],
        "extra_specs": row["extra_specs"],
        "rxtx_factor": row["rxtx_factor"],
    }
