"""Replay of the project deletions that a service missed while it was disabled.

A file lists the projects that existed when the service was disabled. Only those that have since
disappeared are replayed, because a service may also store data under IDs that never were projects.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

import sqlalchemy as sa

from authd.resource import projects
from core.installation import Installation
from core.real import write_durably
from core.sql import rows
from core.sql.database import Database, changed


def _record_path(installation: Installation, service: str) -> Path:
    return installation.data / f"disabled-{service}.projects"


def _recorded_ids(path: Path) -> set[str]:
    return set(path.read_text().split()) if path.exists() else set()


def record_projects(
    installation: Installation, services: Iterable[str], project_ids: Iterable[str]
) -> None:
    """Record the existing projects for services that are being disabled."""
    for service in services:
        path = _record_path(installation, service)
        write_durably(path, "\n".join(sorted({*_recorded_ids(path), *project_ids})).encode())


async def replay(installation: Installation, database: Database, services: Iterable[str]) -> None:
    """Run the `on_project_deleted` hooks for the deletions that these open services missed."""
    for service in services:
        path = _record_path(installation, service)
        if recorded_ids := _recorded_ids(path):
            async with database.write() as db:
                existing_ids = await rows.fetch_values(db, sa.select(projects.TABLE.c.id))
                changed(db, "project", *recorded_ids.difference(existing_ids))
            path.unlink()
