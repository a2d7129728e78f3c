"""Reads what is compared: all services' rows in one snapshot, what hosts have reported, what the ring and the block daemons have.

The snapshot is a read, so nobody waits for it. What does not answer is a note, and what it would have said is not compared.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import NamedTuple

import msgspec
import sqlalchemy as sa

from apid.check.facts import COLUMNS, Facts
from blockd.service import Service as BlockService
from computed.service import DOWN_AFTER_US
from core.errors import RingstackError
from core.sql.database import Connection
from volume.contract import VolumeInfo

AT_ONCE = 500  # rows, then others have their turn
ASKED_AT_ONCE = 8
Values = tuple[object, ...]


class Gathered(NamedTuple):
    """Facts, and why some are missing."""

    facts: Facts
    notes: list[str]


async def gather(service: BlockService) -> Gathered:
    """Everything that is compared. Raises Unavailable when the ring does not answer.

    What is made has its row first, and what is removed has it last. So the ring is read before the rows, and what it lacks is looked for
    once more by `compare`'s second look.
    """
    notes: list[str] = []
    data = await service.volumes.for_service("").everything()
    async with service.database.read() as db:
        facts = {table: await rows_of(db, table, columns) for table, columns in COLUMNS.items()}
    now_us = service.now_us()
    seen: dict[str, list[Values]] = {
        "now": [(now_us,)],
        **_ring(data),
        **_hosts(facts, now_us, notes),
    }
    seen |= await _daemons(service, [str(name) for (name,) in seen["host"]], notes)
    seen["backup"] = await _backups(service, facts["block_backup"], notes)
    return Gathered({**facts, **seen}, notes)


async def rows_of(db: Connection, table: str, columns: str) -> list[Values]:
    """A whole table, as SQLite would give it."""
    found = await db.execute(sa.text(f"SELECT {columns} FROM {table}"))  # noqa: S608 - our own names
    every: list[Values] = []
    while some := found.fetchmany(AT_ONCE):
        every += [tuple(_plain(value) for value in row) for row in some]
        await asyncio.sleep(0)
    return every


def _plain(value: object) -> object:
    """PostgreSQL gives JSON decoded."""
    return msgspec.json.encode(value).decode() if isinstance(value, dict | list) else value


def _ring(data: Iterable[VolumeInfo]) -> dict[str, list[Values]]:
    every = list(data)
    pins: list[Values] = [(one.id, pin.id) for one in every for pin in one.snapshots]
    return {"data": [(one.id, one.service, one.size) for one in every], "pin": pins}


def _hosts(facts: Facts, now_us: int, notes: list[str]) -> dict[str, list[Values]]:
    """Hosts that are up, and what they last reported of their machines."""
    up: list[Values] = []
    machines: list[Values] = []
    plugged: list[Values] = []
    for _, name, seen_us, strangers in facts["compute_host"]:
        if now_us - int(str(seen_us)) < DOWN_AFTER_US:
            up.append((name,))
            machines += [(one, name, "") for one in msgspec.json.decode(str(strangers))]
        else:
            notes.append(f"host {name} does not report: its machines were not compared")
    columns = [one.strip() for one in COLUMNS["compute_server"].split(",")]
    for row in facts["compute_server"]:
        server = dict(zip(columns, row, strict=True))
        if server["deleted_us"] or (server["host"],) not in up or server["seen_power"] == "absent":
            continue
        machines.append((server["id"], server["host"], server["seen_power"]))
        devices = msgspec.json.decode(str(server["seen"])) or {}
        plugged += [
            (server["id"], server["host"], one)
            for kind in ("disks", "interfaces")
            for one in devices.get(kind, ())
        ]
    return {"host": up, "machine": machines, "plugged": plugged}


async def _daemons(
    service: BlockService, hosts: Iterable[str], notes: list[str]
) -> dict[str, list[Values]]:
    """What the block daemons of all nodes serve."""
    own = service.nodes.near("")
    nodes: list[Values] = []
    exports: list[Values] = []
    for node in sorted({own, *(service.nodes.near(host) for host in hosts)}):
        try:
            served = await service.nodes.exports(node).rows()
        except RingstackError as error:
            notes.append(f"what node {node} serves was not compared: {error.message}")
            continue
        nodes += [(node,), *([("",)] if node == own else [])]
        exports += [(one.name, one.volume_id, node, one.read_only, one.clients) for one in served]
    return {"node": nodes, "export": exports}


async def _backups(
    service: BlockService, backups: Iterable[Values], notes: list[str]
) -> list[Values]:
    """Backups whose list of chunks is there, or cannot be looked for."""
    columns = [one.strip() for one in COLUMNS["block_backup"].split(",")]
    places = asyncio.Semaphore(ASKED_AT_ONCE)

    async def is_there(row: Values) -> bool:
        backup = dict(zip(columns, row, strict=True))
        name = f"{backup['prefix']}/manifest"
        async with places:
            return name in await service.chunks.names(str(backup["container"]), name)

    there: list[Values] = []
    wanted = [row for row in backups if row[columns.index("status")] == "available"]
    found = await asyncio.gather(*(is_there(row) for row in wanted), return_exceptions=True)
    for row, one in zip(wanted, found, strict=True):
        if isinstance(one, RingstackError):
            notes.append(f"backup {row[0]} was not looked for: {one.message}")
        elif isinstance(one, BaseException):
            raise one
        if one:
            there.append(row[:1])
    return there
