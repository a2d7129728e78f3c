"""The reserved domain, whose project `service` owns the resources of the cloud's own services.

A domain manager controls every project of its domain, including their names and role assignments.
The services therefore find their project in a domain with a fixed ID, which has no manager.
"""

from __future__ import annotations

import logging

from authd.assignment import grants
from authd.resource import domains, projects
from authd.tables.project import ProjectRow
from core.auth.service_token import RESERVED_DOMAIN_ID, SERVICE_PROJECT_NAME
from core.errors import Refused
from core.sql import rows
from core.sql.database import Connection

log = logging.getLogger("ringstack.identity")

# The key in the domain's `extra` under which migration 0011 names the project to adopt.
FORMER_PROJECT = "former_service_project_id"


async def service_project_id(db: Connection) -> str:
    """Return the ID of the service project, or raise Refused if an administrator has removed it."""
    project = await projects.get_by_name(db, RESERVED_DOMAIN_ID, SERVICE_PROJECT_NAME)
    if project is None:
        raise Refused(
            "NoServiceProject",
            f"The domain {RESERVED_DOMAIN_ID} has no project '{SERVICE_PROJECT_NAME}'. Restart the "
            "cloud to create it.",
        )
    return project["id"]


async def ensure(db: Connection, new_id: str, admin_project_id: str, now_us: int) -> None:
    """Create the domain and the service project, or adopt the project of an upgraded cloud."""
    domain = await rows.by_id(db, domains.TABLE, RESERVED_DOMAIN_ID)
    if domain is None:
        name = new_id if await domains.get_by_name(db, RESERVED_DOMAIN_ID) else RESERVED_DOMAIN_ID
        domain = domains.new_row(RESERVED_DOMAIN_ID, name, "Resources of the cloud's own services")
        await domains.create(db, {**domain, "options": {"immutable": True}})
    elif former_id := domain["extra"].get(FORMER_PROJECT):
        await adopt(db, former_id, admin_project_id, now_us)
        await rows.update(db, domains.TABLE, RESERVED_DOMAIN_ID, {"extra": {}})
    if await projects.get_by_name(db, RESERVED_DOMAIN_ID, SERVICE_PROJECT_NAME) is None:
        await projects.create(db, _project_row(new_id, SERVICE_PROJECT_NAME))


async def adopt(db: Connection, project_id: str, admin_project_id: str, now_us: int) -> None:
    """Move a former service project into the reserved domain, and end all access to it.

    The project retains its ID, and therefore its resources. Its role assignments, tokens, keys,
    trusts, application credentials and IAM entities end. Its subprojects stay in their domain.
    The cloud's initial project is never moved, because the administrators would lose their access.
    """
    row = await rows.by_id(db, projects.TABLE, project_id)
    if row is None or row["is_domain"] or row["domain_id"] == RESERVED_DOMAIN_ID:
        return
    if project_id == admin_project_id:
        log.warning("the services have used the admin project, which stays in its domain")
        return
    for grant in await rows.filter_by(db, grants.TABLE, target="project", target_id=project_id):
        holder = grant["role_id"], grant["actor"], grant["actor_id"], project_id
        log.warning("removing role %s of %s %s from the service project %s", *holder)
    is_child = projects.TABLE.c.parent_id == project_id
    await rows.update_where(db, projects.TABLE, {"parent_id": row["parent_id"]}, is_child)
    # The deletion ends every kind of access. Other services delete a project's resources only if
    # the project is still missing at the end of the transaction.
    await projects.delete(db, row, now_us)
    is_taken = await projects.get_by_name(db, RESERVED_DOMAIN_ID, SERVICE_PROJECT_NAME)
    name = f"{SERVICE_PROJECT_NAME}-{project_id}" if is_taken else SERVICE_PROJECT_NAME
    await rows.insert(db, projects.TABLE, _project_row(project_id, name))


def _project_row(project_id: str, name: str) -> ProjectRow:
    row = projects.new_row(project_id, RESERVED_DOMAIN_ID, name)
    return {**row, "options": {"immutable": True}}
