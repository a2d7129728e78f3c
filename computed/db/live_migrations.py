"""Database access for live migrations, which are migration records with a `live` column."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Unpack

import sqlalchemy as sa

from computed import migration_protocol as protocol
from computed.contract import Migration, Observed
from computed.db import hosts, servers
from computed.db.migration_records import TABLE
from computed.service import Service
from computed.tables.host import LiveMigrationState, MigrationRow
from computed.tables.server import ServerRow
from core.sql import rows
from core.sql.database import Connection, after_commit
from core.sql.table import Partial

KIND = "live-migration"
TASK_STATE = "migrating"
# Nova's status for each phase. The status does not change during a rollback.
STATUS_BY_PHASE = {
    protocol.QUEUED: "queued",
    protocol.PREPARING: "preparing",
    protocol.COPYING: "running",
    protocol.SWITCHED: "post-migrating",
}
IN_PROGRESS = TABLE.c.status.in_(tuple(STATUS_BY_PHASE.values())) & (TABLE.c.kind == KIND)
TIMEOUT_S_PER_GIB = 150  # Enough for a link of 60 Mbit/s.
TIMEOUT_S_MIN = 300
FAULT_CHARS = 500


def state_of(row: MigrationRow) -> LiveMigrationState:
    """Return the protocol state of a live migration."""
    assert row["live"] is not None
    return row["live"]


def hosts_of(row: MigrationRow) -> tuple[str, str]:
    """Return the names of a live migration's source and target."""
    return row["source"] or "", row["target"] or ""


def is_in_progress(row: MigrationRow) -> bool:
    """Return True for a live migration that has not ended."""
    return row["kind"] == KIND and row["status"] in STATUS_BY_PHASE.values()


async def of_server(db: Connection, server: ServerRow) -> MigrationRow | None:
    """Return a server's live migration in progress, if any."""
    if server["task_state"] != TASK_STATE:
        return None
    query = sa.select(TABLE).where(IN_PROGRESS, TABLE.c.server_id == server["id"])
    return await rows.fetch_one(db, query)


ON_HOST = (
    sa.select(TABLE)
    .where(IN_PROGRESS)
    .where((TABLE.c.source == sa.bindparam("host")) | (TABLE.c.target == sa.bindparam("host")))
    .order_by(TABLE.c.number)
)


async def list_on_host(db: Connection, host: str) -> list[MigrationRow]:
    """Return the live migrations in progress from or to a host, oldest first."""
    return await rows.fetch_all(db, ON_HOST, {"host": host})


async def update(
    db: Connection,
    service: Service,
    row: MigrationRow,
    **changes: Unpack[Partial[LiveMigrationState]],
) -> None:
    """Change the state of a migration that this transaction has read.

    Both hosts and the migration's job are notified.
    """
    state: LiveMigrationState = {**state_of(row), **changes}
    status = STATUS_BY_PHASE.get(state["phase"], row["status"])
    columns: Partial[MigrationRow] = {"live": state, "status": status}
    await rows.update(db, TABLE, row["id"], {**columns, "updated_us": service.now_us()})
    row.update(columns)
    for host in hosts_of(row):
        servers.notify_host(db, service, host)
    server_id = row["server_id"]
    after_commit(db, f"server {server_id}", partial(service.observed_state_changed.wake, server_id))


async def facts_of(db: Connection, service: Service, row: MigrationRow) -> protocol.Facts:
    """Return the inputs of the protocol's next decision."""
    state = state_of(row)
    host_rows = [await hosts.get_by_name(db, name) for name in hosts_of(row)]
    source_up, target_up = (
        host is not None and hosts.is_alive(service, host) for host in host_rows
    )
    return protocol.Facts(
        state["phase"],
        state["abort"],
        state["refuse"],
        state["source_state"],
        state["target_state"],
        source_up,
        target_up,
    )


def order_for(host: str, row: MigrationRow, server: ServerRow) -> Migration | None:
    """Return the migration as it appears in a host's desired state, or None if it does not."""
    state, (source, target) = state_of(row), hosts_of(row)
    phases = {protocol.COPYING}
    if host == target:
        phases |= {protocol.PREPARING, protocol.SWITCHED}
    if state["phase"] not in phases:
        return None
    return Migration(
        row["id"],
        source,
        target,
        state["address"],
        state["phase"],
        abort=state["refuse"] if host == target else state["abort"],
        force_complete=state["force_complete"],
        timeout_s=max(TIMEOUT_S_MIN, TIMEOUT_S_PER_GIB * server["flavor"]["ram_mb"] // 1024),
    )


async def record_reports(
    db: Connection, service: Service, host: str, guests: Iterable[Observed]
) -> None:
    """Store a host's reports on the live migrations in which it takes part."""
    reports = {guest.migration.id: guest.migration for guest in guests if guest.migration}
    for row in await list_on_host(db, host) if reports else ():
        if (report := reports.get(row["id"])) is None:
            continue
        state = state_of(row)
        changes: Partial[LiveMigrationState] = {}
        if host == row["target"]:
            changes["target_state"] = report.state
        else:
            changes["source_state"] = report.state
            if report.memory.total:
                changes |= {
                    "memory_total": report.memory.total,
                    "memory_processed": report.memory.processed,
                    "memory_remaining": report.memory.remaining,
                }
                percent = 100 - 100 * report.memory.remaining // report.memory.total
                progress: Partial[ServerRow] = {"progress": min(99, max(0, percent))}
                await rows.update(db, servers.TABLE, row["server_id"], progress)
        # A rejection by the target is the cause of any error that the source has reported.
        is_cause = host == row["target"] and report.state == protocol.READY
        if report.fault and (is_cause or not state["reason"]):
            changes["reason"] = f"host {host} reported: {report.fault[:FAULT_CHARS]}"
        if {**state, **changes} != state:
            await update(db, service, row, **changes)
