"""Comparison of a database's Alembic revisions with those of this release.

`ringstack up` compares them at every start, so this module imports no service and no SQL library.
"""

from __future__ import annotations

import importlib.util
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from core.errors import Refused
from ringstack.apid.services import SCHEMA_OWNERS, ServiceEntry

VERSION_TABLES = tuple(entry.version_table for entry in SCHEMA_OWNERS)


class Migration(NamedTuple):
    """A pending upgrade of one service's tables."""

    service: ServiceEntry
    current: str
    head: str

    def __str__(self) -> str:
        """Return a noun phrase for progress messages."""
        return f"the {self.service.name} tables from revision {self.current} to {self.head}"


def known_revisions(service: ServiceEntry) -> list[str]:
    """Return a service's revisions, oldest first. The name of each script starts with one."""
    spec = importlib.util.find_spec(service.package)
    assert spec is not None
    assert spec.origin is not None
    scripts = (Path(spec.origin).parent / "migrations" / "versions").glob("[0-9]*.py")
    return sorted(script.name.partition("_")[0] for script in scripts)


def pending_migrations(revisions: Mapping[str, str]) -> list[Migration]:
    """Return the migrations that a database needs, given its revisions by version table.

    Disabled services are included. A service without tables needs no migration.

    Raises:
        Refused: This release does not know one of the revisions.
    """
    migrations = []
    for service in SCHEMA_OWNERS:
        if (current := revisions.get(service.version_table)) is None:
            continue
        known = known_revisions(service)
        if current not in known:
            raise Refused(
                "NewerDatabase",
                f"the {service.name} tables of the database are at revision {current}, but this "
                f"release supports only revisions up to {known[-1]}. Install the newer release "
                "again (see docs/operations/upgrade.md)",
            )
        if current != known[-1]:
            migrations.append(Migration(service, current, known[-1]))
    return migrations
