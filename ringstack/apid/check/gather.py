"""Collection of facts from the database, the hosts, the ring and block daemons.

The rows of all services come from one read-only snapshot, which blocks no writer. If a source does
not respond, a note records that and its data is not compared.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import NamedTuple

import msgspec
import sqlalchemy as sa

from blockd.service import Service as BlockService
from computed.service import DOWN_AFTER_US
from core.errors import RingstackError
from core.sql.database import Connection
from ringstack.apid.check.facts import COLUMNS, Facts
from volume.contract import VolumeInfo

BATCH_ROWS = 500  # Rows to fetch before yielding to other tasks.
QUERY_CONCURRENCY = 8
Values = tuple[object, ...]


class Gathered(NamedTuple):
    """The database rows and observed state that a consistency check compares.

    `notes` explains any data that could not be collected for `facts`.
    """

    facts: Facts
    notes: list[str]


async def gather(service: BlockService) -> Gathered:
    """Collect all facts for a consistency check.

    The volumes stored in the ring are listed before the database rows are read. A row is created
    before its data and deleted after it, so this order avoids reporting a new volume as data
    without a row. Concurrent operations can still cause false differences, which a second check
    filters out (see `ringstack.apid.check.compare`).

    Raises:
        Unavailable: The ring does not respond.
    """
    notes: list[str] = []
    data = await service.volumes.for_service("").list_all()
    async with service.database.read() as db:
        facts = {table: await fetch_rows(db, table, columns) for table, columns in COLUMNS.items()}
    now_us = service.now_us()
    observed: dict[str, list[Values]] = {
        "now": [(now_us,)],
        **_ring(data),
        **_hosts(facts, now_us, notes),
    }
    observed |= await _daemons(service, [str(name) for (name,) in observed["host"]], notes)
    observed["backup"] = await _backups(service, facts["block_backup"], notes)
    return Gathered({**facts, **observed}, notes)


async def fetch_rows(db: Connection, table: str, columns: str) -> list[Values]:
    """Return all rows of a table, with values in SQLite's representation."""
    result = await db.execute(sa.text(f"SELECT {columns} FROM {table}"))  # noqa: S608 - our own names
    table_rows: list[Values] = []
    for start in range(0, len(result.rows), BATCH_ROWS):
        chunk = result.rows[start : start + BATCH_ROWS]
        table_rows += [tuple(_sqlite_value(value) for value in row) for row in chunk]
        await asyncio.sleep(0)
    return table_rows


def _sqlite_value(value: object) -> object:
    """Encode a JSON value as a string, because PostgreSQL returns JSON decoded."""
    return msgspec.json.encode(value).decode() if isinstance(value, dict | list) else value


def _ring(data: Iterable[VolumeInfo]) -> dict[str, list[Values]]:
    ring_volumes = list(data)
    pins: list[Values] = [
        (volume.id, pin.id) for volume in ring_volumes for pin in volume.snapshots
    ]
    return {
        "data": [(volume.id, volume.service, volume.size) for volume in ring_volumes],
        "pin": pins,
    }


def _hosts(facts: Facts, now_us: int, notes: list[str]) -> dict[str, list[Values]]:
    """Return the hosts that are up, and the guests and devices they last reported."""
    up: list[Values] = []
    guests: list[Values] = []
    plugged: list[Values] = []
    for _, name, heartbeat_us, unknown_guests in facts["compute_host"]:
        if now_us - int(str(heartbeat_us)) < DOWN_AFTER_US:
            up.append((name,))
            guests += [
                (server_id, name, "") for server_id in msgspec.json.decode(str(unknown_guests))
            ]
        else:
            notes.append(f"host {name} is not reporting: its guests were not compared")
    columns = [column.strip() for column in COLUMNS["compute_server"].split(",")]
    for row in facts["compute_server"]:
        server = dict(zip(columns, row, strict=True))
        if (
            server["deleted_us"]
            or (server["host"],) not in up
            or server["observed_power"] == "absent"
        ):
            continue
        guests.append((server["id"], server["host"], server["observed_power"]))
        devices = msgspec.json.decode(str(server["observed"])) or {}
        plugged += [
            (server["id"], server["host"], device_id)
            for kind in ("disks", "interfaces")
            for device_id in devices.get(kind, ())
        ]
    return {"host": up, "machine": guests, "plugged": plugged}


async def _daemons(
    service: BlockService, hosts: Iterable[str], notes: list[str]
) -> dict[str, list[Values]]:
    """Return the responding block daemons of all nodes and their exports."""
    local_node = service.nodes.node_for_host("")
    nodes: list[Values] = []
    exports: list[Values] = []
    for node in sorted({local_node, *(service.nodes.node_for_host(host) for host in hosts)}):
        try:
            served = await service.nodes.exports(node).rows()
        except RingstackError as error:
            notes.append(f"the exports that node {node} serves were not compared: {error.message}")
            continue
        nodes += [(node,), *([("",)] if node == local_node else [])]
        exports += [
            (export.name, export.volume_id, node, export.read_only, export.clients)
            for export in served
        ]
    return {"node": nodes, "export": exports}


async def _backups(
    service: BlockService, backups: Iterable[Values], notes: list[str]
) -> list[Values]:
    """Return the IDs of the backups with status `available` whose manifest object exists.

    If the lookup of a manifest fails, the backup is included anyway, so that it is not reported as
    lost. The failure is added to `notes`.
    """
    columns = [column.strip() for column in COLUMNS["block_backup"].split(",")]
    semaphore = asyncio.Semaphore(QUERY_CONCURRENCY)

    async def is_there(row: Values) -> bool:
        backup = dict(zip(columns, row, strict=True))
        name = f"{backup['prefix']}/manifest"
        async with semaphore:
            return name in await service.chunks.names(str(backup["container"]), name)

    present: list[Values] = []
    available = [row for row in backups if row[columns.index("status")] == "available"]
    results = await asyncio.gather(*(is_there(row) for row in available), return_exceptions=True)
    for row, result in zip(available, results, strict=True):
        if isinstance(result, RingstackError):
            notes.append(f"backup {row[0]} could not be checked: {result.message}")
        elif isinstance(result, BaseException):
            raise result
        if result:
            present.append(row[:1])
    return present
