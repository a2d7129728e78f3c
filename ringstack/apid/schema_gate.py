"""The conditions for migrating the database, and the migration itself.

`ringstack up` migrates a database that only its node uses. A PostgreSQL database that several nodes
share is migrated by the primary node, after the new shared format has become active. Until then,
the API process of an upgraded node waits, and older nodes continue to serve.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
from collections.abc import Callable, Sequence

import sqlalchemy as sa

from core.data_format import SHARED_FORMAT_MAX
from core.env import Env
from core.errors import RingstackError, Unavailable
from core.format_record import is_active, read_formats
from core.installation import Installation, is_database_lost
from core.rpc.mtls import Trust
from core.runtime import daemon
from core.shared_format import describe_blockers
from core.sql.database import Database
from core.sql.schema_upgrade import migrate_in_transaction, read_revisions
from ringstack.apid.database_watch import serving_unavailable
from ringstack.apid.identity_relay import IdentityRelay
from ringstack.apid.schema_revisions import VERSION_TABLES, Migration, pending_migrations

log = logging.getLogger("ringstack.apid")

POLL_S = 2.0
RETRY_S = 30.0  # After a failed backup.
UNAVAILABLE = "The APIs of this node are unavailable until its upgrade is complete."
DATABASE_LOST = "The APIs are unavailable until the database is restored."


async def apply_migrations(
    database: Database, migrations: Sequence[Migration], report: Callable[[str], None]
) -> None:
    """Apply all migrations in one transaction, and call `report` before each one.

    Raises:
        Unavailable: A migration failed, or the database does not respond.
    """
    try:
        async with database.alter() as connection:
            for migration in migrations:
                report(f"migrating {migration}")
                schema = migration.service.load_schema()
                await connection.run_sync(migrate_in_transaction, schema)
    except (sa.exc.DBAPIError, RingstackError) as error:
        # The text of a DBAPIError includes the statement's parameters, which can be secret.
        reason = error.message if isinstance(error, RingstackError) else error.orig
        raise Unavailable("MigrationFailed", f"the migration was rolled back: {reason}") from error


async def _next_event(env: Env, installation: Installation, relay: IdentityRelay) -> str:
    """Return the event that must precede a migration by this node, or an empty string.

    If older nodes respond, `relay` is directed to one of them.
    """
    config = installation.config()
    if read_formats(installation).release.newest < SHARED_FORMAT_MAX:
        return "a restart of this node, because a newer release was installed while it ran"
    if not (config.database and config.cluster_listen):
        return ""
    membership = Trust(installation.identity).membership()
    if not is_active(installation, SHARED_FORMAT_MAX):
        from ringstack.noded.format_agreement import query_formats

        reports = await query_formats(env, installation, membership.members)
        names = [member.name for member in membership.members]
        older = {name for name in reports if reports[name].release.newest < SHARED_FORMAT_MAX}
        relay.select([member for member in membership.members if member.name in older])
        blockers = describe_blockers(names, reports, SHARED_FORMAT_MAX)
        return (
            f"all nodes to support shared format {SHARED_FORMAT_MAX}, before the database is "
            f"migrated ({blockers or 'see `ringstack upgrade status`'})"
        )
    if membership.keeper != config.node:
        return f"the primary node {membership.keeper} to migrate the database"
    return ""


async def wait_if_database_is_lost(
    installation: Installation, database: Database, listener: socket.socket | None
) -> None:
    """Wait while the database of an existing cloud is empty, and respond to API clients with 503.

    New tables would hide the loss, and the next backup would archive them.

    Raises:
        Unavailable: The database does not respond.
    """
    if not is_database_lost(installation, await read_revisions(database, VERSION_TABLES)):
        return
    event = (
        "the database, which is missing or empty: stop the cloud, and run `ringstack backup "
        f"restore --database-only`. To start without it, move {installation.credential_keys} away"
    )
    log.error("waiting for %s", event)
    daemon.report_waiting(event)
    async with serving_unavailable(installation.config(), listener, DATABASE_LOST):
        while is_database_lost(installation, await read_revisions(database, VERSION_TABLES)):  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)


async def wait_for_schemas(
    env: Env, installation: Installation, database: Database, listener: socket.socket | None
) -> None:
    """Wait until no existing table needs a migration, and migrate if this node may do so.

    Meanwhile the storage daemons and proxies run, and API clients get 503.

    Raises:
        Refused: The database has an unknown revision.
        Unavailable: The database does not respond.
    """
    if not pending_migrations(await read_revisions(database, VERSION_TABLES)):
        return
    reported = ""

    def report(event: str) -> None:
        nonlocal reported
        if event != reported:
            log.warning("waiting for %s", event)
            daemon.report_waiting(reported := event)

    async with (
        serving_unavailable(installation.config(), listener, UNAVAILABLE),
        contextlib.AsyncExitStack() as cleanup,
    ):
        relay = cleanup.enter_context(contextlib.closing(IdentityRelay(env, installation)))
        await relay.listen()
        while migrations := pending_migrations(await read_revisions(database, VERSION_TABLES)):
            if event := await _next_event(env, installation, relay):
                report(event)
                await asyncio.sleep(POLL_S)
            else:
                await _back_up_and_migrate(installation, database, migrations, report)


async def _back_up_and_migrate(
    installation: Installation,
    database: Database,
    migrations: Sequence[Migration],
    report: Callable[[str], None],
) -> None:
    from ringstack.noded.pre_upgrade_backup import back_up_before_upgrade

    report("the backup that precedes the database migration")
    try:
        path = await asyncio.to_thread(back_up_before_upgrade, installation)
    except Unavailable as error:
        report(f"a successful backup ({error.message})")
        await asyncio.sleep(RETRY_S)
        return
    log.warning("the backup from before the migration is %s", path)
    try:
        await apply_migrations(database, migrations, lambda step: report(f"the database ({step})"))
    except Unavailable as error:
        # Retrying automatically would fill the disk with backups.
        log.exception("the migration failed")
        report(f"a restart of this node, which retries the migration ({error.message})")
        await asyncio.Event().wait()
