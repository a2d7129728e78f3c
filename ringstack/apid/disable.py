"""Preparation of the database for services that an operator disables.

`ringstack up` runs `python -m ringstack.apid.disable --data DIR SERVICE…` once, while the cloud is
stopped. It is a separate process, so that no lasting process imports a disabled service.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
from collections.abc import Collection
from pathlib import Path

import sqlalchemy as sa

from authd.bootstrap import suspend_services
from authd.resource import projects
from core.errors import Conflict, RingstackError
from core.installation import Installation
from core.sql import rows
from core.sql.database import Database
from core.sql.schema_upgrade import migrate, read_revisions
from ringstack.apid import missed_deletions
from ringstack.apid.schema_revisions import VERSION_TABLES, pending_migrations
from ringstack.apid.services import SERVICES
from ringstack.noded.database_cluster.record import reachable_url


async def disable_services(database: Database, names: Collection[str]) -> list[str]:
    """Remove services from the catalog. Their tables and their stored data stay unchanged.

    Returns:
        The IDs of the existing projects.

    Raises:
        Conflict: A service protects resources of other services, or a migration is pending. No
            service is disabled.
        Unavailable: The database does not respond.
    """
    if pending_migrations(await read_revisions(database, VERSION_TABLES)):
        raise Conflict(
            "Upgrading",
            "cannot disable a service before the shared database is migrated: finish the upgrade "
            "first (see `ringstack upgrade status`)",
        )
    definitions = {entry.name: entry.load() for entry in SERVICES}
    for definition in definitions.values():
        if definition.schema is not None:  # The queries below need the tables to exist.
            await migrate(database, definition.schema)
    async with database.write() as db:
        for name in names:
            definition = definitions[name]
            if definition.disable_blocker and (reason := await definition.disable_blocker(db)):
                raise Conflict("InUse", f"cannot disable {name}, because {reason}")
            types = [entry.type for api in definition.apis for entry in api.catalog]
            await suspend_services(db, types)
        return await rows.fetch_values(db, sa.select(projects.TABLE.c.id))


def main() -> None:
    """Disable the named services, or exit with the reason on standard error."""
    parser = argparse.ArgumentParser(prog="ringstack.apid.disable")
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("services", nargs="+")
    arguments = parser.parse_args()
    installation = Installation(arguments.data)

    async def run() -> None:
        database = Database(reachable_url(installation))
        try:
            project_ids = await disable_services(database, arguments.services)
            missed_deletions.record_projects(installation, arguments.services, project_ids)
        finally:
            await database.close()

    try:
        asyncio.run(run())
    except RingstackError as error:
        sys.exit(error.message)


if __name__ == "__main__":
    main()
