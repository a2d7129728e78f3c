"""Policy documents for other services to fetch, and their associations."""

from __future__ import annotations

from typing import TypedDict

import sqlalchemy as sa

from authd.catalog import regions
from authd.lookup import get_or_404
from authd.tables import catalog, policy
from authd.tables.catalog import EndpointRow
from authd.tables.policy import PolicyRow
from core.api.fault import not_found
from core.sql import rows
from core.sql.database import Connection

TABLE = policy.policy
LINKS = policy.policy_association


class AssociationTarget(TypedDict):
    """An endpoint, a service, or a service in a region. Unused keys are empty."""

    endpoint_id: str
    service_id: str
    region_id: str


async def get(db: Connection, policy_id: str) -> PolicyRow:
    """Return a policy by ID, or raise a 404 Fault."""
    return await get_or_404(db, TABLE, "policy", policy_id)


def _target_conditions(target: AssociationTarget) -> list[sa.ColumnElement[bool]]:
    return [LINKS.c[name] == value for name, value in target.items()]


async def link(db: Connection, policy_id: str, target: AssociationTarget) -> None:
    """Associate a policy with a target, replacing the target's previous policy."""
    await rows.delete(db, LINKS, *_target_conditions(target))
    await rows.insert(db, LINKS, {**target, "policy_id": policy_id})


async def check(db: Connection, policy_id: str, target: AssociationTarget) -> None:
    """Raise a 404 Fault unless the policy is associated with the target."""
    if await rows.first_by(db, LINKS, policy_id=policy_id, **target) is None:
        raise not_found("policy association", policy_id)


async def unlink(db: Connection, policy_id: str, target: AssociationTarget) -> None:
    """Delete a policy association, or raise a 404 Fault."""
    if not await rows.delete(
        db, LINKS, *_target_conditions(target), LINKS.c.policy_id == policy_id
    ):
        raise not_found("policy association", policy_id)


async def get_endpoints(db: Connection, policy_id: str) -> list[EndpointRow]:
    """Return the endpoints that a policy applies to.

    The most specific association of each endpoint takes precedence.
    """
    return [
        endpoint
        for endpoint in await rows.filter_by(db, catalog.endpoint)
        if await get_effective_policy_id(db, endpoint) == policy_id
    ]


async def get_effective_policy_id(db: Connection, endpoint: EndpointRow) -> str | None:
    """Return the ID of an endpoint's effective policy, or None.

    The search order is the endpoint, its service in its region or an ancestor region, then its
    service.
    """
    service_id, region_id = endpoint["service_id"], endpoint["region_id"]
    targets: list[AssociationTarget] = [
        {"endpoint_id": endpoint["id"], "service_id": "", "region_id": ""}
    ]
    while region_id:
        targets.append({"endpoint_id": "", "service_id": service_id, "region_id": region_id})
        region = await rows.by_id(db, regions.TABLE, region_id)
        region_id = region["parent_region_id"] if region else None
    targets.append({"endpoint_id": "", "service_id": service_id, "region_id": ""})
    for target in targets:
        association = await rows.first_by(db, LINKS, **target)
        if association is not None:
            return association["policy_id"]
    return None
