"""Storage of registered limits (defaults) and project or domain limits (overrides)."""

from __future__ import annotations

import sqlalchemy as sa

from authd.lookup import get_or_404
from authd.resource import limit_models
from authd.tables import catalog, limit, project
from authd.tables.limit import LimitRow, RegisteredLimitRow
from core.api.fault import bad_request, conflict, forbidden, not_found
from core.sql import rows
from core.sql.database import Connection
from core.sql.table import Partial

REGISTERED = limit.registered_limit
LIMITS = limit.limit
PROJECTS = project.project
SELECT_DETAILS = (
    sa.select(
        LIMITS,
        REGISTERED.c.service_id,
        REGISTERED.c.region_id,
        REGISTERED.c.resource_name,
        PROJECTS.c.domain_id.label("project_domain_id"),
    )
    .join(REGISTERED, REGISTERED.c.id == LIMITS.c.registered_limit_id)
    .outerjoin(PROJECTS, PROJECTS.c.id == LIMITS.c.project_id)
)


class LimitDetails(LimitRow):
    """A limit, with the resource of its registered limit and the domain of its project."""

    service_id: str
    region_id: str
    resource_name: str
    project_domain_id: str | None  # None for a domain's limit.


async def get_registered(db: Connection, limit_id: str) -> RegisteredLimitRow:
    """Return a registered limit by ID, or raise a 404 Fault."""
    return await get_or_404(db, REGISTERED, "registered limit", limit_id)


async def find_registered(
    db: Connection, service_id: str, region_id: str, resource_name: str
) -> RegisteredLimitRow | None:
    """Return the registered limit of a resource, or None. `region_id` is "" for no region."""
    return await rows.first_by(
        db, REGISTERED, service_id=service_id, region_id=region_id, resource_name=resource_name
    )


async def _check_registered(db: Connection, row: RegisteredLimitRow) -> None:
    if await rows.by_id(db, catalog.service, row["service_id"]) is None:
        raise bad_request(f"Expecting to find service_id {row['service_id']} in the services.")
    if row["region_id"] and await rows.by_id(db, catalog.region, row["region_id"]) is None:
        raise bad_request(f"Expecting to find region_id {row['region_id']} in the regions.")
    other = await find_registered(db, row["service_id"], row["region_id"], row["resource_name"])
    if other is not None and other["id"] != row["id"]:
        raise conflict("Conflict occurred attempting to store registered_limit - Duplicate entry.")


async def register(db: Connection, row: RegisteredLimitRow) -> None:
    """Create a registered limit.

    Raises:
        Fault: The service or region is unknown (400), or the limit exists (409).
    """
    await _check_registered(db, row)
    await rows.insert(db, REGISTERED, row)


async def update_registered(db: Connection, new: RegisteredLimitRow) -> None:
    """Update a registered limit.

    Raises:
        Fault: The service or region is unknown (400), a limit refers to it (403), or it would be a
            duplicate (409).
    """
    await _check_unused(db, new)
    await _check_registered(db, new)
    await rows.update(db, REGISTERED, new["id"], new)


async def delete_registered(db: Connection, row: RegisteredLimitRow) -> None:
    """Delete a registered limit, or raise a 403 Fault if a limit refers to it."""
    await _check_unused(db, row)
    await rows.delete(db, REGISTERED, REGISTERED.c.id == row["id"])


async def _check_unused(db: Connection, row: RegisteredLimitRow) -> None:
    if await rows.filter_by(db, LIMITS, registered_limit_id=row["id"]):
        raise forbidden(
            f"Unable to update or delete registered limit {row['id']} because there are "
            "project limits associated with it."
        )


async def get(db: Connection, limit_id: str) -> LimitDetails:
    """Return a limit by ID, or raise a 404 Fault."""
    matches = await rows.fetch_as(db, LimitDetails, SELECT_DETAILS.where(LIMITS.c.id == limit_id))
    if not matches:
        raise not_found("limit", limit_id)
    return matches[0]


async def list_all(db: Connection) -> list[LimitDetails]:
    """Return all limits, ordered by ID."""
    return await rows.fetch_as(db, LimitDetails, SELECT_DETAILS.order_by(LIMITS.c.id))


async def get_project_limits(db: Connection, service_type: str, project_id: str) -> dict[str, int]:
    """Return a project's limits for a service, by resource name.

    The project's limits override the registered defaults. A value of -1 or a missing resource means
    unlimited. A cloud has one region, so a regional limit overrides one without a region.
    """
    join_condition = (LIMITS.c.registered_limit_id == REGISTERED.c.id) & (
        LIMITS.c.project_id == project_id
    )
    statement = (
        sa.select(REGISTERED.c.resource_name, REGISTERED.c.default_limit, LIMITS.c.resource_limit)
        .join(catalog.service, catalog.service.c.id == REGISTERED.c.service_id)
        .outerjoin(LIMITS, join_condition)
        .where(catalog.service.c.type == service_type)
        .order_by(REGISTERED.c.region_id)
    )
    return {
        name: default if limit is None else limit
        for name, default, limit in (await db.execute(statement)).all()
    }


async def create(db: Connection, row: LimitRow, model: str) -> None:
    """Create a limit.

    Raises:
        Fault: The project or domain is unknown (400), the model is violated (403), or the limit
            exists (409).
    """
    owner = await rows.by_id(db, PROJECTS, row["project_id"] or row["domain_id"])
    if owner is None or owner["is_domain"] != bool(row["domain_id"]):
        raise bad_request("The limit's project or domain does not exist.")
    if await rows.filter_by(
        db,
        LIMITS,
        registered_limit_id=row["registered_limit_id"],
        project_id=row["project_id"],
        domain_id=row["domain_id"],
    ):
        raise conflict("Conflict occurred attempting to store limit - Duplicate entry.")
    await rows.insert(db, LIMITS, row)
    await check(db, row["id"], model)


async def update(db: Connection, row: LimitRow, model: str) -> None:
    """Store a limit's value and description, or raise a 403 Fault if they violate `model`."""
    changes: Partial[LimitRow] = {
        "resource_limit": row["resource_limit"],
        "description": row["description"],
    }
    await rows.update(db, LIMITS, row["id"], changes)
    await check(db, row["id"], model)


async def check(db: Connection, limit_id: str, model: str) -> None:
    """Check a limit against those of its domain or its projects.

    Raises:
        Fault: The limit violates the model (403), which rolls back the transaction.
    """
    row = await get(db, limit_id)
    same_resource = [
        other
        for other in await list_all(db)
        if other["registered_limit_id"] == row["registered_limit_id"]
    ]
    if row["domain_id"]:
        project_limits = [
            other["resource_limit"]
            for other in same_resource
            if other["project_domain_id"] == row["domain_id"]
        ]
        limit_models.check_domain(model, row["resource_limit"], project_limits)
        return
    domain_limits = [
        other["resource_limit"]
        for other in same_resource
        if other["domain_id"] == row["project_domain_id"]
    ]
    registered = await get_registered(db, row["registered_limit_id"])
    bound = domain_limits[0] if domain_limits else registered["default_limit"]
    limit_models.check_project(model, row["resource_limit"], bound)


async def delete_for_owner(db: Connection, project_id: str) -> None:
    """Delete all limits of a project or domain."""
    condition = (LIMITS.c.project_id == project_id) | (LIMITS.c.domain_id == project_id)
    await rows.delete(db, LIMITS, condition)
