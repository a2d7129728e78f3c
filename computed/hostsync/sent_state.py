"""What hosts were told to have, so that removing something is an order and never a gap in a list.

A row is written before a host hears of a server or a device for the first time, and stays until the host has said that it is gone. So a
database that was put back to an older copy orders nothing away that was made since: it has never told anybody to have it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from computed.contract import ABSENT, DesiredHostState, DesiredServer, HostReport
from computed.service import Service
from computed.tables import host as tables
from core.sql import rows
from core.sql.database import Connection

TABLE = tables.told
Told = Mapping[str, set[str]]  # attachments and ports, by server


async def of_host(db: Connection, host: str) -> dict[str, set[str]]:
    """What a host was told to have and has not said to be gone."""
    found = await rows.filter_by(db, TABLE, host=host)
    return {row["server_id"]: set(row["devices"]) for row in found}


def with_removals(wanted: Sequence[DesiredServer], told: Told) -> tuple[DesiredServer, ...]:
    """The same, and the order to remove what it does not name any more. Pure."""
    named = {one.server_id for one in wanted}
    kept = [
        msgspec.structs.replace(one, gone=tuple(sorted(gone)))
        if (gone := told.get(one.server_id, set()) - one.devices)
        else one
        for one in wanted
    ]
    return (*kept, *(DesiredServer(name, None, ABSENT) for name in sorted(told.keys() - named)))


def _news(wanted: DesiredHostState, told: Told) -> list[DesiredServer]:
    return [
        one
        for one in wanted.servers
        if one.domain and (one.server_id not in told or one.devices - told[one.server_id])
    ]


async def is_new(db: Connection, wanted: DesiredHostState) -> bool:
    """Whether a host would hear of something for the first time."""
    return bool(_news(wanted, await of_host(db, wanted.host)))


async def remember(db: Connection, service: Service, wanted: DesiredHostState) -> None:
    """Before a host hears of it."""
    told = await of_host(db, wanted.host)
    for one in _news(wanted, told):
        devices = sorted(one.devices | told.get(one.server_id, set()))
        key = {"host": wanted.host, "server_id": one.server_id}
        if one.server_id in told:
            same = (TABLE.c.host == wanted.host, TABLE.c.server_id == one.server_id)
            await rows.update_where(db, TABLE, {"devices": devices}, *same)
        else:
            await rows.insert(db, TABLE, {"id": service.new_id(), **key, "devices": devices})
    # what it has settled on before is no sign any more that something is gone
    await rows.update_where(db, tables.host, {"version": ""}, tables.host.c.name == wanted.host)


async def forget(db: Connection, wanted: DesiredHostState, report: HostReport) -> None:
    """What is gone from a host that has nothing left to do of what is wanted now."""
    asked = {one.server_id: one for one in wanted.servers}
    there = {
        one.server_id: {*one.disks, *one.interfaces}
        for one in report.servers
        if one.power != ABSENT
    }
    for row in await rows.filter_by(db, TABLE, host=wanted.host):
        name, devices = row["server_id"], set(row["devices"])
        one = asked.get(name)
        if name not in there and (one is None or one.domain is None):
            await rows.delete(db, TABLE, TABLE.c.id == row["id"])
            continue
        kept = devices & (there.get(name, set()) | (one.devices if one else set()))
        if kept != devices:
            await rows.update(db, TABLE, row["id"], {"devices": sorted(kept)})
