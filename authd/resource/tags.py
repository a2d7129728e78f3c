"""Tags of projects and domains, up to 80 each, for filtering listings."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

import sqlalchemy as sa

from authd.tables import project
from authd.tables.project import ProjectRow
from core.api.fault import bad_request, not_found
from core.api.query import matches_tags
from core.sql import rows
from core.sql.database import Connection

TABLE = project.project_tag
ID_LIST_MAX = 2000  # For more projects, the tags of all projects are read.
COUNT_MAX = 80


class TaggedProject(ProjectRow):
    """A project or domain, with its sorted tags."""

    tags: list[str]


async def get_tags(db: Connection, project_id: str) -> list[str]:
    """Return a project's tags, sorted."""
    return sorted(row["name"] for row in await rows.filter_by(db, TABLE, project_id=project_id))


async def with_tags(db: Connection, project_rows: Sequence[ProjectRow]) -> list[TaggedProject]:
    """Return the project rows with their `tags` added."""
    by_project: dict[str, list[str]] = {}
    statement = sa.select(TABLE)
    if len(project_rows) <= ID_LIST_MAX:
        statement = statement.where(TABLE.c.project_id.in_([row["id"] for row in project_rows]))
    for row in await rows.fetch_all(db, statement):
        by_project.setdefault(row["project_id"], []).append(row["name"])
    return [{**row, "tags": sorted(by_project.get(row["id"], []))} for row in project_rows]


async def replace(db: Connection, project_id: str, names: Collection[str]) -> None:
    """Replace a project's tags, or raise a 400 Fault if there are too many."""
    if len(set(names)) > COUNT_MAX:
        raise bad_request(f"A project can have at most {COUNT_MAX} tags.")
    await rows.delete(db, TABLE, TABLE.c.project_id == project_id)
    for name in sorted(set(names)):
        await rows.insert(db, TABLE, {"project_id": project_id, "name": name})


async def remove(db: Connection, project_id: str, name: str) -> None:
    """Remove a tag from a project, or raise a 404 Fault."""
    if not await rows.delete(db, TABLE, TABLE.c.project_id == project_id, TABLE.c.name == name):
        raise not_found("project tag", name)


def matches_filters(tags: Collection[str], filters: Mapping[str, str]) -> bool:
    """Return True if the tags pass all filters.

    Each filter value is a comma-separated list of tags.
    """
    return matches_tags(tags, {name: set(value.split(",")) for name, value in filters.items()})
