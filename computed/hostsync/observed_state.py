"""Processing of the observed state that hosts report for their servers."""

from __future__ import annotations

import logging
from functools import partial

from computed import states
from computed.contract import ABSENT, RUNNING, STOPPED, HostReport, Observed
from computed.db import hosts, live_migrations, servers
from computed.hostsync import desired_state, sent_state
from computed.jobs import devices
from computed.migration_protocol import SENT
from computed.service import Service
from computed.tables.host import HostRow
from computed.tables.server import ServerRow
from core.sql import rows
from core.sql.database import Connection, after_commit
from core.sql.table import Partial

log = logging.getLogger("ringstack.compute")

HEARTBEAT_EVERY_US = 4_000_000
FAULT_CHARS = 1000


def observed_columns(observed: Observed) -> Partial[ServerRow]:
    """Return the server columns that store the guest state reported by the server's host."""
    return {
        "observed_power": observed.power,
        "observed_command": observed.command_done,
        "observed": {"disks": list(observed.disks), "interfaces": list(observed.interfaces)},
        "observed_fault": observed.fault[:FAULT_CHARS],
        "observed_vnc": observed.vnc_port,
    }


def guest_shutdown_columns(row: ServerRow) -> Partial[ServerRow]:
    """Return the column updates that mark a server as stopped after its guest shut itself down.

    Return an empty dict if the server is not active, a task or command is pending, or the guest did
    not shut down.
    """
    if row["task_state"] or row["vm_state"] != states.ACTIVE or row["power"] != RUNNING:
        return {}
    if row["observed_power"] != STOPPED or row["observed_command"] < row["command_number"]:
        return {}
    return {"vm_state": states.STOPPED, "power": STOPPED, "commands": []}


async def apply_report(db: Connection, service: Service, host: str, report: HostReport) -> None:
    """Store a host's report and wake the tasks waiting on servers that changed."""
    host_row = await hosts.record_heartbeat(db, service, host, report.capacity)
    observed_by_id = {server_state.server_id: server_state for server_state in report.servers}
    server_rows = await servers.list_on_host(db, host)
    await _reconcile_sent_state(db, service, host_row, report, {row["id"] for row in server_rows})
    for row in server_rows:
        observed = observed_by_id.get(row["id"]) or Observed(
            row["id"], ABSENT, command_done=row["observed_command"]
        )
        if observed.migration and observed.migration.state == SENT:
            continue  # The guest has not crashed: it is on the target.
        columns = observed_columns(observed)
        columns["observed_command"] = max(columns["observed_command"], row["observed_command"])
        if row | columns != row:
            await rows.update(db, servers.TABLE, row["id"], columns)
            after_commit(
                db, f"server {row['id']}", partial(service.observed_state_changed.wake, row["id"])
            )
            row.update(columns)
        shutdown_columns = guest_shutdown_columns(row)
        if shutdown_columns:
            await servers.update(db, service, row["id"], **shutdown_columns)
    await live_migrations.record_reports(db, service, host, report.servers)
    await devices.record_attached(
        db, service, host, {name for server_state in report.servers for name in server_state.disks}
    )


async def _reconcile_sent_state(
    db: Connection, service: Service, host: HostRow, report: HostReport, server_ids: set[str]
) -> None:
    """Update the record of the servers and devices sent to a host, using its report.

    Delete the records of items that the host has removed. Also store the IDs of reported guests
    that match no known server. Those guests are left running, unless their server was deleted.
    """
    if _is_first_idle_report(host, report):
        desired = await desired_state.load_for_host(db, service, host["name"])
        if desired.version == report.version:
            await sent_state.purge_removed(db, desired, report)
            await rows.update(db, hosts.TABLE, host["id"], {"version": report.version})
    present_ids = {observed.server_id for observed in report.servers if observed.power != ABSENT}
    unknown_guests = sorted(
        present_ids - server_ids - (await sent_state.load_for_host(db, host["name"])).keys()
    )
    # A hypervisor call of an agent that has died can recreate a guest after its removal.
    for row in await rows.filter_in(db, servers.TABLE, "id", unknown_guests):
        if row["deleted_us"]:
            unknown_guests.remove(row["id"])
            await sent_state.order_removal(db, service, host["name"], row["id"])
            servers.notify_host(db, service, host["name"])
    if unknown_guests != host["unknown_guests"]:
        log.warning("host %s has guests with no matching server: %s", host["name"], unknown_guests)
        await rows.update(db, hosts.TABLE, host["id"], {"unknown_guests": unknown_guests})


def _is_first_idle_report(host: HostRow, report: HostReport) -> bool:
    """Return True if this is the host's first idle report for a version of its desired state.

    A report is idle if the host agent has no work in progress. It is the first if its version
    differs from the version stored in the `host` row.
    """
    return not report.busy and report.version != host["version"]


async def needs_write(db: Connection, service: Service, host: str, report: HostReport) -> bool:
    """Return True if a report has changes or the stored heartbeat needs refreshing."""
    row = await hosts.get_by_name(db, host)
    if row is None or service.now_us() - row["heartbeat_us"] > HEARTBEAT_EVERY_US:
        return True
    if _is_first_idle_report(row, report) or any(guest.migration for guest in report.servers):
        return True
    observed_by_id = {server_state.server_id: server_state for server_state in report.servers}
    for server_row in await servers.list_on_host(db, host):
        observed = observed_by_id.get(server_row["id"]) or Observed(
            server_row["id"], ABSENT, command_done=server_row["observed_command"]
        )
        if server_row | observed_columns(observed) != server_row:
            return True
    return False
