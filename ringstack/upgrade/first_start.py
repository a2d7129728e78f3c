"""The checks that precede every start, and the migration at the first start of a new release.

The order is: refuse data of another release, back up, migrate the database in one transaction,
raise the format of the node's files, and record the release. Each step is atomic, and the next
start derives the remaining steps from the data, so an interruption loses nothing.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import sqlite3
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import click

from core.data_format import DATA_FORMAT
from core.errors import Corrupt, Unavailable
from core.format_record import installed_release, read_formats, write_formats
from core.installation import Installation, database_url
from core.real import write_durably
from core.rpc.membership import decode_signed
from core.rpc.mtls import AUTHORITY_KEY, MEMBERSHIP_FILE
from core.shared_format import FormatState, check_release, with_active, with_promise
from objectd.identity import device_format
from ringstack.apid.schema_revisions import VERSION_TABLES, Migration, pending_migrations
from ringstack.noded.device_cluster_record import device_paths

UPGRADING = "upgrading"  # Exists from the first step of an upgrade until the last.
DATABASE_TIMEOUT_S = 5.0
RETRY_ADVICE = "run `ringstack up` again to complete the upgrade"


class Plan(NamedTuple):
    """The changes that a start makes before any daemon runs.

    Attributes:
        files_format: The current format of the node's own files.
        migrations: The migrations that this node may apply now.
        before: The stored state of the shared format.
        after: The state to store at the end.
    """

    files_format: int
    migrations: Sequence[Migration]
    before: FormatState
    after: FormatState

    @property
    def migrates(self) -> bool:
        """True if the start makes a change that an older release cannot read."""
        is_activating = self.after.active > self.before.active
        return self.files_format < DATA_FORMAT or bool(self.migrations) or is_activating


def upgrade_node(installation: Installation, database: str = "") -> None:
    """Check that this release may start a stopped node, and migrate the node if necessary.

    Args:
        installation: The node's data directory.
        database: The database URL, if the operator has just changed its host or password.

    Raises:
        Refused: The files, devices or database belong to another release. Nothing is changed.
        Unavailable: A step failed or was interrupted.
        Conflict: The node is running, or another command is upgrading it.
    """
    plan, marker = plan_upgrade(installation, database), installation.data / UPGRADING
    if not plan.migrates and plan.after == plan.before and not marker.exists():
        return
    with node_lock(installation):
        plan = plan_upgrade(installation, database)  # Another command may have finished first.
        if marker.exists():
            _say("An earlier upgrade was interrupted; continuing it.")
        try:
            if plan.migrates:
                _migrate(installation, plan, database)
            write_formats(installation, plan.after)
            marker.unlink(missing_ok=True)
        except KeyboardInterrupt:
            text = f"the upgrade was interrupted, and no data is lost: {RETRY_ADVICE}"
            raise Unavailable("Interrupted", text) from None
        except OSError as error:
            text = f"the upgrade failed ({error}), and no data is lost: fix the cause and "
            raise Unavailable("UpgradeFailed", text + RETRY_ADVICE) from None


def plan_upgrade(installation: Installation, database: str = "") -> Plan:
    """Return the changes that a start would make. Raises Refused if this release may not start."""
    config, release = installation.config(), installed_release()
    before = read_formats(installation)
    after = FormatState(release, before.active, promised_format(installation))
    check_release(after, release, "this release")
    revisions = _stored_revisions(installation, database)
    migrations = pending_migrations(revisions)
    if _is_only_node(installation):
        after = with_active(with_promise(after, release.newest), release.newest)
    elif config.database:
        if after.active < release.newest or not (installation.identity / AUTHORITY_KEY).exists():
            migrations = []  # The API process waits for the other nodes (`apid.schema_gate`).
    # Older releases cannot use the new tables. An interrupted upgrade may have migrated them.
    elif migrations or (revisions and (installation.data / UPGRADING).exists()):
        after = with_promise(after, release.newest)
    return Plan(config.data_format, migrations, before, after)


@contextlib.contextmanager
def node_lock(installation: Installation) -> Iterator[None]:
    """Keep the node from starting during the block. Raises Conflict if it is running."""
    from ringstack.supervisor.main import take_lock

    installation.run.mkdir(exist_ok=True, mode=0o700)
    descriptor = take_lock(installation)
    try:
        yield
    finally:
        os.close(descriptor)


def promised_format(installation: Installation) -> int:
    """Return the node's promise. After a restore of an older backup, only its devices have it.

    Raises:
        Refused: A device has a format that this release does not support.
    """
    promised = read_formats(installation).promised
    for path in device_paths(installation):
        with contextlib.suppress(Corrupt, OSError):  # The storage daemon reports a failed device.
            promised = max(promised, device_format(path))
    return promised


def _is_only_node(installation: Installation) -> bool:
    """Return True unless a membership list has other nodes.

    The devices' copies count too, because the data directory may be restored from an older backup.
    """
    for directory in (installation.identity, *device_paths(installation)):
        try:
            if len(decode_signed((directory / MEMBERSHIP_FILE).read_bytes()).roster.members) > 1:
                return False
        except (Corrupt, OSError):
            if directory == installation.identity and installation.config().cluster_listen:
                return False
    return True


def _stored_revisions(installation: Installation, database: str) -> dict[str, str]:
    """Return the revisions by version table, or none if the database cannot be read.

    Storage must start without the database. The API process repeats the check later.
    """
    if url := database or installation.config().database:
        from ringstack.noded.database_cluster.record import is_managed

        # The HAProxy of a managed database starts later.
        return {} if is_managed(url) else asyncio.run(_postgresql_revisions(url))
    if not installation.database_file.exists():
        return {}
    # SQLAlchemy is avoided here, because importing it would slow down every start.
    with (
        contextlib.suppress(sqlite3.Error),
        contextlib.closing(sqlite3.connect(installation.database_file)) as connection,
    ):
        tables = {name for (name,) in connection.execute("SELECT name FROM sqlite_master")}
        return {
            table: revision
            for table in tables.intersection(VERSION_TABLES)
            for (revision,) in connection.execute(f"SELECT version_num FROM {table}")  # noqa: S608
        }
    return {}


async def _postgresql_revisions(url: str) -> dict[str, str]:
    from core.sql.database import Database
    from core.sql.schema_upgrade import read_revisions

    database = Database(url)
    try:
        async with asyncio.timeout(DATABASE_TIMEOUT_S):
            return await read_revisions(database, VERSION_TABLES)
    except (TimeoutError, Unavailable):
        return {}
    finally:
        await database.close()


def _migrate(installation: Installation, plan: Plan, database: str) -> None:
    from ringstack.noded.pre_upgrade_backup import back_up_before_upgrade

    _say(f"Upgrading {installation.data} to release {plan.after.release.version}:")
    is_resumed = (installation.data / UPGRADING).exists()
    write_durably(installation.data / UPGRADING, b"")
    _say("  backing up the settings, keys and database")
    try:
        _say(f"  the backup is {back_up_before_upgrade(installation, database)}")
        if plan.migrations:
            url = database or database_url(installation, installation.config())
            asyncio.run(_migrate_database(url, plan.migrations))
    except Unavailable as error:
        if is_resumed:  # The interrupted attempt may have migrated the database.
            text = f"{error.message}: fix the cause and {RETRY_ADVICE}"
            raise Unavailable(error.code, text) from None
        (installation.data / UPGRADING).unlink()
        raise Unavailable(
            error.code,
            f"{error.message}. Nothing was migrated: fix the cause and run `ringstack up` again, "
            "or start the previous release",
        ) from None
    if plan.files_format < DATA_FORMAT:
        _say(f"  converting the node's files from format {plan.files_format} to {DATA_FORMAT}")
        installation.upgrade_data_format()
    if plan.after.active > plan.before.active:
        _say(f"  activating shared format {plan.after.active}")


async def _migrate_database(url: str, migrations: Sequence[Migration]) -> None:
    from core.sql.database import Database
    from ringstack.apid.schema_gate import apply_migrations

    database = Database(url)
    try:
        await apply_migrations(database, migrations, lambda step: _say(f"  {step}"))
    finally:
        await database.close()


def _say(text: str) -> None:
    click.echo(text, err=True)  # Standard output may be JSON.
