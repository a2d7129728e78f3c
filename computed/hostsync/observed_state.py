"""What hosts report of their servers, and what follows from it at once."""

from __future__ import annotations

import logging
from functools import partial

from computed import states
from computed.contract import ABSENT, RUNNING, STOPPED, HostReport, Observed
from computed.db import hosts, servers
from computed.hostsync import desired_state, sent_state
from computed.jobs import devices
from computed.service import Service
from core.sql import rows
from core.sql.database import Connection, after_commit
from core.sql.rows import Row

log = logging.getLogger("ringstack.compute")

SEEN_EVERY_US = 4_000_000
FAULT_CHARS = 1000


def seen_columns(one: Observed) -> Row:
    """What is remembered of an observation. Pure."""
    return {
        "seen_power": one.power,
        "seen_order": one.order_done,
        "seen": {"disks": list(one.disks), "interfaces": list(one.interfaces)},
        "seen_fault": one.fault[:FAULT_CHARS],
        "seen_vnc": one.vnc_port,
    }


def turned_off(row: Row) -> Row:
    """Columns for a server that nobody is doing anything with and whose guest went off by itself. Pure."""
    if row["task_state"] or row["vm_state"] != states.ACTIVE or row["power"] != RUNNING:
        return {}
    if row["seen_power"] != STOPPED or row["seen_order"] < row["order_number"]:
        return {}
    return {"vm_state": states.STOPPED, "power": STOPPED, "orders": []}


async def hear(db: Connection, service: Service, host: str, report: HostReport) -> None:
    """Take a report. Whoever waits for what it says of a server hears of it."""
    known = await hosts.record_heartbeat(db, service, host, report.capacity)
    seen = {one.server_id: one for one in report.servers}
    held = await servers.of_host(db, host)
    await _account(db, service, known, report, {row["id"] for row in held})
    for row in held:
        one = seen.get(row["id"]) or Observed(row["id"], ABSENT, order_done=row["seen_order"])
        columns = seen_columns(one)
        columns["seen_order"] = max(columns["seen_order"], row["seen_order"])
        if any(row[name] != value for name, value in columns.items()):
            await rows.update(db, servers.TABLE, row["id"], columns)
            after_commit(db, f"server {row['id']}", partial(service.reported.wake, row["id"]))
            row.update(columns)
        after = turned_off(row)
        if after:
            await servers.change(db, service, row["id"], **after)
    await devices.record_attached(
        db, service, host, {name for one in report.servers for name in one.disks}
    )


async def _account(
    db: Connection, service: Service, host: Row, report: HostReport, held: set[str]
) -> None:
    """What has gone as it was ordered is forgotten; guests of which nobody here knows are left alone and remembered."""
    if _is_settled(host, report):
        wanted = await desired_state.of_host(db, service, host["name"])
        if wanted.version == report.version:
            await sent_state.forget(db, wanted, report)
            await rows.update(db, hosts.TABLE, host["id"], {"version": report.version})
    there = {one.server_id for one in report.servers if one.power != ABSENT}
    strangers = sorted(there - held - (await sent_state.of_host(db, host["name"])).keys())
    if strangers != host["strangers"]:
        log.warning("guests on %s that no server here accounts for: %s", host["name"], strangers)
        await rows.update(db, hosts.TABLE, host["id"], {"strangers": strangers})


def _is_settled(host: Row, report: HostReport) -> bool:
    """Whether it has taken what was wanted, and has nothing to do any more, for the first time."""
    return not report.busy and report.version != host["version"]


async def is_due(db: Connection, service: Service, host: str, report: HostReport) -> bool:
    """Whether a report has to be written at all: something is new, or the last one is seconds ago."""
    row = await hosts.get_by_name(db, host)
    if row is None or service.now_us() - row["seen_us"] > SEEN_EVERY_US:
        return True
    if _is_settled(row, report):
        return True
    seen = {one.server_id: one for one in report.servers}
    for held in await servers.of_host(db, host):
        one = seen.get(held["id"]) or Observed(held["id"], ABSENT, order_done=held["seen_order"])
        if any(held[name] != value for name, value in seen_columns(one).items()):
            return True
    return False
