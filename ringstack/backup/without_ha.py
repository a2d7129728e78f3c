"""Restore of a highly available cloud as one with SQLite, when too few controllers remain.

The operator runs it on every remaining node, with the same archive and the same primary node. Each
step is idempotent, and the settings change last.
"""

from __future__ import annotations

import contextlib
import sqlite3
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import msgspec
import sqlalchemy as sa

from core.errors import Refused
from core.installation import Config, Installation, identity_url
from core.real import sync_directory
from core.rpc.membership import Membership
from core.rpc.mtls import AUTHORITY_KEY
from ringstack.apid.services import CLUSTER_STATE, SCHEMA_OWNERS
from ringstack.database_snapshot import create_tables
from ringstack.noded import certificate_authority
from ringstack.noded.backup.snapshot import SEQUENCES_TABLE, quoted, table_names
from ringstack.noded.cluster_state.settings.state import state_path
from ringstack.noded.database_cluster.layout import host_of
from ringstack.noded.database_cluster.record import ha_directory
from ringstack.noded.primary import membership_of

# A lost controller may have signed lists that no remaining node has received.
VERSION_GAP = 1000


def check_primary(installation: Installation, archived: Installation, primary: str) -> None:
    """Raise Refused unless a node can leave high availability with this archive and primary."""
    membership = membership_of(installation)
    if not (membership.controllers or installation.config().database):
        raise Refused("NoControllers", "this node does not use PostgreSQL: omit --sqlite-on")
    signers = membership.controllers or (membership.keeper,)
    lacks_key = not (installation.identity / AUTHORITY_KEY).exists()
    if primary not in signers or (primary == installation.config().node and lacks_key):
        text = f"node {primary} lacks the cluster's CA key: choose one of {', '.join(signers)}"
        raise Refused("NotController", text)
    if not (archived.identity / AUTHORITY_KEY).exists():
        raise Refused("NotController", "--sqlite-on needs the archive of a controller node")


def convert_snapshot(snapshot: Path, target: Path) -> None:
    """Create a SQLite database from the snapshot of a PostgreSQL one, without the cluster state.

    Raises:
        Refused: The snapshot has a revision that this release does not have.
    """
    engine = sa.create_engine(f"sqlite:///{target}", poolclass=sa.NullPool)
    services = [owner for owner in SCHEMA_OWNERS if owner is not CLUSTER_STATE]
    with contextlib.closing(sqlite3.connect(snapshot)) as source:
        with engine.begin() as connection:
            create_tables(connection, source, services)
        with contextlib.closing(sqlite3.connect(target)) as database, database:
            tables = table_names(database)
            for table in set(tables) - {"sqlite_sequence"}:
                _copy_rows(source, database, table)
            for table, _, last_value in source.execute(f"SELECT * FROM {SEQUENCES_TABLE}"):  # noqa: S608
                if "sqlite_sequence" in tables:
                    database.execute("DELETE FROM sqlite_sequence WHERE name = ?", (table,))
                    database.execute(
                        "INSERT INTO sqlite_sequence VALUES (?, ?)", (table, last_value)
                    )


def _copy_rows(source: sqlite3.Connection, database: sqlite3.Connection, table: str) -> None:
    name = quoted(table)
    columns = {row[1]: row[2] for row in database.execute(f"PRAGMA table_info({name})")}

    def selected() -> Iterator[str]:
        for column, kind in columns.items():
            value = f"{name}.{quoted(column)}"
            yield f"nullif({value}, 'NaN')" if kind in {"FLOAT", "DOUBLE"} else value

    database.execute(f"DELETE FROM {name}")  # noqa: S608 - rows of migrations
    database.executemany(
        f"INSERT INTO {name} VALUES ({', '.join('?' * len(columns))})",  # noqa: S608
        source.execute(f"SELECT {', '.join(selected())} FROM {name}"),  # noqa: S608
    )


def leave_controllers(installation: Installation, archived: Installation, primary: str) -> None:
    """Store a membership list without controllers, and put the database cluster's files aside."""
    old = membership_of(installation)
    if old.controllers:
        new = msgspec.structs.replace(
            old, version=old.version + VERSION_GAP, keeper=primary, controllers=()
        )
        signed = certificate_authority.sign(archived.identity, new)
        certificate_authority.store_membership(installation.identity, signed)
    if installation.config().node != primary:
        (installation.identity / AUTHORITY_KEY).unlink(missing_ok=True)
    state_path(installation).unlink(missing_ok=True)
    if (directory := ha_directory(installation)).exists():
        directory.rename(f"{directory}.replaced-{time.time_ns() // 10**9}")
    sync_directory(installation.data)


def primary_identity_url(
    config: Config, archived: Config, membership: Membership, primary: str
) -> str:
    """Return a node's `identity` setting, which is empty on the primary node. Pure."""
    member = membership.member(primary)
    if member is None or config.node == primary:
        return ""
    if archived.node == primary:
        return identity_url(archived)
    if config.public_url:
        return identity_url(config)
    local_url = urlsplit(identity_url(config))
    return local_url._replace(netloc=f"{host_of(member.address)}:{config.api_port}").geturl()
