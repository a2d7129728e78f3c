"""Volume types, project access to them, and their effect on the volume engine.

The extra specs `volume_backend_name`, `storage_protocol` and `vendor_name` are requirements, which
are compared with the capabilities of the single backend. The other supported extra specs are
`multiattach`, `ringstack:policy` and `ringstack:retention_s`.
"""

from __future__ import annotations

from collections.abc import Mapping

import sqlalchemy as sa

from blockd.contract import Limits
from blockd.fault import resource_not_found
from blockd.service import BACKEND, Service
from blockd.tables import volume, volume_type
from blockd.tables.volume_type import VolumeTypeRow
from core.api.context import RequestContext
from core.api.fault import conflict
from core.api.visibility import is_admin
from core.sql import rows
from core.sql.database import Connection

TABLE = volume_type.volume_type
ACCESS = volume_type.access
DEFAULT = volume_type.default
QOS = volume_type.qos
DEFAULT_NAME = "__DEFAULT__"
VENDOR = "Ringstack"
PROTOCOL = "nbd"
CAPABILITIES: Mapping[str, str] = {
    "volume_backend_name": BACKEND,
    "storage_protocol": PROTOCOL,
    "vendor_name": VENDOR,
}
RETENTION_S_MAX = 30 * 86_400


async def ensure_default(db: Connection, service: Service) -> None:
    """Create the default volume type if it does not exist."""
    if await get_by_name(db, DEFAULT_NAME) is None:
        row: VolumeTypeRow = {
            "id": service.new_id(),
            "name": DEFAULT_NAME,
            "description": "Default Volume Type",
            "is_public": True,
            "qos_id": None,
            "extra_specs": {},
            "encryption": None,
            "created_us": service.now_us(),
            "updated_us": None,
        }
        await rows.insert(db, TABLE, row)


async def get_by_name(db: Connection, name: str) -> VolumeTypeRow | None:
    """Return the volume type with this name, or None."""
    return await rows.first_by(db, TABLE, name=name)


async def find(db: Connection, reference: str) -> VolumeTypeRow | None:
    """Return the volume type with this ID or name, or None."""
    return await rows.by_id(db, TABLE, reference) or await get_by_name(db, reference)


async def has_access(db: Connection, row: VolumeTypeRow, project_id: str) -> bool:
    """Return True if a project may use a volume type."""
    if row["is_public"]:
        return True
    return await rows.first_by(db, ACCESS, type_id=row["id"], project_id=project_id) is not None


async def _is_visible(db: Connection, context: RequestContext, row: VolumeTypeRow) -> bool:
    return is_admin(context) or await has_access(db, row, context.identity.project_id)


async def get(db: Connection, context: RequestContext, type_id: str) -> VolumeTypeRow:
    """Return a volume type that the caller may see by ID, or raise a 404 Fault."""
    context.not_found_is_public = True
    row = await rows.by_id(db, TABLE, type_id)
    if row is None or not await _is_visible(db, context, row):
        raise resource_not_found("Volume type", type_id[:80])
    return row


async def get_usable(db: Connection, context: RequestContext, reference: str) -> VolumeTypeRow:
    """Return a type that the caller may use by ID or name, or raise a 404 Fault."""
    row = await find(db, reference)
    if row is None or not await _is_visible(db, context, row):
        context.not_found_is_public = True
        raise resource_not_found("Volume type", reference[:80])
    return row


async def default_for(db: Connection, project_id: str) -> VolumeTypeRow:
    """Return a project's default volume type, falling back to the global default."""
    statement = sa.select(TABLE).join(DEFAULT, DEFAULT.c.type_id == TABLE.c.id)
    row = await rows.fetch_one(db, statement.where(DEFAULT.c.project_id == project_id))
    row = row or await get_by_name(db, DEFAULT_NAME)
    assert row is not None, "the default type cannot be deleted"
    return row


async def in_use(db: Connection, type_id: str) -> bool:
    """Return True if any volume uses the type."""
    return await rows.count(db, volume.volume, volume.volume.c.volume_type_id == type_id) > 0


async def check_name_free(db: Connection, name: str, exclude_id: str = "") -> None:
    """Raise a 409 Fault if another volume type has this name."""
    row = await get_by_name(db, name)
    if row is not None and row["id"] != exclude_id:
        raise conflict(f"Volume Type {name[:80]} already exists.")


def unmet_requirement(row: VolumeTypeRow) -> str | None:
    """Return the key of a type requirement that the backend does not meet, or None."""
    for key, actual in CAPABILITIES.items():
        required = row["extra_specs"].get(key, row["extra_specs"].get(f"capabilities:{key}"))
        if required is not None and required.removeprefix("<is> ") != actual:
            return key
    return None


def allows_multiattach(row: VolumeTypeRow) -> bool:
    """Return True if the type allows multiattach."""
    return str(row["extra_specs"].get("multiattach", "")).strip().lower() == "<is> true"


def policy_of(row: VolumeTypeRow) -> str | None:
    """Return the object storage policy for volumes of this type, or None."""
    return row["extra_specs"].get("ringstack:policy") or None


def retention_s(row: VolumeTypeRow) -> int:
    """Return how many seconds of history are kept for volumes of this type."""
    raw = str(row["extra_specs"].get("ringstack:retention_s", "0"))
    return min(int(raw), RETENTION_S_MAX) if raw.isascii() and raw.isdecimal() else 0


def storage_settings(row: VolumeTypeRow) -> tuple[str | None, int]:
    """Return a type's storage policy and its retention time in seconds."""
    return policy_of(row), retention_s(row)


async def get_limits(db: Connection, row: VolumeTypeRow, size: int) -> Limits:
    """Return the backend-enforced QoS limits for a volume of `size` GiB."""
    qos_row = await rows.by_id(db, QOS, row["qos_id"]) if row["qos_id"] else None
    if qos_row is None:
        return Limits()
    specs = qos_row["specs"]

    def figure(name: str) -> int:
        raw = str(specs.get(f"{name}_sec", "") or "0")
        per_gb = str(specs.get(f"{name}_sec_per_gb", "") or "0")
        value = int(raw) if raw.isdecimal() else 0
        return int(per_gb) * size if per_gb.isdecimal() and int(per_gb) else value

    return Limits(
        read_iops=figure("read_iops"),
        write_iops=figure("write_iops"),
        total_iops=figure("total_iops"),
        read_bytes=figure("read_bytes"),
        write_bytes=figure("write_bytes"),
        total_bytes=figure("total_bytes"),
    )
